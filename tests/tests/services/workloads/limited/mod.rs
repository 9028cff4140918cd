//! A slow or full link delays data, and does not multiply it.
//!
//! One node joins, returns from a network partition or wakes up. Then more than two pages of group
//! members, of subscriptions or of relayed acknowledged messages must get from a *source* to the other
//! nodes. Each scene runs twice: without a limit, and with a link or an uplink of 1 to 100 Mbit/s, which
//! is idle or busy with bulk data. The two runs are identical until the fault ends.
//!
//! The limited run must end right, with at most twice the bytes. It may take as long as the other run,
//! plus five seconds, plus twice the time that its bytes need at their share of the link.
//!
//! The scenes of [`regions`] limit the link between two regions instead, and those of [`repairs`] have backlogs of
//! broadcasts.
//!
//! ```sh
//! PARTISAN_SIM_SEEDS=0..100 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture limited::
//! ```

mod cluster;
mod exchange;
mod link;
mod plan;
mod regions;
mod repairs;

use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use tokio::time::Instant;

use self::cluster::Cluster;
use self::exchange::Transfer;
use self::link::{Limit, Meter};
use self::plan::{Exchange, Plan};
use crate::ledger::{self, Ledger};
use crate::support::{HOUR, MINUTE, Outcome, SECOND, ms, pass, range};

/// How much longer the limited run may take, apart from the time for its bytes.
const SLACK: Duration = Duration::from_secs(5);
/// A run fails if its exchange has not ended after this long.
const TIMEOUT: Duration = MINUTE.saturating_mul(15);
/// A limited run is stopped once it has sent this many times the bytes that it may.
const STOP_RATIO: usize = 2;
/// For how long the bytes are still counted after the exchange, because repeats may be queued.
const DRAIN_TIME: Duration = Duration::from_secs(15);

/// The result of one run. It counts from the end of the fault.
#[derive(Debug)]
struct Run {
    verdict: Result<(), String>,
    time: Duration,
    /// The bytes of all nodes without the bulk data, or all that cross between two regions.
    bytes: usize,
    /// The bytes that had taken the busiest limited link when the exchange ended.
    bottleneck_bytes: usize,
}

#[test]
#[ignore = "long tier"]
fn a_limited_link_delays_data_and_does_not_multiply_it() {
    let seeds = range("PARTISAN_SIM_SEEDS", 0..tier::pick_with_nightly(45, 150, 1_000));
    ledger::sweep(Sweep::new(seeds).deadline(10 * HOUR), async |simulation: Simulation, ledger| {
        let plan = Plan::draw(simulation.seed());
        ledger.note(format!("{plan:?}"));

        let unlimited = run(&plan, None, usize::MAX).await?;
        ledger.check_ok("the run without a limit ends right", unlimited.verdict.clone());
        let max_bytes = 2 * unlimited.bytes;
        let limited = run(&plan, Some(plan.limit), STOP_RATIO * max_bytes).await?;
        let transfer = plan.limit.time_for(limited.bottleneck_bytes);
        compare(&ledger, guarantees(plan.exchange), &unlimited, &limited, max_bytes, transfer);
        Ok(())
    });
}

async fn run(plan: &Plan, limit: Option<Limit>, max_bytes: usize) -> Outcome<Run> {
    let cluster = Cluster::start(plan).await?;
    let mut transfer = Transfer::prepare(plan, &cluster).await?;
    cluster.begin_fault().await;
    transfer.during_fault().await?;

    let meter = Meter::start(&cluster, plan.limit);
    let bulk = limit.map(|limit| limit.apply(&cluster));
    let began = Instant::now();
    cluster.end_fault().await?;
    transfer.after_fault().await?;
    while !transfer.poll_complete().await?
        && began.elapsed() < TIMEOUT
        && meter.bytes() <= max_bytes
    {
        pass(ms(100)).await;
    }
    let time = began.elapsed();
    let bottleneck_bytes = meter.bottleneck_bytes();

    drop(bulk);
    pass(DRAIN_TIME).await;
    let bytes = meter.bytes();
    let verdict = transfer.verify().await.map_err(|error| error.to_string());
    cluster.kill();
    pass(SECOND).await;
    Ok(Run { verdict, time, bytes, bottleneck_bytes })
}

const fn guarantees(exchange: Exchange) -> [&'static str; 3] {
    match exchange {
        Exchange::Directory => [
            "the directory ends right",
            "the directory takes at most twice the bytes",
            "the directory takes only the time of its bytes",
        ],
        Exchange::Subscriptions => [
            "subscriptions end right",
            "subscriptions take at most twice the bytes",
            "subscriptions take only the time of their bytes",
        ],
        Exchange::Relayed { .. } => [
            "relayed messages end right",
            "relayed messages take at most twice the bytes",
            "relayed messages take only the time of their bytes",
        ],
    }
}

/// `transfer` is the time that the limited run's bytes need at their share of the link.
fn compare(
    ledger: &Ledger,
    [is_right, is_lean, is_prompt]: [&'static str; 3],
    unlimited: &Run,
    limited: &Run,
    max_bytes: usize,
    transfer: Duration,
) {
    ledger.check_ok(is_right, limited.verdict.clone());
    ledger.check(is_lean, limited.bytes <= max_bytes, || {
        let Run { bytes, .. } = limited;
        format!("{bytes} bytes instead of {}, or at most {max_bytes}", unlimited.bytes)
    });
    let max_time = unlimited.time + SLACK + 2 * transfer;
    ledger.check(is_prompt, limited.time <= max_time, || {
        format!("{:?} instead of at most {max_time:.1?}", limited.time)
    });
}
