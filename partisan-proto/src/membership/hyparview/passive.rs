//! The passive view: a bounded set of backup nodes from which lost neighbors are replaced.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::types::compact::make_room;
use crate::types::{Incarnation, Instance, NodeId, NodeSpec, Random};
use crate::wire::Introduction;

/// An entry of the passive view or the address book: a node and how to dial it.
#[derive(Clone, Debug)]
pub(super) struct KnownNode {
    // A copy of the ID in `spec`, so that searches need not follow the pointer.
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) spec: Arc<NodeSpec>,
}

impl KnownNode {
    pub(super) const fn instance(&self) -> Instance {
        Instance { node: self.node, incarnation: self.incarnation }
    }

    pub(super) fn introduction(&self) -> Introduction {
        Introduction { incarnation: self.incarnation, spec: self.spec.clone() }
    }
}

impl From<Introduction> for KnownNode {
    fn from(Introduction { incarnation, spec }: Introduction) -> Self {
        Self { node: spec.id(), incarnation, spec }
    }
}

impl Hash for KnownNode {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.node, self.incarnation).hash(hasher);
    }
}

/// The passive view, unordered.
#[derive(Clone, Debug, Hash)]
pub(super) struct PassiveView {
    known: Vec<KnownNode>,
    max_len: usize,
    /// Nodes that may be dead because their session failed or a request timed out. They are left
    /// out of samples, and are evicted first.
    suspects: Vec<NodeId>,
}

/// The nodes that this node sent in a shuffle. They are preferred for eviction, because the other
/// side knows them now.
///
/// Each eviction compares the whole passive view with this list. `bits` is a 64-bit Bloom filter
/// with one hash function, which rules out most nodes before the list is searched.
#[derive(Debug, Default)]
pub(super) struct Sent {
    nodes: Vec<NodeId>,
    bits: u64,
}

impl Sent {
    /// The index of the first node in `view` that was sent.
    fn first_in(&self, view: &[KnownNode]) -> Option<usize> {
        if self.nodes.is_empty() {
            return None;
        }
        let is_sent = |node| self.bits & Self::bit(node) != 0 && self.nodes.contains(&node);
        view.iter().position(|known| is_sent(known.node))
    }

    /// A node's bit in the filter. Node IDs are hashes already, so their low bits are uniform.
    const fn bit(node: NodeId) -> u64 {
        1 << (node.as_u64() % 64)
    }
}

impl From<Vec<NodeId>> for Sent {
    fn from(nodes: Vec<NodeId>) -> Self {
        let bits = nodes.iter().fold(0, |bits, node| bits | Self::bit(*node));
        Self { nodes, bits }
    }
}

/// A node that was evicted from the passive view.
pub(super) struct Evicted {
    pub(super) known: KnownNode,
    pub(super) suspect: bool,
}

impl PassiveView {
    pub(super) const fn new(max_len: usize) -> Self {
        Self { known: Vec::new(), max_len, suspects: Vec::new() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KnownNode> {
        self.known.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.known.len() >= self.max_len
    }

    fn index(&self, node: NodeId) -> Option<usize> {
        self.known.iter().position(|known| known.node == node)
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&KnownNode> {
        self.index(node).map(|index| &self.known[index])
    }

    pub(super) fn suspect(&mut self, node: NodeId) {
        if !self.suspects.contains(&node) && self.get(node).is_some() {
            self.suspects.push(node);
        }
    }

    /// Clears the suspicion of a node.
    pub(super) fn clear_suspicion(&mut self, node: NodeId) {
        self.suspects.retain(|suspect| *suspect != node);
    }

    /// The nodes that may be dead.
    pub(super) fn suspects(&self) -> impl Iterator<Item = &KnownNode> {
        self.suspects.iter().filter_map(|node| self.get(*node))
    }

    /// Adds a node, or updates its entry if the incarnation is later. A full view evicts one node:
    /// a suspected one if possible, else one of `sent`, else a random one.
    pub(super) fn insert(
        &mut self,
        known: KnownNode,
        sent: &Sent,
        random: &mut Random,
    ) -> Option<Evicted> {
        let node = known.node;
        if let Some(index) = self.index(node) {
            let old = &mut self.known[index];
            if known.incarnation > old.incarnation {
                *old = known;
                self.clear_suspicion(node);
            }
            return None;
        }

        if !self.is_full() {
            make_room(&mut self.known);
            self.known.push(known);
            return None;
        }

        let suspect = self.suspects.pop().and_then(|node| self.index(node));
        let exchanged = || sent.first_in(&self.known);
        let index = suspect.or_else(exchanged).unwrap_or_else(|| random.below(self.known.len()));
        let known = core::mem::replace(&mut self.known[index], known);
        Some(Evicted { known, suspect: suspect.is_some() })
    }

    pub(super) fn remove(&mut self, node: NodeId) -> Option<KnownNode> {
        self.clear_suspicion(node);
        self.index(node).map(|index| self.known.swap_remove(index))
    }

    pub(super) fn clear(&mut self) {
        self.known = Vec::new();
        self.suspects = Vec::new();
    }

    /// A random node for which `eligible` returns true.
    pub(super) fn pick(
        &self,
        random: &mut Random,
        eligible: impl Fn(&KnownNode) -> bool,
    ) -> Option<&KnownNode> {
        let count = self.known.iter().filter(|known| eligible(known)).count();
        let index = random.below(count);
        self.known.iter().filter(|known| eligible(known)).nth(index)
    }

    /// A uniform sample, in random order, of the nodes that are not suspects and for which
    /// `eligible` returns true.
    pub(super) fn sample(
        &self,
        random: &mut Random,
        count: usize,
        eligible: impl Fn(&KnownNode) -> bool,
    ) -> Vec<&KnownNode> {
        let is_eligible =
            |known: &&KnownNode| !self.suspects.contains(&known.node) && eligible(known);
        let mut all = Vec::with_capacity(self.known.len());
        all.extend(self.known.iter().filter(is_eligible));
        random.shuffle_front(&mut all, count);
        all.truncate(count);
        all
    }
}
