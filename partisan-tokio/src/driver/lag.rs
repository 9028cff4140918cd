//! Measures how late the runtime wakes the event loop, for the metrics and the log, and protects
//! leases from that lag.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use partisan_proto::Instant;
use tracing::Span;

use super::Driver;
use super::processes::spawn::Task;
use crate::types::panics::{caught, in_current_span};

/// A smaller delay is the ordinary jitter of timers.
const MIN_LAG: Duration = Duration::from_millis(20);
/// A lease renewal takes several wake-ups, so this delay puts it at risk.
const DANGEROUS_LAG: Duration = Duration::from_secs(1);
/// The minimum interval between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LagMonitor {
    next_warning: Instant,
}

impl LagMonitor {
    /// Records the lag of an event loop turn that should have started by `due`.
    pub(super) fn on_turn(&mut self, now: Instant, due: Instant, lags: &AtomicU64) {
        let lag = now.since(due);
        if lag >= MIN_LAG {
            lags.fetch_add(1, Ordering::Relaxed);
        }
        self.warn_if_dangerous(now, lag);
    }

    fn warn_if_dangerous(&mut self, now: Instant, lag: Duration) {
        if lag >= DANGEROUS_LAG && now >= self.next_warning {
            self.next_warning = now + WARNING_INTERVAL;
            tracing::warn!(
                "the runtime lags by {lag:.1?}, which endangers heartbeats and leases; move blocking \
                 work to `spawn_blocking`, or give the process more CPU"
            );
        }
    }
}

impl Driver {
    /// Gives [priority](crate::io::priority) to the lease server's task. The helper thread starts
    /// here, so that a node without leases does not pay for it.
    pub(crate) fn prioritize_leases(self: &Arc<Self>, server: Task) -> Task {
        let driver = Arc::clone(self);
        // This runs on the node's runtime and in its span, unlike the caller.
        Box::pin(async move {
            if driver.machine.can_spawn_threads() {
                driver.start_helper_thread();
            }
            driver.services.priority.add(Box::pin(in_current_span(server)), || true).await;
        })
    }

    /// Sets how long the helper thread keeps polling the priority tasks of a stalled runtime.
    pub(crate) fn set_max_stall(&self, max_stall: Duration) {
        self.services.priority.set_max_stall(max_stall);
    }

    fn start_helper_thread(self: &Arc<Self>) {
        let driver = Arc::downgrade(self);
        let span = Span::current();
        // Warn from here too, because the event loop sees little lag while this thread polls it.
        let mut monitor = LagMonitor::default();
        let started = self.services.priority.start_thread(move |lag| {
            if let Some(driver) = driver.upgrade() {
                caught(|| span.in_scope(|| monitor.warn_if_dangerous(driver.clock(), lag)));
            }
        });
        if let Err(error) = started {
            let text = "no helper thread, so an overloaded runtime may lose leases";
            caught(|| tracing::warn!(%error, "{text}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_turns_are_counted_and_warnings_are_rate_limited() {
        let mut monitor = LagMonitor::default();
        let lags = AtomicU64::new(0);
        for (now, due) in [(1, 2), (2, 2), (5, 3), (8, 6)] {
            monitor.on_turn(Instant::from_secs(now), Instant::from_secs(due), &lags);
        }

        assert_eq!(lags.into_inner(), 2);
        // Only the turn at 5 s warned, and `WARNING_INTERVAL` is 10 s.
        assert_eq!(monitor.next_warning, Instant::from_secs(15));
    }
}
