//! The methods of [`SimulatedNetwork`] that need a handle of a node.

use std::any::Any;
use std::sync::Weak;

use partisan_proto::processes::host::is_service;
use partisan_proto::{NodeId, ProcessName};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use super::Node;
use crate::driver::Driver;
use crate::driver::event_loop::LoopRequest;
use crate::io::simulated::{Program, SimulatedNetwork};

/// Refers to a node without keeping it running.
#[derive(Debug)]
pub(super) struct WeakNode(pub(super) Weak<Driver>);

impl WeakNode {
    fn upgrade(&self) -> Option<Node> {
        let driver = self.0.upgrade().filter(|driver| !driver.has_stopped())?;
        let requests = driver.requests.upgrade()?;
        Some(Node::new(driver, requests))
    }
}

impl Program for WeakNode {
    fn abort(&self) {
        if let Some(Node { requests, .. }) = self.upgrade() {
            tokio::spawn(async move { requests.send(LoopRequest::Abort).await });
        }
    }

    fn has_ended(&self) -> bool {
        self.0.upgrade().is_none_or(|driver| driver.has_stopped())
    }
}

/// A program that stops its node by itself when it is told to, as on SIGTERM.
#[derive(Debug)]
#[cfg_attr(not(feature = "service"), allow(dead_code))]
pub(crate) struct Terminable {
    /// Ends when the node has stopped.
    pub(crate) task: AbortHandle,
    pub(crate) stop: CancellationToken,
}

impl Program for Terminable {
    fn abort(&self) {
        self.task.abort();
    }

    fn has_ended(&self) -> bool {
        self.task.is_finished()
    }
}

impl SimulatedNetwork {
    /// Stops the node of a machine in order, and waits for that. A `Service` stops as on SIGTERM, and any other
    /// node by [`Node::shutdown`].
    pub async fn terminate(&self, id: NodeId) {
        let Some(node) = self.node(id) else { return };
        let programs = self.programs(id);
        let running = programs.iter().rev().filter(|program| !program.has_ended());
        match running.map(|it| &**it as &dyn Any).find_map(<dyn Any>::downcast_ref::<Terminable>) {
            Some(service) => service.stop.cancel(),
            None => node.shutdown().await,
        }
        node.stopped().await;
    }

    /// A handle of the node that runs on a machine now.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<Node> {
        let programs = self.programs(id);
        let mut latest_first = programs.iter().rev().map(|program| &**program as &dyn Any);
        latest_first.find_map(<dyn Any>::downcast_ref::<WeakNode>)?.upgrade()
    }

    /// Pauses the receivers of a node until [`SimulatedNetwork::resume_receivers`], so that their
    /// mailboxes fill. Receivers are the application's processes that have a name now, and the
    /// futures of [`SimulatedNetwork::pausable`]. The node and its other processes go on.
    pub fn pause_receivers(&self, node: NodeId) {
        let named = self.node(node).map(|node| node.registered()).unwrap_or_default();
        let is_of_node = |name: &ProcessName| {
            name.as_str().starts_with("partisan.") || is_service(name.as_str())
        };
        let own = named.iter().filter(|(name, _)| !is_of_node(name));
        self.pause_processes(node, own.map(|(_, process)| process.serial).collect());
    }
}
