//! How long the caller of a request waits, as far as this node knows.

use crate::types::{Duration, Instant};

/// A caller that names no timeout and gives up sooner than this has canceled its call.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The wait of one caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// When the call began or arrived. `None` until a [`Deadline::After`](super::Deadline::After) starts.
    pub(super) since: Option<Instant>,
    pub(super) limit: Limit,
    pub(super) stage: Stage,
    /// The payload looks like a system request, such as `stop`. Only its server knows, at its turn.
    pub(super) may_be_system: bool,
    /// Whether the frames of this call pass those of the application.
    pub(super) is_of_library: bool,
    /// Whether the payload that this node sends ends in a trace context.
    pub(super) is_traced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// The request is carried out in any case.
    Exempt,
    /// The caller's node names no timeouts. Only its withdrawal tells.
    Unknown,
    Timeout(Duration),
}

/// How far the server is with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Queued,
    /// As `Queued`, and the server counts it because it is overloaded.
    Counted,
    /// The server has taken it from its queue after this time.
    Taken(Duration),
    /// The server has put it back.
    Postponed,
    /// The call is refused, and its caller learns that at the deadline.
    Refused,
}

impl Wait {
    pub(super) const EXEMPT: Self = Self::new(None, Limit::Exempt);

    #[inline]
    pub(super) const fn new(since: Option<Instant>, limit: Limit) -> Self {
        let may_be_system = false;
        let is_of_library = false;
        let is_traced = false;
        Self { since, limit, stage: Stage::Queued, may_be_system, is_of_library, is_traced }
    }

    #[inline]
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// `None` unless the timeout is known.
    #[inline]
    pub(super) fn left(&self, now: Instant) -> Option<Duration> {
        let Limit::Timeout(timeout) = self.limit else { return None };
        Some(timeout.saturating_sub(self.age(now)))
    }

    /// Whether an answer that leaves now is certain to come too late.
    #[inline]
    pub(super) fn is_over(&self, now: Instant) -> bool {
        matches!(self.limit, Limit::Timeout(timeout) if self.age(now) > timeout)
    }

    /// The timeout, or `guess` if it is not known. `None` for an exempt request.
    pub(super) const fn timeout_or(&self, guess: Duration) -> Option<Duration> {
        match self.limit {
            Limit::Exempt => None,
            Limit::Unknown => Some(guess),
            Limit::Timeout(timeout) => Some(timeout),
        }
    }

    /// The timeout of a caller that has gone now, unless it has canceled its call. A withdrawal may
    /// travel faster than its request did, so the last eighth of the time counts too.
    pub(super) fn expiry(&self, now: Instant) -> Option<Duration> {
        let age = self.age(now);
        let timeout = self.timeout_or(age.max(TIMEOUT_MIN))?;
        (age >= timeout - timeout / 8).then_some(timeout)
    }
}

impl From<Option<Duration>> for Limit {
    #[inline]
    fn from(timeout: Option<Duration>) -> Self {
        timeout.map_or(Self::Exempt, Self::Timeout)
    }
}
