//! The order in which waiting jobs are admitted: by priority, and then adaptive LIFO.
//!
//! The oldest job goes first, so a burst is served in its order. In an overload, the oldest job is
//! always about to time out, and serving it wastes the capacity. So once a call has timed out in
//! the queue, the newest job goes first, until the queue has been empty.
//!
//! A caller may also hang up for its own reasons, and a handler may just be slow. Such *misses* prove
//! an overload only when they outnumber the successes.

use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, Serial};

/// By how many the recent misses must outnumber the successes.
const MIN_EXCESS_MISSES: isize = 4;

/// The waiting jobs. The limits on servers and on pending starts bound their number.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiters: OrderedMap<Place, Waiter>,
    /// In an overload, the longest time that a caller has waited in vain.
    futile_wait: Option<Duration>,
    /// The recent misses, less the recent successes.
    excess_misses: isize,
}

/// The position of a job in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(super) priority: Priority,
    pub(super) since: Instant,
    pub(super) id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// Other work waits for this job, and it cannot be shed.
    High,
    Normal,
    /// Nothing waits for this job.
    Low,
}

/// The process to wake when a queued job is admitted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub(super) process: Serial,
    /// `Some` if this is not a job, but a reservation for that many stops of [`Priority::High`].
    pub(super) reservation: Option<usize>,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Whether a job with this timeout is unlikely to get its turn, because another caller has
    /// waited in vain for half that time.
    pub(super) fn is_hopeless(&self, timeout: Duration) -> bool {
        self.futile_wait.is_some_and(|waited| waited >= timeout / 2)
    }

    pub(super) fn has(&self, place: Place) -> bool {
        self.waiters.contains_key(&place)
    }

    /// The priority of the job that goes next.
    pub(super) fn priority(&self) -> Option<Priority> {
        self.waiters.first_key_value().map(|(place, _)| place.priority)
    }

    pub(super) fn push(&mut self, place: Place, waiter: Waiter) {
        self.waiters.insert(place, waiter);
    }

    /// Removes the next waiter. The order is FIFO, but LIFO after an expiry unless a waiter has
    /// high priority.
    pub(super) fn pop(&mut self) -> Option<(Place, Waiter)> {
        let is_overloaded = false;
        self.pop_under_load(is_overloaded)
    }

    /// Like [`Self::pop`], but also uses LIFO if the caller has other evidence of an overload.
    pub(super) fn pop_under_load(&mut self, is_overloaded: bool) -> Option<(Place, Waiter)> {
        let is_overloaded = is_overloaded || self.is_overloaded();
        let is_lifo = is_overloaded && self.priority()? != Priority::High;
        let next = if is_lifo { self.waiters.pop_last() } else { self.waiters.pop_first() };
        self.futile_wait.take_if(|_| self.waiters.is_empty());
        next
    }

    /// Returns whether the job was waiting.
    pub(super) fn remove(&mut self, place: Place) -> bool {
        let was_waiting = self.waiters.remove(&place).is_some();
        self.futile_wait.take_if(|_| self.waiters.is_empty());
        was_waiting
    }

    /// Records that a job has waited in vain, although its call may not have timed out.
    pub(super) fn on_miss(&mut self, waited: Duration) {
        self.excess_misses = (self.excess_misses + 1).min(MIN_EXCESS_MISSES);
        if self.excess_misses == MIN_EXCESS_MISSES {
            self.on_expired(waited);
        }
    }

    /// Records a success. It is remembered against up to `max_jobs` misses, because one caller that
    /// hangs up may own all running jobs.
    pub(super) fn on_success(&mut self, max_jobs: usize) {
        self.excess_misses =
            (self.excess_misses - 1).max(0_isize.saturating_sub_unsigned(max_jobs));
    }

    pub(super) const fn is_overloaded(&self) -> bool {
        self.futile_wait.is_some()
    }

    /// Records that a call timed out after `waited`. The queue counts as overloaded until it is
    /// empty.
    pub(super) fn on_expired(&mut self, waited: Duration) {
        self.futile_wait = self.futile_wait.max(Some(waited)).filter(|_| !self.is_empty());
    }
}
