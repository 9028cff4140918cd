//! Suspends of a simulated machine: pauses during which its monotonic clock stops.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::NodeId;
use tokio::time::Instant;

use super::SimulatedNetwork;
use crate::types::sync::Mutex;

/// For how long one machine has been suspended.
#[derive(Clone, Debug, Default)]
pub(in crate::io) struct Suspends(Arc<Mutex<Times>>);

#[derive(Debug, Default)]
struct Times {
    /// The total of the suspends that have ended.
    past: Duration,
    /// When the current suspend began.
    since: Option<Instant>,
}

impl Suspends {
    pub(in crate::io) fn total(&self) -> Duration {
        let times = self.0.lock();
        times.past + times.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn end(&self) {
        let past = self.total();
        *self.0.lock() = Times { past, since: None };
    }
}

impl SimulatedNetwork {
    /// Suspends a node's machine, as a hypervisor or a closed laptop does, until
    /// [`SimulatedNetwork::resume`]. Unlike in a [pause](SimulatedNetwork::pause), the node's
    /// monotonic clock stops, so only its wall clock shows how much time has passed.
    ///
    /// All machines share tokio's clock, so the application's `tokio::time::sleep` still counts the
    /// suspended time.
    #[doc(alias("hibernate", "freeze"))]
    pub fn suspend(&self, node: NodeId) {
        self.pause(node);
        self.suspends(node).0.lock().since.get_or_insert_with(Instant::now);
    }

    pub(in crate::io) fn suspends(&self, node: NodeId) -> Suspends {
        self.0.lock().host(node).suspends.clone()
    }

    /// The monotonic clock and the wall clock of a node's machine.
    pub(in crate::io) fn read_clocks(&self, node: NodeId) -> (Duration, Duration) {
        let mut state = self.0.lock();
        let steady = state.began.elapsed().saturating_sub(state.host(node).suspends.total());
        (steady, Duration::from_millis(state.wall_millis(node)))
    }
}
