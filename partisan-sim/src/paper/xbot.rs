//! X-BOT (Leitão, Marques, Pereira, Rodrigues: X-BOT: a protocol for resilient optimization of
//! unstructured overlays, SRDS 2009). The gates come from an idealized model: links that are chosen
//! by cost become much cheaper, paths become slightly longer, and the number of neighbors of each
//! node does not change.

use partisan_proto::{Config, Duration};

use super::experiment::{Experiment, ProgressReporter};
use super::findings::{Findings, Gate};
use super::hyparview::{ACTIVE, JOIN_PAUSE};
use super::lab::Lab;
use super::{Options, config};
use crate::measure::Overlay;
use crate::network::latency::Latency;
use crate::picture::{Chart, Coloring, Curve, Layout, overlay};
use crate::run::workload::Bootstrap;

/// How often the overlay is measured while it is being optimized.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Two configurations that differ only in whether links are optimized.
#[derive(Clone, Debug)]
pub struct Subjects {
    /// The configuration without optimization.
    pub plain: Config,
    /// The configuration with optimization.
    pub optimized: Config,
}

/// All experiments of this module, each with HyParView and with X-BOT.
pub(super) fn experiments(options: &Options) -> Vec<Experiment> {
    let (nodes, samples) = options.scale((1_000, 200), (300, 100));
    let mut all = Vec::new();
    for seed in options.seeds() {
        let maps = [("on a plane", plane as fn(&_, _, _, _, &mut Findings)), ("in zones", zones)];
        for (map, experiment) in maps {
            let run = move |findings: &mut Findings| {
                let subjects = Subjects { plain: config::hyparview(), optimized: config::xbot() };
                experiment(&subjects, seed, nodes, samples, findings);
            };
            all.push(Experiment::new(format!("seed {seed}: {map}"), run));
        }
    }
    all
}

/// Two clusters with the same joins, without and with optimization.
struct Pair {
    plain: Lab,
    optimized: Lab,
    costs: [Vec<(f64, f64)>; 2],
}

impl Pair {
    fn run(
        subjects: &Subjects,
        seed: u64,
        nodes: usize,
        samples: usize,
        latency: &Latency,
        watch: &ProgressReporter,
    ) -> Self {
        let lab = |config: &Config| {
            Lab::new(seed, nodes, config.clone(), latency.clone(), SAMPLE_INTERVAL)
        };
        let mut pair = Self {
            plain: lab(&subjects.plain),
            optimized: lab(&subjects.optimized),
            costs: [Vec::new(), Vec::new()],
        };

        let labs = [&mut pair.plain, &mut pair.optimized].into_iter().zip(&mut pair.costs);
        for (place, (lab, costs)) in labs.enumerate() {
            lab.join(Bootstrap::Contact, JOIN_PAUSE * 5);
            for sample in 0..samples {
                watch.report_progress((place * samples + sample) as f64 / (2 * samples) as f64);
                lab.world.run_for(SAMPLE_INTERVAL);
                let overlay = Overlay::of(&lab.world);
                let cost = overlay.link_cost(|a, b| latency.least(seed, a, b).as_secs_f64());
                costs.push((lab.world.now().as_secs_f64(), cost * 1e3));
            }
        }
        pair
    }

    /// Checks what must hold for every latency model: node degrees stay the same, the overlay stays
    /// connected, and paths grow at most by the factor `growth`.
    fn check(&self, name: &str, growth: f64, findings: &mut Findings) {
        let plain = self.plain.shape();
        let optimized = self.optimized.shape();
        let at_most = |value| Some(Gate::AtMost(value));
        let at_least = |value| Some(Gate::AtLeast(value));

        let ratio = optimized.path / plain.path;
        findings.add(name, "shortest paths, of those without", "≈ 1.14", at_most(growth), ratio);
        let components = optimized.components as f64;
        findings.add(name, "components", "1", at_most(1.0), components);

        let full_view_share = optimized.degrees.share_from(ACTIVE);
        findings.add(
            name,
            "share with 5 active peers",
            "as without",
            at_least(0.98),
            full_view_share,
        );
        findings.add(name, "share with 5 without", "–", None, plain.degrees.share_from(ACTIVE));

        findings.add(name, "clustering", "≈ 0.08", None, optimized.clustering);
        findings.add(name, "clustering without", "–", None, plain.clustering);
        let violations = self.optimized.world.violations().len() as f64;
        findings.add(name, "violations", "–", at_most(0.0), violations);
    }
}

/// Returns the fraction of the link cost that must be saved on a plane, and the factor by which
/// paths may grow. Smaller clusters get looser thresholds, because a node has fewer nearby nodes,
/// and those are more often neighbors of each other.
const fn thresholds(nodes: usize) -> (f64, f64) {
    if nodes >= 1_000 { (0.7, 1.15) } else { (0.6, 1.2) }
}

/// Places nodes at random on a plane, and measures how much link costs fall and paths grow.
/// `samples` is the number of measurements, which are ten seconds apart.
pub fn plane(
    subjects: &Subjects,
    seed: u64,
    nodes: usize,
    samples: usize,
    findings: &mut Findings,
) {
    let pair = Pair::run(subjects, seed, nodes, samples, &Latency::PLANE, &findings.watch);

    let name = &format!("{nodes} nodes on a plane");
    let last = |costs: &[(f64, f64)]| costs.last().map_or(0.0, |(_, cost)| *cost);
    let [plain_costs, optimized_costs] = &pair.costs;
    let saved = 1.0 - last(optimized_costs) / last(plain_costs);
    let (min_saving, growth) = thresholds(nodes);
    let gate = Some(Gate::AtLeast(min_saving));
    findings.add(name, "link cost saved, share", "≈ 0.7", gate, saved);
    pair.check(name, growth, findings);

    let names = ["HyParView", "X-BOT"].map(str::to_owned);
    let curves =
        names.into_iter().zip(pair.costs.clone()).map(|(name, points)| Curve { name, points });
    let chart = Chart {
        title: "Mean latency of a link",
        axis: "seconds",
        curves: curves.collect(),
        range: (0.0, 1.0),
        marks: Vec::new(),
    };
    findings.chart("in milliseconds, one way", &chart);

    let points = (0..nodes).filter_map(|node| Latency::PLANE.position(seed, node)).collect();
    let layout = Layout::fixed(points);
    for (title, lab) in [("Without X-BOT", &pair.plain), ("With X-BOT", &pair.optimized)] {
        let mut picture = overlay(&Overlay::of(&lab.world), &layout, &Coloring::Degree(ACTIVE));
        picture.title = title.into();
        findings.figure("every node at its position", picture);
    }
}

/// Nodes in three zones, with 1 ms inside a zone and 80 ms between zones: measures how many links
/// stay inside.
pub fn zones(
    subjects: &Subjects,
    seed: u64,
    nodes: usize,
    samples: usize,
    findings: &mut Findings,
) {
    let latency = Latency::zones();
    let pair = Pair::run(subjects, seed, nodes, samples, &latency, &findings.watch);

    let name = &format!("{nodes} nodes in three zones");
    let inside = |lab: &Lab| {
        let same = |a, b| f64::from(u8::from(latency.region(a) == latency.region(b)));
        Overlay::of(&lab.world).link_cost(same)
    };
    let gate = Some(Gate::AtLeast(0.5));
    findings.add(name, "links inside a zone, share", "–", gate, inside(&pair.optimized));
    findings.add(name, "links inside without, share", "–", None, inside(&pair.plain));
    pair.check(name, 1.3, findings);
}
