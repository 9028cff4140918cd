//! Plumtree (Leitão, Pereira, Rodrigues: Epidemic broadcast trees, SRDS 2007): the cost and the
//! paths of broadcasts with one sender, many senders and all nodes as senders, and after failures.
//!
//! The column `paper` holds the values of the paper where they are known. Otherwise it holds what
//! was measured for the closest other implementation (iroh-gossip 0.101) in the same scenario. All
//! nodes join one contact, one after the other, and each link takes 10 to 50 ms.

use std::fmt;

use partisan_proto::config::{BroadcastConfig, OwnTrees};
use partisan_proto::{Config, Duration};

use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::hyparview::JOIN_PAUSE;
use super::lab::Lab;
use super::{Options, config, mesh, storm};
use crate::measure::Overlay;
use crate::measure::broadcast::{Cost, Spread, Tally, flood, payloads, sum};
use crate::network::latency::Latency;
use crate::picture::{Chart, Curve};
use crate::run::workload::Bootstrap;

/// The number of cycles between the last join and the first broadcast.
const CYCLES: u32 = 5;
/// The time between two broadcasts of one sender, and between two rounds in which all nodes send.
const BROADCAST_INTERVAL: Duration = Duration::from_secs(5);
/// The index of the first broadcast by which the tree must have converged, counted from 0.
const SETTLED: usize = 2;
/// The number of broadcasts of one sender.
const SINGLE_SENDER_BROADCASTS: usize = 12;
/// The number of broadcasts of many senders.
const MANY_SENDER_BROADCASTS: usize = 60;
/// The number of rounds in which all nodes broadcast, and the number of rounds after which the tree
/// must have converged.
const ROUNDS: (usize, usize) = (10, 5);
/// The number of broadcasts after a failure.
const BROADCASTS_AFTER_FAILURE: usize = 10;

/// The known results and the limits for a single sender.
#[derive(Clone, Copy, Debug)]
pub struct Single {
    /// The number of nodes.
    pub nodes: usize,
    /// The known last hop, and the limit.
    pub last_hop: (&'static str, f64),
    /// The known last arrival, and the limit in milliseconds.
    pub last_arrival: (&'static str, f64),
}

/// The scenarios with a single sender.
pub const SINGLES: [Single; 2] = [
    Single { nodes: 1_000, last_hop: ("13.5", 11.0), last_arrival: ("364", 220.0) },
    Single { nodes: 10_000, last_hop: ("34", 15.0), last_arrival: ("908", 300.0) },
];

/// The failure cases: percentage killed at once, reliability in the paper, and the required one.
pub const FAILURES: [(usize, &str, f64); 4] =
    [(20, "≈ 1", 0.999), (50, "≈ 1", 0.999), (80, "≈ 1", 0.999), (90, "–", 0.99)];

/// All experiments of this module.
pub(super) fn experiments(options: &Options) -> Vec<Experiment> {
    let mut all = Vec::new();
    for seed in options.seeds() {
        let mut plan = |what: String, run: Box<dyn FnOnce(&mut Findings) + Send>| {
            all.push(Experiment::new(format!("seed {seed}: {what}"), run));
        };

        for scenario in SINGLES.iter().filter(|single| !options.quick || single.nodes <= 1_000) {
            let run = move |findings: &mut Findings| single(seed, scenario, findings);
            plan(format!("{} nodes, one sender", scenario.nodes), Box::new(run));
        }

        let nodes = options.scale(1_000, 300);
        plan(format!("{nodes} nodes, many senders"), Box::new(move |f| many(seed, nodes, f)));
        plan("100 nodes, all send".into(), Box::new(move |f| all_send(seed, 100, f)));
        plan(format!("{nodes} nodes, no heartbeats"), Box::new(move |f| plain(seed, nodes, f)));
        let run = move |findings: &mut Findings| exchanging(seed, nodes, findings);
        plan(format!("{nodes} nodes, neighbours exchanged"), Box::new(run));

        let nodes = options.scale(10_000, 500);
        for (percent, ..) in FAILURES {
            let run = move |findings: &mut Findings| failure(seed, nodes, percent, findings);
            plan(format!("{percent} % of {nodes} killed"), Box::new(run));
        }

        all.extend(storm::experiments(seed, options));
        all.extend(mesh::experiments(seed, options));
    }
    all
}

/// Draws the charts that combine several experiments.
pub(super) fn draw(findings: &mut Findings) {
    let curves = findings.stored_curves("reliability");
    let title = "Reliability of broadcasts after a failure";
    let chart = Chart { title, axis: "broadcast", curves, range: (0.0, 1.0), marks: Vec::new() };
    findings.chart("one per second, each with ten seconds to arrive", &chart);
    let title = "Redundancy by broadcast";
    let curves = findings.stored_curves("redundancy");
    let chart = Chart { title, axis: "broadcast", curves, range: (0.0, 1.0), marks: Vec::new() };
    findings.chart("payloads sent per delivery, minus one", &chart);
}

/// A formed cluster, and the record of its broadcasts.
struct TestBed {
    lab: Lab,
    tally: Tally,
    latency: Latency,
}

/// The result of one round of broadcasts.
#[derive(Clone, Copy, Debug)]
struct Round {
    cost: Cost,
    /// The last hop of a flood from the same node over the same overlay, with the same latencies.
    flood: u8,
}

impl TestBed {
    fn new(seed: u64, nodes: usize, config: Config, seconds: u32, findings: &Findings) -> Self {
        let latency = config::latency();
        let mut lab = Lab::new(seed, nodes, config, latency.clone(), config::CYCLE);
        let joins = JOIN_PAUSE * nodes as u32 + config::CYCLE * CYCLES;
        lab = lab.with_progress(findings, joins + Duration::from_secs(1) * seconds);

        lab.join(Bootstrap::Contact, JOIN_PAUSE);
        lab.cycles(CYCLES);

        let tally = Tally::default();
        lab.world.check(tally.clone());
        Self { lab, tally, latency }
    }

    /// Broadcasts from all these nodes at the same time.
    fn round(&mut self, senders: &[usize]) -> Round {
        let live = self.lab.world.live().count();
        let overlay = Overlay::of(&self.lab.world);
        let floods = senders.iter().filter_map(|sender| overlay.place(*sender));
        // If many nodes send at the same time, the flood is simulated for the first one only.
        let floods = floods.take(1).map(|from| flood(&overlay, &self.latency, self.lab.seed, from));
        let flood = floods.map(|(hops, _)| hops).max().unwrap_or_default();
        let before = payloads(&self.lab.world);
        for sender in senders {
            self.lab.world.broadcast(*sender, "a message to all");
        }
        self.lab.run_for(BROADCAST_INTERVAL);
        let spreads = self.tally.take();
        let cost = Cost::of(spreads.values(), live, payloads(&self.lab.world) - before);
        Round { cost, flood }
    }

    fn check_violations(&self, name: &str, findings: &mut Findings) {
        let found = self.lab.world.violations().len() as f64;
        findings.add(name, "violations", "–", at_most(0.0), found);
    }
}

const fn at_most(value: f64) -> Option<Gate> {
    Some(Gate::AtMost(value))
}

fn worst(rounds: &[Round], what: impl Fn(&Round) -> f64) -> f64 {
    rounds.iter().map(what).fold(0.0, f64::max)
}

fn mean(rounds: &[Round], what: impl Fn(&Round) -> f64) -> f64 {
    rounds.iter().map(what).sum::<f64>() / rounds.len().max(1) as f64
}

fn missed(rounds: &[Round]) -> f64 {
    rounds.iter().map(|round| round.cost.missed).sum::<u64>() as f64
}

fn milliseconds(round: &Round) -> f64 {
    round.cost.last_arrival.as_secs_f64() * 1e3
}

fn redundancies(rounds: &[Round], name: impl fmt::Display, findings: &mut Findings) {
    let points = rounds.iter().enumerate();
    let points = points.map(|(n, round)| (n as f64 + 1.0, round.cost.redundancy)).collect();
    findings.store_curve("redundancy", Curve { name: name.to_string(), points });
}

/// One node broadcasts repeatedly.
pub fn single(seed: u64, scenario: &Single, findings: &mut Findings) {
    let nodes = scenario.nodes;
    let seconds = 5 * SINGLE_SENDER_BROADCASTS as u32;
    let mut bed = TestBed::new(seed, nodes, config::hyparview(), seconds, findings);
    let sender = nodes / 2;
    let rounds: Vec<Round> = (0..SINGLE_SENDER_BROADCASTS).map(|_| bed.round(&[sender])).collect();

    let name = &format!("{nodes} nodes, one sender");
    let first = rounds[0].cost.redundancy;
    findings.add(name, "redundancy of the first", "2.43 to 2.60", None, first);
    let settled = &rounds[SETTLED..];
    let redundancy = worst(settled, |round| round.cost.redundancy);
    findings.add(name, "redundancy from the third on, worst", "→ 0", at_most(0.001), redundancy);

    let over = |round: &Round| f64::from(round.cost.last_hop) - f64::from(round.flood);
    let measure = "last hop beyond that of a flood, worst";
    findings.add(name, measure, "–", at_most(1.0), worst(settled, over));
    let (paper, gate) = scenario.last_hop;
    let hops = worst(settled, |round| f64::from(round.cost.last_hop));
    findings.add(name, "last hop, worst", paper, at_most(gate), hops);
    let (paper, gate) = scenario.last_arrival;
    let arrival = worst(settled, milliseconds);
    findings.add(name, "last arrival, worst, ms", paper, at_most(gate), arrival);

    findings.add(name, "deliveries missed", "0", at_most(0.0), missed(&rounds));
    bed.check_violations(name, findings);
    redundancies(&rounds, format_args!("one of {nodes}"), findings);
}

/// Random nodes broadcast one after the other.
pub fn many(seed: u64, nodes: usize, findings: &mut Findings) {
    let mut bed =
        TestBed::new(seed, nodes, config::hyparview(), 5 * MANY_SENDER_BROADCASTS as u32, findings);
    let rounds: Vec<Round> =
        (0..MANY_SENDER_BROADCASTS).map(|_| bed.send_from_random_node()).collect();

    let name = &format!("{nodes} nodes, many senders");
    let settled = &rounds[SETTLED..];
    let redundancy = mean(settled, |round| round.cost.redundancy);
    findings.add(name, "redundancy from the third on, mean", "0.469", at_most(0.02), redundancy);
    let redundancy = worst(settled, |round| round.cost.redundancy);
    findings.add(name, "redundancy from the third on, worst", "–", None, redundancy);

    let ratio = |round: &Round| f64::from(round.cost.last_hop) / f64::from(round.flood.max(1));
    let measure = "last hop, of that of a flood, mean";
    findings.add(name, measure, "–", at_most(2.0), mean(settled, ratio));
    let measure = "last hop, of that of a flood, worst";
    findings.add(name, measure, "–", None, worst(settled, ratio));
    let hops = mean(settled, |round| f64::from(round.cost.last_hop));
    findings.add(name, "last hop, mean", "21.2", None, hops);
    let arrival = mean(settled, milliseconds);
    findings.add(name, "last arrival, mean, ms", "617", None, arrival);

    findings.add(name, "deliveries missed", "0", at_most(0.0), missed(&rounds));
    bed.check_grafts(name, findings);
    bed.check_violations(name, findings);
    redundancies(&rounds, format_args!("many of {nodes}"), findings);
}

impl TestBed {
    fn send_from_random_node(&mut self) -> Round {
        let sender = self.lab.random_live_node();
        self.round(&[sender])
    }

    /// Checks the fraction of spurious grafts: requests for messages that arrived anyway.
    fn check_grafts(&self, name: &str, findings: &mut Findings) {
        let world = &self.lab.world;
        let spurious = sum(world, |counters| counters.spurious_grafts) as f64;
        let received = sum(world, |counters| counters.received) as f64;
        let share = spurious / received.max(1.0);
        findings.add(name, "asked for in vain, share", "–", at_most(0.01), share);
    }
}

/// All nodes broadcast at the same time, repeatedly.
pub fn all_send(seed: u64, nodes: usize, findings: &mut Findings) {
    let (count, settled) = ROUNDS;
    let mut bed = TestBed::new(seed, nodes, config::hyparview(), 5 * count as u32, findings);
    let senders: Vec<usize> = (0..nodes).collect();
    let rounds: Vec<Round> = (0..count).map(|_| bed.round(&senders)).collect();

    let name = &format!("{nodes} nodes, all send at once");
    findings.add(name, "redundancy of the first round", "–", None, rounds[0].cost.redundancy);
    let later = &rounds[settled..];
    let redundancy = worst(later, |round| round.cost.redundancy);
    findings.add(
        name,
        "redundancy after 5 rounds, worst",
        "0.78 to 1.07",
        at_most(0.2),
        redundancy,
    );
    let hops = worst(later, |round| f64::from(round.cost.last_hop));
    findings.add(name, "last hop, worst", "10.9", None, hops);
    let gate = at_most(1_000.0);
    findings.add(name, "last arrival, worst, ms", "774", gate, worst(&rounds, milliseconds));
    findings.add(name, "deliveries missed", "0", at_most(0.0), missed(&rounds));

    bed.check_violations(name, findings);
    redundancies(&rounds, format_args!("all of {nodes}"), findings);
}

/// The protocol of the paper: without heartbeats, and with a single tree that the messages shape.
pub fn plain(seed: u64, nodes: usize, findings: &mut Findings) {
    let own_trees = OwnTrees::Never;
    let broadcast = BroadcastConfig { heartbeats: false, own_trees, ..BroadcastConfig::default() };
    let config = Config { broadcast, ..config::hyparview() };
    let seconds = 5 * (SINGLE_SENDER_BROADCASTS + MANY_SENDER_BROADCASTS) as u32;
    let mut bed = TestBed::new(seed, nodes, config, seconds, findings);

    let sender = nodes / 2;
    let one: Vec<Round> = (0..SINGLE_SENDER_BROADCASTS).map(|_| bed.round(&[sender])).collect();
    let name = &format!("{nodes} nodes, as in the paper, one sender");
    let settled = &one[SETTLED..];
    let redundancy = mean(settled, |round| round.cost.redundancy);
    findings.add(name, "redundancy from the third on, mean", "→ 0", at_most(0.02), redundancy);
    let hops = mean(settled, |round| f64::from(round.cost.last_hop));
    findings.add(name, "last hop, mean", "13.75", None, hops);
    findings.add(name, "deliveries missed", "0", at_most(0.0), missed(&one));

    let many: Vec<Round> =
        (0..MANY_SENDER_BROADCASTS).map(|_| bed.send_from_random_node()).collect();
    let name = &format!("{nodes} nodes, as in the paper, many senders");
    let redundancy = mean(&many, |round| round.cost.redundancy);
    findings.add(name, "redundancy, mean", "0.469", None, redundancy);
    let hops = mean(&many, |round| f64::from(round.cost.last_hop));
    findings.add(name, "last hop, mean", "21.2", None, hops);
    findings.add(name, "deliveries missed", "0", at_most(0.0), missed(&many));

    bed.check_violations(name, findings);
    redundancies(&one, "one, no heartbeats", findings);
}

/// One node broadcasts while X-BOT replaces neighbors by cheaper ones. A new neighbor takes over
/// the link's role in the tree, and the next heartbeat repairs the tree.
pub fn exchanging(seed: u64, nodes: usize, findings: &mut Findings) {
    let mut bed =
        TestBed::new(seed, nodes, config::xbot(), 5 * MANY_SENDER_BROADCASTS as u32, findings);
    let before = Overlay::of(&bed.lab.world);
    let rounds: Vec<Round> = (0..MANY_SENDER_BROADCASTS).map(|_| bed.round(&[nodes / 2])).collect();
    let after = Overlay::of(&bed.lab.world);

    let unchanged = after.links().filter(|(from, to)| before.has_link(*from, *to)).count();
    let exchanged = 1.0 - unchanged as f64 / after.link_count().max(1) as f64;
    let name = &format!("{nodes} nodes, neighbours exchanged");
    let gate = Some(Gate::AtLeast(0.1));
    findings.add(name, "links exchanged meanwhile, share", "–", gate, exchanged);

    let settled = &rounds[SETTLED..];
    let redundancy = mean(settled, |round| round.cost.redundancy);
    findings.add(name, "redundancy from the third on, mean", "–", at_most(0.05), redundancy);
    let redundancy = worst(settled, |round| round.cost.redundancy);
    findings.add(name, "redundancy from the third on, worst", "–", None, redundancy);
    findings.add(name, "last arrival, worst, ms", "–", None, worst(settled, milliseconds));
    findings.add(name, "deliveries missed", "0", at_most(0.0), missed(&rounds));

    bed.check_violations(name, findings);
    redundancies(&rounds, "neighbours exchanged", findings);
}

/// Measures broadcasts after `percent` % of the nodes are killed at once, starting from the trees
/// that had formed before. The thresholds come from [`FAILURES`].
pub fn failure(seed: u64, nodes: usize, percent: usize, findings: &mut Findings) {
    let known = FAILURES.iter().find(|(killed, ..)| *killed == percent);
    let (_, paper, required) = known.copied().unwrap_or((percent, "–", 0.0));

    let seconds = (5 * SINGLE_SENDER_BROADCASTS + 2 * BROADCASTS_AFTER_FAILURE) as u32 + 10;
    let mut bed = TestBed::new(seed, nodes, config::hyparview(), seconds, findings);
    for _ in 0..=SETTLED {
        bed.send_from_random_node();
    }

    bed.lab.kill(percent);
    let live = bed.lab.world.live().count();
    for _ in 0..BROADCASTS_AFTER_FAILURE {
        let sender = bed.lab.random_live_node();
        bed.lab.world.broadcast(sender, "a message to all");
        bed.lab.run_for(Duration::from_secs(1));
    }
    bed.lab.run_for(Duration::from_secs(10));

    let mut spreads: Vec<Spread> = bed.tally.take().into_values().collect();
    spreads.sort_by_key(|spread| spread.first);
    let shares = spreads.iter().map(|spread| spread.deliveries as f64 / live as f64);
    let shares: Vec<f64> = shares.collect();

    let name = &format!("{percent} % of {nodes} killed at once");
    let mean = shares.iter().sum::<f64>() / BROADCASTS_AFTER_FAILURE as f64;
    let gate = Some(Gate::AtLeast(required));
    findings.add(name, "reliability of 10 broadcasts, mean", paper, gate, mean);
    let first = shares.first().copied().unwrap_or_default();
    findings.add(name, "reliability of the one sent at once", "–", None, first);
    let last = spreads.last().map_or(0.0, |spread| spread.span().as_secs_f64() * 1e3);
    findings.add(name, "last arrival of the tenth, ms", "–", None, last);
    bed.check_violations(name, findings);

    let points = shares.iter().enumerate().map(|(n, share)| (n as f64 + 1.0, *share));
    findings.store_curve(
        "reliability",
        Curve { name: format!("{percent} %"), points: points.collect() },
    );
}
