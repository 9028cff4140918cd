//! Notices that a machine was suspended.

use crate::processes::ActorContext;
use crate::types::{Duration, Instant};

/// The time of day may move this many milliseconds against the steady clock before that counts as a suspend.
const TOLERANCE_MILLIS: usize = 20;
/// How long the reading of both clocks may take.
const MAX_READING_TIME: Duration = Duration::from_millis(5);

/// Notices suspends of a machine: its steady clock stands still, and the time of day does not. Votes from
/// before a suspend may have expired, so the holder of a lease must wait for the next renewal. If the
/// suspend has outlasted the lease, the lease server kills the holder instead of renewing.
///
/// A time of day that is set looks the same, and causes the same wait.
///
/// A *reading* is the steady clock and the time of day, read together. Each may count from any fixed origin.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    offset: Offset,
    /// When the clocks were last found apart, by the clock of the node.
    trusted_from: Instant,
}

/// How far the time of day is ahead of the steady clock, in milliseconds. It wraps, so that it fits into an
/// atomic number on each target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offset(pub(crate) usize);

/// The time of day without its backward jumps. Unlike the steady clock it goes on during a suspend, so it
/// tells the lease server how old its votes may be.
#[derive(Debug, Default)]
pub(super) struct WallClock {
    last_time_of_day: Duration,
    elapsed: Duration,
}

/// One moment on both clocks of the lease server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timestamp {
    pub(super) steady: Instant,
    /// The reading of the [`WallClock`].
    pub(super) wall: Duration,
}

impl WallClock {
    pub(super) fn now(&mut self, cx: &ActorContext<'_>) -> Timestamp {
        let time_of_day = cx.time_of_day();
        self.elapsed =
            self.elapsed.saturating_add(time_of_day.saturating_sub(self.last_time_of_day));
        self.last_time_of_day = time_of_day;
        Timestamp { steady: cx.now(), wall: self.elapsed }
    }
}

impl Timestamp {
    /// The time since an earlier moment, by the clock that has advanced more.
    pub(super) fn since(self, earlier: Self) -> Duration {
        self.steady.since(earlier.steady).max(self.wall.saturating_sub(earlier.wall))
    }

    /// Whether the steady clock has missed some of the time since an earlier moment.
    pub(super) fn has_jumped_since(self, earlier: Self) -> bool {
        let missed = self.since(earlier).saturating_sub(self.steady.since(earlier.steady));
        missed > Duration::from_millis(TOLERANCE_MILLIS as u64)
    }
}

impl Clocks {
    /// Takes the first reading at the time `now` of the node.
    #[must_use]
    pub fn new(reading: (Duration, Duration), now: Instant) -> Self {
        Self { offset: Offset::of(reading), trusted_from: now }
    }

    /// Reads both clocks together. It reads them again if the thread was interrupted between the two.
    pub fn read(
        steady: impl Fn() -> Duration,
        of_day: impl Fn() -> Duration,
    ) -> (Duration, Duration) {
        let read = || (steady(), of_day());
        let is_close = |(began, _): &(Duration, _)| steady() < *began + MAX_READING_TIME;
        core::iter::repeat_with(read).take(3).find(is_close).unwrap_or_else(read)
    }

    /// Takes a reading at the time `now` of the node. Returns the time from which votes can be trusted.
    pub fn compare(&mut self, reading: (Duration, Duration), now: Instant) -> Instant {
        if !self.offset.is_near(Offset::of(reading)) {
            *self = Self::new(reading, now);
        }
        self.trusted_from
    }

    pub(crate) const fn offset(&self) -> Offset {
        self.offset
    }
}

impl Offset {
    #[inline]
    pub(crate) fn of((steady, of_day): (Duration, Duration)) -> Self {
        let millis = |span: Duration| span.as_millis() as usize;
        Self(match of_day.checked_sub(steady) {
            Some(ahead) => millis(ahead),
            None => millis(steady.saturating_sub(of_day)).wrapping_neg(),
        })
    }

    #[inline]
    pub(crate) fn is_near(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0).min(other.0.wrapping_sub(self.0)) <= TOLERANCE_MILLIS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_are_trusted_from_the_last_time_that_the_clocks_were_apart() {
        let reading =
            |steady, of_day| (Duration::from_millis(steady), Duration::from_millis(of_day));
        let at = Instant::from_secs;
        let mut clocks = Clocks::new(reading(1_000, 990), at(1));
        assert_eq!(clocks.compare(reading(2_000, 2_010), at(2)), at(1));
        assert_eq!(clocks.compare(reading(3_000, 3_011), at(3)), at(3), "small steps add up");
        assert_eq!(clocks.compare(reading(4_000, 4_011), at(4)), at(3));
        assert_eq!(clocks.compare(reading(5_000, 0), at(5)), at(5), "the time of day was set back");
    }
}
