//! The errors of calls to keyed servers.

use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

use super::{MAX_KEY, MAX_WAITING};
use crate::types::{CallError, CommandError, ExitReason, Failure, NodeId, ReasonBytes};

/// The reason with which a server refuses a request that does not decode. [`Failure::NotUnderstood`] would not
/// prove that the request did not run, because it is also sent when a reply does not serialize.
const UNDECODABLE: &[u8] = b"the keyed server cannot decode the request";

/// Why a call to a key failed. [`KeyedError::may_have_run`] says whether it is safe to repeat the call.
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
    /// The host of the key has reached its limit of servers.
    #[error("the node of this key is full; add nodes, or raise `KeyedOptions::max_servers`")]
    TooManyServers,
    /// The call timed out because no host could get the lease or the fencing token of the shard.
    #[error(
        "no majority: more than half of the voters must be connected, have run for the length of a \
         lease, and have fencing tokens; voters that are not neighbors need `on_demand.enabled`"
    )]
    NoMajority,
    /// The call timed out because no connected node ran servers of this kind.
    #[error(
        "no connected node runs servers of this kind; start one, check the name of the kind, or set \
         `on_demand.enabled` to reach hosts that are not neighbors"
    )]
    NoHost,
    /// The call timed out while the shard of the key was moving, or the timeout was too short to find it.
    #[error(
        "the server was not found in time: its shard moves, or the timeout is short; try again"
    )]
    NotRunning,
    /// The host of the key and this node differ in their [`LeaseOptions`](crate::processes::leases::LeaseOptions).
    /// Either may be the wrong one.
    #[error(
        "the host of this key and {0:?} differ in their voters or in the length of a lease; give all \
         nodes the same `LeaseOptions`"
    )]
    OtherOptions(NodeId),
    /// The server ended during its start, for this reason. Or the call timed out while the servers of
    /// its key kept crashing before their first request.
    #[error("the server failed to start: {0}")]
    Start(ExitReason),
    /// The request cannot be serialized, is too long or lacks its channel, or the calling node stopped before it
    /// sent the request.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The server did not take the request, or ended before it answered. [`Failure::NotUnderstood`] says that it
    /// could not decode the request.
    #[error("{0}")]
    Failed(Failure),
    /// The request was sent, and no answer arrived in time.
    #[error("no reply within the timeout; the server may still have processed the request")]
    Timeout,
    /// The request was sent, and its connection was lost.
    #[error("the connection was lost; the server may still have processed the request")]
    NoConnection,
    /// The calling node or its router stopped during the call.
    #[error("this node or its router has stopped; the server may still have processed the request")]
    Stopped,
    /// The reply does not decode as the expected type.
    #[error("the answer is of another type: {0}")]
    Decode(String),
    /// The call timed out because this host of the key was not connected, or did not answer for
    /// two seconds. A call also fails so, at once, if the detour around a stalled lane is full.
    #[error(
        "{0:?} hosts this key, and is not connected or does not answer; if it has crashed, the key \
         is back after the length of a lease"
    )]
    Unreachable(NodeId),
    /// The call timed out while the server was starting.
    #[error("the server was still starting; try again, or wait longer")]
    Starting,
    /// The call timed out while the server was finishing its work, before a stop or a move.
    #[error("the server was still finishing its work before it stops; try again, or wait longer")]
    Stopping,
    /// The reply does not serialize.
    #[error("the reply is nested too deeply or does not serialize")]
    Serialization,
    /// The host has another version of a typed interface, and has refused the call. The text names the
    /// method or the argument.
    #[error("the host refused the call: {0}; try again when it runs the caller's version")]
    Incompatible(String),
}

impl KeyedError {
    /// Whether the server may have carried out the request. If not, it never will.
    #[must_use]
    pub const fn may_have_run(&self) -> bool {
        match self {
            Self::Failed(failure) => {
                !matches!(failure, Failure::Overloaded | Failure::NotUnderstood)
            }
            Self::Timeout
            | Self::NoConnection
            | Self::Stopped
            | Self::Decode(_)
            | Self::Serialization => true,
            Self::KeyTooLong
            | Self::TooManyWaiting
            | Self::TooManyServers
            | Self::NoMajority
            | Self::NoHost
            | Self::NotRunning
            | Self::OtherOptions(_)
            | Self::Start(_)
            | Self::NotSent(_)
            | Self::Incompatible(_)
            | Self::Unreachable(_)
            | Self::Starting
            | Self::Stopping => false,
        }
    }

    /// Returns the error for a call to a router that failed.
    #[must_use]
    pub fn of_router(error: CallError) -> Self {
        match error {
            CallError::Failed(Failure::Overloaded) => Self::TooManyWaiting,
            CallError::Failed(Failure::NoProcess) => Self::stopped_before(),
            CallError::Failed(Failure::NotUnderstood) => Self::Failed(Failure::NotUnderstood),
            CallError::Failed(Failure::Exited(_)) => Self::Stopped,
            error => Self::of_server(error),
        }
    }

    /// The error for a request that has not left its node, because the node or its router has stopped.
    pub(super) fn stopped_before() -> Self {
        Self::NotSent("this node or its router has stopped".into())
    }

    /// Converts the error of a direct call to a server.
    pub(super) fn of_server(error: CallError) -> Self {
        match error {
            CallError::Failed(Failure::Thrown(bytes)) if bytes.as_bytes() == UNDECODABLE => {
                Self::Failed(Failure::NotUnderstood)
            }
            CallError::Failed(Failure::NotUnderstood) => Self::Serialization,
            CallError::Failed(failure) => match failure.incompatibility() {
                Some(reason) => Self::Incompatible(reason.into()),
                None => Self::Failed(failure),
            },
            CallError::Timeout => Self::Timeout,
            CallError::NoConnection => Self::NoConnection,
            CallError::TooManyCalls { .. } => Self::TooManyWaiting,
            CallError::NotSent(error) => Self::NotSent(error.to_string()),
            CallError::CallingItself => Self::NotSent(error.to_string()),
        }
    }
}

/// Whether a request that was not sent would fail in the same way again, because of its size or its channel.
pub(super) const fn is_permanent(error: &CommandError) -> bool {
    use CommandError::{NoSuchChannel, PayloadTooLarge, ReservedChannel, UnknownChannel};
    matches!(error, PayloadTooLarge { .. } | UnknownChannel(_) | ReservedChannel | NoSuchChannel(_))
}

/// The answer of a server to a request that does not decode.
pub(super) fn undecodable() -> Failure {
    ReasonBytes::new(UNDECODABLE).map_or(Failure::NotUnderstood, Failure::Thrown)
}
