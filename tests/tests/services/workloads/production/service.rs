//! The service under test: accounts that load from and save to their stores.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use partisan_proto::processes::keyed::KeyedCounts;
use partisan_sim::services::Simulation;
use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Never, Protocol};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::{Activation, ExitReason, Keyed, KeyedOptions, Node, NodeId, Settings};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::store::{Pool, Store, hash};
use crate::support::{Outcome, SECOND, contact, ms, name, pass};

/// The machine that only calls. The first three hosts are the voters.
const CLIENT: usize = 99;

/// The size of a service and of its stores.
#[derive(Clone, Debug)]
pub(super) struct Shape {
    pub(super) hosts: usize,
    pub(super) keys: u64,
    pub(super) stores: Vec<Store>,
    /// Whether each store has a range of consecutive keys. Otherwise keys are assigned at random.
    pub(super) has_key_ranges: bool,
    /// The number of queries in a final write.
    pub(super) final_queries: u64,
    /// The longest latency of such a query, without its wait for a connection.
    pub(super) max_write: Duration,
    /// How many ancestors an account has. It calls its parent while it starts.
    pub(super) depth: u64,
    /// The timeout of a call between accounts.
    pub(super) timeout: Duration,
    pub(super) latency: Duration,
    pub(super) options: KeyedOptions,
}

/// Some accounts cannot reach their store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    /// The share of the first store's keys that it hits.
    pub(super) percent: u64,
    /// How long a query hangs before it fails.
    pub(super) stall: Duration,
}

/// The machines and the stores. Clones share them.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) simulation: Simulation,
    pub(super) shape: Arc<Shape>,
    pub(super) pools: Arc<[Pool]>,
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
    /// The accounts that stopped with unsaved deposits.
    pub(super) unsaved: BTreeSet<String>,
    pub(super) lost_writes: usize,
    pub(super) starts: u64,
    pub(super) outage: Option<Outage>,
    /// Whether accounts start without a query or a call.
    pub(super) skips_loads: bool,
    /// How many queries each host has in flight. `max_queries` is the peak on any host.
    queries: BTreeMap<NodeId, usize>,
    pub(super) max_queries: usize,
    machines: BTreeMap<NodeId, (Node, Keyed<Account>)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Replies from memory.
    Read,
    /// Changes the balance in memory. The final write saves it.
    Deposit,
    /// Makes one query. The number determines its latency.
    Query(u64),
    /// Calls another account, which makes a query.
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
    number: u64,
    balance: u64,
    is_dirty: bool,
    service: Service,
}

impl Shape {
    /// Three hosts and one store.
    pub(super) fn new(keys: u64, store: Store) -> Self {
        Self {
            hosts: 3,
            keys,
            stores: vec![store],
            has_key_ranges: false,
            final_queries: 1,
            max_write: Duration::MAX,
            depth: 0,
            timeout: 5 * SECOND,
            latency: ms(1),
            options: KeyedOptions::new("accounts").unwrap().automatic_limits(true),
        }
    }

    /// The query rate per second that saturates the first store to fill up, if keys are used
    /// evenly.
    pub(super) fn capacity(&self) -> u64 {
        let capacity = |store: &Store| store.capacity() * self.total_weight() / store.weight;
        self.stores.iter().map(capacity).min().unwrap()
    }

    /// Adds a stated limit, under which the hosts together keep the first store busy.
    pub(super) fn with_stated_limit(mut self, slots_per_call: usize) -> Self {
        let limit = (2 * self.stores[0].connections as usize).div_ceil(self.hosts);
        self.options = self.options.max_concurrency(limit * slots_per_call);
        self
    }

    fn total_weight(&self) -> u64 {
        self.stores.iter().map(|store| store.weight).sum()
    }

    /// The index of an account's store.
    pub(super) fn store_of(&self, account: u64) -> usize {
        let mut rest = match self.has_key_ranges {
            true => account % self.keys * self.total_weight() / self.keys,
            false => hash(account) % self.total_weight(),
        };
        let is_reached =
            |store: &Store| rest.checked_sub(store.weight).map(|it| rest = it).is_none();
        self.stores.iter().position(is_reached).unwrap()
    }

    /// Each generation of ancestors has its own `keys` numbers, and a parent has two children.
    fn parent_of(&self, account: u64) -> Option<u64> {
        let generation = account.checked_div(self.keys).filter(|it| *it < self.depth)?;
        Some((generation + 1) * self.keys + account % self.keys / 2)
    }
}

impl Service {
    /// Starts all machines, and waits until the hosts can get leases.
    pub(super) async fn start(simulation: &Simulation, shape: Shape) -> Self {
        _ = simulation.network().clone().latency(shape.latency, shape.latency);
        let service = Self {
            simulation: simulation.clone(),
            pools: shape.stores.iter().map(Pool::new).collect(),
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

    /// How many warnings the servers of all running nodes have reported.
    pub(super) fn warnings(&self) -> u64 {
        let network = self.simulation.network();
        let nodes = network.nodes().into_iter().filter_map(|name| network.node(name.id()));
        nodes.map(|node| node.counters().reported_warnings).sum()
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
        let killed = self.counts(host).killed();
        let result = node.drain(name(host).id(), &self.shape.options, 3_600 * SECOND).await;
        assert_eq!(result.ok(), (self.counts(host).killed() == killed).then_some(true));
    }

    /// Drops the handles, to break the reference cycle between the nodes and this service.
    pub(super) fn close(&self) {
        let machines = std::mem::take(&mut self.state().machines);
        drop(machines);
    }

    fn accounts_on(&self, node: NodeId) -> Keyed<Account> {
        self.state().machines[&node].1.clone()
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
                number: key["account ".len()..].parse().unwrap(),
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
    fn call(
        &self,
        to: u64,
        request: Request,
        cx: &AsyncContext,
    ) -> impl Future<Output = bool> + use<> {
        let accounts = self.service.accounts_on(cx.me().node);
        let timeout = self.service.shape.timeout;
        async move { accounts.call_with(&key(to), &request, timeout).await == Ok(true) }
    }

    /// Queries the account's store, for at most `max` once it has a connection. Returns whether
    /// the query has succeeded.
    async fn query(&self, number: u64, max: Duration, cx: &AsyncContext) -> bool {
        let Service { shape, pools, .. } = &self.service;
        let store = shape.store_of(self.number);
        let is_hit = |outage: &Outage| store == 0 && hash(!self.number) % 100 < outage.percent;
        let outage = self.service.state().outage.filter(is_hit);
        if let Some(Outage { stall, .. }) = outage {
            pass(stall).await;
            return false;
        }

        let host = cx.me().node;
        self.service.state().count_query(host, 1);
        let has_run = pools[store].query(shape.stores[store].latency(number).min(max)).await;
        self.service.state().count_query(host, -1);
        has_run
    }
}

impl State {
    fn count_query(&mut self, host: NodeId, change: isize) {
        let queries = self.queries.entry(host).or_default();
        *queries = queries.wrapping_add_signed(change);
        self.max_queries = self.max_queries.max(*queries);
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
        if self.service.state().skips_loads {
            return Ok(());
        }
        if !self.query(self.number, Duration::MAX, cx).await {
            return Err("the store is down".into());
        }
        if let Some(parent) = self.service.shape.parent_of(self.number)
            && !self.call(parent, Request::Read, cx).await
        {
            return Err("the parent does not answer".into());
        }

        let state = self.service.state();
        self.balance = state.balances.get(&self.key).copied().unwrap_or(0);
        if let Some(due) = state.reminders.get(&self.key) {
            cx.set_timer("reminder", *due - Instant::now());
        }
        Ok(())
    }

    async fn handle_call(&mut self, request: Request, cx: &AsyncContext) -> bool {
        match request {
            Request::Read => {}
            Request::Deposit => {
                self.balance += 1;
                self.is_dirty = true;
                *self.service.state().confirmed.entry(self.key.clone()).or_default() += 1;
            }
            Request::Query(number) => return self.query(number, Duration::MAX, cx).await,
            Request::Forward(to) => return self.call(to, Request::Query(to), cx).await,
            Request::ForwardByTask(to) => {
                return tokio::spawn(self.call(to, Request::Query(to), cx)).await.unwrap();
            }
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

    async fn terminate(&mut self, _: &ExitReason, cx: &AsyncContext) {
        if self.is_dirty {
            let Shape { final_queries, max_write, .. } = *self.service.shape;
            for query in 0..final_queries {
                if !self.query(hash(self.number) + query, max_write, cx).await {
                    return;
                }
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
