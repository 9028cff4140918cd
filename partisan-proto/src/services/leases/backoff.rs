//! The backoff between retries of a request that may fail for a long time.

use crate::types::{Duration, Instant};

/// A retry schedule. Each delay is a quarter of the time spent so far, between 1/16 and one lease length.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The time of the next try.
    pub(super) at: Option<Instant>,
    /// The earliest time for a try. The delays grow from here.
    from: Instant,
}

impl Backoff {
    /// Schedules a try at this time, and resets the backoff.
    pub(super) fn begin(&mut self, at: Instant) {
        self.from = self.from.max(at);
        self.at = Some(self.from);
    }

    /// Brings a scheduled retry forward, because it may succeed now.
    pub(super) fn expedite(&mut self, now: Instant) {
        self.from = self.from.max(now);
        if self.at.is_some() {
            self.at = Some(self.from);
        }
    }

    /// Consumes the scheduled try if it is due.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        self.at.take_if(|at| *at <= now).is_some()
    }

    /// Schedules a retry, unless one is scheduled. `length` is the lease length.
    pub(super) fn on_failure(&mut self, now: Instant, length: Duration) {
        let next = now + (now.since(self.from) / 4).clamp(length / 16, length);
        self.at.get_or_insert(next);
    }
}
