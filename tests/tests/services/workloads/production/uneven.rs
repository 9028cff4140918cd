//! The service with up to 10,000 keys on heterogeneous stores, where admission control must do no harm.
//!
//! The seed determines one to three stores, pooled or unlimited, with latencies from 1 ms to 10 s.
//! It also determines the load, a partial outage, and how deeply starts are nested. Each seed runs
//! twice, first with the automatic limits off and then with them on. The test checks:
//!
//! - If no pool is used above [`MAX_UTILIZATION`], every call that took under half its timeout
//!   without the automatic limits succeeds with them.
//! - No final write is lost in a join, a drain, a shutdown or idleness, at any load.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use partisan_proto::processes::keyed::{KeyedCounts, STOP_TIMEOUT};
use partisan_sim::services::Simulation;
use partisan_sim::tier;
use tokio::join;

use super::load::{Callers, Calls};
use super::service::{Outage, Request, Service, Shape};
use super::store::{Draws, LatencyDistribution, Pool, Store, hash};
use crate::ledger::Ledger;
use crate::plans::Tier::{Long, Quick};
use crate::plans::{Named, Workload};
use crate::support::{MINUTE, SECOND, ms, name, pass};

/// Above this utilization of a pool, the limits may shed calls, so the two runs are not compared.
const MAX_UTILIZATION: f64 = 0.7;
/// A comparison below this utilization says little about the limits, so it is counted apart.
const BUSY_UTILIZATION: f64 = 0.3;
/// The duration of the traffic that both runs compare. An outage takes the middle third.
const TRAFFIC_TIME: Duration = Duration::from_secs(90);
const IDLE: Duration = Duration::from_secs(120);

const PLANS: &[Named<Plan>] = &[
    Named::new("200 keys, 10 calls a second", Quick, &[0], |seed| {
        let plan = Plan::new(seed, 200, None);
        Plan { rate: plan.rate.min(10), ..plan }
    }),
    Named::new("10,000 keys, 60 % of the capacity", Long, &[1], |seed| {
        Plan::new(seed, 10_000, Some(60))
    }),
    Named::new("10,000 keys, overload", Long, &[0], |seed| Plan::new(seed, 10_000, Some(300))),
];

const GUARANTEES: &[&str] = &[
    "all accounts start",
    "busy pools: calls that are quick without limits succeed",
    "drain: no write is lost",
    "idle pools: calls that are quick without limits succeed",
    "idleness: no write is lost",
    "join: no write is lost",
    "shutdown: no write is lost",
];

/// The stores and the load of a run.
#[derive(Debug)]
struct Plan {
    shape: Shape,
    /// Calls a second.
    rate: u64,
    outage: Option<Outage>,
    /// Whether a host shuts down. That needs a long grace period, which then applies to all stops.
    has_shutdown: bool,
}

impl Plan {
    /// `percent` is the load relative to the capacity. The seed decides all that is not given.
    fn new(seed: u64, keys: u64, percent: Option<u64>) -> Self {
        let mut draws = Draws::new(seed);
        let stores: Vec<_> =
            (0..draws.pick(&[1, 2, 2, 3])).map(|_| draw_store(&mut draws)).collect();
        let slowest = stores.iter().map(|store| store.query).max().unwrap();
        let mut shape = Shape {
            hosts: draws.pick(&[3, 3, 4, 6]),
            has_key_ranges: draws.pick(&[false, true]),
            depth: draws.pick(&[0, 0, 1, 3]),
            timeout: (slowest * draws.pick(&[2, 6])).max(5 * SECOND),
            latency: ms(draws.pick(&[1, 1, 5, 25])),
            stores: stores.clone(),
            ..Shape::new(keys, stores[0])
        };
        // A call to a new key also loads that key, and every second one loads a parent.
        let queries_per_call = if shape.depth == 0 { 2 } else { 3 };
        let drawn_percent = draws.pick(&[30, 60, 60, 300]);
        let percent = percent.unwrap_or(drawn_percent);
        let max_rate = draws.pick(&[50, 150, 300]);
        let rate = (shape.capacity() * percent / 100 / queries_per_call).clamp(1, max_rate);
        let outage = Outage {
            percent: if stores.len() == 1 { draws.pick(&[33, 90]) } else { 100 },
            stall: shape.timeout * draws.pick(&[6, 10, 30]) / 5,
        };
        let outage = draws.pick(&[None, Some(outage)]);

        // The manual guarantees final writes that take less than a tenth of the grace period, and
        // gives an estimate for the grace period of a shutdown. The last host may have half of all
        // keys.
        let has_shutdown = draws.pick(&[false, false, true]);
        let mut grace = draws.pick(&[STOP_TIMEOUT, STOP_TIMEOUT, 10 * STOP_TIMEOUT]);
        shape.max_write = grace / 10 - ms(1);
        if has_shutdown {
            grace += ms(2_000 * (shape.keys / 2) / shape.capacity());
        }
        shape.options = shape.options.grace(grace).idle(IDLE);
        Self { shape, rate, outage, has_shutdown }
    }

    /// Calls keys at random, which are new at first.
    async fn traffic(&self, service: &Service) -> Calls {
        let callers = Callers { timeout: self.shape.timeout, ..Callers::DEFAULT };
        let choose = |random| (random % self.shape.keys, Request::Query(hash(random)));
        let (calls, ()) =
            join!(callers.offer(service, self.rate, choose, pass(TRAFFIC_TIME)), async {
                pass(TRAFFIC_TIME / 3).await;
                service.state().outage = self.outage;
                pass(TRAFFIC_TIME / 3).await;
                service.state().outage = None;
            });
        calls
    }

    /// Gives all accounts something to save, and stops them in each way.
    async fn stop_servers(&self, service: &Service, ledger: &Ledger) {
        let check_writes = |guarantee| {
            let lost = std::mem::take(&mut service.state().lost_writes);
            ledger.check(guarantee, lost == 0, || format!("{lost} final writes were lost"));
        };

        // Skip the loads, which could take an hour. Retry, because a call may hit a start that is
        // still hanging from the outage and then fails.
        service.state().skips_loads = true;
        let callers = Callers { timeout: 10 * MINUTE, retries: 30, ..Callers::DEFAULT };
        let deposits = callers.call_each(service, 0..self.shape.keys, Request::Deposit, 1_000);
        ledger.check_ok("all accounts start", deposits.await.check());

        if self.has_shutdown {
            service.simulation.stop(name(1).id()).await;
            check_writes("shutdown: no write is lost");
        }

        service.add(self.shape.hosts);
        pass(3 * SECOND).await;
        service.await_none(KeyedCounts::moving).await;
        check_writes("join: no write is lost");

        service.drain(2).await;
        check_writes("drain: no write is lost");

        service.await_none(KeyedCounts::servers).await;
        check_writes("idleness: no write is lost");
    }
}

fn draw_store(draws: &mut Draws) -> Store {
    let query = ms(draws.pick(&[1, 5, 20, 20, 50, 200, 1_000, 5_000, 10_000]));
    let pooled =
        |capacity: u64| Store::pooled((capacity * query.as_millis() as u64).div_ceil(1_000), query);
    let unlimited = Store::unlimited(query);
    Store {
        distribution: LatencyDistribution::LogNormal(draws.pick(&[0.0, 0.3, 0.4, 1.0])),
        weight: draws.pick(&[1, 3, 9]),
        ..draws.pick(&[pooled(100), pooled(500), unlimited, unlimited])
    }
}

/// The share of its capacity that the busiest pool has used for the traffic.
fn utilization(service: &Service) -> f64 {
    let of_pool = |(store, pool): (&Store, &Pool)| {
        pool.busy_time().div_duration_f64(TRAFFIC_TIME) / store.connections as f64
    };
    service.shape.stores.iter().zip(&*service.pools).map(of_pool).fold(0.0, f64::max)
}

#[test]
#[ignore = "long tier"]
fn a_service_of_real_size_on_uneven_stores_is_not_harmed() {
    let workload = Workload {
        plans: PLANS,
        guarantees: GUARANTEES,
        // The named plans are those of the seeds 0 and 1.
        random_seeds: 2..tier::pick_with_nightly(2, 2, 3),
        draw: |seed| Plan::new(seed, 10_000, None),
        deadline: 1_800 * SECOND,
    };
    let describe =
        |simulation: &Simulation, plan: &Plan| format!("seed {}: {plan:?}", simulation.seed());
    let references = Mutex::new(BTreeMap::new());

    // The reference runs, without automatic limits.
    let unchecked =
        Workload { guarantees: &[], random_seeds: workload.random_seeds.clone(), ..workload };
    unchecked.run(async |simulation, _, plan| {
        let mut shape = plan.shape.clone();
        shape.options = shape.options.automatic_limits(false);
        let service = Service::start(&simulation, shape).await;
        let calls = plan.traffic(&service).await;
        let reference = (calls, utilization(&service));
        references.lock().unwrap().insert(describe(&simulation, &plan), reference);
        service.close();
        Ok(())
    });

    workload.run(async |simulation, ledger, plan| {
        let description = describe(&simulation, &plan);
        let service = Service::start(&simulation, plan.shape.clone()).await;
        let calls = plan.traffic(&service).await;
        {
            let (reference, utilization) = &references.lock().unwrap()[&description];
            println!("{description}, utilization {utilization:.2}");
            compare(&ledger, calls.quick_in(reference, plan.shape.timeout / 2), *utilization);
        }
        plan.stop_servers(&service, &ledger).await;
        service.close();
        Ok(())
    });
}

/// Checks the calls that were quick in the reference run, which had this `utilization`.
fn compare(ledger: &Ledger, quick: Calls, utilization: f64) {
    let guarantee = match utilization {
        ..BUSY_UTILIZATION => "idle pools: calls that are quick without limits succeed",
        ..=MAX_UTILIZATION => "busy pools: calls that are quick without limits succeed",
        _ => return ledger.allow("no comparison, because a pool is overloaded", 1),
    };
    ledger.check_ok(guarantee, quick.check());
}
