//! The node that runs on a simulated machine, and the machine's wall clock.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use partisan_proto::NodeId;
use tokio::sync::mpsc;

use super::{SimulatedNetwork, State};
use crate::api::Node;
use crate::driver::connections::Driver;
use crate::driver::event_loop::Request;
use crate::driver::processes::Order;
use crate::driver::shared::Shared;

/// The wall-clock time at which every simulated network begins, in milliseconds.
const BEGIN: u64 = 1_700_000_000_000;

/// Refers to a node without keeping it running.
#[derive(Debug)]
pub(super) struct Running {
    shared: Weak<Shared>,
    requests: mpsc::WeakSender<Request>,
    driver: Weak<Driver>,
}

impl Running {
    /// Ends the node without waiting for its end.
    pub(super) fn abort(&self) {
        if let Some(requests) = self.requests.upgrade() {
            tokio::spawn(async move { requests.send(Request::Abort).await });
        }
    }
}

impl SimulatedNetwork {
    /// A handle of the node that runs on a machine now.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<Node> {
        let mut state = self.0.lock();
        let running = state.host(id).running.as_ref()?;
        let (shared, driver) = (running.shared.upgrade(), running.driver.upgrade());
        let requests = running.requests.upgrade();
        drop(state);
        let (shared, driver) = (shared.filter(|shared| !shared.has_stopped())?, driver?);
        Some(Node { id, shared, requests: requests?, driver, order: Order::default() })
    }

    /// The wall clock of a node's machine. Use it in place of `SystemTime::now`.
    #[must_use]
    pub fn wall_clock(&self, node: NodeId) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.lock().wall_millis(node))
    }

    /// Sets the wall clock of a node's machine. It runs on from there, also after a restart. A node
    /// reads it at its start, for its incarnation. Timers are not affected.
    pub fn set_wall_clock(&self, node: NodeId, time: SystemTime) {
        let wanted = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut state = self.0.lock();
        let jump = i64::try_from(wanted).unwrap_or(i64::MAX) - state.wall_millis(node) as i64;
        let host = state.host(node);
        host.clock_offset = host.clock_offset.saturating_add(jump);
    }

    /// The wall-clock time in milliseconds for a node that starts. Each start adds a millisecond,
    /// so that two starts at one instant differ.
    pub(crate) fn millis(&self, node: NodeId) -> u64 {
        let mut state = self.0.lock();
        state.starts += 1;
        state.wall_millis(node) + state.starts
    }

    /// Notes the node that runs on its machine from now on.
    pub(crate) fn on_start(&self, node: &Node) {
        node.shared.functions.simulate(self, node.id);
        self.0.lock().host(node.id).running = Some(Running {
            shared: Arc::downgrade(&node.shared),
            requests: node.requests.downgrade(),
            driver: Arc::downgrade(&node.driver),
        });
    }
}

impl State {
    fn wall_millis(&mut self, node: NodeId) -> u64 {
        let now = BEGIN + self.began.elapsed().as_millis() as u64;
        now.saturating_add_signed(self.host(node).clock_offset).min(i64::MAX as u64)
    }
}
