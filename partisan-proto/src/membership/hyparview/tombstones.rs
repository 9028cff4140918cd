//! The tombstones of nodes that have left or were removed, and the flood that spreads them.
//!
//! - **State:** the last removed incarnation of each such node, bounded in number and age.
//! - **Inputs:** removals, new sessions and neighbors, and the nodes that peers advertise.
//! - **Outputs:** `Removal` messages, and which incarnations the manager must keep out of its views.
//! - **Invariant:** a tombstone's incarnation never decreases. A removal is forwarded only if it
//!   raises that incarnation or is no duplicate of a recent wildcard, so the flood terminates.
//!
//! Only its neighbors know a node's current incarnation. A removal therefore travels as a
//! *wildcard*, with `Incarnation::NONE`, until it reaches one of them.
//!
//! Removing the same node twice within 10 s may count as one removal, unless the two nodes were in
//! contact in between.

use super::passive::KnownNode;
use super::peers::{Peers, State};
use crate::interface::Context;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Incarnation, Instance, Instant, NodeId};
use crate::wire::{ControlMessage, HyParViewMessage};

/// The maximum age of the removals that are sent to a new neighbor.
const MAX_SYNC_AGE: Duration = Duration::from_secs(300);
/// The maximum number of removals that are sent to a new neighbor.
const MAX_SYNC_REMOVALS: usize = 64;

/// A node forwards a wildcard removal at most once in this interval, so that the flood terminates.
pub(super) const WILDCARD_DEDUP_WINDOW: Duration = Duration::from_secs(10);

/// The tombstones of nodes that have left or were removed.
#[derive(Clone, Debug, Hash)]
pub(super) struct Tombstones {
    by_node: OrderedMap<NodeId, Removal>,
    max_len: usize,
    memory: Duration,
    crowded_out: u64,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Removal {
    /// The last removed incarnation; `NONE` while this node knows no incarnation of that node.
    upto: Incarnation,
    at: Instant,
    /// When this node last forwarded a wildcard removal of that node.
    wildcard_at: Option<Instant>,
}

impl Tombstones {
    pub(super) const fn new(max_len: usize, memory: Duration) -> Self {
        Self { by_node: OrderedMap::new(), max_len, memory, crowded_out: 0 }
    }

    /// How many tombstones were evicted before they expired, because the table was full.
    pub(super) const fn crowded_out(&self) -> u64 {
        self.crowded_out
    }

    /// Whether this incarnation has been removed.
    pub(super) fn covers(&self, instance: Instance) -> bool {
        let removal = self.by_node.get(&instance.node);
        removal.is_some_and(|removal| instance.incarnation <= removal.upto)
    }

    /// Whether a removal of `node` was recorded within the last [`WILDCARD_DEDUP_WINDOW`].
    pub(super) fn is_recent(&self, node: NodeId, now: Instant) -> bool {
        self.by_node.get(&node).is_some_and(|removal| now.since(removal.at) < WILDCARD_DEDUP_WINDOW)
    }

    pub(super) fn upto(&self, node: NodeId) -> Option<Incarnation> {
        self.by_node.get(&node).map(|removal| removal.upto)
    }

    /// Records a removal. If it is new, forwards it to the neighbors and returns the last
    /// incarnation that it removes here.
    ///
    /// `latest` is the latest incarnation of `node` that the manager knows. `from` is the peer that
    /// reported the removal, or `None` for the local application.
    pub(super) fn flood(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        node: NodeId,
        upto: Incarnation,
        latest: Option<Incarnation>,
        from: Option<NodeId>,
    ) -> Option<Incarnation> {
        // Only a neighbor knows the current incarnation. Any other node forwards the wildcard, and
        // removes the latest incarnation that it knows.
        let neighbor = peers.get(node).filter(|peer| peer.state == State::Active);
        let to_forward = match (upto, neighbor) {
            (Incarnation::NONE, Some(peer)) => peer.incarnation,
            (Incarnation::NONE, None) if self.is_duplicate_wildcard(node, cx.now) => match from {
                Some(_) => return None,
                // Other nodes would discard a second wildcard as a duplicate. So if the application
                // removes the node again, send the latest known incarnation instead.
                None => latest?,
            },
            (upto, _) => upto,
        };

        let is_wildcard = to_forward == Incarnation::NONE;
        let removed = if is_wildcard { latest.unwrap_or(Incarnation::NONE) } else { to_forward };
        if is_wildcard {
            self.record_wildcard(node, removed, cx.now);
        } else if !self.record(node, removed, cx.now) {
            return None;
        }

        for peer in peers.active().filter(|peer| Some(peer.node) != from) {
            send_removal(cx, peer.node, node, to_forward);
        }
        Some(removed)
    }

    /// Records a removal. Returns whether it is new, in which case it must be forwarded.
    pub(super) fn record(&mut self, node: NodeId, upto: Incarnation, at: Instant) -> bool {
        let is_new = self.upto(node).is_none_or(|known| upto > known);
        if is_new {
            let wildcard_at = self.by_node.get(&node).and_then(|known| known.wildcard_at);
            self.insert(node, Removal { upto, at, wildcard_at });
        }
        is_new
    }

    /// Whether a wildcard removal duplicates one that this node recently forwarded. Removals of a
    /// specific incarnation do not count, because the node may have joined again since.
    fn is_duplicate_wildcard(&self, node: NodeId, now: Instant) -> bool {
        let wildcard_at = self.by_node.get(&node).and_then(|known| known.wildcard_at);
        wildcard_at.is_some_and(|at| now.since(at) < WILDCARD_DEDUP_WINDOW)
    }

    /// Records a wildcard removal. It covers `latest`, the latest incarnation known here.
    fn record_wildcard(&mut self, node: NodeId, latest: Incarnation, at: Instant) {
        let upto = self.upto(node).map_or(latest, |known| known.max(latest));
        self.insert(node, Removal { upto, at, wildcard_at: Some(at) });
    }

    /// Stores a tombstone. At capacity, a new node evicts the oldest one.
    fn insert(&mut self, node: NodeId, removal: Removal) {
        if self.by_node.len() >= self.max_len && !self.by_node.contains_key(&node) {
            let oldest = self.by_node.iter().min_by_key(|(_, removal)| removal.at);
            if let Some(oldest) = oldest.map(|(node, _)| *node) {
                self.by_node.remove(&oldest);
                self.crowded_out += 1;
            }
        }
        self.by_node.insert(node, removal);
    }

    /// Restarts the expiry of all tombstones, because those from a snapshot have no timestamp.
    pub(super) fn restart_expiry(&mut self, now: Instant) {
        self.by_node.values_mut().for_each(|removal| removal.at = now);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        if !self.by_node.is_empty() {
            self.by_node.retain(|_, removal| now.since(removal.at) < self.memory);
        }
    }

    /// If `from` advertised a removed incarnation, sends it the removal and returns true.
    pub(super) fn report_if_removed(
        &self,
        cx: &mut Context<'_>,
        from: NodeId,
        known: &KnownNode,
    ) -> bool {
        let is_removed = self.covers(known.instance());
        if is_removed && let Some(upto) = self.upto(known.node) {
            send_removal(cx, from, known.node, upto);
        }
        is_removed
    }

    /// Sends the recent removals to a new neighbor, which may have missed them while disconnected.
    /// Wildcards are left out, because a delayed one would also remove a node that has joined again.
    pub(super) fn send_recent(&self, cx: &mut Context<'_>, neighbor: NodeId) {
        let now = cx.now;
        let should_sync = |removal: &Removal| {
            removal.upto != Incarnation::NONE && now.since(removal.at) < MAX_SYNC_AGE
        };
        let fresh = self.by_node.iter().filter(|(_, removal)| should_sync(removal));
        for (node, removal) in fresh.take(MAX_SYNC_REMOVALS) {
            send_removal(cx, neighbor, *node, removal.upto);
        }
    }

    /// Sends a newly connected peer its own tombstone, if there is one, because the peer may not
    /// know yet that it was removed.
    pub(super) fn notify_removed_peer(&self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(upto) = self.upto(node).filter(|upto| *upto != Incarnation::NONE) {
            send_removal(cx, node, node, upto);
        }
    }

    /// All tombstones, as pairs of a node and its last removed incarnation.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        self.by_node.iter().map(|(node, removal)| (*node, removal.upto))
    }

    pub(super) fn clear(&mut self) {
        self.by_node.clear();
    }
}

pub(super) fn send_removal(cx: &mut Context<'_>, to: NodeId, node: NodeId, upto: Incarnation) {
    let message = HyParViewMessage::Removal { node, upto };
    cx.send(to, ControlMessage::HyParView(message));
}

#[cfg(test)]
mod tests {
    use super::super::testing::{environment, id, instance, peers, take_sent};
    use super::*;
    use crate::config::HyParViewConfig;
    use crate::interface::Environment;

    const MEMORY: Duration = Duration::from_secs(60);

    /// Delivers a removal of `node` from neighbor 1. The only other neighbor is node 2.
    fn flood(
        tombstones: &mut Tombstones,
        env: &mut Environment,
        node: NodeId,
        upto: Incarnation,
    ) -> Option<Incarnation> {
        let peers = peers(&HyParViewConfig::default(), &[State::Active; 2]);
        tombstones.flood(&mut env.context(), &peers, node, upto, None, Some(id(1)))
    }

    #[test]
    fn a_removal_is_forwarded_once_and_not_to_its_sender() {
        for upto in [Incarnation(5), Incarnation::NONE] {
            let mut env = environment();
            let mut tombstones = Tombstones::new(8, MEMORY);
            assert_eq!(flood(&mut tombstones, &mut env, id(7), upto), Some(upto));
            assert_eq!(flood(&mut tombstones, &mut env, id(7), upto), None);
            assert_eq!(take_sent(&mut env), [(2, HyParViewMessage::Removal { node: id(7), upto })]);
        }
    }

    #[test]
    fn a_wildcard_for_a_neighbor_gets_its_incarnation() {
        let mut env = environment();
        flood(&mut Tombstones::new(8, MEMORY), &mut env, id(2), Incarnation::NONE);

        let upto = instance(2).incarnation;
        assert_eq!(take_sent(&mut env), [(2, HyParViewMessage::Removal { node: id(2), upto })]);
    }

    #[test]
    fn tombstones_are_bounded_in_number_and_age() {
        let mut tombstones = Tombstones::new(2, MEMORY);
        for number in 1..=3 {
            tombstones.record(id(number), Incarnation(1), Instant::from_secs(number as u64));
        }
        assert_eq!(tombstones.crowded_out(), 1);
        assert!(!tombstones.covers(instance(1)));

        tombstones.expire(Instant::from_secs(2) + MEMORY);
        assert!(!tombstones.covers(instance(2)));
        assert!(tombstones.covers(instance(3)));
    }
}
