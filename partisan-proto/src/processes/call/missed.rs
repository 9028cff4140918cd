//! Tracks the timeout that calls miss in an overloaded queue, and infers undeclared timeouts.
//!
//! A caller that wraps its call in `tokio::time::timeout` declares 5 s and withdraws the request
//! after, say, 1 s. One withdrawal proves nothing, because callers also cancel for reasons of their
//! own. But under overload the queueing delay settles at that hidden timeout: requests keep being
//! withdrawn at the same age at which the others reach the head of the queue. [`Withdrawals`]
//! detects this pattern.

use alloc::boxed::Box;

use super::wait::{Limit, Wait};
use crate::types::{Duration, Instant};

/// Fewer withdrawals than this may be a coincidence.
const MIN_WITHDRAWN: u32 = 8;
/// Withdrawals indicate overload only if at most this many requests are served per withdrawal.
const MAX_SERVED_PER_WITHDRAWN: u32 = 8;

/// The timeout that calls have missed in a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MissedTimeout {
    /// How long the callers really waited.
    pub(super) timeout: Duration,
    /// The timeout that their calls declared. It is longer if the callers dropped them.
    declared: Duration,
}

/// Monitors one queue for callers that drop their calls after a *hidden* (undeclared) timeout.
#[derive(Debug, Default)]
pub(super) struct Withdrawals(Option<Box<WithdrawalSeries>>);

/// Withdrawals at about the same age, while the queueing delay stays near that age.
#[derive(Debug)]
struct WithdrawalSeries {
    age: Duration,
    first_at: Instant,
    last_at: Instant,
    withdrawn: u32,
    served: u32,
}

impl MissedTimeout {
    /// A call has expired at its declared timeout.
    pub(super) const fn expired(timeout: Duration) -> Self {
        Self { timeout, declared: timeout }
    }

    /// Keeps the timeout that describes the queue better: the longer one, or a hidden timeout of
    /// callers whose declared timeout is not clearly shorter.
    pub(super) fn merge(&mut self, other: Self) {
        if other.timeout > self.timeout
            || (other.is_hidden() && !is_clearly_longer(self.declared, other.declared))
        {
            *self = other;
        }
    }

    /// Whether a call declares a clearly longer timeout than the calls that missed theirs.
    pub(super) fn is_outlasted_by(&self, wait: &Wait) -> bool {
        matches!(wait.limit, Limit::Timeout(timeout) if is_clearly_longer(timeout, self.declared))
    }

    /// Estimates how long a caller waits in total. `None` for a request that is never shed.
    pub(super) fn timeout_of(&self, wait: &Wait, now: Instant) -> Option<Duration> {
        let declared = wait.timeout_or(self.timeout)?;
        // A caller that is still waiting well after the hidden timeout evidently does not use it.
        let waits_longer =
            self.is_outlasted_by(wait) || is_clearly_longer(wait.age(now), self.timeout);
        Some(if self.is_hidden() && !waits_longer { declared.min(self.timeout) } else { declared })
    }

    fn is_hidden(&self) -> bool {
        self.timeout < self.declared
    }
}

impl Withdrawals {
    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Records that a caller stopped waiting after its call spent `delay` in this queue. Returns
    /// the missed timeout if this shows that the queue is overloaded.
    pub(super) fn on_caller_gone(
        &mut self,
        now: Instant,
        wait: &Wait,
        delay: Duration,
    ) -> Option<MissedTimeout> {
        // A call that spent most of its time elsewhere, as a long poll does, says nothing about the
        // queue.
        if let Some(timeout) = wait.expiry(now) {
            let is_caused_by_queue = !timeout.is_zero() && delay > timeout / 4;
            return is_caused_by_queue.then(|| MissedTimeout::expired(timeout));
        }

        // The caller canceled early, perhaps because of a timeout that it did not declare. Only a
        // series of cancellations at a similar age counts as evidence of that.
        let age = wait.age(now);
        if delay <= age / 4 {
            return None;
        }
        let declared = wait.timeout_or(age)?;

        // A clearly older call begins a new series, and a clearly younger one does not count.
        self.0.take_if(|series| series.is_stale(now) || is_clearly_longer(age, series.age));
        let series = self.0.get_or_insert_with(|| {
            Box::new(WithdrawalSeries { age, first_at: now, last_at: now, withdrawn: 0, served: 0 })
        });
        if is_clearly_longer(series.age, age) {
            return None;
        }

        series.last_at = now;
        series.withdrawn = series.withdrawn.saturating_add(1);
        let series = self.0.take_if(|series| series.is_conclusive())?;
        Some(MissedTimeout { timeout: series.age.min(declared), declared })
    }

    /// Records that a call reached the head of the queue after `age`, with its caller still
    /// waiting.
    pub(super) fn on_served(&mut self, now: Instant, age: Duration) {
        // Discard the series if the queue is short enough for these callers, or if it holds a burst
        // of calls with longer timeouts.
        self.0.take_if(|series| {
            age < series.age / 2 || is_clearly_longer(age, series.age) || series.is_stale(now)
        });
        if let Some(series) = &mut self.0 {
            series.served = series.served.saturating_add(1);
        }
    }
}

impl WithdrawalSeries {
    fn is_stale(&self, now: Instant) -> bool {
        now.since(self.last_at) > self.age
    }

    /// Whether the series proves a hidden timeout. It must last for a while, because the delay of
    /// any burst briefly matches the withdrawal age. It must include served requests, because in a
    /// stalled queue no caller with a longer timeout could refute it.
    fn is_conclusive(&self) -> bool {
        self.last_at.since(self.first_at) >= self.age / 2
            && self.served > 1
            && self.withdrawn >= MIN_WITHDRAWN.max(self.served / MAX_SERVED_PER_WITHDRAWN)
    }
}

/// Whether one timeout exceeds another by more than a quarter. Requests carry their remaining time,
/// so the timeouts of equal callers differ slightly.
pub(super) fn is_clearly_longer(one: Duration, other: Duration) -> bool {
    one.saturating_sub(other) > other / 4
}
