//! The [`Strategy`] trait: the rules by which news of members spreads.
//!
//! The pluggable manager does what all strategies share: commands, joins, timers and storage. A
//! strategy decides which nodes are members, which of them to stay connected to, and what to tell
//! other nodes. It sends messages through the context, and returns everything that concerns the
//! node as [`Outcome`]s.
//!
//! The full mesh, both versions of SCAMP, and the rules of the static and the client-server manager
//! are strategies. `examples/custom_strategy.rs` shows a custom one. It may have
//! [messages and stored state of its own](crate::membership::custom).

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use alloc::boxed::Box;

use crate::interface::{Context, DialError};
use crate::membership::{MembershipCounters, Views};
use crate::types::{CloseReason, Incarnation, Instance, Member, NodeId, NodeSpec, Refusal};
use crate::wire::{ControlMessage, Entry, StableHasher};

/// What a strategy reports to the node, or asks of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// A node became a member, or a member began a later incarnation.
    Joined {
        /// The node and its incarnation.
        instance: Instance,
        /// The spec of the node.
        spec: Arc<NodeSpec>,
    },
    /// A node is not a member any more.
    Left {
        /// The node.
        node: NodeId,
    },
    /// A member was forgotten because it was down for too long. It may come back at any time.
    Forgotten {
        /// The node.
        node: NodeId,
    },
    /// Stay connected to this node. Returned again with another spec when the node has moved.
    Keep {
        /// The node and its known incarnation.
        instance: Instance,
        /// The spec of the node, with its addresses.
        spec: Arc<NodeSpec>,
    },
    /// Do not stay connected to this node.
    Release {
        /// The node.
        node: NodeId,
        /// The reason.
        reason: CloseReason,
    },
    /// This node now knows everything that a connected peer knew at the beginning of the session.
    Synced {
        /// The peer.
        node: NodeId,
    },
    /// Another node removed this one. Its stay in the cluster is over.
    Removed {
        /// The last incarnation that is over.
        upto: Incarnation,
    },
    /// A join was under way through this connected node, but the node cannot become a member here:
    /// there is no room, or its role does not fit. The join goes on, and dials the node again
    /// later.
    Unwanted {
        /// The node.
        node: NodeId,
    },
    /// This connected node cannot be joined through, and has named other nodes for that. Joins
    /// through it wait for the next [`Outcome::Synced`].
    Referred {
        /// The node.
        by: NodeId,
    },
    /// A peer reports another node with this node's name.
    DuplicateName {
        /// The spec of the other node.
        spec: Arc<NodeSpec>,
    },
    /// A peer has reported an incarnation of this node that is not its present one, and not a smaller one.
    /// Members that know it dial the addresses of that run.
    Outdated {
        /// That incarnation.
        known: Incarnation,
    },
    /// Something changed that [`Strategy::saved`] returns.
    Changed,
}

/// The outcomes of a strategy's step.
pub type Outcomes = Vec<Outcome>;

/// The state of a strategy that is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// The incarnation in which the current stay in the cluster began; 0 if there is none.
    pub joined: Incarnation,
    /// What is known of other nodes. Of the node itself, only its removals.
    pub entries: Vec<Entry>,
}

/// A membership strategy (`partisan_membership_strategy`).
///
/// Its messages travel on the membership channel, in order, to connected peers only.
pub trait Strategy: fmt::Debug + Send {
    /// The node starts. Its incarnation is in the context.
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes);

    /// Whether a node may have a session, as far as membership is concerned.
    ///
    /// `known` is the incarnation of this node that the other node counts as a member of its
    /// cluster. It is admitted unless that stay of this node is over. Without `known` the node
    /// wants to join, and is admitted, since a join begins with a session.
    ///
    /// # Errors
    /// The reason, which the node is told.
    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        known: Option<Incarnation>,
    ) -> Result<(), Refusal>;

    /// A peer that was dialed as a member says that its own incarnations up to `upto` are over.
    fn not_member(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        upto: Incarnation,
    );

    /// A session has begun. `joining` is true if it was dialed for a join.
    fn peer_up(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        peer: (Instance, &Arc<NodeSpec>),
        joining: bool,
    );

    /// The application joins a node that is connected already and is not synced. Does nothing by
    /// default, since an exchange is under way.
    fn join(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes, _node: NodeId) {}

    /// A session that was asked for with [`Change::Probe`](crate::Change::Probe) could not begin.
    /// Does nothing by default.
    fn probe_failed(
        &mut self,
        _cx: &mut Context<'_>,
        _out: &mut Outcomes,
        _node: NodeId,
        _error: DialError,
    ) {
    }

    /// This node has moved, and a node that is no member here listens at an address that a member
    /// had. The spec has only its name, which is not proven, and the address. Returns the node as
    /// which it is probed. `None` by default: a strategy that knows all members needs no stranger.
    fn stranger(&mut self, _spec: Arc<NodeSpec>) -> Option<Member> {
        None
    }

    /// [`Timer::Strategy`](crate::Timer::Strategy), which the strategy set, is due. Does nothing by
    /// default.
    fn fire(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes) {}

    /// A session has ended.
    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance);

    /// A peer sent a message.
    ///
    /// # Errors
    /// The message, when it belongs to another strategy.
    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>>;

    /// The gossip interval has passed.
    fn round(&mut self, cx: &mut Context<'_>, out: &mut Outcomes);

    /// The application removes other nodes from the cluster. Nodes that are not members change
    /// nothing. The strategy sends the news before it returns.
    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]);

    /// This node leaves. The strategy tells its peers before it returns. [`Strategy::begin_anew`]
    /// follows.
    fn leave(&mut self, cx: &mut Context<'_>);

    /// The node has a new incarnation and is alone: no other node is a member. Incarnations up to
    /// `removed` are over.
    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, removed: Incarnation);

    /// The node has taken a new incarnation within its cluster, since peers knew a later one than
    /// its last. The strategy tells them.
    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes);

    /// Whether there is news that [`Strategy::send_news`] would send.
    fn has_news(&self) -> bool;

    /// Sends the news collected so far. The first news is sent at once, further news at most once
    /// per `news_interval`.
    fn send_news(&mut self, cx: &mut Context<'_>);

    /// Whether this node knows everything that a connected peer knew at the beginning of the
    /// session.
    fn is_synced(&self, node: NodeId) -> bool;

    /// All members, this node included, in an order that is the same in every run.
    fn members(&self) -> Vec<Member>;

    /// The member with this identifier, if there is one.
    fn member(&self, node: NodeId) -> Option<Member>;

    /// Whether a connected node is a neighbor in the overlay. By default, members are.
    fn is_neighbor(&self, node: NodeId) -> bool {
        self.member(node).is_some()
    }

    /// Whether this node needs no join to `node`. By default, if `node` is a member.
    fn is_joined(&self, node: NodeId) -> bool {
        self.member(node).is_some()
    }

    /// Whether both sides of a connection want it, so that one side may wait for the other to dial
    /// first. True by default.
    fn is_mutual(&self) -> bool {
        true
    }

    /// Whether every node knows all members, so that a list of members can be compared with them.
    /// True by default.
    fn knows_all(&self) -> bool {
        true
    }

    /// The nodes it stays connected to and the other nodes it knows, if the strategy keeps such
    /// views. Empty by default.
    fn views(&self) -> Views {
        Views::default()
    }

    /// The connected peer that leads to `to`, a node that is not connected itself, if the strategy
    /// knows one. `None` by default.
    fn next_hop(&self, _to: NodeId) -> Option<NodeId> {
        None
    }

    /// What the strategy has refused or dropped. All zero by default.
    fn counters(&self) -> MembershipCounters {
        MembershipCounters::default()
    }

    /// The state to store.
    fn saved(&self) -> Saved;

    /// Adds the strategy's state to a fingerprint.
    fn fingerprint(&self, hasher: &mut StableHasher);
}
