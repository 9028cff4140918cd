//! Batches membership updates: the nodes whose entries have changed and have not been sent to peers
//! yet. A node is queued once, however often its entry changes.

use alloc::vec::Vec;

use super::Full;
use crate::interface::Context;
use crate::types::NodeId;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::planted::Bug;

/// The nodes whose entries are queued for sending. Bounded by twice the capacity of the set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Updates {
    /// Updates for every connected peer.
    all: OrderedSet<NodeId>,
    /// Updates for a few random peers, each with the peer that it came from, which is skipped.
    some: OrderedMap<NodeId, NodeId>,
}

impl Updates {
    pub(super) fn queue_for_all(&mut self, node: NodeId) {
        self.some.remove(&node);
        self.all.insert(node);
    }

    pub(super) fn queue_for_fanout(&mut self, node: NodeId, from: NodeId) {
        if !self.all.contains(&node) {
            self.some.insert(node, from);
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.all.remove(&node);
        self.some.remove(&node);
    }

    /// Keeps only the nodes that are still `known`.
    pub(super) fn retain(&mut self, known: impl Fn(NodeId) -> bool) {
        self.all.retain(|node| known(*node));
        self.some.retain(|node, _| known(*node));
    }

    pub(super) fn len(&self) -> usize {
        self.all.len() + self.some.len()
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        self.some.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.some.is_empty()
    }
}

impl Full {
    /// Sends the queued updates, and clears the queue.
    pub(super) fn flush_updates(&mut self, cx: &mut Context<'_>) {
        let Updates { all, some } = core::mem::take(&mut self.updates);
        let mut peers: Vec<NodeId> = self.sessions.keys().copied().collect();
        Bug::HashOrder.reorder(&mut peers);

        let all: Vec<NodeId> = all.into_iter().collect();
        if !all.is_empty() {
            for peer in &peers {
                // A peer does not need its own entry.
                let nodes: Vec<_> = all.iter().copied().filter(|node| node != peer).collect();
                self.send_entries(cx, *peer, &nodes);
            }
        }

        if some.is_empty() {
            return;
        }
        let mut peers = without_sole_source(peers, &some);
        self.random.shuffle_front(&mut peers, self.fanout);
        for peer in peers.into_iter().take(self.fanout) {
            // Skip the updates that came from this peer or are about it.
            let fresh = some.iter().filter(|(node, from)| **from != peer && **node != peer);
            let nodes: Vec<_> = fresh.map(|(node, _)| *node).collect();
            self.send_entries(cx, peer, &nodes);
        }
    }
}

/// Filters out the peer that all updates in `some` came from, if there is one.
fn without_sole_source(peers: Vec<NodeId>, some: &OrderedMap<NodeId, NodeId>) -> Vec<NodeId> {
    let first = some.values().next().copied();
    let one_source = some.values().all(|from| Some(*from) == first);
    let source = first.filter(|_| one_source);
    let fresh = |peer: &NodeId| Some(*peer) != source;
    peers.into_iter().filter(fresh).collect()
}
