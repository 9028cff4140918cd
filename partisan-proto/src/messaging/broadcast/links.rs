//! Links: the neighbors that Plumtree uses. In a large full mesh, they are only a subset.
//!
//! In a full mesh of a thousand nodes, each node has 999 neighbors. Announcing every message to all
//! of them would cost a million announcements. So a node with more than `max_links` neighbors
//! chooses half of `max_links` as links, and also accepts the neighbors that choose it. The choice
//! depends on a hash of the two identifiers, so it hardly changes when other nodes come and go. The
//! result is a random graph with about `max_links` links per node, which is almost certainly
//! connected. A node that shuts down together with most of its links may add all other neighbors
//! (`flow/shutdown.rs`).
//!
//! In every other overlay all neighbors are links, because any of them may be the only path to a
//! part of the cluster.

use alloc::vec::Vec;
use core::hash::Hasher;

use crate::config::Config;
use crate::interface::{Context, Neighbors, Routes};
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, NodeId};
use crate::wire::StableHasher;

/// Whether a neighbor is the origin itself, in the same incarnation, and so has all its messages.
pub(super) fn is_origin(routes: &Routes, node: NodeId, origin: Instance) -> bool {
    node == origin.node && routes.peer(node).is_some_and(|peer| peer.instance == origin)
}

/// Whether a link leads to a former neighbor. It carries only a backlog, and belongs to no tree.
pub(super) fn is_draining(cx: &Context<'_>, node: NodeId) -> bool {
    cx.neighbors.draining.contains(&node)
}

/// All links, each with whether it stays: it has not announced a shutdown.
#[derive(Debug, Default, Hash)]
pub(crate) struct Links(OrderedMap<NodeId, bool>);

impl Links {
    /// The maximum number of neighbors at which every neighbor is still a link.
    pub(super) fn max_links(config: &Config) -> usize {
        if config.manager.is_full_mesh() { config.broadcast.max_links } else { usize::MAX }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    pub(super) fn count_staying(&self) -> usize {
        self.0.values().filter(|is_staying| **is_staying).count()
    }

    pub(super) fn is_staying(&self, node: NodeId) -> bool {
        self.0.get(&node) == Some(&true)
    }

    pub(super) fn on_shutdown(&mut self, node: NodeId) {
        if let Some(is_staying) = self.0.get_mut(&node) {
            *is_staying = false;
        }
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        self.0.insert(node, true);
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Whether a new neighbor should be a link.
    pub(super) fn wants(
        &self,
        me: NodeId,
        node: NodeId,
        neighbors: &Neighbors,
        max_links: usize,
    ) -> bool {
        if neighbors.len() <= max_links || self.len() < max_links / 2 {
            return true;
        }
        // Accept the neighbor only if it would be among the `max_links / 2` best-ranked links.
        let node_rank = rank(me, node);
        self.nodes().filter(|link| rank(me, *link) < node_rank).count() < max_links / 2
    }

    /// The neighbors that should become links, also in place of those that shut down.
    pub(super) fn choice(
        &self,
        me: NodeId,
        neighbors: &Neighbors,
        max_links: usize,
    ) -> Vec<NodeId> {
        let others = neighbors.iter().map(|other| other.node);
        let mut others: Vec<_> = others.filter(|node| !self.contains(*node)).collect();
        // With too many neighbors, fill only half of the slots, with the best-ranked ones.
        if neighbors.len() > max_links {
            others.sort_unstable_by_key(|node| rank(me, *node));
            others.truncate((max_links / 2).saturating_sub(self.count_staying()));
        }
        others
    }
}

/// The rank of a pair of nodes: each node prefers the neighbors with the lowest ranks. Both nodes
/// compute the same value.
fn rank(a: NodeId, b: NodeId) -> u64 {
    let mut hasher = StableHasher::default();
    hasher.write_u64(a.min(b).as_u64());
    hasher.write_u64(a.max(b).as_u64());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    fn node(number: u64) -> NodeId {
        // Identifiers are hashes.
        NodeId::from_u64(number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// The links of each node in a full mesh of `nodes` nodes. A link is one that either end chose.
    fn chosen(nodes: u64, max_links: usize) -> Vec<BTreeSet<usize>> {
        let mut graph = alloc::vec![BTreeSet::new(); nodes as usize];
        for a in 0..nodes {
            let neighbors = Neighbors::of((0..nodes).filter(|b| *b != a).map(node));
            let links = Links::default().choice(node(a), &neighbors, max_links);
            for b in (0..nodes).filter(|b| links.contains(&node(*b))) {
                graph[a as usize].insert(b as usize);
                graph[b as usize].insert(a as usize);
            }
        }
        graph
    }

    #[test]
    fn all_neighbors_are_links_if_few_and_some_if_many() {
        assert!(chosen(10, 16).iter().all(|links| links.len() == 9));
        let graph = chosen(300, 16);
        let mean = graph.iter().map(BTreeSet::len).sum::<usize>() as f64 / 300.0;
        assert!(graph.iter().all(|links| links.len() >= 8) && mean < 17.0, "{mean}");
        let mut reached = BTreeSet::from([0]);
        let mut front = alloc::vec![0];
        while let Some(next) = front.pop() {
            front.extend(graph[next].iter().filter(|other| reached.insert(**other)));
        }
        assert_eq!(reached.len(), 300, "connected");
    }

    #[test]
    fn new_neighbors_hardly_change_the_choice() {
        let neighbors = |count: u64| Neighbors::of((1..count).map(node));
        let choose = |count| {
            let links = Links::default().choice(node(0), &neighbors(count), 16);
            links.into_iter().collect::<BTreeSet<_>>()
        };
        let kept = choose(100).intersection(&choose(101)).count();
        assert!(kept >= 7);
        let mut links = Links::default();
        choose(100).into_iter().for_each(|node| links.insert(node));
        let joined = (100..200).filter(|n| links.wants(node(0), node(*n), &neighbors(200), 16));
        assert!((1..30).contains(&joined.count()), "only those with a better rank");
    }
}
