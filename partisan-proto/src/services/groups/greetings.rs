//! How servers learn of each other: at a start, and when a session begins.
//!
//! A server that has started, or whose node was alone, *greets*: it broadcasts its whole record. It learns
//! the other records from its peers. If one of them runs no server, there may be more servers behind it, so
//! the newcomer also *seeks*. The server that follows it in the order of all nodes then offers a comparison.
//! The offer is short, since a relay may have to flood it; the records take the path that it has found.
//!
//! Any other new session costs one message each way, and no broadcast.

use alloc::sync::Arc;
use alloc::vec;

use super::exchange::Task;
use super::news::MemberNews;
use super::{GroupNews, GroupServer, RecordPart, RecordState};
use crate::interface::Spread;
use crate::processes::ActorContext;
use crate::types::{Duration, Instant, Member, NodeId};

/// How long a server waits before it greets. Meanwhile its sessions begin, and its first processes join.
const GREET_DELAY: Duration = Duration::from_millis(200);
/// How long a server waits for an offer before it seeks again.
const SEEK_PAUSE: Duration = Duration::from_millis(300);
/// How many servers answer the second search, and the greeting of a server before 0.1.3.
pub(super) const GREETERS: usize = 3;
/// How long a server waits before it answers. Servers that start together learn of each other meanwhile.
const WELCOME_DELAY: Duration = Duration::from_millis(50);
/// After this time the session with a member is settled, and after the second one any session.
pub(super) const SETTLE_TIME: Duration = Duration::from_millis(100);
const SETTLE_TIME_MAX: Duration = Duration::from_secs(6);
/// How long an unknown peer has to greet. Servers before 0.1.3 take 500 ms.
const MEET_DELAY: Duration = Duration::from_millis(600);
/// The time for which one comparison serves all offers. In a mesh that heals, many peers make one.
const OFFER_PAUSE: Duration = Duration::from_secs(1);

/// What a server remembers about members and offers.
#[derive(Debug, Default)]
pub(super) struct Greetings {
    pub(super) members: Arc<[Member]>,
    /// Whether this server seeks, and has got no offer.
    is_seeking: bool,
    /// When it last took an offer.
    taken: Option<Instant>,
}

impl Greetings {
    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.spec.id() == node)
    }
}

impl GroupServer {
    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.connected.is_empty() {
            self.set(cx, GREET_DELAY, Task::Greet);
            if self.catch_up.is_none() {
                self.begin_catch_up(cx);
            }
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.on_node_up(cx.now(), node);
        }
        self.connected.insert(node, cx.now());
        self.reach.on_heard(node);
        match self.records.state(node) {
            _ if self.is_set(Task::Greet) => {}
            Some(_) => self.set(cx, SETTLE_TIME, Task::Introduce(node)),
            None => self.set(cx, MEET_DELAY, Task::Meet(node)),
        }
    }

    /// Whether the session with a node is likely to have its lanes. An overlay has many short sessions that open
    /// none, and a relay would flood a message for such a peer.
    pub(super) fn is_settled(&self, now: Instant, node: NodeId) -> bool {
        self.connected.get(&node).map(|began| now.since(*began)).is_some_and(|age| {
            age >= SETTLE_TIME_MAX || (age >= SETTLE_TIME && self.greetings.is_member(node))
        })
    }

    pub(super) fn greet(&mut self, cx: &mut ActorContext<'_>) {
        self.retell(cx.me().node);
        self.show_life(cx, Spread::Usual);
        self.greetings.is_seeking = self.connected_servers().count() < self.connected.len();
        if self.greetings.is_seeking {
            self.seek(cx, 1);
            self.set(cx, SEEK_PAUSE, Task::SeekAgain);
        }
    }

    pub(super) fn seek_again(&self, cx: &mut ActorContext<'_>) {
        if self.greetings.is_seeking {
            self.seek(cx, GREETERS as u8);
        }
    }

    fn seek(&self, cx: &mut ActorContext<'_>, greeters: u8) {
        if let Some(state) = self.records.state(cx.me().node) {
            self.broadcast_news(cx, &MemberNews::Seek { state, greeters }, Spread::Usual);
        }
    }

    /// A newcomer gets old searches from the caches too. Their beats are outdated.
    pub(super) fn on_seek(&mut self, cx: &mut ActorContext<'_>, state: &RecordState, greeters: u8) {
        if !self.records.shows_more_life(state) {
            self.welcome_later(cx, state.node, usize::from(greeters).min(GREETERS));
        }
    }

    /// A server before 0.1.3 does not seek, and expects an answer to its greeting.
    pub(super) fn on_new_server(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if !self.records.passes_on(node) {
            self.welcome_later(cx, node, GREETERS);
        }
    }

    fn welcome_later(&mut self, cx: &mut ActorContext<'_>, node: NodeId, greeters: usize) {
        if self.is_greeter(cx.me().node, node, greeters) {
            self.set(cx, WELCOME_DELAY, Task::Welcome(node, greeters));
        }
    }

    pub(super) fn welcome(&mut self, cx: &mut ActorContext<'_>, node: NodeId, greeters: usize) {
        if self.is_greeter(cx.me().node, node, greeters) && !self.is_set(Task::Greet) {
            self.offer(cx, node);
        }
    }

    fn is_greeter(&self, me: NodeId, node: NodeId, greeters: usize) -> bool {
        self.records.state(node).is_some()
            && self.records.after(node).take(greeters).any(|other| other == me)
    }

    /// Shows a peer that this server lives, and how far its record has come.
    pub(super) fn introduce(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.await_settled(cx, node, Task::Introduce(node))
            && let Some(state) = self.beat(cx)
        {
            Self::send(cx, node, GroupNews::Record(RecordPart::empty(state)).write());
        }
    }

    /// A peer that has not greeted may be of another part of the cluster.
    pub(super) fn meet(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.records.state(node).is_none() && self.await_settled(cx, node, Task::Meet(node)) {
            self.offer(cx, node);
        }
    }

    /// Returns whether a session is settled. If it is too young, the task comes again.
    fn await_settled(&mut self, cx: &mut ActorContext<'_>, node: NodeId, task: Task) -> bool {
        let is_settled = self.is_settled(cx.now(), node);
        if !is_settled && self.connected.contains_key(&node) {
            self.set(cx, SETTLE_TIME, task);
        }
        is_settled
    }

    /// The new beat makes a server of any release ask for all records.
    fn offer(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if let Some(own) = self.beat(cx) {
            let (from, known) = (own.node, vec![own]);
            Self::send(
                cx,
                node,
                GroupNews::Compare { from, known, all: false, mutual: true }.write(),
            );
        }
    }

    pub(super) fn on_offer(
        &mut self,
        cx: &mut ActorContext<'_>,
        from: NodeId,
        known: &[RecordState],
    ) {
        let (now, is_sought) = (cx.now(), core::mem::take(&mut self.greetings.is_seeking));
        let is_first = self.greetings.taken.is_none_or(|taken| now.since(taken) >= OFFER_PAUSE);
        if is_sought || is_first {
            self.greetings.taken = Some(now);
            self.ask(cx, from, false);
            // The peer lacks this record, and so may its part of the cluster.
            if !is_sought && self.connected.contains_key(&from) {
                self.set(cx, GREET_DELAY, Task::Greet);
            }
        }
        if let [state] = known {
            self.take(cx, RecordPart::empty(*state));
        }
    }
}
