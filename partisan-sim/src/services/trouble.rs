//! Faults that are drawn from the seed, strike for a while and are healed.

use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::Instant as SimulatedInstant;
use partisan_proto::types::ordered::OrderedMap;
use partisan_tokio::{NodeId, NodeName};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::service_faults::{Planned, draw_service_faults};
use super::{ServiceFault, Simulation};
use crate::draw::mix;
use crate::network::Death;
use crate::run::fault::{Fault, FaultClass, draw_faults};

/// How long a fault lasts that only the end of all faults ends.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// With [`Sweep::scale_faults`](super::Sweep::scale_faults), faults are drawn once for each this many nodes.
const NODES_PER_DRAW: usize = 3;

/// The faults of a run.
#[derive(Debug)]
pub(super) struct Faults {
    /// The numbers of the planned faults that may strike. `None`: all.
    only: Option<Vec<usize>>,
    is_scaled: bool,
    record: Mutex<Record>,
}

#[derive(Debug, Default)]
struct Record {
    planned: usize,
    struck: Vec<String>,
    /// The class of each fault that struck. `None` until the test asks for faults.
    classes: Option<Vec<String>>,
}

/// Ends a fault.
type Cure = Box<dyn FnOnce(&Simulation) + Send>;

enum Step {
    Strike(Fault),
    /// A fault that heals itself.
    Run(Planned),
    Cure(Cure),
}

impl Faults {
    pub(super) fn new(only: Option<Vec<usize>>, is_scaled: bool) -> Self {
        Self { only, is_scaled, record: Mutex::default() }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(|lock| lock.into_inner())
    }

    /// Draws more faults for this many nodes. Returns those that may strike, by time and number.
    fn draw(
        &self,
        seed: u64,
        nodes: usize,
        span: Duration,
        (classes, more): (&[FaultClass], &[ServiceFault]),
    ) -> OrderedMap<(Duration, usize), Step> {
        let known = |class: &FaultClass| Simulation::FAULTS.contains(class);
        let classes: Vec<_> = classes.iter().copied().filter(known).collect();
        let mut record = self.record();
        let first = record.planned;
        record.classes.get_or_insert_default();
        let draws = if self.is_scaled { nodes.div_ceil(NODES_PER_DRAW) } else { 1 };
        let mut more = more.to_vec();
        let mut plan = Vec::new();
        for draw in 0..draws as u64 {
            let seed = mix(seed ^ first as u64 ^ (draw << 40));
            for (at, fault) in draw_faults(seed, nodes, span, &classes) {
                plan.push((at.since(SimulatedInstant::ZERO), Step::Strike(fault)));
            }
            for (at, fault) in draw_service_faults(seed, nodes, span, &more) {
                plan.push((at, Step::Run(fault)));
            }
            more.retain(|class| {
                !matches!(class, ServiceFault::RollingRestart | ServiceFault::Rush)
            });
        }
        record.planned += plan.len();
        let may_strike = |number| self.only.as_ref().is_none_or(|only| only.contains(&number));
        let numbered = (first..).zip(plan).filter(|(number, _)| may_strike(*number));
        numbered.map(|(number, (at, step))| ((at, number), step)).collect()
    }

    /// How many faults were planned.
    pub(super) fn planned(&self) -> usize {
        self.record().planned
    }

    /// The class of each fault that struck. `None` if the test has asked for none.
    pub(super) fn classes(&self) -> Option<Vec<String>> {
        self.record().classes.clone()
    }

    /// The faults that struck, as text.
    pub(super) fn struck(&self) -> Vec<String> {
        self.record().struck.clone()
    }
}

impl Simulation {
    /// The classes of faults that [`Simulation::trouble`] knows.
    pub const FAULTS: [FaultClass; 6] = [
        FaultClass::Crash,
        FaultClass::Partition,
        FaultClass::Cut,
        FaultClass::BlackHole,
        FaultClass::Clog,
        FaultClass::Slow,
    ];

    /// Lets faults of these classes strike for this time, and then heals all of them. Which ones,
    /// when and where follows from the seed.
    ///
    /// Networks are partitioned, connections break, messages in one direction are held up, links
    /// are slow, and the machines of [`Simulation::start`] crash and start again. Other classes
    /// than those of [`Simulation::FAULTS`] are ignored.
    ///
    /// ```
    /// use std::time::Duration;
    /// use partisan_sim::services::{Simulation, Sweep};
    /// use partisan_tokio::NodeError;
    /// use partisan_tokio::testing::LocalCluster;
    ///
    /// async fn the_cluster_recovers(simulation: Simulation) -> Result<(), NodeError> {
    ///     let cluster = LocalCluster::builder(3).driver(simulation.driver()).start();
    ///     let cluster = cluster.await.expect("the simulated network has room for three nodes");
    ///     cluster.join_all(Duration::from_secs(60)).await?;
    ///     simulation.trouble(Duration::from_secs(60), &Simulation::FAULTS).await;
    ///     cluster.await_members(&[0, 1, 2], Duration::from_secs(300)).await
    /// }
    ///
    /// fn main() {
    ///     Sweep::new(0..5).run(the_cluster_recovers);
    /// }
    /// ```
    pub async fn trouble(&self, span: Duration, classes: &[FaultClass]) {
        self.trouble_with(span, classes, &[]).await;
    }

    /// As [`Simulation::trouble`], with faults of services as well. An orderly stop, an absence or a rolling
    /// restart that has begun runs to its end, so this may return after `span`.
    pub async fn trouble_with(
        &self,
        span: Duration,
        classes: &[FaultClass],
        more: &[ServiceFault],
    ) {
        let began = Instant::now();
        let mut nodes = self.0.machines.nodes();
        // Nodes of the test itself. The machines may not have started theirs yet.
        let others = self.network().nodes().into_iter();
        nodes.extend(others.filter(|node| !nodes.contains(node)).collect::<Vec<_>>());
        let mut steps = self.0.faults.draw(self.seed(), nodes.len(), span, (classes, more));
        let mut running = JoinSet::new();
        while let Some(((at, number), step)) = steps.pop_first() {
            sleep_until(began + at.min(span)).await;
            match step {
                Step::Cure(cure) => cure(self),
                Step::Run(fault) => drop(running.spawn(fault.run(self.clone(), nodes.clone()))),
                Step::Strike(fault) => {
                    let class = class_of(&fault);
                    let Some((text, lasts, cure)) = self.strike(fault, &nodes) else { continue };
                    self.note_fault(class, &text);
                    steps.insert((at + lasts, number), Step::Cure(cure));
                }
            }
        }
        sleep_until(began + span).await;
        running.join_all().await;
        // Not for `trouble`, whose seeds keep their runs.
        if !more.is_empty() {
            self.network().hasten();
        }
    }

    /// Notes for the report that a fault strikes now.
    pub(super) fn note_fault(&self, class: impl Debug, text: &str) {
        let mut record = self.0.faults.record();
        record.struck.push(format!("{:?}: {text}", self.elapsed()));
        record.classes.get_or_insert_default().push(format!("{class:?}"));
    }

    /// Lets a fault strike. Returns what it is, how long it lasts, and what ends it.
    fn strike(&self, fault: Fault, nodes: &[NodeName]) -> Option<(String, Duration, Cure)> {
        let id = |node: usize| nodes[node].id();
        match fault {
            Fault::Crash { node, death, restart } => {
                let machines = self.0.machines.nodes();
                let name = machines.get(node % machines.len().max(1))?;
                let id = name.id();
                let lasts = restart.map_or(FOREVER, |(span, _)| span);
                let how = if death == Death::Process {
                    self.kill(id);
                    "is killed"
                } else {
                    self.crash(id);
                    "loses its power"
                };
                let text = format!("{name} {how}{}", for_how_long(lasts));
                Some((text, lasts, Box::new(move |simulation| simulation.restart(id))))
            }
            Fault::CutConnection { a, b, .. } | Fault::CutOne { a, b, .. } => {
                self.network().reset(id(a), id(b));
                let text = format!("the connections of {} and {} break", nodes[a], nodes[b]);
                Some((text, Duration::ZERO, Box::new(|_| ())))
            }
            Fault::Slow { from, to, bytes_per_second, span } => {
                let from = &nodes[from];
                let to = &nodes[to];
                self.network().slow(from.id(), to.id(), Some(bytes_per_second));
                let text = format!("{bytes_per_second} bytes/s from {from} to {to}");
                let link = (from.id(), to.id());
                let cure = move |simulation: &Self| simulation.network().slow(link.0, link.1, None);
                Some((text + &for_how_long(span), span, Box::new(cure)))
            }
            Fault::Partition { groups, symmetric, span } => {
                let [some, others] = &groups[..] else { return None };
                self.hold_up((some, others), symmetric, span, nodes)
            }
            Fault::BlackHole { node, span } => {
                let others: Vec<_> = (0..nodes.len()).filter(|other| *other != node).collect();
                self.hold_up((&others, &[node]), false, span, nodes)
            }
            Fault::Clog { from, to, span } => self.hold_up((&[from], &[to]), false, span, nodes),
            _ => None,
        }
    }

    /// Holds up what some nodes send to others, and in the other direction if `both`.
    fn hold_up(
        &self,
        (from, to): (&[usize], &[usize]),
        both: bool,
        span: Duration,
        nodes: &[NodeName],
    ) -> Option<(String, Duration, Cure)> {
        let mut links: Vec<(NodeId, NodeId)> = Vec::new();
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (from, to))) {
            let from = nodes[*from].id();
            let to = nodes[*to].id();
            links.push((from, to));
            links.extend(both.then_some((to, from)));
        }
        if links.is_empty() {
            return None;
        }
        links.iter().for_each(|(from, to)| self.network().cut_one_way(*from, *to));
        let list = |some: &[usize]| {
            let names: Vec<_> = some.iter().map(|node| nodes[*node].as_str()).collect();
            names.join(", ")
        };
        let from = list(from);
        let to = list(to);
        let text = match both {
            true => format!("nothing passes between {from} and {to}"),
            false => format!("nothing passes from {from} to {to}"),
        };
        let cure = move |simulation: &Self| {
            links.iter().for_each(|(from, to)| simulation.network().heal_one_way(*from, *to));
        };
        Some((text + &for_how_long(span), span, Box::new(cure)))
    }
}

/// The class of a fault that was drawn from [`Simulation::FAULTS`].
const fn class_of(fault: &Fault) -> FaultClass {
    match fault {
        Fault::Crash { .. } => FaultClass::Crash,
        Fault::Partition { .. } => FaultClass::Partition,
        Fault::BlackHole { .. } => FaultClass::BlackHole,
        Fault::Clog { .. } => FaultClass::Clog,
        Fault::Slow { .. } => FaultClass::Slow,
        _ => FaultClass::Cut,
    }
}

pub(super) fn for_how_long(span: Duration) -> String {
    if span == FOREVER { String::new() } else { format!(" for {span:.1?}") }
}
