//! The broadcast trees: which links are eager, and which are lazy. Start with [`plumtree`].
//!
//! - **State:** the shared tree, the per-sender trees, and this node's role as a root.
//! - **Inputs:** links that come and go, heartbeats, GRAFT, PRUNE, and on which link a message arrived.
//! - **Outputs:** heartbeats, PRUNEs, GRAFTs that request nothing, and whether a link gets a payload.
//! - **Invariant:** every link is either eager or lazy in each tree, the link to the parent is eager,
//!   and a PRUNE never removes a node's last eager link.

mod heartbeat;
mod lazy;
mod parents;
mod plumtree;
#[cfg(test)]
mod tests;
mod tree;

pub(super) use lazy::{LazyQueue, announcement};
pub(super) use plumtree::send_graft;
pub(super) use tree::{Damage, Tree};

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use self::heartbeat::{RootState, Sender};
use self::parents::HeldHeartbeats;
use super::BroadcastTree;
use super::env::Env;
use crate::types::ordered::OrderedMap;
use crate::types::{Incarnation, Instance, Instant, NodeId};
use crate::wire::TreeId;

/// All trees, as this node sees them.
#[derive(Debug, Default)]
pub(crate) struct Trees {
    /// The tree for messages of senders that have no tree of their own.
    shared: Tree,
    /// The per-sender trees, keyed by root. Names and wire types call these "own" trees.
    own: OrderedMap<Instance, Tree>,
    root_state: RootState,
    /// Heartbeats that are delayed while this node chooses a parent.
    held_heartbeats: HeldHeartbeats,
    sender: Sender,
}

impl Trees {
    pub(crate) const fn shared(&self) -> &Tree {
        &self.shared
    }

    /// The number of per-sender trees.
    pub(crate) const fn count_own(&self) -> usize {
        self.own.len()
    }

    pub(crate) fn has_own(&self, origin: Instance) -> bool {
        self.own.contains_key(&origin)
    }

    /// The tree along which this node forwards a message. `own` is set if the origin used its per-sender
    /// tree. If this node does not know that tree, it falls back to the shared one.
    pub(crate) fn resolve(&self, own: bool, origin: Instance) -> (TreeId, &Tree) {
        match self.own.get(&origin).filter(|_| own) {
            Some(tree) => (TreeId::Own(origin), tree),
            None => (TreeId::Shared, &self.shared),
        }
    }

    /// When [`Trees::release_due`] must be called.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.held_heartbeats.next_due()
    }

    /// Removes the per-sender trees that are no longer used.
    pub(crate) fn expire(&mut self, cx: &Env<'_>) {
        self.own.retain(|_, tree| cx.now.since(tree.used) < cx.config.broadcast.idle_timeout);
    }

    /// Removes the trees of earlier incarnations of a node.
    pub(crate) fn remove_older_trees(&mut self, instance: Instance) {
        let oldest = Instance { node: instance.node, incarnation: Incarnation::NONE };
        while let Some((older, _)) = self.own.range(oldest..instance).next() {
            let older = *older;
            self.own.remove(&older);
        }
    }

    /// Forgets all but the links.
    pub(crate) fn start_incarnation(&mut self, me: Instance) {
        let last_number = self.root_state.last_number;
        *self = Self { shared: Tree::flood(self.shared.links()), ..Self::default() };
        // The incarnation cannot increase any further, so the numbers must continue.
        if me.incarnation == Incarnation::MAX {
            self.skip_heartbeats(last_number);
        }
    }

    /// The tree for messages of the newest known incarnation of `root`.
    pub(crate) fn info(&self, root: NodeId) -> BroadcastTree {
        let own = self.own.iter().rfind(|(known, _)| known.node == root);
        let tree = own.map_or(&self.shared, |(_, tree)| tree);
        BroadcastTree {
            own: own.is_some(),
            root: tree.root.map(|root| root.node),
            parent: tree.parent,
            hops: tree.hops,
            eager: tree.eager_peers().collect(),
            lazy: tree.lazy_peers().collect(),
        }
    }

    fn tree(&self, id: TreeId) -> Option<&Tree> {
        match id {
            TreeId::Shared => Some(&self.shared),
            TreeId::Own(root) => self.own.get(&root),
        }
    }

    fn tree_mut(&mut self, id: TreeId) -> Option<&mut Tree> {
        match id {
            TreeId::Shared => Some(&mut self.shared),
            TreeId::Own(root) => self.own.get_mut(&root),
        }
    }

    fn tree_ids(&self) -> Vec<TreeId> {
        let own = self.own.keys().map(|root| TreeId::Own(*root));
        core::iter::once(TreeId::Shared).chain(own).collect()
    }

    /// Whether a later incarnation of the node is known.
    fn is_outdated(&self, cx: &Env<'_>, instance: Instance) -> bool {
        let newest = Instance { node: instance.node, incarnation: Incarnation::MAX };
        let later = |other: Instance| other.node == instance.node && other > instance;
        self.own.range(instance..=newest).any(|(known, _)| later(*known))
            || self.shared.root.is_some_and(later)
            || cx.neighbors.iter().any(later)
    }
}

impl Hash for Trees {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.shared, &self.own, &self.root_state, &self.sender).hash(state);
    }
}
