//! The thread time that handlers may use before the runtime gets a turn.
//!
//! A runtime runs its tasks in order. Behind a thousand handlers that each compute for 5 ms, a lease
//! renewal waits for 5 s at every hop. So servers measure their steps, and stop when they have used
//! up the slice together. The router renews it after a gap without handlers, which ends when one of
//! its timers fires on time: then the runtime has caught up. With a free thread, a timer fires on time
//! before the slice ends, and nobody waits.

use alloc::vec::Vec;
use core::ops::Range;
use core::{iter, mem};

use super::queue::{Place, Queue, Waiter};
use crate::types::{Duration, Instant, Serial};

/// About the longest delay that handlers of one kind add to a task of the library.
const SLICE: Duration = Duration::from_millis(30);
/// A timer that is later than this has waited for a thread.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(2);
/// Shorter steps are free, so that they take no lock.
pub(crate) const MIN_CHARGE: Duration = Duration::from_micros(100);
/// The fewest servers that a poll wakes.
const MIN_BATCH: usize = 8;

#[derive(Debug, Default)]
pub(super) struct TimeSlice {
    /// For how long any thread has run a handler. Steps that overlap count once, so the slice suits any
    /// number of threads.
    used: Duration,
    /// The steady clock at the end of the last step that was charged.
    charged_until: Duration,
    pub(super) queue: Queue,
    /// How many servers have run since the last ones were woken.
    runs: usize,
    /// When a poll first found the slice used up.
    gap_since: Option<Instant>,
    renewed_at: Instant,
}

impl TimeSlice {
    pub(super) fn is_in_use(&self) -> bool {
        !self.used.is_zero() || !self.queue.is_empty()
    }

    /// Whether the router should poll soon. That begins at half the slice, so that the renewal can
    /// come before any server has to wait.
    pub(super) fn needs_renewal(&self) -> bool {
        self.used >= SLICE / 2 || !self.queue.is_empty()
    }

    /// Adds the part of a step that lies after all steps charged so far. `step` is its start and
    /// end on the steady clock.
    pub(super) fn charge(&mut self, step: Range<Duration>) {
        self.used += step.end.saturating_sub(step.start.max(self.charged_until));
        self.charged_until = self.charged_until.max(step.end);
    }

    /// Whether a server may run. If not, it is queued at its earlier `place`, or else at `fresh`.
    pub(super) fn try_run(
        &mut self,
        server: Serial,
        fresh: Place,
        place: &mut Option<Place>,
    ) -> bool {
        let earlier = place.take();
        let was_woken = earlier.is_some_and(|place| !self.queue.remove(place));
        let is_first = self.queue.priority().is_none_or(|other| fresh.priority < other);
        if self.used < SLICE && (was_woken || is_first) {
            self.runs = self.runs.saturating_add(1);
            return true;
        }

        let queued = Place { priority: fresh.priority, ..earlier.unwrap_or(fresh) };
        self.queue.push(*place.insert(queued), Waiter { process: server, reservation: None });
        false
    }

    /// Renews the slice if the runtime has caught up, and adds a batch of waiting servers to
    /// `woken`. `due` is when the router's timer should have fired. Servers that are woken and find
    /// the slice used up queue again.
    pub(super) fn poll(&mut self, now: Instant, due: Instant, woken: &mut Vec<(Place, Waiter)>) {
        let is_punctual = now.since(due) <= MAX_TIMER_DELAY;
        let is_mostly_idle = self.used < now.since(self.renewed_at) / 2;

        if self.used >= SLICE {
            let gap = now.since(*self.gap_since.get_or_insert(now));
            // The gap is bounded, because timers may be coarse, or other tasks keep the runtime busy.
            if gap.is_zero() || (!is_punctual && gap < SLICE) {
                return;
            }
            self.gap_since = None;
            self.used = Duration::ZERO;
            self.renewed_at = now;
        } else if (is_punctual || is_mostly_idle) && self.queue.is_empty() {
            // Not while servers wait: a timer that fires between two of them would skip the gap.
            self.used = Duration::ZERO;
            self.renewed_at = now;
        }

        // Waking far more servers than can run would itself flood the runtime.
        let batch = mem::take(&mut self.runs).saturating_mul(2).max(MIN_BATCH);
        woken.extend(iter::from_fn(|| self.queue.pop()).take(batch));
    }
}
