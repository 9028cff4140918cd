//! Messages between the components of a node.
//!
//! Components do not call each other. Each one records changes in the [`Context`](crate::interface::Context).
//! [`Node`](crate::Node) then dispatches every change to every component, in a fixed order, until
//! none is left.

use alloc::boxed::Box;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::interface::{Contact, DialError, OnDemandChange};
use crate::types::{
    Address, ChannelId, CloseReason, ConnectionId, Duration, Epoch, ExitReason, Incarnation,
    Instance, MessageId, NodeId, NodeName, NodeSpec, Refusal, Serial,
};
use crate::wire::{Destination, RelayedFrame};

/// A message from one component of a node to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    // From `connections`.
    /// An authenticated peer requests a session. The manager answers with [`Change::Admit`] or
    /// [`Change::TurnAway`].
    #[doc(alias = "SessionRequest")]
    Knock {
        /// The connection that waits for the decision.
        connection: ConnectionId,
        /// The peer and its incarnation.
        instance: Instance,
        /// The description of the peer.
        spec: Arc<NodeSpec>,
        /// The incarnation of this node that the peer considers a member of its cluster. `None` if
        /// the peer does not consider this node a member and wants to join.
        known: Option<Incarnation>,
    },
    /// A session has begun.
    PeerUp {
        /// The peer and its incarnation.
        instance: Instance,
        /// The description of the peer.
        spec: Arc<NodeSpec>,
        /// The epoch of the session.
        epoch: Epoch,
        /// The contact for which this node dialed the peer, if any.
        contact: Option<ContactId>,
    },
    /// A session has ended.
    PeerDown {
        /// The peer and its incarnation.
        instance: Instance,
        /// The description of the peer.
        spec: Arc<NodeSpec>,
        /// The epoch of the session.
        epoch: Epoch,
        /// The reason.
        reason: CloseReason,
    },
    /// A connection of a session is open.
    LaneOpened {
        /// The peer.
        node: NodeId,
    },
    /// A connection of a session has closed, alone or with the session. The membership connection
    /// is not reported.
    LaneClosed {
        /// The peer.
        node: NodeId,
        /// The connection.
        connection: ConnectionId,
    },
    /// The lane of the last [`Change::LaneClosed`] may have lost a cast or a plain message of this
    /// node, and its session goes on.
    MessagesInDoubt {
        /// The peer.
        node: NodeId,
        /// The channel of the lane.
        channel: ChannelId,
        /// Whether the peer has closed the lane, so that its goodbye may follow.
        may_be_graceful: bool,
    },
    /// All negotiated lanes to the peer are open.
    FullyConnected {
        /// The peer.
        node: NodeId,
    },
    /// A dial for a contact failed. The node repeats it until [`Change::DropContact`].
    ContactFailed {
        /// The contact.
        contact: ContactId,
        /// The reason.
        error: DialError,
    },
    /// A dial for a contact reached a node that is already connected.
    ContactReached {
        /// The contact. It is already removed, so [`Change::DropContact`] is not needed.
        contact: ContactId,
        /// The node that answered.
        node: NodeId,
    },
    /// A peer that this node keeps connected ([`Change::Keep`]) reports that it is not a member of
    /// this node's cluster, because it left or was removed.
    NotMember {
        /// The peer.
        node: NodeId,
        /// The last incarnation in which it was a member.
        upto: Incarnation,
    },
    /// A probe failed to open a session. The node does not retry it.
    ProbeFailed {
        /// The peer.
        node: NodeId,
        /// The reason.
        error: DialError,
    },
    /// A peer answered a ping.
    RoundTrip {
        /// The peer.
        node: NodeId,
        /// The round-trip time.
        span: Duration,
    },
    /// A peer reported that this node was removed, that a newer incarnation of it is known, or that
    /// another node has its name.
    Outdated {
        /// The reason that the peer gave.
        refusal: Refusal,
    },
    /// An injected partition began or ended. The set of peers that may receive messages has
    /// changed.
    Partitioned,

    // From the manager.
    /// Accept the session that the peer requested with [`Change::Knock`].
    Admit {
        /// The connection.
        connection: ConnectionId,
    },
    /// Refuse the session that the peer requested with [`Change::Knock`].
    #[doc(alias = "Reject")]
    TurnAway {
        /// The connection.
        connection: ConnectionId,
        /// The reason.
        refusal: Refusal,
    },
    /// Stay connected to this peer, and dial it again whenever the session ends. Send this change
    /// again to update the spec.
    Keep {
        /// The known incarnation of the peer.
        instance: Instance,
        /// The description of the peer, with its addresses.
        spec: Arc<NodeSpec>,
        /// Whether to wait for the peer to dial first. The node dials if the peer does not.
        patient: bool,
    },
    /// Open one session with this peer for a few messages. Only the membership channel is opened,
    /// and the node does not dial again.
    ///
    /// [`Change::PeerUp`] or [`Change::ProbeFailed`] follows. If there is a session already,
    /// [`Change::PeerUp`] follows at once. [`Change::Keep`] makes the session permanent, and
    /// [`Change::Release`] ends it.
    Probe {
        /// The known incarnation of the peer.
        instance: Instance,
        /// The description of the peer, with its addresses.
        spec: Arc<NodeSpec>,
    },
    /// Ping a connected peer now. [`Change::RoundTrip`] reports the round-trip time.
    Measure {
        /// The peer.
        node: NodeId,
    },
    /// Stop dialing this peer, and end the session with it.
    Release {
        /// The peer.
        node: NodeId,
        /// The reason. The node sends it to the peer if it describes a decision of this node.
        reason: CloseReason,
    },
    /// Check that each kept peer has a session or is being dialed, and that each session has its
    /// lanes. Replace each session that this node began in an earlier incarnation.
    Verify,
    /// Dial a contact, a peer known only by its addresses, until it is reached or dropped.
    DialContact {
        /// The identifier of the contact.
        contact: ContactId,
        /// The addresses, and the name if it is known.
        target: Contact,
        /// Whether to open all lanes at once. Otherwise only the membership channel is opened until
        /// the peer is kept ([`Change::Keep`]).
        lanes: bool,
        /// The number of consecutive failed attempts, which determines the backoff. With 0, the
        /// node dials immediately.
        failures: u32,
    },
    /// Stop dialing a contact.
    DropContact {
        /// The contact.
        contact: ContactId,
    },
    /// The set of members changed.
    MembersChanged,
    /// A connected peer became a neighbor in the overlay. See
    /// [`Context::neighbor_up`](crate::interface::Context::neighbor_up).
    NeighborUp {
        /// The neighbor and its incarnation.
        instance: Instance,
    },
    /// A node stopped being a neighbor in the overlay.
    NeighborDown {
        /// The node.
        node: NodeId,
    },
    /// One neighbor replaced another. It takes over the role of the first in the broadcast trees.
    NeighborSwapped {
        /// The node that is not a neighbor any longer.
        gone: NodeId,
        /// The new neighbor and its incarnation.
        instance: Instance,
    },
    // From `delivery`, for `relay`.
    /// Relay this message through other nodes, on a best-effort basis.
    Relay(Box<Parcel>),
    // From `relay`, for `delivery`.
    /// A message for this node arrived through other nodes.
    Relayed {
        /// The sender and its incarnation.
        from: Instance,
        /// The message. Its target is this node.
        parcel: Box<Parcel>,
    },
    /// A node on the path rejected a relayed message as too large.
    RelayTooLarge {
        /// The target of the message.
        to: NodeId,
        /// The sequence number of the message.
        sequence: u64,
    },
    /// A node on the path could not forward a relayed message, or had to flood it.
    RelayAstray {
        /// The target of the message.
        to: NodeId,
    },
    // From `processes`.
    /// A local process exited.
    ProcessEnded {
        /// The process.
        process: Serial,
        /// The reason.
        reason: ExitReason,
    },

    // From the manager.
    /// This node has a new incarnation, because it left or was removed. All sessions of the old
    /// incarnation have ended.
    Reborn {
        /// [`CloseReason::Left`] or [`CloseReason::Removed`].
        reason: CloseReason,
    },
    /// [`Change::Stopping`] follows, which closes all connections. Until then, frames can still be
    /// queued on them.
    Flushing,
    /// This node is shutting down gracefully. Notify all peers.
    Stopping,

    // From `broadcast`.
    /// A broadcast from a built-in service has arrived for the first time. Replies to it can be
    /// relayed along the reverse path.
    HeardOf {
        /// The broadcast.
        id: MessageId,
        /// The neighbor that forwarded it.
        via: NodeId,
    },

    // For finding nodes whose address has changed.
    /// From `connections`: this node dialed a peer, but a different node answered and refused.
    WrongPeer {
        /// The peer that was expected.
        expected: NodeId,
        /// The addresses that were dialed.
        addresses: Arc<[Address]>,
    },
    /// From the manager: ask once which node listens at these addresses. No session begins.
    /// [`Change::Identified`] follows if a node with this cluster name answers.
    Identify {
        /// The node that had the addresses before. It may be this node.
        former: NodeId,
        /// The addresses.
        addresses: Arc<[Address]>,
    },
    /// From `connections`: the result of [`Change::Identify`]. The node is not authenticated, so
    /// the name is only a hint for [`Change::ProbeAt`].
    Identified {
        /// The node that had the addresses before.
        former: NodeId,
        /// The name of the node that answered.
        name: Box<NodeName>,
    },
    /// From the manager: like [`Change::Probe`], but dial these addresses once instead of the
    /// spec's. Does nothing if the peer is connected or has answered another dial.
    ProbeAt {
        /// The known incarnation of the peer.
        instance: Instance,
        /// The known description of the peer.
        spec: Arc<NodeSpec>,
        /// The addresses to dial.
        addresses: Arc<[Address]>,
    },

    /// Concerns a session outside the overlay. No manager gets this change.
    #[doc(hidden)]
    OnDemand(Box<OnDemandChange>),
    /// The removal of this node concerns an earlier run, so others may join it as a seed again.
    RemovedWhileDown,
}

/// A message or an acknowledgement to be relayed through other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    /// The target node.
    pub to: NodeId,
    /// The channel.
    pub channel: ChannelId,
    /// The ordering key, which selects the lane on every hop.
    pub key: Option<u64>,
    /// The kind of the message, with its sequence numbers.
    pub cargo: RelayedFrame,
    /// The receiver on the target node.
    pub destination: Destination,
    /// The content.
    pub payload: Bytes,
}

/// Identifies a contact: a peer of which only addresses are known. The manager chooses the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContactId(pub u32);
