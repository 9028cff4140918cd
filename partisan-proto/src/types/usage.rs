//! Decides when a buffer frees the capacity that a burst has left.
//!
//! A buffer that shrank whenever it ran empty would allocate, and fault in its pages, in each
//! burst. So it shrinks only after it has held less than a quarter of its high-water mark for a
//! minute. Its owner checks that on a timer, which runs only while the buffer is oversized.
//!
//! The rule counts items and never reads a capacity, so a run is the same on every target.

use super::{Duration, Instant};

/// The time between two calls of [`Usage::check`].
#[doc(hidden)]
pub const USAGE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A buffer shrinks after this many whole intervals of little use.
const QUIET_INTERVALS: u8 = 2;
/// A buffer is in use while it holds at least one part in this many of its high-water mark.
const PARTS: usize = 4;
/// Queues with a [`TimedUsage`] keep the capacity for this many items.
const SMALL_QUEUE: usize = 4_096;

/// How much of a buffer has been used. One that never holds more than `SMALL` items stays as it is.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct Usage<const SMALL: usize> {
    /// The longest length since the buffer last shrank, or zero while it is small.
    high_water: usize,
    /// How many more checks it takes until the buffer shrinks. Zero while none is scheduled.
    checks_left: u8,
}

/// What the owner of a buffer does after a [`Usage::check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Verdict {
    /// Check again after one more interval.
    Wait,
    /// End the checks, because the buffer needs its capacity for what it holds.
    Keep,
    /// Free the spare capacity, and end the checks.
    Shrink,
}

impl<const SMALL: usize> Usage<SMALL> {
    /// The usage of a new buffer.
    pub const NONE: Self = Self { high_water: 0, checks_left: 0 };

    /// Records the length of the buffer before items leave it. Returns whether the owner must begin
    /// to check it.
    #[inline]
    pub const fn record(&mut self, len: usize) -> bool {
        if len <= SMALL && self.high_water == 0 {
            return false;
        }

        let must_begin = !self.is_checked();
        if must_begin || (len > SMALL && self.needs_capacity(len)) {
            // The interval that has already begun is not a quiet one.
            self.checks_left = QUIET_INTERVALS + 1;
        }
        if len > self.high_water {
            self.high_water = len;
        }
        must_begin
    }

    /// Ends an interval. `len` is the present length of the buffer.
    pub const fn check(&mut self, len: usize) -> Verdict {
        if self.needs_capacity(len) {
            self.checks_left = 0;
            Verdict::Keep
        } else if self.checks_left > 1 {
            self.checks_left -= 1;
            Verdict::Wait
        } else {
            *self = Self::NONE;
            Verdict::Shrink
        }
    }

    /// Whether the owner must check the buffer at the end of the interval.
    #[inline]
    #[must_use]
    pub const fn is_checked(&self) -> bool {
        self.checks_left > 0
    }

    /// Whether the recorded lengths can explain this capacity. If not, it dates from before the last
    /// [`Verdict::Shrink`].
    #[must_use]
    pub const fn explains(&self, capacity: usize) -> bool {
        capacity / PARTS <= self.high_water
    }

    const fn needs_capacity(&self, len: usize) -> bool {
        len >= self.high_water.div_ceil(PARTS)
    }
}

/// The [`Usage`] of queues that their owner keeps draining, with the time of the next check.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct TimedUsage {
    usage: Usage<SMALL_QUEUE>,
    /// This passes unnoticed while the queues are small. The first check then comes at once, which
    /// is harmless because it only begins an interval.
    check_at: Instant,
}

impl TimedUsage {
    /// Records the length of a queue before it is drained.
    #[inline]
    pub const fn record(&mut self, len: usize) {
        self.usage.record(len);
    }

    /// When the owner must call [`TimedUsage::must_shrink`]. This may be in the past.
    #[inline]
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        self.usage.is_checked().then_some(self.check_at)
    }

    /// Whether the owner must free the spare capacity of the queues now.
    #[inline]
    pub fn must_shrink(&mut self, now: Instant) -> bool {
        if !self.usage.is_checked() || now < self.check_at {
            return false;
        }
        self.check_at = now + USAGE_CHECK_INTERVAL;
        self.usage.check(0) == Verdict::Shrink
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::*;
    use super::*;

    fn after_burst() -> Usage<8> {
        let mut usage = Usage::NONE;
        assert!(!usage.record(8) && !usage.is_checked(), "a small buffer needs no timer");
        assert!(usage.record(1_000) && !usage.record(1_000));
        usage
    }

    #[test]
    fn a_buffer_shrinks_after_two_whole_intervals_of_little_use() {
        for len in [0, 249] {
            let mut usage = after_burst();
            let verdicts = [(); 3].map(|()| {
                usage.record(len);
                usage.check(len)
            });
            assert_eq!(verdicts, [Wait, Wait, Shrink]);
            assert!(!usage.record(8) && !usage.is_checked() && !usage.explains(1_000));
        }
    }

    #[test]
    fn a_burst_in_every_other_interval_keeps_the_capacity() {
        let mut usage = after_burst();
        for _ in 0..10 {
            assert_eq!([usage.check(0), usage.check(0)], [Wait; 2]);
            assert!(!usage.record(250));
        }
    }

    #[test]
    fn queues_need_a_timer_only_for_the_minute_after_a_burst() {
        let mut usage = TimedUsage::default();
        usage.record(SMALL_QUEUE);
        assert_eq!(usage.wake_at(), None);

        usage.record(SMALL_QUEUE + 1);
        let shrinks = [100, 129, 130, 159, 160].map(|at| usage.must_shrink(Instant::from_secs(at)));
        assert_eq!((shrinks, usage.wake_at()), ([false, false, false, false, true], None));
    }

    #[test]
    fn a_buffer_that_stays_filled_needs_no_timer_until_it_drains() {
        let mut usage = after_burst();
        assert_eq!((usage.check(250), usage.is_checked()), (Keep, false));

        assert!(usage.record(1));
        assert_eq!([(); 3].map(|()| usage.check(0)), [Wait, Wait, Shrink]);
    }
}
