//! A workload for healthy clusters under load: what a way to send accepts, arrives.
//!
//! Each test covers one row of the table "Choose a way to send" in `docs/messaging.md`. The seed
//! determines the size of the payloads, a volume of up to several caches, one to all senders, a
//! rate up to a plain loop, the overlay, the latency, the bandwidth of the links and of each
//! machine's uplink, a node with slow links, slow receivers, and whether the senders shut down
//! gracefully after their last send. No node or link fails, except in `broadcast::operations`,
//! which adds restarts, hangs, joins and a crash to loads of broadcasts.
//!
//! Each module states the guarantee of its rows, with the exceptions that the manual names. A test
//! prints how often each guarantee was checked, and the plan of each seed that violates one.
//!
//! ```sh
//! PARTISAN_TESTS=long PARTISAN_SIM_WAYS=topic,group PARTISAN_SIM_SEEDS=0..200 \
//!   cargo test --profile sim -p partisan-tests --test services -- --include-ignored --nocapture healthy::
//! ```
//!
//! | selects | how |
//! |---|---|
//! | rows | `PARTISAN_SIM_WAYS`, with any of `plain`, `acknowledged`, `relayed`, `latest`, `stream`, `call`, `keyed`, `topic`, `group` and `broadcast` |
//! | seeds | `PARTISAN_SIM_SEEDS=0..500`, or `PARTISAN_SIM_SEED=17` for one |
//! | the number of nodes | `PARTISAN_SIM_NODES=9..21`, without the upper end |
//!
//! Many seeds shrink the caches, mailboxes and send queues together with the volume, because that
//! reaches the same limits with less CPU time. The quick tier always does.

mod broadcast;
mod calls;
mod fan_out;
mod messaging;
mod plan;
mod regressions;
mod run;
mod situation;
mod streams;
mod tally;

use std::sync::Arc;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;

use self::plan::{Plan, Way};
use self::run::Run;
use crate::ledger::{self, Ledger};
use crate::support::{MINUTE, Outcome, range};

#[test]
fn streams_arrive() {
    sweep(Way::Stream, streams::play);
}

#[test]
fn calls_are_answered() {
    sweep(Way::Call, calls::direct);
}

#[test]
fn keyed_calls_are_answered() {
    sweep(Way::Keyed, calls::keyed);
}

#[test]
fn publications_to_topics_arrive() {
    sweep(Way::Topic, fan_out::topic);
}

#[test]
fn messages_to_groups_arrive() {
    sweep(Way::Group, fan_out::group);
}

fn sweep(way: Way, play: impl AsyncFn(Arc<Run>) -> Outcome + Sync) {
    if !way.is_selected() {
        return;
    }
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..1, 0..4, 0..100));
    sweep_plans(|seed| Plan::draw(way, seed), seeds, play);
}

fn sweep_plans(
    draw: impl Fn(u64) -> Plan + Sync,
    seeds: std::ops::Range<u64>,
    play: impl AsyncFn(Arc<Run>) -> Outcome + Sync,
) {
    let workload = async |simulation: Simulation, ledger: Ledger| {
        let plan = draw(simulation.seed());
        ledger.note(format!("{plan:?}"));
        let outcome = async {
            let run = Run::start(&simulation, plan, ledger.clone()).await?;
            play(run).await
        };
        let outcome = outcome.await.map_err(|error| error.to_string());
        ledger.check_ok("the cluster forms, and its receivers start", outcome);
        Ok(())
    };
    // A run ends by itself once nothing makes progress.
    ledger::sweep(Sweep::new(seeds).deadline(100_000 * MINUTE), workload);
}
