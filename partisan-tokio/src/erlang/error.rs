//! The errors of starting a node and of using a running one.

use std::io;
use std::net::SocketAddr;

use partisan_proto::Address;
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
    /// Other machines can reach the node, and its peers need not authenticate.
    #[error(
        "anybody who reaches {address} could join this Erlang cluster and call its servers; require keys or a \
         CA, or set `insecure` if only trusted programs reach that address"
    )]
    Open {
        /// An address beyond loopback, at which the node listens or which it advertises.
        address: Address,
    },
    /// The opt-out is set although the node authenticates its peers.
    #[error(
        "`insecure` is set beside keys or a CA; remove it, so that the node cannot start without them"
    )]
    InsecureBesideKeys,
    /// Every user of the machine can access the TLS key.
    #[error("{0}, or set `allow_open_secret_files`")]
    OpenKeyFile(String),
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
