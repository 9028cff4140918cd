//! SCAMP (Ganesh, Kermarrec, Massoulié: Peer-to-peer membership management for gossip-based
//! protocols, IEEE Transactions on Computers 2003). Its views grow with the logarithm of the
//! cluster size, although no node knows that size.
//!
//! The paper predicts a mean view size of (c + 1) ln n, for n nodes and c extra copies of each
//! subscription. With extra copies, the measured mean is smaller, because the first 2(c + 1) nodes
//! have too few peers to fill their views. Corrected for that, it is 1.02 times the expected size.
//! The authors of HyParView measured 0.74 times the formula at 10,000 nodes.

use partisan_proto::Duration;

use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::lab::Lab;
use super::{Options, config};
use crate::measure::Histogram;
use crate::network::latency::Latency;
use crate::picture::Bars;
use crate::run::workload::Bootstrap;

/// The time between two joins. A subscription has spread before the next one starts.
const JOIN_INTERVAL: Duration = Duration::from_millis(50);
/// The allowed relative deviation of the mean view size from the expected size.
const TOLERANCE: f64 = 0.1;
/// How many clusters are averaged, without and with extra copies. The first few joins have a large
/// effect on the result, above all without extra copies.
const CLUSTERS: (u64, u64) = (12, 4);

/// All experiments of this module.
pub(super) fn experiments(options: &Options) -> Vec<Experiment> {
    let sizes: &[usize] = if options.quick { &[200, 500] } else { &[1_000, 3_000] };
    let mut all = Vec::new();
    for seed in options.seeds() {
        for nodes in sizes.iter().copied() {
            for (version, copies) in [(1, 0), (1, 4), (2, 4)] {
                let name = format!("seed {seed}: {nodes} nodes, version {version}, c = {copies}");
                let run = move |findings: &mut Findings| {
                    views(seed, nodes, version, copies, findings);
                };
                all.push(Experiment::new(name, run));
            }
        }
    }
    all
}

/// Measures the views of `nodes` nodes, each of which joins a random earlier one, with `copies`
/// extra copies of each subscription. The mean is compared with the paper's formula, and with that
/// formula corrected for the first nodes ([`expected`]).
pub fn views(seed: u64, nodes: usize, version: u8, copies: usize, findings: &mut Findings) {
    let name = &format!("{nodes} nodes, version {version}, c = {copies}");
    let mut all = Histogram::default();
    let mut components = 0;
    let mut violations = 0;
    let (without_copies, with_copies) = CLUSTERS;
    let clusters = if copies == 0 { without_copies } else { with_copies };
    for cluster in 0..clusters {
        let config = config::scamp(version, copies);
        let mut lab = Lab::new(seed * 100 + cluster, nodes, config, Latency::LAN, config::CYCLE);
        lab.join(Bootstrap::Random, JOIN_INTERVAL);
        lab.cycles(1);
        let alive = lab.world.hosts().iter().filter_map(|host| host.node());
        all.merge(&alive.map(|node| node.views().active.len()).collect());
        findings.watch.report_progress((cluster + 1) as f64 / clusters as f64);
        components = components.max(lab.shape().components);
        violations += lab.world.violations().len();
    }

    let formula = (copies as f64 + 1.0) * (nodes as f64).ln();
    let expected = expected(copies, nodes);
    let near = Gate::Between(1.0 - TOLERANCE, 1.0 + TOLERANCE);
    let paper = format!("(c+1) ln n = {formula:.1}");
    findings.add(name, "mean view", &paper, None, all.mean());
    let paper = if copies == 4 { "≈ 0.74 by HyParView's authors" } else { "1" };
    // The first nodes cannot place their extra copies, which the formula ignores. So it is checked
    // only without extra copies.
    let formula_gate = (copies == 0 && nodes >= 1_000).then_some(near);
    findings.add(name, "of the formula, share", paper, formula_gate, all.mean() / formula);
    let measure = "of the formula with its beginning, share";
    let paper = format!("(c+1) (1 + ln n/2(c+1)) = {expected:.1}");
    findings.add(name, measure, &paper, Some(near), all.mean() / expected);

    findings.add(name, "smallest view", "–", None, all.least() as f64);
    findings.add(name, "greatest view", "–", None, all.most() as f64);
    findings.add(name, "components", "1", Some(Gate::AtMost(1.0)), components as f64);
    findings.add(name, "violations", "–", Some(Gate::AtMost(0.0)), violations as f64);

    let title = format!("Views of {name}");
    let bars = Bars { title: &title, axis: "peers", what: "nodes", histogram: &all, compare: None };
    findings.figure("the number of nodes by the size of their view", bars.picture());
}

/// The mean view that results from the paper's rule if the first joins are counted correctly. The
/// first 2(c + 1) nodes all know each other, since there are no other nodes for the extra copies.
/// From then on each join adds the mean view plus c + 1 entries.
#[must_use]
pub fn expected(copies: usize, nodes: usize) -> f64 {
    let each = (copies + 1) as f64;
    each * (1.0 + (nodes as f64 / (2.0 * each)).ln())
}
