//! Detects and trims a standing queue at an overloaded server.
//!
//! If a server only sheds requests that would miss their deadline, its queueing delay settles just
//! below that deadline: a *standing queue*. Such late replies are useless to a caller that needs
//! two of them, has a long round trip, or serves another caller with a shorter timeout. Like CoDel
//! (Nichols and Jacobson, 2012), the server distinguishes a standing queue from a burst by its
//! persistence. It then *trims* the queue: it refuses every request that has waited longer than a
//! short target delay.
//!
//! Trimming stops after half a timeout, and restarts only if the queue fills up again. Otherwise it
//! would sustain itself: a fixed pool of callers that the server can serve in time, but not within
//! the target delay, would be refused forever.

use super::missed::is_clearly_longer;
use crate::types::{Duration, Instant};

/// Detects and trims a standing queue. In all methods, `service_time` is the time that one request
/// takes.
#[derive(Debug, Default)]
pub(super) struct StandingQueue {
    streak: Streak,
    /// The timeout of the callers whose requests are being trimmed, or were trimmed last. Callers
    /// with longer timeouts are exempt, because they may be sending a burst that drains in time.
    trimmed_timeout: Duration,
    trim_until: Instant,
    /// Varies the target delay, in eighths of the service time.
    jitter: u32,
}

/// A series of closely spaced refusals of requests with about the same timeout.
#[derive(Debug, Default)]
struct Streak {
    timeout: Duration,
    first_at: Instant,
    last_at: Instant,
}

impl StandingQueue {
    /// Records that the server has refused a request that would have missed `timeout`.
    pub(super) fn on_too_long(&mut self, now: Instant, timeout: Duration, service_time: Duration) {
        let streak = &mut self.streak;
        let target = target_delay(streak.timeout, service_time);
        // Allow gaps, because a mild overload refuses only one request for several that it serves.
        let max_gap = target.saturating_add(service_time.saturating_mul(4)).min(streak.timeout / 4);
        // A streak restarts after a gap, or for a clearly longer timeout. Refusals with a clearly
        // shorter timeout do not extend it.
        if now.since(streak.last_at) > max_gap.max(target)
            || is_clearly_longer(timeout, streak.timeout)
        {
            *streak = Streak { timeout, first_at: now, last_at: now };
        } else if !is_clearly_longer(streak.timeout, timeout) {
            streak.last_at = now;
            // A streak that lasts for twice the target delay indicates a standing queue.
            let is_standing = now.since(streak.first_at) / 2 >= target;
            if is_standing && (self.trim_until <= now || self.trimmed_timeout <= streak.timeout) {
                self.trimmed_timeout = streak.timeout;
                self.trim_until = now + streak.timeout / 2;
            }
        }
    }

    /// Decides whether to refuse the request at the head of the queue, which has waited for
    /// `delay`.
    pub(super) fn should_trim(
        &mut self,
        now: Instant,
        delay: Duration,
        timeout: Duration,
        service_time: Duration,
    ) -> bool {
        if self.trim_until <= now || is_clearly_longer(timeout, self.trimmed_timeout) {
            return false;
        }
        // A caller's second call arrives in phase with the server's replies. With a fixed target,
        // such calls could always be refused by a narrow margin, wasting the work done for the
        // first ones.
        let jitter = service_time / 8 * self.jitter;
        let is_late =
            delay.saturating_sub(jitter) > target_delay(self.trimmed_timeout, service_time);
        if !is_late {
            // 5 is coprime to 8, so the jitter cycles through all eight values.
            self.jitter = (self.jitter + 5) % 8;
        }
        is_late
    }

    /// The target delay. `None` if no standing queue has been detected yet.
    pub(super) fn target(&self, service_time: Duration) -> Option<Duration> {
        (!self.trimmed_timeout.is_zero()).then(|| target_delay(self.trimmed_timeout, service_time))
    }
}

/// The target includes one service time, so that a slow server always has a next request queued.
fn target_delay(timeout: Duration, service_time: Duration) -> Duration {
    service_time.saturating_add(timeout / 16)
}
