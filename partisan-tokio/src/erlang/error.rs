//! The errors of starting a node and of using a running one.

use std::io;
use std::net::SocketAddr;

use partisan_proto::erlang::term::ConvertError;
use partisan_proto::erlang::{CommandError, SpecError};
use thiserror::Error;

/// Why a node did not start. Nothing of it is left running.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The name, the addresses or the channels are not fit for an Erlang cluster.
    #[error("{0}")]
    Spec(#[from] SpecError),
    /// The operating system refuses to listen at this address.
    #[error("cannot listen at {address}: {error}; use a free port and an address of this machine")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The files for TLS cannot be used.
    #[error(transparent)]
    Tls(Box<crate::StartError>),
    /// The native node shares its port with another Erlang node.
    #[error("the native node shares its port with another Erlang node; stop that one first")]
    PortShared,
    /// The native node has stopped.
    #[error("the native node has stopped and accepts no connections; start it again")]
    NativeStopped,
    /// The operating system gave no random numbers.
    #[error("the operating system gave no random numbers: {0}")]
    Random(getrandom::Error),
}

/// Why a command to a running node failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node refused the command, or there was no answer.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A value cannot become a term, or a term is of another type than the expected one.
    #[error("the message does not fit its type: {0}")]
    Convert(#[from] ConvertError),
    /// The node has stopped.
    #[error("the node has stopped; start it again to use it")]
    Stopped,
    /// The condition did not come true in time.
    #[error("the deadline has passed")]
    Deadline,
}
