//! The server's timers, its broadcasts of new changes, and its periodic anti-entropy comparisons.
//!
//! A *record* is the versioned log of one node's joins and leaves, with a heartbeat counter.
//! *Values* are the presence data of members. A *greeting* is the first broadcast of a server, with
//! its whole record.

use alloc::vec;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::comparison::Comparison;
use super::detector::{Heartbeat, Input, Timer};
use super::messages::MemberMessage;
use super::notice::Notice;
use super::replication;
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
    /// Pass this timer to replication.
    Replicate(replication::Timer),
    /// Stop holding back reads for the initial synchronization.
    EndFetching,
    /// Stop holding back the first reads of the roster.
    EndRosterWait,
    /// Stop waiting for the farewell of a restarted node's earlier run.
    ListRestart(NodeId),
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
    /// Ask this node whether its holders of names are alive.
    BeginHolderCheck(NodeId),
    /// Ask again if it has not answered.
    RepeatHolderCheck(NodeId),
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

impl GroupServer {
    /// Schedules a task, unless it is already scheduled.
    pub(super) fn schedule(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        if !self.timers.values().any(|other| *other == task) {
            self.set_timer(cx, after, task);
        }
    }

    pub(super) fn set_timer(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        let number = cx.send_after(after, cx.me(), Bytes::new());
        self.timers.insert(number, task);
    }

    pub(super) fn on_timer(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        match task {
            Task::Compare => self.compare(cx),
            Task::BroadcastChanges => self.broadcast_changes(cx, Dissemination::Usual),
            Task::Heartbeat(heartbeat) => self.prove_alive(cx, heartbeat),
            Task::Detect(timer) => self.detect(cx, Input::Timer(timer)),
            Task::Replicate(timer) => self.replicate(cx, replication::Input::Timer(timer)),
            Task::EndFetching => self.first_reads.on_timeout(),
            Task::EndRosterWait => self.end_roster_wait(cx),
            Task::ListRestart(node) => {
                if let Some(roster) = &mut self.roster {
                    roster.on_restart_timeout(node);
                }
            }
            Task::Greet => self.greet(cx),
            Task::RepeatSearch => self.repeat_search(cx),
            Task::AnswerSearch(node, responders) => self.answer_search(cx, node, responders),
            Task::InviteUnknown(node) => self.invite_unknown(cx, node),
            Task::ProbeTimeout(node) => self.probes.on_timeout(node),
            Task::BeginHolderCheck(node) => self.begin_holder_checks(cx, node),
            Task::RepeatHolderCheck(node) => self.ask_for_holders(cx, node),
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
                self.on_comparison(cx, from, Comparison::from_wire(known, all, mutual));
            }
            GroupNews::Answer { from, parts, more } => self.on_answer(cx, from, parts, more),
        }
    }

    /// Broadcasts news of a record.
    pub(super) fn broadcast(
        &self,
        cx: &mut ActorContext<'_>,
        news: &GroupNews,
        spread: Dissemination,
    ) {
        self.broadcast_to(cx, GROUP_HANDLER, news.write(), spread.key());
    }

    /// Broadcasts a message that is not a [`GroupNews`].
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
        if self.discovery.is_greeting_pending {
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

    /// Handles changes or a heartbeat that come from the record's owner. Unlike gossip, they can
    /// refute a suspicion.
    fn on_record(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) {
        let state = part.state;
        let node = state.node;
        let has_changes = !part.changes.is_empty();

        self.apply(cx, part);
        self.replicate(cx, replication::Input::Broadcast { owner: node, has_changes });
        self.detect(cx, Input::Heartbeat(state));
    }

    /// Handles another node's view of this node's record. A replica from before a restart may
    /// outrank the current record, in which case the server raises its term.
    pub(super) fn on_own_state(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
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
        self.replicate(cx, replication::Input::Expire);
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

    /// Begins a comparison, in the compact form unless the node's record is still to arrive.
    fn compare_with(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        match self.records.can_gossip(node) {
            true => self.exchange_heartbeats(cx, node),
            false => self.replicate(cx, replication::Input::Exchange(node)),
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
            return self.replicate(cx, replication::Input::Exchange(from));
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
        self.replicate(cx, replication::Input::Gossip(from));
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
