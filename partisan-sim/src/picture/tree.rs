//! A picture of a broadcast tree: the sender in the center, and all other nodes on the ring of
//! their hop.

use std::f64::consts::TAU;

use svg::node::Node as _;
use svg::node::element::{Circle, Group};

use partisan_proto::Duration;

use super::{Picture, WIDTH, line, number, rounded, tooltip};
use crate::measure::{Flood, Overlay, Stop};

/// The role of a link in a broadcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edge {
    /// The link carries payloads.
    Eager,
    /// The link carries only announcements, or copies that arrive too late.
    Lazy,
}

/// The path of a broadcast. Its vectors are indexed by a node's position in the [`Overlay`].
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    /// The node from which each node received the message. `None` for the source and for nodes that
    /// the message did not reach.
    pub parents: Vec<Option<u32>>,
    /// The number of hops to each node, or `None` if the message did not reach it.
    pub hops: Vec<Option<u32>>,
    /// The latency of the message to each node, if it is known.
    pub spans: Vec<Option<Duration>>,
}

impl From<&Flood> for Tree {
    fn from(flood: &Flood) -> Self {
        let spans = vec![None; flood.hops.len()];
        Self { parents: flood.parents.clone(), hops: flood.hops.clone(), spans }
    }
}

/// The number of different colors for branches.
const COLORS: usize = 7;

impl Tree {
    /// Creates the tree of a message from its deliveries. If a node got the message from a node
    /// that is no longer in the overlay, a new branch starts there.
    #[must_use]
    pub(crate) fn of(stops: &[Stop], overlay: &Overlay) -> Self {
        let nobody = vec![None; overlay.len()];
        let mut tree =
            Self { parents: nobody.clone(), hops: nobody, spans: vec![None; overlay.len()] };
        let Some(first) = stops.first() else {
            return tree;
        };
        for stop in stops {
            let Some(index) = overlay.place(stop.node) else { continue };
            let parent = stop.from.and_then(|from| overlay.place(from));
            // Derive the hop count from the parent, because a message that was fetched from a store
            // has lost its own count.
            let above = parent.and_then(|parent| tree.hops[parent]).map_or(0, |hops| hops + 1);
            tree.parents[index] = parent.map(|parent| parent as u32);
            tree.hops[index] = Some(above.max(u32::from(stop.from.is_some())));
            tree.spans[index] = Some(stop.at.since(first.at));
        }
        tree
    }

    /// How many nodes got the message, the maximum number of hops, and the longest time if it is
    /// known.
    #[must_use]
    pub(crate) fn extent(&self) -> (usize, u32, Option<Duration>) {
        let hops = self.hops.iter().flatten();
        let last = self.spans.iter().flatten().max().copied();
        (hops.clone().count(), hops.max().copied().unwrap_or(0), last)
    }

    /// Draws the tree over the overlay. Links of the tree are solid, with one color for each
    /// branch. All others are dotted.
    #[must_use]
    pub(crate) fn picture(&self, overlay: &Overlay) -> Picture {
        let mut picture = Picture::new("A broadcast, hop by hop", WIDTH, WIDTH);
        let (_, deepest, _) = self.extent();
        let angles = self.angles();
        let center = WIDTH / 2.0;
        let radius = |hop: u32| f64::from(hop) * (center - 14.0) / f64::from(deepest.max(1));
        let points: Vec<Option<(f64, f64)>> = angles
            .iter()
            .zip(&self.hops)
            .map(|(angle, hop)| {
                let (y, x) = angle.sin_cos();
                hop.map(|hop| (center + radius(hop) * x, center + radius(hop) * y))
            })
            .collect();

        for hop in 1..=deepest {
            let ring = Circle::new().set("cx", center).set("cy", center);
            picture.add(ring.set("r", rounded(radius(hop))).set("class", "ring"));
        }
        self.draw_links(&mut picture, overlay, &points);
        self.draw_nodes(&mut picture, overlay, &points);

        // The labels are drawn last, because lines may end at the top of the rings.
        for hop in 1..=deepest {
            let at = (center + 4.0, center - radius(hop) + 12.0);
            picture.text(at, "label hop", &hop.to_string());
        }
        picture
    }

    fn draw_links(&self, picture: &mut Picture, overlay: &Overlay, points: &[Option<(f64, f64)>]) {
        let mut lazy = Group::new();
        let mut eager = Group::new();
        for (from, to) in overlay.links() {
            let (Some(a), Some(b)) = (points[from], points[to]) else {
                continue;
            };
            // A symmetric link occurs in both directions, so draw it only once.
            let is_duplicate = overlay.has_link(to, from) && from > to;
            if self.edge(from, to) == Edge::Lazy && !is_duplicate {
                lazy.append(line(a, b, "lazy"));
            }
        }
        let branches = self.branches();
        for (to, parent) in self.parents.iter().enumerate() {
            let from = parent.and_then(|parent| points[parent as usize]);
            if let (Some(a), Some(b)) = (from, points[to]) {
                eager.append(line(a, b, &format!("eager s{}", branches[to])));
            }
        }
        picture.add(lazy);
        picture.add(eager);
    }

    fn draw_nodes(&self, picture: &mut Picture, overlay: &Overlay, points: &[Option<(f64, f64)>]) {
        let size = (60.0 / (overlay.len() as f64).sqrt()).clamp(1.6, 6.0);
        let branches = self.branches();
        for index in 0..overlay.len() {
            let (Some((x, y)), Some(hop)) = (points[index], self.hops[index]) else {
                continue;
            };

            let class = match self.parents[index] {
                None if hop == 0 => "node root".to_owned(),
                _ => format!("node f{}", branches[index]),
            };
            let circle = Circle::new().set("cx", rounded(x)).set("cy", rounded(y));
            let size = if hop == 0 { size * 1.5 } else { size };
            let circle = circle.set("r", rounded(size)).set("class", class);
            picture.add(circle.add(tooltip(self.tooltip(overlay, index))));
        }
    }

    fn tooltip(&self, overlay: &Overlay, index: usize) -> String {
        let mut text = format!("node {}", overlay.node(index));
        if let Some(hop) = self.hops[index] {
            text += &format!(": hop {hop}");
        }
        if let Some(parent) = self.parents[index] {
            text += &format!(", from node {}", overlay.node(parent as usize));
        }
        if let Some(span) = self.spans[index] {
            text += &format!(", after {} ms", number((span.as_secs_f64() * 1e5).round() / 100.0));
        }
        text
    }

    /// The reached nodes, ordered so that each parent comes before its children.
    fn order(&self) -> Vec<usize> {
        let reached = (0..self.hops.len()).filter(|index| self.hops[*index].is_some());
        let mut order: Vec<usize> = reached.collect();
        order.sort_by_key(|index| (self.hops[*index], self.parents[*index], *index));
        order
    }

    /// The color of each node, given by the neighbor of the source through which the message came.
    fn branches(&self) -> Vec<usize> {
        let mut branches = vec![0; self.hops.len()];
        let mut count = 0;
        for index in self.order() {
            branches[index] = match self.parents[index].map(|parent| parent as usize) {
                Some(parent) if self.hops[parent] != Some(0) => branches[parent],
                // This node starts a new branch. The source itself uses up no color.
                _ => {
                    count += usize::from(self.hops[index] != Some(0));
                    (count + COLORS - 1) % COLORS
                }
            };
        }
        branches
    }

    /// Whether a link is part of the tree, in either direction.
    #[must_use]
    pub(crate) fn edge(&self, from: usize, to: usize) -> Edge {
        let of_tree =
            self.parents[to] == Some(from as u32) || self.parents[from] == Some(to as u32);
        if of_tree { Edge::Eager } else { Edge::Lazy }
    }

    /// The angle of each node around the center. The sector of a subtree is proportional to its
    /// number of leaves.
    fn angles(&self) -> Vec<f64> {
        let order = self.order();
        let mut leaves = vec![0_u32; self.hops.len()];
        for index in order.iter().rev() {
            leaves[*index] = leaves[*index].max(1);
            if let Some(parent) = self.parents[*index] {
                leaves[parent as usize] += leaves[*index];
            }
        }

        let mut angles = vec![0.0; self.hops.len()];
        // For each node: the start of its sector, the width, and the part that its children
        // already use.
        let mut sectors = vec![(0.0, TAU, 0.0); self.hops.len()];
        for index in order {
            if let Some(parent) = self.parents[index] {
                let (start, width, used) = &mut sectors[parent as usize];
                let share = f64::from(leaves[index]) / f64::from(leaves[parent as usize].max(1));
                let child_start = *start + *used;
                let child_width = *width * share;
                *used += child_width;
                sectors[index] = (child_start, child_width, 0.0);
            }
            let (start, width, _) = sectors[index];
            angles[index] = start + width / 2.0;
        }
        angles
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_links_are_solid_and_other_links_are_dotted() {
        let ring =
            Overlay::from_links(5, (0..5).flat_map(|n: u32| [(n, (n + 1) % 5), ((n + 1) % 5, n)]));
        let tree = Tree::from(&ring.flood(0));
        let text = tree.picture(&ring).inline();

        // The flood uses four of the five links, and the picture has a ring for each of two hops.
        assert_eq!(text.matches("class=\"eager s").count(), 4);
        assert_eq!(text.matches("class=\"lazy\"").count(), 1);
        assert_eq!(text.matches("class=\"ring\"").count(), 2);
        assert_eq!(text.matches("class=\"node").count(), 5);
        assert!(text.contains("node 3: hop 2, from node 4") && !text.contains("NaN"));
        assert_eq!((tree.edge(0, 1), tree.edge(1, 0)), (Edge::Eager, Edge::Eager));
    }

    #[test]
    fn a_tree_shows_the_path_of_the_message() {
        let ring =
            Overlay::from_links(5, (0..5).flat_map(|n: u32| [(n, (n + 1) % 5), ((n + 1) % 5, n)]));
        let at = partisan_proto::Instant::from_millis;
        let stop = |node, from, hops, time| Stop { node, from, hops, at: at(time) };

        // The message takes the long way round the ring. The fourth node got it from a store, with
        // a wrong number of hops.
        let stops = [
            stop(1, None, 0, 100),
            stop(2, Some(1), 1, 110),
            stop(3, Some(2), 2, 125),
            stop(4, Some(3), 1, 130),
            stop(9, Some(4), 4, 135),
        ];

        // Node 9 is not in the overlay, so four nodes count, and the last has it after 30 ms.
        let tree = Tree::of(&stops, &ring);
        assert_eq!(tree.hops, [None, Some(0), Some(1), Some(2), Some(3)]);
        assert_eq!(tree.extent(), (4, 3, Some(Duration::from_millis(30))));

        let text = tree.picture(&ring).inline();
        assert!(text.contains("node 3: hop 2, from node 2, after 25 ms"));
        assert_eq!(text.matches("class=\"eager s0\"").count(), 3);
    }

    #[test]
    fn each_branch_of_the_source_has_its_own_color() {
        let star = Overlay::from_links(4, [(0, 1), (0, 2), (2, 3)]);
        let branches = Tree::from(&star.flood(0)).branches();
        assert_eq!(branches[1..], [0, 1, 1]);
    }

    #[test]
    fn children_share_the_sector_of_their_parent() {
        let star = Overlay::from_links(5, (1..5).map(|leaf| (0, leaf)));
        let angles = Tree::from(&star.flood(0)).angles();
        let gaps: Vec<_> = (2..5).map(|leaf| angles[leaf] - angles[leaf - 1]).collect();
        assert!(gaps.iter().all(|gap| (gap - TAU / 4.0).abs() < 1e-9), "{angles:?}");
    }

    #[test]
    fn unreached_nodes_are_not_drawn() {
        let two = Overlay::from_links(4, [(0, 1), (1, 0), (2, 3), (3, 2)]);
        let text = Tree::from(&two.flood(0)).picture(&two).inline();
        assert_eq!(text.matches("class=\"node").count(), 2);
    }
}
