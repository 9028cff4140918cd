//! Structural metrics of an overlay: degrees, clustering and connected components.

use serde::Serialize;

use super::overlay::{Overlay, share};
use crate::draw::{Label, Stream};

/// The number of steps above which [`Overlay::clustering`] uses a sample of the nodes.
const MAX_STEPS: usize = 200_000_000;

/// A count of how often each number occurs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Histogram {
    /// The count of each number, starting with 0.
    pub counts: Vec<u64>,
}

impl FromIterator<usize> for Histogram {
    fn from_iter<I: IntoIterator<Item = usize>>(numbers: I) -> Self {
        let mut counts = Vec::new();
        for number in numbers {
            if counts.len() <= number {
                counts.resize(number + 1, 0);
            }
            counts[number] += 1;
        }
        Self { counts }
    }
}

impl Histogram {
    /// Adds the counts of another histogram.
    pub fn merge(&mut self, other: &Self) {
        if self.counts.len() < other.counts.len() {
            self.counts.resize(other.counts.len(), 0);
        }
        for (mine, theirs) in self.counts.iter_mut().zip(&other.counts) {
            *mine += theirs;
        }
    }

    /// The total count.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The mean of the numbers; 0 if there are none.
    #[must_use]
    pub fn mean(&self) -> f64 {
        let sum: u64 = (0..).zip(&self.counts).map(|(number, count)| number * count).sum();
        sum as f64 / self.total().max(1) as f64
    }

    /// The smallest number that occurs; 0 if there is none.
    #[doc(alias = "min")]
    #[must_use]
    pub fn least(&self) -> usize {
        self.counts.iter().position(|count| *count > 0).unwrap_or(0)
    }

    /// The greatest number that occurs; 0 if there is none.
    #[doc(alias = "max")]
    #[must_use]
    pub fn most(&self) -> usize {
        self.counts.len().saturating_sub(1)
    }

    /// The share of numbers that are at least `number`; 1 if there are none.
    #[must_use]
    pub fn share_from(&self, number: usize) -> f64 {
        let from: u64 = self.counts.iter().skip(number).sum();
        share(from as usize, self.total() as usize)
    }
}

/// All graph metrics of an overlay.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Shape {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of weakly connected components.
    pub components: usize,
    /// The share of nodes in the largest component.
    pub largest: f64,
    /// The out-degree distribution: how many neighbors the nodes have.
    pub degrees: Histogram,
    /// The in-degree distribution: by how many nodes each node is listed as a neighbor.
    pub in_degrees: Histogram,
    /// The share of links that exist in both directions.
    pub symmetric: f64,
    /// The share of listed neighbors that are live.
    pub accuracy: f64,
    /// The clustering coefficient.
    pub clustering: f64,
    /// The average shortest path.
    pub path: f64,
    /// The longest of the shortest paths.
    pub diameter: u32,
    /// The number of hops to the last delivery of a flood, averaged over all nodes.
    pub last_hop: f64,
    /// The share of other nodes that a flood reaches, averaged over all nodes.
    pub reach: f64,
    /// The number of ordered pairs at each distance, starting with 1 hop.
    pub distances: Vec<u64>,
}

impl Shape {
    /// Measures an overlay.
    #[must_use]
    pub fn of(overlay: &Overlay, seed: u64) -> Self {
        let distances = overlay.distances(seed);
        let components = overlay.components();
        Self {
            nodes: overlay.len(),
            components: components.len(),
            largest: share(components.first().copied().unwrap_or(0), overlay.len()),
            degrees: overlay.degrees(),
            in_degrees: overlay.in_degrees(),
            symmetric: overlay.symmetric_share(),
            accuracy: overlay.accuracy(),
            clustering: overlay.clustering(),
            path: distances.mean,
            diameter: distances.diameter,
            last_hop: distances.last_hop,
            reach: distances.reach,
            distances: distances.pairs,
        }
    }
}

impl Overlay {
    /// The out-degree distribution: how many neighbors the nodes have.
    #[must_use]
    pub fn degrees(&self) -> Histogram {
        (0..self.len()).map(|vertex| self.neighbors(vertex).len()).collect()
    }

    /// The in-degree distribution: by how many nodes each node is listed as a neighbor.
    #[must_use]
    pub fn in_degrees(&self) -> Histogram {
        self.in_degree_of_each().into_iter().collect()
    }

    /// The in-degree of each vertex.
    #[must_use]
    pub fn in_degree_of_each(&self) -> Vec<usize> {
        let mut degrees = vec![0; self.len()];
        self.links().for_each(|(_, to)| degrees[to] += 1);
        degrees
    }

    /// The average clustering coefficient: the share of the pairs of a node's neighbors that are
    /// linked, averaged over all nodes. Links count in both directions. Nodes with less than two
    /// neighbors count as 0. If the views are very large, only a sample of the nodes is measured.
    #[must_use]
    pub fn clustering(&self) -> f64 {
        let graph = self.undirected();
        let steps: usize =
            (0..graph.len()).map(|vertex| graph.neighbors(vertex).len().pow(2)).sum();
        let vertices = if steps <= MAX_STEPS {
            (0..graph.len() as u32).collect()
        } else {
            // Sample enough vertices for about `MAX_STEPS` steps, with `steps` as the seed.
            graph.sample(steps as u64, graph.len() * MAX_STEPS / steps + 1)
        };
        let mut is_neighbor = vec![false; graph.len()];
        let mut sum = 0.0;
        for vertex in &vertices {
            let neighbors = graph.neighbors(*vertex as usize);
            neighbors.iter().for_each(|other| is_neighbor[*other as usize] = true);
            let ends = neighbors.iter().flat_map(|other| graph.neighbors(*other as usize));
            let linked = ends.filter(|end| is_neighbor[**end as usize]).count();
            neighbors.iter().for_each(|other| is_neighbor[*other as usize] = false);
            let pairs = neighbors.len() * neighbors.len().saturating_sub(1);
            sum += linked as f64 / pairs.max(1) as f64;
        }
        sum / vertices.len().max(1) as f64
    }

    /// The sizes of the weakly connected components, largest first.
    #[must_use]
    pub fn components(&self) -> Vec<usize> {
        let mut sizes = vec![0; self.len()];
        self.component_of_each().iter().for_each(|root| sizes[*root as usize] += 1);
        sizes.retain(|size| *size > 0);
        sizes.sort_unstable_by_key(|size| std::cmp::Reverse(*size));
        sizes
    }

    /// The component of each vertex, identified by the smallest vertex index in it.
    #[must_use]
    pub fn component_of_each(&self) -> Vec<u32> {
        let mut roots: Vec<u32> = (0..self.len() as u32).collect();
        for (from, to) in self.links() {
            let a = root(&mut roots, from as u32);
            let b = root(&mut roots, to as u32);
            roots[a.max(b) as usize] = a.min(b);
        }
        (0..self.len() as u32).map(|vertex| root(&mut roots, vertex)).collect()
    }

    /// A random graph with the same size and mean degree, for comparison.
    #[must_use]
    pub fn ideal(&self, seed: u64) -> Self {
        let degree = (self.link_count() as f64 / self.len().max(1) as f64).round() as usize;
        Self::random(Stream::new(seed, Label::Graph, 1).next_u64(), self.len(), degree)
    }
}

fn root(roots: &mut [u32], mut vertex: u32) -> u32 {
    while roots[vertex as usize] != vertex {
        // Union-find with path halving, which speeds up later lookups.
        roots[vertex as usize] = roots[roots[vertex as usize] as usize];
        vertex = roots[vertex as usize];
    }
    vertex
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_triangle_with_a_tail_has_a_known_clustering() {
        let links = [(0, 1), (1, 2), (2, 0), (2, 3)];
        let graph = Overlay::from_links(4, links);
        // Two nodes have coefficient 1, the third has 1/3, and the tail has 0.
        assert!((graph.clustering() - (1.0 + 1.0 + 1.0 / 3.0) / 4.0).abs() < 1e-9);

        let complete = Overlay::from_links(5, (0..25).map(|n| (n / 5, n % 5)));
        assert!((complete.clustering() - 1.0).abs() < 1e-9);
        assert!(Overlay::from_links(3, [(0, 1)]).clustering().abs() < 1e-9);
    }

    #[test]
    fn components_follow_links_in_both_directions() {
        let graph = Overlay::from_links(7, [(0, 1), (2, 1), (3, 4), (5, 3), (5, 4)]);
        assert_eq!(graph.components(), [3, 3, 1]);
        assert_eq!(graph.component_of_each(), [0, 0, 0, 3, 3, 3, 6]);
        assert_eq!(Overlay::default().components(), [0; 0]);
    }

    #[test]
    fn degrees_and_in_degrees_are_counted_separately() {
        let star = Overlay::from_links(5, (1..5).map(|leaf| (leaf, 0)));
        // `counts[n]` is the number of nodes of degree `n`.
        assert_eq!(star.degrees().counts, [1, 4]);
        assert_eq!(star.in_degrees().counts, [4, 0, 0, 0, 1]);
        let degrees = star.in_degrees();
        assert_eq!((degrees.least(), degrees.most(), degrees.total()), (0, 4, 5));
        assert!((degrees.mean() - 0.8).abs() < 1e-9);
        assert!((degrees.share_from(1) - 0.2).abs() < 1e-9);
        assert!((Histogram::default().share_from(3) - 1.0).abs() < 1e-9);

        let mut both = star.degrees();
        both.merge(&star.in_degrees());
        assert_eq!(both.counts, [5, 4, 0, 0, 1]);
    }

    #[test]
    fn a_shape_has_all_measures() {
        let two = Overlay::from_links(5, [(0, 1), (1, 0), (1, 2), (2, 1), (3, 4)]);
        let shape = Shape::of(&two, 1);

        assert_eq!((shape.nodes, shape.components, shape.diameter), (5, 2, 2));
        assert!((shape.largest - 0.6).abs() < 1e-9);
        assert!((shape.symmetric - 0.8).abs() < 1e-9);
        // Five ordered pairs are one hop apart, and two pairs are two hops apart.
        assert!((shape.path - (5.0 + 2.0 * 2.0) / 7.0).abs() < 1e-9);
    }
}
