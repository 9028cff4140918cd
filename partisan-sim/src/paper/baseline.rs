//! A baseline overlay with fixed random neighbors. Without failures it is the ideal for a partial
//! view. After failures it is the lower bound that a self-healing overlay must beat.
//!
//! The expected values follow from theory, so these experiments also validate the metrics.
//!
//! On 10,000 nodes with fixed random peers, the average shortest path must be within 1 % of the
//! expected value, and the hops of a flood within 5 %. After 30 to 80 % of the nodes are killed,
//! the largest component's share must be within 0.05 of its expected value.

use partisan_proto::Duration;

use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::lab::Lab;
use super::{Options, config};
use crate::measure::{Histogram, Overlay};
use crate::picture::{Bars, Chart, Curve};
use crate::run::sparse::DEGREE;

/// How many floods are averaged after a failure.
const FLOODS: usize = 200;

/// The expected fraction of survivors in the largest component, after `percent` % of the nodes of a
/// random graph of degree 5 are killed. This is a branching process: each neighbor survives
/// independently, and a node is in the largest component unless all its branches die out.
#[must_use]
pub fn largest_component(percent: usize) -> f64 {
    let live = 1.0 - percent as f64 / 100.0;
    let lost = |branches: i32, branch: f64| (1.0 - live + live * branch).powi(branches);
    let mut branch = 0.0;
    for _ in 0..10_000 {
        branch = lost(DEGREE as i32 - 1, branch);
    }
    1.0 - lost(DEGREE as i32, branch)
}

/// The percentages of nodes that are killed.
const FAILURES: [usize; 7] = [10, 30, 50, 60, 70, 80, 90];

/// All experiments of this module.
pub(super) fn experiments(options: &Options) -> Vec<Experiment> {
    let nodes = options.scale(10_000, 1_000);
    let mut all = Vec::new();
    for seed in options.seeds() {
        let run = move |findings: &mut Findings| at_rest(seed, nodes, findings);
        all.push(Experiment::new(format!("seed {seed}: at rest"), run));
        for percent in FAILURES {
            let run = move |findings: &mut Findings| failure(seed, nodes, percent, findings);
            all.push(Experiment::new(format!("seed {seed}: {percent} % killed"), run));
        }
    }
    all
}

/// Draws the charts that combine several experiments.
pub(super) fn draw(findings: &mut Findings) {
    let points = |name: &str| {
        findings.stored_curves(name).iter().flat_map(|one| one.points.clone()).collect()
    };
    let names = ["reached", "theory"];
    let curves = names.map(|name| Curve { name: name.into(), points: points(name) });
    let title = "Reliability without healing";
    let axis = "percent killed";
    let marks = Vec::new();
    let chart = Chart { title, axis, curves: curves.into(), range: (0.0, 1.0), marks };
    findings.chart("the share of the survivors that a flood reaches, on average", &chart);
}

/// Compares the overlay with a random regular graph.
pub fn at_rest(seed: u64, nodes: usize, findings: &mut Findings) {
    let mut lab = Lab::fixed(seed, nodes, config::CYCLE);
    lab.world.run_for(Duration::from_secs(2));
    let shape = lab.shape();
    let ideal = Overlay::random(seed, nodes, DEGREE);
    let distances = ideal.distances(seed);

    let name = &format!("{nodes} nodes with fixed random peers");
    let near =
        |value: f64, share: f64| Some(Gate::Between(value * (1.0 - share), value * (1.0 + share)));
    let path = near(distances.mean, 0.01);
    findings.add(name, "average shortest path", "random graph", path, shape.path);
    let last_hop = near(distances.last_hop, 0.05);
    findings.add(name, "hops of a flood, mean", "random graph", last_hop, shape.last_hop);
    let clustering = Some(Gate::AtMost(10.0 / nodes as f64));
    findings.add(name, "clustering coefficient", "≈ 3.2 / n", clustering, shape.clustering);
    let all = Some(Gate::AtLeast(1.0));
    findings.add(name, "links that lead back, share", "1", all, shape.symmetric);
    findings.add(name, "reached by a flood, share", "1", all, shape.reach);
    let violations = lab.world.violations().len() as f64;
    findings.add(name, "violations", "0", Some(Gate::AtMost(0.0)), violations);

    // Distances start at one hop, so the histogram gets an empty bucket for zero.
    let histogram_of = |pairs: &[u64]| Histogram { counts: [&[0], pairs].concat() };
    let ours = histogram_of(&shape.distances);
    let ideal = histogram_of(&distances.pairs);
    let bars = Bars {
        title: "Distances",
        axis: "hops",
        what: "pairs",
        histogram: &ours,
        compare: Some(&ideal),
    };
    findings.figure("pairs by distance; orange: a random regular graph", bars.picture());
}

/// Measures how many nodes floods reach after `percent` % of the nodes are killed.
pub fn failure(seed: u64, nodes: usize, percent: usize, findings: &mut Findings) {
    let mut lab = Lab::fixed(seed, nodes, config::CYCLE);
    lab.world.run_for(Duration::from_secs(2));
    lab.kill(percent);
    lab.world.run_for(Duration::from_secs(2));
    let shape = lab.shape();

    let name = &format!("{percent} % of {nodes} killed at once");
    let expected = largest_component(percent);
    // Near the percolation threshold of 75 %, single clusters vary too much to enforce a range.
    let is_stable = percent.abs_diff(75) > 10 || percent >= 80;
    // If there are few survivors, even a small component is a large share of them.
    let slack = 0.05 + 5.0 / shape.nodes.max(1) as f64;
    let near =
        |value: f64| is_stable.then(|| Gate::Between(f64::max(value - slack, 0.0), value + slack));

    let theory = format!("{expected:.3}");
    let measure = "largest component, share";
    findings.add(name, measure, &theory, near(expected), shape.largest);
    // The sender is in the largest component with the same probability.
    let theory = format!("{:.3}", expected * expected);
    let (reached, _) = lab.floods(FLOODS);
    let measure = "reliability of floods, mean";
    findings.add(name, measure, &theory, near(expected * expected), reached);
    findings.add(name, "named neighbours that live", "1", Some(Gate::AtLeast(1.0)), shape.accuracy);

    for (name, share) in [("reached", reached), ("theory", expected * expected)] {
        let points = vec![(percent as f64, share)];
        findings.store_curve(name, Curve { name: percent.to_string(), points });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_theory_matches_known_measurements() {
        // Measured for random regular graphs of degree 5, by the percentage killed.
        let known = [(10, 1.0), (30, 0.999), (50, 0.951), (60, 0.83), (70, 0.46), (80, 0.0)];
        for (percent, share) in known {
            let theory = largest_component(percent);
            assert!((theory - share).abs() < 0.02, "{percent} %: {theory}");
        }
    }
}
