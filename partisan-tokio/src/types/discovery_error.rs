//! The errors of discovery.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use partisan_proto::types::AddressError;
use thiserror::Error;

/// Why a provider has found no nodes.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DiscoveryError {
    /// The file cannot be read.
    #[error("{} cannot be read: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system, or what is wrong with the text.
        error: io::Error,
    },
    /// A line of the file is not an address.
    #[error(
        "{}, line {line}: {text:?} is not a valid address: {error}; write one on each line, as in \
         10.0.0.1:9000",
        path.display()
    )]
    Line {
        /// The file.
        path: PathBuf,
        /// The number of the line. The first one is 1.
        line: usize,
        /// The line, shortened if it is long.
        text: String,
        /// What is wrong with it.
        error: AddressError,
    },
    /// The name cannot be looked up.
    #[error("{name} cannot be looked up: {reason}")]
    Lookup {
        /// The name.
        name: String,
        /// What the resolvers answered.
        reason: String,
    },
    /// The text is not a host name with a port.
    #[error("`{0}` is no host name with a port; write them as in store.example:9000")]
    BadName(String),
    /// The text is not the name of a service.
    #[error("`{0}` is no service name; write one such as _partisan._tcp.store.example")]
    BadService(String),
    /// The provider returned no address that can be dialed.
    #[error("no address was found")]
    Empty,
    /// The provider timed out after 30 s.
    #[error("there was no answer within 30 s")]
    Slow,
    /// The provider panicked.
    #[error("the provider panicked")]
    Panicked,
    /// An error from a custom provider.
    #[error("{0}")]
    Other(Box<dyn Error + Send + Sync>),
}

/// Lets a custom provider use `?` when it parses addresses.
impl From<AddressError> for DiscoveryError {
    fn from(error: AddressError) -> Self {
        Self::Other(error.into())
    }
}

impl From<Box<dyn Error + Send + Sync>> for DiscoveryError {
    fn from(error: Box<dyn Error + Send + Sync>) -> Self {
        Self::Other(error)
    }
}

impl From<io::Error> for DiscoveryError {
    fn from(error: io::Error) -> Self {
        Self::Other(error.into())
    }
}
