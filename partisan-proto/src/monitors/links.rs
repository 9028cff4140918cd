//! The links between processes.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::Counts;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Incarnation, NodeId, ProcessId, Serial};

/// The links of this node's processes, to each other and to processes of peers.
///
/// One end can unlink while the other links, and both must reach the same state. As in Erlang,
/// after a node has sent an `Unlink` for a pair, it ignores the peer's signals about that pair
/// until the peer has acknowledged the `Unlink`.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// One entry for each end on this node, so two for a link between local processes.
    pairs: OrderedSet<(Serial, ProcessId)>,
    by_other: OrderedSet<(ProcessId, Serial)>,
    /// How many `Unlink` messages for each pair the peer has not acknowledged yet.
    unlinking: OrderedMap<(Serial, ProcessId), u32>,
    /// The pairs in `unlinking` whose last `Unlink` has broken their link.
    broken: OrderedSet<(Serial, ProcessId)>,
    /// The pairs of a supervisor and its remote child, which a broken lane spares.
    pub(super) spared: OrderedSet<(Serial, ProcessId)>,
    /// How many links there are to the processes of each node.
    pub(super) counts: Counts,
}

impl Hash for Links {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { pairs, by_other, unlinking, broken, spared, counts } = self;
        (pairs, by_other, unlinking, broken, counts).hash(state);
        spared.iter().for_each(|pair| pair.hash(state));
    }
}

impl Links {
    /// Adds a link, seen from `local`. Returns `false` if the other node has `limit` links already.
    pub(super) fn add(&mut self, local: Serial, other: ProcessId, limit: usize) -> bool {
        if self.pairs.contains(&(local, other)) {
            return true;
        }
        if self.counts.of(other.node) >= limit {
            return false;
        }
        self.counts.increment(other.node);
        self.pairs.insert((local, other));
        self.by_other.insert((other, local));
        true
    }

    pub(super) fn contains(&self, local: Serial, other: ProcessId) -> bool {
        self.pairs.contains(&(local, other))
    }

    /// Removes a link, seen from `local`. Returns whether there was one.
    pub(super) fn remove(&mut self, local: Serial, other: ProcessId) -> bool {
        self.spared.remove(&(local, other));
        if !self.pairs.remove(&(local, other)) {
            return false;
        }
        self.by_other.remove(&(other, local));
        self.counts.decrement(other.node);
        true
    }

    /// Records that an `Unlink` was sent to the peer.
    pub(super) fn unlink_sent(&mut self, local: Serial, other: ProcessId) {
        *self.unlinking.entry((local, other)).or_default() += 1;
        self.broken.remove(&(local, other));
    }

    /// Records that the last `Unlink` of a pair has broken its link.
    pub(super) fn mark_broken(&mut self, local: Serial, other: ProcessId) {
        if self.is_unlinking(local, other) {
            self.broken.insert((local, other));
        }
    }

    /// Whether the link has broken, and the peer has not acknowledged that.
    pub(super) fn is_broken(&self, local: Serial, other: ProcessId) -> bool {
        self.broken.contains(&(local, other))
    }

    /// Records that the peer has acknowledged an `Unlink`.
    pub(super) fn unlinked(&mut self, local: Serial, other: ProcessId) {
        if let Some(count) = self.unlinking.get_mut(&(local, other)) {
            *count -= 1;
            if *count == 0 {
                self.unlinking.remove(&(local, other));
                self.broken.remove(&(local, other));
            }
        }
    }

    /// Whether an `Unlink` is unacknowledged, so that the peer's signals about this pair must be
    /// ignored.
    pub(super) fn is_unlinking(&self, local: Serial, other: ProcessId) -> bool {
        self.unlinking.contains_key(&(local, other))
    }

    /// Returns the processes that a process is linked to.
    pub(super) fn of(&self, local: Serial) -> impl Iterator<Item = ProcessId> {
        let range = (local, FIRST)..;
        self.pairs.range(range).take_while(move |(serial, _)| *serial == local).map(|(_, id)| *id)
    }

    /// The links to the processes of a node.
    pub(super) fn at(&self, node: NodeId) -> impl Iterator<Item = (Serial, ProcessId)> {
        let range = (ProcessId { node, ..FIRST }, Serial(0))..;
        let of_node = self.by_other.range(range).take_while(move |(other, _)| other.node == node);
        of_node.map(|(other, local)| (*local, *other))
    }

    /// Removes all links of a process.
    pub(super) fn take_all(&mut self, local: Serial) -> Vec<ProcessId> {
        let others: Vec<ProcessId> = self.of(local).collect();
        for other in &others {
            self.remove(local, *other);
        }
        // A supervisor may exit before its link is set.
        self.spared.remove_range((local, FIRST)..(Serial(local.0.saturating_add(1)), FIRST));
        others
    }

    /// Removes all links to a node whose session has closed, and its unacknowledged unlinks.
    pub(super) fn take_node(&mut self, node: NodeId) -> Vec<(Serial, ProcessId)> {
        self.unlinking.retain(|(_, other), _| other.node != node);
        self.broken.retain(|(_, other)| other.node != node);
        let pairs: Vec<(Serial, ProcessId)> = self.at(node).collect();
        for (local, other) in &pairs {
            self.remove(*local, *other);
        }
        pairs
    }

    /// Whether there is a link to a process on a node, or an unacknowledged unlink.
    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.counts.of(node) > 0 || self.unlinking.keys().any(|(_, other)| other.node == node)
    }

    pub(super) fn len(&self) -> usize {
        self.pairs.len() + self.unlinking.len()
    }
}

const FIRST: ProcessId =
    ProcessId { node: NodeId::from_u64(0), birth: Incarnation::NONE, serial: Serial(0) };
