//! The one deadline of a shutdown, and the cuts before it.

use crate::connections::FLUSH_DEADLINE;
use crate::processes::host::{HANDOVER_GRACE, HandoverLimits, PROCESS_GRACE};
use crate::types::{Duration, Instant};

/// The default of [`StopLimits::shutdown_grace`].
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(12);
/// The part of `shutdown_grace` that processes cannot use. It is for the release of leases and the goodbye.
const RESERVE: Duration = Duration::from_secs(3);

/// The settings from which a [`Stop`](super::Stop) computes its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopLimits {
    /// How long a process may make no progress before the others go on without it. Processes get twice this time
    /// in all. Unless it is shorter than the default, they may also use `shutdown_grace`, except for its last 3 s.
    pub process_grace: Duration,
    /// How long the node's output may stall before the node gives up on it.
    pub flush_deadline: Duration,
    /// The time for sending that output, and for the goodbye.
    pub shutdown_grace: Duration,
    /// When the program ends in any case, counted from the start of the shutdown.
    pub exit_within: Option<Duration>,
}

impl From<Duration> for StopLimits {
    /// The defaults, with this `process_grace`.
    fn from(process_grace: Duration) -> Self {
        Self {
            process_grace,
            flush_deadline: FLUSH_DEADLINE,
            shutdown_grace: SHUTDOWN_GRACE,
            exit_within: None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) limits: StopLimits,
    began: Instant,
    /// When the node stopped waiting for its keyed servers.
    pub(super) closed_at: Instant,
    /// When all remaining processes of the application are killed.
    pub(super) kill_at: Instant,
    pub(super) end_at: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant, limits: StopLimits) -> Self {
        let mut schedule = Self { limits, began: now, closed_at: now, kill_at: now, end_at: now };
        schedule.plan(now + HANDOVER_GRACE);
        schedule
    }

    /// Ends the handover. Its time is on top of the rest if the application has chosen a grace period for it.
    pub(super) fn close(&mut self, now: Instant, has_explicit_handover: bool) {
        self.closed_at = now;
        if has_explicit_handover || self.borrowed().is_zero() {
            self.plan(now);
        }
    }

    fn plan(&mut self, handover_end: Instant) {
        let StopLimits { process_grace, shutdown_grace, exit_within, .. } = self.limits;
        let graces_end = handover_end + process_grace + process_grace;
        self.kill_at = graces_end + self.borrowed();
        self.end_at = graces_end + shutdown_grace;
        if let Some(limit) = exit_within {
            self.kill_at = self.kill_at.min(self.began + (limit - (limit / 8).min(RESERVE)));
            self.end_at = self.end_at.min(self.began + (limit - (limit / 32).min(RESERVE / 4)));
        }
    }

    fn borrowed(&self) -> Duration {
        match self.limits.process_grace >= PROCESS_GRACE {
            true => self.limits.shutdown_grace.saturating_sub(RESERVE),
            false => Duration::ZERO,
        }
    }

    /// When the other processes must begin to stop, however steadily keyed servers still exit.
    pub(super) fn close_by(&self) -> Instant {
        let wait = self
            .before_kill(self.began + HANDOVER_GRACE, self.limits.process_grace.saturating_mul(2));
        // A very short limit of the program must leave time for the other processes too.
        self.limits.exit_within.map_or(wait, |limit| wait.min(self.began + limit / 4 * 3))
    }

    /// When servers skip to `terminate`, and stalled handlers are killed unless their processes trap exits.
    pub(super) fn first_cut(&self) -> Instant {
        self.cut(self.grace().saturating_add(self.grace() / 5))
    }

    /// When stalled processes that do not trap exits are killed even in `terminate`, and the wait for functions
    /// ends. A process that was blocked by their locks then has a whole grace period.
    pub(super) fn second_cut(&self) -> Instant {
        self.cut(self.grace())
    }

    /// When stalled handlers are killed even if their processes trap exits.
    pub(super) fn third_cut(&self) -> Instant {
        self.second_cut() + self.kill_at.since(self.second_cut()) / 2
    }

    /// The `process_grace`, or less if the program's own limit leaves no time for two.
    pub(super) fn grace(&self) -> Duration {
        self.limits.process_grace.min(self.kill_at.since(self.closed_at) / 2)
    }

    /// For how long the node waits for keyed servers at most, and when they must have exited.
    pub(super) fn handover_limits(&self) -> HandoverLimits {
        let wait = self.close_by().since(self.began);
        HandoverLimits { wait, kill: self.second_cut().since(self.began).max(wait) }
    }

    /// No cut comes before a grace period has passed.
    fn cut(&self, lead: Duration) -> Instant {
        self.before_kill(self.closed_at + self.grace(), lead)
    }

    fn before_kill(&self, earliest: Instant, lead: Duration) -> Instant {
        earliest + self.kill_at.since(earliest).saturating_sub(lead)
    }

    /// The library's servers, the node's output and the goodbye each keep a third of the time after the kills.
    pub(super) fn thirds_after_kill(&self, thirds: u32) -> Instant {
        self.kill_at + self.end_at.since(self.kill_at) / 3 * thirds
    }
}
