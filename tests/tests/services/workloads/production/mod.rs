//! A workload with the shape of a production service: thousands of keys that share a slow database.
//!
//! Servers load their state when they start, save it when they stop, set timers and call each
//! other. A plan states the size, the database, the behavior of the callers, and whether the
//! service configures a concurrency limit (a *stated limit*). A run passes through a cold start, a
//! load spike, a join, a drain, a shutdown and an idle period, without injected faults. It checks:
//!
//! - No confirmed write is lost, except by a kill at the deadline of a shutdown, which is counted.
//! - Below capacity no call fails, and every timer fires.
//! - At three times the capacity, goodput is at least 0.9 of the capacity under a stated limit.
//!   Under the automatic limit it is at least 0.7, from [`DRAIN_TIME`] on.
//! - Calls succeed again one timeout after the spike.
//!
//! `plan.rs` lists the named plans with their tiers, and the nightly tier adds two random seeds.
//! Every fifth random seed has 10,000 keys. `uneven` runs the same service on heterogeneous stores,
//! and `scenes` has one test for each rule.
//!
//! ```sh
//! PARTISAN_SIM_PLAN=all \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture of_real_size_meets
//! ```

mod load;
mod plan;
mod scenes;
mod service;
mod store;
mod uneven;

use partisan_proto::processes::keyed::KeyedCounts;
use partisan_sim::services::Simulation;
use partisan_sim::tier;
use tokio::join;

use self::load::{Callers, Calls};
use self::plan::{Limit, PLANS, Plan};
use self::service::{Request, Service, Shape};
use self::store::hash;
use crate::ledger::Ledger;
use crate::plans::Workload;
use crate::support::{SECOND, name, pass};

/// The seconds from the start of a spike until the work that was admitted before the automatic
/// limit has drained: six timeouts.
const DRAIN_TIME: u32 = 30;

const GUARANTEES: &[&str] = &[
    "audit: all balances are right",
    "cold start: each key starts once",
    "cold start: no call fails",
    "drain: no call fails",
    "drain: no write is lost",
    "idleness: no write is lost",
    "join: no call fails",
    "join: no write is lost",
    "shutdown: no call fails",
    "shutdown: no write is lost",
    "spike: calls succeed one timeout after it",
    "spike: the service keeps its goodput",
    "timers: all fire",
    "timers: are set",
];

/// The service of one run, and the rest of its [`Plan`].
struct Run {
    service: Service,
    is_grace_sized: bool,
    limit: Limit,
    spike_callers: Callers,
    ledger: Ledger,
}

impl Run {
    async fn start(simulation: &Simulation, ledger: Ledger, plan: Plan) -> Self {
        let Plan { shape, is_grace_sized, limit, spike_callers } = plan;
        let service = Service::start(simulation, shape).await;
        Self { service, is_grace_sized, limit, spike_callers, ledger }
    }

    fn check_writes(&self, guarantee: &'static str, excused: usize) {
        let lost = std::mem::take(&mut self.service.state().lost_writes);
        self.ledger.check(guarantee, lost <= excused, || format!("{lost} final writes were lost"));
    }

    /// Keeps up ordinary traffic, well below capacity, until `until` completes.
    async fn traffic(&self, until: impl Future<Output = ()>) -> Calls {
        let shape = &self.service.shape;
        let half = shape.keys / 2;
        let choose = |random| match hash(random) % 4 {
            // Calls go only from the lower half to the upper half, because a cycle would deadlock.
            0 => (random % half, Request::Forward(half + hash(random + 1) % half)),
            1 => (random % shape.keys, Request::Query(random)),
            _ => (random % shape.keys, Request::Deposit),
        };
        let rate = (shape.capacity() / 5).min(200);
        Callers::DEFAULT.offer(&self.service, rate, choose, until).await
    }

    /// More callers than the database can serve retry until each account has got a deposit.
    async fn cold_start(&self) {
        let service = &self.service;
        let keys = service.shape.keys;
        let callers = Callers { retries: 100, ..Callers::DEFAULT };
        let concurrency = 6 * service.shape.capacity();
        let calls = callers.call_each(service, 0..keys, Request::Deposit, concurrency).await;
        self.ledger.check_ok("cold start: no call fails", calls.check());
        let starts = service.state().starts;
        self.ledger.check("cold start: each key starts once", starts == keys, || {
            format!("{starts} starts for {keys} keys")
        });
    }

    /// Offers three times the capacity, and checks the goodput and the recovery.
    async fn spike(&self) {
        let shape = &self.service.shape;
        let capacity = shape.capacity();
        let (measured, min_share) = match self.limit {
            Limit::Stated => (0..20, 0.9),
            Limit::Automatic => (DRAIN_TIME..DRAIN_TIME + 15, 0.7),
        };
        let length = measured.end * SECOND;
        let choose = |random| (random % shape.keys, Request::Query(random));
        let spike = self.spike_callers.offer(&self.service, 3 * capacity, choose, pass(length));
        let (spike, afterwards) = join!(spike, async {
            pass(length).await;
            self.traffic(pass(10 * SECOND)).await
        });

        let share = spike.goodput(measured) / capacity as f64;
        println!("seed {}: {share:.2} of the capacity was useful", self.service.simulation.seed());
        self.ledger.check("spike: the service keeps its goodput", share >= min_share, || {
            format!("{share:.2} of the capacity was answered")
        });
        let recovery = afterwards.after(Callers::DEFAULT.timeout).check();
        self.ledger.check_ok("spike: calls succeed one timeout after it", recovery);
    }

    /// Sets timers, and then adds, drains and shuts down a host under traffic.
    async fn rebalance(&self) {
        let service = &self.service;
        let reminder = Request::Remind(30 * SECOND);
        let calls = Callers::DEFAULT.call_each(service, 0..service.shape.keys / 10, reminder, 20);
        self.ledger.check_ok("timers: are set", calls.await.check());

        let join = async {
            service.add(service.shape.hosts);
            pass(3 * SECOND).await;
            service.await_none(KeyedCounts::moving).await;
        };
        self.ledger.check_ok("join: no call fails", self.traffic(join).await.check());
        self.check_writes("join: no write is lost", 0);

        self.ledger.check_ok("drain: no call fails", self.traffic(service.drain(2)).await.check());
        self.check_writes("drain: no write is lost", 0);

        let shutdown = service.simulation.stop(name(1).id());
        self.ledger.check_ok("shutdown: no call fails", self.traffic(shutdown).await.check());
        let excused = if self.is_grace_sized { 0 } else { service.counts(1).killed() };
        self.check_writes("shutdown: no write is lost", excused);
    }

    /// Waits until all servers have stopped, and audits the timers and the balances.
    async fn go_idle(&self) {
        let service = &self.service;
        service.await_none(KeyedCounts::servers).await;
        self.check_writes("idleness: no write is lost", 0);
        let state = service.state();
        let dropped = state.reminders.len();
        self.ledger.check("timers: all fire", dropped == 0, || format!("{dropped} never fired"));

        let is_wrong = |(key, deposits): &(&String, &u64)| {
            !state.unsaved.contains(*key) && state.balances.get(*key) != Some(deposits)
        };
        let wrong = state.confirmed.iter().filter(is_wrong).count();
        self.ledger.check("audit: all balances are right", wrong == 0, || {
            format!("{wrong} balances are wrong")
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_service_of_real_size_meets_its_guarantees() {
    let workload = Workload {
        plans: PLANS,
        guarantees: GUARANTEES,
        random_seeds: 6..tier::pick_with_nightly(6, 6, 8),
        draw: Plan::draw,
        deadline: 7_200 * SECOND,
    };
    workload.run(async |simulation, ledger, plan| {
        let run = Run::start(&simulation, ledger, plan).await;
        let Shape { hosts, keys, stores, latency, .. } = &*run.service.shape;
        println!(
            "seed {}: {hosts} hosts {latency:?} apart, {keys} keys, {stores:?}, sized grace: {}, \
             limit: {:?}, {:?}",
            simulation.seed(),
            run.is_grace_sized,
            run.limit,
            run.spike_callers,
        );
        run.cold_start().await;
        run.spike().await;
        run.rebalance().await;
        run.go_idle().await;
        run.service.close();
        Ok(())
    });
}
