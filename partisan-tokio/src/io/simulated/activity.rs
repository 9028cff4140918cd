//! What happens within the nodes of a simulation, for the report of a failed run.
//!
//! Network traffic alone does not explain a run: node-local calls, timeouts and the type of a
//! process never appear in it. So the driver reports these to its `Machine`. On a real machine each
//! report costs one branch.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::Request;
use partisan_proto::processes::Actor;
use partisan_proto::types::{CallError, ReplyTo, Serial};
use partisan_proto::wire::Destination;
use partisan_proto::{
    Config, ExitReason, Incarnation, NodeId, Notification, ProcessId, ProcessName,
};

use super::{SimulatedNetwork, State, TaskKind};

/// An event inside a node, or a fault that affects it: see [`SimulatedNetwork::observe_nodes`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum NodeActivity<'a> {
    /// The node starts in this incarnation.
    Started(Incarnation, &'a Config),
    /// The node that started in this incarnation has stopped, for any reason.
    Stopped(Incarnation),
    /// The machine loses power. [`NodeActivity::Killed`] follows.
    LostPower,
    /// The programs of the machine are killed.
    Killed,
    /// A fault is active. It may already have been active.
    Disturbed(Disturbance),
    /// A fault is inactive. It may already have been inactive.
    Healed(Disturbance),
    /// The connections to this node break.
    Reset(NodeId),
    /// An actor is about to start.
    Spawned(ProcessId, &'a dyn Actor),
    /// A name is registered to this process, or unregistered if `None`.
    Named(&'a ProcessName, Option<Serial>),
    /// A process has exited.
    Ended(ProcessId, &'a ExitReason),
    /// The node has sent a message to itself.
    Message {
        /// The sender, if it is a process with a task of its own.
        from: Option<Serial>,
        /// The receiver.
        to: &'a Destination,
        /// The content.
        payload: &'a [u8],
    },
    /// A request from any node has reached its server on this node.
    Request(&'a Request),
    /// A call made by this node has completed.
    Outcome(ReplyTo, &'a Result<Bytes, CallError>),
    /// The node notifies its application, for example of a failed dial.
    Notified(&'a Notification),
}

/// A fault that stays active until it is healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(alias = "fault")]
#[non_exhaustive]
pub enum Disturbance {
    /// The link to this node is partitioned.
    Cut(NodeId),
    /// The link to this node is slow.
    Slow(NodeId),
    /// The machine is paused.
    Pause,
    /// The receivers of the node are paused.
    ReceiverPause,
}

type Observe = dyn FnMut(Duration, NodeId, NodeActivity<'_>) + Send;

pub(super) struct NodeObserver(Box<Observe>);

impl fmt::Debug for NodeObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeObserver")
    }
}

impl SimulatedNetwork {
    /// Registers a callback for all activity inside the nodes, and for the faults that affect them.
    /// It receives the time since the network was created, and must not use the network.
    pub fn observe_nodes(
        &self,
        observer: impl FnMut(Duration, NodeId, NodeActivity<'_>) + Send + 'static,
    ) {
        self.0.lock().node_observers.push(NodeObserver(Box::new(observer)));
    }

    #[cold]
    pub(in crate::io) fn on_activity(&self, node: NodeId, activity: NodeActivity<'_>) {
        self.0.lock().on_activity(node, activity);
    }

    #[cold]
    pub(in crate::io) fn on_message(&self, node: NodeId, to: &Destination, payload: &[u8]) {
        let mut state = self.0.lock();
        if state.node_observers.is_empty() {
            return;
        }

        let host = state.hosts.iter().find(|host| host.node == node);
        let from = match host.and_then(|host| host.pauses.lock().running) {
            Some(TaskKind::Process(serial)) => Some(serial),
            _ => None,
        };
        state.on_activity(node, NodeActivity::Message { from, to, payload });
    }
}

impl State {
    pub(super) fn on_activity(&mut self, node: NodeId, activity: NodeActivity<'_>) {
        for NodeObserver(observer) in &mut self.node_observers {
            observer(self.began.elapsed(), node, activity);
        }
    }

    pub(super) fn on_disturbance(&mut self, node: NodeId, disturbance: Disturbance, is_on: bool) {
        let activity = if is_on { NodeActivity::Disturbed } else { NodeActivity::Healed };
        self.on_activity(node, activity(disturbance));
    }
}
