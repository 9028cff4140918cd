//! The [`Strategy`] trait: the membership protocol that the pluggable manager runs.
//!
//! The pluggable manager does what all strategies share: commands, joins, timers and persistence. A
//! strategy decides which nodes are members, which of them to stay connected to, and what to
//! gossip. It sends messages through the context, and reports everything that affects the local
//! node as [`Outcome`]s.
//!
//! The full mesh, both versions of SCAMP, and the static and client-server managers are all
//! strategies. `examples/custom_strategy.rs` shows a custom one, which may have [its own messages
//! and persistent state](crate::membership::custom).

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use alloc::boxed::Box;

use crate::interface::{Context, DialError};
use crate::membership::{MembershipCounters, Views};
use crate::types::{CloseReason, Incarnation, Instance, Member, NodeId, NodeSpec, Refusal};
use crate::wire::{ControlMessage, Entry, StableHasher};

/// An event that a strategy reports to the manager, or an action that it requests.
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
    /// A node is no longer a member.
    Left {
        /// The node.
        node: NodeId,
    },
    /// A member was forgotten because it was down for too long. It may come back at any time.
    Forgotten {
        /// The node.
        node: NodeId,
    },
    /// Stay connected to this node. Report it again with the new spec when its addresses change.
    Keep {
        /// The node and its known incarnation.
        instance: Instance,
        /// The spec of the node, with its addresses.
        spec: Arc<NodeSpec>,
    },
    /// Close the session with this node, and stop dialing it.
    Release {
        /// The node.
        node: NodeId,
        /// The reason.
        reason: CloseReason,
    },
    /// The initial sync with a peer is complete: this node has all the state that the peer had when
    /// the session opened.
    Synced {
        /// The peer.
        node: NodeId,
    },
    /// Another node has removed this one from the cluster.
    Removed {
        /// The last incarnation that the removal covers.
        upto: Incarnation,
    },
    /// A join is in progress through this peer, but the peer cannot become a member here, because
    /// there is no capacity or its role does not fit. The join continues, and redials the peer
    /// later.
    Unwanted {
        /// The node.
        node: NodeId,
    },
    /// This peer cannot serve as a contact, and has referred this node to others. Joins through it
    /// complete with the next [`Outcome::Synced`].
    Referred {
        /// The node.
        by: NodeId,
    },
    /// A peer reports another node with this node's name.
    DuplicateName {
        /// The spec of the other node.
        spec: Arc<NodeSpec>,
    },
    /// A peer has reported a conflicting run of this node, whose incarnation is not lower than the
    /// current one. Members that know that run dial its addresses instead of the current ones.
    Outdated {
        /// That incarnation.
        known: Incarnation,
    },
    /// The state that [`Strategy::saved`] returns has changed, and must be persisted.
    Changed,
}

/// The outcomes of a strategy's step.
pub type Outcomes = Vec<Outcome>;

/// The persistent state of a strategy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// The incarnation in which this node joined its current cluster, or 0 if there is none.
    pub joined: Incarnation,
    /// The entries of other nodes, and this node's own tombstone if it has one.
    pub entries: Vec<Entry>,
}

/// A membership strategy (`partisan_membership_strategy`).
///
/// Its messages travel on the membership channel, in FIFO order, to connected peers only.
pub trait Strategy: fmt::Debug + Send {
    /// Called when the node starts. The context has its incarnation.
    fn start(&mut self, cx: &mut Context<'_>, out: &mut Outcomes);

    /// Decides whether to accept a session from a node.
    ///
    /// `known` is the incarnation of this node that the dialer lists as a member. Admit the dialer
    /// unless this node has left or was removed since that incarnation. Without `known`, the dialer
    /// wants to join. Admit it, because a join begins with a session.
    ///
    /// # Errors
    /// The reason for the refusal, which is sent to the dialer.
    fn admit(
        &self,
        instance: Instance,
        spec: &NodeSpec,
        known: Option<Incarnation>,
    ) -> Result<(), Refusal>;

    /// Called when a node that was dialed as a member replies that it has left or was removed, up
    /// to incarnation `upto`.
    fn not_member(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        node: NodeId,
        upto: Incarnation,
    );

    /// Called when a session opens. `joining` is true if a join is waiting for this peer.
    fn peer_up(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        peer: (Instance, &Arc<NodeSpec>),
        joining: bool,
    );

    /// Called when the application joins a peer that is already connected but not yet synced. Does
    /// nothing by default, because the initial sync is already in progress.
    fn join(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes, _node: NodeId) {}

    /// Called in place of [`Strategy::peer_up`] if only joins of
    /// [seeds](crate::membership::Manager::join_seed) are waiting for this peer. Calls it by default.
    fn seed_up(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        peer: (Instance, &Arc<NodeSpec>),
    ) {
        let joining = true;
        self.peer_up(cx, out, peer, joining);
    }

    /// Called in place of [`Strategy::join`] if the peer is only a seed. Calls it by default.
    fn join_seed(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, node: NodeId) {
        self.join(cx, out, node);
    }

    /// Called after [`Strategy::peer_up`] or [`Strategy::join`] if the peer is only a
    /// [seed](crate::membership::Manager::join_seed), which the application has not joined. Does nothing by
    /// default.
    fn on_seed(&mut self, _node: NodeId) {}

    /// Called when the contact of a join turns out to be `node`, or names it as a member, which may be down. It
    /// can come before [`Strategy::peer_up`], and several times for one join. Does nothing by default.
    fn on_contact_reached(&mut self, _node: NodeId) {}

    /// Called when a dial requested with [`Change::Probe`](crate::interface::Change::Probe) fails.
    /// Does nothing by default.
    fn probe_failed(
        &mut self,
        _cx: &mut Context<'_>,
        _out: &mut Outcomes,
        _node: NodeId,
        _error: DialError,
    ) {
    }

    /// Called when this node has changed its address, and finds a non-member listening at a
    /// member's former address. `spec` has only that address and the node's unauthenticated name.
    /// Returns the member to probe, if any. The default is `None`, because a strategy that knows
    /// all members has no use for unknown nodes.
    #[doc(alias = "unknown_node")]
    fn stranger(&mut self, _spec: Arc<NodeSpec>) -> Option<Member> {
        None
    }

    /// Called when [`Timer::Strategy`](crate::interface::Timer::Strategy), which the strategy sets, fires.
    /// Does nothing by default.
    fn fire(&mut self, _cx: &mut Context<'_>, _out: &mut Outcomes) {}

    /// Called when a session closes.
    fn peer_down(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, instance: Instance);

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// Returns the message if it belongs to another strategy.
    fn receive(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outcomes,
        from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>>;

    /// Runs a gossip round. Called once per gossip interval.
    fn round(&mut self, cx: &mut Context<'_>, out: &mut Outcomes);

    /// Removes other nodes from the cluster at the application's request. Non-members are ignored.
    /// The strategy must send the removals before it returns.
    fn remove(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, nodes: &[NodeId]);

    /// Leaves the cluster. The strategy must notify its peers before it returns, because
    /// [`Strategy::begin_anew`] follows.
    fn leave(&mut self, cx: &mut Context<'_>);

    /// Resets the strategy to a single-node cluster, after a leave or a removal. The node has a new
    /// incarnation, and those up to `removed` have ended.
    #[doc(alias = "reset")]
    fn begin_anew(&mut self, cx: &mut Context<'_>, out: &mut Outcomes, removed: Incarnation);

    /// Announces this node's new incarnation to its peers. The node has raised it without leaving
    /// the cluster, because peers knew a later one.
    fn announce(&mut self, cx: &mut Context<'_>, out: &mut Outcomes);

    /// Whether there are pending membership updates for [`Strategy::send_news`] to send.
    #[doc(alias = "has_updates")]
    fn has_news(&self) -> bool;

    /// Sends the pending membership updates. The manager calls it immediately for the first update,
    /// and then at most once per `news_interval`.
    #[doc(alias = "send_updates")]
    fn send_news(&mut self, cx: &mut Context<'_>);

    /// Whether the initial sync with a connected peer is complete. See [`Outcome::Synced`].
    fn is_synced(&self, node: NodeId) -> bool;

    /// All members, including this node, in a deterministic order.
    fn members(&self) -> Vec<Member>;

    /// The member with this identifier, if there is one.
    fn member(&self, node: NodeId) -> Option<Member>;

    /// Whether a connected node is a neighbor in the overlay. By default, members are.
    fn is_neighbor(&self, node: NodeId) -> bool {
        self.member(node).is_some()
    }

    /// Whether a join to `node` is already complete. By default, it is if `node` is a member.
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

    /// The active view (nodes to stay connected to) and the passive view (other known nodes), if
    /// the strategy keeps such views. Empty by default.
    fn views(&self) -> Views {
        Views::default()
    }

    /// The peer to relay through in order to reach `to`, which is not directly connected. `None` if
    /// the strategy knows no route, which is the default.
    fn next_hop(&self, _to: NodeId) -> Option<NodeId> {
        None
    }

    /// Counts of the entries that the strategy has refused or dropped. All zero by default.
    fn counters(&self) -> MembershipCounters {
        MembershipCounters::default()
    }

    /// The state to persist.
    fn saved(&self) -> Saved;

    /// Adds the strategy's state to a fingerprint.
    fn fingerprint(&self, hasher: &mut StableHasher);
}
