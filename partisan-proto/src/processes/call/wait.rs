//! The timeout state of a call: how long its caller waits, as far as this node knows.

use super::chunks::ChunkSender;
use crate::types::{Duration, Instant};

/// If a caller with an unknown timeout withdraws sooner than this, it has canceled its call rather
/// than timed out.
const MIN_INFERRED_TIMEOUT: Duration = Duration::from_millis(100);

/// The timeout and queueing state of one call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// When the call began or arrived. `None` until a [`Deadline::After`](super::Deadline::After)
    /// starts.
    pub(super) since: Option<Instant>,
    pub(super) limit: Limit,
    pub(super) stage: Stage,
    /// The payload looks like a system request, such as `stop`. Only the server can tell for sure,
    /// when it dequeues the request.
    pub(super) may_be_system: bool,
    /// Whether the frames of this call overtake those of the application.
    pub(super) is_of_library: bool,
    /// Whether the payload that this node sends ends in a trace context.
    pub(super) is_traced: bool,
    /// Whether an ordering key follows that.
    pub(super) has_key: bool,
    /// Whether a shutdown must not report the call as unbegun: it belongs to a stream or to a library
    /// service, which have their own recovery, or a wrapper has seen it.
    pub(super) keeps_error: bool,
    /// Whether the request may take any lane of its channel.
    pub(super) can_spread: bool,
    /// Set if the request is the chunk of a stream.
    pub(super) chunk_sender: Option<ChunkSender>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// The request never expires and is never shed.
    Exempt,
    /// The caller's node does not send timeouts, so only a withdrawal reveals this one.
    Unknown,
    Timeout(Duration),
}

/// The progress of a request through its server's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Queued,
    /// Like `Queued`, but also counted in the queue length of an overloaded server.
    Counted,
    /// The server has dequeued the request after this queueing delay.
    Taken(Duration),
    /// The server has put the request back into its queue.
    Postponed,
    /// The call was shed, and its caller gets the error at the deadline.
    Refused,
}

impl Wait {
    pub(super) const EXEMPT: Self = Self::new(None, Limit::Exempt);

    #[inline]
    pub(super) const fn new(since: Option<Instant>, limit: Limit) -> Self {
        let may_be_system = false;
        let is_of_library = false;
        let is_traced = false;
        Self {
            since,
            limit,
            stage: Stage::Queued,
            may_be_system,
            is_of_library,
            is_traced,
            has_key: false,
            keeps_error: false,
            can_spread: false,
            chunk_sender: None,
        }
    }

    /// Whether the request is still queued and has had no effect, so that a shutdown may refuse it.
    pub(super) const fn is_untouched(&self) -> bool {
        matches!(self.stage, Stage::Queued | Stage::Counted) && !self.keeps_error
    }

    #[inline]
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// The remaining time. `None` unless the timeout is known.
    #[inline]
    pub(super) fn left(&self, now: Instant) -> Option<Duration> {
        let Limit::Timeout(timeout) = self.limit else { return None };
        Some(timeout.saturating_sub(self.age(now)))
    }

    /// Whether a reply that is sent now is certain to arrive too late.
    #[inline]
    pub(super) fn has_expired(&self, now: Instant) -> bool {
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

    /// For a caller that stops waiting at `now`: its timeout if the call has timed out, or `None`
    /// if it was canceled earlier. The last eighth of the timeout counts as timed out, because a
    /// withdrawal may travel faster than its request did.
    pub(super) fn expiry(&self, now: Instant) -> Option<Duration> {
        let age = self.age(now);
        let timeout = self.timeout_or(age.max(MIN_INFERRED_TIMEOUT))?;
        (age >= timeout - timeout / 8).then_some(timeout)
    }
}

impl From<Option<Duration>> for Limit {
    #[inline]
    fn from(timeout: Option<Duration>) -> Self {
        timeout.map_or(Self::Exempt, Self::Timeout)
    }
}
