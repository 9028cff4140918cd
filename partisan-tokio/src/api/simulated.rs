//! The methods of [`SimulatedNetwork`] that need a handle of a node.

use std::any::Any;
use std::sync::{Arc, Weak};

use partisan_proto::processes::host::is_service;
use partisan_proto::{NodeId, ProcessName};
use tokio::sync::mpsc;

use super::Node;
use crate::driver::connections::Driver;
use crate::driver::event_loop::Request;
use crate::driver::processes::Order;
use crate::driver::shared::Shared;
use crate::io::simulated::{Program, SimulatedNetwork};

/// Refers to a node without keeping it running.
#[derive(Debug)]
pub(super) struct WeakNode {
    shared: Weak<Shared>,
    requests: mpsc::WeakSender<Request>,
    driver: Weak<Driver>,
}

impl WeakNode {
    pub(super) fn new(node: &Node) -> Self {
        Self {
            shared: Arc::downgrade(&node.shared),
            requests: node.requests.downgrade(),
            driver: Arc::downgrade(&node.driver),
        }
    }

    fn upgrade(&self) -> Option<Node> {
        let shared = self.shared.upgrade().filter(|shared| !shared.has_stopped())?;
        let (driver, requests) = (self.driver.upgrade()?, self.requests.upgrade()?);
        Some(Node { id: driver.me, shared, requests, driver, order: Order::default() })
    }
}

impl Program for WeakNode {
    fn abort(&self) {
        if let Some(requests) = self.requests.upgrade() {
            tokio::spawn(async move { requests.send(Request::Abort).await });
        }
    }

    fn has_ended(&self) -> bool {
        self.shared.upgrade().is_none_or(|shared| shared.has_stopped())
    }
}

impl SimulatedNetwork {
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
