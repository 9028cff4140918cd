//! What takes a detour, and what does not: restarts, calls on a stalled lane, and probes of clients.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
use partisan_sim::services::Simulation;
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::settings::Config;
use tokio::time::{Instant, sleep_until};

use super::service::{CLIENT, Service, options};
use super::{PEER, SICK, sweep};
use crate::ledger::Ledger;
use crate::support::{MINUTE, SECOND, name, partial_view, pass};

/// A call, a lookup and a check time out in turn, and then a relay must be found.
const STALL_DETECTION_TIME: Duration = Duration::from_secs(21);
/// The first byte of a request to probe another node.
const PROBE_OF: u8 = 6;
/// The first byte of a call that is taking a detour.
const RELAYED: u8 = 7;

/// Why shards move from [`PEER`] to [`SICK`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Move {
    Drain,
    Shutdown,
    Undrain,
}

#[test]
#[ignore = "long tier"]
fn timers_fire_after_a_drain_across_a_dead_link() {
    sweep(async |simulation, ledger| {
        check_timers(simulation, ledger, Move::Drain, &Config::default()).await;
    });
}

#[test]
#[ignore = "long tier"]
fn timers_fire_after_a_drain_across_a_dead_link_of_a_partial_view() {
    sweep(async |simulation, ledger| {
        check_timers(simulation, ledger, Move::Drain, &partial_view(MINUTE)).await;
    });
}

#[test]
#[ignore = "long tier"]
fn timers_fire_after_a_shutdown_beside_a_dead_link() {
    sweep(async |simulation, ledger| {
        check_timers(simulation, ledger, Move::Shutdown, &Config::default()).await;
    });
}

#[test]
#[ignore = "long tier"]
fn timers_fire_after_an_undrain_behind_a_dead_link() {
    sweep(async |simulation, ledger| {
        check_timers(simulation, ledger, Move::Undrain, &Config::default()).await;
    });
}

#[test]
#[ignore = "long tier"]
fn idle_clients_that_cannot_reach_each_other_stop_probing() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;
        let probes = count_requests(&service.node(CLIENT), PROBE_OF);
        kill_link(simulation, CLIENT, CLIENT + 1);
        service.start_machine(simulation, CLIENT + 1, Config::default());
        pass(2 * MINUTE).await;

        let probes = probes.load(Relaxed);
        ledger.check("a client is probed only after it joins", matches!(probes, 1..=2), || {
            probes.to_string()
        });
    });
}

#[test]
fn keys_answer_while_a_lane_stalls() {
    sweep(async |simulation, ledger| check_stall(simulation, ledger, &[CLIENT]).await);
}

/// Two of the client's possible relays need a detour to the host themselves.
#[test]
#[ignore = "long tier"]
fn keys_answer_while_several_lanes_to_their_host_stall() {
    sweep(async |simulation, ledger| check_stall(simulation, ledger, &[CLIENT, PEER, 0]).await);
}

#[test]
#[ignore = "long tier"]
fn a_relay_that_loses_the_host_too_takes_no_second_detour() {
    sweep(async |simulation, ledger| {
        let service = Service::start(simulation, ledger, &Config::default()).await;
        kill_link(simulation, CLIENT, SICK);
        tokio::spawn(service.clone().load(CLIENT, 50, Instant::now() + 10 * SECOND));
        pass(3 * SECOND).await;

        let relay = service.node(CLIENT).overview().await.keyed[0].detours[0].relay;
        let relay = (0..CLIENT).find(|number| name(*number).id() == relay).unwrap();
        let relayed = count_requests(&service.node(relay), RELAYED);
        kill_link(simulation, relay, SICK);
        let recovered = Instant::now() + 3 * SECOND;
        pass(13 * SECOND).await;

        ledger.check("no call takes a second detour", relayed.load(Relaxed) == 0, String::new);
        check_calls(&service, ledger, recovered);
    });
}

/// Moves shards to `SICK` across a dead link, and checks that the timer of each key still fires.
async fn check_timers(simulation: &Simulation, ledger: &Ledger, cause: Move, config: &Config) {
    let service = Service::start(simulation, ledger, config).await;
    let [sick, peer] = [SICK, PEER].map(|number| service.node(number));
    if cause == Move::Undrain {
        sick.drain(sick.id(), &options(), MINUTE).await.unwrap();
    }
    let keys = tier::pick(100, 1_000);
    let deadline = Instant::now() + tier::pick(10 * SECOND, MINUTE);
    service.set_deadline(deadline);
    service.clone().load(CLIENT, keys, Instant::now() + SECOND).await;
    pass(SECOND).await;

    // One voter is of no use as a relay either.
    kill_link(simulation, PEER, SICK);
    kill_link(simulation, simulation.seed() as usize % 3, SICK);
    pass(SECOND).await;
    match cause {
        Move::Drain => _ = peer.drain(peer.id(), &options(), MINUTE).await.unwrap(),
        Move::Shutdown => _ = peer.shutdown().await,
        Move::Undrain => sick.undrain(sick.id(), &options(), MINUTE).await.unwrap(),
    }
    sleep_until(deadline + SECOND).await;

    let fired = service.fired_timers();
    ledger.check("all timers fire", fired == keys, || format!("{fired} of {keys}"));
    service.finish();
}

/// Stops the calls between [`SICK`] and the `callers` for a while. Their sessions live on.
async fn check_stall(simulation: &Simulation, ledger: &Ledger, callers: &[usize]) {
    let service = Service::start(simulation, ledger, &Config::default()).await;
    let sick = name(SICK).id();
    let start = Instant::now() + SECOND;
    let end = start + tier::pick(STALL_DETECTION_TIME + SECOND, MINUTE);
    for caller in callers {
        tokio::spawn(service.clone().load(*caller, tier::pick(8, 50), end));
    }
    sleep_until(start).await;

    let nodes: Vec<_> = callers.iter().map(|caller| service.node(*caller)).collect();
    for node in &nodes {
        node.interpose("stall", move |passing: &Passing<'_>| match passing.kind {
            Kind::Request(_) | Kind::Reply if passing.peer == sick => Verdict::Drop,
            _ => Verdict::Pass,
        });
    }
    sleep_until(end).await;

    let detours = async |node: &Node| node.overview().await.keyed[0].detours.len();
    for node in &nodes {
        let is_avoided = node.is_connected(sick) && detours(node).await == 1;
        ledger.check("a stalled lane is avoided", is_avoided, String::new);
        node.remove_interposer("stall");
    }
    pass(7 * SECOND).await;
    for node in &nodes {
        ledger.check("the detour ends with the stall", detours(node).await == 0, String::new);
    }
    check_calls(&service, ledger, start + STALL_DETECTION_TIME);
}

fn check_calls(service: &Service, ledger: &Ledger, since: Instant) {
    let mut calls = service.finish();
    calls.retain(|call| call.began >= since);
    assert!(!calls.is_empty(), "the load ends too early to check the detour");

    for call in calls {
        let is_answered = matches!(call.end, Some((_, Ok(()))));
        ledger.check("no call fails on a detour", is_answered, || format!("{call:?}"));
    }
}

/// Cuts a link so that both ends notice at once.
fn kill_link(simulation: &Simulation, one: usize, other: usize) {
    simulation.network().reset(name(one).id(), name(other).id());
    simulation.network().cut(name(one).id(), name(other).id());
}

/// Counts the requests with this first byte that a node sends from now on.
fn count_requests(node: &Node, tag: u8) -> Arc<AtomicUsize> {
    let count = Arc::<AtomicUsize>::default();
    let counted = count.clone();
    node.interpose("count", move |passing: &Passing<'_>| {
        let is_request = matches!((passing.side, passing.kind), (Side::Sending, Kind::Request(_)));
        counted.fetch_add(usize::from(is_request && passing.payload.starts_with(&[tag])), Relaxed);
        Verdict::Pass
    });
    count
}
