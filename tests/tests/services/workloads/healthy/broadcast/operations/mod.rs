//! Loads of broadcasts during operations: graceful restarts, hangs, joins and a crash.
//!
//! Some seeds add a slow subscriber, and a node that sends mostly to a second handler. `scenario`
//! draws a run, `cluster` plays and records it, and `checks` states the guarantees.

mod checks;
mod cluster;
mod scenario;

use std::ops::Range;
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;

use self::scenario::Operation::{Crash, Join, Restart};
use self::scenario::Scenario;
use crate::ledger::{self, Ledger};
use crate::plans::Tier::{Long, Quick};
use crate::plans::{Named, Workload};
use crate::support::{HOUR, MINUTE, Outcome, SECOND};
use crate::workloads::healthy::plan::{Overlay, Way};

const DEADLINE: Duration = HOUR;

/// The seeds of the long tier's plans draw rare combinations.
const PLANS: &[Named<Scenario>] = &[
    Named::new("up to 4 nodes, small caches", Quick, SMALL_SEEDS, Scenario::draw_small),
    Named::new("a node joins far ahead of a paced one", Long, &[622], Scenario::draw),
    Named::new("a node is warned while it waits for history", Long, &[50_757], Scenario::draw),
    Named::new("a paced link becomes the only one of a sender", Long, &[51_190], Scenario::draw),
    Named::new("a node shuts down while it serves history", Long, &[51_366], Scenario::draw),
    Named::new("a lagging neighbor gets what a node has given up", Long, &[51_949], Scenario::draw),
    Named::new(
        "history and live messages come from two neighbors",
        Long,
        &[52_719],
        Scenario::draw,
    ),
];
const SMALL_SEEDS: &[u64] = &[0, 1, 2, 3, 622, 50_757, 51_190, 51_366, 51_949, 52_719];

const GUARANTEES: &[&str] = &[
    "a connected node gets all live messages",
    "a graceful shutdown hands all messages over",
    "a healthy subscriber has no pause above 10 s",
    "a loss is reported",
    "a rare sender's other handler has no delay above 2 s",
    "a returning node gets what its neighbors cache",
    "messages spread after their sender has gone",
    "no send fails",
    "no sender hangs",
    "nodes start and join",
    "nothing arrives twice",
];

#[test]
#[ignore = "long tier"]
fn broadcasts_arrive_during_operations() {
    if Way::Broadcast.is_selected() {
        let workload = Workload {
            plans: PLANS,
            guarantees: GUARANTEES,
            random_seeds: 0..tier::pick_with_nightly(0, 30, 1_000),
            draw: Scenario::draw,
            deadline: DEADLINE,
        };
        workload.run(play);
    }
}

/// The caches hold 5 s, so the neighbors keep evicting while the node catches up. The outcome
/// depends on the timing, so this test and the next take several seeds.
#[test]
#[ignore = "long tier"]
fn a_restarted_node_gets_what_its_neighbors_cache() {
    sweep(0..3, |_| Scenario {
        nodes: 4,
        shrink: 1,
        size: 64_000,
        duration: 14 * SECOND,
        operations: vec![(6 * SECOND, Restart(3, 2 * SECOND))],
        ..Scenario::default()
    });
}

#[test]
#[ignore = "long tier"]
fn a_new_client_loses_nothing_if_one_of_its_servers_crashes() {
    sweep(0..2, |_| Scenario {
        overlay: Overlay::Star { servers: 2 },
        senders: vec![2],
        duration: 25 * SECOND,
        operations: vec![(6 * SECOND, Join(3)), (3 * SECOND, Crash(0))],
        ..Scenario::default()
    });
}

#[test]
#[ignore = "long tier"]
fn a_rare_message_to_a_slow_subscriber_does_not_delay_other_handlers() {
    sweep(0..1, |_| Scenario {
        rate: Some(100),
        duration: 35 * SECOND,
        slow_subscriber: Some(2),
        urgent_sender: Some(1),
        ..Scenario::default()
    });
}

#[test]
#[ignore = "long tier"]
fn a_slow_subscriber_paces_its_sender_evenly() {
    sweep(0..1, |_| Scenario {
        size: 2_000,
        rate: None,
        duration: MINUTE,
        slow_subscriber: Some(2),
        ..Scenario::default()
    });
}

/// One burst of such messages keeps the subscriber busy for most of a minute.
#[test]
#[ignore = "long tier"]
fn a_sender_of_small_messages_is_paced_evenly_by_its_only_neighbor() {
    sweep(0..2, |_| Scenario {
        nodes: 2,
        shrink: 1,
        size: 100,
        rate: None,
        latency: SECOND / 20,
        duration: MINUTE,
        slow_subscriber: Some(1),
        ..Scenario::default()
    });
}

/// The restarted server starts far ahead of the slow client, and later is its only source.
#[test]
#[ignore = "long tier"]
fn a_restarted_server_keeps_later_messages_for_a_slow_client() {
    sweep(0..4, |_| Scenario {
        overlay: Overlay::Star { servers: 2 },
        nodes: 4,
        senders: vec![2],
        size: 16_000,
        duration: 150 * SECOND,
        slow_subscriber: Some(3),
        operations: vec![(30 * SECOND, Restart(0, 2 * SECOND)), (90 * SECOND, Crash(1))],
        ..Scenario::default()
    });
}

/// Each join evicts neighbors, until the slow node has none of those that keep its backlog.
#[test]
#[ignore = "long tier"]
fn a_paced_node_loses_nothing_when_hyparview_replaces_its_neighbors() {
    sweep(0..8, |_| Scenario {
        overlay: Overlay::HyParView,
        nodes: 6,
        size: 4_000,
        rate: Some(500),
        duration: 18 * SECOND,
        slow_subscriber: Some(3),
        operations: (6..12)
            .map(|node| (if node == 6 { 10 * SECOND } else { SECOND }, Join(node)))
            .collect(),
        ..Scenario::default()
    });
}

/// A first burst takes the shared tree, although its sender already has a tree of its own.
#[test]
#[ignore = "long tier"]
fn a_graceful_shutdown_hands_over_a_first_burst() {
    sweep(0..1, |_| first_burst());
}

/// Such a node sets up broadcasts at its start, before the driver says that its senders can wait.
#[test]
#[ignore = "long tier"]
fn a_node_with_a_store_accepts_no_more_than_its_shutdown_can_hand_over() {
    sweep(0..1, |_| Scenario { has_store_handler: true, senders: vec![0], ..first_burst() });
}

/// The links need longer for a whole cache than a shutdown lasts.
fn first_burst() -> Scenario {
    Scenario {
        nodes: 4,
        shrink: 1,
        bandwidth: 1_250_000,
        senders: vec![0, 1],
        rate: None,
        duration: 5 * SECOND,
        operations: vec![(4 * SECOND, Restart(0, 2 * SECOND))],
        ..Scenario::default()
    }
}

fn sweep(seeds: Range<u64>, draw: impl Fn(u64) -> Scenario + Sync) {
    ledger::sweep(Sweep::new(seeds).deadline(DEADLINE), async |simulation, ledger| {
        let scenario = draw(simulation.seed());
        play(simulation, ledger, scenario).await
    });
}

async fn play(simulation: Simulation, ledger: Ledger, scenario: Scenario) -> Outcome {
    ledger.note(format!("{scenario:?}"));
    let record = cluster::play(&simulation, &scenario, &ledger).await;
    let outcome = record.map(|record| checks::check(&scenario, &record, &ledger));
    ledger.check_ok("nodes start and join", outcome.map_err(|error| error.to_string()));
    Ok(())
}
