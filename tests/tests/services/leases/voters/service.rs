//! A service whose machines compete for one lease and call keys, with options that a test changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::leases::{LeaseOptions, Leases};
use partisan_tokio::process::Process;
use partisan_tokio::{Keyed, KeyedOptions, Node, ProcessId, Settings};
use tokio::time::Instant;

use crate::support::{Constant, Outcome, contact, name, pass};

pub(super) const LENGTH: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Record {
    /// The options with which each machine starts next.
    options: BTreeMap<usize, LeaseOptions>,
    /// The last process that got the lease.
    holder: Option<ProcessId>,
    pub(super) fence: u64,
    /// When each machine last worked as the holder.
    pub(super) steps: BTreeMap<usize, Instant>,
    pub(super) answers: usize,
    pub(super) failures: Vec<String>,
    broken: Vec<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) simulation: Simulation,
    record: Arc<Mutex<Record>>,
}

impl Service {
    /// Starts the first machines, and waits until they work.
    pub(super) async fn start(
        simulation: Simulation,
        machines: usize,
        with: &LeaseOptions,
    ) -> Self {
        let service = Self { simulation, record: Arc::default() };
        (0..machines).for_each(|number| service.add(number, with));
        service.settle().await;
        service
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    pub(super) fn node(&self, number: usize) -> Node {
        self.simulation.network().node(name(number).id()).unwrap()
    }

    /// Starts a machine that is new or down.
    pub(super) fn add(&self, number: usize, options: &LeaseOptions) {
        if self.record().options.insert(number, options.clone()).is_some() {
            return self.simulation.restart(name(number).id());
        }
        let service = self.clone();
        let program = move |settings| service.clone().program(number, settings);
        self.simulation.start(name(number).as_str(), program);
    }

    pub(super) async fn stop(&self, number: usize) {
        self.simulation.stop(name(number).id()).await;
    }

    /// Restarts machines in turn, each when the one before it is ready.
    pub(super) async fn rolling_restart(&self, machines: &[usize], options: &LeaseOptions) {
        for &number in machines {
            self.record().options.insert(number, options.clone());
            self.simulation.restart_in_order(name(number).id()).await;
        }
    }

    /// Waits until the voters can vote, and discards the call statistics so far.
    pub(super) async fn settle(&self) {
        pass(2 * LENGTH).await;
        let mut record = self.record();
        (record.answers, record.failures) = (0, Vec::new());
    }

    /// Checks that there were never two holders, and that the fencing tokens have increased.
    pub(super) fn check_safety(&self) -> Result<(), String> {
        self.record().broken.first().cloned().map_or(Ok(()), Err)
    }

    /// Checks safety, and also that the lease changes hands and that no call has failed.
    pub(super) async fn check_all(&self) -> Result<(), String> {
        let before = self.record().fence;
        pass(LENGTH).await;
        self.check_safety()?;
        match &*self.record() {
            Record { failures, .. } if !failures.is_empty() => Err(failures.join("\n")),
            Record { answers: 0, .. } => Err("no call was answered".into()),
            Record { fence, .. } if *fence == before => Err("the lease has no new holder".into()),
            _ => Ok(()),
        }
    }

    async fn program(self, number: usize, settings: Settings) -> Outcome {
        let node = Node::start(settings).await?;
        let (options, mut machines) = {
            let record = self.record();
            (record.options[&number].clone(), record.options.keys().copied().collect::<Vec<_>>())
        };
        let leases = node.leases(options).await?;
        let rooms = Keyed::start(&leases, KeyedOptions::new("rooms")?, |_| Constant(())).await?;
        machines.retain(|it| *it != number && self.simulation.is_running(name(*it).id()));
        if !machines.is_empty() {
            node.discover(machines.into_iter().map(contact).collect::<Vec<_>>()).detach();
        }
        let service = self.clone();
        node.spawn(move |process| service.compete(number, process, leases)).await?;
        // A load balancer sends requests only to a node that is ready.
        for turn in (number..).take_while(|_| self.simulation.is_running(node.id())) {
            pass(STEP).await;
            if node.ready().await.is_ok() {
                match rooms.call(&format!("room {}", turn % 8), &()).await {
                    Ok(()) => self.record().answers += 1,
                    Err(_) if !self.simulation.is_running(node.id()) => {}
                    Err(error) => self.record().failures.push(format!("n{number}: {error}")),
                }
            }
        }
        node.stopped().await;
        Ok(())
    }

    /// Holds the lease for a few steps, again and again.
    async fn compete(self, number: usize, process: Process, leases: Leases) {
        let me = process.id();
        loop {
            pass(STEP).await;
            let Ok(mut lease) = leases.hold("writer", me).await else { continue };
            self.record().holder = Some(me);

            if let Ok(fence) = lease.fence().await {
                let mut record = self.record();
                let before = std::mem::replace(&mut record.fence, fence);
                if before >= fence {
                    record
                        .broken
                        .push(format!("n{number} got the fencing token {fence} after {before}"));
                }
            }

            for _ in 0..3 {
                pass(STEP).await;
                if lease.check().await.is_ok() {
                    let mut record = self.record();
                    record.steps.insert(number, Instant::now());
                    if record.holder != Some(me) {
                        record.broken.push(format!("n{number} works beside another holder"));
                    }
                }
            }
            _ = lease.release().await;
        }
    }
}

pub(super) fn voters(numbers: &[usize]) -> LeaseOptions {
    LeaseOptions::new(&numbers.iter().copied().map(name).collect::<Vec<_>>()).length(LENGTH)
}
