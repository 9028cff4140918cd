//! Churn: broadcasts and views while nodes continuously die and are replaced.
//!
//! No paper has reference values for this. There are two requirements: almost every message must
//! reach every node that was a member when it was sent and that stays alive, and the views must
//! converge soon after the churn stops.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use partisan_proto::{Action, Duration, Incarnation, Instant};

use super::experiment::Experiment;
use super::findings::{Findings, Gate};
use super::hyparview::{ACTIVE, JOIN_PAUSE};
use super::lab::Lab;
use super::{Options, config};
use crate::check::{Checker, Violation, hyparview};
use crate::picture::{Chart, Curve};
use crate::run::story;
use crate::run::workload::Bootstrap;
use crate::world::{Step, World};

/// The percentages of nodes that are replaced each minute.
pub const RATES: [u8; 2] = [1, 5];
/// The number of cycles between the last join and the first death.
const CYCLES: u32 = 5;
/// The time between two broadcasts, each from a random node.
const BROADCAST_INTERVAL: Duration = Duration::from_secs(5);
/// The deadline for delivering a broadcast. Only nodes that are still alive then count as expected
/// receivers.
const DELIVERY_DEADLINE: Duration = Duration::from_secs(30);
/// How long the last replaced nodes may take to become neighbors.
const REPAIR_TIME: Duration = Duration::from_secs(20);

/// A node's number and incarnation.
type NodeIncarnation = (usize, Incarnation);

/// All experiments of this module.
pub(super) fn experiments(options: &Options) -> Vec<Experiment> {
    let (nodes, minutes) = options.scale((1_000, 60), (200, 10));
    let mut all = Vec::new();
    for seed in options.seeds() {
        for percent in RATES {
            let run = move |findings: &mut Findings| churn(seed, nodes, percent, minutes, findings);
            all.push(Experiment::new(format!("seed {seed}: {percent} % a minute"), run));
        }
    }
    all
}

/// Draws the charts that combine several experiments.
pub(super) fn draw(findings: &mut Findings) {
    let curves = findings.stored_curves("dead");
    let title = "Dead entries of passive views under churn";
    let chart = Chart { title, axis: "minutes", curves, range: (0.0, 0.1), marks: Vec::new() };
    findings.chart("share of all entries, by minutes since the first death", &chart);
}

/// A message in flight.
#[derive(Debug)]
struct Message {
    sent: Instant,
    sender: NodeIncarnation,
    /// The members at the time of sending.
    members: Vec<NodeIncarnation>,
    /// The time of the delivery to each node.
    delivered: BTreeMap<usize, Instant>,
}

/// Records the deliveries of the messages in flight. The payload of a message is its number. Clones
/// share their state.
#[derive(Clone, Debug, Default)]
struct Messages(Rc<RefCell<BTreeMap<u64, Message>>>);

impl Checker for Messages {
    fn on_step(&mut self, step: &Step<'_>, _: &World, _: &mut Vec<Violation>) {
        for action in step.actions {
            if let Action::DeliverBroadcast(message) = action
                && let Ok(number) = message.payload[..].try_into().map(u64::from_be_bytes)
                && let Some(message) = self.0.borrow_mut().get_mut(&number)
            {
                message.delivered.entry(step.node).or_insert(step.now);
            }
        }
    }
}

/// Counts of the expected and the actual deliveries of completed messages.
#[derive(Clone, Copy, Debug, Default)]
struct Outcome {
    expected: u64,
    delivered: u64,
    within_a_second: u64,
}

impl Outcome {
    /// Counts a message, unless its sender died.
    fn add(&mut self, message: &Message, is_alive: impl Fn(&NodeIncarnation) -> bool) {
        if !is_alive(&message.sender) {
            return;
        }
        let others = message.members.iter().filter(|member| **member != message.sender);
        for (node, _) in others.filter(|member| is_alive(member)) {
            self.expected += 1;
            if let Some(at) = message.delivered.get(node) {
                self.delivered += 1;
                let soon = at.since(message.sent) <= Duration::from_secs(1);
                self.within_a_second += u64::from(soon);
            }
        }
    }

    fn share(&self, count: u64) -> f64 {
        count as f64 / self.expected.max(1) as f64
    }
}

/// A cluster with churn, and the record of its broadcasts.
struct TestBed {
    lab: Lab,
    messages: Messages,
    outcome: Outcome,
    sent: u64,
}

impl TestBed {
    fn new(seed: u64, nodes: usize, minutes: u32, findings: &Findings) -> Self {
        let latency = config::latency();
        let mut lab = Lab::new(seed, nodes, config::hyparview(), latency, config::CYCLE);
        let joins = JOIN_PAUSE * nodes as u32 + config::CYCLE * CYCLES;
        lab = lab
            .with_progress(findings, joins + Duration::from_secs(60) * minutes + DELIVERY_DEADLINE);

        lab.world.check(hyparview::SoundViews::default());
        lab.join(Bootstrap::Contact, JOIN_PAUSE);
        lab.cycles(CYCLES);

        let messages = Messages::default();
        lab.world.check(messages.clone());
        Self { lab, messages, outcome: Outcome::default(), sent: 0 }
    }

    /// The nodes that have a neighbor.
    fn members(&self) -> Vec<NodeIncarnation> {
        let world = &self.lab.world;
        let member = |number: usize| {
            let node = world.hosts()[number].node()?;
            let is_isolated = node.neighbors().iter().next().is_none();
            (!is_isolated).then(|| (number, node.instance().incarnation))
        };
        world.live().filter_map(member).collect()
    }

    /// Broadcasts from a random member, and counts the messages whose deadline has passed.
    fn round(&mut self) {
        let members = self.members();
        let sender = members[self.lab.stream().below(members.len())];
        let number = self.sent;
        self.sent += 1;
        let sent = self.lab.world.now();
        let delivered = BTreeMap::new();
        let message = Message { sent, sender, members, delivered };
        self.messages.0.borrow_mut().insert(number, message);
        self.lab.world.broadcast(sender.0, number.to_be_bytes().to_vec());
        self.lab.run_for(BROADCAST_INTERVAL);
        self.count_completed();
    }

    /// Adds the messages whose delivery deadline has passed to the outcome.
    fn count_completed(&mut self) {
        let world = &self.lab.world;
        let is_alive = |(number, incarnation): &NodeIncarnation| {
            let node = world.hosts()[*number].node();
            node.is_some_and(|node| node.instance().incarnation == *incarnation)
        };
        let mut in_flight = self.messages.0.borrow_mut();
        while let Some(first) = in_flight.first_entry()
            && world.now().since(first.get().sent) >= DELIVERY_DEADLINE
        {
            self.outcome.add(&first.remove(), is_alive);
        }
    }
}

/// HyParView and Plumtree with churn. In each minute this percentage of the nodes dies. Each is
/// replaced a few seconds later by a node without stored state, which joins through a random node.
pub fn churn(seed: u64, nodes: usize, percent: u8, minutes: u32, findings: &mut Findings) {
    let mut bed = TestBed::new(seed, nodes, minutes, findings);
    let begin = bed.lab.world.now().since(Instant::ZERO);
    let end = begin + Duration::from_secs(60) * minutes;
    let plan = story::churn(bed.lab.stream(), nodes, (begin, end), percent);
    let replaced = plan.faults.len() as f64;
    plan.faults.into_iter().for_each(|(at, fault)| bed.lab.world.plan_fault(at, fault));
    bed.lab.world.plan_work(plan.work);

    let mut dead = Vec::new();
    while bed.lab.world.now() < Instant::ZERO + end {
        bed.round();
        let minute = (bed.lab.world.now().since(Instant::ZERO) - begin).as_secs_f64() / 60.0;
        dead.push((minute, bed.lab.dead_passive_share()));
    }

    let name = &format!("{percent} % of {nodes} replaced a minute, {minutes} minutes");
    let at_most = |value| Some(Gate::AtMost(value));
    let at_least = |value| Some(Gate::AtLeast(value));
    // The peak in the second half of the run.
    let peak_dead = dead[dead.len() / 2..].iter().map(|(_, share)| *share).fold(0.0, f64::max);
    findings.store_curve("dead", Curve { name: format!("{percent} %"), points: dead });

    bed.lab.run_for(REPAIR_TIME);
    let shape = bed.lab.shape();
    bed.lab.run_for(DELIVERY_DEADLINE);
    bed.count_completed();
    let outcome = bed.outcome;

    findings.add(name, "nodes replaced", "–", None, replaced);
    let measure = "delivered to members that lived on, share";
    findings.add(name, measure, "–", at_least(0.9999), outcome.share(outcome.delivered));
    let measure = "delivered within a second, share";
    findings.add(name, measure, "–", None, outcome.share(outcome.within_a_second));
    findings.add(name, "dead entries of passive views, most", "–", at_most(0.05), peak_dead);
    let measure = "links that lead back in the end, share";
    findings.add(name, measure, "–", at_least(1.0), shape.symmetric);
    findings.add(name, "components in the end", "–", at_most(1.0), shape.components as f64);
    let full_view_share = shape.degrees.share_from(ACTIVE);
    findings.add(name, "share with 5 active peers in the end", "–", None, full_view_share);
    let violations = bed.lab.world.violations().len() as f64;
    findings.add(name, "violations", "–", at_most(0.0), violations);
}
