//! How a topic server discovers the others.
//!
//! It asks each connected node directly, because a subscription must wait for exactly those that
//! run a server. A node without one answers that there is no such process.
//! All servers also enlist in the [`Directory`], which reports the starts and deaths of those that
//! are not directly connected. It may lag seconds behind a new server's first message, so that
//! server is *provisional* until the directory lists it.
//!
//! An application process must not be able to block subscriptions by looking like a server. So a
//! connected node is always asked to identify its server. A process can take the server's name, so subscriptions wait
//! only [`NODE_PATIENCE`] for that answer.

use alloc::vec::Vec;

use super::{NODE_PATIENCE, TopicCall, TopicReply, TopicServer};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{AnswerError, Pending, ServerRef};
use crate::services::groups::directory::Directory;
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{
    CallError, CommandError, Duration, Failure, Incarnation, Instance, Instant, NodeId, ProcessId,
};

/// How long a server waits for an answer before it asks again.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a provisional server counts as listed. This covers two anti-entropy rounds of the group
/// server.
const PROVISIONAL_TTL: Duration = Duration::from_secs(25);

/// The connected nodes, and the known servers.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    connected: OrderedMap<NodeId, Incarnation>,
    /// The connected nodes that must say whether they have a server.
    unidentified: OrderedMap<NodeId, Check>,
    pub(super) directory: Directory,
    /// The provisional servers, each with the time at which it expires.
    provisional: OrderedMap<ProcessId, Instant>,
}

/// A pending question to a connected node: which topic server does it run?
#[derive(Debug)]
struct Check {
    /// The name of the server, or the identifier of a known one.
    server: ServerRef<TopicServer>,
    since: Instant,
    /// `None` while the call has yet to be sent or repeated.
    call: Option<Pending<TopicReply>>,
}

impl Discovery {
    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains_key(&node)
    }

    /// The connected nodes whose lanes are open, in ascending order.
    pub(super) fn direct_peers(&self) -> impl Iterator<Item = NodeId> {
        self.connected.keys().copied().filter(|node| self.opening_since(*node).is_none())
    }

    /// The incarnation of a connected node.
    pub(super) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.connected.get(&node).copied()
    }

    pub(super) fn is_listed(&self, server: ProcessId) -> bool {
        self.directory.contains(server) || self.provisional.contains_key(&server)
    }

    pub(super) fn add_provisional(&mut self, now: Instant, server: ProcessId) {
        self.provisional.entry(server).or_insert(now + PROVISIONAL_TTL);
    }

    pub(super) fn has_provisional(&self) -> bool {
        !self.provisional.is_empty()
    }

    pub(super) fn remove_provisional(&mut self, server: ProcessId) {
        self.provisional.remove(&server);
    }

    /// Returns the provisional servers that the directory has not listed in time. Connected ones are
    /// exempt, because the end of their session will report their death.
    pub(super) fn expire_provisional(&mut self, now: Instant) -> Vec<ProcessId> {
        let mut gone = Vec::new();
        self.provisional.retain(|server, end| {
            let is_known =
                self.directory.contains(*server) || self.connected.contains_key(&server.node);
            if *end <= now && !is_known {
                gone.push(*server);
            }
            now < *end
        });
        gone
    }

    pub(super) fn is_alone(&self) -> bool {
        self.connected.is_empty()
    }

    /// Whether each connected node has said if it has a server.
    pub(super) fn is_complete(&self) -> bool {
        self.unidentified.is_empty()
    }

    /// Whether a connected node may have a server that is not known.
    pub(super) fn has_unidentified(&self) -> bool {
        self.unidentified.values().any(|check| check.server.process().is_none())
    }

    /// Whether requests wait for a node to say if it has a server.
    pub(super) fn is_awaited(&self, now: Instant, rtt: Rtt) -> bool {
        let mut unknown = self.unidentified.values().filter(|it| it.server.process().is_none());
        unknown.any(|check| now.since(check.since) < rtt.scale(NODE_PATIENCE))
    }

    /// When a connected node was asked to identify its server, if it has not answered yet. Until
    /// then its lanes may not be open, and a relay might flood a message for it.
    pub(super) fn opening_since(&self, node: NodeId) -> Option<Instant> {
        let check = self.unidentified.get(&node).filter(|it| it.server.process().is_none());
        check.map(|check| check.since)
    }

    /// Whether a node is connected, and its lanes are open.
    pub(super) fn is_direct(&self, node: NodeId) -> bool {
        self.is_connected(node) && self.opening_since(node).is_none()
    }

    pub(super) fn on_node_up(&mut self, cx: &mut ActorContext<'_>, instance: Instance) {
        let Instance { node, incarnation } = instance;
        self.connected.insert(node, incarnation);
        self.identify(cx, node);
    }

    pub(super) fn on_node_down(&mut self, node: NodeId) {
        self.connected.remove(&node);
        self.unidentified.remove(&node);
    }

    /// Queues a check that a server is running, if its node is connected. Pass a known server by
    /// identifier, because a call to a name may queue behind the publications for that node.
    pub(super) fn start_check(&mut self, now: Instant, server: ServerRef<TopicServer>) {
        let node = server.target().node();
        if self.is_connected(node) {
            self.unidentified.entry(node).or_insert(Check { server, since: now, call: None });
        }
    }

    /// Asks a node which process is its server, if it is connected.
    pub(super) fn identify(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.unidentified.get(&node).is_some_and(|asked| asked.server.process().is_some()) {
            self.unidentified.remove(&node);
        }
        self.start_check(cx.now(), TopicServer::on(node));
        self.ask(cx);
    }

    /// Restarts a pending check, because the answer in flight may predate the server's goodbye.
    pub(super) fn on_goodbye(&mut self, node: NodeId) {
        self.unidentified.entry(node).and_modify(|check| {
            check.server = TopicServer::on(node);
            check.call = None;
        });
    }

    /// Ends the check of a server, because a message from it proves that it is running.
    pub(super) fn on_heard(&mut self, server: ProcessId) {
        let asked = self.unidentified.get(&server.node);
        if asked.is_some_and(|asked| asked.server.process() == Some(server)) {
            self.unidentified.remove(&server.node);
        }
    }

    /// Asks the unidentified nodes that have no open call.
    pub(super) fn ask(&mut self, cx: &mut ActorContext<'_>) {
        for check in self.unidentified.values_mut().filter(|it| it.call.is_none()) {
            check.call = check.server.call(cx, &TopicCall::Identify, Some(IDENTIFY_TIMEOUT)).ok();
        }
    }

    /// Handles a node's answer to whether it runs a topic server. Returns `Some((node, None))` if it
    /// runs none, and `None` if the signal is unrelated or inconclusive.
    pub(super) fn on_answer(&mut self, signal: &Signal) -> Option<(NodeId, Option<ProcessId>)> {
        let (node, call, answer) = self.unidentified.iter_mut().find_map(|(node, check)| {
            let answer = check.call?.answer(signal)?;
            Some((*node, &mut check.call, answer))
        })?;
        let found = match answer {
            Ok(TopicReply::Server(server)) if server.node == node => Some((node, Some(server))),
            // The directory lists no server there, so an application process may hold the name. Stop
            // asking.
            Err(AnswerError::Call(CallError::Timeout)) if !self.directory.has_node(node) => None,
            Err(AnswerError::Call(error)) if is_transient(&error) => {
                *call = None;
                return None;
            }
            // The node cannot be asked, so only the directory can tell.
            Err(AnswerError::Call(CallError::NotSent(_))) => None,
            _ => Some((node, None)),
        };
        self.unidentified.remove(&node);
        found
    }
}

/// Whether the same call may succeed a moment later.
pub(super) const fn is_transient(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Timeout
            | CallError::NoConnection
            | CallError::TooManyCalls { .. }
            | CallError::Failed(Failure::Overloaded)
            | CallError::NotSent(CommandError::LaneDown(_) | CommandError::QueueFull(_))
    )
}
