//! Replication of records: broadcasts of new changes, and periodic anti-entropy comparisons.
//!
//! A *record* is the versioned log of one node's joins and leaves, with a heartbeat counter.
//! *Values* are the presence data of members. A *greeting* is the first broadcast of a server, with
//! its whole record.

use alloc::vec;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::comparison::{Comparison, Kind};
use super::detector::{Heartbeat, Input, Timer};
use super::fetches::{Answer, Subject};
use super::messages::{MemberMessage, NodeValues};
use super::notice::Notice;
use super::records::Outcome;
use super::repair::Hint;
use super::roster::ROSTER_GROUP;
use super::{GROUP_HANDLER, GroupNews, GroupServer, NEWS_HANDLER, RecordPart, RecordState};
use crate::interface::{Broadcast, Dissemination};
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::types::{Duration, HandlerId, Instant, NodeId};
use crate::wire::StableHasher;

/// The interval between comparisons with a neighbor.
pub(super) const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// How long changes are collected before they are broadcast together.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(10);
/// How long a server waits before it asks again after an answer without progress.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// How often a request for all records checks whether another server is still sending pages.
const RESUME_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of broadcasts of values after one [`BATCH_DELAY`].
const MAX_VALUE_BROADCASTS: usize = 16;

/// What a timer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Run the periodic anti-entropy comparison.
    Compare,
    /// Broadcast the pending changes of this node.
    BroadcastChanges,
    /// Send this node's heartbeat.
    Heartbeat(Heartbeat),
    /// Pass this timer to the failure detector.
    Detect(Timer),
    /// Poll the peers during the initial synchronization.
    CatchUp,
    /// Stop holding back reads for the initial synchronization.
    EndFetching,
    /// Stop holding back the first reads of the roster.
    EndRosterWait,
    /// Stop waiting for the farewell of a restarted node's earlier run.
    ListRestart(NodeId),
    /// Request the changes and values that broadcasts have missed.
    Repair,
    /// Ask a server for all records again, because its last answer was truncated and brought nothing new, or
    /// because another server was sending pages.
    RepeatRequest(NodeId),
    /// Broadcast this node's whole record.
    Greet,
    /// Repeat a search that no server has answered.
    RepeatSearch,
    /// Invite a new server to compare, if this server is among the given number of its ring
    /// successors.
    AnswerSearch(NodeId, usize),
    /// Invite a new peer to compare, if this server still lacks its record.
    InviteUnknown(NodeId),
    /// Stop holding back senders for this node's answer to a probe.
    ProbeTimeout(NodeId),
    /// Ask a hub again, because its digest has differed.
    AskDigest(NodeId),
    /// Tell more watchers and followers about changes.
    FlushChanges,
    /// Begin the roll call that is due.
    BeginRollCall,
    /// Send the next names of the roll call, or end it.
    ContinueRollCall,
    /// Empty the roster, if the node has had no peer since this time.
    ListAlone(Instant),
}

/// What an answer has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    None,
    Some,
    /// It was truncated, and most of its changes were new. Those of a repeated page are not, even if some members
    /// have been replaced meanwhile.
    Page,
}

impl GroupServer {
    /// Schedules a task, unless it is already scheduled.
    pub(super) fn schedule(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        if !self.is_scheduled(task) {
            self.set_timer(cx, after, task);
        }
    }

    pub(super) fn set_timer(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        let number = cx.send_after(after, cx.me(), Bytes::new());
        self.timers.insert(number, task);
    }

    pub(super) fn is_scheduled(&self, task: Task) -> bool {
        self.timers.values().any(|other| *other == task)
    }

    pub(super) fn on_timer(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        match task {
            Task::Compare => self.compare(cx),
            Task::BroadcastChanges => self.broadcast_changes(cx, Dissemination::Usual),
            Task::Heartbeat(heartbeat) => self.prove_alive(cx, heartbeat),
            Task::Detect(timer) => self.detect(cx, Input::Timer(timer)),
            Task::CatchUp => self.poll_peers(cx),
            Task::EndFetching => self.first_reads.on_timeout(),
            Task::EndRosterWait => self.end_roster_wait(cx),
            Task::ListRestart(node) => {
                if let Some(roster) = &mut self.roster {
                    roster.on_restart_timeout(node);
                }
            }
            Task::Repair => self.repair(cx, None),
            Task::RepeatRequest(node) => self.request_all(cx, node),
            Task::Greet => self.greet(cx),
            Task::RepeatSearch => self.repeat_search(cx),
            Task::AnswerSearch(node, responders) => self.answer_search(cx, node, responders),
            Task::InviteUnknown(node) => self.invite_unknown(cx, node),
            Task::ProbeTimeout(node) => self.probes.on_timeout(node),
            Task::AskDigest(hub) => self.ask_digest(cx, hub),
            // That follows every input.
            Task::FlushChanges => {}
            Task::BeginRollCall => self.roll_call.begin(self.nodes_to_call(cx)),
            Task::ContinueRollCall => self.continue_roll_call(cx),
            Task::ListAlone(since) => {
                if let Some(roster) = &mut self.roster
                    && self.detector.isolated_at == Some(since)
                {
                    roster.on_isolated();
                }
            }
        }
    }

    pub(super) fn on_news(&mut self, cx: &mut ActorContext<'_>, news: GroupNews) {
        match news {
            GroupNews::Record(part) => self.on_record(cx, part),
            GroupNews::Lost(lost) => self.on_death_notice(cx, Notice::from_wire(lost)),
            GroupNews::Compare { from, known, all, mutual } => {
                match Comparison::from_wire(from, known, all, mutual) {
                    Comparison { kind: Kind::Invitation, known } => {
                        self.on_invitation(cx, from, &known)
                    }
                    Comparison { kind, known } => self.on_compare(cx, from, kind, &known),
                }
            }
            GroupNews::Answer { from, parts, more } => self.on_answer(cx, from, parts, more),
        }
    }

    /// Broadcasts a message that servers of all releases can read.
    pub(super) fn broadcast(
        &self,
        cx: &mut ActorContext<'_>,
        news: &GroupNews,
        spread: Dissemination,
    ) {
        self.broadcast_to(cx, GROUP_HANDLER, news.write(), spread.key());
    }

    /// Broadcasts a message that only servers since 0.1.3 receive.
    pub(super) fn broadcast_extension(
        &self,
        cx: &mut ActorContext<'_>,
        news: &MemberMessage,
        spread: Dissemination,
    ) {
        self.broadcast_to(cx, NEWS_HANDLER, news.write(), spread.key());
    }

    /// Sends a copy of a broadcast on every link of the overlay, so that it needs no intact tree. Without
    /// `broadcast.heartbeats`, the copy only follows the tree.
    pub(super) fn flood(&self, cx: &mut ActorContext<'_>, payload: Bytes) {
        self.broadcast_to(cx, NEWS_HANDLER, payload, Dissemination::Thorough.ephemeral_key());
    }

    /// Broadcasts unless the node is isolated. In that case the broadcast cache would keep the
    /// message, and deliver it to later peers when it is stale.
    fn broadcast_to(
        &self,
        cx: &mut ActorContext<'_>,
        handler: &'static str,
        payload: Bytes,
        key: Bytes,
    ) {
        if !self.topology.is_isolated() {
            let handler = HandlerId::of_library(handler);
            cx.broadcast(Broadcast { handler, key, payload });
        }
    }

    pub(super) fn send(cx: &mut ActorContext<'_>, to: NodeId, payload: Bytes) {
        cx.relay(Self::on(to).target(), payload);
    }

    /// Sends this node's heartbeat.
    pub(super) fn prove_alive(&mut self, cx: &mut ActorContext<'_>, heartbeat: Heartbeat) {
        let me = cx.me().node;
        match heartbeat {
            Heartbeat::Broadcast(spread) => self.broadcast_heartbeat(cx, spread),
            Heartbeat::Flood => {
                if let Some(state) = self.records.state(me) {
                    self.flood(cx, GroupNews::Record(RecordPart::empty(state)).write());
                }
            }
            Heartbeat::ToPeer(node) => self.send_heartbeat(cx, node),
            Heartbeat::ToAnyNeighbor => {
                if let Some(node) = next_in_turn(me, self.compared, self.neighbors(cx.now())) {
                    self.send_heartbeat(cx, node);
                }
            }
        }
    }

    /// Raises this node's heartbeat, and returns the new state of its record.
    pub(super) fn raise_heartbeat(&mut self, cx: &ActorContext<'_>) -> Option<RecordState> {
        self.records.raise_heartbeat(cx.now(), cx.me().node);
        self.records.state(cx.me().node)
    }

    /// Broadcasts a new heartbeat, together with any pending changes.
    pub(super) fn broadcast_heartbeat(&mut self, cx: &mut ActorContext<'_>, spread: Dissemination) {
        self.raise_heartbeat(cx);
        self.detect(cx, Input::HeartbeatBroadcast);
        self.broadcast_changes(cx, spread);
    }

    /// Makes the next broadcast repeat the whole record and all values, provided that each fits
    /// into one message. Servers fetch larger ones from their neighbors.
    pub(super) fn rewind_broadcasts(&mut self, me: NodeId) {
        if self.records.is_short(me) {
            self.broadcast_version = 0;
            if self.values.are_short() {
                self.broadcast_value_version = 0;
            }
        }
    }

    /// Broadcasts this node's pending changes, or only its heartbeat if there are none. Does
    /// nothing while a greeting is scheduled, because that will include them.
    fn broadcast_changes(&mut self, cx: &mut ActorContext<'_>, spread: Dissemination) {
        if self.is_scheduled(Task::Greet) {
            return;
        }

        let me = cx.me().node;
        let Some(part) = self.records.since(me, self.broadcast_version) else { return };
        let state = part.state;
        self.broadcast_version = state.version;
        self.broadcast(cx, &GroupNews::Record(part), spread);

        // More changes remain. Values wait for them, so that no value overtakes the join of its
        // member.
        if self.records.state(me) != Some(state) {
            return self.schedule(cx, BATCH_DELAY, Task::BroadcastChanges);
        }
        for _ in 0..MAX_VALUE_BROADCASTS {
            let Some(values) = self.values.since(&self.records, me, self.broadcast_value_version)
            else {
                return;
            };
            self.broadcast_value_version = values.last;
            self.broadcast_extension(cx, &MemberMessage::NewValues(values), spread);
        }
        self.schedule(cx, BATCH_DELAY, Task::BroadcastChanges);
    }

    /// Applies a part of a record, and schedules a repair if anything is missing. Returns whether
    /// the replica has advanced.
    pub(super) fn apply(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) -> bool {
        let state = part.state;
        if state.node == cx.me().node {
            self.on_own_state(cx, &state);
            return false;
        }

        let left = self.records.end_if_left(cx.now(), &state);
        self.propagate(cx, left);

        if self.records.died_at(&state).is_some() && !self.topology.is_connected(state.node) {
            self.roll_call.on_revival(cx.now());
        }
        if let Some(roster) = &mut self.roster {
            roster.on_state(&state);
        }

        let version = |known: Option<RecordState>| known.map(|it| (it.server, it.version));
        let before = version(self.records.state(state.node));
        let Outcome { changes, is_behind } = self.records.apply(cx.now(), part);
        self.propagate(cx, changes);

        let has_grown = version(self.records.state(state.node)) != before;
        if is_behind || has_grown {
            self.note_gap(cx, state, is_behind);
        }
        has_grown
    }

    /// Handles changes or a heartbeat that come from the record's owner. Unlike gossip, they can
    /// refute a suspicion.
    fn on_record(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) {
        let state = part.state;
        let node = state.node;
        let is_new = self.records.state(node).is_none_or(|known| known.server < part.state.server);
        if let Some(catch_up) = self.catch_up.as_mut().filter(|_| !part.changes.is_empty()) {
            catch_up.on_broadcast(cx.now());
        }

        self.apply(cx, part);
        self.repair_if_due(cx, node);
        self.detect(cx, Input::Heartbeat(state));
        if is_new {
            self.on_new_server(cx, node);
        }
    }

    /// Applies the values of another node. Returns whether the replica has advanced.
    pub(super) fn apply_values(&mut self, values: NodeValues) -> bool {
        let is_remote = Some(values.node) != self.node;
        let changed = is_remote.then(|| self.values.apply(&self.records, values)).flatten();
        for member @ (group, process) in changed.iter().flatten() {
            match &mut self.roster {
                Some(roster) if group.as_str() == ROSTER_GROUP => roster.on_change(process.node),
                _ => self.followers.on_new_value(member),
            }
        }
        changed.is_some()
    }

    /// Handles another node's view of this node's record. A replica from before a restart may
    /// outrank the current record, in which case the server raises its term.
    fn on_own_state(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        if self.records.supersede(state) {
            self.repeat_record(cx);
        }
    }

    /// Schedules a broadcast of a new heartbeat and the whole record.
    pub(super) fn repeat_record(&mut self, cx: &mut ActorContext<'_>) {
        self.rewind_broadcasts(cx.me().node);
        let heartbeat = Heartbeat::Broadcast(Dissemination::Thorough);
        self.schedule(cx, BATCH_DELAY, Task::Heartbeat(heartbeat));
    }

    /// Runs one round of anti-entropy: raises the heartbeat, expires silent nodes, and compares
    /// records with the next neighbor, or with any known server if there is no neighbor. A
    /// [hub](super::digests) prefers the other servers of its star.
    fn compare(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        self.schedule(cx, COMPARE_INTERVAL, Task::Compare);
        self.fetch_tags(cx);
        self.raise_heartbeat(cx);
        if let Some(roster) = &mut self.roster {
            roster.expire(cx.now());
        }
        self.fetches.expire(cx.now());
        self.transfers.expire(cx.now());
        self.sent_changes.expire(cx.now());
        self.sent_values.expire(cx.now());
        self.invite_lost_peer(cx);
        self.expire_records(cx);

        let others = self.records.states().map(|state| state.node).filter(|node| *node != me);
        let servers = self.neighbors(cx.now()).filter(|node| self.digests.servers.contains(node));
        let next = next_in_turn(me, self.compared, servers)
            .or_else(|| next_in_turn(me, self.compared, self.neighbors(cx.now())))
            .or_else(|| next_in_turn(me, self.compared, others));
        let Some(next) = next else { return };
        self.compared = Some(next);

        if self.topology.has_only_hubs(&self.records, me) {
            return self.ask_digest(cx, next);
        }
        self.compare_with(cx, next);

        // Gossip between neighbors stops at nodes without a server, so live servers behind them would
        // expire.
        if self.connected_servers().count() < self.topology.peers.len() {
            let overdue: Vec<_> = self.records.overdue(cx.now()).collect();
            let round = self.records.state(me).map_or(0, |own| own.beat);
            if !overdue.is_empty() {
                let index = rank(me, next).wrapping_add(round) % overdue.len() as u64;
                self.compare_with(cx, overdue[index as usize]);
            }
        }
    }

    /// Begins a comparison, in the compact form if the node's release supports it.
    fn compare_with(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        match self.records.can_gossip(node) {
            true => self.exchange_heartbeats(cx, node),
            false => self.exchange_all(cx, node),
        }
    }

    /// The connected nodes whose records this server has.
    pub(super) fn connected_servers(&self) -> impl Iterator<Item = NodeId> {
        self.topology.peers.keys().copied().filter(|node| self.records.state(*node).is_some())
    }

    /// The connected servers whose sessions are old enough that their lanes are probably open.
    pub(super) fn neighbors(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.connected_servers().filter(move |node| self.topology.is_settled(now, *node))
    }

    /// Starts a compact comparison. The receiver sends its own heartbeats in return.
    pub(super) fn exchange_heartbeats(&self, cx: &mut ActorContext<'_>, with: NodeId) {
        let is_answer = false;
        self.send_heartbeats(cx, with, is_answer);
    }

    /// Sends the compact form of a comparison: the heartbeat and the version of each live record.
    /// Unless `is_answer` is set, the receiver sends its own in return.
    fn send_heartbeats(&self, cx: &mut ActorContext<'_>, to: NodeId, is_answer: bool) {
        let roster = self.records.roster();
        let numbers = self.records.states().map(|state| (state.beat, state.version)).collect();
        Self::send(cx, to, MemberMessage::Heartbeats { roster, numbers, is_answer }.write());
    }

    /// Handles the compact form of a comparison, which omits the node identifiers. Falls back to
    /// the full form if the two servers know different sets of servers.
    pub(super) fn on_heartbeats(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        is_answer: bool,
        roster: u64,
        numbers: Vec<(u64, u64)>,
    ) {
        if roster != self.records.roster() {
            return self.exchange_all(cx, from);
        }

        for (own, (beat, version)) in self.records.states().zip(numbers).collect::<Vec<_>>() {
            if beat > own.beat || version > own.version {
                self.apply(cx, RecordPart::empty(RecordState { beat, version, ..own }));
            }
        }
        self.detect(cx, Input::Gossip);

        if !is_answer {
            let is_answer = true;
            self.send_heartbeats(cx, from, is_answer);
        }
        self.repair(cx, Some(Hint { server: from, is_exhausted: false }));
    }

    /// Asks a server for everything that this one lacks, as soon as no answer in flight may bring that.
    pub(super) fn request_all(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        match self.check_busy(cx, node, Subject::All) {
            None => self.send_comparison(cx, node, Subject::All),
            Some(busy) if busy == node => self.fetches.defer(node, Subject::All),
            Some(_) => self.schedule(cx, RESUME_INTERVAL, Task::RepeatRequest(node)),
        }
    }

    /// Like [`Self::request_all`], but the other server asks in return if it is behind.
    pub(super) fn exchange_all(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        match self.check_busy(cx, node, Subject::Exchange) {
            None => self.send_comparison(cx, node, Subject::Exchange),
            Some(_) => self.fetches.defer(node, Subject::Exchange),
        }
    }

    /// Sends a comparison of all records, which also serves for those that were deferred.
    fn send_comparison(&mut self, cx: &mut ActorContext<'_>, node: NodeId, subject: Subject) {
        self.fetches.cancel(node, Subject::All);
        let mutual = self.fetches.cancel(node, Subject::Exchange) || subject == Subject::Exchange;
        let known = self.records.states().map(|it| self.gaps.state_to_compare(cx.now(), it));
        let kind = if mutual { Kind::Exchange } else { Kind::All };
        let comparison = self.with_receipt(node, Comparison { kind, known: known.collect() });

        let from = cx.me().node;
        self.fetches.on_request(cx.now(), node, vec![subject]);
        Self::send(cx, node, comparison.into_news(from).write());
    }

    /// Asks a server for the missing changes of some records, whatever is in flight. `records` must be sorted.
    pub(super) fn send_request(
        &mut self,
        cx: &mut ActorContext<'_>,
        node: NodeId,
        records: &[NodeId],
    ) {
        if self.catch_up.is_some() {
            // The catch-up would mistake the answer to a partial request for a complete one, and
            // end early.
            return self.send_comparison(cx, node, Subject::All);
        }

        let known = records.iter().filter_map(|other| self.records.state(*other)).collect();
        let from = cx.me().node;
        let subjects = records.iter().copied().map(Subject::Changes).collect();
        self.fetches.on_request(cx.now(), node, subjects);
        Self::send(cx, node, Comparison { kind: Kind::Partial, known }.into_news(from).write());
    }

    /// Demands a receipt if the answer must differ from the empty one to a barrier.
    pub(super) fn with_receipt(&self, node: NodeId, mut comparison: Comparison) -> Comparison {
        if self.catch_up.is_some() || self.fetches.has_open_barrier(node) {
            comparison.demand_receipt(node);
        }
        comparison
    }

    /// Forgets the pages in flight to and from a peer whose session has begun or ended.
    pub(super) fn forget_pages(&mut self, node: NodeId) {
        self.fetches.forget(node);
        self.sent_changes.forget(node);
        self.sent_values.forget(node);
    }

    /// Answers a [`GroupNews::Compare`] with the changes and the deaths that its sender has missed.
    fn on_compare(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        kind: Kind,
        known: &[RecordState],
    ) {
        let all = kind.is_for_all();
        let me = cx.me().node;
        if let Some(own) = known.iter().find(|state| state.node == me) {
            self.on_own_state(cx, own);
        }

        // The sender of a barrier asks again only for what is missing.
        if kind.is_barrier() {
            self.sent_changes.forget(from);
            self.sent_values.forget(from);
        }
        self.send_answer(cx, from, known, all);

        if let Some(catch_up) = &mut self.catch_up
            && all
            && !self.records.lacks_changes(known)
        {
            catch_up.on_compared(cx, from);
        }

        // Truncated answers do not tell how much is missing.
        if self.is_repeating_request() {
            for state in known.iter().filter(|state| state.node != me) {
                if self.records.lags_behind(state) {
                    let is_behind = true;
                    self.note_gap(cx, *state, is_behind);
                }
            }
        }

        self.send_death_notices(cx, from, known);
        if kind == Kind::Exchange && self.records.is_behind(known) {
            self.request_all(cx, from);
        }
    }

    /// Sends a server the changes that it lacks, unless the same page may still be queued.
    fn send_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        to: NodeId,
        known: &[RecordState],
        all: bool,
    ) {
        let now = cx.now();
        let me = cx.me().node;
        let version_of = |node| {
            let listed = known.iter().find(|state| state.node == node);
            listed.map(|state| state.version).or_else(|| all.then_some(0))
        };
        if self.sent_changes.may_be_queued(now, to, version_of) {
            return;
        }

        let has_departed = |state: &RecordState| {
            state.node != me && self.roster.as_ref().is_some_and(|it| it.has_departed(state))
        };
        let is_offered = |state: &RecordState| all && !has_departed(state);
        let (parts, more) = self.transfers.answer(now, &self.records, to, known, is_offered);
        let pages = parts.iter().filter(|part| !part.changes.is_empty());
        let owner = pages.max_by_key(|part| part.changes.len()).map(|part| part.state.node);

        // Answer even if there is nothing new, because the other server waits for it.
        let answer = GroupNews::Answer { from: me, parts, more }.write();
        if let Some(page) = owner.zip(owner.and_then(version_of)) {
            self.sent_changes.on_sent(now, to, page, &answer);
        }
        Self::send(cx, to, answer);
    }

    /// Tells another server which of the nodes in its list are dead.
    fn send_death_notices(&self, cx: &mut ActorContext<'_>, to: NodeId, known: &[RecordState]) {
        for notice in self.records.dead_among(known) {
            Self::send(cx, to, notice.to_news().write());
        }
    }

    /// Applies the answer to a comparison, and asks for the rest if `more` says that it was
    /// truncated. Only progress prompts a request at once, so duplicate answers cannot multiply.
    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        mut parts: Vec<RecordPart>,
        more: bool,
    ) {
        self.probes.on_heard(from);
        self.unreachable.on_heard(from);
        // Unless the sender learns of these deaths, each of its answers would include the dead
        // nodes again.
        let known: Vec<_> = parts.iter().map(|part| part.state).collect();
        self.send_death_notices(cx, from, &known);

        let now = cx.now();
        let has_new_changes = self.records.lacks_changes(&known);
        let answer = Answer::of(cx.me().node, &parts, has_new_changes);
        let asked_at = self.fetches.on_answer(now, from, self.release_of(from), answer);

        // A rewind is meant for a replica that stands still, and would undo the pages of another server.
        let is_stale_rewind = |part: &RecordPart| {
            let has_advanced = |at| self.gaps.has_advanced_since(part.state.node, at);
            part.anew && part.after > 0 && asked_at.is_some_and(has_advanced)
        };
        parts.retain(|part| !self.is_dying(cx, &part.state) && !is_stale_rewind(part));
        let progress = self.apply_answer(cx, parts, more);

        // An empty answer may be that to a barrier.
        let mut is_complete = !more && answer != Answer::Empty;
        for state in known.iter().filter(|state| self.records.lags_behind(state)) {
            self.gaps.prefer(state.node, from);
            is_complete = false;
        }
        self.detect(cx, Input::Gossip);

        let timeout = self.fetches.page_timeout(from);
        let is_idle = self.fetches.busy_server(now, from, Subject::Exchange).is_none();
        match &mut self.catch_up {
            Some(catch_up) if is_complete => catch_up.on_compared(cx, from),
            Some(catch_up) if progress == Progress::Page => catch_up.on_page(now, from, timeout),
            Some(catch_up) if answer != Answer::Empty => catch_up.on_no_page(from),
            Some(catch_up) if is_idle => catch_up.on_lost(now, from),
            _ => {}
        }

        // The peer would keep sending a record that this server rejects. The next periodic comparison
        // fetches the rest.
        if more && known.iter().all(|state| self.records.can_keep(state)) {
            self.request_rest(cx, from, known.last().map(|state| state.node), progress);
        }
        self.resume_requests(cx, from);
        if has_new_changes {
            self.repair(cx, Some(Hint { server: from, is_exhausted: !more }));
        }
    }

    fn apply_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        parts: Vec<RecordPart>,
        more: bool,
    ) -> Progress {
        let total: usize = parts.iter().map(|part| part.changes.len()).sum();
        let mut new = 0;
        let mut has_progress = false;
        for part in parts {
            let node = part.state.node;
            let is_first_page = part.anew;
            let own = self.records.state(node).filter(|own| own.server == part.state.server);
            let version = own.map_or(0, |own| own.version);
            let unseen = part.changes.iter().filter(|(number, _)| *number > version).count();
            if self.apply(cx, part) {
                match is_first_page {
                    true => self.gaps.reset_backoff(cx.now(), node, more),
                    false => self.gaps.on_progress(cx.now(), node, more),
                }
                new += unseen;
                has_progress = true;
            }
        }

        match has_progress {
            true if more && 2 * new > total => Progress::Page,
            true => Progress::Some,
            false => Progress::None,
        }
    }

    /// Asks for what follows an answer that was truncated in the record of `owner`.
    fn request_rest(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        owner: Option<NodeId>,
        progress: Progress,
    ) {
        let now = cx.now();
        let owner = match (progress, owner) {
            (Progress::Page, Some(owner)) => owner,
            (Progress::None, _) if self.is_repeating_request() => return,
            (Progress::None, _) => {
                return self.set_timer(cx, REPEAT_DELAY, Task::RepeatRequest(from));
            }
            _ => return self.request_all(cx, from),
        };

        // Of two servers that send the same record, the one whose page came first continues.
        let subject = Subject::Changes(owner);
        self.fetches.clear_source(subject);
        self.gaps.on_page(owner, from);
        self.request_all(cx, from);

        // Another server is sending another record. This one can go on with its own meanwhile.
        if self.catch_up.is_none() && self.fetches.busy_server(now, from, subject).is_none() {
            self.send_request(cx, from, &[owner]);
        }
        self.fetches.set_source_if_asked(now, from, subject);
    }

    fn is_repeating_request(&self) -> bool {
        self.timers.values().any(|task| matches!(task, Task::RepeatRequest(_)))
    }
}

impl GroupNews {
    /// The payload of a cast. These types always serialize.
    pub(super) fn write(&self) -> Bytes {
        ServerRef::<GroupServer>::write_cast(self).unwrap_or_default()
    }
}

impl RecordPart {
    /// A part without changes, which carries only the version and the heartbeat.
    pub(super) const fn empty(state: RecordState) -> Self {
        Self { state, after: state.version, anew: false, changes: vec![] }
    }
}

/// Picks the node after `last`, round-robin. Each server uses its own pseudorandom order, so that
/// no node is asked by all at once, and heartbeats spread as fast as with random gossip.
pub(super) fn next_in_turn(
    me: NodeId,
    last: Option<NodeId>,
    nodes: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    let first = last.map_or(0, |last| rank(me, last).wrapping_add(1));
    nodes.min_by_key(|node| rank(me, *node).wrapping_sub(first))
}

/// A deterministic pseudorandom number for a pair of nodes.
pub(super) fn rank(me: NodeId, node: NodeId) -> u64 {
    let mut hasher = StableHasher::default();
    (me.as_u64(), node.as_u64()).hash(&mut hasher);
    hasher.finish()
}
