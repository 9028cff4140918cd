//! Why a command failed.

use thiserror::Error;

use super::{CloseReason, OpenError, ReachError, Refusal};
use crate::types::{ConnectionId, HandlerId, LabelId, NodeId, ProcessName, Serial};

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The contact of a join is the node itself.
    #[error("a node cannot join itself; name another node's address")]
    SelfJoin,
    /// The contact has no address to dial.
    #[error("the contact has no address; give at least one")]
    NoAddress,
    /// Too many joins are in progress.
    #[error("{limit} joins are in progress already; wait for one to complete, or cancel one")]
    TooManyJoins {
        /// The maximum number of concurrent joins.
        limit: usize,
    },
    /// `sync_join` did not finish within its deadline.
    #[error("not joined within the deadline; last failure: {}", LastFailure(.last))]
    JoinTimeout {
        /// The reason for which the last attempt failed.
        last: Option<JoinError>,
    },
    /// The join was aborted because the node left, was removed or stopped, or because its contact
    /// was removed.
    #[error("the join failed: {0}")]
    Join(#[from] JoinError),
    /// The node is neither a member nor connected.
    #[error(
        "node {0} is unknown here; join it, wait until it is a member, or set `on_demand.enabled` \
         to reach nodes that are not neighbors"
    )]
    UnknownNode(NodeId),
    /// There has been no session with the node yet.
    #[error("node {0} is not connected yet; wait for its up event")]
    NotYetConnected(NodeId),
    /// The session with the node has closed.
    #[error("node {0} is disconnected; this node dials it again while it is a member")]
    Disconnected(NodeId),
    /// The lane is being redialed, or a session on demand is being opened.
    #[error("the lane to node {0} for this ordering key is being opened; retry shortly")]
    LaneDown(NodeId),
    /// The channel is not configured on this node.
    #[error("channel number {0} is not configured; use one of the configuration's channels")]
    UnknownChannel(u8),
    /// The membership channel is reserved for control traffic.
    #[error("channel `membership` is reserved; send on `default` or another channel")]
    ReservedChannel,
    /// The peer does not have the channel, and `channel_fallback` is off.
    #[error("node {0} does not have this channel; configure it there or allow channel_fallback")]
    NoSuchChannel(NodeId),
    /// The message is longer than the peer accepts.
    #[error("the message needs a frame of {bytes} bytes; the peer accepts at most {most}")]
    PayloadTooLarge {
        /// The size of the frame, including its header, in bytes.
        bytes: usize,
        /// The maximum frame size that the peer accepts, in bytes.
        most: usize,
    },
    /// The send queue to the node is full.
    #[error("the queue to node {0} is full; wait for it to drain")]
    QueueFull(NodeId),
    /// The node is not connected, and no neighbor can relay the message.
    #[error("node {0} is not connected, and no neighbor can relay to it; join a cluster")]
    NoRelay(NodeId),
    /// An injected partition separates this node from the other.
    #[error("an injected partition separates this node from {0}; resolve it to send again")]
    Partitioned(NodeId),
    /// Too many injected partitions are active on this node.
    #[error("{limit} injected partitions are active here already; resolve one first")]
    TooManyPartitions {
        /// The maximum number of partitions.
        limit: usize,
    },
    /// The node is leaving or has stopped.
    #[error("the node is stopping; start it again to use it")]
    Stopping,
    /// The broadcast handler is not configured on this node.
    #[error("handler {0} is not configured here; add it to `broadcast.handlers`")]
    UnknownHandler(HandlerId),
    /// The broadcast is longer than its handler accepts.
    #[error(
        "the broadcast has {bytes} bytes; its handler accepts at most {most}: send less at a time, \
         or raise the handler's `max_payload`"
    )]
    BroadcastTooLarge {
        /// The length in bytes.
        bytes: usize,
        /// The maximum length that the handler accepts, in bytes.
        most: usize,
    },
    /// The key of a broadcast is too long.
    #[error("the key has {bytes} bytes; the limit is {limit}")]
    KeyTooLong {
        /// The length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// Too many messages for this node are unacknowledged.
    #[error(
        "node {node} has used its share of {limit} unacknowledged messages; wait for some of them"
    )]
    TooManyOutstanding {
        /// The receiver.
        node: NodeId,
        /// The setting `delivery.max_outstanding`.
        limit: usize,
    },
    /// Too many bytes for this node are unacknowledged, or the message alone exceeds the limit.
    #[error(
        "the message exceeds node {node}'s share of {limit} unacknowledged bytes; wait for earlier ones, or send less"
    )]
    TooManyOutstandingBytes {
        /// The receiver.
        node: NodeId,
        /// The setting `delivery.max_outstanding_bytes`.
        limit: usize,
    },
    /// Too many messages are pending on monotonic channels, which keep one for each pair of
    /// destination and ordering key.
    #[error("monotonic channels have pending messages for {limit} destinations and keys already")]
    TooManyPlaces {
        /// The maximum number of pairs of destination and ordering key.
        limit: usize,
    },
    /// The receiver, or a node that would relay the message, does not accept a message of this
    /// length.
    #[error(
        "the message is too large for a node on the route to {0}, and may not have arrived; \
         send less at a time, raise connections.max_frame there, or connect to {0}"
    )]
    RelayTooLarge(NodeId),
    /// The node did not acknowledge the message in time.
    #[error("node {0} did not acknowledge in time; the message may still have arrived")]
    NotAcknowledged(NodeId),
    /// The receiver was restarted. The message was for its earlier incarnation.
    #[error("node {0} was restarted; the message may have reached it before that")]
    PeerRestarted(NodeId),
    /// The receiver left the cluster or was removed.
    #[error("node {0} left the cluster; the message may have reached it before that")]
    PeerLeft(NodeId),
    /// This node left its cluster before the acknowledgement arrived.
    #[error("this node left its cluster; the message may still have arrived")]
    Left,
    /// The label is not configured on this node.
    #[error("label {0} is not configured here; add it to `delivery.labels`, on every node")]
    UnknownLabel(LabelId),
    /// The bytes are not a serialized causal past (the causal dependencies of a message).
    #[error("these bytes are not a causal past; pass the stored bytes unchanged")]
    BadCausalPast,
    /// The message depends on too many messages that are not acknowledged yet.
    #[error("this message depends on more than {limit} others; wait for acknowledgements")]
    TooManyDependencies {
        /// The maximum number of dependencies.
        limit: usize,
    },
    /// The connection has closed.
    #[error("connection {0:?} is gone")]
    NoSuchConnection(ConnectionId),
    /// Another process has this serial number.
    #[error("process {} exists already; give each process a unique serial number", .0.0)]
    ProcessExists(Serial),
    /// Too many processes run on this node.
    #[error("{limit} processes are running already; stop some, or raise processes.max_processes")]
    TooManyProcesses {
        /// The maximum number of processes.
        limit: usize,
    },
    /// This node has no process with this serial number.
    #[error("process {} is not running on this node; it has exited or was never spawned", .0.0)]
    NoSuchProcess(Serial),
    /// The name belongs to another process.
    #[error("the name `{name}` is already registered to process {}; choose another", .holder.0)]
    NameTaken {
        /// The name.
        name: ProcessName,
        /// The process that has the name, or [`Serial::NODE`] if a mailbox or a function of the
        /// node has it.
        holder: Serial,
    },
    /// The name begins with a prefix that is reserved for the node.
    #[error(
        "the name `{0}` is reserved for the library; choose one that does not begin with `partisan`"
    )]
    ReservedName(ProcessName),
    /// Too many names are registered on this node.
    #[error("{limit} names are registered here already; raise processes.max_names")]
    TooManyNames {
        /// The maximum number of names.
        limit: usize,
    },
    /// No process on this node has the name.
    #[error("nobody is registered here as `{0}`")]
    NameUnknown(ProcessName),
    /// The membership manager does not support the command, or its options contradict each other.
    #[error("not supported: {0}")]
    NotSupported(&'static str),
    /// The receiver of an acknowledged message is a process that has exited, or a name on the
    /// sending node itself that is not registered.
    #[error("node {0} has no such receiver; send to a running process or a registered name")]
    NoReceiver(NodeId),
    /// A session on demand with the node did not open. Nothing was sent.
    #[error("node {node} cannot be reached: {reason}")]
    Unreachable {
        /// The node.
        node: NodeId,
        /// Why the last attempt failed.
        reason: ReachError,
    },
    /// A process was not spawned, because its link would exceed the limit.
    #[error("the limit of {limit} links is reached; remove some, or raise processes.max_links")]
    TooManyLinks {
        /// The maximum number of links. One between two local processes counts twice.
        limit: usize,
    },
    /// A call to any member of this group has found none before its timeout.
    #[error("no member of group `{0}` was found in time; join a server to it, or allow more time")]
    NoMember(ProcessName),
}

impl CommandError {
    /// Whether there is no session with the peer, and none has failed to open on demand. For drivers.
    #[doc(hidden)]
    #[must_use]
    pub const fn lacks_session(&self) -> bool {
        matches!(self, Self::UnknownNode(_) | Self::NotYetConnected(_) | Self::Disconnected(_))
    }

    /// Whether a message can never be sent after this error.
    pub(crate) const fn is_permanent(&self) -> bool {
        matches!(self, Self::PayloadTooLarge { .. } | Self::NoSuchChannel(_))
    }
}

/// Displays the failure, or "none yet".
struct LastFailure<'a>(&'a Option<JoinError>);

impl core::fmt::Display for LastFailure<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.0 {
            Some(error) => core::fmt::Display::fmt(error, f),
            None => f.write_str("none yet"),
        }
    }
}

/// Why an attempt to join failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The node could not open a connection to the contact.
    #[error("{0}")]
    Open(#[from] OpenError),
    /// The contact refused the handshake, or this node did.
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// The connection closed before the join was complete.
    #[error("the connection ended before the join was complete: {0}")]
    Closed(CloseReason),
    /// The application canceled the join, the node left, was removed or stopped, or its contact was removed.
    #[error(
        "the join was canceled on request, or by leaving, a removal or a stop; join again if needed"
    )]
    Cancelled,
}
