//! The address book: nodes that were evicted from the views or found unreachable. A node falls back
//! on it when it is isolated, and uses it to heal network partitions.

use alloc::collections::VecDeque;
use core::hash::Hash;

use super::passive::KnownNode;
use crate::types::{Incarnation, NodeId, Random};

/// A bounded list in two sections: first the nodes that may be alive, then the unreachable nodes.
/// Each section has its newest entry first. Neither section can evict the other completely.
#[derive(Clone, Debug, Hash)]
pub(super) struct AddressBook {
    entries: VecDeque<KnownNode>,
    /// The number of unreachable nodes, which are at the end of `entries`.
    unreachable: usize,
    max_len: usize,
}

impl AddressBook {
    pub(super) const fn new(max_len: usize) -> Self {
        Self { entries: VecDeque::new(), unreachable: 0, max_len }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KnownNode> {
        self.entries.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The number of unreachable nodes.
    pub(super) const fn unreachable_count(&self) -> usize {
        self.unreachable
    }

    fn reachable_count(&self) -> usize {
        self.entries.len() - self.unreachable
    }

    fn index(&self, node: NodeId) -> Option<usize> {
        self.entries.iter().position(|known| known.node == node)
    }

    /// Evicts entries until there is space for one more. Unreachable nodes are evicted first, but
    /// only while they occupy more than a quarter of the address book or there are no others.
    fn evict_if_full(&mut self) {
        while self.entries.len() >= self.max_len && !self.entries.is_empty() {
            let index = match self.unreachable > self.max_len / 4 || self.reachable_count() == 0 {
                true => self.entries.len() - 1,
                false => self.reachable_count() - 1,
            };
            self.take(index);
        }
        // Grow in small steps instead of doubling, to save memory.
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(8);
        }
    }

    /// Adds a node that may be alive. A node that is recorded as unreachable stays so, unless
    /// `known` is a later incarnation.
    pub(super) fn insert(&mut self, known: KnownNode) {
        if self.max_len == 0 {
            return;
        }

        match self.index(known.node) {
            // The node is in the unreachable section.
            Some(index) if index >= self.reachable_count() => {
                if self.entries[index].incarnation >= known.incarnation {
                    return;
                }
                self.take(index);
            }
            Some(index) => drop(self.take(index)),
            None => {}
        }

        self.evict_if_full();
        self.entries.push_front(known);
    }

    /// Records a node as unreachable.
    pub(super) fn mark_unreachable(&mut self, known: KnownNode) {
        self.remove(known.node);
        if self.max_len > 0 {
            self.evict_if_full();
            self.entries.insert(self.reachable_count(), known);
            self.unreachable += 1;
        }
    }

    /// Removes a node and returns its entry.
    pub(super) fn remove(&mut self, node: NodeId) -> Option<KnownNode> {
        self.index(node).and_then(|index| self.take(index))
    }

    /// Handles a peer's mention of a node. If an earlier incarnation is recorded as unreachable,
    /// the node has restarted since, so that entry is removed.
    pub(super) fn on_advertised(&mut self, node: NodeId, incarnation: Incarnation) {
        let reachable_count = self.reachable_count();
        let earlier = |known: &KnownNode| known.node == node && known.incarnation < incarnation;
        if let Some(index) = self.entries.range(reachable_count..).position(earlier) {
            self.take(reachable_count + index);
        }
    }

    /// Returns the entry of a node.
    pub(super) fn get(&self, node: NodeId) -> Option<&KnownNode> {
        self.index(node).map(|index| &self.entries[index])
    }

    /// Removes and returns the best node to dial: the newest one that may be alive, or else the one
    /// that has been unreachable the longest.
    pub(super) fn take_best(&mut self) -> Option<KnownNode> {
        let last = self.entries.len().checked_sub(1)?;
        self.take(if self.reachable_count() > 0 { 0 } else { last })
    }

    /// Removes and returns a random unreachable node.
    pub(super) fn take_unreachable(&mut self, random: &mut Random) -> Option<KnownNode> {
        let index = self.reachable_count() + random.below(self.unreachable);
        self.take(index)
    }

    fn take(&mut self, index: usize) -> Option<KnownNode> {
        let unreachable = index >= self.reachable_count();
        let known = self.entries.remove(index)?;
        self.unreachable -= usize::from(unreachable);
        Some(known)
    }

    pub(super) fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.unreachable = 0;
    }
}
