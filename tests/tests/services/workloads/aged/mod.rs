//! An old, large cluster always catches up after a fault, and its traffic returns to idle.
//!
//! Two machines have more than two pages each of group members, presence values, cluster names and topic
//! subscriptions. Some of each have ended longer ago than their tombstones last. Then come the usual faults, and
//! faults that last from 30 s to 25 h: all nodes stall together, one machine sleeps, or a network partition stays.
//! Five minutes after the overlay is connected again, each replica must equal its owner's state.
//!
//! `plan.rs` lists the named plans with their tiers. The long and nightly tiers add random seeds, which decide the
//! manager, the latency and the faults. One of those in four has less than a page of everything, so that a stuck
//! snapshot cannot hide other defects.
//!
//! ```sh
//! PARTISAN_SIM_PLAN=all \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture aged
//! ```

mod checks;
mod cluster;
mod faults;
mod plan;
mod population;

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_sim::tier;

use self::cluster::Cluster;
use self::faults::LongFault;
use self::plan::{PLANS, Plan};
use crate::ledger::Ledger;
use crate::plans::Workload;
use crate::support::managers::Manager;
use crate::support::{HOUR, MINUTE, Outcome, count_bytes, pass};

/// Longer than the directory keeps a tombstone.
const OLD_AGE: Duration = MINUTE.saturating_mul(11);
/// How long the replicas have to converge, once the overlay is connected.
const MAX_CATCH_UP_TIME: Duration = MINUTE.saturating_mul(5);
/// For how long the idle traffic is measured.
const IDLE_SPAN: Duration = MINUTE.saturating_mul(2);
/// The bytes that the cluster may send in any [`FLOOD_SPAN`]. More ends the run, which could otherwise take hours.
const MAX_BYTES: usize = 8 << 20;
const FLOOD_SPAN: Duration = Duration::from_secs(2);

const GUARANTEES: &[&str] = &[
    "each cluster name has its holder",
    "each node has the latest values",
    "each node lists all members",
    "each roster lists all nodes",
    "each subscriber gets a new publication",
    "followers have heard each change",
    "no exchange multiplies",
    "no node lists a departed member",
    "no warning remains",
    "the overlay connects again",
    "traffic returns to idle",
];

#[test]
#[ignore = "long tier"]
fn an_old_large_cluster_catches_up_after_lasting_faults() {
    let workload = Workload {
        plans: PLANS,
        guarantees: GUARANTEES,
        // Seed 0 draws the first named plan.
        random_seeds: 1..tier::pick_with_nightly(1, 8, 200),
        draw: Plan::draw,
        deadline: 100 * HOUR,
    };
    workload.run(async |simulation, ledger, plan| {
        let bytes = count_bytes(simulation.network());
        tokio::select! {
            biased;
            outcome = run(&simulation, &ledger, plan, &bytes) => outcome,
            () = await_flood(&ledger, &bytes) => Ok(()),
        }
    });
}

async fn run(simulation: &Simulation, ledger: &Ledger, plan: Plan, bytes: &AtomicUsize) -> Outcome {
    let Plan { manager, size, latency, is_large, faults, mut random } = plan;
    ledger.note(format!("{size} nodes, {manager:?}, {latency:?}, large: {is_large}"));

    _ = simulation.network().clone().latency(latency, latency * 5 / 4);
    let cluster = Cluster::start(simulation, manager, size, is_large).await;
    pass(MINUTE).await;
    cluster.replace_users(&Vec::from_iter(0..size), &mut random).await?;
    pass(OLD_AGE).await;
    checks::check_directories(&cluster, ledger).await?;
    let idle = measure_traffic(bytes, IDLE_SPAN).await;
    checks::check_topics(&cluster, ledger).await?;

    for fault in faults {
        if random.one_in(2) {
            ledger.note(format!("{manager:?}: the usual faults"));
            faults::inject_usual(simulation).await;
        }
        // A planned fault takes its draws too, so that it leaves the later choices unchanged.
        let drawn = LongFault::draw(&mut random, size);
        let fault = fault.unwrap_or(drawn);
        ledger.note(format!("{manager:?}, large: {is_large}, {fault:?}"));
        fault.run(&cluster, &mut random).await?;

        let is_connected = cluster.await_overlay(HOUR).await;
        ledger.check("the overlay connects again", is_connected, String::new);
        if !is_connected {
            break;
        }
        pass(MAX_CATCH_UP_TIME).await;
        checks::check_directories(&cluster, ledger).await?;
        let traffic = measure_traffic(bytes, IDLE_SPAN).await;
        // Only a partial view may have more links than before.
        let has_partial_view = matches!(manager, Manager::HyParView | Manager::Scamp);
        let max_traffic = if has_partial_view { 2 * idle } else { idle + idle / 4 };
        ledger.check("traffic returns to idle", traffic <= max_traffic, || {
            format!("{traffic} bytes instead of {idle}")
        });
        checks::check_topics(&cluster, ledger).await?;
    }
    Ok(())
}

async fn measure_traffic(bytes: &AtomicUsize, span: Duration) -> usize {
    let before = bytes.load(Relaxed);
    pass(span).await;
    bytes.load(Relaxed) - before
}

async fn await_flood(ledger: &Ledger, bytes: &AtomicUsize) {
    loop {
        let traffic = measure_traffic(bytes, FLOOD_SPAN).await;
        ledger.check("no exchange multiplies", traffic <= MAX_BYTES, || format!("{traffic} bytes"));
        if traffic > MAX_BYTES {
            return;
        }
    }
}
