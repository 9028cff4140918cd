//! Why a call to a key has no answer.

use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

use super::{MAX_KEY, MAX_WAITING};
use crate::types::{CallError, ExitReason, Failure, NodeId};

/// Why a call to a key has no answer. [`KeyedError::may_have_run`] says whether it is safe to repeat the call.
// The encoding is a part of the wire format: append variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum KeyedError {
    /// The key is longer than [`MAX_KEY`].
    #[error("a key has at most {MAX_KEY} bytes; use a shorter one, or its hash")]
    KeyTooLong,
    /// Too many requests of this node wait.
    #[error("too many requests wait ({MAX_WAITING}, or their bytes); wait for some of them")]
    TooManyWaiting,
    /// The node of the key runs as many servers as it may.
    #[error("the node of this key is full; add nodes, or raise `KeyedOptions::max_servers`")]
    TooManyServers,
    /// Until the timeout no host could get the lease or the fencing number of the shard.
    #[error(
        "no majority: more than half of the voters must be connected, have run for the length of a \
         lease, and have fencing numbers"
    )]
    NoMajority,
    /// Until the timeout no connected node ran servers of this kind.
    #[error(
        "no connected node runs servers of this kind; start one, or check the name of the kind"
    )]
    NoHost,
    /// Until the timeout the shard was moving, or the server was starting or stopping.
    #[error("the server did not run in time, because it moves or starts; try again")]
    NotRunning,
    /// This voter has other [`LeaseOptions`](crate::processes::leases::LeaseOptions) than the host.
    #[error("{0:?} has other voters or another length; give all nodes the same `LeaseOptions`")]
    OtherOptions(NodeId),
    /// The server ended during its start, for this reason.
    #[error("the server failed to start: {0}")]
    Start(ExitReason),
    /// The request cannot be serialized, or is too long.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The server did not take the request, or ended before it answered.
    #[error("{0}")]
    Failed(Failure),
    /// The request was sent, and no answer arrived in time.
    #[error("no answer within the timeout; the server may still have processed the request")]
    Timeout,
    /// The request was sent, and its connection was lost.
    #[error("the connection was lost; the server may still have processed the request")]
    NoConnection,
    /// The calling node or its router has stopped.
    #[error("this node or its router has stopped; the server may still have processed the request")]
    Stopped,
    /// The answer has another type.
    #[error("the answer is of another type: {0}")]
    Decode(String),
}

impl KeyedError {
    /// Whether the server may have carried out the request. If not, it never will.
    #[must_use]
    pub const fn may_have_run(&self) -> bool {
        match self {
            Self::Failed(failure) => !matches!(failure, Failure::Overloaded),
            Self::Timeout | Self::NoConnection | Self::Stopped | Self::Decode(_) => true,
            Self::KeyTooLong
            | Self::TooManyWaiting
            | Self::TooManyServers
            | Self::NoMajority
            | Self::NoHost
            | Self::NotRunning
            | Self::OtherOptions(_)
            | Self::Start(_)
            | Self::NotSent(_) => false,
        }
    }

    /// Returns the error for a call to a router that failed.
    #[must_use]
    pub fn of_router(error: CallError) -> Self {
        match error {
            CallError::Failed(Failure::Overloaded) => Self::TooManyWaiting,
            CallError::Failed(Failure::NoProcess | Failure::Exited(_)) => Self::Stopped,
            error => Self::of_server(error),
        }
    }

    pub(super) fn of_server(error: CallError) -> Self {
        match error {
            CallError::Failed(failure) => Self::Failed(failure),
            CallError::Timeout => Self::Timeout,
            CallError::NoConnection => Self::NoConnection,
            CallError::TooManyCalls { .. } => Self::TooManyWaiting,
            CallError::NotSent(error) => Self::NotSent(error.to_string()),
            CallError::CallingItself => Self::NotSent(error.to_string()),
        }
    }
}
