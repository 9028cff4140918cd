//! The error types, grouped by cause.
//!
//! - Invalid input at startup: [`ConfigError`], [`NameError`], [`AddressError`] and [`SpecError`].
//!   The node does not start.
//! - A command that cannot be executed: [`CommandError`]. The node replies to the command's ticket
//!   with the error.
//! - Malformed bytes: [`DecodeError`]. The driver closes that connection.
//! - A protocol violation or a rejected handshake: [`Misbehaviour`] and [`Refusal`]. The node
//!   closes that connection, counts the error and reports it.
//! - Network failures: [`OpenError`] and [`CloseReason`]. The node redials, as configured.
//!
//! The core does not panic, whatever a peer or a caller does. A panic of the core is a bug in this
//! crate.

mod call;
mod command;
mod decode;
mod reach;
mod tls;

pub use call::{CallError, Failure};
pub use command::{CommandError, JoinError};
pub use decode::DecodeError;
pub use reach::ReachError;
pub use tls::TlsError;

use alloc::string::String;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::types::{Address, ChannelName, HandlerName, Incarnation, LabelName, NodeName, Tag};

/// Why a text is not a valid name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NameError {
    /// The text is empty.
    #[error("the name is empty; give it at least one character")]
    Empty,
    /// The text is too long.
    #[error("the name has {bytes} bytes; the limit is {limit}")]
    TooLong {
        /// The length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The text is one of the wildcards `_` and `*`.
    #[error("`_` and `*` are wildcards; choose another name")]
    Reserved,
    /// The text contains white space or a control character.
    #[error("the name contains white space or a control character; remove it")]
    BadCharacter,
}

/// Why a text is not a valid address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The `:port` is missing.
    #[error("the port is missing; write host:port")]
    NoPort,
    /// The port is not a number from 0 to 65535.
    #[error("the port is not a number from 0 to 65535")]
    BadPort,
    /// An IPv6 address without brackets.
    #[error("an IPv6 address needs brackets; write [::1]:9000")]
    UnbracketedV6,
    /// The host is neither an IP address nor a host name.
    #[error("the host is neither an IP address nor a host name")]
    BadHost,
    /// There is only a port.
    #[error("the host is missing; write host:port, such as 127.0.0.1:9000")]
    NoHost,
}

/// Why a [`NodeSpec`](crate::NodeSpec) is not valid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SpecError {
    /// The node has more addresses than its peers store.
    #[error("more than {limit} addresses; advertise fewer")]
    TooManyAddresses {
        /// The maximum number of addresses.
        limit: usize,
    },
    /// The node has more tags than its peers store.
    #[error("more than {limit} tags; remove some")]
    TooManyTags {
        /// The maximum number of tags.
        limit: usize,
    },
    /// Peers cannot dial an advertised address: `0.0.0.0`, `::`, port 0 or an address with a zone.
    #[error("nobody can dial {address}; advertise a host and port that peers can reach")]
    NotDialable {
        /// The address.
        address: Address,
    },
    /// A channel occurs twice, has no lanes or too many, or there are too many channels. Only the
    /// spec of a peer can have this error.
    #[error("the spec has a duplicate channel, too many channels, or an invalid parallelism")]
    BadChannels,
}

/// Why a configuration is not valid. Each error names the setting and says what to do.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A duration that must be positive is zero.
    #[error("{key} is zero; set a positive duration")]
    Zero {
        /// The setting.
        key: &'static str,
    },
    /// A value is out of range.
    #[error("{key} is {given}; choose from {least} to {most}")]
    Range {
        /// The setting.
        key: &'static str,
        /// The value.
        given: u64,
        /// The minimum value.
        least: u64,
        /// The maximum value.
        most: u64,
    },
    /// Two settings contradict each other: one must not exceed the other.
    #[error("{smaller} is greater than {greater}; lower the first or raise the second")]
    Order {
        /// The setting that must be the smaller one.
        smaller: &'static str,
        /// The setting that must be the greater one.
        greater: &'static str,
    },
    /// A channel has no lanes or too many.
    #[error("channel `{channel}` has parallelism {given}; choose from 1 to {most}")]
    Parallelism {
        /// The channel.
        channel: ChannelName,
        /// Its parallelism.
        given: u8,
        /// The maximum parallelism.
        most: usize,
    },
    /// The membership channel has more than one lane. It is one ordered stream.
    #[error(
        "channel `membership` has parallelism {given}; it is one ordered stream and has exactly 1"
    )]
    MembershipLanes {
        /// Its parallelism.
        given: u8,
    },
    /// The membership channel has an option. It carries no application messages, so it accepts
    /// none.
    #[error("channel `membership` accepts no option `{option}`; remove it or use another channel")]
    MembershipOption {
        /// The name of the option.
        option: &'static str,
    },
    /// Two channels have the same name.
    #[error("channel `{channel}` is configured twice; remove one")]
    ChannelTwice {
        /// The channel.
        channel: ChannelName,
    },
    /// There are too many channels.
    #[error("more than {most} channels, including `membership` and `default`; remove some")]
    TooManyChannels {
        /// The maximum number of channels.
        most: usize,
    },
    /// The shared secret is so short that an attacker could guess it.
    #[error("secret has fewer than {least} bytes; use a longer, random one")]
    SecretTooShort {
        /// The minimum length in bytes.
        least: usize,
    },
    /// A previous secret is set without a current one.
    #[error("`previous_secret` is set without `secret`; set the new secret as `secret`")]
    NoPresentSecret,
    /// The channels in the node's spec differ from the configured ones.
    #[error("the channels in the node's spec differ from `config.channels`; build it from those")]
    ForeignChannels,
    /// The node has neither the tag of servers nor the tag of clients, or it has both.
    #[error("the node's tags give it no role; give it exactly one of `{server}` and `{client}`")]
    NoRole {
        /// The tag of servers.
        server: Tag,
        /// The tag of clients.
        client: Tag,
    },
    /// Servers and clients have the same tag.
    #[error("servers and clients have the same tag `{tag}`; choose two different tags")]
    SameTag {
        /// The tag.
        tag: Tag,
    },
    /// A label of causal delivery is listed twice.
    #[error("label `{label}` is in `delivery.labels` twice; remove one")]
    LabelTwice {
        /// The label.
        label: LabelName,
    },
    /// A configured peer is listed twice.
    #[error("peer `{name}` is listed twice; remove one")]
    PeerTwice {
        /// Its name.
        name: NodeName,
    },
    /// The spec of a configured peer is not valid.
    #[error("peer `{name}` is not valid: {error}")]
    BadPeer {
        /// Its name.
        name: NodeName,
        /// What is wrong with its spec.
        error: SpecError,
    },
    /// A broadcast handler uses a channel that is not configured, or the membership channel.
    #[error("handler `{handler}` sends on channel `{channel}`; use `default` or a configured one")]
    HandlerChannel {
        /// The handler.
        handler: HandlerName,
        /// The channel.
        channel: ChannelName,
    },
    /// There are too many broadcast handlers.
    #[error("more than {most} broadcast handlers; remove some")]
    TooManyHandlers {
        /// The maximum number of handlers.
        most: usize,
    },
    /// The incarnation is 0, which stands for "none".
    #[error("the incarnation is 0, which means none; use 1 or more, such as the time in ms")]
    NoIncarnation,
    /// The configuration selects a custom manager, and the node is started without one.
    #[error("the manager is `Custom`, but none is given; start the node with your manager")]
    NoManager,
    /// The stored membership cannot be used.
    #[error("the stored membership cannot be used: {0}")]
    Snapshot(#[from] SnapshotError),
    /// A secret is an unexpanded reference, or the example of a settings template.
    #[error(
        "{key} is a placeholder or an example, which anybody can guess; give all nodes the output of `partisan secret`"
    )]
    KnownSecret {
        /// The setting.
        key: &'static str,
    },
    /// Other machines can reach the node, and its peers need not authenticate.
    #[error(
        "anybody who reaches {address} could join this cluster and control its nodes; give all nodes the \
         output of `partisan secret`, or set `insecure` if only trusted programs reach that address"
    )]
    Open {
        /// An address beyond loopback, at which the node listens or which it advertises.
        address: Address,
    },
    /// The opt-out is set although the node authenticates its peers.
    #[error(
        "`insecure` is set beside a secret or a CA; remove it, so that the node cannot start without them"
    )]
    InsecureBesideSecret,
}

/// Why a stored membership cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The bytes are not a snapshot, or are truncated.
    #[error("it is not a membership snapshot, or it is truncated")]
    NotASnapshot,
    /// The snapshot has another format version.
    #[error("its format version is {found}; this program reads version {known}")]
    Version {
        /// The version found.
        found: u16,
        /// The version this program reads.
        known: u16,
    },
    /// The checksum does not match: the bytes changed after they were written.
    #[error("its checksum does not match: the bytes were changed or lost")]
    Checksum,
    /// The checksum matches, but the content does not decode.
    #[error("its content cannot be decoded")]
    Content,
    /// Another membership manager wrote the snapshot.
    #[error("it was written by the manager `{found}`")]
    OtherManager {
        /// The name of that manager.
        found: String,
    },
    /// The snapshot belongs to another node.
    #[error("it belongs to node `{found}`")]
    OtherNode {
        /// The name of that node.
        found: String,
    },
}

/// Why a dial failed. The driver reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum OpenError {
    /// Nothing listens at the address.
    #[error("connection refused: nothing listens at the address")]
    Refused,
    /// The dial timed out.
    #[error("no response within the dial timeout")]
    TimedOut,
    /// There is no route to the host, or the network is down.
    #[error("the host cannot be reached")]
    Unreachable,
    /// The host name did not resolve.
    #[error("the host name does not resolve")]
    Unresolved,
    /// The node has no address to dial.
    #[error("no address of the node is known")]
    NoAddress,
    /// The operating system refused, for example for lack of file descriptors or of a permission.
    #[error("the operating system refused to open a connection")]
    System,
}

/// Why one of the two nodes refused a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Refusal {
    /// The nodes have no protocol version in common, or one of them runs a release before 0.2.1.
    #[error(
        "the other node's release is too old or too new for this one; if any node runs a release \
         before 0.2.1, upgrade the whole cluster to 0.2.1 first"
    )]
    Version,
    /// The nodes belong to different clusters.
    #[error(
        "the peer belongs to another cluster; correct the address, or `cluster` if both nodes are \
         meant to be in one"
    )]
    Cluster,
    /// The secret is missing on one side, or the two secrets differ.
    #[error(
        "the shared secret does not match; if the peer belongs to another environment, correct the \
         address and give each environment its own `cluster` name; otherwise correct `secret`"
    )]
    Secret,
    /// A different node than the expected one listens at the dialed address.
    #[error("a different node than the expected one listens at that address")]
    UnexpectedPeer,
    /// The node dialed itself.
    #[error("the address leads back to the node itself")]
    SelfConnection,
    /// A newer incarnation of the same node is known.
    #[error("a newer incarnation of the node with that name is known ({0})")]
    StaleIncarnation(Incarnation),
    /// Another running node has the same name and incarnation.
    #[error("a node with the same name and incarnation is connected from elsewhere; rename one")]
    DuplicateName,
    /// Two different names have the same identifier.
    #[error("two node names have the same identifier; rename one")]
    IdentifierCollision,
    /// This incarnation was removed from the cluster.
    #[error("this incarnation was removed from the cluster (up to {0}); join again")]
    Removed(Incarnation),
    /// Both nodes dialed at the same time, and the other connection is kept.
    #[error("both nodes dialed at the same time; the other connection is kept")]
    SimultaneousDial,
    /// The nodes already have a session.
    #[error("the nodes are already connected")]
    AlreadyConnected,
    /// The connection belongs to no current session, for example because the session has ended.
    #[error("the lane belongs to no current session")]
    NoSession,
    /// The channel or the lane was not negotiated, for example because the peer does not have it.
    #[error("the channel or lane was not negotiated")]
    UnknownChannel,
    /// The peer has too many connections.
    #[error("the peer has too many connections; raise max_connections or max_pending there")]
    TooMany,
    /// The peer is leaving or stopping.
    #[error("the peer is stopping")]
    Stopping,
    /// The membership manager of the peer excludes this node.
    #[error("the peer's membership rules exclude this node")]
    NotWanted,
    /// The dialed node is not a member of the dialing node's cluster, because it left or was
    /// removed.
    #[error("the node left the cluster (as of incarnation {0}); it must join again")]
    NotMember(Incarnation),
    /// The cluster has reached the peer's limit on the number of members.
    #[error("the cluster is full; remove members that are gone, or raise `max_members` there")]
    ClusterFull,
    /// This version does not know the reason. Holds the code of the reason.
    #[error("refused for a reason unknown to this version (code {0})")]
    Other(u16),
    /// One of the nodes requires encryption, and the other one does not offer it.
    #[error(
        "one node requires encryption and the other offers none; give both the same secret or CA, and \
         check that neither has `tls.encryption` set to \"off\""
    )]
    Unencrypted,
}

/// How a peer violated the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum Misbehaviour {
    /// The peer sent something other than the next step of the handshake.
    #[error("sent something other than the next step of the handshake")]
    OutOfTurn,
    /// The peer sent a handshake message after the handshake.
    #[error("repeated the handshake on an open connection")]
    HandshakeTwice,
    /// The peer sent control messages on a lane for application messages.
    #[error("sent membership traffic on a channel other than `membership`")]
    WrongChannel,
    /// The peer's spec and its hello name different nodes.
    #[error("sent a spec and a hello that name different nodes")]
    WrongSpec,
    /// The peer sent a message of another membership manager.
    #[error("uses another membership manager; configure the same on both")]
    OtherManager,
    /// The peer exceeded a limit of the protocol.
    #[error("sent more than the protocol allows")]
    TooMuch,
}

/// Why a connection or session closed, or a dial failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
#[non_exhaustive]
pub enum CloseReason {
    /// The peer closed the connection, or its OS process exited.
    #[error("closed by the peer")]
    ClosedByPeer,
    /// A network error broke the connection.
    #[error("broken by the network")]
    Broken,
    /// The peer sent bytes that do not decode.
    #[error("undecodable bytes: {0}")]
    Malformed(#[from] DecodeError),
    /// The handshake took too long.
    #[error("the handshake was not finished in time")]
    HandshakeTimeout,
    /// One of the nodes refused the handshake.
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    /// The peer violated the protocol.
    #[error("the peer {0}")]
    Misbehaved(#[from] Misbehaviour),
    /// The peer did not respond to keep-alive pings.
    #[error("no answer to keep-alive pings")]
    PingTimeout,
    /// A newer connection to the peer, or to a newer incarnation of it, replaced this one.
    #[error("replaced by a newer connection")]
    Replaced,
    /// The connection's session has closed.
    #[error("its session ended")]
    SessionOver,
    /// The nodes already have another connection for the same purpose.
    #[error("not needed: the nodes are already connected")]
    Surplus,
    /// The peer left the cluster.
    #[error("the peer left the cluster")]
    Left,
    /// One of the two nodes was removed from the cluster.
    #[error("removed from the cluster")]
    Removed,
    /// One of the two nodes is stopping without leaving the cluster.
    #[error("the node is stopping")]
    Stopped,
    /// The application requested it.
    #[error("disconnected on request")]
    Requested,
    /// The node does not need the connection.
    #[error("not needed")]
    NotWanted,
    /// The queue of control messages is full, because the peer does not read them.
    #[error("the peer does not read its control messages")]
    Stalled,
    /// This node has too many connections.
    #[error("too many connections")]
    TooMany,
    /// The TLS handshake failed, or data was modified in transit.
    #[error("encryption failed: {0}")]
    Tls(#[from] TlsError),
}

impl CloseReason {
    /// The two nodes have different membership managers. Both sides use this reason.
    pub const OTHER_MANAGER: Self = Self::Misbehaved(Misbehaviour::OtherManager);

    /// Whether one of the two nodes closed the session intentionally. If so, the send queue is
    /// flushed before the connection closes.
    #[doc(alias = "is_graceful")]
    #[must_use]
    pub const fn is_on_purpose(self) -> bool {
        match self {
            Self::Left | Self::Removed | Self::Stopped | Self::Requested | Self::NotWanted => true,
            other => matches!(other, Self::OTHER_MANAGER),
        }
    }
}
