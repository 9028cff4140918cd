//! Measures how late the runtime wakes the event loop, for the metrics and the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use partisan_proto::Instant;

/// A smaller delay is the ordinary jitter of timers.
const MIN_LAG: Duration = Duration::from_millis(20);
/// A lease renewal takes several wake-ups, so this delay puts it at risk.
const DANGEROUS_LAG: Duration = Duration::from_secs(1);
/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LagMonitor {
    next_warning: Instant,
}

impl LagMonitor {
    /// Notes a turn of the event loop that was `due` at the latest.
    pub(super) fn on_turn(&mut self, now: Instant, due: Instant, lags: &AtomicU64) {
        let lag = now.since(due);
        if lag >= MIN_LAG {
            lags.fetch_add(1, Ordering::Relaxed);
        }
        if lag >= DANGEROUS_LAG && now >= self.next_warning {
            self.next_warning = now + WARNING_INTERVAL;
            tracing::warn!(
                "the runtime lags by {lag:.1?}, which endangers heartbeats and leases; move blocking \
                 work to `spawn_blocking`, or give the process more CPU"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_turns_are_counted_and_warnings_are_spaced() {
        let mut monitor = LagMonitor::default();
        let lags = AtomicU64::new(0);
        for (now, due) in [(1, 2), (2, 2), (5, 3), (8, 6)] {
            monitor.on_turn(Instant::from_secs(now), Instant::from_secs(due), &lags);
        }
        assert_eq!(lags.into_inner(), 2);
        assert_eq!(monitor.next_warning, Instant::from_secs(15));
    }
}
