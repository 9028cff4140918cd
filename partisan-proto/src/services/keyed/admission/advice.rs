//! Notices when a kind needs a concurrency limit that it does not have. This only warns.

use crate::types::{Duration, Instant};

/// Timeouts lead to advice once this many have occurred, over at least [`MIN_SPAN`].
const MIN_TIMEOUTS: usize = 8;
const MIN_SPAN: Duration = Duration::from_secs(5);
/// A pause this long between two timeouts restarts the count.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The shortest time between two warnings.
const ADVICE_INTERVAL: Duration = Duration::from_secs(60);

/// What a pool advises its operator to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// State a limit, because calls keep timing out in handlers or starts.
    StateLimit,
    /// Limit the calling kind, because its calls alone exceed this stated limit.
    LimitCallers { limit: usize },
}

#[derive(Debug, Default)]
pub(super) struct Advisor {
    timeouts: usize,
    first_timeout: Instant,
    last_timeout: Instant,
    /// No advice is given before this time.
    silent_until: Instant,
    pub(super) pending: Option<Advice>,
}

impl Advisor {
    /// Records that a call timed out while its job was running.
    pub(super) fn on_timeout(&mut self, now: Instant) {
        if self.timeouts == 0 || now.since(self.last_timeout) >= MAX_PAUSE {
            self.timeouts = 0;
            self.first_timeout = now;
        }
        self.timeouts = self.timeouts.saturating_add(1);
        self.last_timeout = now;
        if self.timeouts >= MIN_TIMEOUTS && now.since(self.first_timeout) >= MIN_SPAN {
            self.advise(now, Advice::StateLimit);
        }
    }

    pub(super) fn advise(&mut self, now: Instant, advice: Advice) {
        if now >= self.silent_until {
            self.silent_until = now + ADVICE_INTERVAL;
            self.pending = Some(advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_advice(seconds: impl IntoIterator<Item = u64>) -> usize {
        let mut advisor = Advisor::default();
        let advises = |second: &u64| {
            advisor.on_timeout(Instant::from_secs(*second));
            advisor.pending.take().is_some()
        };
        seconds.into_iter().filter(advises).count()
    }

    #[test]
    fn only_timeouts_that_keep_occurring_lead_to_advice_once_a_minute() {
        // A single burst, timeouts that are `MAX_PAUSE` apart, and one in each of 100 seconds.
        assert_eq!(count_advice([7; 100]), 0);
        assert_eq!(count_advice((0..1_000).step_by(5)), 0);
        assert_eq!(count_advice(0..100), 2);
    }
}
