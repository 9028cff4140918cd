//! The messages of the HyParView manager.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::{Bounded, Introduction};
use crate::types::{Incarnation, Instance, NodeId};

/// The maximum number of node descriptors ([`Introduction`]) in one message.
pub(crate) const MAX_INTRODUCTIONS: usize = 32;
/// The maximum number of nodes on the path of a shuffle, including its origin.
pub(crate) const MAX_PATH: usize = 64;

/// Descriptors of nodes that the receiver may not know.
pub type Introductions = Bounded<Introduction, MAX_INTRODUCTIONS>;

/// The messages of the HyParView manager: see `membership::hyparview`.
///
/// Two nodes become neighbors when one sends a request and the other accepts. They stop being
/// neighbors when either disconnects, or when their session ends. All of these messages travel in
/// FIFO order on one session:
///
/// ```text
/// requester                                 responder
/// | Neighbor ----------------------------> |   or Optimize, in an X-BOT exchange
/// | <------------------- Accept or Decline |
/// | <----------- Disconnect -------------> |   later, by either side
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum HyParViewMessage {
    /// The sender asks to become a neighbor of the receiver (the paper's NEIGHBOR and JOIN).
    Neighbor(Box<NeighborRequest>),
    /// The sender accepts a [`HyParViewMessage::Neighbor`].
    Accept(Box<NeighborAccept>),
    /// The sender declines a [`HyParViewMessage::Neighbor`].
    Decline(Box<NeighborDecline>),
    /// The sender has removed the receiver from its active view (the paper's DISCONNECT).
    Disconnect(Box<NeighborEnd>),
    /// A random walk that looks for neighbors for a node (the paper's FORWARDJOIN).
    Walk(Box<Walk>),
    /// A sample of the origin's views on a random walk (the paper's SHUFFLE). The node where the
    /// walk ends replies with a sample of its own.
    Shuffle(Box<Shuffle>),
    /// The reply to a shuffle, on its way back to the origin (the paper's SHUFFLEREPLY).
    ShuffleReply(Box<ShuffleReply>),
    /// A node was removed from the cluster. Every node forwards this once.
    Removal {
        /// The removed node.
        node: NodeId,
        /// The last incarnation that is removed, or 0 for whichever one the receiver knows.
        upto: Incarnation,
    },
    /// X-BOT, from the initiator to the candidate: asks the candidate to replace one of its
    /// neighbors with the initiator.
    Optimize(Box<Optimize>),
    /// X-BOT: the candidate's reply to [`HyParViewMessage::Optimize`].
    Optimized(Box<Verdict>),
    /// X-BOT, from the candidate to the neighbor that it would drop: asks that neighbor to connect
    /// to the initiator's old neighbor instead.
    Replace(Box<Replace>),
    /// X-BOT: the neighbor rejects [`HyParViewMessage::Replace`]. To accept, it would send a
    /// [`HyParViewMessage::Disconnect`] that names this round.
    NotReplaced {
        /// The round that is refused.
        round: Round,
    },
    /// X-BOT, to the initiator's old neighbor: asks it to replace the initiator with the sender.
    Switch(Box<Switch>),
    /// X-BOT: the reply to [`HyParViewMessage::Switch`].
    Switched(Box<Verdict>),
}

/// See [`HyParViewMessage::Neighbor`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NeighborRequest {
    /// The priority of the request.
    #[doc(alias = "priority")]
    pub wish: Priority,
    /// How many DISCONNECTs the sender has received from the receiver in the session. If the
    /// receiver has sent more, the request crossed a DISCONNECT in flight, and is ignored.
    pub seen: u32,
    /// The neighbor that the sender would evict, if its active view is full. If the receiver must
    /// evict a neighbor too, it tells that neighbor to connect to the one named here.
    pub offer: Option<Introduction>,
    /// A sample of the sender's views.
    pub exchange: Introductions,
}

/// The priority of a neighbor request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Priority {
    /// The receiver accepts only if its active view has a free slot (the paper's low priority).
    Low,
    /// The receiver accepts even if it must evict a neighbor (the paper's high priority). The
    /// sender has no neighbor, or it is two neighbors short and found no node with a free slot.
    High,
    /// The sender is joining, with the receiver as its contact node (the paper's JOIN).
    Join,
    /// The sender could not reach the receiver for a while. There may have been a network
    /// partition, in which case other nodes on both sides need to reconnect too.
    Merge,
}

/// See [`HyParViewMessage::Accept`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NeighborAccept {
    /// As in [`NeighborRequest`].
    pub seen: u32,
    /// A sample of the sender's views.
    pub exchange: Introductions,
}

/// See [`HyParViewMessage::Decline`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NeighborDecline {
    /// The reason.
    pub why: Declined,
    /// A sample of the sender's views.
    pub exchange: Introductions,
}

/// Why a node declines a neighbor request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum Declined {
    /// The active view is full, or the node has left its cluster.
    Full,
    /// To a joining node: the sender forwarded the join to other nodes, which will contact it.
    Placed,
    /// To a joining node: too many nodes are joining at once. It should try the nodes in
    /// [`NeighborDecline::exchange`] instead.
    Crowded,
}

/// See [`HyParViewMessage::Disconnect`].
#[doc(alias = "DISCONNECT")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct NeighborEnd {
    /// The reason.
    pub why: DisconnectReason,
    /// Nodes that may have a free slot in their active view, the most likely one first.
    pub hints: Introductions,
}

/// Why two nodes stop being neighbors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum DisconnectReason {
    /// The sender's active view was full, and it took another neighbor instead.
    Evicted,
    /// The sender's active view was full, and it took another neighbor instead. That neighbor has
    /// evicted a node too, which will send the receiver a neighbor request.
    Replaced,
    /// The sender leaves the cluster.
    Leaving,
    /// The sender's request timed out, or the sender no longer needs the accepted link.
    Withdrawn,
    /// X-BOT: the sender replaced the receiver in this round.
    Exchanged(Round),
}

/// See [`HyParViewMessage::Walk`].
#[doc(alias = "FORWARDJOIN")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Walk {
    /// The node that wants neighbors.
    pub node: Introduction,
    /// The remaining time to live, in hops.
    pub hops: u8,
    /// Whether the last node of the walk must accept the node even if that evicts a neighbor.
    /// Otherwise the walk looks for a node with a free slot.
    pub joins: bool,
}

/// See [`HyParViewMessage::Shuffle`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Shuffle {
    /// The origin's sequence number for this shuffle.
    pub number: u32,
    /// The remaining time to live, in hops.
    pub hops: u8,
    /// The nodes that the shuffle has visited, starting with the origin.
    pub path: Bounded<NodeId, MAX_PATH>,
    /// The origin, and some nodes of its active and its passive view.
    pub nodes: Introductions,
}

/// See [`HyParViewMessage::ShuffleReply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ShuffleReply {
    /// The sequence number of the shuffle that this replies to.
    pub number: u32,
    /// The remaining return path after the receiver, listed with the origin first.
    pub path: Bounded<NodeId, MAX_PATH>,
    /// Some nodes of the sender's views.
    pub nodes: Introductions,
}

/// One round of X-BOT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Round {
    /// The node that began the round.
    pub initiator: Instance,
    /// The initiator's sequence number for this round.
    pub number: u32,
}

/// The costs of two links of the initiator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Costs {
    /// The cost of the link to its old neighbor.
    pub old: u32,
    /// The cost of the link to the candidate.
    pub new: u32,
}

/// See [`HyParViewMessage::Optimize`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Optimize {
    /// The round.
    pub round: Round,
    /// As in [`NeighborRequest`].
    pub seen: u32,
    /// The neighbor that the initiator would replace.
    pub old: Introduction,
    /// The costs of the initiator's links. `None` asks for a swap regardless of cost, which this
    /// version never sends and always rejects.
    pub costs: Option<Costs>,
}

/// See [`HyParViewMessage::Replace`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Replace {
    /// The round.
    pub round: Round,
    /// The initiator's old neighbor.
    pub old: Introduction,
    /// The costs of the initiator's links, and the cost of the link between sender and receiver as
    /// the sender measures it. `None` as in [`Optimize`].
    pub costs: Option<(Costs, u32)>,
}

/// See [`HyParViewMessage::Switch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Switch {
    /// The round. Its initiator is the neighbor that the receiver would replace.
    pub round: Round,
    /// As in [`NeighborRequest`].
    pub seen: u32,
    /// The candidate, which takes the receiver's place at the initiator.
    pub candidate: Introduction,
}

/// The reply to a request in a round of X-BOT.
#[doc(alias = "reply")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Verdict {
    /// The round that this replies to.
    pub round: Round,
    /// As in [`NeighborRequest`].
    pub seen: u32,
    /// Whether the sender now has the receiver as a neighbor.
    pub accepted: bool,
    /// Whether the sender's active view had a free slot, so that no neighbor was replaced.
    pub had_room: bool,
}
