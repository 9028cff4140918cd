//! The thread time that handlers may use before the runtime gets a turn.
//!
//! A runtime runs its tasks in order. Behind a thousand handlers that each compute for 5 ms, a lease
//! renewal waits for 5 s at every hop. So servers measure their steps, and stop when they have used
//! up the slice together. A timer of the router renews it. With a free thread that timer fires
//! before the slice ends, and nobody waits.

use alloc::vec::Vec;
use core::ops::Range;
use core::{iter, mem};

use super::queue::{Place, Queue, Waiter};
use crate::types::{Duration, Serial};

/// About the longest delay that handlers of one kind add to a task of the library.
const SLICE: Duration = Duration::from_millis(20);
/// Shorter steps are free, so that they take no lock.
pub(crate) const MIN_CHARGE: Duration = Duration::from_micros(100);
/// The fewest servers that a renewal wakes.
const MIN_BATCH: usize = 8;

#[derive(Debug)]
pub(super) struct TimeSlice {
    /// For how long any thread has run a handler. Steps that overlap count once, so the slice suits any
    /// number of threads.
    used: Duration,
    /// The steady clock at the end of the last step that was charged.
    charged_until: Duration,
    pub(super) queue: Queue,
    /// How many servers the last renewal woke. It follows how many fit into a slice.
    batch: usize,
}

impl TimeSlice {
    pub(super) fn new() -> Self {
        Self {
            used: Duration::ZERO,
            charged_until: Duration::ZERO,
            queue: Queue::default(),
            batch: 0,
        }
    }

    pub(super) fn is_in_use(&self) -> bool {
        !self.used.is_zero() || !self.queue.is_empty()
    }

    pub(super) fn needs_renewal(&self) -> bool {
        self.used >= SLICE / 2 || !self.queue.is_empty()
    }

    pub(super) fn charge(&mut self, step: Range<Duration>) {
        self.used += step.end.saturating_sub(step.start.max(self.charged_until));
        self.charged_until = self.charged_until.max(step.end);
    }

    /// Whether a server may run. If not, it is queued at its earlier `place`, or else at `fresh`.
    pub(super) fn can_run(
        &mut self,
        server: Serial,
        fresh: Place,
        place: &mut Option<Place>,
    ) -> bool {
        let earlier = place.take();
        let was_woken = earlier.is_some_and(|place| !self.queue.remove(place));
        let is_first = self.queue.priority().is_none_or(|other| fresh.priority < other);
        if self.used < SLICE && (was_woken || is_first) {
            return true;
        }
        let queued = Place { priority: fresh.priority, ..earlier.unwrap_or(fresh) };
        self.queue.push(*place.insert(queued), Waiter { process: server, reservation: None });
        false
    }

    /// Begins the next slice. Servers that are woken and find it used up queue again.
    pub(super) fn renew(&mut self, woken: &mut Vec<(Place, Waiter)>) {
        let was_used_up = mem::take(&mut self.used) >= SLICE;
        let batch = if was_used_up { self.batch - self.batch / 4 } else { self.batch * 2 };
        self.batch = batch.max(MIN_BATCH).min(self.queue.len());
        woken.extend(iter::from_fn(|| self.queue.pop()).take(self.batch));
    }
}
