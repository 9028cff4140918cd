//! The table of peers that this node is dialing or connected to, with the protocol state of each.
//! The active view consists of the peers in [`State::Active`].

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::passive::KnownNode;
use crate::config::HyParViewConfig;
use crate::interface::{Context, Timer};
use crate::types::compact::{give_back, make_room};
use crate::types::{Epoch, Incarnation, Instance, Instant, NodeId, NodeSpec, Tag};
use crate::wire::Introduction;

/// The state of the neighbor protocol with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum State {
    /// The peer is being dialed for this purpose.
    Dialing(Purpose),
    /// Connected, but not a neighbor, and no request is pending.
    Idle,
    /// This node has sent a request for this purpose and is waiting for the reply.
    Requested(Purpose),
    /// A neighbor.
    Active,
    /// Not a neighbor. The session stays open for a while, so that messages in flight arrive.
    Draining,
}

/// Why this node dials a peer or sends it a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// To fill a free slot in the active view. The slot is held while the request is pending.
    Fill,
    /// To join the cluster through the peer.
    Join,
    /// The peer's join walk ended here. If the peer accepts, this node evicts a neighbor for it.
    SplitLink,
    /// To heal a partition by linking to a peer that may be in another component of the overlay.
    Merge,
    /// X-BOT, as the initiator: to measure the link to a candidate and propose an exchange.
    Candidate,
    /// X-BOT, as the fourth node: to measure the link to the initiator's old neighbor and ask it to
    /// switch.
    Exchange,
    /// To find out whether the peer is alive.
    Check,
}

/// A peer that this node is connected to or dials.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) spec: Arc<NodeSpec>,
    /// The epoch of the session; zero while there is none.
    pub(super) epoch: Epoch,
    /// How many disconnects this node has sent to the peer within the session.
    pub(super) sent: u32,
    /// How many disconnects the peer has sent to this node within the session.
    pub(super) seen: u32,
    pub(super) state: State,
    /// When the peer last became a neighbor.
    pub(super) linked_at: Instant,
}

impl Peer {
    pub(super) fn new(instance: Instance, spec: Arc<NodeSpec>, epoch: Epoch, state: State) -> Self {
        let Instance { node, incarnation } = instance;
        Self { node, incarnation, spec, epoch, sent: 0, seen: 0, state, linked_at: Instant::ZERO }
    }

    pub(super) const fn instance(&self) -> Instance {
        Instance { node: self.node, incarnation: self.incarnation }
    }

    pub(super) fn introduction(&self) -> Introduction {
        Introduction { incarnation: self.incarnation, spec: self.spec.clone() }
    }

    /// The entry of this peer for the passive view or the address book.
    pub(super) fn to_known(&self) -> KnownNode {
        self.introduction().into()
    }

    /// Whether the peer is connected, is not a neighbor, and has no pending request.
    pub(super) const fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle | State::Draining)
    }

    pub(super) fn has(&self, tag: &Tag) -> bool {
        self.spec.tags().contains(tag)
    }
}

impl Hash for Peer {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.node, self.incarnation, self.epoch, self.sent, self.seen, self.state).hash(hasher);
    }
}

/// All peers, and the rules for the slots of the active view.
#[derive(Debug)]
pub(super) struct Peers {
    /// Sorted by identifier.
    all: Vec<Peer>,
    config: Arc<HyParViewConfig>,
}

impl Peers {
    pub(super) const fn new(config: Arc<HyParViewConfig>) -> Self {
        Self { all: Vec::new(), config }
    }

    fn index(&self, node: NodeId) -> Result<usize, usize> {
        self.all.binary_search_by_key(&node, |peer| peer.node)
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.index(node).ok().map(|index| &self.all[index])
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.index(node).ok().map(|index| &mut self.all[index])
    }

    /// Adds a peer, or replaces the entry with its identifier.
    pub(super) fn insert(&mut self, peer: Peer) {
        match self.index(peer.node) {
            Ok(index) => self.all[index] = peer,
            Err(index) => {
                make_room(&mut self.all);
                self.all.insert(index, peer);
            }
        }
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<Peer> {
        let index = self.index(node).ok()?;
        let peer = self.all.remove(index);
        give_back(&mut self.all);
        Some(peer)
    }

    pub(super) fn clear(&mut self) -> Vec<Peer> {
        core::mem::take(&mut self.all)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.all.iter()
    }

    pub(super) fn state(&self, node: NodeId) -> Option<State> {
        self.get(node).map(|peer| peer.state)
    }

    pub(super) fn is_idle(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(Peer::is_idle)
    }

    /// Whether a node is not a neighbor, and no dial or request to it is pending.
    pub(super) fn is_available(&self, node: NodeId) -> bool {
        self.get(node).is_none_or(Peer::is_idle)
    }

    /// Whether a request may be sent to `node`: it is not a neighbor, and no dial or request is
    /// pending, except for a liveness check.
    pub(super) fn can_request(&self, node: NodeId) -> bool {
        matches!(
            self.state(node),
            None | Some(State::Idle | State::Draining | State::Dialing(Purpose::Check))
        )
    }

    /// Closes the session after the `draining` period, so that messages in flight still arrive.
    pub(super) fn drain(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.get_mut(node) {
            peer.state = State::Draining;
            cx.set_timer(Timer::Peer(node), self.config.draining);
        }
    }

    /// The active view.
    pub(super) fn active(&self) -> impl Iterator<Item = &Peer> + Clone {
        self.all.iter().filter(|peer| peer.state == State::Active)
    }

    pub(super) fn is_active(&self, node: NodeId) -> bool {
        self.state(node) == Some(State::Active)
    }

    /// Whether this node has no neighbor.
    pub(super) fn is_isolated(&self) -> bool {
        self.active().next().is_none()
    }

    pub(super) fn is_view_full(&self) -> bool {
        self.active().count() >= self.config.active_size
    }

    /// Whether the active view has a slot for a peer with this spec, if `held` slots are held.
    pub(super) fn fits(&self, spec: &NodeSpec, held: usize) -> bool {
        let occupied = self.active().count() + held;
        if occupied >= self.config.active_size || self.config.reservations.is_empty() {
            return occupied < self.config.active_size;
        }

        // Unfilled reserved slots are unavailable, unless the peer has their tag.
        let reserved_for_others = self.config.reservations.iter().map(|(tag, slots)| {
            let holders = self.active().filter(|peer| peer.has(tag)).count();
            let free_reserved = slots.saturating_sub(holders);
            if spec.tags().contains(tag) { 0 } else { free_reserved }
        });
        occupied + reserved_for_others.sum::<usize>() < self.config.active_size
    }

    /// Whether a neighbor occupies a slot that is reserved for its tag.
    pub(super) fn is_reserved(&self, peer: &Peer) -> bool {
        self.config.reservations.iter().any(|(tag, slots)| {
            peer.has(tag) && self.active().filter(|other| other.has(tag)).count() <= *slots
        })
    }

    /// The peers with a pending `Fill` request. Each holds a slot in the active view.
    pub(super) fn pending_fills(&self) -> impl Iterator<Item = &Peer> {
        self.all.iter().filter(|peer| matches!(peer.state, State::Requested(Purpose::Fill)))
    }

    /// How many dials and requests are pending for this purpose.
    pub(super) fn count_pending(&self, purpose: Purpose) -> usize {
        let sought = |peer: &&Peer| match peer.state {
            State::Dialing(other) | State::Requested(other) => other == purpose,
            State::Idle | State::Active | State::Draining => false,
        };
        self.all.iter().filter(sought).count()
    }

    /// How many peers are not neighbors.
    pub(super) fn count_non_neighbors(&self) -> usize {
        self.all.iter().filter(|peer| peer.state != State::Active).count()
    }
}

impl Hash for Peers {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.all.hash(hasher);
    }
}
