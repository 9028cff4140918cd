//! How servers keep their records equal: broadcasts of changes, and comparisons.

use alloc::vec;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;

use super::news::{MemberNews, NodeValues};
use super::records::Outcome;
use super::{GROUP_HANDLER, GroupNews, GroupServer, NEWS_HANDLER, RecordPart, RecordState};
use crate::interface::{Broadcast, Spread};
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::types::{Duration, HandlerId, Instant, NodeId};
use crate::wire::StableHasher;

/// The time between two comparisons with a neighbor.
pub(super) const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// How long changes are collected before they are broadcast together.
pub(super) const COLLECT: Duration = Duration::from_millis(10);
/// The most broadcasts of values after one [`COLLECT`].
const VALUE_BROADCASTS_MAX: usize = 16;

/// What a timer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Compare,
    Tell,
    /// Broadcast a new beat, for servers that doubt this one.
    ShowLife,
    CatchUp,
    Repair,
    Greet,
    SeekAgain,
    /// Offer a comparison to a new server, if this one is among so many that follow it.
    Welcome(NodeId, usize),
    /// Send a new beat to a new peer, whose record this server has.
    Introduce(NodeId),
    /// Offer a comparison to a new peer, if this server still lacks its record.
    Meet(NodeId),
    /// Send a new beat to one peer.
    HandOn,
    Reassure,
    /// Ask the node for a sign of life, if its server has shown no more than this.
    Ask(RecordState),
    /// The same, although a beat of this server should have caused one.
    Insist(RecordState),
    /// Give up the node if its server has shown no more life than this.
    Doubt(RecordState),
    /// Tell a connected node that another server has given it up.
    Warn(RecordState),
    /// Believe the server that has given up a connected node.
    Believe(RecordState),
    /// Senders wait no longer for this node to answer.
    Reach(NodeId),
}

impl GroupServer {
    /// Sets a timer, unless one for the same task runs.
    pub(super) fn set(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        if !self.is_set(task) {
            let number = cx.send_after(after, cx.me(), Bytes::new());
            self.timers.insert(number, task);
        }
    }

    pub(super) fn is_set(&self, task: Task) -> bool {
        self.timers.values().any(|other| *other == task)
    }

    pub(super) fn on_timer(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        match task {
            Task::Compare => self.compare(cx),
            Task::Tell => self.tell(cx, Spread::Usual),
            Task::ShowLife => self.show_life(cx, Spread::Thorough),
            Task::CatchUp => self.ask_awaited(cx),
            Task::Repair => self.repair(cx, None),
            Task::Greet => self.greet(cx),
            Task::SeekAgain => self.seek_again(cx),
            Task::Welcome(node, greeters) => self.welcome(cx, node, greeters),
            Task::Introduce(node) => self.introduce(cx, node),
            Task::Meet(node) => self.meet(cx, node),
            Task::HandOn => self.hand_on(cx),
            Task::Reassure => self.reassure(cx),
            Task::Ask(state) => self.ask_for_life(cx, state),
            Task::Insist(state) => self.insist(cx, state),
            Task::Doubt(state) => self.decide(cx, state),
            Task::Warn(state) => self.warn(cx, state),
            Task::Believe(state) => self.lose(cx, &state),
            Task::Reach(node) => self.reach.on_timeout(node),
        }
    }

    pub(super) fn on_news(&mut self, cx: &mut ActorContext<'_>, news: GroupNews) {
        match news {
            GroupNews::Record(part) => self.on_record(cx, part),
            GroupNews::Lost(state) => self.on_lost(cx, state),
            GroupNews::Compare { from, known, all: false, mutual: true } => {
                self.on_offer(cx, from, &known);
            }
            GroupNews::Compare { from, known, all, mutual } => {
                self.on_compare(cx, from, &known, (all, mutual));
            }
            GroupNews::Answer { from, parts, more } => self.on_answer(cx, from, parts, more),
        }
    }

    /// Broadcasts what servers of all releases read.
    pub(super) fn broadcast(&self, cx: &mut ActorContext<'_>, news: &GroupNews, spread: Spread) {
        self.broadcast_to(cx, GROUP_HANDLER, news.write(), spread);
    }

    /// Broadcasts what servers since 0.1.3 read.
    pub(super) fn broadcast_news(
        &self,
        cx: &mut ActorContext<'_>,
        news: &MemberNews,
        spread: Spread,
    ) {
        self.broadcast_to(cx, NEWS_HANDLER, news.write(), spread);
    }

    /// A node that is alone sends nothing. The cache would keep it, and later peers would get stale news.
    fn broadcast_to(
        &self,
        cx: &mut ActorContext<'_>,
        handler: &'static str,
        payload: Bytes,
        spread: Spread,
    ) {
        if !self.connected.is_empty() {
            let handler = HandlerId::of_library(handler);
            cx.broadcast(Broadcast { handler, key: spread.key(), payload });
        }
    }

    pub(super) fn send(cx: &mut ActorContext<'_>, to: NodeId, payload: Bytes) {
        cx.relay(Self::on(to).target(), payload);
    }

    /// Counts a sign of life of this node, and returns its state.
    pub(super) fn beat(&mut self, cx: &ActorContext<'_>) -> Option<RecordState> {
        self.records.beat(cx.now(), cx.me().node);
        self.records.state(cx.me().node)
    }

    /// Broadcasts a new beat, with what is still to be told.
    pub(super) fn show_life(&mut self, cx: &mut ActorContext<'_>, spread: Spread) {
        self.beat(cx);
        self.doubts.on_life_shown();
        self.tell(cx, spread);
    }

    /// Lets the next broadcast begin at the start of the record and the values, as far as they fit into one
    /// message each. Otherwise servers that lack them get them from their neighbors.
    pub(super) fn retell(&mut self, me: NodeId) {
        if self.records.is_short(me) {
            self.told = 0;
            if self.values.are_short() {
                self.values_told = 0;
            }
        }
    }

    /// Broadcasts the changes of this node that were not broadcast yet, or only that it lives. The values
    /// follow their members. A greeting that is due will tell it all.
    fn tell(&mut self, cx: &mut ActorContext<'_>, spread: Spread) {
        let me = cx.me().node;
        let Some(part) = self.records.since(me, self.told).filter(|_| !self.is_set(Task::Greet))
        else {
            return;
        };
        let state = part.state;
        self.told = state.version;
        self.broadcast(cx, &GroupNews::Record(part), spread);
        if self.records.state(me) != Some(state) {
            return self.set(cx, COLLECT, Task::Tell);
        }
        for _ in 0..VALUE_BROADCASTS_MAX {
            let Some(values) = self.values.news(&self.records, me, self.values_told) else {
                return;
            };
            self.values_told = values.last;
            self.broadcast_news(cx, &MemberNews::NewValues(values), spread);
        }
        self.set(cx, COLLECT, Task::Tell);
    }

    /// Takes a part of a record, and notes what is missing. Returns whether the part had changes to take.
    pub(super) fn take(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) -> bool {
        let state = part.state;
        if state.node == cx.me().node {
            self.on_own_state(cx, &state);
            return false;
        }
        let version = |known: Option<RecordState>| known.map(|it| (it.server, it.version));
        let before = version(self.records.state(state.node));
        let Outcome { changes, behind } = self.records.take(cx.now(), part);
        self.follow(cx, changes);
        let has_grown = version(self.records.state(state.node)) != before;
        if behind || has_grown {
            self.note_gap(cx, state, behind);
        }
        has_grown
    }

    fn on_record(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) {
        let node = part.state.node;
        let is_new = self.records.state(node).is_none_or(|known| known.server < part.state.server);
        self.take(cx, part);
        self.repair_if_due(cx, node);
        self.on_sign_of_life(cx, node);
        if is_new {
            self.on_new_server(cx, node);
        }
    }

    /// Takes values. Returns whether this server has got further with them.
    pub(super) fn take_values(&mut self, values: NodeValues) -> bool {
        let is_remote = Some(values.node) != self.node;
        let changed = is_remote.then(|| self.values.take(&self.records, values)).flatten();
        changed.iter().flatten().for_each(|member| self.followers.on_change(member, true, true));
        changed.is_some()
    }

    /// Another node tells what it knows of this one. It may be from before a restart.
    pub(super) fn on_own_state(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        if self.records.outdo(state) {
            self.retell(state.node);
            self.set(cx, COLLECT, Task::ShowLife);
        }
    }

    /// Compares with the next connected server, or with one that is not connected if there is none.
    fn compare(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        self.set(cx, COMPARE_INTERVAL, Task::Compare);
        self.beat(cx);
        let left = self.records.tidy(cx.now(), me);
        self.follow(cx, left);
        let others = self.records.states().map(|state| state.node).filter(|node| *node != me);
        let next = next_in_turn(me, self.compared, self.neighbors(cx.now()));
        let Some(next) = next.or_else(|| next_in_turn(me, self.compared, others)) else { return };
        self.compared = Some(next);
        match self.records.passes_on(next) {
            true => self.send_beats(cx, next, false),
            false => self.ask(cx, next, true),
        }
    }

    /// The connected nodes whose records this server has.
    pub(super) fn connected_servers(&self) -> impl Iterator<Item = NodeId> {
        self.connected.keys().copied().filter(|node| self.records.state(*node).is_some())
    }

    /// Those of [`GroupServer::connected_servers`] whose sessions are settled.
    pub(super) fn neighbors(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.connected_servers().filter(move |node| self.is_settled(now, *node))
    }

    fn send_beats(&self, cx: &mut ActorContext<'_>, to: NodeId, is_answer: bool) {
        let roster = self.records.roster();
        let numbers = self.records.states().map(|state| (state.beat, state.version)).collect();
        Self::send(cx, to, MemberNews::Beats { roster, numbers, is_answer }.write());
    }

    /// Takes the short form of a comparison. If the two know different servers, it takes the long form.
    pub(super) fn on_beats(
        &mut self,
        cx: &mut ActorContext<'_>,
        (from, is_answer): (NodeId, bool),
        roster: u64,
        numbers: Vec<(u64, u64)>,
    ) {
        if roster != self.records.roster() {
            return self.ask(cx, from, true);
        }
        for (own, (beat, version)) in self.records.states().zip(numbers).collect::<Vec<_>>() {
            if beat > own.beat || version > own.version {
                self.take(cx, RecordPart::empty(RecordState { beat, version, ..own }));
            }
        }
        if !is_answer {
            self.send_beats(cx, from, true);
        }
        self.repair(cx, Some(from));
    }

    /// Asks a server for all that this one lacks.
    pub(super) fn ask(&self, cx: &mut ActorContext<'_>, node: NodeId, mutual: bool) {
        let (from, known) = (cx.me().node, self.records.states().collect());
        Self::send(cx, node, GroupNews::Compare { from, known, all: true, mutual }.write());
    }

    /// Asks a server for the news of some records. They must be sorted.
    pub(super) fn ask_about(&self, cx: &mut ActorContext<'_>, node: NodeId, records: &[NodeId]) {
        if self.catch_up.is_some() {
            // An answer about some nodes would count as a whole comparison.
            return self.ask(cx, node, false);
        }
        let known = records.iter().filter_map(|other| self.records.state(*other)).collect();
        let from = cx.me().node;
        Self::send(cx, node, GroupNews::Compare { from, known, all: false, mutual: false }.write());
    }

    fn on_compare(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        known: &[RecordState],
        (all, mutual): (bool, bool),
    ) {
        let me = cx.me().node;
        if let Some(own) = known.iter().find(|state| state.node == me) {
            self.on_own_state(cx, own);
        }
        let (parts, more) = self.records.newer(known, all);
        // Even an empty answer: the sender may wait for it.
        Self::send(cx, from, GroupNews::Answer { from: me, parts, more }.write());
        if let Some(catch_up) = &mut self.catch_up
            && all
            && !self.records.lacks_changes(known)
        {
            catch_up.on_compared(cx, from);
        }
        self.tell_lost(cx, from, known);
        if mutual && self.records.is_behind(known) {
            self.ask(cx, from, false);
        }
    }

    /// Tells another server which of the nodes that it knows were lost.
    fn tell_lost(&self, cx: &mut ActorContext<'_>, to: NodeId, known: &[RecordState]) {
        for lost in self.records.lost_among(known) {
            Self::send(cx, to, GroupNews::Lost(lost).write());
        }
    }

    fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        parts: Vec<RecordPart>,
        more: bool,
    ) {
        self.reach.on_heard(from);
        // Otherwise the next answer would bring the same nodes again.
        let known: Vec<_> = parts.iter().map(|part| part.state).collect();
        self.tell_lost(cx, from, &known);
        let is_news = self.records.lacks_changes(&known);
        for part in parts {
            let node = part.state.node;
            if self.take(cx, part) {
                self.gaps.on_progress(cx.now(), node, more);
            }
        }
        if is_news {
            self.repair(cx, Some(from));
        }
        match &mut self.catch_up {
            Some(catch_up) if !more => catch_up.on_compared(cx, from),
            Some(catch_up) if is_news && !self.records.lacks_changes(&known) => {
                catch_up.on_progress(cx.now());
            }
            // The answer to a repeated question. The first one has asked for more.
            Some(_) if !is_news => return,
            _ => {}
        }
        // A record that was refused would come again.
        if more && known.iter().all(|state| self.records.can_keep(state)) {
            self.ask(cx, from, false);
        }
    }
}

impl GroupNews {
    /// The payload of a cast. These types always serialize.
    pub(super) fn write(&self) -> Bytes {
        ServerRef::<GroupServer>::write_cast(self).unwrap_or_default()
    }
}

impl RecordPart {
    /// A part that tells only the state of a record.
    pub(super) const fn empty(state: RecordState) -> Self {
        Self { state, after: state.version, anew: false, changes: vec![] }
    }
}

/// The node whose turn comes after `last`. Each server has an order of its own, so no node is asked by all at
/// once, and a beat spreads as fast as by random choice.
pub(super) fn next_in_turn(
    me: NodeId,
    last: Option<NodeId>,
    nodes: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    let first = last.map_or(0, |last| rank(me, last).wrapping_add(1));
    nodes.min_by_key(|node| rank(me, *node).wrapping_sub(first))
}

/// A number that looks random for each pair of a server and another node.
pub(super) fn rank(me: NodeId, node: NodeId) -> u64 {
    let mut hasher = StableHasher::default();
    (me.as_u64(), node.as_u64()).hash(&mut hasher);
    hasher.finish()
}
