//! When a lease server repeats a question that may fail for a long time.

use crate::types::{Duration, Instant};

/// The pauses between tries grow from a sixteenth of a lease to a whole one.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The time of the next try.
    pub(super) at: Option<Instant>,
    /// The earliest time for a try. The pauses grow from here.
    from: Instant,
}

impl Backoff {
    /// Tries at this time, and then often again.
    pub(super) fn begin(&mut self, at: Instant) {
        self.from = self.from.max(at);
        self.at = Some(self.from);
    }

    /// Tries at once if a try is planned, because it may work now.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.from = self.from.max(now);
        self.at = self.at.and(Some(self.from));
    }

    /// Returns whether a try is due, once.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        self.at.take_if(|at| *at <= now).is_some()
    }

    /// Plans the next try, unless one is planned.
    pub(super) fn on_failure(&mut self, now: Instant, length: Duration) {
        let next = now + (now.since(self.from) / 4).clamp(length / 16, length);
        self.at.get_or_insert(next);
    }
}
