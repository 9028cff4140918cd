//! The table of peers that this node is dialing or connected to, with the protocol state of each.
//! The active view consists of the peers in [`State::Active`].

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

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

    pub(super) fn has(&self, tag: &Tag) -> bool {
        self.spec.tags().contains(tag)
    }
}

impl Hash for Peer {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.node, self.incarnation, self.epoch, self.sent, self.seen, self.state).hash(hasher);
    }
}

/// All peers, sorted by identifier.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Peers(Vec<Peer>);

impl Peers {
    fn index(&self, node: NodeId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&node, |peer| peer.node)
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.index(node).ok().map(|index| &self.0[index])
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.index(node).ok().map(|index| &mut self.0[index])
    }

    /// Adds a peer, or replaces the entry with its identifier.
    pub(super) fn insert(&mut self, peer: Peer) {
        match self.index(peer.node) {
            Ok(index) => self.0[index] = peer,
            Err(index) => {
                make_room(&mut self.0);
                self.0.insert(index, peer);
            }
        }
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<Peer> {
        let index = self.index(node).ok()?;
        let peer = self.0.remove(index);
        give_back(&mut self.0);
        Some(peer)
    }

    pub(super) fn clear(&mut self) -> Vec<Peer> {
        core::mem::take(&mut self.0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.0.iter()
    }

    pub(super) fn state(&self, node: NodeId) -> Option<State> {
        self.get(node).map(|peer| peer.state)
    }

    /// The active view.
    pub(super) fn active(&self) -> impl Iterator<Item = &Peer> + Clone {
        self.0.iter().filter(|peer| peer.state == State::Active)
    }

    pub(super) fn is_active(&self, node: NodeId) -> bool {
        self.state(node) == Some(State::Active)
    }

    /// The peers with a pending `Fill` request. Each holds a slot in the active view.
    pub(super) fn pending_fills(&self) -> impl Iterator<Item = &Peer> {
        self.0.iter().filter(|peer| matches!(peer.state, State::Requested(Purpose::Fill)))
    }

    /// How many dials and requests are pending for this purpose.
    pub(super) fn count_pending(&self, purpose: Purpose) -> usize {
        let sought = |peer: &&Peer| match peer.state {
            State::Dialing(other) | State::Requested(other) => other == purpose,
            State::Idle | State::Active | State::Draining => false,
        };
        self.0.iter().filter(sought).count()
    }

    /// How many peers are not neighbors.
    pub(super) fn count_non_neighbors(&self) -> usize {
        self.0.iter().filter(|peer| peer.state != State::Active).count()
    }
}
