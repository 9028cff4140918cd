//! Keeps the queue of a server short while its overload lasts.
//!
//! A queue that only sheds what would miss its deadline *stands* just below that deadline. Its answers are
//! useless to a caller that needs two of them, has a long round trip, or serves a caller with a shorter
//! timeout. As CoDel does (Nichols and Jacobson, 2012), the server tells such a queue from a burst by its
//! persistence. It then *trims* the queue: it refuses each request that has waited for longer than a short
//! target delay.
//!
//! Trimming ends after half a timeout, and begins again only if the queue fills again. Otherwise it would
//! sustain itself: a fixed pool of callers that the server can serve in time, but not within the target
//! delay, would be refused forever.

use super::missed::is_clearly_longer;
use crate::types::{Duration, Instant};

/// Detects and trims a standing queue. In all methods, `service_time` is the time that one request takes.
#[derive(Debug, Default)]
pub(super) struct Standing {
    streak: Streak,
    /// The timeout of the callers whose requests are trimmed, or were last. More patient callers may be
    /// sending a burst that drains in time, so they are spared.
    trimmed_timeout: Duration,
    trim_until: Instant,
    /// Varies the target delay, in eighths of the service time.
    jitter: u32,
}

/// Requests with about the same timeout that have found the queue too long, in close succession.
#[derive(Debug, Default)]
struct Streak {
    timeout: Duration,
    first_at: Instant,
    last_at: Instant,
}

impl Standing {
    /// The server has refused a request that would have missed this timeout.
    pub(super) fn on_too_long(&mut self, now: Instant, timeout: Duration, service_time: Duration) {
        let streak = &mut self.streak;
        let target = target_delay(streak.timeout, service_time);
        // A mild overload refuses only one request for several that it serves.
        let max_gap = target.saturating_add(service_time.saturating_mul(4)).min(streak.timeout / 4);
        if now.since(streak.last_at) > max_gap.max(target)
            || is_clearly_longer(timeout, streak.timeout)
        {
            *streak = Streak { timeout, first_at: now, last_at: now };
        } else if !is_clearly_longer(streak.timeout, timeout) {
            streak.last_at = now;
            let is_standing = now.since(streak.first_at) / 2 >= target;
            if is_standing && (self.trim_until <= now || self.trimmed_timeout <= streak.timeout) {
                self.trimmed_timeout = streak.timeout;
                self.trim_until = now + streak.timeout / 2;
            }
        }
    }

    /// Decides whether to refuse the request at the head of the queue, which has waited for `delay`.
    pub(super) fn trims(
        &mut self,
        now: Instant,
        delay: Duration,
        timeout: Duration,
        service_time: Duration,
    ) -> bool {
        if self.trim_until <= now || is_clearly_longer(timeout, self.trimmed_timeout) {
            return false;
        }
        // A caller's second call arrives in step with the server's answers. With a fixed target, such calls
        // could always just miss their turn, which would waste the work for the first ones.
        let jitter = service_time / 8 * self.jitter;
        let is_late =
            delay.saturating_sub(jitter) > target_delay(self.trimmed_timeout, service_time);
        if !is_late {
            self.jitter = (self.jitter + 5) % 8;
        }
        is_late
    }

    /// The target delay. `None` if the queue has not stood yet.
    pub(super) fn target(&self, service_time: Duration) -> Option<Duration> {
        (!self.trimmed_timeout.is_zero()).then(|| target_delay(self.trimmed_timeout, service_time))
    }
}

/// A request may always wait for the one before it, so that a slow server does not run dry.
fn target_delay(timeout: Duration, service_time: Duration) -> Duration {
    service_time.saturating_add(timeout / 16)
}
