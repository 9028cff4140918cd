//! Why a call failed.

use serde::{Deserialize, Serialize};

use crate::types::{CommandError, ExitReason, ReasonBytes};

/// Why a server did not reply, as reported by the server's node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Failure {
    /// There is no such process (`noproc`).
    NoProcess,
    /// The node has no function with this name.
    NoFunction,
    /// The process exited, or the function panicked, before it replied.
    Exited(ExitReason),
    /// The function rejected the request, with an application-defined payload (`throw`).
    Thrown(ReasonBytes),
    /// The node is at its limit of concurrent calls, the server's mailbox is full, or the node is
    /// shutting down and has not begun the request.
    Overloaded,
    /// The reply is larger than the caller's node accepts.
    AnswerTooLarge,
    /// The request or the reply does not match the type that the server expects.
    NotUnderstood,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The server's node reported a failure.
    #[error("{0}")]
    Failed(Failure),
    /// No reply arrived in time. The server may still have processed the request.
    #[error("no reply within the timeout; the server may still have processed the request")]
    Timeout,
    /// The connection that carried the request was lost (`noconnection`). The server may still have
    /// processed the request.
    #[error("the connection was lost; the server may still have processed the request")]
    NoConnection,
    /// The request was not sent, or its node shut down gracefully before it accepted the request.
    #[error("not sent: {0}")]
    NotSent(CommandError),
    /// A process called itself (`calling_self`), which would deadlock.
    #[error("a process that calls itself would deadlock; call another process")]
    CallingItself,
    /// Too many calls are in flight.
    #[error("{limit} calls are in flight; wait for some to complete, or raise calls.max_asked")]
    TooManyCalls {
        /// The maximum number of calls in flight.
        limit: usize,
    },
}

impl Failure {
    /// Whether the server has certainly not executed the request.
    #[inline]
    pub(crate) const fn is_refusal(&self) -> bool {
        // `NotUnderstood` is not listed, because it also covers a reply that fails to serialize.
        matches!(self, Self::NoProcess | Self::NoFunction | Self::Overloaded)
    }
}

impl CallError {
    /// Whether the server may have executed the request. If not, it is safe to retry.
    #[must_use]
    pub const fn may_have_run(&self) -> bool {
        match self {
            Self::Failed(failure) => !failure.is_refusal(),
            Self::NotSent(_) | Self::CallingItself | Self::TooManyCalls { .. } => false,
            Self::Timeout | Self::NoConnection => true,
        }
    }
}

impl core::fmt::Display for Failure {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::NoProcess => f.write_str("there is no such process"),
            Self::NoFunction => f.write_str("there is no such function; register it there"),
            Self::Exited(reason) => write!(f, "the server exited before it replied: {reason}"),
            Self::Thrown(bytes) => write!(f, "the function refused: {bytes:?}"),
            Self::Overloaded => f.write_str("the server has too much to do; try again later"),
            Self::AnswerTooLarge => f.write_str("the reply is larger than this node accepts"),
            Self::NotUnderstood => f.write_str(
                "the request does not match the type that the server expects; call a server with \
                 `node.server(..).call(..)` or a `ServerRef` instead of a plain `call`, and check \
                 that both sides use the same type and version; an integer literal needs its type, as in \
                 `21_u32`",
            ),
        }
    }
}
