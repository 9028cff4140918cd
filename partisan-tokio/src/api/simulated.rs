//! The methods of [`SimulatedNetwork`] that need a handle of a node.

use std::any::Any;
use std::sync::Weak;

use partisan_proto::internals::host::is_service;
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
        if let Some(Node { driver, requests, .. }) = self.upgrade() {
            driver.death.on_stop_requested();
            tokio::spawn(async move { requests.send(LoopRequest::Abort).await });
        }
    }

    fn has_ended(&self) -> bool {
        self.0.upgrade().is_none_or(|driver| driver.has_stopped())
    }
}

/// A simulated program that shuts its node down gracefully on request, as on SIGTERM.
#[derive(Debug)]
#[cfg_attr(not(feature = "service"), allow(dead_code))]
pub(crate) struct Terminable {
    /// The program's task, which finishes when the node has stopped.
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
    /// Shuts down a machine's node gracefully, and waits until it has stopped. A `Service` stops as
    /// on SIGTERM, and any other node with [`Node::shutdown`].
    pub async fn terminate(&self, id: NodeId) {
        let Some(node) = self.node(id) else { return };
        node.driver.death.on_stop_requested();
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

    /// Pauses a node's receivers until [`SimulatedNetwork::resume_receivers`], so that their
    /// mailboxes fill up. This affects the application's currently named processes, and the futures
    /// wrapped in [`SimulatedNetwork::pausable`]. The node and its other processes keep running.
    pub fn pause_receivers(&self, node: NodeId) {
        let named = self.node(node).map(|node| node.registered()).unwrap_or_default();
        let is_built_in = |name: &ProcessName| {
            name.as_str().starts_with("partisan.") || is_service(name.as_str())
        };
        let of_application = named.iter().filter(|(name, _)| !is_built_in(name));
        self.pause_processes(node, of_application.map(|(_, process)| process.serial).collect());
    }
}
