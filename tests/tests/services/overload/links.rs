//! Load spikes on a link that carries 50 large requests or replies per second.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::Config;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload;
use partisan_sim::services::Simulation;
use partisan_sim::{Scenario, tier};
use partisan_tokio::CallOptions;
use partisan_tokio::calls::Failure;
use partisan_tokio::testing::LocalCluster;

use super::{Load, Outcome, TIMEOUT, dropped_after, sweep};
use crate::support::{MILLISECOND, MINUTE, cluster_with, pass};

const CAPACITY: u32 = 50;
static LONG: [u8; 10_000] = [7; 10_000];

/// Connects two nodes by a slow link. The function `f` on node 1 sends a large reply to an empty
/// request.
async fn slow_link(simulation: &Simulation, config: Config) -> LocalCluster {
    let cluster = cluster_with(simulation, 2, config).await.unwrap();
    let answer =
        async |asked: Bytes| Ok(Bytes::from_static(if asked.is_empty() { &LONG } else { b"" }));
    cluster.node(1).register_function_bytes("f", answer).unwrap();
    let a = cluster.node(0).id();
    let b = cluster.node(1).id();
    for (from, to) in [(a, b), (b, a)] {
        simulation.network().slow(from, to, Some(u64::from(CAPACITY) * LONG.len() as u64));
    }
    cluster
}

/// Offers `times` the link's capacity. Callers pass the timeout `declared`, but cancel after
/// [`TIMEOUT`] if that is shorter. The lane's queue alone holds two timeouts' worth of data, which
/// has to drain once at the start of the spike.
fn check_spike(request: &'static [u8], times: u32, declared: Duration) {
    sweep().run(move |simulation: Simulation| async move {
        let cluster = slow_link(&simulation, Config::default()).await;
        let caller = cluster.node(0).clone();
        let to = cluster.node(1).id();
        let call = move || {
            let caller = caller.clone();
            let request = Bytes::from_static(request);
            let call = async move { caller.rpc_bytes(to, "f", request, declared).await.into() };
            async move {
                if declared > TIMEOUT { dropped_after(TIMEOUT, call).await } else { call.await }
            }
        };

        let seconds = tier::pick(3, 20);
        let tries = if times < 10 { 2 } else { 1 };
        let spike = |lasts| Load { per_second: times * CAPACITY, lasts, tries }.offer(call.clone());
        let start = spike(5 * TIMEOUT).await;
        let rest = spike(seconds * TIMEOUT).await;
        let during = rest.so_far();
        assert!(during.answered >= (seconds - 1) * CAPACITY * 8 / 10, "{during:?}");

        pass(TIMEOUT).await;
        let calm = Load { per_second: CAPACITY * 8 / 10, lasts: 3 * TIMEOUT, tries: 1 };
        let after = calm.offer(call).await.ended().await;
        assert_eq!(after.failed(), 0, "{after:?}");
        assert!(start.ended().await.refused + rest.ended().await.refused > 0);
        Ok::<_, String>(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_link_overloaded_by_replies_keeps_its_goodput_and_recovers_within_a_timeout() {
    check_spike(b"", 3, TIMEOUT);
    check_spike(b"", tier::pick(10, 50), TIMEOUT);
}

#[test]
#[ignore = "long tier"]
fn a_link_overloaded_by_requests_keeps_its_goodput_and_recovers_within_a_timeout() {
    check_spike(&LONG, 3, TIMEOUT);
    check_spike(&LONG, tier::pick(10, 50), TIMEOUT);
}

#[test]
#[ignore = "long tier"]
fn a_link_keeps_its_goodput_when_callers_cancel_before_their_timeout() {
    check_spike(b"", 3, 5 * TIMEOUT);
    check_spike(&LONG, 3, 5 * TIMEOUT);
}

/// The uploads need 2 s of a link with a round trip of 40 ms, so the small calls expire behind
/// them.
#[test]
#[ignore = "long tier"]
fn calls_with_short_timeouts_neither_fail_nor_slow_down_uploads_with_long_ones() {
    sweep().run(async |simulation: Simulation| {
        let cluster = slow_link(&simulation, Config::default()).await;
        let to = cluster.node(1).id();
        let network = simulation.network().clone().latency(20 * MILLISECOND, 24 * MILLISECOND);
        network.slow(cluster.node(0).id(), to, Some(250 * LONG.len() as u64));
        let call = |request: &'static [u8], options: CallOptions| {
            let caller = cluster.node(0).clone();
            move || {
                let caller = caller.clone();
                let call = async move {
                    caller.rpc_bytes(to, "f", Bytes::from_static(request), options).await.into()
                };
                dropped_after(2 * TIMEOUT, call)
            }
        };

        for options in [CallOptions::from(5 * TIMEOUT), CallOptions::default().no_timeout()] {
            let uploads = Load { per_second: 1_000, lasts: TIMEOUT / 2, tries: 1 };
            let small = Load { per_second: 50, lasts: 4 * TIMEOUT, tries: 1 };
            let (uploads, small) = tokio::join!(
                uploads.offer(call(&LONG, options)),
                small.offer(call(b"x", (TIMEOUT / 10).into()))
            );

            let uploads = uploads.ended().await;
            let small = small.ended().await;
            assert_eq!(uploads.failed(), 0, "{uploads:?}");
            assert!(small.refused > 0 && small.answered >= 70, "{small:?}");
        }
        Ok::<_, String>(())
    });
}

/// With this seed a lane is full for 13 s. Replies expire in its queue, so it then sheds a call.
#[test]
#[ignore = "long tier"]
fn the_outcome_checker_accepts_a_call_shed_by_an_overloaded_lane() {
    let scenario = Scenario {
        seed: 7_100_135,
        load: workload::Load::Processes,
        faults: FaultClass::every(),
        bootstrap: None,
        trace: Some((100_000, Some(1))),
        ..Scenario::default()
    };
    let report = scenario.run();
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    assert!(report.trace.iter().any(|line| line.contains("Failed(Overloaded)")));
}

/// Calls without a timeout never expire, so only `max_waiting_bytes` limits them.
#[test]
fn requests_and_replies_that_wait_for_a_lane_are_bounded_in_bytes() {
    sweep().run(async |simulation: Simulation| {
        let mut config = Config::default();
        config.calls.max_waiting_bytes = 20 * LONG.len();
        let cluster = slow_link(&simulation, config).await;
        let caller = cluster.node(0);
        let to = cluster.node(1).id();
        let options = CallOptions::default().no_timeout();
        let calls = |request| {
            join_all(
                (0..500)
                    .map(move |_| caller.rpc_bytes(to, "f", Bytes::from_static(request), options)),
            )
        };

        // Large requests first, and then large replies.
        let outcomes = calls(&LONG).await.into_iter().map(Outcome::from);
        let answered = outcomes.filter(|outcome| *outcome == Outcome::Answered).count();
        assert!((20..250).contains(&answered), "{answered}");

        let outcomes = calls(b"").await;
        let mut failures = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        assert!((250..=460).contains(&failures.clone().count()), "{}", failures.count());
        assert!(failures.all(|error| {
            matches!(error.failure(), Some(Failure::Overloaded | Failure::AnswerTooLarge))
        }));
        Ok::<_, String>(())
    });
}

#[test]
fn casts_wait_for_a_full_lane_instead_of_reaching_the_byte_limit() {
    sweep().run(async |simulation: Simulation| {
        let mut config = Config::default();
        config.calls.max_waiting_bytes = 20 * LONG.len();
        let cluster = slow_link(&simulation, config).await;
        let caller = cluster.node(0);
        let server = cluster.node(1);
        let text = "x".repeat(LONG.len());
        let served = server.counters();
        let options = CallOptions::default().no_timeout();

        let casts = (0..300).map(|_| caller.rpc_cast(server.id(), "f", &text, options));
        let outcomes: Vec<_> = join_all(casts).await.into_iter().map(Outcome::from).collect();
        let sent = outcomes.iter().filter(|outcome| **outcome == Outcome::Answered).count();
        assert_eq!(sent, 300);

        pass(MINUTE).await;
        let served = server.counters().protocol.calls.served - served.protocol.calls.served;
        assert_eq!(served, sent as u64);
        Ok::<_, String>(())
    });
}
