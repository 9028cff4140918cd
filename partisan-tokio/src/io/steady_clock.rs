//! A node's monotonic clock, which stops while its machine is suspended.

use std::time::Duration;

use tokio::time::Instant;

use super::simulated::Suspends;

/// Measures the time since a node started. On a real machine this is tokio's clock. Simulated
/// machines share that clock, so each subtracts the time for which it was suspended.
#[derive(Debug)]
pub(crate) struct SteadyClock {
    started: Instant,
    /// The suspends of a simulated machine, and their total at the start of the node.
    suspends: Option<(Suspends, Duration)>,
}

impl SteadyClock {
    pub(super) fn start(suspends: Option<Suspends>) -> Self {
        let earlier = suspends.as_ref().map(Suspends::total);
        Self { started: Instant::now(), suspends: suspends.zip(earlier) }
    }

    /// The time on tokio's clock from which this clock counts. Each suspend moves it forward.
    #[inline]
    pub(crate) fn origin(&self) -> Instant {
        match &self.suspends {
            None => self.started,
            Some((suspends, earlier)) => self.started + suspends.total().saturating_sub(*earlier),
        }
    }
}
