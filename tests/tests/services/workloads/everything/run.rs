//! The phase of a run, and what its nodes did and saw.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use partisan_sim::services::Simulation;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Node, NodeId, ProcessId};
use tokio::time::Instant;

use super::plan::Plan;
use super::{changes, keys, leases, messages, names, servers, streams};
use crate::ledger::Ledger;

/// What is happening to the cluster. Safety guarantees hold in every phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Anything may happen, or the cluster has not recovered from it yet.
    Unsettled,
    /// The nodes restart in turn, as in a rolling upgrade. Nothing else fails.
    Upgrade,
    /// Hosts are drained or leave, and voters change as the manual says. Nothing fails.
    Change,
    /// Links are saturated and receivers do not read. Nothing fails.
    Load,
    /// A load spike overloads one server or key. Nothing fails.
    Rush,
    /// All nodes run and reach each other.
    Healed,
    /// The nodes begin no more work.
    Over,
}

/// What all nodes of a run share with the test.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) simulation: Simulation,
    pub(super) plan: Plan,
    phase: Mutex<(Phase, Instant)>,
    has_faults_begun: AtomicBool,
    ledger: Ledger,
    records: Mutex<Records>,
}

/// The observations, by subject.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// How many programs have started.
    pub(super) starts: u32,
    /// How many frames all nodes sent in the baseline period just before a load spike.
    pub(super) baseline_frames: u64,
    pub(super) changes: changes::Record,
    pub(super) keys: keys::Record,
    pub(super) leases: leases::Record,
    pub(super) messages: messages::Record,
    pub(super) names: names::Record,
    pub(super) servers: servers::Record,
    pub(super) streams: streams::Record,
}

impl Run {
    pub(super) fn new(simulation: Simulation, plan: Plan, ledger: Ledger) -> Self {
        Self {
            simulation,
            plan,
            phase: Mutex::new((Phase::Unsettled, Instant::now())),
            has_faults_begun: AtomicBool::new(false),
            ledger,
            records: Mutex::default(),
        }
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap()
    }

    pub(super) fn enter(&self, phase: Phase) {
        *self.phase.lock().unwrap() = (phase, Instant::now());
        self.ledger.note(format!("{phase:?}"));
    }

    pub(super) fn begin_faults(&self) {
        self.enter(Phase::Unsettled);
        self.has_faults_begun.store(true, Relaxed);
    }

    /// Whether fencing tokens must increase. Voters without disks rely on their clocks, which
    /// faults may set back.
    pub(super) fn must_tokens_increase(&self) -> bool {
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

    /// Checks a guarantee. `violation` describes what happened instead.
    pub(super) fn check(
        &self,
        guarantee: &'static str,
        holds: bool,
        violation: impl FnOnce() -> String,
    ) {
        self.ledger.check(guarantee, holds, violation);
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
