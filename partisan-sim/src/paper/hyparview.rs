//! HyParView (Leitão, Pereira, Rodrigues: HyParView: a membership protocol for reliable
//! gossip-based broadcast, DSN 2007): reproduces Table 1 and Figures 2 to 5. It also measures flash
//! crowds, which the paper does not examine.
//!
//! The experiments are those of the paper. They work with any manager that has neighbors (a
//! [`Subject`]), but the acceptance thresholds ([`Gate`]s) are those for HyParView.
//!
//! As in the paper, active views hold 5 nodes, passive views hold 30, and random walks take 6 and 3
//! hops. A cycle is one shuffle period.

use partisan_proto::wire::ControlMessage;
use partisan_proto::{Config, Duration};

use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::lab::Lab;
use super::{Options, config};
use crate::measure::{Histogram, Overlay, Shape};
use crate::network::latency::Latency;
use crate::picture::{Bars, Chart, Curve};
use crate::run::workload::Bootstrap;

/// The size of active views.
pub const ACTIVE: usize = 5;
/// The time between two joins.
pub const JOIN_PAUSE: Duration = Duration::from_millis(10);
/// The time between two messages after a failure. It is longer than a flood takes.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(10);
/// The number of simulated messages after a failure.
const MESSAGES: usize = 1_000;
/// The number of real broadcasts after that.
const BROADCASTS: u32 = 10;
/// The number of cycles after which healing counts as failed.
const MAX_CYCLES: u32 = 20;

/// The cases of Figure 2: percentage killed, reliability in the paper, and required reliability.
pub const FAILURES: [(usize, &str, f64); 10] = [
    (10, "≈ 1", 0.999),
    (20, "≈ 1", 0.999),
    (30, "≈ 1", 0.999),
    (40, "≈ 1", 0.999),
    (50, "≈ 1", 0.999),
    (60, "≈ 1", 0.999),
    (70, "≈ 1", 0.999),
    (80, "≈ 1", 0.999),
    (90, "≈ 1", 0.99),
    (95, "≈ 0.91", 0.93),
];

/// The cases of Figure 4: percentage killed, cycles until reliability recovers in the paper, and
/// the maximum allowed here.
pub const HEALINGS: [(usize, &str, f64); 3] = [(60, "1", 1.0), (80, "2", 2.0), (90, "4", 4.0)];

/// The percentage killed before passive views are checked, the number of cycles until the check,
/// and the share of entries that may be dead then.
pub const HYGIENE: (usize, u32, f64) = (50, 20, 0.05);

/// The limits for the shape of an overlay. Those for 10,000 nodes are fixed; for other sizes they
/// are derived from a random graph.
struct Gates {
    clustering: f64,
    path: f64,
    hops: f64,
}

impl Gates {
    fn at(nodes: usize, seed: u64) -> Self {
        // A random regular graph of 10,000 nodes has a mean path length of 6.359, a last hop of 8.2
        // and a clustering coefficient of 0.0005. Its clustering falls as 1/n.
        if nodes == 10_000 {
            return Self { clustering: 0.001, path: 6.40, hops: 9.0 };
        }
        let ideal = Shape::of(&Overlay::random(seed, nodes, ACTIVE), seed);
        let clustering = 10.0 / nodes as f64;
        Self { clustering, path: ideal.path * 1.0065, hops: ideal.last_hop + 0.8 }
    }
}

/// The manager under test, which can be any manager that has neighbors.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The configuration of every node. The gates apply to active views that hold [`ACTIVE`] nodes.
    pub config: Config,
    /// The length of a cycle.
    pub cycle: Duration,
    /// Selects the messages of cyclic operations. They are dropped while the effects of a failure
    /// are measured.
    pub cyclic: fn(&ControlMessage) -> bool,
}

/// All experiments with HyParView.
pub(super) fn experiments(options: &Options) -> Vec<Experiment> {
    let (nodes, cycles) = options.scale((10_000, 50), (1_000, 20));
    let mut all = Vec::new();
    for seed in options.seeds() {
        // The last argument is the percentage of nodes to kill, or 0 if the experiment ignores it.
        let mut plan =
            |what: &str, run: fn(&Subject, u64, usize, u32, usize, &mut Findings), arg| {
                let run = move |findings: &mut Findings| {
                    run(&hyparview(), seed, nodes, cycles, arg, findings);
                };
                all.push(Experiment::new(format!("seed {seed}: {what}"), run));
            };

        plan("one by one", |s, seed, nodes, cycles, _, f| stable(s, seed, nodes, cycles, f), 0);
        plan("flash crowd", |s, seed, nodes, _, _, f| flash_crowd(s, seed, nodes, f), 0);
        // Quick mode skips 95 %, because with only fifty survivors one isolated node would use up
        // the whole tolerance.
        let is_planned = |percent| !options.quick || (80..95).contains(&percent);
        for (percent, ..) in FAILURES.iter().filter(|(percent, ..)| is_planned(*percent)) {
            plan(&format!("{percent} % killed"), failure, *percent);
        }
        for (percent, ..) in HEALINGS {
            plan(&format!("healing from {percent} %"), healing, percent);
        }
        plan(
            "passive views after a failure",
            |s, seed, nodes, c, _, f| hygiene(s, seed, nodes, c, f),
            0,
        );
    }
    all
}

/// HyParView as the manager under test.
fn hyparview() -> Subject {
    Subject { config: config::hyparview(), cycle: config::CYCLE, cyclic: config::is_shuffle }
}

/// Draws the charts that combine several experiments.
pub(super) fn draw(findings: &mut Findings) {
    let reliability = findings.stored_curves("reliability");
    let healing = findings.stored_curves("healing");
    reliability_chart(reliability, findings);
    healing_chart(healing, findings);
}

impl Subject {
    /// Creates a cluster for an experiment that lasts `cycles` cycles after the joins.
    fn lab(&self, seed: u64, nodes: usize, cycles: u32, findings: &Findings) -> Lab {
        let planned = JOIN_PAUSE * nodes as u32 + self.cycle * cycles;
        let lab = Lab::new(seed, nodes, self.config.clone(), Latency::LAN, self.cycle);
        lab.with_progress(findings, planned)
    }
}

/// Table 1 and Figure 5: the overlay after the nodes joined one by one, and after `cycles` cycles.
pub fn stable(subject: &Subject, seed: u64, nodes: usize, cycles: u32, findings: &mut Findings) {
    let mut lab = subject.lab(seed, nodes, cycles, findings);
    lab.join(Bootstrap::Contact, JOIN_PAUSE);
    lab.cycles(cycles);
    let shape = lab.shape();

    let gates = Gates::at(nodes, seed);
    let name = &format!("{nodes} nodes join one by one, {cycles} cycles");
    let at_most = |value| Some(Gate::AtMost(value));
    let at_least = |value| Some(Gate::AtLeast(value));
    let clustering = at_most(gates.clustering);
    findings.add(name, "clustering coefficient", "0.00092", clustering, shape.clustering);
    findings.add(name, "average shortest path", "6.385", at_most(gates.path), shape.path);
    findings.add(name, "hops of a flood, mean", "9.0", at_most(gates.hops), shape.last_hop);

    let full_view_share = shape.degrees.share_from(ACTIVE);
    findings.add(name, "share with 5 active peers", "≈ 1", at_least(0.99), full_view_share);
    findings.add(name, "fewest active peers", "–", at_least(4.0), shape.degrees.least() as f64);
    findings.add(name, "most active peers", "5", at_most(5.0), shape.degrees.most() as f64);
    findings.add(name, "links that lead back, share", "1", at_least(1.0), shape.symmetric);
    findings.add(name, "reached by a flood, share", "1", at_least(1.0), shape.reach);
    let violations = lab.world.violations().len() as f64;
    findings.add(name, "violations", "–", at_most(0.0), violations);

    let bars = Bars {
        title: "Active views",
        axis: "neighbors",
        what: "nodes",
        histogram: &shape.degrees,
        compare: None,
    };
    findings.figure("the number of nodes by their number of neighbors (Figure 5)", bars.picture());

    let ideal = Shape::of(&Overlay::random(seed, nodes, ACTIVE), seed);
    // Distances start at one hop, so the histogram gets an empty bucket for zero.
    let histogram_of = |pairs: &[u64]| Histogram { counts: [&[0], pairs].concat() };
    let ours = histogram_of(&shape.distances);
    let ideal = histogram_of(&ideal.distances);
    let bars = Bars {
        title: "Distances",
        axis: "hops",
        what: "pairs",
        histogram: &ours,
        compare: Some(&ideal),
    };
    findings.figure("pairs by distance; orange: a random regular graph", bars.picture());
}

/// The overlay during ten cycles after all nodes joined one contact at the same time.
pub fn flash_crowd(subject: &Subject, seed: u64, nodes: usize, findings: &mut Findings) {
    let mut lab = subject.lab(seed, nodes, 10, findings);
    lab.join(Bootstrap::AtOnce, Duration::ZERO);
    let name = &format!("{nodes} nodes join one contact at once");
    let ideal = Shape::of(&Overlay::random(seed, nodes, ACTIVE), seed);
    let max_path = if nodes == 10_000 { 6.6 } else { ideal.path * 1.038 };

    let mut clustering = Vec::new();
    let mut paths = Vec::new();
    let mut last = Shape::default();
    for cycle in 1..=10 {
        lab.cycles(1);
        last = lab.shape();
        clustering.push((f64::from(cycle), last.clustering));
        paths.push((f64::from(cycle), last.path));
    }

    let at_most = |value| Some(Gate::AtMost(value));
    let crowd = at_most(30.0 / nodes as f64);
    findings.add(name, "clustering after 10 cycles", "–", crowd, last.clustering);
    findings.add(name, "average shortest path after 10 cycles", "–", at_most(max_path), last.path);
    findings.add(name, "components after 10 cycles", "–", at_most(1.0), last.components as f64);
    let full_view_share = last.degrees.share_from(ACTIVE);
    findings.add(name, "share with 5 active peers", "–", None, full_view_share);
    let violations = lab.world.violations().len() as f64;
    findings.add(name, "violations", "–", at_most(0.0), violations);

    let ideal = vec![(1.0, ideal.path), (10.0, ideal.path)];
    let curves = vec![
        Curve { name: "flash crowd".into(), points: paths },
        Curve { name: "random graph".into(), points: ideal },
    ];
    let title = "Average shortest path after a flash crowd";
    let chart = Chart { title, axis: "cycles", curves, range: (0.0, 1.0), marks: Vec::new() };
    findings.chart("all nodes join one contact at once", &chart);

    let curves = vec![Curve { name: "clustering".into(), points: clustering }];
    let title = "Clustering after a flash crowd";
    let chart = Chart { title, axis: "cycles", curves, range: (0.0, 0.001), marks: Vec::new() };
    findings.chart("all nodes join one contact at once", &chart);
}

/// Figures 2 and 3: the reliability of messages after this percentage of the nodes died, without
/// cyclic operations. The limits come from [`FAILURES`].
pub fn failure(
    subject: &Subject,
    seed: u64,
    nodes: usize,
    cycles: u32,
    percent: usize,
    findings: &mut Findings,
) {
    let known = FAILURES.iter().find(|(killed, ..)| *killed == percent);
    let (_, paper, required) = known.copied().unwrap_or((percent, "–", 0.0));

    let mut lab = subject.lab(seed, nodes, cycles + 3, findings);
    lab.join(Bootstrap::Contact, JOIN_PAUSE);
    lab.cycles(cycles);
    lab.drop_messages(subject.cyclic);
    lab.kill(percent);

    findings.note(
        "After a failure one message is simulated every 10 ms, as a flood over the live overlay \
         of that moment. Failure detection and repair continue in between. Cyclic messages are \
         dropped.",
    );
    let mut points = Vec::with_capacity(MESSAGES);
    for message in 0..MESSAGES {
        points.push((message as f64 + 1.0, lab.flood().reliability()));
        lab.run_for(MESSAGE_INTERVAL);
    }

    let name = &format!("{percent} % of {nodes} killed at once");
    let mean = |points: &[(f64, f64)]| {
        let sum: f64 = points.iter().map(|(_, reliability)| reliability).sum();
        sum / points.len().max(1) as f64
    };
    let measure = "reliability, mean of 1,000 messages";
    findings.add(name, measure, paper, Some(Gate::AtLeast(required)), mean(&points));
    let (_, first_reliability) = points[0];
    findings.add(name, "reliability of the first message", "–", None, first_reliability);
    findings.add(name, "reliability of the last 100", "–", None, mean(&points[MESSAGES - 100..]));

    let last_too_low = points.iter().rposition(|(_, reliability)| *reliability < required);
    let messages_until_stable = last_too_low.map_or(0, |index| index + 1);
    let measure = "messages until it stays so high";
    findings.add(name, measure, "almost at once", None, messages_until_stable as f64);

    let broadcasts = lab.broadcasts(BROADCASTS);
    let measure = "reliability of 10 broadcasts by the nodes";
    findings.add(name, measure, paper, Some(Gate::AtLeast(required)), broadcasts);

    findings.store_curve("reliability", Curve { name: format!("{percent} %"), points });
}

/// Draws the reliability of the first messages after several failures.
fn reliability_chart(mut curves: Vec<Curve>, findings: &mut Findings) {
    // Only the first hundred messages are drawn. The values hardly change after that.
    curves.retain(|curve| ["50 %", "70 %", "80 %", "90 %", "95 %"].contains(&curve.name.as_str()));
    curves.iter_mut().for_each(|curve| curve.points.truncate(100));
    let title = "Reliability of messages after a failure";
    let chart = Chart { title, axis: "message", curves, range: (0.0, 1.0), marks: Vec::new() };
    findings.chart("the first hundred messages, 10 ms apart, no shuffles (Figure 3)", &chart);
}

/// Figure 4: the number of cycles until 10 broadcasts reach as many nodes as before this percentage
/// of the nodes died. The limits come from [`HEALINGS`].
pub fn healing(
    subject: &Subject,
    seed: u64,
    nodes: usize,
    cycles: u32,
    percent: usize,
    findings: &mut Findings,
) {
    let known = HEALINGS.iter().find(|(killed, ..)| *killed == percent);
    let (_, paper, max_cycles) = known.copied().unwrap_or((percent, "–", 20.0));

    let mut lab = subject.lab(seed, nodes, cycles + 6, findings);
    lab.join(Bootstrap::Contact, JOIN_PAUSE);
    lab.cycles(cycles);
    let (before, _) = lab.floods(10);

    lab.kill(percent);
    let (after, _) = lab.floods(10);
    let mut points = vec![(0.0, after)];
    let mut needed = None;
    for cycle in 1..=MAX_CYCLES {
        lab.cycles(1);
        let (reached, _) = lab.floods(10);
        points.push((f64::from(cycle), reached));
        if reached >= before {
            needed = needed.or(Some(cycle));
            // The curve covers at least six cycles, even if reliability recovers earlier.
            if cycle >= 6 {
                break;
            }
        }
    }

    let name = &format!("healing from {percent} % of {nodes} killed");
    let value = needed.map_or(f64::INFINITY, f64::from);
    let gate = Some(Gate::AtMost(max_cycles));
    findings.add(name, "cycles until reliability is as before", paper, gate, value);
    findings.store_curve("healing", Curve { name: format!("{percent} %"), points });
}

/// How long passive views hold dead nodes after the failure of [`HYGIENE`]. The paper does not
/// examine this; its views lose dead entries only when shuffles replace them.
pub fn hygiene(subject: &Subject, seed: u64, nodes: usize, cycles: u32, findings: &mut Findings) {
    let (percent, after, gate) = HYGIENE;
    let mut lab = subject.lab(seed, nodes, cycles + after, findings);
    lab.join(Bootstrap::Contact, JOIN_PAUSE);
    lab.cycles(cycles);

    lab.kill(percent);
    let mut points = vec![(0.0, lab.dead_passive_share())];
    for cycle in 1..=after {
        lab.cycles(1);
        points.push((f64::from(cycle), lab.dead_passive_share()));
    }

    let name = &format!("passive views after {percent} % of {nodes} were killed");
    findings.add(name, "dead entries at once, share", "–", None, points[0].1);
    let measure = format!("dead entries after {after} cycles, share");
    let last = points[points.len() - 1].1;
    findings.add(name, &measure, "–", Some(Gate::AtMost(gate)), last);
    let violations = lab.world.violations().len() as f64;
    findings.add(name, "violations", "–", Some(Gate::AtMost(0.0)), violations);

    let curves = vec![Curve { name: "dead".into(), points }];
    let title = "Dead entries of passive views after a failure";
    let chart = Chart { title, axis: "cycles", curves, range: (0.0, 1.0), marks: Vec::new() };
    findings.chart("share of all entries, by cycles after half of the nodes died", &chart);
}

/// Draws the reliability by cycles after several failures.
fn healing_chart(curves: Vec<Curve>, findings: &mut Findings) {
    let title = "Reliability by cycles after a failure";
    let chart = Chart { title, axis: "cycles", curves, range: (0.0, 1.0), marks: Vec::new() };
    findings.chart("mean of 10 broadcasts at the end of each cycle (Figure 4)", &chart);
}
