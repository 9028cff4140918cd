//! What happens within the nodes of a simulation, for the report of a failed run.
//!
//! The bytes on the network do not tell a run whole: a call within one node, a timeout and the kind
//! of a process never appear there. So the driver gives these to its `Machine`. The price on a real
//! machine is one branch for each of them.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::interface::Request;
use partisan_proto::processes::Actor;
use partisan_proto::types::{CallError, ReplyTo};
use partisan_proto::wire::Destination;
use partisan_proto::{Config, ExitReason, Incarnation, NodeId, ProcessId, ProcessName, Serial};

use super::{SimulatedNetwork, State, TaskKind};

/// What a node does, or what strikes it: see [`SimulatedNetwork::observe_nodes`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum NodeActivity<'a> {
    /// The node starts in this incarnation.
    Started(Incarnation, &'a Config),
    /// The node that started in this incarnation has ended, in any way.
    Stopped(Incarnation),
    /// The machine loses its power. [`NodeActivity::Killed`] follows.
    LostPower,
    /// The programs of the machine are killed.
    Killed,
    /// A disturbance is in effect. It may have been before.
    Disturbed(Disturbance),
    /// A disturbance is not in effect. It may not have been before.
    Healed(Disturbance),
    /// The connections to this node break.
    Reset(NodeId),
    /// An actor is about to start.
    Spawned(ProcessId, &'a dyn Actor),
    /// A name belongs to this process from now on, or to none.
    Named(&'a ProcessName, Option<Serial>),
    /// A process has ended.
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
    /// A request of any node has reached its server.
    Request(&'a Request),
    /// A call of this node has ended.
    Outcome(ReplyTo, &'a Result<Bytes, CallError>),
}

/// A fault that lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Disturbance {
    /// Nothing passes to this node.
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
    /// Calls a function for all that the nodes do within themselves from now on, and for the faults
    /// that strike them. It gets the time since the beginning of the network, and must not use the
    /// network.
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
