//! The graph of the neighbors of all nodes, as a plain adjacency structure.

use partisan_proto::internals::types::ordered::OrderedSet;

use crate::draw::{Label, Stream};
use crate::world::World;

/// How often [`Overlay::random`] tries an edge swap to repair a self-loop or a duplicate edge.
const MAX_SWAPS: usize = 10_000;

/// A directed graph of the live nodes of a world, with a link from each node to each of its
/// neighbors. Vertices are identified by an index from 0, which the API calls a *place*.
/// [`Overlay::node`] maps it to the node's number in the world.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overlay {
    nodes: Vec<u32>,
    /// The offset of each vertex's links in `links`, plus a final end offset (the CSR format).
    starts: Vec<u32>,
    links: Vec<u32>,
    stale_links: usize,
}

impl Overlay {
    /// The current overlay of a world: the neighbors that each live node lists.
    #[must_use]
    pub fn of(world: &World) -> Self {
        let nodes: Vec<u32> = world.live().map(|node| node as u32).collect();
        // The vertex of each node. Dead nodes keep `u32::MAX`, which is never read.
        let mut vertices = vec![u32::MAX; world.hosts().len()];
        for (vertex, node) in nodes.iter().enumerate() {
            vertices[*node as usize] = vertex as u32;
        }

        let mut overlay = Self { nodes, starts: vec![0], ..Self::default() };
        for vertex in 0..overlay.nodes.len() {
            let first_link = overlay.links.len();
            let host = &world.hosts()[overlay.nodes[vertex] as usize];
            for neighbor in host.node().into_iter().flat_map(|node| node.neighbors().iter()) {
                let number = world.number(neighbor.node);
                let alive = number.filter(|number| {
                    let node = world.hosts()[*number].node();
                    node.is_some_and(|node| node.instance() == neighbor)
                });
                match alive {
                    Some(number) => overlay.links.push(vertices[number]),
                    None => overlay.stale_links += 1,
                }
            }
            overlay.links[first_link..].sort_unstable();
            overlay.starts.push(overlay.links.len() as u32);
        }
        overlay
    }

    /// Creates a graph with `nodes` vertices from directed links. Self-loops and duplicates are
    /// ignored.
    ///
    /// # Panics
    /// If a link has an end outside the graph.
    #[must_use]
    pub fn from_links(nodes: usize, links: impl IntoIterator<Item = (u32, u32)>) -> Self {
        let mut lists = vec![OrderedSet::new(); nodes];
        for (from, to) in links {
            assert!((to as usize) < nodes, "link to vertex {to}, but the graph has {nodes}");
            if from != to {
                lists[from as usize].insert(to);
            }
        }
        Self::from_lists(&lists)
    }

    fn from_lists<'a, L>(lists: &'a [L]) -> Self
    where
        &'a L: IntoIterator<Item = &'a u32>,
    {
        let nodes = (0..lists.len() as u32).collect();
        let mut overlay = Self { nodes, starts: vec![0], ..Self::default() };
        for list in lists {
            overlay.links.extend(list);
            overlay.starts.push(overlay.links.len() as u32);
        }
        overlay
    }

    /// A random regular graph, the ideal partial view. Every node has `degree` neighbors, drawn
    /// uniformly. A graph with at most `degree + 1` nodes is complete. If both numbers are odd, one
    /// node has one neighbor less.
    #[must_use]
    pub fn random(seed: u64, nodes: usize, degree: usize) -> Self {
        if nodes <= degree + 1 {
            let all = 0..nodes as u32;
            let links = all.clone().flat_map(|a| all.clone().map(move |b| (a, b)));
            return Self::from_links(nodes, links);
        }

        // The configuration model: shuffle `degree` link ends per node, and pair them up.
        let mut stream = Stream::new(seed, Label::Graph, nodes as u64);
        let mut ends: Vec<u32> =
            (0..nodes as u32).flat_map(|node| std::iter::repeat_n(node, degree)).collect();
        for i in (1..ends.len()).rev() {
            ends.swap(i, stream.below(i + 1));
        }

        let mut lists: Vec<Vec<u32>> = vec![Vec::with_capacity(degree); nodes];
        let mut rejected = Vec::new();
        for pair in ends.chunks_exact(2) {
            if !link(&mut lists, pair[0], pair[1]) {
                rejected.push((pair[0], pair[1]));
            }
        }

        // Repair the pairs that would have been self-loops or duplicate edges.
        for (a, b) in rejected {
            swap_edges(&mut lists, a, b, &mut stream);
        }
        lists.iter_mut().for_each(|list| list.sort_unstable());
        Self::from_lists(&lists)
    }

    /// The number of nodes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether the graph has no nodes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The number in the world of the node at this vertex index.
    #[must_use]
    pub fn node(&self, vertex: usize) -> usize {
        self.nodes[vertex] as usize
    }

    /// The vertex index of the node with this number, if the node is live.
    #[doc(alias = "vertex index")]
    #[must_use]
    pub fn place(&self, node: usize) -> Option<usize> {
        self.nodes.binary_search(&(node as u32)).ok()
    }

    /// The neighbors of a vertex, in ascending order.
    #[must_use]
    pub fn neighbors(&self, vertex: usize) -> &[u32] {
        &self.links[self.starts[vertex] as usize..self.starts[vertex + 1] as usize]
    }

    /// All links as pairs of vertex indices.
    pub fn links(&self) -> impl Iterator<Item = (usize, usize)> {
        let vertices = 0..self.len();
        vertices.flat_map(|from| self.neighbors(from).iter().map(move |to| (from, *to as usize)))
    }

    /// The number of links, with each direction counted.
    #[must_use]
    pub const fn link_count(&self) -> usize {
        self.links.len()
    }

    /// Whether there is a link from one vertex to another.
    #[must_use]
    pub fn has_link(&self, from: usize, to: usize) -> bool {
        self.neighbors(from).binary_search(&(to as u32)).is_ok()
    }

    /// The number of stale links: listed neighbors that are down or have a new incarnation.
    #[doc(alias = "stale links")]
    #[must_use]
    pub const fn astray(&self) -> usize {
        self.stale_links
    }

    /// The share of listed neighbors that are live; 1 if none is listed.
    #[must_use]
    pub fn accuracy(&self) -> f64 {
        share(self.links.len(), self.links.len() + self.stale_links)
    }

    /// The share of links that exist in both directions; 1 if there are no links.
    #[must_use]
    pub fn symmetric_share(&self) -> f64 {
        let mutual = self.links().filter(|(from, to)| self.has_link(*to, *from)).count();
        share(mutual, self.links.len())
    }

    /// The same graph with every link in both directions.
    #[must_use]
    pub fn undirected(&self) -> Self {
        let mut lists = vec![Vec::new(); self.len()];
        for (from, to) in self.links() {
            lists[from].push(to as u32);
            if !self.has_link(to, from) {
                lists[to].push(from as u32);
            }
        }
        lists.iter_mut().for_each(|list| list.sort_unstable());
        Self {
            nodes: self.nodes.clone(),
            stale_links: self.stale_links,
            ..Self::from_lists(&lists)
        }
    }

    /// The mean cost of a link, given the cost between two nodes of the world; 0 if there are no
    /// links.
    #[must_use]
    pub fn link_cost(&self, cost: impl Fn(usize, usize) -> f64) -> f64 {
        let costs = self.links().map(|(from, to)| cost(self.node(from), self.node(to)));
        costs.sum::<f64>() / self.links.len().max(1) as f64
    }
}

/// The share of `part` in `whole`; 1 if `whole` is 0.
pub(super) fn share(part: usize, whole: usize) -> f64 {
    if whole == 0 { 1.0 } else { part as f64 / whole as f64 }
}

fn link(lists: &mut [Vec<u32>], a: u32, b: u32) -> bool {
    let free = a != b && !lists[a as usize].contains(&b);
    if free {
        lists[a as usize].push(b);
        lists[b as usize].push(a);
    }
    free
}

/// Repairs a pair that cannot be linked with an edge swap: replaces a random link `x`-`y` with
/// `a`-`x` and `b`-`y`.
fn swap_edges(lists: &mut [Vec<u32>], a: u32, b: u32, stream: &mut Stream) {
    for _ in 0..MAX_SWAPS {
        let x = stream.below(lists.len()) as u32;
        if lists[x as usize].is_empty() {
            continue;
        }
        let y = lists[x as usize][stream.below(lists[x as usize].len())];
        let free = |a: u32, b: u32| a != b && !lists[a as usize].contains(&b);
        if free(a, x) && free(b, y) {
            lists[x as usize].retain(|other| *other != y);
            lists[y as usize].retain(|other| *other != x);
            link(lists, a, x);
            link(lists, b, y);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_way_links_lower_the_symmetric_share() {
        // The self-loop is dropped, and only the link from 1 to 2 has no reverse.
        let overlay = Overlay::from_links(4, [(0, 1), (1, 0), (1, 2), (2, 3), (3, 2), (2, 2)]);
        assert_eq!(overlay.link_count(), 5);
        assert!((overlay.symmetric_share() - 0.8).abs() < 1e-9);

        let both = overlay.undirected();
        assert!(both.has_link(2, 1) && both.symmetric_share() >= 1.0);
        assert_eq!(both.neighbors(2), [1, 3]);
    }

    #[test]
    fn the_link_cost_is_the_mean_of_all_links() {
        let line = Overlay::from_links(3, [(0, 1), (1, 0), (1, 2), (2, 1)]);
        let cost = line.link_cost(|a, b| a.max(b) as f64);
        assert!((cost - 1.5).abs() < 1e-9);
        assert!(Overlay::default().link_cost(|_, _| 1.0).abs() < 1e-9);
    }

    #[test]
    fn a_random_graph_is_regular_and_deterministic() {
        let graph = Overlay::random(5, 200, 5);
        assert!((0..200).all(|vertex| graph.neighbors(vertex).len() == 5));
        assert!(graph.symmetric_share() >= 1.0 && graph.links().all(|(a, b)| a != b));
        assert_eq!(graph, Overlay::random(5, 200, 5));
        assert_ne!(graph, Overlay::random(6, 200, 5));
        assert_eq!(Overlay::random(1, 6, 5).link_count(), 30, "the complete graph is the only one");
        assert_eq!(Overlay::random(1, 0, 5).len(), 0);
    }

    #[test]
    fn the_overlay_of_a_world_has_the_links_of_its_live_nodes() {
        let mut world = World::new(crate::WorldOptions::default());
        world.add_nodes(4);
        (1..4).for_each(|node| _ = world.join(node, 0));
        world.run_for(partisan_proto::Duration::from_secs(20));

        let overlay = Overlay::of(&world);
        assert_eq!((overlay.len(), overlay.link_count(), overlay.astray()), (4, 12, 0));

        // The three survivors still list node 1, so each has one stale link among its three.
        world.crash(1);
        let overlay = Overlay::of(&world);
        assert_eq!((overlay.len(), overlay.link_count(), overlay.astray()), (3, 6, 3));
        assert_eq!((overlay.place(1), overlay.place(3), overlay.node(2)), (None, Some(2), 3));
        assert!((overlay.accuracy() - 2.0 / 3.0).abs() < 1e-9);
    }
}
