//! Links: the neighbors that Plumtree uses. In a large full mesh, they are only a subset.
//!
//! In a full mesh of a thousand nodes, each node has 999 neighbors. Announcing every message to all
//! of them would cost a million announcements. So a node with more than `max_links` neighbors
//! chooses half of `max_links` as links, and also accepts the neighbors that choose it. The choice
//! depends on a hash of the two identifiers, so it hardly changes when other nodes come and go. The
//! result is a random graph with about `max_links` links per node, which is almost certainly
//! connected. A node that shuts down together with most of its links may add all other neighbors
//! (`shutdown.rs`).
//!
//! In every other overlay all neighbors are links, because any of them may be the only path to a
//! part of the cluster.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::announcements::Announcements;
use super::delay::DelayEstimator;
use super::pushing::Cursor;
use super::slow_links::Meter;
use crate::config::Config;
use crate::interface::Neighbors;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instance, Instant, NodeId};
use crate::wire::StableHasher;

/// The state of the link to one neighbor, shared by all trees.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) node: NodeId,
    /// The round-trip time, if it is known.
    pub(super) round_trip: Option<Duration>,
    /// How long requested messages take to arrive. This is longer than the round trip if the
    /// connection is saturated.
    pub(super) reply_delay: DelayEstimator,
    /// The IHAVEs queued for this neighbor.
    pub(super) ihave_queue: Announcements,
    /// The number of origins of which it has offered missing messages.
    pub(super) offers: usize,
    /// The bytes of application broadcasts that have arrived from it.
    pub(super) arrived: u64,
    /// The bytes of its IHAVEs for stored messages. Small messages take hardly more than these.
    pub(super) announced: u64,
    /// Its progress with each origin for which this node has a [`Flow`](super::flow::Flow).
    pub(super) cursors: OrderedMap<Instance, Cursor>,
    /// The origin that was served last from `cursors`, so that they take turns.
    pub(super) last_served: Option<Instance>,
    /// When more of the unsent messages may be sent, after a whole dose has been.
    pub(super) next_dose_at: Option<Instant>,
    /// Whether it receives fast enough to be waited for.
    pub(super) meter: Meter,
    /// Whether it has begun to shut down.
    pub(super) is_shutting_down: bool,
    /// Whether it was told that this node is shutting down.
    pub(super) knows_of_shutdown: bool,
}

impl Link {
    fn new(node: NodeId) -> Self {
        Self {
            node,
            round_trip: None,
            reply_delay: DelayEstimator::default(),
            ihave_queue: Announcements::default(),
            offers: 0,
            arrived: 0,
            announced: 0,
            cursors: OrderedMap::new(),
            last_served: None,
            next_dose_at: None,
            meter: Meter::default(),
            is_shutting_down: false,
            knows_of_shutdown: false,
        }
    }

    /// Whether messages of this origin wait to be sent to the neighbor.
    pub(super) fn has_unsent(&self, origin: Instance) -> bool {
        self.cursors.get(&origin).is_some_and(|cursor| !cursor.unsent.is_empty())
    }
}

/// All links, sorted by identifier.
#[derive(Debug, Default)]
pub(super) struct Links(Vec<Link>);

impl Links {
    /// The maximum number of neighbors at which every neighbor is still a link.
    pub(super) fn max_links(config: &Config) -> usize {
        if config.manager.is_full_mesh() { config.broadcast.max_links } else { usize::MAX }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().map(|link| link.node)
    }

    pub(super) fn at(&self, index: usize) -> NodeId {
        self.0[index].node
    }

    fn index(&self, node: NodeId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&node, |link| link.node)
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.index(node).is_ok()
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Link> {
        self.index(node).ok().map(|index| &self.0[index])
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Link> {
        self.index(node).ok().map(|index| &mut self.0[index])
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Link> + Clone {
        self.0.iter()
    }

    /// The links that have not announced a shutdown.
    pub(super) fn staying(&self) -> impl Iterator<Item = &Link> {
        self.0.iter().filter(|link| !link.is_shutting_down)
    }

    pub(super) fn is_staying(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|link| !link.is_shutting_down)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.0.iter_mut()
    }

    pub(super) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.get(node)?.round_trip
    }

    /// Adds a sample of how long the reply to a GRAFT took, or has taken so far.
    pub(super) fn sample_reply_time(&mut self, node: NodeId, span: Duration) {
        if let Some(link) = self.get_mut(node) {
            link.reply_delay.add_sample(span);
        }
    }

    /// Adds a link. Returns whether it is new.
    pub(super) fn insert(&mut self, node: NodeId) -> bool {
        match self.index(node) {
            Ok(_) => false,
            Err(index) => {
                self.0.insert(index, Link::new(node));
                true
            }
        }
    }

    /// Removes a link. Returns whether there was one.
    pub(super) fn remove(&mut self, node: NodeId) -> bool {
        let index = self.index(node);
        if let Ok(index) = index {
            self.0.remove(index);
        }
        index.is_ok()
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
        self.0.iter().filter(|link| rank(me, link.node) < node_rank).count() < max_links / 2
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
            others.truncate((max_links / 2).saturating_sub(self.staying().count()));
        }
        others
    }
}

impl Hash for Links {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for link in &self.0 {
            (link.node, link.round_trip, link.reply_delay).hash(state);
            (link.ihave_queue.len(), link.offers, &link.cursors, &link.meter).hash(state);
        }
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
        choose(100).into_iter().for_each(|node| _ = links.insert(node));
        let joined = (100..200).filter(|n| links.wants(node(0), node(*n), &neighbors(200), 16));
        assert!((1..30).contains(&joined.count()), "only those with a better rank");
    }
}
