//! The depth of broadcast trees in a busy full mesh, also after nodes were replaced.
//!
//! This is not from a paper. Network latency is low, but each frame waits for its busy receiver to
//! be scheduled, so the delays of consecutive frames are independent. Several nodes broadcast
//! continuously. The baseline is a flood over the same links, which takes the fewest possible hops.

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
const BUSY_LATENCY: Latency = Latency::Uniform(50_000, 5_000_000);
/// The number of senders. They are the lowest-numbered nodes, and are never replaced.
const SENDERS: usize = 5;
/// The time between two messages of a sender.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(200);
/// The measurement period, which is slightly longer than the heartbeat interval.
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

/// Measures the paths of broadcasts in three phases: in a stable mesh, while a fifth of the nodes
/// is being replaced, and one heartbeat later.
pub fn depth(seed: u64, nodes: usize, findings: &mut Findings) {
    let mut lab = Lab::new(seed, nodes, Config::default(), BUSY_LATENCY, PERIOD)
        .with_progress(findings, PERIOD * 5);
    lab.join(Bootstrap::Contact, Duration::from_millis(10));
    lab.cycles(1);
    let tally = Tally::default();
    lab.world.check(tally.clone());
    send(&mut lab, &tally, Duration::from_secs(2));
    let name = format!("busy full mesh of {nodes}");
    measure(&mut lab, &tally, &name, TREES_FORMED, findings);

    let replaced = nodes / REPLACED;
    (SENDERS..SENDERS + replaced).for_each(|node| lab.world.crash(node));
    lab.world.add_nodes(replaced);
    (nodes..nodes + replaced).for_each(|node| _ = lab.world.join(node, 0));
    measure(&mut lab, &tally, &format!("{name}, a fifth being replaced"), TREES_CHANGING, findings);
    measure(&mut lab, &tally, &format!("{name}, a heartbeat later"), TREES_FORMED, findings);
    let violations = lab.world.violations().len() as f64;
    findings.add(&name, "violations", "–", Some(Gate::AtMost(0.0)), violations);
}

/// Broadcasts from the senders for `span`. Returns the deliveries of these messages.
fn send(lab: &mut Lab, tally: &Tally, span: Duration) -> Vec<Spread> {
    let sent = (span.as_millis() / BROADCAST_INTERVAL.as_millis()) as usize * SENDERS;
    let before = sum(&lab.world, |counters| counters.sent) / SENDERS as u64;
    for number in 0..sent {
        lab.world.broadcast(number % SENDERS, "a message to all");
        lab.run_for(BROADCAST_INTERVAL / SENDERS as u32);
    }
    lab.run_for(Duration::from_secs(2));
    // Exclude earlier messages, which nodes that have just joined also receive.
    tally.take().into_iter().filter(|(id, _)| id.sequence > before).map(|(_, it)| it).collect()
}

/// The values of `is_formed` in [`measure`].
const TREES_FORMED: bool = true;
const TREES_CHANGING: bool = false;

/// Measures one period. Path lengths have thresholds only if the trees had time to form.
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

/// The depth of a flood over the links that broadcasts use, averaged over the senders.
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
