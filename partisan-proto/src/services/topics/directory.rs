//! How a server learns which other servers there are.
//!
//! It asks each connected node, since a subscription must wait for exactly those that have topics. A
//! node without a server, of whatever release, answers that there is no such process. For all other
//! nodes, and for their ends, the servers join a group. The news of a join can come seconds after the
//! first message of the new server, so that server is a *visitor* until the group lists it.
//!
//! Neither way may let a process of the application hold up subscriptions. On a node before 0.1.3 any
//! process can join the group, so a connected node is asked which is its server. On any node a process
//! can take the server's name, so subscriptions wait only [`NODE_PATIENCE`] for the answer.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::{NODE_PATIENCE, TopicCall, TopicReply, TopicServer};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::{AnswerError, Pending, ServerRef};
use crate::services::groups::{GroupCall, GroupChange, GroupReply, GroupServer, TOPIC_GROUP};
use crate::services::library_call::call_as_library;
use crate::types::{
    CallError, CommandError, Duration, Failure, Incarnation, Instance, Instant, NodeId, ProcessId,
    ProcessName, read_flat,
};

/// How long a server waits for an answer before it asks again.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a visitor counts as listed. A group server that lacks a record compares twice in this time.
const VISIT: Duration = Duration::from_secs(25);

/// The connected nodes, and the group of servers.
#[derive(Debug, Default)]
pub(super) struct Directory {
    connected: BTreeMap<NodeId, Incarnation>,
    /// The connected nodes that must say whether they have a server.
    unidentified: BTreeMap<NodeId, Question>,
    /// The members of the group of all topic servers.
    listed: BTreeSet<ProcessId>,
    /// The visitors, each with the end of its visit.
    visitors: BTreeMap<ProcessId, Instant>,
    /// The monitor on the group server. It is set from the request to join until that server ends or refuses.
    monitor: Option<u64>,
    /// The calls that join and watch the group.
    calls: Vec<Pending<GroupReply>>,
}

#[derive(Debug)]
struct Question {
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
    /// These servers have joined the group, and those have left it.
    Listed(Vec<ProcessId>, Vec<ProcessId>),
}

impl Directory {
    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains_key(&node)
    }

    /// The connected nodes whose lanes are open, in ascending order.
    pub(super) fn near(&self) -> impl Iterator<Item = NodeId> {
        self.connected.keys().copied().filter(|node| self.opening_since(*node).is_none())
    }

    /// The run of a connected node.
    pub(super) fn run_of(&self, node: NodeId) -> Option<Incarnation> {
        self.connected.get(&node).copied()
    }

    pub(super) fn is_listed(&self, server: ProcessId) -> bool {
        self.listed.contains(&server) || self.visitors.contains_key(&server)
    }

    pub(super) fn add_visitor(&mut self, now: Instant, server: ProcessId) {
        self.visitors.entry(server).or_insert(now + VISIT);
    }

    pub(super) fn has_visitors(&self) -> bool {
        !self.visitors.is_empty()
    }

    pub(super) fn remove_visitor(&mut self, server: ProcessId) {
        self.visitors.remove(&server);
    }

    /// Returns the visitors that the group has not listed in time. A connected one stays with its session.
    pub(super) fn end_visits(&mut self, now: Instant) -> Vec<ProcessId> {
        let mut gone = Vec::new();
        self.visitors.retain(|server, end| {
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
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        let mut unknown = self.unidentified.values().filter(|it| it.server.process().is_none());
        unknown.any(|question| now.since(question.since) < NODE_PATIENCE)
    }

    /// Since when a connected node has not answered the first call. Its lanes may not be open, and some
    /// sessions never open one. A message for it may then be relayed over every link.
    pub(super) fn opening_since(&self, node: NodeId) -> Option<Instant> {
        let question = self.unidentified.get(&node).filter(|it| it.server.process().is_none());
        question.map(|question| question.since)
    }

    /// Whether a node is connected, and its lanes are open.
    pub(super) fn is_near(&self, node: NodeId) -> bool {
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

    /// Notes that a server must be asked whether it runs, if its node is connected. Refer to a known
    /// server by its identifier. A call to a name may wait behind the publications for that node.
    pub(super) fn doubt(&mut self, now: Instant, server: ServerRef<TopicServer>) {
        let node = server.target().node();
        if self.is_connected(node) {
            self.unidentified.entry(node).or_insert(Question { server, since: now, call: None });
        }
    }

    /// Asks a node which process is its server, if it is connected.
    pub(super) fn identify(&mut self, cx: &mut ActorContext<'_>, node: NodeId) {
        if self.unidentified.get(&node).is_some_and(|asked| asked.server.process().is_some()) {
            self.unidentified.remove(&node);
        }
        self.doubt(cx.now(), TopicServer::on(node));
        self.ask(cx);
    }

    /// Notes the goodbye of a node's server. The answer to an earlier question may be older than that.
    pub(super) fn on_goodbye(&mut self, node: NodeId) {
        self.unidentified.entry(node).and_modify(|question| {
            (question.server, question.call) = (TopicServer::on(node), None);
        });
    }

    /// Notes a message of a server, which answers the question whether it runs.
    pub(super) fn on_heard(&mut self, server: ProcessId) {
        let asked = self.unidentified.get(&server.node);
        if asked.is_some_and(|asked| asked.server.process() == Some(server)) {
            self.unidentified.remove(&server.node);
        }
    }

    /// Asks the unidentified nodes that have no open call.
    pub(super) fn ask(&mut self, cx: &mut ActorContext<'_>) {
        for question in self.unidentified.values_mut().filter(|it| it.call.is_none()) {
            question.call = question.server.call(cx, &TopicCall::Identify, Some(PATIENCE)).ok();
        }
    }

    /// Joins and watches the group, unless that is done.
    pub(super) fn join(&mut self, cx: &mut ActorContext<'_>) {
        let Ok(group) = ProcessName::new(TOPIC_GROUP) else { return };
        if !self.has_joined() {
            let (me, server) = (cx.me(), GroupServer::on(cx.me().node));
            self.monitor = Some(cx.monitor(server.target().clone()));
            let calls = [GroupCall::Join(group.clone(), me), GroupCall::Watch(group, me)];
            let ask = |call| call_as_library(cx, &server, call, None).ok();
            self.calls = calls.into_iter().filter_map(ask).collect();
        }
    }

    /// Takes a message of the same node, which may be from its group server.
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
                _ => cx.demonitor(self.monitor.take()?),
            }
            return None;
        }
        let (node, call, answer) = self.unidentified.iter_mut().find_map(|(node, question)| {
            let answer = question.call?.answer(signal)?;
            Some((*node, &mut question.call, answer))
        })?;
        let found = match answer {
            Ok(TopicReply::Server(server)) if server.node == node => {
                Some(Found::OnNode(node, Some(server)))
            }
            Err(AnswerError::Call(CallError::Timeout))
                if self.listed.iter().all(|server| server.node != node) =>
            {
                None
            }
            Err(AnswerError::Call(error)) if may_pass(&error) => {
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
pub(super) const fn may_pass(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Timeout
            | CallError::NoConnection
            | CallError::TooManyCalls { .. }
            | CallError::Failed(Failure::Overloaded)
            | CallError::NotSent(CommandError::LaneDown(_) | CommandError::QueueFull(_))
    )
}
