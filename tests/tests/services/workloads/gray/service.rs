//! A service with the default settings under a steady load, and what its callers see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::{Activation, Keyed, KeyedError, KeyedOptions, Node, Settings};
use tokio::time::Instant;

use crate::ledger::Ledger;
use crate::support::{Outcome, SECOND, contact, name, pass};

/// Machines 0 to 2 vote.
pub(super) const HOSTS: usize = 5;
/// The machine that only calls, as do any after it.
pub(super) const CLIENT: usize = HOSTS;

#[derive(Clone)]
pub(super) struct Service {
    ledger: Ledger,
    record: Arc<Mutex<Record>>,
}

#[derive(Default)]
struct Record {
    machines: BTreeMap<usize, (Node, Keyed<Cell>)>,
    /// The fencing token of the newest server of each key.
    newest: BTreeMap<String, u64>,
    calls: Vec<Call>,
    /// When the timer of each server is due, if servers set one.
    deadline: Option<Instant>,
    /// The keys whose timers have fired.
    fired: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) caller: usize,
    pub(super) key: usize,
    pub(super) began: Instant,
    /// When the call ended, and how.
    pub(super) end: Option<(Instant, Result<(), KeyedError>)>,
    runs: u32,
}

struct Cell {
    activation: Activation,
    service: Service,
}

impl Service {
    /// Starts all machines, and waits until the voters vote.
    pub(super) async fn start(simulation: &Simulation, ledger: &Ledger, config: &Config) -> Self {
        let service = Self { ledger: ledger.clone(), record: Arc::default() };
        for number in 0..=CLIENT {
            service.start_machine(simulation, number, config.clone());
        }
        pass(15 * SECOND).await;
        service
    }

    pub(super) fn start_machine(&self, simulation: &Simulation, number: usize, config: Config) {
        let service = self.clone();
        let program = move |it: Settings| service.clone().run(number, it.config(config.clone()));
        simulation.start(name(number).as_str(), program);
    }

    /// Makes each server that starts from now on set a timer for this time.
    pub(super) fn set_deadline(&self, deadline: Instant) {
        self.record().deadline = Some(deadline);
    }

    pub(super) fn fired_timers(&self) -> usize {
        self.record().fired.len()
    }

    pub(super) fn node(&self, number: usize) -> Node {
        self.record().machines[&number].0.clone()
    }

    /// Calls each key once a second from this machine, without waiting for the answers.
    pub(super) async fn load(self, caller: usize, keys: usize, until: Instant) {
        for key in (0..keys).cycle().take_while(|_| Instant::now() < until) {
            tokio::spawn(self.clone().call(caller, key));
            pass(SECOND / keys as u32).await;
        }
    }

    /// Checks that each call has run at most once, and returns all calls.
    pub(super) fn finish(&self) -> Vec<Call> {
        let Record { calls, .. } = std::mem::take(&mut *self.record());
        for call in &calls {
            let allowed = match &call.end {
                Some((_, Ok(()))) => 1..=1,
                Some((_, Err(error))) if !error.may_have_run() => 0..=0,
                _ => 0..=1,
            };
            let describe = || format!("{call:?}");
            self.ledger.check(
                "a call runs at most once, as its outcome says",
                allowed.contains(&call.runs),
                describe,
            );
            self.ledger.check("each call ends", call.end.is_some(), describe);
        }
        calls
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    async fn call(self, caller: usize, key: usize) {
        let (cells, number) = {
            let mut record = self.record();
            record.calls.push(Call { caller, key, began: Instant::now(), end: None, runs: 0 });
            (record.machines[&caller].1.clone(), record.calls.len() - 1)
        };
        let outcome = cells.call(&format!("k{key}"), &number).await;
        self.record().calls[number].end = Some((Instant::now(), outcome));
    }

    async fn run(self, number: usize, settings: Settings) -> Outcome {
        let node = Node::start(settings).await?;
        node.discover([0, 1, 2].map(contact).to_vec()).detach();
        let options = options();
        let cells = if number >= CLIENT {
            Keyed::client(&node, options).await?
        } else {
            let leases = node.leases(LeaseOptions::new(&[0, 1, 2].map(name))).await?;
            let service = self.clone();
            let create = move |activation| Cell { activation, service: service.clone() };
            Keyed::start(&leases, options, create).await?
        };
        self.record().machines.insert(number, (node.clone(), cells));
        node.stopped().await;
        Ok(())
    }
}

impl Protocol for Cell {
    /// The index of the call in the record.
    type Call = usize;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Cell {
    async fn started(&mut self, cx: &AsyncContext) {
        let Activation { key, fence, .. } = &self.activation;
        let before = self.service.record().newest.insert(key.clone(), *fence);
        let describe = || format!("{key} starts with {fence} after {before:?}");
        self.service.ledger.check("fencing tokens increase", before < Some(*fence), describe);

        let deadline = self.service.record().deadline;
        if let Some(deadline) = deadline {
            cx.set_timer("deadline", deadline - Instant::now());
        }
    }

    async fn handle_named_timer(&mut self, _: &str, _: &AsyncContext) {
        self.service.record().fired.insert(self.activation.key.clone());
    }

    async fn handle_call(&mut self, number: usize, _: &AsyncContext) {
        let Activation { key, fence, .. } = &self.activation;
        let mut record = self.service.record();
        record.calls[number].runs += 1;
        let is_newest = record.newest[key] == *fence;
        self.service.ledger.check("a key has one server", is_newest, || key.clone());
    }
}

impl std::fmt::Debug for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.activation.fmt(f)
    }
}

pub(super) fn options() -> KeyedOptions {
    KeyedOptions::new("cells").unwrap().restart_for_timers()
}
