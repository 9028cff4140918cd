//! A heat map for an overlay that is too large to draw its nodes individually.

use svg::node::element::Rectangle;

use super::{Picture, WIDTH, number, rounded, tooltip};
use crate::measure::Overlay;

const CELLS: usize = 48;

/// Draws the number of links between blocks of nodes. The nodes are in the order in which they were
/// added. In a random overlay the map is uniform. A bright diagonal or corner shows that the order
/// of joining still has an effect.
#[must_use]
pub(crate) fn heat_map(overlay: &Overlay) -> Picture {
    let title = format!("The links of {} nodes, by block", number(overlay.len() as f64));
    let mut picture = Picture::new(title, WIDTH, WIDTH);

    // Count the links between each two blocks of consecutive nodes.
    let cells = CELLS.min(overlay.len().max(1));
    let block = |place: usize| place * cells / overlay.len().max(1);
    let mut counts = vec![0_usize; cells * cells];
    for (from, to) in overlay.links() {
        counts[block(from) * cells + block(to)] += 1;
    }

    let max = counts.iter().copied().max().unwrap_or(0).max(1) as f64;
    let side = (WIDTH - 24.0) / cells as f64;
    for (cell, count) in counts.iter().enumerate() {
        let row = cell / cells;
        let column = cell % cells;
        let first_of = |block: usize| (block * overlay.len()).div_ceil(cells);
        let text = format!(
            "nodes {}–{} to {}–{}: {count} links",
            first_of(row),
            first_of(row + 1).saturating_sub(1),
            first_of(column),
            first_of(column + 1).saturating_sub(1)
        );
        let rectangle = Rectangle::new()
            .set("x", rounded(12.0 + column as f64 * side))
            .set("y", rounded(12.0 + row as f64 * side))
            .set("width", rounded(side))
            .set("height", rounded(side))
            .set("fill-opacity", (*count as f64 / max * 100.0).round() / 100.0)
            .set("class", "f0");
        picture.add(rectangle.add(tooltip(text)));
    }
    picture
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_link_is_counted_in_its_block() {
        let graph = Overlay::random(1, 4_800, 5);
        let text = heat_map(&graph).inline();
        assert_eq!(text.matches("<rect").count(), CELLS * CELLS);

        let counts = text.split(": ").skip(1).filter_map(|part| part.split(" links").next());
        let total: usize = counts.filter_map(|count| count.parse::<usize>().ok()).sum();
        // 4,800 nodes with five links each.
        assert_eq!(total, 24_000);
        assert!(text.contains("nodes 100–199 to 0–99"));
        assert!(!heat_map(&Overlay::default()).inline().contains("NaN"));
    }
}
