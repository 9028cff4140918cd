//! Fault injection: faults are chosen at random from the seed, last for a while, and then heal.

#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::Instant as SimulatedInstant;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_tokio::{NodeId, NodeName};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::service_faults::{Planned, plan_service_faults};
use super::tally::ClassCounts;
use super::{ServiceFault, Simulation};
use crate::draw::mix;
use crate::network::Death;
use crate::run::fault::{Fault, FaultClass, draw_faults};

/// The duration of a fault that heals only when the fault injection phase ends.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// With [`Sweep::scale_faults`](super::Sweep::scale_faults), one set of faults is generated per
/// this many nodes.
const NODES_PER_FAULT_SET: usize = 3;

/// The faults of a run.
#[derive(Debug)]
pub(super) struct Faults {
    /// The indexes of the planned faults to inject, or `None` for all.
    only: Option<Vec<usize>>,
    is_scaled: bool,
    record: Mutex<Record>,
}

#[derive(Debug, Default)]
struct Record {
    planned: usize,
    /// How many rounds of faults had an empty plan.
    empty_rounds: u64,
    /// The time and the description of each injected fault.
    injected: Vec<(Duration, String)>,
    /// `None` until the test requests faults.
    counts: Option<ClassCounts>,
}

/// Heals a fault.
type Heal = Box<dyn FnOnce(&Simulation) + Send>;

enum Step {
    Inject(Fault),
    /// A fault that heals itself.
    Run(Planned),
    Heal(Heal),
}

impl Faults {
    pub(super) fn new(only: Option<Vec<usize>>, is_scaled: bool) -> Self {
        Self { only, is_scaled, record: Mutex::default() }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(|lock| lock.into_inner())
    }

    /// Plans more faults for `nodes` nodes. Returns those to inject, keyed by time and index.
    fn draw(
        &self,
        seed: u64,
        nodes: usize,
        span: Duration,
        (classes, service_faults): (&[FaultClass], &[ServiceFault]),
    ) -> OrderedMap<(Duration, usize), Step> {
        let mut record = self.record();
        let counts = record.counts.get_or_insert_default();
        let requested = classes.iter().map(|class| format!("{class:?}"));
        for class in requested.chain(service_faults.iter().map(|class| format!("{class:?}"))) {
            counts.entry(class).or_default();
        }

        let known = |class: &FaultClass| Simulation::FAULTS.contains(class);
        let classes: Vec<_> = classes.iter().copied().filter(known).collect();
        let first = record.planned;
        // Each round needs its own seed, or an empty one would repeat forever.
        let round = first as u64 ^ (record.empty_rounds << 48);

        let draws = if self.is_scaled { nodes.div_ceil(NODES_PER_FAULT_SET) } else { 1 };
        let mut service_faults = service_faults.to_vec();
        let mut plan = Vec::new();
        for draw in 0..draws as u64 {
            let seed = mix(seed ^ round ^ (draw << 40));
            for (at, fault) in draw_faults(seed, nodes, span, &classes) {
                plan.push((at.since(SimulatedInstant::ZERO), Step::Inject(fault)));
            }
            for (at, fault) in plan_service_faults(seed, nodes, span, &service_faults) {
                plan.push((at, Step::Run(fault)));
            }
            // These classes affect the whole cluster, so only the first set of faults has them.
            service_faults.retain(|class| {
                !matches!(class, ServiceFault::RollingRestart | ServiceFault::Rush)
            });
        }

        record.planned += plan.len();
        record.empty_rounds += u64::from(plan.is_empty());
        let is_enabled = |number| self.only.as_ref().is_none_or(|only| only.contains(&number));
        let numbered = (first..).zip(plan).filter(|(number, _)| is_enabled(*number));
        numbered.map(|(number, (at, step))| ((at, number), step)).collect()
    }

    /// How many faults were planned.
    pub(super) fn planned(&self) -> usize {
        self.record().planned
    }

    /// The injected faults of each requested class, or `None` if the test has requested no faults.
    pub(super) fn counts(&self) -> Option<ClassCounts> {
        self.record().counts.clone()
    }

    /// A description of each fault that was injected up to this time.
    pub(super) fn injected_until(&self, end: Duration) -> Vec<String> {
        let record = self.record();
        let injected = record.injected.iter().take_while(|(at, _)| *at <= end);
        injected.map(|(at, text)| format!("{at:?}: {text}")).collect()
    }
}

impl Simulation {
    /// The fault classes that [`Simulation::trouble`] supports.
    pub const FAULTS: [FaultClass; 6] = [
        FaultClass::Crash,
        FaultClass::Partition,
        FaultClass::Cut,
        FaultClass::BlackHole,
        FaultClass::Clog,
        FaultClass::Slow,
    ];

    /// Injects faults of these classes for `span`, and then heals all of them. The seed determines
    /// which faults occur, when and where.
    ///
    /// The network is partitioned, connections break, messages stall in one direction, links are
    /// throttled, and the machines created by [`Simulation::start`] crash and restart. Classes that
    /// are not in [`Simulation::FAULTS`] are ignored. Each call enables each class with a chance of
    /// one half, so some seeds get no fault. A sweep that passes prints how often each occurred.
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
    ///
    /// In the counts that a sweep prints, `0 Crash` means that no node came from
    /// `Simulation::start`. Faults of links need two nodes. A larger cluster gets no more faults
    /// than a small one, unless you call `Sweep::scale_faults`.
    #[doc(alias = "inject_faults")]
    pub async fn trouble(&self, span: Duration, classes: &[FaultClass]) {
        self.trouble_with(span, classes, &[]).await;
    }

    /// Like [`Simulation::trouble`], but also injects service-level faults. A graceful shutdown, an
    /// absence or a rolling restart that has begun runs to completion, so this may take longer
    /// than `span`.
    pub async fn trouble_with(
        &self,
        span: Duration,
        classes: &[FaultClass],
        service_faults: &[ServiceFault],
    ) {
        let began = Instant::now();
        let mut nodes = self.0.machines.nodes();
        // Add the nodes that the test started itself. The network's list alone is not enough,
        // because a machine may not have started its node yet.
        let others = self.network().nodes().into_iter();
        nodes.extend(others.filter(|node| !nodes.contains(node)).collect::<Vec<_>>());

        let mut steps =
            self.0.faults.draw(self.seed(), nodes.len(), span, (classes, service_faults));
        let mut running = JoinSet::new();
        while let Some(((at, number), step)) = steps.pop_first() {
            sleep_until(began + at.min(span)).await;
            match step {
                Step::Heal(heal) => heal(self),
                Step::Run(fault) => drop(running.spawn(fault.run(self.clone(), nodes.clone()))),
                Step::Inject(fault) => {
                    let class = class_of(&fault);
                    let Some((text, duration, heal)) = self.inject(fault, &nodes) else { continue };
                    self.note_fault(class, &text);
                    steps.insert((at + duration, number), Step::Heal(heal));
                }
            }
        }

        sleep_until(began + span).await;
        running.join_all().await;
        // `trouble` skips this step, so that each of its seeds keeps producing the same run.
        if !service_faults.is_empty() {
            self.network().hasten();
        }
    }

    /// Records for the report that a fault is being injected now.
    pub(super) fn note_fault(&self, class: impl Debug, text: &str) {
        let mut record = self.0.faults.record();
        record.injected.push((self.elapsed(), text.into()));
        *record.counts.get_or_insert_default().entry(format!("{class:?}")).or_default() += 1;
    }

    /// Injects a fault. Returns its description, its duration, and the function that heals it.
    fn inject(&self, fault: Fault, nodes: &[NodeName]) -> Option<(String, Duration, Heal)> {
        let id = |node: usize| nodes[node].id();

        match fault {
            Fault::Crash { node, death, restart } => {
                let machines = self.0.machines.nodes();
                let name = machines.get(node % machines.len().max(1))?;
                let id = name.id();
                let duration = restart.map_or(FOREVER, |(span, _)| span);
                let how = if death == Death::Process {
                    self.kill(id);
                    "is killed"
                } else {
                    self.crash(id);
                    "loses its power"
                };
                let text = format!("{name} {how}{}", duration_suffix(duration));
                Some((text, duration, Box::new(move |simulation| simulation.restart(id))))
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
                let from = from.id();
                let to = to.id();
                let heal = move |simulation: &Self| simulation.network().slow(from, to, None);
                Some((text + &duration_suffix(span), span, Box::new(heal)))
            }
            Fault::Partition { groups, symmetric, span } => {
                let [some, others] = &groups[..] else { return None };
                self.block_links((some, others), symmetric, span, nodes)
            }
            Fault::BlackHole { node, span } => {
                let others: Vec<_> = (0..nodes.len()).filter(|other| *other != node).collect();
                let symmetric = false;
                self.block_links((&others, &[node]), symmetric, span, nodes)
            }
            Fault::Clog { from, to, span } => {
                let symmetric = false;
                self.block_links((&[from], &[to]), symmetric, span, nodes)
            }
            _ => None,
        }
    }

    /// Blocks traffic from one group of nodes to another, in both directions if `is_symmetric`.
    fn block_links(
        &self,
        (from, to): (&[usize], &[usize]),
        is_symmetric: bool,
        span: Duration,
        nodes: &[NodeName],
    ) -> Option<(String, Duration, Heal)> {
        let mut links: Vec<(NodeId, NodeId)> = Vec::new();
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (from, to))) {
            let from = nodes[*from].id();
            let to = nodes[*to].id();
            links.push((from, to));
            if is_symmetric {
                links.push((to, from));
            }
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
        let text = match is_symmetric {
            true => format!("nothing passes between {from} and {to}"),
            false => format!("nothing passes from {from} to {to}"),
        };

        let heal = move |simulation: &Self| {
            links.iter().for_each(|(from, to)| simulation.network().heal_one_way(*from, *to));
        };
        Some((text + &duration_suffix(span), span, Box::new(heal)))
    }
}

/// Returns the class of a fault that was generated from [`Simulation::FAULTS`].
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

pub(super) fn duration_suffix(span: Duration) -> String {
    if span == FOREVER { String::new() } else { format!(" for {span:.1?}") }
}
