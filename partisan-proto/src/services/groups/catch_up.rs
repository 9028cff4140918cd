//! The time in which a server learns the names of its cluster: after its start, and after its node was alone.
//!
//! Requests about names wait for the end of it. Otherwise a newcomer would find every name free, and its
//! process could take the name from one that has run for days.

use alloc::vec;
use alloc::vec::Vec;

use super::exchange::Task;
use super::greetings::GREETERS;
use super::{GroupCall, GroupNews, GroupReply, GroupServer, RecordState, ServerRun};
use crate::processes::ActorContext;
use crate::processes::behaviour::Caller;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instant, NodeId, Serial};

/// How long a server waits for peers that do not answer. After that it acts as in a divided cluster.
pub const NAME_PATIENCE: Duration = Duration::from_secs(3);
/// How long a server waits if a peer runs no group server. By then the servers behind that peer have
/// answered its search.
const GREETING_TIME: Duration = Duration::from_secs(1);
/// The time between two looks at the peers, and between two questions to one.
const TICK: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_millis(200);
/// The most requests that wait. Further ones get [`GroupReply::Full`].
pub const MAX_WAITING: usize = 1 << 16;

/// The peers that a server has not compared with, and the requests that wait for that.
#[derive(Debug)]
pub(super) struct CatchUp {
    /// The start, the first session, or the last part of a long answer.
    since: Instant,
    awaited: OrderedMap<NodeId, Peer>,
    /// How many peers were asked about all nodes, and have answered or still may.
    wholes: usize,
    /// Whether the node has or had other members, so that it must hear of one.
    expects_peer: bool,
    has_had_peer: bool,
    has_compared: bool,
    /// False until the first timer, which comes behind the signals about the present peers and members.
    has_begun: bool,
    waiting: Vec<(GroupCall, Caller<GroupReply>)>,
}

/// A peer that has not answered.
#[derive(Debug)]
struct Peer {
    /// When its next question is due. `None` if it runs no server.
    due: Option<Instant>,
    is_asked: bool,
    /// Whether it is asked about all nodes, or only about itself.
    is_whole: bool,
    /// The monitor on its server, from the second question on.
    monitor: Option<u64>,
}

impl CatchUp {
    const fn new(now: Instant) -> Self {
        Self {
            since: now,
            awaited: OrderedMap::new(),
            wholes: 0,
            expects_peer: false,
            has_had_peer: false,
            has_compared: false,
            has_begun: false,
            waiting: Vec::new(),
        }
    }

    pub(super) fn on_members(&mut self, count: usize) {
        self.expects_peer |= count > 1;
    }

    /// The first question is due at the next tick.
    pub(super) fn on_node_up(&mut self, now: Instant, node: NodeId) {
        if !self.has_had_peer {
            self.on_progress(now);
        }
        (self.expects_peer, self.has_had_peer) = (true, true);
        let peer = Peer { due: Some(now), is_asked: false, is_whole: false, monitor: None };
        self.awaited.insert(node, peer);
    }

    /// The session with a peer has ended.
    pub(super) fn forget(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        self.wholes -= usize::from(self.remove(cx, node).is_some_and(|peer| peer.is_whole));
    }

    fn remove(&mut self, cx: &mut ActorContext<'_>, node: NodeId) -> Option<Peer> {
        let peer = self.awaited.remove(&node)?;
        peer.monitor.into_iter().for_each(|monitor| cx.demonitor(monitor));
        Some(peer)
    }

    /// A monitor has ended, so this peer runs no group server.
    pub(super) fn on_down(&mut self, node: NodeId, monitor: u64) {
        if let Some(peer) = self.awaited.get_mut(&node).filter(|it| it.monitor == Some(monitor)) {
            self.wholes -= usize::from(peer.is_whole);
            (peer.due, peer.monitor, peer.is_whole) = (None, None, false);
        }
    }

    pub(super) const fn on_progress(&mut self, now: Instant) {
        self.since = now;
    }

    /// The server now knows what this node knows.
    pub(super) fn on_compared(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        self.has_compared = true;
        self.remove(cx, node);
    }

    /// Keeps a request for later. Returns `false` if too many wait.
    pub(super) fn keep(&mut self, call: GroupCall, caller: Caller<GroupReply>) -> bool {
        let has_room = self.waiting.len() < MAX_WAITING;
        if has_room {
            self.waiting.push((call, caller));
        }
        has_room
    }

    fn is_over(&self, now: Instant) -> bool {
        let needed = if self.awaited.values().any(|peer| peer.due.is_some()) {
            NAME_PATIENCE
        } else if !self.awaited.is_empty() {
            GREETING_TIME
        } else if self.expects_peer && !self.has_compared {
            NAME_PATIENCE
        } else {
            Duration::ZERO
        };
        self.has_begun && now.since(self.since) >= needed
    }
}

impl GroupServer {
    pub(super) fn begin_catch_up(&mut self, cx: &mut ActorContext<'_>) {
        self.catch_up = Some(CatchUp::new(cx.now()));
        self.set(cx, Duration::ZERO, Task::CatchUp);
    }

    /// Asks the peers whose question is due: a few about all nodes, the others about themselves.
    pub(super) fn ask_awaited(&mut self, cx: &mut ActorContext<'_>) {
        let Some(CatchUp { awaited, wholes, has_begun, .. }) = &mut self.catch_up else { return };
        *has_begun = true;
        let (from, now) = (cx.me().node, cx.now());
        for (node, peer) in
            awaited.iter_mut().filter(|(_, it)| it.due.is_some_and(|due| due <= now))
        {
            // The first question waits for the lane of a new session, where a relay would flood the cluster. A
            // peer that is no member may never get a lane.
            let is_first = !peer.is_asked && self.greetings.is_member(*node);
            if !is_first && peer.due.is_some_and(|due| !peer.is_asked && now.since(due) < PAUSE) {
                continue;
            }
            if !peer.is_whole && *wholes < GREETERS {
                (peer.is_whole, *wholes) = (true, *wholes + 1);
            }
            let server = ServerRun { term: 0, birth: Incarnation(0), serial: Serial(0) };
            let unknown = RecordState { node: *node, server, beat: 0, version: 0 };
            let known = match peer.is_whole {
                true => self.records.states().collect(),
                false => vec![self.records.state(*node).unwrap_or(unknown)],
            };
            let question =
                GroupNews::Compare { from, known, all: peer.is_whole, mutual: peer.is_whole };
            let server = Self::on(*node);
            (peer.due, peer.is_asked) = (Some(now + PAUSE), true);
            if is_first {
                cx.send(server.target(), question.write());
            } else {
                peer.monitor.get_or_insert_with(|| cx.monitor(server.target().clone()));
                Self::send(cx, *node, question.write());
            }
        }
        self.set(cx, TICK, Task::CatchUp);
    }

    /// Serves the requests that waited, as soon as the server knows the names of its cluster.
    pub(super) fn end_catch_up(&mut self, cx: &mut ActorContext<'_>) {
        let Some(catch_up) = self.catch_up.take_if(|it| it.is_over(cx.now())) else { return };
        let monitors = catch_up.awaited.into_values().filter_map(|peer| peer.monitor);
        monitors.for_each(|monitor| cx.demonitor(monitor));
        for (call, caller) in catch_up.waiting {
            let reply = self.serve(cx, call);
            caller.reply(cx, &reply);
        }
    }
}
