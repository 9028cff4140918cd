//! A service of keyed servers on five machines, and the record of what its servers did.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, AsyncServerProcess, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Activation, Keyed, KeyedError, KeyedOptions, Node, NodeId, Settings};
use tokio::time::Instant;

use crate::support::{Outcome, contact, name, pass};

pub(super) const LEASE: Duration = Duration::from_secs(3);
/// Every fourth call takes this long, so that shards move while handlers are running.
const SLOW_CALL: Duration = Duration::from_millis(10);
/// The first three machines vote.
pub(super) const MACHINES: usize = 5;
/// The key that is kept running, and never called.
pub(super) const SINGLETON: &str = "janitor";

/// The parameters of a test.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) has_disks: bool,
    pub(super) keys: u64,
    /// The interval between two calls from one machine.
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Record {
    /// The newest activation of each key.
    pub(super) newest: BTreeMap<String, (u64, NodeId, Instant)>,
    executed: BTreeSet<u64>,
    /// The requests whose errors claim that they were not executed.
    refused: BTreeSet<u64>,
    last_request: u64,
    pub(super) answers: usize,
    pub(super) errors: Vec<KeyedError>,
    pub(super) longest: Duration,
    pub(super) broken: Vec<String>,
    pub(super) handles: BTreeMap<usize, Keyed<Room>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Service(Arc<Mutex<Record>>);

#[derive(Debug)]
pub(super) struct Room {
    activation: Activation,
    service: Service,
}

impl Protocol for Room {
    type Call = u64;
    type Reply = u64;
    type Cast = ();
}

impl AsyncServer for Room {
    async fn started(&mut self, cx: &AsyncContext) {
        let Activation { key, fence, .. } = &self.activation;
        let mut record = self.service.lock();
        let before = record.newest.insert(key.clone(), (*fence, cx.me().node, Instant::now()));
        if before.is_some_and(|(before, ..)| before >= *fence) {
            record.broken.push(format!("`{key}` starts with {fence} after {before:?}"));
        }
    }

    async fn handle_call(&mut self, request: u64, cx: &AsyncContext) -> u64 {
        self.step();
        if !self.service.lock().executed.insert(request) {
            self.service.lock().broken.push(format!("request {request} runs twice"));
        }
        if request.is_multiple_of(4) {
            cx.sleep(SLOW_CALL).await;
            self.step();
        }
        request
    }
}

impl Room {
    /// Records a violation if a later activation of this key has started.
    fn step(&self) {
        let Activation { key, fence, .. } = &self.activation;
        let mut record = self.service.lock();
        if record.newest[key].0 != *fence {
            record.broken.push(format!("`{key}` works with {fence} after its successor began"));
        }
    }
}

impl Service {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }

    /// Starts all machines, and waits until their voters vote.
    pub(super) async fn start(simulation: &Simulation, plan: Plan) -> Self {
        let service = Self::default();
        for number in 0..MACHINES {
            let service = service.clone();
            let world = simulation.clone();
            let run =
                move |settings| program(service.clone(), world.clone(), plan, number, settings);
            simulation.start(name(number).as_str(), run);
        }
        pass(LEASE + Duration::from_secs(1)).await;
        service.forget_outcomes();
        service
    }

    pub(super) fn forget_outcomes(&self) {
        let mut record = self.lock();
        (record.answers, record.errors, record.longest) = (0, Vec::new(), Duration::ZERO);
    }

    /// Checks the safety guarantees, which hold under all faults.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut record = self.lock();
        // Drop the handles, to break the reference cycle between the nodes and this record.
        record.handles.clear();
        if let Some(request) = record.refused.intersection(&record.executed).next() {
            return Err(format!("request {request} ran, and its error says that it did not"));
        }
        record.broken.first().cloned().map_or(Ok(()), Err)
    }

    /// Calls a room with a unique request, and records it if its error says that it did not run.
    pub(super) async fn call(
        &self,
        rooms: &Keyed<Room>,
        key: &str,
        timeout: Duration,
    ) -> Result<(), KeyedError> {
        let request = {
            let mut record = self.lock();
            record.last_request += 1;
            record.last_request
        };
        let outcome = rooms.call_with(key, &request, timeout).await;
        if outcome.as_ref().is_err_and(|error| !error.may_have_run()) {
            self.lock().refused.insert(request);
        }
        outcome.map(|reply| assert_eq!(reply, request))
    }
}

async fn program(
    service: Service,
    simulation: Simulation,
    plan: Plan,
    number: usize,
    mut settings: Settings,
) -> Outcome {
    settings.state_dir.take_if(|_| !plan.has_disks);
    let node = Node::start(settings).await?;
    node.discover((0..MACHINES).map(contact).collect::<Vec<_>>()).detach();
    let voters = LeaseOptions::new(&[0, 1, 2].map(name)).length(LEASE);
    let options = KeyedOptions::new("rooms")?.idle(Duration::from_secs(2)).keep(SINGLETON)?;
    let of_rooms = service.clone();
    let create = move |activation| {
        AsyncServerProcess::of_async(Room { activation, service: of_rooms.clone() })
    };
    // Both fail only if the node is stopped meanwhile.
    let Ok(leases) = node.leases(voters).await else { return Ok(()) };
    let Ok(rooms) = Keyed::start(&leases, options, create).await else { return Ok(()) };
    service.lock().handles.insert(number, rooms.clone());
    for turn in (simulation.seed()..).take_while(|_| simulation.is_running(node.id())) {
        pass(plan.interval).await;
        let key = format!("room {}", turn % plan.keys);
        let began = Instant::now();
        let outcome = service.call(&rooms, &key, plan.timeout).await;
        let mut record = service.lock();
        match outcome {
            Ok(()) => record.answers += 1,
            // Ignore errors during shutdown, because a real service finishes its requests first.
            Err(_) if !simulation.is_running(node.id()) => break,
            Err(error) => record.errors.push(error),
        }
        record.longest = record.longest.max(began.elapsed());
    }
    node.stopped().await;
    Ok(())
}
