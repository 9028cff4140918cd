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
//!   cargo test --profile sim -p partisan-tests --test services -- --nocapture healthy::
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
mod run;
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
fn plain_messages_arrive() {
    sweep(Way::Plain, messaging::plain);
}

#[test]
fn acknowledged_messages_arrive() {
    sweep(Way::Acknowledged, messaging::acknowledged);
}

#[test]
fn relayed_messages_arrive_unless_they_overflow_a_relay() {
    sweep(Way::Relayed, messaging::relayed);
}

#[test]
fn the_latest_value_arrives() {
    sweep(Way::Latest, messaging::latest);
}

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
fn publications_arrive() {
    sweep(Way::Topic, fan_out::topic);
}

#[test]
fn group_messages_arrive() {
    sweep(Way::Group, fan_out::group);
}

#[test]
fn broadcasts_arrive() {
    sweep(Way::Broadcast, broadcast::play);
}

/// In these seeds, the tree leads through a sender that shuts down too.
#[test]
#[ignore = "long tier"]
fn broadcasts_arrive_if_their_relays_stop_with_their_senders() {
    for seed in [70_368, 70_425, 70_456, 70_461, 200_190, 300_163, 340_602] {
        sweep_seeds(Way::Broadcast, seed..seed + 1, broadcast::play);
    }
}

/// The nodes that stay need not be among the links of a sender, or of any node that it reaches.
#[test]
#[ignore = "long tier"]
fn broadcasts_arrive_if_most_of_a_large_mesh_shuts_down() {
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..1, 45..60, 0..1_000));
    sweep_plans(Plan::draw_scale_in, seeds, broadcast::play);
}

/// Such a link has little to spare for duplicates, or for a pause during a change of supplier.
#[test]
#[ignore = "long tier"]
fn a_link_just_above_the_minimum_rate_is_not_skipped() {
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..1, 0..2, 0..100));
    sweep_plans(Plan::draw_narrow_links, seeds, broadcast::play);
}

/// Their IHAVEs and GRAFTs carry keys, and take almost as many bytes as the messages.
#[test]
#[ignore = "long tier"]
fn a_link_with_small_stored_messages_is_not_taken_for_a_slow_one() {
    let draw = |seed| {
        let mut plan = Plan::draw_narrow_links(seed);
        plan.count = 100_000;
        plan
    };
    for seed in [238, 245] {
        sweep_plans(draw, seed..seed + 1, broadcast::play);
    }
}

/// Naming each of these messages in a request would take more bytes than sending it.
#[test]
#[ignore = "long tier"]
fn a_backlog_of_small_broadcasts_arrives_at_the_rate_of_its_link() {
    sweep_plans(Plan::draw_long_backlog, 0..1, broadcast::play);
}

/// For seconds, the stores validate no message of some origins.
#[test]
#[ignore = "long tier"]
fn a_slow_store_is_not_taken_for_a_slow_link() {
    sweep_seeds(Way::Broadcast, 80_670..80_671, broadcast::play);
}

/// After a change of supplier, a link of a saturated sender carries only duplicates for seconds.
#[test]
#[ignore = "long tier"]
fn a_link_with_duplicates_is_not_taken_for_a_slow_one() {
    sweep_seeds(Way::Broadcast, 200_464..200_465, broadcast::play);
}

/// Large messages wait for minutes in the send queue of a slow link.
#[test]
#[ignore = "long tier"]
fn a_broadcast_in_a_send_queue_is_not_reported_as_lost() {
    sweep_seeds(Way::Broadcast, 100_656..100_657, broadcast::play);
    // These come from a store, after their origin has gone quiet.
    sweep_seeds(Way::Broadcast, 120_076..120_077, broadcast::play);
    // These are the first of a burst, from before their origin counts as busy.
    sweep_seeds(Way::Broadcast, 170_061..170_062, broadcast::play);
    // These wait for a store one hop further, while the offer of a later message times out.
    sweep_seeds(Way::Broadcast, 230_131..230_132, broadcast::play);
}

/// The calls wait for a slow link for longer than the idle timeout of their servers.
#[test]
#[ignore = "long tier"]
fn a_keyed_server_waits_for_the_call_that_started_it() {
    sweep_seeds(Way::Keyed, 290_159..290_160, calls::keyed);
}

/// Thousands of messages to other nodes overtake those on a slow path.
#[test]
#[ignore = "long tier"]
fn a_relayed_message_arrives_however_many_overtake_it() {
    sweep_seeds(Way::Group, 160_138..160_139, fan_out::group);
}

fn sweep(way: Way, play: impl AsyncFn(Arc<Run>) -> Outcome + Sync) {
    if !way.is_selected() {
        return;
    }
    let seeds = range("PARTISAN_SIM_SEEDS", tier::pick_with_nightly(0..2, 0..4, 0..100));
    sweep_seeds(way, seeds, play);
}

fn sweep_seeds(
    way: Way,
    seeds: std::ops::Range<u64>,
    play: impl AsyncFn(Arc<Run>) -> Outcome + Sync,
) {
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
        let outcome = async { play(Run::start(&simulation, plan, ledger.clone()).await?).await };
        let outcome = outcome.await.map_err(|error| error.to_string());
        ledger.check_ok("the cluster forms, and its receivers start", outcome);
        Ok(())
    };
    // A run ends by itself once nothing makes progress.
    ledger::sweep(Sweep::new(seeds).deadline(100_000 * MINUTE), workload);
}
