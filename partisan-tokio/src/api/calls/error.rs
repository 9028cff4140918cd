//! Errors of calls.

use partisan_proto::internals::types::NotWritten;
use partisan_proto::types::{CallError, Failure, NameError};
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::driver::processes::{Gone, Stopped};

/// Why a request got no usable reply.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request was not sent, failed or timed out, or its connection was lost.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The calling process has exited.
    #[error("the calling process has exited; the request may still have been executed")]
    Ended,
    /// The calling node has stopped.
    #[error(
        "the node has stopped; start it again to use it. Earlier requests may have been \
         executed anyway"
    )]
    Stopped,
    /// The reply has already been returned once.
    #[error("the reply was already returned; keep the first result")]
    Taken,
    /// The request cannot be serialized.
    #[error("the request cannot be sent: {}", NotWritten(.0))]
    Encode(postcard::Error),
    /// The reply does not decode as the expected type.
    #[error("the answer does not decode: {}", partisan_proto::types::NotRead(.0))]
    Decode(postcard::Error),
    /// The name of the function or process is not valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The server rejected the call because it has a different version of the typed interface. The
    /// text names the method or the argument.
    #[error("the server refused the call: {0}; try again when it runs the caller's version")]
    Incompatible(String),
    /// The method of a typed interface ran, but its return value is incompatible with the caller's
    /// version of the interface.
    #[error("the answer is of another type: {0}")]
    IncompatibleReply(String),
}

impl From<Gone> for RequestError {
    fn from(gone: Gone) -> Self {
        match gone {
            Gone::Ended(_) => Self::Ended,
            Gone::Stopped => Self::Stopped,
        }
    }
}

impl From<Stopped> for RequestError {
    fn from(Stopped: Stopped) -> Self {
        Self::Stopped
    }
}

impl RequestError {
    /// The failure that the server's node reports, if there is one.
    #[must_use]
    pub const fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Call(CallError::Failed(failure)) => Some(failure),
            _ => None,
        }
    }

    /// The error that a function returned, if it returned one and it is an `E`. An integer literal needs its type
    /// here too: `Err(404)` is an `i32`, and no `u32`.
    #[must_use]
    pub fn thrown<E: DeserializeOwned>(&self) -> Option<E> {
        match self.failure()? {
            Failure::Thrown(bytes) => partisan_proto::types::read_whole(bytes.as_bytes()).ok(),
            _ => None,
        }
    }

    /// Whether the server may have executed the request. If not, it is safe to retry.
    #[must_use]
    pub const fn may_have_run(&self) -> bool {
        match self {
            Self::Call(error) => error.may_have_run(),
            Self::Encode(_) | Self::Name(_) | Self::Incompatible(_) => false,
            Self::Ended
            | Self::Stopped
            | Self::Taken
            | Self::Decode(_)
            | Self::IncompatibleReply(_) => true,
        }
    }

    /// The `error.type` attribute for the call's tracing span.
    pub(crate) fn class(&self) -> &'static str {
        match self {
            Self::Call(CallError::Timeout) => "timeout",
            Self::Call(CallError::Failed(Failure::Overloaded) | CallError::TooManyCalls { .. }) => {
                "overloaded"
            }
            Self::Call(CallError::Failed(failure))
                if *failure == Failure::NotUnderstood || failure.incompatibility().is_some() =>
            {
                "not_understood"
            }
            _ if self.may_have_run() => "failed",
            _ => "unavailable",
        }
    }

    /// Whether the call timed out.
    #[must_use]
    pub const fn is_timeout(&self) -> bool {
        matches!(self, Self::Call(CallError::Timeout))
    }
}
