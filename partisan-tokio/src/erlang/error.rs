//! The errors of starting a node and of using a running one.

use std::io;
use std::net::SocketAddr;

use partisan_proto::erlang::term::ConvertError;
use partisan_proto::erlang::{CommandError, SpecError};
use thiserror::Error;

use crate::types::error::advice_for;

/// Why a node did not start. Nothing of it is left running.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The name, addresses or channels are invalid for an Erlang cluster.
    #[error("{0}")]
    Spec(#[from] SpecError),
    /// The listener could not be bound to this address.
    #[error(
        "cannot listen at {address}: {error}; {}",
        advice_for(error, "use a free port and an address of this machine")
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The files for TLS cannot be used.
    #[error(transparent)]
    Tls(Box<crate::StartError>),
    /// The native node already shares its port with another Erlang node.
    #[error("the native node shares its port with another Erlang node; stop that one first")]
    PortShared,
    /// The native node has stopped.
    #[error("the native node has stopped and accepts no connections; start it again")]
    NativeStopped,
    /// The operating system's random number generator failed.
    #[error("the operating system gave no random numbers: {0}")]
    Random(getrandom::Error),
    /// The caller is not in a tokio runtime, or that runtime has no timers.
    ///
    /// Tokio reports missing timers only by a panic, which the node catches. The panic hook runs
    /// first, and with `panic = "abort"` the program ends instead.
    #[error("a node needs a tokio runtime with timers; build the runtime with `enable_all()`")]
    NoTimers,
}

/// Why a command to a running node failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node rejected the command, or the request got no reply.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A value could not be converted to or from a term.
    #[error("the message does not fit its type: {0}")]
    Convert(#[from] ConvertError),
    /// The node has stopped.
    #[error("the node has stopped; start it again to use it")]
    Stopped,
    /// The condition was not met before the deadline.
    #[error("the deadline has passed")]
    Deadline,
}
