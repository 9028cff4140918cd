//! A link that carries 50 long requests or answers a second, under a rush.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::Config;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload;
use partisan_sim::services::Simulation;
use partisan_sim::{Scenario, tier};
use partisan_tokio::{CallOptions, Failure, LocalCluster};

use super::{Load, Outcome, TIMEOUT, dropped_after, sweep};
use crate::support::{MILLISECOND, MINUTE, cluster_with, pass};

const CAPACITY: u32 = 50;
static LONG: [u8; 10_000] = [7; 10_000];

/// Node 1 has a function whose answer is long if its argument is empty.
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

/// The queue of the lane alone holds two timeouts of this link. It drains once, at the start of the rush.
/// Callers declare a timeout, and drop their calls after [`TIMEOUT`] if it is longer.
fn check_rush(request: &'static [u8], times: u32, declared: Duration) {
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
        let rush = |lasts| Load { per_second: times * CAPACITY, lasts, tries }.offer(call.clone());
        let start = rush(5 * TIMEOUT).await;
        let rest = rush(seconds * TIMEOUT).await;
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
fn a_link_with_too_many_long_answers_does_useful_work_and_recovers_within_a_timeout() {
    check_rush(b"", 3, TIMEOUT);
    check_rush(b"", tier::pick(10, 50), TIMEOUT);
}

#[test]
#[ignore = "long tier"]
fn a_link_with_too_many_long_requests_does_useful_work_and_recovers_within_a_timeout() {
    check_rush(&LONG, 3, TIMEOUT);
    check_rush(&LONG, tier::pick(10, 50), TIMEOUT);
}

#[test]
#[ignore = "long tier"]
fn a_link_does_useful_work_for_callers_that_drop_their_calls() {
    check_rush(b"", 3, 5 * TIMEOUT);
    check_rush(&LONG, 3, 5 * TIMEOUT);
}

/// The uploads need 2 s of a link with a round trip of 40 ms, so the small calls expire behind them.
#[test]
#[ignore = "long tier"]
fn impatient_callers_neither_fail_nor_slow_down_patient_uploads() {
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

/// With this seed a lane is full for 13 s. Answers expire behind it, and it then refuses a call.
#[test]
#[ignore = "long tier"]
fn the_checker_of_outcomes_accepts_a_refusal_by_an_overloaded_lane() {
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

/// Calls without a timeout never expire, so only the bound limits them.
#[test]
fn the_requests_and_the_answers_that_wait_for_a_lane_are_bounded_in_bytes() {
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
fn a_cast_beyond_the_bound_of_its_lane_fails_and_every_other_is_carried_out() {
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
        assert!(outcomes.contains(&Outcome::Refused), "{sent}");
        pass(MINUTE).await;
        let served = server.counters().protocol.calls.served - served.protocol.calls.served;
        assert_eq!(served, sent as u64);
        Ok::<_, String>(())
    });
}
