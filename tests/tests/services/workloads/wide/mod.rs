//! A workload for wide clusters: dozens of nodes, partial views and links with high latency.
//!
//! All nodes call keys, publish, subscribe and announce their presence. A plan states the
//! overlay, up to 60 nodes, a one-way latency of up to 150 ms, and sometimes a small
//! `max_sessions`. A run passes through subscriptions, joins, graceful restarts and a scale-in in
//! random order, with quiet periods in which sessions on demand close. Then a fifth of the nodes
//! die at once. The test checks:
//!
//! - No call fails, no publication is lost, and no subscriber gets `Gap` or `Missed`, except in the
//!   30 s after the outage. Even then, subscribers learn of every loss.
//! - Presence shows a join or a graceful shutdown within 10 s, and a death within 30 s. The first
//!   read of a ready node is not empty.
//! - A node respects `max_sessions`, and a publisher does not keep reopening its sessions.
//!
//! With a small `max_sessions` at 100 ms or more, the manual promises less (`Plan::lacks_sessions`).
//! For 10 s after a graceful shutdown begins, a call may then time out, and a publication may be lost
//! if its subscribers get `Missed`. The test counts these cases.
//!
//! The test prints how often each guarantee was checked, and its first violation after each event.
//! `plan.rs` lists the named plans with their tiers, and the nightly tier adds 16 random seeds. A
//! random seed has 20 to 60 nodes, and every fifth has 60. `PARTISAN_SIM_NODES=10..11` sets its size
//! and keeps the rest of its plan.
//!
//! ```sh
//! PARTISAN_SIM_PLAN='star, 60 nodes, 50 ms' \
//!   cargo test --profile sim -p partisan-tests --test services -- --nocapture a_wide_cluster
//! ```

mod cluster;
mod history;
mod plan;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::repeat;
use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::Simulation;
use partisan_sim::tier;
use tokio::join;

use self::cluster::{Cluster, Member, NEWS, TEAMS};
use self::history::{MAX_DELAY, MAX_RECOVERY};
use self::plan::{PLANS, Plan, VOTERS, pick};
use crate::plans::Workload;
use crate::support::{MINUTE, SECOND, name, pass};

/// The time between two operations of the whole cluster.
const INTERVAL: Duration = Duration::from_millis(250);
/// The interval between the publications of a burst, so that a burst outlasts a dial.
const BURST_INTERVAL: Duration = Duration::from_millis(50);

const GUARANTEES: &[&str] = &[
    "keys: fail over in time",
    "keys: no call fails without a fault",
    "nodes: `retire` succeeds",
    "nodes: come into service",
    "nodes: no program fails",
    "presence: a read succeeds",
    "presence: lists each live node",
    "presence: lists no dead node",
    "presence: lists no departed node",
    "presence: the first read is not empty",
    "sessions: a publisher does not thrash",
    "sessions: at most `max_sessions`",
    "topics: `Gap` and `Missed` only during an outage",
    "topics: `publish` succeeds",
    "topics: `subscribe` succeeds",
    "topics: a subscription lasts",
    "topics: no loss goes unreported",
    "topics: nothing is lost outside an outage",
    "topics: once and in order",
];

struct Run {
    simulation: Simulation,
    cluster: Cluster,
    random: RefCell<Stream>,
}

#[derive(Clone, Copy)]
enum Phase {
    Subscriptions,
    Joins,
    Restarts,
    ScaleIn,
}

/// A key whose location some nodes have cached.
struct CachedKey {
    key: usize,
    host: usize,
    callers: Vec<usize>,
}

impl Run {
    async fn play(&self) {
        self.form().await;
        if self.cluster.plan.has_changes {
            self.change_gracefully().await;
            self.outage().await;
        } else {
            self.with_traffic(self.subscribe()).await;
        }
        pass(MAX_DELAY).await;
        self.cluster.history().check_deliveries();
    }

    async fn change_gracefully(&self) {
        let mut phases = vec![Phase::Subscriptions, Phase::Joins, Phase::Restarts, Phase::ScaleIn];
        while !phases.is_empty() {
            match phases.swap_remove(self.below(phases.len())) {
                Phase::Subscriptions => self.with_traffic(self.subscribe()).await,
                Phase::Joins => self.with_traffic(self.join()).await,
                Phase::Restarts => self.with_traffic(self.restart()).await,
                Phase::ScaleIn => self.scale_in().await,
            }
        }
    }

    async fn form(&self) {
        self.note("the voters start");
        join_all((0..VOTERS).map(|number| self.cluster.add(&self.simulation, number))).await;
        self.note("all other nodes join");
        let add = |number| self.cluster.add(&self.simulation, number);
        staggered((VOTERS..self.cluster.plan.nodes).map(add)).await;
        pass(MAX_DELAY).await;
    }

    /// Nodes subscribe to new topics, to which others publish right away.
    async fn subscribe(&self) {
        self.note("subscriptions begin");
        let subscribe = async |number| {
            let topic = format!("room {number}");
            let subscriber = self.any_member();
            self.cluster.subscribe(subscriber.number, &subscriber.node, &topic).await;
            // The history orders events by time, so the publication must be strictly later.
            pass(Duration::from_millis(1)).await;
            self.burst(&self.any_member(), &topic, 2).await;
        };
        staggered((0..self.cluster.plan.nodes / 3).map(subscribe)).await;
        pass(5 * SECOND).await;
    }

    async fn join(&self) {
        // A multiple of 4 is a host under every `host_ratio`.
        let host = self.cluster.plan.nodes.next_multiple_of(4);
        self.note(format!("n{host} and n{} join", host + 1));
        join_all([host, host + 1].map(|number| self.cluster.add(&self.simulation, number))).await;
        pass(5 * SECOND).await;
        self.note(format!("the job n{} joins, publishes and retires", host + 2));
        self.cluster.add_job(&self.simulation, host + 2);
        pass(MAX_DELAY).await;
    }

    /// Restarts a voter and two random nodes, one at a time.
    async fn restart(&self) {
        let numbers = [self.below(VOTERS), self.any_member().number, self.any_member().number];
        for number in numbers {
            self.cluster.withdraw(number).await;
            self.note(format!("n{number} restarts"));
            self.cluster.history().on_shutdown(number);
            self.simulation.stop(name(number).id()).await;
            self.simulation.restart(name(number).id());
            self.cluster.await_service(number).await;
            pass(self.below(6) as u32 * SECOND).await;
        }
        pass(5 * SECOND).await;
    }

    /// Removes a host while its callers have no session with it, and then a node under traffic.
    async fn scale_in(&self) {
        let cached = self.cache_key().await;
        self.stay_quiet().await;
        self.depart(cached.host).await;
        self.call_cached(&cached).await;
        self.stream().await;
        self.with_traffic(async {
            pass(2 * SECOND).await;
            self.depart(self.any_non_voter()).await;
        })
        .await;
    }

    /// Retires a node or shuts it down for good, at random.
    async fn depart(&self, number: usize) {
        let Some(node) = self.cluster.withdraw(number).await else { return };
        self.cluster.history().on_shutdown(number);
        if self.below(2) == 0 {
            self.note(format!("n{number} retires"));
            let retire = async { Ok(node.retire().await?) };
            self.cluster.check_succeeds("nodes: `retire` succeeds", number, retire).await;
        } else {
            self.note(format!("n{number} shuts down for good"));
        }
        self.simulation.stop(node.id()).await;
        pass(self.below(10) as u32 * SECOND).await;
    }

    /// Publishes to all nodes from one node whose sessions on demand have closed.
    async fn stream(&self) {
        let publisher = self.any_member();
        let number = publisher.number;
        self.note(format!("n{number} publishes to all"));
        let opened = || publisher.node.counters().protocol.on_demand.opened as usize;
        let before = opened();
        self.burst(&publisher, NEWS, 60).await;
        let sessions = opened() - before;
        let is_calm = sessions <= 2 * self.cluster.plan.nodes;
        self.cluster.ledger.check("sessions: a publisher does not thrash", is_calm, || {
            format!("n{number} opened {sessions} sessions")
        });
    }

    /// A fifth of the nodes die at once. At most one is a voter, so a quorum survives.
    async fn outage(&self) {
        let cached = self.cache_key().await;
        self.stay_quiet().await;
        let mut victims = vec![cached.host];
        self.cluster.withdraw(cached.host).await;
        while victims.len() < self.cluster.plan.nodes / 5 {
            let has_voter = victims.iter().any(|number| *number < VOTERS);
            let victim = if has_voter { self.any_non_voter() } else { self.any_member().number };
            self.cluster.withdraw(victim).await;
            victims.push(victim);
        }

        self.with_traffic(async {
            pass(2 * SECOND).await;
            self.cluster.history().on_outage(&victims);
            for victim in victims {
                if self.cluster.plan.is_outage_silent {
                    self.simulation.crash(name(victim).id());
                } else {
                    self.simulation.kill(name(victim).id());
                }
            }
            pass(MAX_RECOVERY).await;
            join!(self.call_cached(&cached), pass(MAX_DELAY));
        })
        .await;
    }

    /// Finds a key on a host that may depart, and lets some nodes call it.
    async fn cache_key(&self) -> CachedKey {
        self.note("calls to new keys begin");
        let nodes = self.cluster.plan.nodes;
        let callers = (0..nodes / 4).map(|_| self.any_member().number).collect();
        let mut cached = CachedKey { key: nodes, host: self.any_non_voter(), callers };
        // The ordinary traffic does not use these keys, so it cannot refresh their locations.
        for key in nodes..2 * nodes {
            if let Some(host @ VOTERS..) = self.cluster.call(&self.any_member(), key).await {
                cached = CachedKey { key, host, ..cached };
                break;
            }
        }
        self.call_cached(&cached).await;
        cached
    }

    async fn call_cached(&self, cached: &CachedKey) {
        let callers =
            cached.callers.iter().filter_map(|it| self.cluster.members().get(it).cloned());
        let call = async |caller: Arc<Member>| _ = self.cluster.call(&caller, cached.key).await;
        staggered(callers.map(call)).await;
    }

    async fn stay_quiet(&self) {
        self.note("a quiet time begins");
        pass(self.cluster.plan.idle * 3 / 2 + 2 * SECOND).await;
    }

    /// Keeps up light traffic from random nodes while `phase` runs.
    async fn with_traffic(&self, phase: impl Future<Output = ()>) {
        let operation = async || {
            let member = self.any_member();
            if self.below(10) == 0 {
                self.burst(&member, TEAMS[self.below(TEAMS.len())], 10).await;
            } else {
                self.cluster.call(&member, self.below(self.cluster.plan.nodes)).await;
            }
        };
        repeat_during(phase, INTERVAL, operation).await;
    }

    async fn burst(&self, publisher: &Member, topic: &str, count: usize) {
        // FIFO order is defined only for publications that do not overlap.
        let _turn = publisher.publishing.lock().await;
        for _ in 0..count {
            self.cluster.publish(publisher.number, &publisher.node, topic).await;
            pass(BURST_INTERVAL).await;
        }
    }

    fn any_member(&self) -> Arc<Member> {
        let members = self.cluster.members();
        Arc::clone(members.values().nth(self.below(members.len())).unwrap())
    }

    fn any_non_voter(&self) -> usize {
        let numbers: Vec<_> = self.cluster.members().range(VOTERS..).map(|(it, _)| *it).collect();
        pick(&mut self.random.borrow_mut(), &numbers)
    }

    fn below(&self, bound: usize) -> usize {
        self.random.borrow_mut().below(bound)
    }

    fn note(&self, event: impl Into<String>) {
        self.cluster.ledger.note(event);
    }
}

/// Begins one operation in each [`INTERVAL`], and waits for all.
async fn staggered(operations: impl Iterator<Item = impl Future<Output = ()>>) {
    let delayed = operations.zip(0..).map(|(operation, turn)| async move {
        pass(INTERVAL * turn).await;
        operation.await;
    });
    join_all(delayed).await;
}

/// Begins an operation in each `interval` until `phase` ends, and waits for all.
async fn repeat_during(
    phase: impl Future<Output = ()>,
    interval: Duration,
    operation: impl AsyncFn(),
) {
    let ticks = repeat(interval).then(pass).take_until(phase);
    ticks.for_each_concurrent(None, |()| operation()).await;
}

#[test]
fn a_wide_cluster_meets_its_guarantees() {
    let workload = Workload {
        plans: PLANS,
        guarantees: GUARANTEES,
        random_seeds: 0..tier::pick_with_nightly(0, 0, 16),
        draw: Plan::draw,
        deadline: 120 * MINUTE,
    };
    workload.run(async |simulation, ledger, plan| {
        let seed = simulation.seed();
        let cluster = Cluster::new(&simulation, ledger, plan);
        println!("seed {seed}: {:?}", cluster.plan);
        let random = RefCell::new(Stream::new(seed, Label::Work, 0));
        let run = Run { simulation, cluster: cluster.clone(), random };
        repeat_during(run.play(), 2 * SECOND, async || cluster.inspect().await).await;
        cluster.members().clear();
        Ok(())
    });
}
