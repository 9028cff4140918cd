//! The workload for leases ([`leases`](partisan_proto::processes::leases) in `partisan-proto`):
//! processes that compete for leases, and checks of mutual exclusion and availability.

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use partisan_proto::driver::host::Service;
use partisan_proto::internals::types::ordered::{OrderedMap, OrderedSet};
use partisan_proto::processes::behaviour::Pending;
use partisan_proto::processes::leases::{LeaseCall, LeaseOptions, LeaseReply, LeaseServer};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::{Duration, ExitReason, Instant, NodeName, ProcessId, ProcessName, Signal};

use super::{Application, broken, process_name};
use crate::check::{Violation, ViolationKind};
use crate::world::{World, node_name};

/// The number of leases. There are few, so that many processes compete for each.
const LEASES: u64 = 3;
/// The duration of a lease.
const LEASE_DURATION: Duration = Duration::from_secs(4);
/// The time between two steps of a holder.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// How long it may take to acquire a free lease after all faults have healed.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// Leases under test.
#[derive(Debug, Default)]
pub struct Trial(Ledger);

/// A record of the work of all lease holders, in global order.
#[derive(Clone, Debug, Default)]
struct Ledger(Arc<Mutex<Steps>>);

#[derive(Debug, Default)]
struct Steps {
    /// The process that most recently worked under each lease.
    last: OrderedMap<ProcessName, ProcessId>,
    /// Former holders, which another holder has superseded.
    superseded: OrderedSet<(ProcessName, ProcessId)>,
    /// The first violation of mutual exclusion.
    violation: Option<String>,
}

impl Ledger {
    /// Records that a process works under a lease, and checks that it has not been superseded.
    fn work(&self, lease: &ProcessName, process: ProcessId) {
        let mut steps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if steps.superseded.contains(&(lease.clone(), process)) {
            let other = steps.last.get(lease).copied();
            let text = || format!("{process:?} works under {lease} after {other:?}");
            steps.violation.get_or_insert_with(text);
        }
        if let Some(before) = steps.last.insert(lease.clone(), process)
            && before != process
        {
            steps.superseded.insert((lease.clone(), before));
        }
    }

    fn has_worked(&self, process: ProcessId) -> bool {
        let steps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        steps.last.values().any(|last| *last == process)
    }

    fn violation(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).violation.take()
    }
}

/// The nodes that vote: three, or all of a smaller cluster.
fn voters(nodes: usize) -> Vec<NodeName> {
    (0..nodes.min(3)).map(node_name).collect()
}

impl Application for Trial {
    fn install(self: Rc<Self>, world: &mut World, nodes: usize) {
        let options = LeaseOptions::new(&voters(nodes)).length(LEASE_DURATION);
        world.set_program(Rc::new(move |_, _| vec![Service::Leases(options.clone()).program()]));
    }

    fn act(self: Rc<Self>, world: &mut World, node: usize, random: u64) {
        let lease = process_name(&format!("lease-{}", random % LEASES));
        let steps = random / LEASES % 100;
        world.spawn(node, Worker::new(lease, steps, &self.0));
        self.report_violation(world);
    }

    fn settle(self: Rc<Self>, world: &mut World) {
        let voters: Vec<usize> =
            voters(world.hosts().len()).iter().filter_map(|name| world.number(name.id())).collect();
        for node in world.live().collect::<Vec<_>>() {
            // A node can acquire a lease only while it reaches a majority of the voters.
            let has_quorum = |world: &World| {
                let is_reachable =
                    |voter: &&usize| **voter == node || world.is_connected(node, **voter);
                2 * voters.iter().filter(is_reachable).count() > voters.len()
            };

            let end = world.now() + ACQUIRE_TIMEOUT;
            while has_quorum(world) && world.violations().is_empty() {
                let lease = process_name(&format!("own-{node}"));
                let worker = Worker::new(lease, 1, &self.0);
                let worker = world.spawn(node, worker);
                world.run_for(Duration::from_secs(2));
                if worker.is_some_and(|worker| self.0.has_worked(worker)) {
                    break;
                }
                if world.now() >= end {
                    let kind = ViolationKind::Undelivered;
                    let text = "cannot get a free lease";
                    world.report(Violation::new(kind, world.now(), Some(node), text.to_owned()));
                }
            }
        }

        // Let the last holders finish.
        world.run_for(STEP_INTERVAL * 100);
        self.report_violation(world);
    }
}

impl Trial {
    fn report_violation(&self, world: &mut World) {
        if let Some(text) = self.0.violation() {
            broken(world, 0, text);
        }
    }
}

/// A process that works under a lease for some steps, and then exits.
#[derive(Debug)]
struct Worker {
    lease: ProcessName,
    steps: u64,
    pending: Option<Pending<LeaseReply>>,
    /// The process must not work after this time.
    until: Instant,
    ledger: Ledger,
}

impl Worker {
    fn new(lease: ProcessName, steps: u64, ledger: &Ledger) -> Self {
        Self { lease, steps, pending: None, until: Instant::ZERO, ledger: ledger.clone() }
    }

    fn acquire(&mut self, cx: &mut ActorContext<'_>) {
        let acquire = LeaseCall::Acquire(self.lease.clone(), cx.me());
        self.pending = LeaseServer::on(cx.me().node).call(cx, &acquire, Some(LEASE_DURATION)).ok();
    }

    /// Does one step of work under the lease, or acquires the lease again if it has expired.
    fn work(&mut self, cx: &mut ActorContext<'_>) {
        if cx.now() >= self.until {
            return self.acquire(cx);
        }

        self.ledger.work(&self.lease, cx.me());
        if self.steps == 0 {
            return cx.end(ExitReason::Normal);
        }
        self.steps -= 1;
        cx.send_after(STEP_INTERVAL, cx.me(), Bytes::new());
    }
}

impl Actor for Worker {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.acquire(cx);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        let Input::Signal(signal) = input else { return };
        match self.pending.as_ref().and_then(|pending| pending.answer(&signal)) {
            Some(Ok(LeaseReply::Held(until))) => {
                self.until = until;
                self.work(cx);
            }
            // The lease was not granted, or the call failed.
            Some(_) => cx.end(ExitReason::Normal),
            None if matches!(signal, Signal::Timer { .. }) => self.work(cx),
            None => {}
        }
    }
}
