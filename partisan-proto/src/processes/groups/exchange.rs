//! How servers keep their records equal: broadcasts, comparisons, greetings and doubts.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::catch_up::CatchUp;
use super::records::Outcome;
use super::{GROUP_HANDLER, GroupNews, GroupServer, RecordPart, RecordState, ServerRun, values};
use crate::interface::Broadcast;
use crate::processes::ActorContext;
use crate::processes::behaviour::ServerRef;
use crate::types::{Duration, HandlerId, HandlerName, Incarnation, NodeId, Serial};

/// The time between two comparisons with a neighbor.
pub(super) const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// How long changes are collected before they are broadcast together.
pub(super) const COLLECT: Duration = Duration::from_millis(10);
/// How long a server waits before it greets, so that one greeting serves for several new sessions.
pub(super) const GREET_DELAY: Duration = Duration::from_millis(500);
/// How long a node whose session has ended may take to show that it lives.
const GRACE: Duration = Duration::from_secs(2);
/// After the grace, the servers that noticed the end act one after the other: usually only the first
/// has to broadcast it. This is the time between two of them, and the number of turns.
const TURN: Duration = Duration::from_millis(50);
const TURNS: u64 = 32;
/// How many nodes answer the greeting of a server that they do not know.
const GREETERS: usize = 3;

/// What a timer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Compare,
    Tell,
    Greet,
    CatchUp,
    AskValues,
    /// Give up the node if its server has shown no more life than this.
    Doubt(RecordState),
    /// Senders wait no longer for this node to answer.
    Reach(NodeId),
}

impl GroupServer {
    pub(super) fn set(&mut self, cx: &mut ActorContext<'_>, after: Duration, task: Task) {
        if matches!(task, Task::Doubt(_)) || self.timers.values().all(|other| *other != task) {
            let number = cx.send_after(after, cx.me(), Bytes::new());
            self.timers.insert(number, task);
        }
    }

    pub(super) fn broadcast(cx: &mut ActorContext<'_>, news: &GroupNews) {
        let name = HandlerName::new(GROUP_HANDLER);
        if let (Ok(name), Ok(payload)) = (name, ServerRef::<Self>::write_cast(news)) {
            let (handler, key) = (HandlerId::of(&name), Bytes::new());
            cx.broadcast(Broadcast { handler, key, payload });
        }
    }

    fn send(cx: &mut ActorContext<'_>, to: NodeId, news: &GroupNews) {
        if let Ok(payload) = ServerRef::<Self>::write_cast(news) {
            cx.relay(Self::on(to).target(), payload);
        }
    }

    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.connected.is_empty() && self.catch_up.is_none() {
            self.begin_catch_up(cx);
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_node_up(cx, node);
        }
        self.connected.insert(node);
        self.reach.on_heard(node);
        self.set(cx, GREET_DELAY, Task::Greet);
    }

    pub(super) fn begin_catch_up(&mut self, cx: &mut ActorContext<'_>) {
        self.catch_up = Some(CatchUp::new(cx.now()));
        self.set(cx, Duration::ZERO, Task::CatchUp);
    }

    /// Asks the peers that have not answered: a few about all nodes, the others about themselves.
    fn ask_awaited(&mut self, cx: &mut ActorContext<'_>) {
        let Some(catch_up) = &mut self.catch_up else { return };
        let (pause, awaited) = (catch_up.next_pause(), catch_up.awaited().collect::<Vec<_>>());
        self.set(cx, pause, Task::CatchUp);
        for (place, node) in awaited.into_iter().enumerate() {
            if place < GREETERS {
                self.ask(cx, node, true);
                continue;
            }
            let server = ServerRun { term: 0, birth: Incarnation(0), serial: Serial(0) };
            let unknown = RecordState { node, server, beat: 0, version: 0 };
            let (from, known) = (cx.me().node, vec![self.records.state(node).unwrap_or(unknown)]);
            Self::send(cx, node, &GroupNews::Compare { from, known, all: false, mutual: false });
        }
    }

    /// Serves the requests that waited, as soon as the server knows the names of its cluster.
    pub(super) fn end_catch_up(&mut self, cx: &mut ActorContext<'_>) {
        let Some(catch_up) = self.catch_up.take_if(|it| it.is_over(cx.now())) else { return };
        for (call, caller) in catch_up.end(cx) {
            let reply = self.serve(cx, call);
            caller.reply(cx, &reply);
        }
    }

    /// The session with a node has ended. Both greet, to show the others that they live.
    pub(super) fn on_node_down(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        self.connected.remove(&node);
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.forget(cx, node);
        }
        self.set(cx, GREET_DELAY, Task::Greet);
        if let Some(state) = self.records.state(node) {
            self.reach.on_node_down(state);
            let turn = (cx.me().node.as_u64() ^ node.as_u64()) % TURNS;
            self.set(cx, GRACE + TURN * turn as u32, Task::Doubt(state));
        }
    }

    pub(super) fn on_timer(&mut self, cx: &mut ActorContext<'_>, task: Task) {
        let me = cx.me().node;
        match task {
            Task::Compare => {
                self.set(cx, COMPARE_INTERVAL, Task::Compare);
                self.records.beat(cx.now(), me);
                let left = self.records.tidy(cx.now(), me);
                self.follow(cx, left);
                self.compare(cx);
            }
            Task::Tell => self.tell(cx),
            Task::CatchUp => self.ask_awaited(cx),
            Task::AskValues => {
                self.values.awaited().into_iter().for_each(|node| self.ask_values(cx, node));
                if !self.values.awaited().is_empty() {
                    self.set(cx, values::PAUSE_MIN, Task::AskValues);
                }
            }
            Task::Greet => {
                self.records.beat(cx.now(), me);
                self.tell(cx);
            }
            Task::Reach(node) => self.reach.on_timeout(node),
            Task::Doubt(doubted) => {
                self.reach.on_decided(&doubted);
                let is_silent = |state: &RecordState| {
                    (state.server, state.beat) == (doubted.server, doubted.beat)
                };
                if self.records.state(doubted.node).as_ref().is_some_and(is_silent) {
                    self.lose(cx, &doubted);
                    Self::broadcast(cx, &GroupNews::Lost(doubted));
                }
            }
        }
    }

    fn lose(&mut self, cx: &mut ActorContext<'_>, lost: &RecordState) {
        let left = self.records.lose(cx.now(), lost);
        self.follow(cx, left);
    }

    /// Broadcasts the changes of this node that were not broadcast yet, or only that it lives.
    fn tell(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(part) = self.records.since(cx.me().node, self.told) {
            let more = self.records.state(part.state.node).map(|state| state.version);
            self.told = part.state.version;
            if more > Some(self.told) {
                self.set(cx, COLLECT, Task::Tell);
            }
            Self::broadcast(cx, &GroupNews::Record(part));
        }
    }

    /// Compares with the next connected server, or with one that is not connected if there is none.
    fn compare(&mut self, cx: &mut ActorContext<'_>) {
        let me = cx.me().node;
        let others = self.records.states().map(|state| state.node).filter(|node| *node != me);
        let connected = others.clone().filter(|node| self.connected.contains(node));
        let after = |node: &NodeId| Some(*node) > self.compared;
        let next = connected.clone().find(after).or_else(|| connected.clone().next());
        let next = next.or_else(|| others.clone().find(after)).or_else(|| others.clone().next());
        if let Some(next) = next {
            self.compared = Some(next);
            self.ask(cx, next, true);
        }
    }

    fn ask(&self, cx: &mut ActorContext<'_>, node: NodeId, mutual: bool) {
        let (from, known) = (cx.me().node, self.records.states().collect());
        Self::send(cx, node, &GroupNews::Compare { from, known, all: true, mutual });
    }

    /// Asks a node for the news of its own record.
    pub(super) fn ask_about_itself(&self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.catch_up.is_some() {
            // An answer about one node would count as a whole comparison.
            return self.ask(cx, node, false);
        }
        let (from, known) = (cx.me().node, self.records.state(node).into_iter().collect());
        Self::send(cx, node, &GroupNews::Compare { from, known, all: false, mutual: false });
    }

    /// Takes news of a record. Returns whether news before them are missing.
    fn take(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) -> bool {
        if part.state.node == cx.me().node {
            self.on_own_state(cx, &part.state);
            return false;
        }
        let node = part.state.node;
        let Outcome { changes, behind } = self.records.take(cx.now(), part);
        self.follow(cx, changes);
        self.ask_values(cx, node);
        behind
    }

    /// Asks a node for its values, if it has newer ones.
    pub(super) fn ask_values(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if let Some(question) = self.values.question(&self.records, cx.now(), node) {
            cx.relay(Self::on(node).target(), question.write());
            self.set(cx, values::PAUSE_MIN, Task::AskValues);
        }
    }

    fn on_record(&mut self, cx: &mut ActorContext<'_>, part: RecordPart) {
        let (node, me) = (part.state.node, cx.me().node);
        let is_new = self.records.state(node).is_none_or(|known| known.server < part.state.server);
        if self.take(cx, part) {
            self.ask_about_itself(cx, node);
        }
        // A server that has just started or come back knows nothing. The next ones in the order of
        // all nodes answer it.
        let nodes = self.records.states().map(|state| state.node);
        let between = nodes.filter(|other| match node < me {
            true => (node..me).contains(other),
            false => *other >= node || *other < me,
        });
        if is_new && node != me && between.take(GREETERS + 1).count() <= GREETERS {
            self.ask(cx, node, true);
        }
    }

    /// Tells another server which of the nodes that it knows were lost.
    fn tell_lost(&self, cx: &mut ActorContext<'_>, to: NodeId, known: &[RecordState]) {
        for lost in self.records.lost_among(known) {
            Self::send(cx, to, &GroupNews::Lost(lost));
        }
    }

    /// Another node tells what it knows of this one. It may be from before a restart.
    fn on_own_state(&mut self, cx: &mut ActorContext<'_>, state: &RecordState) {
        if self.records.outdo(state) {
            self.set(cx, COLLECT, Task::Greet);
        }
    }

    pub(super) fn on_news(&mut self, cx: &mut ActorContext<'_>, news: GroupNews) {
        let me = cx.me().node;
        match news {
            GroupNews::Record(part) => self.on_record(cx, part),
            GroupNews::Lost(state) if state.node == me => {
                self.on_own_state(cx, &state);
                self.set(cx, COLLECT, Task::Greet);
            }
            GroupNews::Lost(state) => self.lose(cx, &state),
            GroupNews::Compare { from, known, all, mutual } => {
                if let Some(own) = known.iter().find(|state| state.node == me) {
                    self.on_own_state(cx, own);
                }
                let (parts, more) = self.records.newer(&known, all);
                // Even an empty answer: the sender may wait for it.
                Self::send(cx, from, &GroupNews::Answer { from: me, parts, more });
                if let Some(catch_up) = &mut self.catch_up
                    && all
                    && !self.records.lacks_changes(&known)
                {
                    catch_up.on_compared(cx, from);
                }
                self.tell_lost(cx, from, &known);
                if mutual && self.records.is_behind(&known) {
                    self.ask(cx, from, false);
                }
            }
            GroupNews::Answer { from, parts, more } => self.on_answer(cx, from, parts, more),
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
            self.take(cx, part);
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
