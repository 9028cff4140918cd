//! The errors of starting a node and of using a running one.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use partisan_proto::internals::types::NotWritten;
use partisan_proto::types::{ConfigError, Host, NameError, SpecError};
use partisan_proto::{Address, CommandError};
use thiserror::Error;

use crate::types::discovery_error::DiscoveryError;
use crate::types::local_address::LocalAddress;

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
    #[error(
        "cannot listen at {address}: {error}; {}",
        advice_for(error, "use an address of this machine")
    )]
    Bind {
        /// The address.
        address: Address,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The node listens on all interfaces, and no address was found that it could advertise to
    /// other nodes. The message lists the addresses that the machine has when it is formatted.
    #[error(
        "{address} means every interface, which other nodes cannot dial, and the host part of the \
         node's name does not resolve, nor does this machine have exactly one address to choose; \
         set `advertise` to the address at which other nodes reach this one{}",
        candidates(&LocalAddress::all(), address)
    )]
    NothingToAdvertise {
        /// The address bound.
        address: Address,
    },
    /// The state directory or file cannot be used.
    #[error("the state in {} cannot be used: {error}; {}",
        path.display(), advice_for(error, "check the directory's permissions"))]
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
    /// A setting needs a cargo feature that this program was built without.
    #[error(
        "`{key}` needs the cargo feature `{feature}` of partisan-tokio; enable it in Cargo.toml"
    )]
    MissingFeature {
        /// The setting, such as `discovery.srv`.
        key: &'static str,
        /// The feature, such as `dns`.
        feature: &'static str,
    },
    /// The operating system's random number generator failed.
    #[error("the operating system gave no random numbers: {0}")]
    Random(getrandom::Error),
    /// The caller is not in a tokio runtime, or that runtime has no timers.
    ///
    /// Tokio reports missing timers only by a panic, which the node catches. The panic hook runs
    /// first, and with `panic = "abort"` the program ends instead.
    #[error("a node needs a tokio runtime with timers; build the runtime with `enable_all()`")]
    NoTimers,
    /// The operating system refused a thread, in which the node derives the keys of its secret.
    #[error(transparent)]
    NoThread(NoThread),
}

/// The operating system refused to start a thread.
///
/// Tokio reports this only by a panic, which the node catches. The panic hook runs first, and with
/// `panic = "abort"` the program ends instead.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("no thread can start: {reason}; raise the limit on threads")]
#[non_exhaustive]
pub struct NoThread {
    /// The message of tokio, with the error of the operating system.
    pub reason: String,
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
    #[error(
        "the name `{0}` is reserved for the library; choose one that does not begin with `partisan`"
    )]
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
    /// The operating system refused a thread, in which the node derives the keys of a new secret.
    #[error(transparent)]
    NoThread(NoThread),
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

/// Whether the process or the system has no file descriptor left.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    // `ERROR_TOO_MANY_OPEN_FILES` and `WSAEMFILE`, or `ENFILE` and `EMFILE`.
    let codes = if cfg!(windows) { [4, 10_024] } else { [23, 24] };
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Returns the `usual` advice for a failed operation, unless a lack of descriptors caused it.
pub(crate) fn advice_for(error: &io::Error, usual: &'static str) -> &'static str {
    if is_out_of_descriptors(error) {
        "no file descriptor is free, so raise the limit on open files (`ulimit -n`)"
    } else {
        usual
    }
}

/// Lists the addresses from which a user can choose one to advertise.
fn candidates(local: &[LocalAddress], bound: &Address) -> String {
    let is_ipv4_only = matches!(bound.host, Host::Ip(IpAddr::V4(_)));
    let routable = local.iter().filter(|it| it.is_routable() && (it.ip.is_ipv4() || !is_ipv4_only));
    match Vec::from_iter(routable.map(ToString::to_string)).join(", ") {
        list if list.is_empty() => list,
        list => format!(" (this machine has {list})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_candidates_to_advertise_are_listed_with_their_interfaces() {
        let bound = "0.0.0.0:1".parse().unwrap();
        let local = [("en0", "192.168.1.7"), ("en0", "fd00::1"), ("utun3", "10.8.0.2")].map(
            |(name, ip)| LocalAddress {
                interface: name.into(),
                index: None,
                ip: ip.parse().unwrap(),
            },
        );
        assert_eq!(
            candidates(&local, &bound),
            " (this machine has 192.168.1.7 on en0, 10.8.0.2 on utun3)"
        );
        assert_eq!(candidates(&local[1..2], &bound), "");
    }
}
