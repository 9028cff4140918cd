//! Situations in which a healthy cluster once lost messages. Each test writes its plan out, and
//! asserts that the situation has occurred.

use std::sync::{Arc, Mutex};

use super::plan::Overlay::{HyParView, Line, Mesh, Scamp, Star};
use super::plan::{MIN_BANDWIDTH, Overlay, Plan, Way};
use super::run::Run;
use super::situation::Situation;
use super::{broadcast, calls, fan_out, sweep_plans};
use crate::support::{MINUTE, Outcome, SECOND, ms};

/// The variant of broadcasts that go to a store.
const STORE: usize = 3;
/// The variant of broadcasts whose subscribers drop what they cannot take.
const DROPPING: usize = 4;
/// The variant of keyed calls with a key for each call, and a timeout that no backlog outlasts.
const MANY_KEYS: usize = 5;

#[test]
#[ignore = "long tier"]
fn a_keyed_server_waits_for_the_call_that_started_it() {
    let plan = Plan {
        variant: MANY_KEYS,
        senders: vec![1],
        stopping: vec![1],
        size: 256_000,
        count: 130,
        window: 131,
        latency: ms(10),
        slow_node: Some(1),
        ..Plan::plain(Way::Keyed, Scamp, 2)
    };
    let situation = play(&plan, calls::keyed);
    let idle_timeout = 2 * MINUTE;
    assert!(situation.max_latency > idle_timeout, "no call was late enough: {situation:?}");
}

#[test]
#[ignore = "long tier"]
fn a_relayed_message_arrives_however_many_overtake_it() {
    let plan = Plan {
        has_sessions_on_demand: false,
        senders: vec![7, 8],
        count: 512,
        latency: ms(10),
        ..Plan::plain(Way::Group, HyParView, 12)
    };
    let situation = play(&plan, fan_out::group);
    // An origin numbers the copies for all receivers in one sequence.
    let overtaken = situation.max_overtaken * (plan.nodes - 1);
    assert!(overtaken > 2_000, "too few messages took a shorter path: {situation:?}");
}

/// All nodes but one send and then shut down, so each relay is a sender.
#[test]
#[ignore = "long tier"]
fn broadcasts_arrive_if_their_relays_stop_with_their_senders() {
    let mut relayed_runs = 0;
    for (overlay, nodes, size, count, latency, bandwidth) in [
        (Mesh, 3, 32_000, 1_000, 1, None),
        (Mesh, 3, 125_000, 16, 80, None),
        (Mesh, 6, 4_000, 1_250, 80, Some(2_000_000)),
        (Mesh, 20, 1_000, 200, 40, Some(12_500_000)),
        (HyParView, 3, 1_000, 6_000, 80, Some(1_000_000)),
        (HyParView, 6, 125_000, 22, 40, Some(2_000_000)),
        (Scamp, 4, 4_000, 800, 1, Some(MIN_BANDWIDTH)),
    ] {
        let plan = Plan {
            senders: Vec::from_iter(1..nodes),
            stopping: Vec::from_iter(1..nodes),
            shrink: 8,
            size,
            count,
            rate: Some(20_000),
            latency: ms(latency),
            bandwidth,
            uplink: Some(12_500_000),
            ..broadcasts(overlay, nodes)
        };
        relayed_runs += usize::from(play(&plan, broadcast::play).forwarded > 0);
    }
    assert!(relayed_runs >= 3, "the tree led through a relay in only {relayed_runs} runs");
}

/// Their IHAVEs and GRAFTs carry keys, and take almost as many bytes as the messages.
#[test]
#[ignore = "long tier"]
fn a_link_with_small_stored_messages_is_not_taken_for_a_slow_one() {
    let with_relays = Plan {
        shrink: 8,
        senders: vec![1, 2],
        bandwidth: Some(MIN_BANDWIDTH),
        uplink: Some(2 * MIN_BANDWIDTH),
        ..broadcasts(HyParView, 3)
    };
    let pair = Plan { latency: ms(10), uplink: Some(MIN_BANDWIDTH), ..broadcasts(Mesh, 2) };

    for plan in [with_relays, pair] {
        let situation = play(&Plan { variant: STORE, count: 100_000, ..plan }, broadcast::play);
        assert!(situation.max_latency > SECOND, "no link was saturated: {situation:?}");
    }
}

/// For seconds, the stores validate no message of some origins.
#[test]
#[ignore = "long tier"]
fn a_slow_store_is_not_taken_for_a_slow_link() {
    let plan = Plan {
        variant: STORE,
        shrink: 32,
        senders: vec![0, 1, 2, 3],
        size: 1_000,
        count: 128,
        rate: Some(20_000),
        slow_receivers: vec![0, 1, 2, 3],
        work: ms(195),
        ..broadcasts(Line, 4)
    };
    let situation = play(&plan, broadcast::play);
    assert!(situation.max_first_latency > 10 * SECOND, "no origin had to wait: {situation:?}");
}

/// The sender's uplink is too narrow for all its links, so receivers change their suppliers, and get
/// duplicates. The unit tests of `slow_links` have a link that carries nothing else.
#[test]
#[ignore = "long tier"]
fn a_link_with_duplicates_is_not_taken_for_a_slow_one() {
    let plan = Plan {
        senders: vec![3],
        size: 4_000,
        count: 8_400,
        rate: Some(140),
        latency: ms(10),
        bandwidth: Some(12_500_000),
        uplink: Some(14 * MIN_BANDWIDTH),
        ..broadcasts(Mesh, 15)
    };
    let situation = play(&plan, broadcast::play);
    assert!(situation.forwarded > 0, "no receiver changed its supplier: {situation:?}");
}

#[test]
#[ignore = "long tier"]
fn a_broadcast_in_a_send_queue_is_not_reported_as_lost() {
    let large = |nodes| Plan {
        variant: STORE,
        size: 1_000_000,
        latency: ms(40),
        ..broadcasts(Mesh, nodes)
    };
    let of_two_origins = Plan {
        senders: vec![0, 1],
        count: 24,
        uplink: Some(2_000_000),
        slow_node: Some(1),
        ..large(3)
    };
    let after_the_origin_went_quiet =
        Plan { count: 48, bandwidth: Some(2_000_000), slow_node: Some(3), ..large(4) };
    let before_the_origin_is_busy = Plan {
        variant: DROPPING,
        senders: vec![0, 1],
        size: 64,
        count: 12_288,
        latency: ms(10),
        slow_node: Some(4),
        ..broadcasts(Star { servers: 1 }, 7)
    };
    let behind_a_slow_store = Plan {
        variant: STORE,
        shrink: 32,
        senders: vec![3, 4, 5, 6],
        size: 4_000,
        count: 131,
        rate: Some(2_000),
        uplink: Some(7 * MIN_BANDWIDTH),
        slow_node: Some(4),
        slow_receivers: vec![3],
        work: ms(190),
        ..broadcasts(Line, 8)
    };

    for (plan, min_wait) in [
        (of_two_origins, 2 * MINUTE),
        (after_the_origin_went_quiet, 2 * MINUTE),
        (before_the_origin_is_busy, 10 * SECOND),
        (behind_a_slow_store, 30 * SECOND),
    ] {
        let situation = play(&plan, broadcast::play);
        assert!(situation.max_latency > min_wait, "no message waited long: {situation:?} {plan:?}");
    }
}

fn broadcasts(overlay: Overlay, nodes: usize) -> Plan {
    Plan::plain(Way::Broadcast, overlay, nodes)
}

/// Runs a plan with all checks of its workload, and returns what it has gone through.
fn play(plan: &Plan, workload: impl AsyncFn(Arc<Run>) -> Outcome + Sync) -> Situation {
    let situation = Mutex::new(Situation::default());
    let observed = async |run: Arc<Run>| {
        workload(Arc::clone(&run)).await?;
        *situation.lock().unwrap() = run.observer().situation;
        Ok(())
    };
    sweep_plans(|_| plan.clone(), 0..1, observed);
    situation.into_inner().unwrap()
}
