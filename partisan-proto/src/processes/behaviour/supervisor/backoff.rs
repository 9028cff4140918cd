//! The delay between the restarts of a child.

use crate::types::{Duration, Random};

/// An exponential backoff between the restarts of a child, for [`Supervisor::backoff`].
///
/// The first restart waits for the minimum. Each further one waits twice as long, up to the
/// maximum. Jitter shortens each delay by up to a fifth, so that nodes do not retry in step. It is
/// drawn from the node's seed.
///
/// The delay starts again at the minimum once the child has run for the maximum. During a delay,
/// the supervisor answers requests, and can be stopped.
///
/// Delayed restarts count toward the intensity. If the period holds fewer delays than the intensity
/// allows, the supervisor retries forever. A server that fails at its first start still fails its
/// supervisor at once.
///
/// [`Supervisor::backoff`]: super::Supervisor::backoff
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    reset_after: Duration,
    counts_per_child: bool,
}

impl Backoff {
    /// A backoff from `min` to `max`. It starts again at `min` once a child has run for `max`.
    /// Both are raised to 1 ms, and `max` to `min`.
    #[must_use]
    pub fn new(min: Duration, max: Duration) -> Self {
        let min = min.max(Duration::from_millis(1));
        let max = max.max(min);
        Self { min, max, reset_after: max, counts_per_child: false }
    }

    /// Sets how long a child must run before its backoff starts again at the minimum.
    #[must_use]
    pub const fn reset_after(mut self, stable_run: Duration) -> Self {
        self.reset_after = stable_run;
        self
    }

    /// Applies the supervisor's [intensity](super::Supervisor::intensity) to each child instead of
    /// to all together. The time until it gives up in an outage then does not depend on how many
    /// children fail. Under `OneForAll`, all children share one count and one delay.
    #[must_use]
    pub const fn count_per_child(mut self) -> Self {
        self.counts_per_child = true;
        self
    }

    pub(super) const fn is_per_child(self) -> bool {
        self.counts_per_child
    }

    /// The delay that follows `previous`, without jitter, for a child that has run this long. A
    /// child that failed to start has not run.
    pub(super) fn next(&self, previous: Duration, ran: Option<Duration>) -> Duration {
        match ran {
            Some(ran) if ran >= self.reset_after => self.min,
            _ => previous.saturating_mul(2).clamp(self.min, self.max),
        }
    }
}

pub(super) fn with_jitter(delay: Duration, random: &mut Random) -> Duration {
    delay - random.up_to(delay / 5)
}
