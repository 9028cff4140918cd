//! Positions for drawing nodes: a force-directed layout that depends only on the overlay and the
//! seed.
//!
//! Neighbors attract each other, all nodes repel each other, and the center attracts all nodes
//! slightly (Fruchterman and Reingold). Distant nodes are combined by the cells of a grid, so a
//! round takes little more than linear time.

use crate::draw::{Label, Stream};
use crate::measure::Overlay;

/// How strongly the center attracts nodes, relative to their distance.
const GRAVITY: f64 = 0.02;
/// How strongly the center attracts each component as a whole. No link counters the repulsion
/// between components, so without this an isolated node would drift far away, and the rest of the
/// picture would shrink to fit.
const COMPONENT_GRAVITY: f64 = 1.0;

/// The position of every node of a world, dead ones included, by node number.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    points: Vec<(f64, f64)>,
    /// Whether the coordinates are from 0 to 1 already and must not be scaled.
    fits: bool,
}

impl Layout {
    /// Random positions, determined by the seed.
    #[must_use]
    pub(crate) fn scattered(seed: u64, nodes: usize) -> Self {
        let mut stream = Stream::new(seed, Label::Place, u64::MAX);
        let mut coordinate = || (stream.next_u64() >> 11) as f64 / (1_u64 << 52) as f64 - 1.0;
        let points = (0..nodes).map(|_| (coordinate(), coordinate())).collect();
        Self { points, fits: false }
    }

    /// Fixed positions, each coordinate from 0 to 1.
    #[must_use]
    pub(crate) const fn fixed(points: Vec<(f64, f64)>) -> Self {
        Self { points, fits: true }
    }

    /// Computes the layout of an overlay in a world of `nodes` nodes, starting with random
    /// positions.
    #[cfg(test)]
    pub(crate) fn of(overlay: &Overlay, nodes: usize, seed: u64) -> Self {
        let mut layout = Self::scattered(seed, nodes);
        layout.settle(overlay, 150, 0.3);
        layout
    }

    /// Improves the positions in `rounds` rounds. `heat` is the maximum distance that a node moves
    /// in the first round. It decreases from round to round.
    pub(crate) fn settle(&mut self, overlay: &Overlay, rounds: usize, heat: f64) {
        if overlay.is_empty() {
            return;
        }

        let mut points: Vec<_> =
            (0..overlay.len()).map(|index| self.points[overlay.node(index)]).collect();
        let ideal = 2.0 / (overlay.len() as f64).sqrt();
        let components = overlay.component_of_each();
        for round in 0..rounds {
            let heat = heat * (1.0 - round as f64 / rounds as f64).powi(2) + 0.001;
            let mut forces = repulsion(&points, ideal);

            // Each link pulls its two ends together.
            for (from, to) in overlay.links() {
                let dx = points[to].0 - points[from].0;
                let dy = points[to].1 - points[from].1;
                let pull = (dx * dx + dy * dy).sqrt() / ideal / 2.0;
                for (index, sign) in [(from, 1.0), (to, -1.0)] {
                    forces[index].0 += sign * dx * pull;
                    forces[index].1 += sign * dy * pull;
                }
            }

            // Each component is pulled toward the origin as a whole.
            for (force, center) in forces.iter_mut().zip(centers(&points, &components)) {
                force.0 -= COMPONENT_GRAVITY * center.0 / ideal;
                force.1 -= COMPONENT_GRAVITY * center.1 / ideal;
            }

            // Add gravity, and move each node along its force by at most `heat`.
            for (point, force) in points.iter_mut().zip(&forces) {
                let x = force.0 - GRAVITY * point.0 / ideal;
                let y = force.1 - GRAVITY * point.1 / ideal;
                let size = (x * x + y * y).sqrt().max(1e-12);
                let step = size.min(heat);
                *point = (point.0 + x / size * step, point.1 + y / size * step);
            }
        }

        for (index, point) in points.into_iter().enumerate() {
            self.points[overlay.node(index)] = point;
        }
    }

    /// The positions of all nodes, each coordinate from 0 to 1. They are scaled so that the nodes
    /// of the overlay fill the square.
    #[must_use]
    pub(crate) fn fitted(&self, overlay: &Overlay) -> Vec<(f64, f64)> {
        if self.fits {
            return self.points.clone();
        }
        let points = (0..overlay.len()).map(|index| self.points[overlay.node(index)]);
        let (min, max) = bounds(points);
        let size = (max.0 - min.0).max(max.1 - min.1).max(1e-9);
        let middle = ((min.0 + max.0) / 2.0, (min.1 + max.1) / 2.0);
        let fit = |at: f64, middle: f64| (0.5 + (at - middle) / size).clamp(0.0, 1.0);
        self.points.iter().map(|(x, y)| (fit(*x, middle.0), fit(*y, middle.1))).collect()
    }
}

/// The center of the component of each point.
fn centers(points: &[(f64, f64)], components: &[u32]) -> Vec<(f64, f64)> {
    let mut sums = vec![(0.0, 0.0, 0.0); points.len()];
    for (point, component) in points.iter().zip(components) {
        let (x, y, count) = &mut sums[*component as usize];
        *x += point.0;
        *y += point.1;
        *count += 1.0;
    }
    components
        .iter()
        .map(|it| sums[*it as usize])
        .map(|(x, y, count)| (x / count, y / count))
        .collect()
}

/// The corners of the bounding box of some points.
fn bounds(points: impl Iterator<Item = (f64, f64)>) -> ((f64, f64), (f64, f64)) {
    let start = ((f64::MAX, f64::MAX), (f64::MIN, f64::MIN));
    points.fold(start, |(min, max), point| {
        ((point.0.min(min.0), point.1.min(min.1)), (point.0.max(max.0), point.1.max(max.1)))
    })
}

/// The repulsive force on each point.
fn repulsion(points: &[(f64, f64)], ideal: f64) -> Vec<(f64, f64)> {
    let grid = Grid::new(points);
    let push = |to: (f64, f64), from: (f64, f64), mass: f64| {
        let dx = to.0 - from.0;
        let dy = to.1 - from.1;
        let square = (dx * dx + dy * dy).max(1e-9);
        let force = mass * ideal * ideal / square;
        (dx * force, dy * force)
    };

    let mut forces = Vec::with_capacity(points.len());
    for (index, point) in points.iter().enumerate() {
        let (column, row) = grid.cell(*point);
        let mut force = (0.0, 0.0);
        for (number, cell) in grid.cells.iter().enumerate() {
            let is_near = (number % grid.side).abs_diff(column) <= 1
                && (number / grid.side).abs_diff(row) <= 1;
            // A distant cell acts as one mass at its center. Points in nearby cells act one by one.
            if is_near {
                for other in cell.iter().filter(|other| **other as usize != index) {
                    let (x, y) = push(*point, points[*other as usize], 1.0);
                    force = (force.0 + x, force.1 + y);
                }
            } else if !cell.is_empty() {
                let (x, y) = push(*point, grid.centers[number], cell.len() as f64);
                force = (force.0 + x, force.1 + y);
            }
        }
        forces.push(force);
    }
    forces
}

struct Grid {
    side: usize,
    corner: (f64, f64),
    size: f64,
    cells: Vec<Vec<u32>>,
    centers: Vec<(f64, f64)>,
}

impl Grid {
    fn new(points: &[(f64, f64)]) -> Self {
        // About four points per cell.
        let side = ((points.len() as f64).sqrt() / 2.0).ceil().max(1.0) as usize;
        let (min, max) = bounds(points.iter().copied());
        let size = (max.0 - min.0).max(max.1 - min.1).max(1e-9) / side as f64;
        let cells = vec![Vec::new(); side * side];
        let centers = vec![(0.0, 0.0); side * side];
        let mut grid = Self { side, corner: min, size, cells, centers };

        for (index, point) in points.iter().enumerate() {
            let (column, row) = grid.cell(*point);
            let number = row * side + column;
            grid.cells[number].push(index as u32);

            // The center is the running mean of the cell's points.
            let center = &mut grid.centers[number];
            let count = grid.cells[number].len() as f64;
            *center =
                (center.0 + (point.0 - center.0) / count, center.1 + (point.1 - center.1) / count);
        }
        grid
    }

    fn cell(&self, point: (f64, f64)) -> (usize, usize) {
        let index = |at: f64, from: f64| (((at - from) / self.size) as usize).min(self.side - 1);
        (index(point.0, self.corner.0), index(point.1, self.corner.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbors_are_closer_than_other_nodes() {
        let overlay = Overlay::random(1, 60, 3);
        let layout = Layout::of(&overlay, 60, 1);
        let points = layout.fitted(&overlay);

        let distance = |a: usize, b: usize| {
            ((points[a].0 - points[b].0).powi(2) + (points[a].1 - points[b].1).powi(2)).sqrt()
        };
        let near = overlay.link_cost(distance);
        let all = (0..60).flat_map(|a| (0..60).map(move |b| (a, b)));
        let far = all.map(|(a, b)| distance(a, b)).sum::<f64>() / 3_600.0;

        assert!(near < 0.6 * far, "{near} and {far}");
        assert!(points.iter().all(|(x, y)| (0.0..=1.0).contains(x) && (0.0..=1.0).contains(y)));
        assert_eq!(points, Layout::of(&overlay, 60, 1).fitted(&overlay));
    }

    #[test]
    fn isolated_nodes_do_not_shrink_the_cluster() {
        for (nodes, seed) in [(10, 1), (60, 2), (300, 3)] {
            let cluster = Overlay::random(seed, nodes, 4);
            let links = cluster.links().map(|(from, to)| (from as u32, to as u32));
            let overlay = Overlay::from_links(nodes + 4, links);

            let points = Layout::of(&overlay, nodes + 4, seed).fitted(&overlay);
            let (min, max) = bounds(points[..nodes].iter().copied());
            assert!((max.0 - min.0).max(max.1 - min.1) > 0.5, "{nodes}: {min:?} {max:?}");
        }
    }

    #[test]
    fn the_smallest_overlays_have_a_layout() {
        for nodes in 0..4 {
            let overlay = Overlay::random(1, nodes, 2);
            let points = Layout::of(&overlay, nodes, 1).fitted(&overlay);
            assert!(points.iter().all(|(x, y)| x.is_finite() && y.is_finite()));
        }
    }
}
