//! A picture of an overlay: nodes and the links between neighbors.

use svg::node::Node as _;
use svg::node::element::{Circle, Group};

use super::{Layout, Picture, WIDTH, line, rounded, tooltip};
use crate::measure::Overlay;

/// The maximum number of nodes that are drawn individually. Larger overlays are shown as a heat
/// map.
pub(crate) const MAX_NODES: usize = 2_000;

/// The meaning of the color of a node.
#[derive(Clone, Debug)]
pub(crate) enum Coloring {
    /// The number of neighbors compared with the wanted number: red for none, blue for all.
    Degree(usize),
    /// The region of each node, by node number.
    Region(Vec<usize>),
}

impl Coloring {
    /// The style class of a node with this number and degree.
    fn class(&self, node: usize, degree: usize) -> String {
        match self {
            Self::Degree(wanted) => format!("v{}", level(degree, *wanted)),
            Self::Region(regions) => {
                format!("f{}", regions.get(node).copied().unwrap_or(7) % 8)
            }
        }
    }
}

/// How close a degree is to the wanted one, from 0 to 5.
pub(super) fn level(degree: usize, wanted: usize) -> usize {
    (degree * 5 / wanted.max(1)).min(5).max(usize::from(degree > 0))
}

/// Draws an overlay of up to [`MAX_NODES`] nodes. Links in only one direction are red.
#[must_use]
pub(crate) fn overlay(overlay: &Overlay, layout: &Layout, coloring: &Coloring) -> Picture {
    let mut picture = Picture::new(format!("The overlay of {} nodes", overlay.len()), WIDTH, WIDTH);
    let radius = (60.0 / (overlay.len() as f64).sqrt()).clamp(2.0, 7.0);
    let points: Vec<_> = layout
        .fitted(overlay)
        .into_iter()
        .map(|(x, y)| (12.0 + x * (WIDTH - 24.0), 12.0 + y * (WIDTH - 24.0)))
        .collect();
    let point = |index: usize| points[overlay.node(index)];

    let mut links = Group::new();
    let mut one_way = Group::new();
    for (from, to) in overlay.links() {
        if !overlay.has_link(to, from) {
            one_way.append(line(point(from), point(to), "one-way"));
        } else if from < to {
            // A symmetric link occurs in both directions, so draw it only once.
            links.append(line(point(from), point(to), "link"));
        }
    }
    picture.add(links);
    picture.add(one_way);

    for index in 0..overlay.len() {
        let node = overlay.node(index);
        let degree = overlay.neighbors(index).len();
        let (x, y) = point(index);
        let circle = Circle::new()
            .set("cx", rounded(x))
            .set("cy", rounded(y))
            .set("r", rounded(radius))
            .set("class", format!("node {}", coloring.class(node, degree)))
            .add(tooltip(format!("node {node}: {degree} neighbors")));
        picture.add(circle);
    }
    picture
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_and_link_is_drawn_once_and_broken_ones_in_red() {
        let graph = Overlay::from_links(4, [(0, 1), (1, 0), (1, 2), (2, 1), (3, 0)]);
        let layout = Layout::of(&graph, 4, 1);
        let text = overlay(&graph, &layout, &Coloring::Degree(2)).inline();

        assert_eq!(text.matches("<circle").count(), 4);
        assert_eq!(text.matches("class=\"link\"").count(), 2);
        assert_eq!(text.matches("class=\"one-way\"").count(), 1);
        assert!(text.contains("node 1: 2 neighbors") && text.contains("node v5"));

        let again = overlay(&graph, &layout, &Coloring::Degree(2)).inline();
        assert_eq!(text, again);
        let regions = Coloring::Region(vec![0, 1, 2, 0]);
        assert!(overlay(&graph, &layout, &regions).inline().contains("node f2"));
    }

    #[test]
    fn levels_range_from_no_neighbors_to_a_full_view() {
        assert_eq!([0, 1, 3, 5, 9].map(|degree| level(degree, 5)), [0, 1, 3, 5, 5]);
        assert_eq!(level(1, 100), 1, "one neighbor differs from none");
    }
}
