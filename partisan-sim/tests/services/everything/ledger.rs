//! What the nodes of a run did and saw, and which promises were broken.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use partisan_sim::services::Simulation;
use partisan_tokio::{LeaseOptions, Node, NodeId, ProcessId};
use tokio::time::Instant;

use super::plan::Plan;
use super::{changes, keys, leases, messages, names, servers, streams};

/// What happens to the cluster. Promises of safety hold in every phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Anything may happen, or the cluster has not recovered from it yet.
    Unsettled,
    /// The nodes restart in turn, as in a rolling upgrade. Nothing else fails.
    Upgrade,
    /// Hosts are drained or leave, and voters change as the manual says. Nothing fails.
    Change,
    /// Links are full and receivers do not read. Nothing fails.
    Load,
    /// One server or key gets more requests than it can answer. Nothing fails.
    Rush,
    /// All nodes run and reach each other.
    Healed,
    /// The nodes begin no more work.
    Over,
}

/// How one promise fared in a run.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    pub(super) checks: u64,
    /// The first violation.
    pub(super) violation: Option<String>,
}

/// What all nodes of a run share with the test.
#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) simulation: Simulation,
    pub(super) plan: Plan,
    phase: Mutex<(Phase, Instant)>,
    has_faults_begun: AtomicBool,
    promises: Mutex<BTreeMap<&'static str, Tally>>,
    records: Mutex<Records>,
}

/// The observations, by subject.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// How many programs have started.
    pub(super) starts: u32,
    /// The frames that all nodes have sent just before a rush.
    pub(super) calm_frames: u64,
    pub(super) changes: changes::Record,
    pub(super) keys: keys::Record,
    pub(super) leases: leases::Record,
    pub(super) messages: messages::Record,
    pub(super) names: names::Record,
    pub(super) servers: servers::Record,
    pub(super) streams: streams::Record,
}

impl Ledger {
    pub(super) fn new(simulation: Simulation, plan: Plan) -> Self {
        let phase = Mutex::new((Phase::Unsettled, Instant::now()));
        let (has_faults_begun, promises, records) = Default::default();
        Self { simulation, plan, phase, has_faults_begun, promises, records }
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap()
    }

    pub(super) fn enter(&self, phase: Phase) {
        *self.phase.lock().unwrap() = (phase, Instant::now());
    }

    pub(super) fn begin_faults(&self) {
        self.enter(Phase::Unsettled);
        self.has_faults_begun.store(true, Relaxed);
    }

    /// Whether fencing numbers must grow. Voters without disks rely on their clocks, which faults set back.
    pub(super) fn keeps_numbers(&self) -> bool {
        self.plan.keeps_state || !self.has_faults_begun.load(Relaxed)
    }

    /// The options with which a machine starts next.
    pub(super) fn lease_options(&self, number: usize) -> LeaseOptions {
        let changed = self.records().changes.options.get(&number).cloned();
        changed.unwrap_or_else(|| self.plan.lease_options())
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase.lock().unwrap().0
    }

    /// Whether one of these phases has lasted from `since` until now.
    pub(super) fn has_lasted(&self, phases: &[Phase], since: Instant) -> bool {
        let (phase, began) = *self.phase.lock().unwrap();
        phases.contains(&phase) && began <= since
    }

    /// Checks a promise. `violation` describes what happened instead.
    pub(super) fn check(
        &self,
        promise: &'static str,
        holds: bool,
        violation: impl FnOnce() -> String,
    ) {
        let mut promises = self.promises.lock().unwrap();
        let tally = promises.entry(promise).or_default();
        tally.checks += 1;
        if !holds && tally.violation.is_none() {
            let (at, phase) = (self.simulation.elapsed(), self.phase());
            tally.violation = Some(format!("at {at:?} ({phase:?}): {}", violation()));
        }
    }

    pub(super) fn promises(&self) -> BTreeMap<&'static str, Tally> {
        self.promises.lock().unwrap().clone()
    }

    /// The nodes that run now.
    pub(super) fn nodes(&self) -> Vec<Node> {
        self.plan.ids().filter_map(|id| self.simulation.network().node(id)).collect()
    }

    pub(super) fn is_alive(&self, process: ProcessId) -> bool {
        let node = self.simulation.network().node(process.node);
        node.is_some_and(|node| node.processes().contains(&process))
    }

    /// The name of a node, for a report.
    pub(super) fn name(&self, node: NodeId) -> &str {
        self.plan.names.iter().find(|name| name.id() == node).map_or("?", |name| name.as_str())
    }
}
