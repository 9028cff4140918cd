//! The errors of starting a node and of using a running one.

use std::io;
use std::path::PathBuf;

use partisan_proto::types::{ConfigError, NameError, NotWritten, SpecError};
use partisan_proto::{Address, CommandError};
use thiserror::Error;

use crate::types::discovery_error::DiscoveryError;

/// Why a node did not start. Nothing of the node is left running.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are not valid TOML, or they contain an unknown key or a bad value.
    #[error("the settings cannot be read: {0}")]
    Settings(Box<toml::de::Error>),
    /// The settings file cannot be read.
    #[error("the settings file {} cannot be read: {error}", path.display())]
    SettingsFile {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Neither the settings file nor the caller gives the node a name.
    #[error("the node has no name; write `name = \"...\"` at the top of {}", path.display())]
    NoName {
        /// The file.
        path: PathBuf,
    },
    /// Neither the environment nor the caller gives the node a name, and there is no settings file.
    #[error("the node has no name; set the environment variable PARTISAN_NAME")]
    Nameless,
    /// A path begins with `~` and the home directory is unknown.
    #[error("the home directory that {} begins with is unknown; write the path in full",
        path.display())]
    NoHome {
        /// The path.
        path: PathBuf,
    },
    /// A value is out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node's description of itself ([`NodeSpec`](partisan_proto::NodeSpec)) is not valid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// Another socket uses this address.
    #[error("{address} is in use; choose another port, or 0 for any free one")]
    AddressInUse {
        /// The address.
        address: Address,
    },
    /// The host name of a listen address does not resolve.
    #[error("the host of {address} does not resolve; write an IP address of this machine")]
    Unresolved {
        /// The address.
        address: Address,
    },
    /// The operating system refuses to listen at this address.
    #[error("cannot listen at {address}: {error}; use an address of this machine")]
    Bind {
        /// The address.
        address: Address,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The node listens on all interfaces, and no address was found that it could advertise to
    /// other nodes.
    #[error(
        "{address} means every interface, which other nodes cannot dial, and the host part of the \
         node's name does not resolve, nor does this machine have exactly one address to choose; \
         set `advertise` to the address at which other nodes reach this one"
    )]
    NothingToAdvertise {
        /// The address bound.
        address: Address,
    },
    /// The state directory or file cannot be used.
    #[error("the state in {} cannot be used: {error}; check the directory's permissions",
        path.display())]
    State {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A node of this name is running and keeps its state in this directory.
    #[error(
        "this node runs already{}: it has locked {}; stop it first, or give this one another name \
         or state directory",
        process.map(|id| format!(" as process {id}")).unwrap_or_default(),
        path.display()
    )]
    StateInUse {
        /// The locked file.
        path: PathBuf,
        /// The identifier of the process that runs it, where that is known.
        process: Option<u32>,
    },
    /// The encryption and certificate settings are inconsistent.
    #[error("{missing}")]
    IncompleteTls {
        /// Which setting is missing, and how to fix that.
        missing: &'static str,
    },
    /// A file with a certificate or a key cannot be used.
    #[error("{} cannot be used for TLS: {error}", path.display())]
    TlsFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        error: io::Error,
    },
    /// The node could not generate a TLS key.
    #[error("no key for TLS could be made: {error}")]
    NoTlsKey {
        /// The error of the library.
        error: String,
    },
    /// Keys could not be derived from the shared secret, because the runtime is shutting down.
    #[error("the keys of the secret could not be derived; start the node in a running runtime")]
    NoSecretKeys,
    /// The discovery settings contain an invalid name.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The operating system's random number generator failed.
    #[error("the operating system gave no random numbers: {0}")]
    Random(getrandom::Error),
}

/// Why a command to a running node failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node refused the command.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The new settings are out of range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node started without a shared secret, so it cannot change it.
    #[error("the node started without a secret; start it again with one")]
    NoSecret,
    /// The node has stopped.
    #[error("the node has stopped; start it again to use it")]
    Stopped,
    /// The text is not a valid name for a destination.
    #[error("a destination needs a name of 1 to 255 bytes")]
    BadDestination,
    /// This name is already registered, for example for a mailbox or a function.
    #[error("`{0}` is registered already; remove it first or choose another name")]
    Registered(String),
    /// The text is not a valid name for a function or a process.
    #[error(transparent)]
    BadName(NameError),
    /// The name is one of those reserved for the node itself
    /// ([`ProcessName::RESERVED`](partisan_proto::ProcessName::RESERVED)).
    #[error("names that begin with `partisan.` are reserved; choose a name other than `{0}`")]
    ReservedName(String),
    /// No label for causal delivery with this name is configured.
    #[error("label `{0}` is not configured here; add it to `delivery.labels`, on every node")]
    UnknownLabel(String),
    /// No broadcast handler with this name is configured.
    #[error("handler `{0}` is not configured here; add it to `broadcast.handlers`")]
    UnknownHandler(String),
    /// This broadcast handler is not configured to use a store of the application.
    #[error("handler `{0}` has no application store; configure it with store = \"application\"")]
    NotAStore(String),
    /// The application stores the broadcasts of this handler, so processes cannot subscribe to it.
    #[error("the broadcasts of handler `{0}` go to the application's store; read them there")]
    Stored(String),
    /// The inbox has been taken already.
    #[error("the inbox is taken already; share its messages or drop the other one first")]
    InboxTaken,
    /// The condition did not become true within the deadline.
    #[error("the condition did not become true within the deadline")]
    Deadline,
}

/// Why a message was not queued.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no route to the receiver, the message is too long, or the queue is full
    /// ([`CommandError::QueueFull`]; only with `try_send`).
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The node has stopped.
    #[error("the node has stopped; start it again to use it")]
    Stopped,
    /// The message cannot be serialized.
    #[error("the message cannot be sent: {}", NotWritten(.0))]
    Encode(postcard::Error),
    /// No broadcast handler with this name is configured.
    #[error("handler `{0}` is not configured here; add it to `broadcast.handlers`")]
    UnknownHandler(String),
    /// The message is to be sent at a time beyond the range of the node's clock, centuries ahead.
    #[error(
        "the time to send the message is centuries ahead, beyond the range of the node's clock; \
         choose an earlier one"
    )]
    TooFar,
}

impl SendError {
    /// Whether the queue was full. The message may then be sent again later.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        matches!(self, Self::Command(CommandError::QueueFull(_)))
    }
}
