//! Why a call failed.

use serde::{Deserialize, Serialize};

use crate::types::{CommandError, ExitReason, ReasonBytes};

/// Why a server did not answer. The server's node reports it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Failure {
    /// There is no such process (`noproc`).
    NoProcess,
    /// The node has no function with this name.
    NoFunction,
    /// The process ended, or the function panicked, before it answered.
    Exited(ExitReason),
    /// The function refused the request, with bytes of the application (`throw`).
    Thrown(ReasonBytes),
    /// The node already answers as many calls as it may, or the server's mailbox is full.
    Overloaded,
    /// The answer is longer than the caller's node accepts.
    AnswerTooLarge,
    /// The request or the answer does not decode as the type that the server expects.
    NotUnderstood,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The server's node reported a failure.
    #[error("{0}")]
    Failed(Failure),
    /// No answer arrived in time. The server may still have processed the request.
    #[error("no answer within the timeout; the server may still have processed the request")]
    Timeout,
    /// The connection that carried the request was lost (`noconnection`). The server may still have
    /// processed the request.
    #[error("the connection was lost; the server may still have processed the request")]
    NoConnection,
    /// The request was not sent.
    #[error("not sent: {0}")]
    NotSent(CommandError),
    /// A process called itself (`calling_self`). It would wait forever.
    #[error("a process that calls itself would wait forever; call another")]
    CallingItself,
    /// Too many calls are waiting for an answer.
    #[error("{limit} calls are waiting for answers; wait for some, or raise calls.max_asked")]
    TooManyCalls {
        /// The greatest number of waiting calls.
        limit: usize,
    },
}

impl CallError {
    /// Whether the server may have carried out the request. If not, it is safe to repeat the request.
    #[must_use]
    pub const fn may_have_run(&self) -> bool {
        match self {
            // `NotUnderstood` is not among these, because it also stands for a reply that does not serialize.
            Self::Failed(Failure::NoProcess | Failure::NoFunction | Failure::Overloaded)
            | Self::NotSent(_)
            | Self::CallingItself
            | Self::TooManyCalls { .. } => false,
            Self::Failed(_) | Self::Timeout | Self::NoConnection => true,
        }
    }
}

impl core::fmt::Display for Failure {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::NoProcess => f.write_str("there is no such process"),
            Self::NoFunction => f.write_str("there is no such function; register it there"),
            Self::Exited(reason) => write!(f, "the server ended before it answered: {reason}"),
            Self::Thrown(bytes) => write!(f, "the function refused: {bytes:?}"),
            Self::Overloaded => f.write_str("the server has too much to do; try again later"),
            Self::AnswerTooLarge => f.write_str("the answer is longer than this node takes"),
            Self::NotUnderstood => f.write_str(
                "what was asked is of another type than the server takes; do both nodes run the \
                 same version of it?",
            ),
        }
    }
}
