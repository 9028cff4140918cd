//! Errors from starting or stopping a server.

use partisan_proto::processes::behaviour::supervisor::ChildError;
use partisan_proto::types::{CallError, Failure};
use partisan_proto::{ExitReason, ProcessId};
use thiserror::Error;

use crate::api::calls::RequestError;
use crate::types::error::NodeError;

/// Why a server did not start. Nothing of the server is left running.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ServerStartError {
    /// A local process is already registered under this name.
    #[error(
        "{0:?} is already registered under this name; use that process, or choose another name"
    )]
    AlreadyStarted(ProcessId),
    /// The server's `init` decided not to start it.
    #[error("its `init` decided not to start it")]
    Ignored,
    /// The server's `init` returned an error or panicked, or the process was killed during `init`.
    #[error("it exited during its `init`: {0}")]
    Init(ExitReason),
    /// The server's `init` timed out, and the process was killed.
    #[error("its `init` took too long, and it was killed; allow more time, or do less in `init`")]
    Timeout,
    /// The node refused to spawn the process.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The start request could not be sent, or its reply was lost.
    #[error(transparent)]
    Request(RequestError),
    /// A supervisor did not start its child.
    #[error(transparent)]
    Child(ChildError),
}

/// Why a server did not stop, or exited with a reason other than the requested one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StopError {
    /// There is no such process (`noproc`).
    #[error("there is no such process")]
    NoProcess,
    /// The server exited with a different reason.
    #[error("it exited for another reason: {0}")]
    Ended(ExitReason),
    /// The server did not exit before the timeout. It may still exit later.
    #[error("it did not exit in time; wait, or kill it with an exit signal")]
    Timeout,
    /// The stop request could not be sent, or its reply was lost.
    #[error(transparent)]
    Request(RequestError),
}

impl From<RequestError> for ServerStartError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Call(CallError::Timeout) => Self::Timeout,
            RequestError::Call(CallError::Failed(Failure::Exited(reason))) => Self::Init(reason),
            // The process was killed before it got the request.
            RequestError::Call(CallError::Failed(Failure::NoProcess)) => {
                Self::Init(ExitReason::Killed)
            }
            error => Self::Request(error),
        }
    }
}

impl From<RequestError> for StopError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Call(CallError::Timeout) => Self::Timeout,
            RequestError::Call(CallError::Failed(Failure::NoProcess)) => Self::NoProcess,
            RequestError::Call(CallError::Failed(Failure::Exited(reason))) => Self::Ended(reason),
            error => Self::Request(error),
        }
    }
}
