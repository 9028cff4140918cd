//! One broadcast tree as one node sees it: which links are eager, and where the root is.

use alloc::vec::Vec;

use crate::types::{Instance, Instant, NodeId};

/// The distance of a neighbor that has not sent the current heartbeat.
const UNKNOWN: u8 = u8::MAX;

/// A tree. Eager links carry payloads, and lazy links carry IHAVEs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tree {
    /// The node whose heartbeats shape the tree; `None` before the first heartbeat.
    pub(super) root: Option<Instance>,
    /// The number of the last heartbeat.
    pub(super) number: u64,
    /// The distance to the root, in hops.
    pub(super) hops: u8,
    /// The neighbor that delivered the last heartbeat first. `None` at the root, and at a node that
    /// has lost its parent.
    pub(super) parent: Option<NodeId>,
    /// When the last heartbeat arrived.
    pub(super) last_heartbeat_at: Instant,
    /// When the tree was last used.
    pub(super) used: Instant,
    /// One entry per link, sorted by node ID.
    branches: Vec<Branch>,
}

/// The state of one link in one tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Branch {
    node: NodeId,
    eager: bool,
    /// Whether the link is eager only because this node has no other eager link. The other end
    /// treats it as lazy.
    is_fallback: bool,
    /// Whether a GRAFT from either end made it eager.
    grafted: bool,
    /// Whether the link was added after the last heartbeat.
    is_new_link: bool,
    /// How many duplicates it has delivered since the last heartbeat or the graft.
    duplicates: u8,
    /// The distance from the other end to the root, according to its last heartbeat.
    hops: u8,
}

impl Branch {
    const fn new(node: NodeId, eager: bool) -> Self {
        Self {
            node,
            eager,
            is_fallback: false,
            grafted: false,
            is_new_link: true,
            duplicates: 0,
            hops: UNKNOWN,
        }
    }

    /// Resets the per-heartbeat state when a new heartbeat starts.
    const fn reset(&mut self) {
        self.hops = UNKNOWN;
        self.duplicates = 0;
        self.is_new_link = false;
    }
}

/// Why a tree is worth rebuilding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// This node has lost its parent, or a link was added. Before the first heartbeat, all links count as added.
    MayBeCut,
    /// A GRAFT has repaired the tree, which may now deliver duplicates.
    Grafted,
}

impl Tree {
    /// Creates the initial tree, in which every link is eager.
    pub(super) fn flood(links: impl Iterator<Item = NodeId>) -> Self {
        let branches = links.map(|node| Branch::new(node, true)).collect();
        Self { branches, ..Self::default() }
    }

    /// A new tree with the same eager and lazy links, and no root.
    pub(super) fn copy_links(&self) -> Self {
        let branch = |branch: &Branch| Branch { hops: UNKNOWN, ..*branch };
        Self { branches: self.branches.iter().map(branch).collect(), ..Self::default() }
    }

    fn index(&self, node: NodeId) -> Result<usize, usize> {
        self.branches.binary_search_by_key(&node, |branch| branch.node)
    }

    fn branch_mut(&mut self, node: NodeId) -> Option<&mut Branch> {
        self.index(node).ok().map(|index| &mut self.branches[index])
    }

    pub(crate) fn is_eager(&self, node: NodeId) -> bool {
        self.index(node).is_ok_and(|index| self.branches[index].eager)
    }

    pub(crate) fn is_parent(&self, node: NodeId) -> bool {
        self.parent == Some(node)
    }

    pub(crate) fn has_link(&self, node: NodeId) -> bool {
        self.index(node).is_ok()
    }

    pub(super) fn links(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.branches.iter().map(|branch| branch.node)
    }

    /// The eager push peers.
    pub(crate) fn eager_peers(&self) -> impl Iterator<Item = NodeId> {
        self.branches.iter().filter(|branch| branch.eager).map(|branch| branch.node)
    }

    /// The lazy push peers.
    pub(crate) fn lazy_peers(&self) -> impl Iterator<Item = NodeId> {
        self.branches.iter().filter(|branch| !branch.eager).map(|branch| branch.node)
    }

    /// Whether the tree has another node as its root, but this node has no parent in it. Missing
    /// messages must then be requested.
    pub(crate) fn is_orphan(&self, me: Instance) -> bool {
        self.root.is_some_and(|root| root != me) && self.parent.is_none()
    }

    /// A neighbor that has not sent its copy of the current heartbeat.
    pub(super) fn unanswered(&self) -> Option<NodeId> {
        self.branches.iter().find(|branch| branch.hops == UNKNOWN).map(|branch| branch.node)
    }

    /// Whether a link was added after the last heartbeat.
    pub(super) fn is_new_link(&self, node: NodeId) -> bool {
        self.index(node).is_ok_and(|index| self.branches[index].is_new_link)
    }

    /// What has happened to this node's links since the last heartbeat.
    pub(crate) fn damage(&self, me: Instance) -> Option<Damage> {
        if self.is_orphan(me) || self.branches.iter().any(|branch| branch.is_new_link) {
            return Some(Damage::MayBeCut);
        }
        self.branches.iter().any(|branch| branch.grafted).then_some(Damage::Grafted)
    }

    /// Makes a link eager. Links that were eager only for lack of another become lazy. Returns
    /// whether the link was lazy.
    pub(super) fn promote(&mut self, node: NodeId) -> bool {
        let Some(branch) = self.branch_mut(node) else { return false };
        let was_lazy = !core::mem::replace(&mut branch.eager, true);
        branch.is_fallback = false;
        branch.grafted = false;
        branch.duplicates = 0;
        for other in self.branches.iter_mut().filter(|other| other.is_fallback) {
            other.eager = false;
            other.is_fallback = false;
        }
        was_lazy
    }

    /// Like [`Tree::promote`], but marks a lazy link as grafted. Duplicates on a grafted link show
    /// that it is redundant.
    pub(super) fn graft(&mut self, node: NodeId) {
        if self.promote(node)
            && let Some(branch) = self.branch_mut(node)
        {
            branch.grafted = true;
        }
    }

    /// Whether a GRAFT from either end made a link eager.
    pub(crate) fn is_grafted(&self, node: NodeId) -> bool {
        self.index(node).is_ok_and(|index| self.branches[index].grafted)
    }

    /// Counts a duplicate that arrived on a link. Returns the count since the last heartbeat.
    pub(super) fn count_duplicate(&mut self, node: NodeId) -> u8 {
        self.branch_mut(node).map_or(0, |branch| {
            // A full count starts again at its highest power of two, so that PRUNEs keep coming.
            branch.duplicates = branch.duplicates.checked_add(1).unwrap_or(128);
            branch.duplicates
        })
    }

    pub(super) fn forget_duplicates(&mut self) {
        self.branches.iter_mut().for_each(|branch| branch.duplicates = 0);
    }

    /// Makes a link lazy because the other end treats it as lazy. If it is the last eager link, it
    /// becomes lazy only when there is another.
    pub(super) fn relax(&mut self, node: NodeId) {
        if !self.demote(node)
            && let Some(branch) = self.branch_mut(node)
        {
            branch.is_fallback = true;
        }
    }

    /// Makes a link lazy, except for the last eager one. Returns whether it is lazy now.
    pub(super) fn demote(&mut self, node: NodeId) -> bool {
        if self.is_eager(node) && self.eager_peers().nth(1).is_none() {
            return false;
        }
        match self.branch_mut(node) {
            Some(branch) => {
                branch.eager = false;
                branch.grafted = false;
                true
            }
            None => false,
        }
    }

    /// Adds a link, and returns whether it is eager. It is eager if `flood` is set, if the tree has
    /// no root yet, or if there is no other eager link.
    pub(super) fn add(&mut self, node: NodeId, flood: bool) -> bool {
        let eager = flood || self.root.is_none() || self.eager_peers().next().is_none();
        if let Err(index) = self.index(node) {
            self.branches.insert(index, Branch::new(node, eager));
        }
        eager
    }

    /// Removes a link. Returns whether it led to the parent.
    pub(super) fn remove(&mut self, node: NodeId) -> bool {
        if let Ok(index) = self.index(node) {
            self.branches.remove(index);
        }
        let parent = self.parent == Some(node);
        if parent {
            self.parent = None;
        }
        parent
    }

    /// Replaces a node with another one, which inherits its role.
    pub(super) fn replace(&mut self, gone: NodeId, node: NodeId) {
        let Ok(index) = self.index(gone) else {
            let flood = false;
            self.add(node, flood);
            return;
        };
        let eager = self.branches.remove(index).eager;
        if let Err(index) = self.index(node) {
            self.branches.insert(index, Branch::new(node, eager));
        }
        if self.parent == Some(gone) {
            self.parent = Some(node);
        }
    }

    /// Adopts a new heartbeat, and makes `from`, which delivered it first, the parent.
    pub(super) fn follow(&mut self, root: Instance, number: u64, from: NodeId, hops: u8) {
        self.root = Some(root);
        self.number = number;
        self.branches.iter_mut().for_each(Branch::reset);
        self.attach(from);
        self.set_neighbor_hops(from, hops);
        self.hops = hops.saturating_add(1);
    }

    /// Makes this node the root, as the origin of the heartbeat `number`.
    pub(super) fn lead(&mut self, me: Instance, number: u64) {
        self.root = Some(me);
        self.number = number;
        self.hops = 0;
        self.parent = None;
        self.branches.iter_mut().for_each(Branch::reset);
    }

    /// Records a neighbor's distance to the root.
    pub(super) fn set_neighbor_hops(&mut self, node: NodeId, hops: u8) {
        if let Some(branch) = self.branch_mut(node) {
            branch.hops = hops;
        }
    }

    /// Makes a neighbor the parent.
    pub(super) fn attach(&mut self, node: NodeId) {
        self.promote(node);
        self.parent = Some(node);
    }

    /// The neighbor closest to the root, if it is closer than this node. Such a neighbor cannot be
    /// a descendant of this node, so making it the parent creates no cycle.
    pub(super) fn nearest(&self, except: NodeId) -> Option<NodeId> {
        let nearer = |branch: &&Branch| branch.node != except && branch.hops < self.hops;
        let nearest = self.branches.iter().filter(nearer).min_by_key(|branch| branch.hops);
        nearest.map(|branch| branch.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    fn node(number: u64) -> NodeId {
        NodeId::from_u64(number)
    }

    fn root() -> Instance {
        Instance { node: node(100), incarnation: Incarnation(1) }
    }

    fn tree(nodes: u64) -> Tree {
        Tree::flood((1..=nodes).map(node))
    }

    /// Without an eager link, payloads would not reach the node.
    #[test]
    fn the_last_eager_link_is_never_made_lazy() {
        let mut tree = tree(3);
        assert!(tree.demote(node(1)) && tree.demote(node(2)));
        assert!(!tree.demote(node(3)) && tree.is_eager(node(3)));
        assert!(tree.promote(node(1)) && !tree.promote(node(1)));
        assert!(tree.demote(node(3)));
    }

    #[test]
    fn a_node_that_is_not_a_link_cannot_be_promoted_or_demoted() {
        let mut tree = tree(2);
        assert!(!tree.promote(node(9)) && !tree.demote(node(9)) && !tree.is_eager(node(9)));
        assert_eq!(tree.eager_peers().count() + tree.lazy_peers().count(), 2);
    }

    #[test]
    fn a_new_link_is_lazy_once_the_tree_has_a_root() {
        let mut tree = tree(1);
        assert!(tree.add(node(2), false), "the tree has no root yet");
        tree.follow(root(), 1, node(1), 0);
        assert!(!tree.add(node(3), false) && !tree.is_eager(node(3)));
        assert!(tree.add(node(4), true), "without heartbeats, new links are eager");
        [1, 2, 3, 4].into_iter().for_each(|n| _ = tree.remove(node(n)));
        assert!(tree.add(node(5), false), "the only link");
    }

    #[test]
    fn an_orphan_chooses_a_parent_nearer_to_the_root() {
        let mut tree = tree(4);
        tree.follow(root(), 1, node(1), 4);
        assert_eq!((tree.hops, tree.parent), (5, Some(node(1))));
        tree.set_neighbor_hops(node(2), 5);
        tree.set_neighbor_hops(node(3), 4);
        assert!(tree.remove(node(1)) && tree.is_orphan(local_node()));
        assert_eq!(tree.nearest(node(1)), Some(node(3)));
        assert_eq!(
            tree.nearest(node(3)),
            None,
            "as far from the root as this node, so perhaps its child"
        );
    }

    fn local_node() -> Instance {
        Instance { node: node(101), incarnation: Incarnation(1) }
    }

    #[test]
    fn a_replacement_inherits_the_role_of_the_neighbor() {
        let mut tree = tree(3);
        tree.follow(root(), 1, node(2), 0);
        tree.demote(node(3));
        tree.replace(node(2), node(9));
        assert_eq!((tree.parent, tree.is_eager(node(9))), (Some(node(9)), true));
        tree.replace(node(3), node(8));
        assert!(!tree.is_eager(node(8)) && !tree.remove(node(3)));
    }
}
