//! Detects that a machine was suspended.

use crate::processes::ActorContext;
use crate::types::{Duration, Instant};

/// How far the wall clock may drift from the monotonic clock before that counts as a suspend.
const TOLERANCE_MILLIS: u64 = 20;
/// How long the reading of both clocks may take.
const MAX_READING_TIME: Duration = Duration::from_millis(5);

/// Detects a suspend of the machine, in which the monotonic clock stops and the wall clock keeps running.
///
/// Votes from before a suspend may have expired, so the holder of a lease must wait for the next renewal. If the
/// suspend has outlasted the lease, the lease server kills the holder instead of renewing. An adjustment of the
/// wall clock looks like a suspend, and causes the same wait.
///
/// A *reading* is the monotonic clock and the wall clock, read together. Each may count from any fixed origin.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    offset: Offset,
    /// When the offset last jumped, on the node's clock.
    trusted_from: Instant,
}

/// How far the wall clock is ahead of the monotonic clock, in milliseconds. It wraps if it is behind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offset(pub(crate) u64);

/// The time of day without its backward jumps. Unlike the monotonic clock it goes on during a suspend, so it
/// tells the lease server how old its votes may be.
#[derive(Debug, Default)]
pub(super) struct WallClock {
    last_time_of_day: Duration,
    elapsed: Duration,
}

/// One moment on both clocks of the lease server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timestamp {
    pub(super) monotonic: Instant,
    /// The reading of the [`WallClock`].
    pub(super) wall: Duration,
}

impl WallClock {
    /// Reads both clocks. The wall clock advances only by the forward steps of the time of day.
    pub(super) fn now(&mut self, cx: &ActorContext<'_>) -> Timestamp {
        let time_of_day = cx.time_of_day();
        self.elapsed =
            self.elapsed.saturating_add(time_of_day.saturating_sub(self.last_time_of_day));
        self.last_time_of_day = time_of_day;
        Timestamp { monotonic: cx.now(), wall: self.elapsed }
    }
}

impl Timestamp {
    /// The time since an earlier moment, by the clock that has advanced more.
    pub(super) fn since(self, earlier: Self) -> Duration {
        self.monotonic.since(earlier.monotonic).max(self.wall.saturating_sub(earlier.wall))
    }

    /// Whether the monotonic clock has missed some of the time since an earlier moment.
    pub(super) fn has_jumped_since(self, earlier: Self) -> bool {
        let missed = self.since(earlier).saturating_sub(self.monotonic.since(earlier.monotonic));
        missed > Duration::from_millis(TOLERANCE_MILLIS)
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
        monotonic: impl Fn() -> Duration,
        wall: impl Fn() -> Duration,
    ) -> (Duration, Duration) {
        let read = || (monotonic(), wall());
        let is_close = |(began, _): &(Duration, _)| monotonic() < *began + MAX_READING_TIME;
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
    pub(crate) fn of((monotonic, wall): (Duration, Duration)) -> Self {
        let millis = |span: Duration| span.as_millis() as u64;
        Self(match wall.checked_sub(monotonic) {
            Some(ahead) => millis(ahead),
            None => millis(monotonic.saturating_sub(wall)).wrapping_neg(),
        })
    }

    /// Whether two offsets are within [`TOLERANCE_MILLIS`] of each other, allowing for wraparound.
    #[inline]
    pub(crate) fn is_near(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0).min(other.0.wrapping_sub(self.0)) <= TOLERANCE_MILLIS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_are_trusted_only_since_the_clocks_last_diverged() {
        let reading =
            |monotonic, wall| (Duration::from_millis(monotonic), Duration::from_millis(wall));
        let at = Instant::from_secs;
        let mut clocks = Clocks::new(reading(1_000, 990), at(1));

        // The wall clock gains 20 ms, which is tolerated, and then 1 ms more.
        assert_eq!(clocks.compare(reading(2_000, 2_010), at(2)), at(1));
        assert_eq!(clocks.compare(reading(3_000, 3_011), at(3)), at(3), "small steps add up");
        assert_eq!(clocks.compare(reading(4_000, 4_011), at(4)), at(3));
        assert_eq!(clocks.compare(reading(5_000, 0), at(5)), at(5), "the time of day was set back");
    }
}
