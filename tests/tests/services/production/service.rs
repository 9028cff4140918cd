//! The service under test: accounts that share one database.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::processes::keyed::KeyedCounts;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::{
    Activation, ExitReason, Keyed, KeyedOptions, LeaseOptions, Node, NodeId, Settings,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::support::{Outcome, SECOND, contact, ms, name, pass};

/// The machine that only calls. The first three hosts are the voters.
const CLIENT: usize = 99;

/// The size of a service and of its database.
#[derive(Clone, Debug)]
pub(super) struct Shape {
    pub(super) hosts: usize,
    pub(super) keys: u64,
    pub(super) connections: u64,
    /// How long a query holds its connection, on average.
    pub(super) query: Duration,
    /// By how much a query may be faster or slower.
    pub(super) jitter: Duration,
    /// The number of queries in a final write.
    pub(super) final_queries: u64,
    pub(super) latency: Duration,
    pub(super) options: KeyedOptions,
}

/// The machines and the database. Clones share them.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) simulation: Simulation,
    pub(super) shape: Arc<Shape>,
    pub(super) pool: Arc<Semaphore>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The balances in the database.
    pub(super) balances: BTreeMap<String, u64>,
    /// The reminders in the database that have not fired.
    pub(super) reminders: BTreeMap<String, Instant>,
    /// The number of deposits that each account has confirmed.
    pub(super) confirmed: BTreeMap<String, u64>,
    /// The accounts that have ended with deposits that were not saved.
    pub(super) unsaved: BTreeSet<String>,
    pub(super) lost_writes: usize,
    pub(super) starts: u64,
    queries: u64,
    machines: BTreeMap<NodeId, (Node, Keyed<Account>)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Changes the balance in memory. The final write saves it.
    Deposit,
    /// Makes one query.
    Query,
    /// Lets another account make a query.
    Forward(u64),
    /// As `Forward`, from a task, so the node cannot know that the call is nested.
    ForwardByTask(u64),
    /// Stores a reminder, and sets its timer.
    Remind(Duration),
    /// Waits without using the database, as a long poll does.
    Wait(Duration),
    /// Starts a background timer whose handler takes longer than its interval.
    Refresh,
}

pub(super) struct Account {
    key: String,
    balance: u64,
    is_dirty: bool,
    service: Service,
}

impl Shape {
    /// Three hosts, and a database for 500 queries a second.
    pub(super) fn with_keys(keys: u64) -> Self {
        Self {
            hosts: 3,
            keys,
            connections: 10,
            query: ms(20),
            jitter: Duration::ZERO,
            final_queries: 1,
            latency: ms(1),
            options: KeyedOptions::new("accounts").unwrap(),
        }
    }

    /// Queries a second.
    pub(super) fn capacity(&self) -> u64 {
        self.connections * 1_000 / self.query.as_millis() as u64
    }
}

impl Service {
    /// Starts all machines, and waits until the hosts can get leases.
    pub(super) async fn start(simulation: &Simulation, shape: Shape) -> Self {
        _ = simulation.network().clone().latency(shape.latency, shape.latency);
        let service = Self {
            simulation: simulation.clone(),
            pool: Arc::new(Semaphore::new(shape.connections as usize)),
            shape: Arc::new(shape),
            state: Arc::default(),
        };
        (0..service.shape.hosts).chain([CLIENT]).for_each(|machine| service.add(machine));
        pass(15 * SECOND).await;
        service
    }

    pub(super) fn add(&self, machine: usize) {
        let service = self.clone();
        let program = move |settings| service.clone().run(machine, settings);
        self.simulation.start(name(machine).as_str(), program);
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn client(&self) -> Keyed<Account> {
        self.accounts_on(name(CLIENT).id())
    }

    pub(super) fn counts(&self, host: usize) -> KeyedCounts {
        self.accounts_on(name(host).id()).counts().clone()
    }

    /// Adds up one count of all hosts.
    pub(super) fn total(&self, count: impl Fn(&KeyedCounts) -> usize) -> usize {
        self.state().machines.values().map(|(_, accounts)| count(accounts.counts())).sum()
    }

    /// Waits until a count is zero on all hosts.
    pub(super) async fn await_none(&self, count: impl Fn(&KeyedCounts) -> usize) {
        while self.total(&count) > 0 {
            pass(ms(100)).await;
        }
    }

    pub(super) async fn drain(&self, host: usize) {
        let node = self.state().machines[&name(CLIENT).id()].0.clone();
        assert!(node.drain(name(host).id(), &self.shape.options, 3_600 * SECOND).await.unwrap());
    }

    /// Drops the handles, which keep their nodes and so this service alive.
    pub(super) fn close(&self) {
        let machines = std::mem::take(&mut self.state().machines);
        drop(machines);
    }

    fn accounts_on(&self, node: NodeId) -> Keyed<Account> {
        self.state().machines[&node].1.clone()
    }

    async fn query(&self) {
        let _connection = self.pool.acquire().await;
        let Shape { query, jitter, .. } = *self.shape;
        self.state().queries += 1;
        let deviation = scatter(self.state().queries) % (2 * jitter.as_millis() as u64 + 1);
        pass(query - jitter + ms(deviation)).await;
    }

    async fn run(self, machine: usize, settings: Settings) -> Outcome {
        let node = Node::start(settings).await?;
        node.discover(vec![contact(0), contact(1)]).detach();
        let options = self.shape.options.clone();
        let accounts = if machine == CLIENT {
            Keyed::client(&node, options).await?
        } else {
            let leases = node.leases(LeaseOptions::new(&[0, 1, 2].map(name))).await?;
            let service = self.clone();
            let create = move |Activation { key, .. }| Account {
                key,
                balance: 0,
                is_dirty: false,
                service: service.clone(),
            };
            Keyed::start(&leases, options, create).await?
        };
        self.state().machines.insert(node.id(), (node.clone(), accounts));
        node.stopped().await;
        Ok(())
    }
}

impl Account {
    fn forward(&self, to: u64, cx: &AsyncContext) -> impl Future<Output = bool> + use<> {
        let accounts = self.service.accounts_on(cx.me().node);
        async move { accounts.call(&key(to), &Request::Query).await.is_ok() }
    }
}

impl Protocol for Account {
    type Call = Request;
    /// Whether the request has succeeded.
    type Reply = bool;
    type Cast = Never;
}

impl AsyncServer for Account {
    async fn before_start(&mut self, cx: &AsyncContext) -> Outcome {
        self.service.state().starts += 1;
        self.service.query().await;
        let state = self.service.state();
        self.balance = state.balances.get(&self.key).copied().unwrap_or(0);
        if let Some(due) = state.reminders.get(&self.key) {
            cx.set_timer("reminder", *due - Instant::now());
        }
        Ok(())
    }

    async fn handle_call(&mut self, request: Request, cx: &AsyncContext) -> bool {
        match request {
            Request::Deposit => {
                self.balance += 1;
                self.is_dirty = true;
                *self.service.state().confirmed.entry(self.key.clone()).or_default() += 1;
            }
            Request::Query => self.service.query().await,
            Request::Forward(to) => return self.forward(to, cx).await,
            Request::ForwardByTask(to) => return tokio::spawn(self.forward(to, cx)).await.unwrap(),
            Request::Remind(after) => {
                self.service.state().reminders.insert(self.key.clone(), Instant::now() + after);
                cx.set_timer("reminder", after);
            }
            Request::Wait(span) => pass(span).await,
            Request::Refresh => cx.set_background_timer("refresh", SECOND),
        }
        true
    }

    async fn handle_named_timer(&mut self, name: &str, cx: &AsyncContext) {
        if name == "refresh" {
            cx.set_background_timer(name, SECOND);
            pass(5 * SECOND).await;
        } else {
            self.service.state().reminders.remove(&self.key);
        }
    }

    async fn terminate(&mut self, _: &ExitReason, _: &AsyncContext) {
        if self.is_dirty {
            for _ in 0..self.service.shape.final_queries {
                self.service.query().await;
            }
            self.service.state().balances.insert(self.key.clone(), self.balance);
            self.is_dirty = false;
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        if self.is_dirty
            && let Ok(mut state) = self.service.state.lock()
        {
            state.lost_writes += 1;
            state.unsaved.insert(self.key.clone());
        }
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key)
    }
}

pub(super) fn key(number: u64) -> String {
    format!("account {number}")
}

/// Maps consecutive numbers to numbers without a pattern.
pub(super) const fn scatter(number: u64) -> u64 {
    let bits = number.wrapping_add(1).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    (bits ^ (bits >> 31)).wrapping_mul(0x94D0_49BB_1331_11EB) >> 32
}
