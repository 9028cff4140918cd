//! Adaptive timeouts: how long an announced or requested message usually takes to arrive.
//!
//! Like TCP's round-trip estimator (Jacobson 1988), this keeps a smoothed mean and a smoothed
//! deviation. A timeout of the mean plus four deviations rarely causes a spurious GRAFT, and each
//! spurious GRAFT adds a sample that lengthens the timeout.

use crate::types::Duration;

/// A smoothed estimate of a delay. The default has a timeout of zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DelayEstimator {
    mean: Duration,
    deviation: Duration,
}

impl DelayEstimator {
    /// Creates an estimator whose `timeout` is `first` until it gets a sample.
    pub(super) fn new(first: Duration) -> Self {
        Self { mean: first / 4, deviation: first / 16 * 3 }
    }

    /// Adds one measurement.
    pub(super) fn add_sample(&mut self, delay: Duration) {
        let distance = delay.abs_diff(self.mean);
        self.deviation = self.deviation / 4 * 3 + distance / 4;
        self.mean = self.mean / 8 * 7 + delay / 8;
    }

    /// How long to wait before a request.
    pub(super) fn timeout(&self) -> Duration {
        self.mean.saturating_add(self.deviation.saturating_mul(4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_starts_as_configured_and_adapts_to_samples() {
        let first = Duration::from_millis(400);
        let mut delay = DelayEstimator::new(first);
        assert_eq!(delay.timeout(), first);
        (0..50).for_each(|_| delay.add_sample(Duration::from_millis(20)));
        assert!(delay.timeout() < Duration::from_millis(25), "{delay:?}");
        delay.add_sample(Duration::from_secs(1));
        assert!(
            delay.timeout() > Duration::from_millis(900),
            "one late message is enough: {delay:?}"
        );
    }
}
