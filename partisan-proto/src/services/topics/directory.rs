//! How a topic server discovers the others.
//!
//! It asks each connected node directly, because a subscription must wait for exactly those that
//! run a server. A node without one answers that there is no such process, whatever its release.
//! All servers also join a process group, which reports the starts and deaths of those that are not
//! directly connected. The group may lag seconds behind a new server's first message, so that
//! server is *provisional* until the group lists it.
//!
//! An application process must not be able to block subscriptions by looking like a server. On a
//! node before 0.1.3 any process can join the group, so a connected node is always asked to
//! identify its server. On any node a process can take the server's name, so subscriptions wait
//! only [`NODE_PATIENCE`] for that answer.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::{NODE_PATIENCE, TopicCall, TopicReply, TopicServer};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{AnswerError, Pending, ServerRef};
use crate::services::groups::{GroupCall, GroupChange, GroupReply, GroupServer, TOPIC_GROUP};
use crate::services::library_call::call_as_library;
use crate::types::rtt::Rtt;
use crate::types::{
    CallError, CommandError, Duration, Failure, Incarnation, Instance, Instant, NodeId, ProcessId,
    ProcessName, read_flat,
};

/// How long a server waits for an answer before it asks again.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a provisional server counts as listed. This covers two anti-entropy rounds of the group
/// server.
const PROVISIONAL_TTL: Duration = Duration::from_secs(25);

/// The connected nodes, and the group of servers.
#[derive(Debug, Default)]
pub(super) struct Directory {
    connected: BTreeMap<NodeId, Incarnation>,
    /// The connected nodes that must say whether they have a server.
    unidentified: BTreeMap<NodeId, Check>,
    /// The members of the group of all topic servers.
    listed: BTreeSet<ProcessId>,
    /// The provisional servers, each with the time at which it expires.
    provisional: BTreeMap<ProcessId, Instant>,
    /// The monitor on the group server. It is set from the request to join until that server ends
    /// or refuses.
    monitor: Option<u64>,
    /// The calls that join and watch the group.
    calls: Vec<Pending<GroupReply>>,
}

#[derive(Debug)]
struct Check {
    /// The name of the server, or the identifier of a known one.
    server: ServerRef<TopicServer>,
    since: Instant,
    call: Option<Pending<TopicReply>>,
}

/// What a server has learned about the others.
#[derive(Debug)]
pub(super) enum Found {
    /// A connected node has this server, or none.
    OnNode(NodeId, Option<ProcessId>),
    /// The servers that have joined the group, followed by those that have left it.
    Listed(Vec<ProcessId>, Vec<ProcessId>),
}

impl Directory {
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
        self.listed.contains(&server) || self.provisional.contains_key(&server)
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

    /// Returns the provisional servers that the group has not listed in time. Connected ones are
    /// exempt, because the end of their session will report their death.
    pub(super) fn expire_provisional(&mut self, now: Instant) -> Vec<ProcessId> {
        let mut gone = Vec::new();
        self.provisional.retain(|server, end| {
            let is_known =
                self.listed.contains(server) || self.connected.contains_key(&server.node);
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

    pub(super) const fn has_joined(&self) -> bool {
        self.monitor.is_some()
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

    /// Joins and watches the group, unless that is done.
    pub(super) fn join(&mut self, cx: &mut ActorContext<'_>) {
        let Ok(group) = ProcessName::new(TOPIC_GROUP) else { return };
        if !self.has_joined() {
            let me = cx.me();
            let server = GroupServer::on(cx.me().node);
            self.monitor = Some(cx.monitor(server.target().clone()));
            let calls = [GroupCall::Join(group.clone(), me), GroupCall::Watch(group, me)];
            let ask = |call| call_as_library(cx, &server, call, None).ok();
            self.calls = calls.into_iter().filter_map(ask).collect();
        }
    }

    /// Handles a message of the same node, which may be from its group server.
    pub(super) fn on_message(&mut self, payload: &[u8]) -> Option<Found> {
        let GroupChange { group, process, joined } = read_flat(payload).ok()?;
        match joined {
            _ if group.as_str() != TOPIC_GROUP => None,
            true => self.listed.insert(process).then(|| Found::Listed(vec![process], vec![])),
            false => self.listed.remove(&process).then(|| Found::Listed(vec![], vec![process])),
        }
    }

    pub(super) fn on_down(&mut self, monitor: u64) {
        self.monitor.take_if(|own| *own == monitor);
    }

    pub(super) fn on_answer(
        &mut self,
        cx: &mut ActorContext<'_>,
        signal: &Signal,
    ) -> Option<Found> {
        if let Some(answer) = self.calls.iter().find_map(|call| call.answer(signal)) {
            match answer {
                Ok(GroupReply::Processes(servers)) => {
                    let old =
                        core::mem::replace(&mut self.listed, servers.iter().copied().collect());
                    let left = old.difference(&self.listed).copied().collect();
                    return Some(Found::Listed(servers, left));
                }
                Ok(GroupReply::Done) => {}
                // The group server has refused. Without the monitor, the next tick joins again.
                _ => cx.demonitor(self.monitor.take()?),
            }
            return None;
        }
        let (node, call, answer) = self.unidentified.iter_mut().find_map(|(node, check)| {
            let answer = check.call?.answer(signal)?;
            Some((*node, &mut check.call, answer))
        })?;
        let found = match answer {
            Ok(TopicReply::Server(server)) if server.node == node => {
                Some(Found::OnNode(node, Some(server)))
            }
            // The group lists no server there, so an application process may hold the name. Stop
            // asking.
            Err(AnswerError::Call(CallError::Timeout))
                if self.listed.iter().all(|server| server.node != node) =>
            {
                None
            }
            Err(AnswerError::Call(error)) if is_transient(&error) => {
                *call = None;
                return None;
            }
            // The node cannot be asked, so only the group can tell.
            Err(AnswerError::Call(CallError::NotSent(_))) => None,
            _ => Some(Found::OnNode(node, None)),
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
