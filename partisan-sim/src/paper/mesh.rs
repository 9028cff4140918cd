//! The depth of broadcast trees in a busy full mesh, also after nodes were replaced.
//!
//! This is not from a paper. The nodes are close together, but each frame waits for its receiver to
//! run, so its delay says nothing about that of the next. Several nodes broadcast all the time. A
//! flood over the links that broadcasts use has the fewest possible hops, and is the baseline.

use partisan_proto::{Config, Duration};

use super::Options;
use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::lab::Lab;
use crate::measure::Overlay;
use crate::measure::broadcast::{Cost, Spread, Tally, payloads, sum};
use crate::network::latency::Latency;
use crate::run::workload::Bootstrap;

/// Each frame takes 0.05 to 5 ms.
const BUSY: Latency = Latency::Uniform(50_000, 5_000_000);
/// The nodes with the lowest numbers send. They stay while others are replaced.
const SENDERS: usize = 5;
/// The time between two messages of a sender.
const PAUSE: Duration = Duration::from_millis(200);
/// The time between two heartbeats, and a little more.
const PERIOD: Duration = Duration::from_secs(11);
/// One node in this many is replaced.
const REPLACED: usize = 5;

/// All experiments of this module.
pub(super) fn experiments(seed: u64, options: &Options) -> impl Iterator<Item = Experiment> {
    options.scale(&[30, 200][..], &[30]).iter().map(move |nodes| {
        let name = format!("seed {seed}: busy full mesh of {nodes}");
        Experiment::new(name, move |findings| depth(seed, *nodes, findings))
    })
}

/// Measures the paths of broadcasts in a formed mesh, while a fifth of the nodes is replaced, and one
/// heartbeat later.
pub fn depth(seed: u64, nodes: usize, findings: &mut Findings) {
    let mut lab =
        Lab::new(seed, nodes, Config::default(), BUSY, PERIOD).watched(findings, PERIOD * 5);
    lab.join(Bootstrap::Contact, Duration::from_millis(10));
    lab.cycles(1);
    let tally = Tally::default();
    lab.world.check(tally.clone());
    send(&mut lab, &tally, Duration::from_secs(2));
    let name = format!("busy full mesh of {nodes}");
    measure(&mut lab, &tally, &name, true, findings);

    let replaced = nodes / REPLACED;
    (SENDERS..SENDERS + replaced).for_each(|node| lab.world.crash(node));
    lab.world.add_nodes(replaced);
    (nodes..nodes + replaced).for_each(|node| _ = lab.world.join(node, 0));
    measure(&mut lab, &tally, &format!("{name}, a fifth being replaced"), false, findings);
    measure(&mut lab, &tally, &format!("{name}, a heartbeat later"), true, findings);
    let violations = lab.world.violations().len() as f64;
    findings.add(&name, "violations", "–", Some(Gate::AtMost(0.0)), violations);
}

/// Lets the senders broadcast for `span`. Returns the deliveries of these messages.
fn send(lab: &mut Lab, tally: &Tally, span: Duration) -> Vec<Spread> {
    let sent = (span.as_millis() / PAUSE.as_millis()) as usize * SENDERS;
    let before = sum(&lab.world, |counters| counters.sent) / SENDERS as u64;
    for number in 0..sent {
        lab.world.broadcast(number % SENDERS, "a message to all");
        lab.run_for(PAUSE / SENDERS as u32);
    }
    lab.run_for(Duration::from_secs(2));
    // Nodes that have joined get earlier messages too.
    tally.take().into_iter().filter(|(id, _)| id.sequence > before).map(|(_, it)| it).collect()
}

/// Adds the rows of one period. The paths have gates if the trees had time to form.
fn measure(lab: &mut Lab, tally: &Tally, name: &str, is_formed: bool, findings: &mut Findings) {
    let before = payloads(&lab.world);
    let spreads = send(lab, tally, PERIOD);
    let copies = payloads(&lab.world).saturating_sub(before);
    let cost = Cost::of(&spreads, lab.world.live().count(), copies);
    let mean = |of: fn(&Spread) -> f64| spreads.iter().map(of).sum::<f64>() / spreads.len() as f64;
    let gate = |limit| is_formed.then_some(Gate::AtMost(limit));
    let last_hop = mean(|spread| f64::from(spread.last_hop));
    let fewest = fewest_hops(lab);
    findings.add(name, "last hop, mean", "–", None, last_hop);
    findings.add(name, "last hop, worst", "–", None, f64::from(cost.last_hop));
    findings.add(name, "last hop beyond that of a flood, mean", "–", gate(0.5), last_hop - fewest);
    // No frame takes longer than 5 ms.
    let arrival = mean(|spread| spread.span().as_secs_f64() * 1e3);
    findings.add(name, "last arrival, mean, ms", "–", gate(5.0 * fewest), arrival);
    findings.add(name, "last arrival, worst, ms", "–", None, cost.last_arrival.as_secs_f64() * 1e3);
    if is_formed {
        findings.add(name, "redundancy", "–", gate(0.02), cost.redundancy);
    }
    findings.add(name, "deliveries missed", "–", Some(Gate::AtMost(0.0)), cost.missed as f64);
}

/// The last hop of a flood over the links that broadcasts use, as the mean of the senders.
fn fewest_hops(lab: &Lab) -> f64 {
    let world = &lab.world;
    let links = world.live().flat_map(|from| {
        let tree = world.hosts()[from].node().map(|node| node.broadcast_tree(node.instance().node));
        let nodes = tree.into_iter().flat_map(|tree| tree.eager.into_iter().chain(tree.lazy));
        nodes.filter_map(move |node| Some((from as u32, world.number(node)? as u32)))
    });
    let overlay = Overlay::from_links(world.hosts().len(), links);
    let last_hops = (0..SENDERS).map(|sender| f64::from(overlay.flood(sender).last_hop));
    last_hops.sum::<f64>() / SENDERS as f64
}
