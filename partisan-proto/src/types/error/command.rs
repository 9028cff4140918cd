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
    #[error("{limit} joins are in progress already; wait for one to end or cancel it")]
    TooManyJoins {
        /// The greatest number of joins at a time.
        limit: usize,
    },
    /// `sync_join` did not finish within its deadline.
    #[error("not joined within the deadline; last failure: {}", Shown(.last))]
    JoinTimeout {
        /// The reason for which the last attempt failed.
        last: Option<JoinError>,
    },
    /// The join ended because the node left, was removed or stopped, or because its contact was
    /// removed.
    #[error("the join failed: {0}")]
    Join(#[from] JoinError),
    /// The node is neither a member nor connected.
    #[error(
        "node {0} is unknown here; join it, wait until it is a member, or set `on_demand.enabled` to \
         reach nodes that are no neighbors"
    )]
    UnknownNode(NodeId),
    /// There has been no session with the node yet.
    #[error("node {0} is not connected yet; wait for its up event")]
    NotYetConnected(NodeId),
    /// There was a session with the node, and there is none at present.
    #[error("node {0} is disconnected; this node dials it again while it is a member")]
    Disconnected(NodeId),
    /// The lane is closed and is dialed again, or a session on demand is being opened.
    #[error("the connection for this key to node {0} is being opened; try again in a moment")]
    LaneDown(NodeId),
    /// The channel is not configured on this node.
    #[error("channel number {0} is not configured; use one of the configuration's channels")]
    UnknownChannel(u8),
    /// The protocol uses the membership channel itself.
    #[error("channel `membership` is the protocol's own; send on `default` or another channel")]
    ReservedChannel,
    /// The peer does not have the channel, and `channel_fallback` is off.
    #[error("node {0} does not have this channel; configure it there or allow channel_fallback")]
    NoSuchChannel(NodeId),
    /// The message is longer than the peer accepts.
    #[error("the message needs a frame of {bytes} bytes; the peer takes {most}")]
    PayloadTooLarge {
        /// The size of the frame, including its header, in bytes.
        bytes: usize,
        /// The greatest frame that the peer accepts, in bytes.
        most: usize,
    },
    /// The send queue to the node is full.
    #[error("the queue to node {0} is full; wait for it to drain")]
    QueueFull(NodeId),
    /// The node is not connected, and no neighbor can relay the message.
    #[error("node {0} is not connected and there is no neighbor to relay by; join a cluster")]
    NoRelay(NodeId),
    /// An injected partition separates this node from the other.
    #[error("an injected partition separates this node from {0}; resolve it to send again")]
    Partitioned(NodeId),
    /// Too many injected partitions are active on this node.
    #[error("{limit} injected partitions are active here already; resolve one first")]
    TooManyPartitions {
        /// The greatest number of partitions.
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
        "the broadcast has {bytes} bytes; its handler takes {most}: send less at a time, or raise \
         the handler's `max_payload`"
    )]
    BroadcastTooLarge {
        /// The length in bytes.
        bytes: usize,
        /// The greatest length that the handler accepts, in bytes.
        most: usize,
    },
    /// The key of a broadcast is too long.
    #[error("the key has {bytes} bytes; the limit is {limit}")]
    KeyTooLong {
        /// The length in bytes.
        bytes: usize,
        /// The greatest length in bytes.
        limit: usize,
    },
    /// Too many messages wait for an acknowledgement.
    #[error("{limit} messages are not acknowledged yet; wait for some of them")]
    TooManyOutstanding {
        /// The greatest number of messages.
        limit: usize,
    },
    /// Too many bytes wait for an acknowledgement.
    #[error("{limit} bytes of messages are not acknowledged yet; wait for some of them")]
    TooManyOutstandingBytes {
        /// The greatest number of bytes.
        limit: usize,
    },
    /// Monotonic channels keep one message for each destination and key. There are too many of
    /// them.
    #[error("messages for {limit} destinations and keys of monotonic channels wait already")]
    TooManyPlaces {
        /// The greatest number of pairs of destination and key.
        limit: usize,
    },
    /// The receiver, or a node that would relay the message, does not accept a message of this
    /// length.
    #[error(
        "a node on the way to {0} does not take so long a message, and it may not have arrived; \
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
    /// The bytes are not a stored causal past.
    #[error("these bytes are not a causal past; pass the stored bytes unchanged")]
    BadCausalPast,
    /// The message depends on too many messages that are not acknowledged yet.
    #[error("this message depends on more than {limit} others; wait for acknowledgements")]
    TooManyDependencies {
        /// The greatest number of dependencies.
        limit: usize,
    },
    /// The connection has ended.
    #[error("connection {0:?} is gone")]
    NoSuchConnection(ConnectionId),
    /// Another process has this number.
    #[error("process {} exists already; give each process a number of its own", .0.0)]
    ProcessExists(Serial),
    /// Too many processes run on this node.
    #[error("{limit} processes run here already; end some, or raise processes.max_processes")]
    TooManyProcesses {
        /// The greatest number of processes.
        limit: usize,
    },
    /// This node has no process with this number.
    #[error("no process {} runs here; it has ended or was never spawned", .0.0)]
    NoSuchProcess(Serial),
    /// The name belongs to another process.
    #[error("the name `{name}` stands for process {} already; choose another", .holder.0)]
    NameTaken {
        /// The name.
        name: ProcessName,
        /// The process that has the name, or [`Serial::NODE`] if a mailbox or a function of the
        /// node has it.
        holder: Serial,
    },
    /// The name begins with a prefix that is reserved for the node.
    #[error("names that begin with `partisan.` are the node's own; choose another, not `{0}`")]
    ReservedName(ProcessName),
    /// Too many names are registered on this node.
    #[error("{limit} names are registered here already; raise processes.max_names")]
    TooManyNames {
        /// The greatest number of names.
        limit: usize,
    },
    /// No process on this node has the name.
    #[error("nobody is registered here as `{0}`")]
    NameUnknown(ProcessName),
    /// The membership manager does not support the command, or its options contradict each other.
    #[error("not supported: {0}")]
    NotSupported(&'static str),
    /// The receiver of an acknowledged message is a process that has ended, or a name that the
    /// sending node itself has not registered.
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
}

/// Displays the failure, or "none yet".
struct Shown<'a>(&'a Option<JoinError>);

impl core::fmt::Display for Shown<'_> {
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
    /// The connection ended before the join was complete.
    #[error("the connection ended before the join was complete: {0}")]
    Closed(CloseReason),
    /// The join was canceled: the node left, was removed or stopped, or its contact was removed.
    #[error("the join was canceled by leaving, a removal or a stop; join again if needed")]
    Cancelled,
}
