//! The node's estimate of the round-trip time (RTT), and the timeouts that follow from it.
//!
//! A node has one estimate for all peers, because its services also wait for nodes to which it has
//! no session. Leases and configured timeouts never depend on it.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicU32, Ordering};

use super::Duration;

/// Samples are clamped to this value, which puts a ceiling on every derived timeout.
const MAX_RTT: Duration = Duration::from_millis(500);
/// The longest round trip for which [`Rtt::scale`] leaves a timeout as it is.
pub(crate) const BASE_RTT: Duration = Duration::from_millis(25);
/// The ceiling of [`Rtt::scale`].
pub(crate) const MAX_SCALED: Duration = Duration::from_secs(12);

/// A node's smoothed round-trip time, measured by its handshakes and pings. Clones share the value.
///
/// A driver passes it from [`Node::rtt_estimator`](crate::Node::rtt_estimator) to
/// [`Runner::set_rtt_estimator`](crate::processes::host::Runner::set_rtt_estimator).
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct RttEstimator {
    /// Zero before the first sample. Only the node writes it.
    micros: Arc<AtomicU32>,
}

impl RttEstimator {
    pub(crate) fn add_sample(&self, sample: Duration) {
        let sample = sample.min(MAX_RTT).subsec_micros().max(1);
        let smoothed = match self.micros.load(Ordering::Relaxed) {
            0 => sample,
            // Rise faster than fall, because timeouts must be long enough for the slower peers.
            old if sample > old => old + (sample - old) / 4,
            old => old - (old - sample) / 8,
        };
        self.micros.store(smoothed, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Rtt {
        Rtt(Duration::from_micros(self.micros.load(Ordering::Relaxed).into()))
    }
}

/// A snapshot of the estimate. Its methods derive a timeout from a `floor`, which is the timeout on
/// a fast network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rtt(Duration);

impl Rtt {
    /// Whether the node has ever had a session.
    pub(crate) const fn is_measured(self) -> bool {
        !self.0.is_zero()
    }

    /// The timeout for a request and its reply on an open session. It grows to at most 1 s.
    pub(crate) fn exchange(self, floor: Duration) -> Duration {
        floor.max(self.0 * 2)
    }

    /// The timeout for a broadcast or a relayed message and its reply, over up to eight hops each
    /// way. It grows to at most 4 s.
    pub(crate) fn overlay(self, floor: Duration) -> Duration {
        floor.max(self.0 * 8)
    }

    /// The timeout for an exchange that must first open a session. The membership connection and
    /// then the lane take four round trips each, for TCP, TLS and the handshake. It grows to at
    /// most 6 s.
    pub(crate) fn dial(self, floor: Duration) -> Duration {
        floor.max(self.0 * 12)
    }

    /// Scales a timeout linearly with the RTT: one round trip for every 25 ms of `floor`, up to
    /// 12 s. Use it for timeouts whose ratio must not change, because one covers another's retries.
    pub(crate) fn scale(self, floor: Duration) -> Duration {
        let round_trips = (floor.as_millis() / BASE_RTT.as_millis()) as u32;
        floor.max((self.0 * round_trips).min(MAX_SCALED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOR: Duration = Duration::from_millis(100);

    fn timeouts_after(samples: &[u64]) -> [u128; 4] {
        let estimator = RttEstimator::default();
        for millis in samples {
            estimator.add_sample(Duration::from_millis(*millis));
        }
        [Rtt::exchange, Rtt::overlay, Rtt::dial, Rtt::scale]
            .map(|rule| rule(estimator.get(), FLOOR).as_millis())
    }

    #[test]
    fn timeouts_follow_the_first_sample_between_floor_and_ceiling() {
        // The results are the exchange, overlay, dial and scaled timeouts, in milliseconds.
        assert_eq!(timeouts_after(&[]), [100; 4]);
        assert_eq!(timeouts_after(&[2]), [100; 4]);
        assert_eq!(timeouts_after(&[200]), [400, 1_600, 2_400, 800]);
        // A sample counts as at most `MAX_RTT`.
        assert_eq!(timeouts_after(&[60_000]), [1_000, 4_000, 6_000, 2_000]);
    }

    #[test]
    fn the_exchange_timeout_covers_the_slower_of_two_regions() {
        // The round trips alternate between 200 ms and 1 ms.
        assert!(timeouts_after(&[200, 1].repeat(20))[0] > 200);
    }
}
