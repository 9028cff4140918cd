//! The neighbors of this node in the overlay. Broadcasts and relayed messages travel through them.
//!
//! In a full mesh, all connected members are neighbors. In a partial view, the active view holds
//! the neighbors. Only the manager changes them, with [`Context::neighbor_up`],
//! [`Context::neighbor_down`] and [`Context::neighbor_swapped`]. These methods ensure that up and
//! down strictly alternate for each node.

use alloc::vec::Vec;

use crate::interface::{Change, Context, Notification};
use crate::types::compact::Sorted;
use crate::types::{Incarnation, Instance, NodeId};

/// The neighbors of a node, sorted by identifier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Neighbors {
    all: Sorted<NodeId, Incarnation>,
    /// The former neighbors with which broadcasts are still in transit. The manager should keep their sessions.
    pub(crate) draining: Vec<NodeId>,
}

impl Neighbors {
    /// All neighbors, sorted by identifier.
    pub fn iter(&self) -> impl Iterator<Item = Instance> {
        self.all
            .iter()
            .map(|(node, incarnation)| Instance { node: *node, incarnation: *incarnation })
    }

    /// Whether the node is a neighbor.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.all.contains(node)
    }

    /// The number of neighbors.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there are no neighbors.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Neighbors with these identifiers, each in incarnation 1.
    #[cfg(test)]
    pub(crate) fn of(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let mut neighbors = Self::default();
        for node in nodes {
            neighbors.all.insert(node, Incarnation(1));
        }
        neighbors
    }
}

impl Context<'_> {
    /// Makes a connected peer a neighbor. Does nothing if that incarnation is already a neighbor.
    pub fn neighbor_up(&mut self, instance: Instance) {
        if self.neighbors.all.get(instance.node) == Some(&instance.incarnation) {
            return;
        }
        self.neighbor_down(instance.node);
        self.neighbors.all.insert(instance.node, instance.incarnation);
        self.notify(Notification::NeighborUp { instance });
        self.change(Change::NeighborUp { instance });
    }

    /// Removes a neighbor. Does nothing if the node is not a neighbor.
    pub fn neighbor_down(&mut self, node: NodeId) {
        if self.neighbors.all.remove(node).is_some() {
            self.notify(Notification::NeighborDown { node });
            self.change(Change::NeighborDown { node });
        }
    }

    /// Replaces a neighbor by a connected peer, which also takes over its role in the broadcast
    /// trees.
    pub fn neighbor_swapped(&mut self, gone: NodeId, instance: Instance) {
        if self.neighbors.contains(instance.node) || self.neighbors.all.remove(gone).is_none() {
            self.neighbor_down(gone);
            return self.neighbor_up(instance);
        }
        self.neighbors.all.insert(instance.node, instance.incarnation);
        self.notify(Notification::NeighborDown { node: gone });
        self.notify(Notification::NeighborUp { instance });
        self.change(Change::NeighborSwapped { gone, instance });
    }
}
