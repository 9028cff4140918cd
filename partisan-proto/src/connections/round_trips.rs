//! A histogram of round-trip times.

use crate::types::Duration;

const fn micros<const N: usize>(bounds: [u64; N]) -> [Duration; N] {
    let mut all = [Duration::ZERO; N];
    let mut at = 0;
    while at < N {
        all[at] = Duration::from_micros(bounds[at]);
        at += 1;
    }
    all
}

/// A histogram of round-trip times to connected peers, from a ping on the membership connection to
/// its pong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RoundTrips {
    /// One count per bucket, plus one for round trips above the last bound.
    counts: [u64; Self::BOUNDS.len() + 1],
    total: Duration,
}

impl RoundTrips {
    /// The inclusive upper bounds of the buckets.
    pub const BOUNDS: [Duration; 15] = micros([
        100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
        1_000_000, 2_500_000, 5_000_000,
    ]);

    /// The number of round trips in each bucket of [`BOUNDS`](Self::BOUNDS), not cumulative. An
    /// additional last element counts those above all bounds.
    #[must_use]
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// The sum of all round trips.
    #[must_use]
    pub const fn total(&self) -> Duration {
        self.total
    }

    pub(super) fn add(&mut self, span: Duration) {
        self.counts[Self::BOUNDS.partition_point(|bound| *bound < span)] += 1;
        self.total = self.total.saturating_add(span);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_is_counted_in_the_smallest_bucket_that_fits() {
        let mut round_trips = RoundTrips::default();
        for micros in [0, 100, 101, 5_000_000, 5_000_001] {
            round_trips.add(Duration::from_micros(micros));
        }

        let last = RoundTrips::BOUNDS.len();
        let mut expected = [0; 16];
        // 100 µs and 5 s are the first and the last bound, and bounds are inclusive.
        (expected[0], expected[1], expected[last - 1], expected[last]) = (2, 1, 1, 1);
        assert_eq!(round_trips.counts(), expected);
        assert_eq!(round_trips.total(), Duration::from_micros(10_000_202));
    }
}
