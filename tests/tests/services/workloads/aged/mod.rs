//! An old, large cluster always catches up after a fault, and its traffic returns to idle.
//!
//! Two machines have more than two pages each of group members, presence values, cluster names and topic
//! subscriptions. Some of each have ended longer ago than their tombstones last. Then come the usual faults, and
//! faults that last from 30 s to 25 h: all nodes stall together, one machine sleeps, or a network partition stays.
//! Five minutes after the overlay is connected again, each replica must equal its owner's state.
//!
//! The seed decides the manager, the latency and the faults. One run in four has less than a page of everything,
//! so that a stuck snapshot cannot hide other defects.
//!
//! ```sh
//! PARTISAN_TESTS=long PARTISAN_SIM_SEEDS=0..100 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture aged
//! ```

mod checks;
mod cluster;
mod faults;
mod population;

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;

use self::cluster::Cluster;
use self::faults::LongFault;
use crate::ledger::{self, Ledger};
use crate::support::managers::MANAGERS;
use crate::support::{HOUR, MINUTE, Outcome, count_bytes, ms, pass, range};

/// Longer than the directory keeps a tombstone.
const OLD_AGE: Duration = MINUTE.saturating_mul(11);
/// How long the replicas have to converge, once the overlay is connected.
const MAX_CATCH_UP_TIME: Duration = MINUTE.saturating_mul(5);
/// For how long the idle traffic is measured.
const IDLE_SPAN: Duration = MINUTE.saturating_mul(2);
/// The bytes that the cluster may send in any [`FLOOD_SPAN`]. More ends the run, which could otherwise take hours.
const MAX_BYTES: usize = 8 << 20;
const FLOOD_SPAN: Duration = Duration::from_secs(2);

#[test]
#[ignore = "long tier"]
fn an_old_large_cluster_catches_up_after_lasting_faults() {
    let seeds = range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(1, 8, 200));
    ledger::sweep(
        Sweep::new(seeds).deadline(100 * HOUR),
        async |simulation: Simulation, ledger| {
            let bytes = count_bytes(simulation.network());
            tokio::select! {
                biased;
                outcome = run(&simulation, &ledger, &bytes) => outcome,
                () = await_flood(&ledger, &bytes) => Ok(()),
            }
        },
    );
}

async fn run(simulation: &Simulation, ledger: &Ledger, bytes: &AtomicUsize) -> Outcome {
    let mut random = Stream::new(simulation.seed(), Label::Bootstrap, 0);
    let manager = MANAGERS[simulation.seed() as usize % MANAGERS.len()];
    let size = 4 + random.below(4);
    let latency = ms([1, 1, 50][random.below(3)]);
    let is_large = !random.one_in(4);
    ledger.note(format!("{size} nodes, {manager:?}, {latency:?}, large: {is_large}"));

    _ = simulation.network().clone().latency(latency, latency * 5 / 4);
    let cluster = Cluster::start(simulation, manager, size, is_large).await;
    pass(MINUTE).await;
    cluster.replace_users(&Vec::from_iter(0..size), &mut random).await?;
    pass(OLD_AGE).await;
    checks::check_directories(&cluster, ledger).await?;
    let idle = measure_traffic(bytes, IDLE_SPAN).await;
    checks::check_topics(&cluster, ledger).await?;

    for _ in 0..2 {
        if random.one_in(2) {
            ledger.note(format!("{manager:?}: the usual faults"));
            faults::inject_usual(simulation).await;
        }
        let fault = LongFault::draw(&mut random, size);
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
        // A partial view may have more links than before.
        ledger.check("traffic returns to idle", traffic <= 2 * idle, || {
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
