//! The time in which a server learns the names of its cluster: after its start, and after its node was alone.
//!
//! Requests about names wait for the end of it. Otherwise a newcomer would find every name free, and its
//! process could take the name from one that has run for days.

use alloc::vec::Vec;

use super::{GroupCall, GroupReply, GroupServer};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};

/// How long a server waits for peers that do not answer. After that it acts as in a divided cluster.
pub const NAME_PATIENCE: Duration = Duration::from_secs(3);
/// How long a server waits if a peer runs no group server. By then the servers behind that peer have
/// answered its greeting.
const GREETING_TIME: Duration = Duration::from_secs(1);
/// The first and the longest pause between two questions to a peer. The first questions are often lost,
/// because the lanes of a new session are not open yet.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// The most requests that wait. Further ones get [`GroupReply::Full`].
pub const MAX_WAITING: usize = 1 << 16;

/// The peers that a server has not compared with, and the requests that wait for that.
#[derive(Debug)]
pub(super) struct CatchUp {
    /// The start, the first session, or the last part of a long answer.
    since: Instant,
    /// Each peer with the monitor on its server, or `None` if it runs none.
    awaited: OrderedMap<NodeId, Option<u64>>,
    /// Whether the node has or had other members, so that it must hear of one.
    expects_peer: bool,
    has_had_peer: bool,
    has_compared: bool,
    /// Zero until the first timer, which comes behind the signals about the present peers and members.
    pause: Duration,
    waiting: Vec<(GroupCall, Caller<GroupReply>)>,
}

impl CatchUp {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            since: now,
            awaited: OrderedMap::new(),
            expects_peer: false,
            has_had_peer: false,
            has_compared: false,
            pause: Duration::ZERO,
            waiting: Vec::new(),
        }
    }

    pub(super) fn on_members(&mut self, count: usize) {
        self.expects_peer |= count > 1;
    }

    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if !self.has_had_peer {
            self.on_progress(cx.now());
        }
        (self.expects_peer, self.has_had_peer) = (true, true);
        self.awaited.insert(node, Some(cx.monitor(GroupServer::on(node).target().clone())));
    }

    /// Stops waiting for a peer.
    pub(super) fn forget(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if let Some(Some(monitor)) = self.awaited.remove(&node) {
            cx.demonitor(monitor);
        }
    }

    /// A monitor has ended, so this peer runs no group server.
    pub(super) fn on_down(&mut self, node: NodeId, monitor: u64) {
        if let Some(awaited) = self.awaited.get_mut(&node) {
            awaited.take_if(|number| *number == monitor);
        }
    }

    pub(super) const fn on_progress(&mut self, now: Instant) {
        self.since = now;
    }

    /// The server now knows what this node knows.
    pub(super) fn on_compared(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        self.has_compared = true;
        self.forget(cx, node);
    }

    /// The peers to ask.
    pub(super) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.awaited.iter().filter(|(_, monitor)| monitor.is_some()).map(|(node, _)| *node)
    }

    /// Returns the time until the next questions.
    pub(super) fn next_pause(&mut self) -> Duration {
        self.pause = (self.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
        self.pause
    }

    /// Keeps a request for later. Returns `false` if too many wait.
    pub(super) fn keep(&mut self, call: GroupCall, caller: Caller<GroupReply>) -> bool {
        let has_room = self.waiting.len() < MAX_WAITING;
        if has_room {
            self.waiting.push((call, caller));
        }
        has_room
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        let needed = if self.awaited().next().is_some() {
            NAME_PATIENCE
        } else if !self.awaited.is_empty() {
            GREETING_TIME
        } else if self.expects_peer && !self.has_compared {
            NAME_PATIENCE
        } else {
            Duration::ZERO
        };
        !self.pause.is_zero() && now.since(self.since) >= needed
    }

    /// Returns the requests that waited, in their order.
    pub(super) fn end(self, cx: &mut ActorContext<'_>) -> Vec<(GroupCall, Caller<GroupReply>)> {
        self.awaited.into_values().flatten().for_each(|monitor| cx.demonitor(monitor));
        self.waiting
    }
}
