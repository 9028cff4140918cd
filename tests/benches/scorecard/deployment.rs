//! A rolling deployment of a router: five nodes restart in turn, while each calls a worker pool and
//! the named servers of the others. The program has no drain, no retry loop and no sleep of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncServerProcess, ServerRef, StartOptions};
use partisan_tokio::calls::RequestError;
use partisan_tokio::prelude::*;
use partisan_tokio::{Group, ProcessName};
use tokio::time::{Duration, Instant, interval};

use crate::common::{self, Overlay, address, id, name};
use crate::table::Figures;
use crate::tally::Counts;
use crate::{Outcome, SECOND, pass};

const NODES: usize = 5;
/// The first machines are the contacts, and the servers of a star.
const SERVERS: usize = 2;
const WORKERS_PER_NODE: usize = 2;
/// How often each node calls, and how long a worker takes. That keeps the pool half busy.
const PERIOD: Duration = Duration::from_millis(20);
/// Longer than `on_demand.timeout`, so that a call outlasts the dial of a node that is down.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) struct Deployment {
    overlay: Overlay,
    latency: Duration,
}

/// How often each call has run, and what its caller has seen.
#[derive(Clone, Debug, Default)]
struct Ledger(Arc<Mutex<Calls>>);

#[derive(Debug, Default)]
struct Calls {
    /// Whether the nodes have stopped making calls.
    is_over: bool,
    runs: Vec<u32>,
    /// The calls whose error says that they have not run.
    refused: Vec<usize>,
    /// The errors of calls to the pool, and those of other calls that are not safe to retry.
    failures: BTreeMap<String, u64>,
    counts: Counts,
}

/// A worker of the pool, or a named server.
#[derive(Debug)]
struct Worker {
    ledger: Ledger,
    work: Duration,
}

pub(crate) fn all() -> impl Iterator<Item = Deployment> {
    let latencies = [1, 50].map(Duration::from_millis);
    let overlays = [Overlay::Mesh, Overlay::HyParView, Overlay::Star].into_iter();
    overlays.flat_map(move |overlay| latencies.map(|latency| Deployment { overlay, latency }))
}

impl Deployment {
    pub(crate) fn name(&self) -> String {
        format!("{:?}/deployment/list/{:?}", self.overlay, self.latency).to_lowercase()
    }

    /// Fails if a call has run twice, or although its error says that it has not.
    pub(crate) async fn play(self, simulation: Simulation) -> Outcome<Figures> {
        let ledger = Ledger::default();
        let observed = ledger.clone();
        common::set_latency(&simulation, self.latency);
        common::count_bytes(&simulation, move |bytes| observed.lock().counts.bytes += bytes);

        for machine in 0..NODES {
            let ledger = ledger.clone();
            let program = move |settings| self.run(machine, settings, ledger.clone());
            simulation.start(&name(machine), program);
            pass(SECOND / 4).await;
        }
        pass(4 * SECOND + PERIOD * (simulation.seed() * 37 % 100) as u32 / 100).await;
        ledger.reset();

        for machine in 0..NODES {
            simulation.restart_in_order(id(machine)).await;
            pass(SECOND).await;
        }
        // The calls that are still open end within their timeout.
        ledger.lock().is_over = true;
        pass(TIMEOUT + SECOND).await;
        ledger.figures()
    }

    /// The program of each machine.
    async fn run(self, machine: usize, settings: Settings, ledger: Ledger) -> Outcome {
        let options = ServiceOptions::from(settings).toml(self.settings(machine));
        let service = Service::start(options).await?;
        let node = service.node().clone();

        // Reading a group waits for the cluster, so peers can call before the servers exist.
        let pool = node.group("workers").await?;
        pool.processes().await?;
        for _ in 0..WORKERS_PER_NODE {
            let worker = Worker { ledger: ledger.clone(), work: PERIOD };
            let worker = node.start_async_server(worker).await?;
            pool.join(worker.process().ok_or("the worker has no identifier")?).await?;
        }
        let router = Worker { ledger: ledger.clone(), work: PERIOD / 2 };
        let options = StartOptions::default().name(router_name());
        node.start_server_with(options, AsyncServerProcess::of_async(router)).await?;

        let stopping = service.stopping();
        service.run_with(ledger.make_calls(&node, &pool, stopping)).await
    }

    fn settings(self, machine: usize) -> String {
        let role = if machine < SERVERS { "server" } else { "client" };
        let join = Vec::from_iter((0..SERVERS).map(address));
        let options = "config.processes.hold_until_started = true\n\
                       config.calls.refuse_queued_at_shutdown = true";
        format!(
            "advertise = ['{}']\ntags = ['{role}']\njoin = {join:?}\n{options}\n[config.manager.{}]",
            address(machine),
            self.overlay.table()
        )
    }
}

impl Ledger {
    /// Calls the pool and the named servers until the node stops, and then waits for the open calls.
    async fn make_calls(&self, node: &Node, pool: &Group, stopping: impl Future) -> Outcome {
        let mut stopping = std::pin::pin!(stopping);
        let mut ticks = interval(PERIOD / 2);
        let mut open = FuturesUnordered::new();
        let mut turns = 0..;
        loop {
            tokio::select! {
                biased;
                _ = &mut stopping => break,
                Some(()) = open.next() => {}
                _ = ticks.tick(), if !self.lock().is_over => {
                    open.push(self.call(node, pool, turns.next().unwrap_or_default()));
                }
            }
        }
        open.count().await;
        Ok(())
    }

    /// Calls the pool at even turns, and a named server at odd ones.
    async fn call(&self, node: &Node, pool: &Group, turn: usize) {
        let number = self.begin();
        let began = Instant::now();
        let is_for_pool = turn.is_multiple_of(2);
        let result = if is_for_pool {
            call_pool(pool, number).await
        } else {
            let router = ServerRef::<Worker>::named(id(turn / 2 % NODES), router_name());
            node.server(router).call_with(&number, TIMEOUT).await
        };

        let mut calls = self.lock();
        match result {
            Ok(()) => calls.counts.longest_delay = calls.counts.longest_delay.max(began.elapsed()),
            Err(error) => {
                if !error.may_have_run() {
                    calls.refused.push(number);
                }
                if is_for_pool || error.may_have_run() {
                    let callee = if is_for_pool { "pool" } else { "named" };
                    *calls.failures.entry(format!("{callee}: {error}")).or_default() += 1;
                }
            }
        }
    }

    fn begin(&self) -> usize {
        let runs = &mut self.lock().runs;
        runs.push(0);
        runs.len() - 1
    }

    /// Forgets the failures and costs so far.
    fn reset(&self) {
        let mut calls = self.lock();
        calls.failures.clear();
        calls.counts = Counts::default();
    }

    /// The figures, of which only `failed`, `delay-ms` and `sent-kB` are measured.
    fn figures(&self) -> Outcome<Figures> {
        let Calls { runs, refused, failures, counts, .. } = &*self.lock();
        if let Some(number) = runs.iter().position(|runs| *runs > 1) {
            return Err(format!("call {number} has run twice").into());
        }
        if let Some(number) = refused.iter().find(|number| runs[**number] > 0) {
            return Err(format!("call {number} has run, but its error says otherwise").into());
        }

        failures.iter().for_each(|(error, count)| println!("    {count} x {error}"));
        let failed = failures.values().sum();
        let delay = counts.longest_delay.as_millis() as u64;
        Ok([0, failed, delay, 0, 0, 0, 0, 0, 0, counts.bytes / 1000, 0])
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap()
    }
}

async fn call_pool(pool: &Group, number: usize) -> Result<(), RequestError> {
    pool.any::<Worker>().spread().with_timeout(TIMEOUT).call(&number).await
}

impl Protocol for Worker {
    type Call = usize;
    type Reply = ();
    type Cast = Never;
}

impl AsyncServer for Worker {
    async fn handle_call(&mut self, number: usize, cx: &AsyncContext) {
        self.ledger.lock().runs[number] += 1;
        cx.sleep(self.work).await;
    }
}

fn router_name() -> ProcessName {
    ProcessName::new("router").expect("a legal name")
}
