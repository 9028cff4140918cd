//! The calls that are on the wire when their node shuts down: their errors tell the truth.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::internals::types::planted::Bug;
use partisan_proto::messaging::interposition::{Kind, Passing, Verdict};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tests::tcp_config;
use partisan_tokio::behaviour::{AsyncServerProcess, StartOptions};
use partisan_tokio::calls::RequestError;
use partisan_tokio::membership::CommandError;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{CallError, Node};

use super::{Runs, Worker, with_both_options, worker_name};
use crate::support::{MILLISECOND, MINUTE, Outcome, SECOND, cluster_with, ms, pass};

const CALLS: u32 = 240;

/// What happens shortly before or during the shutdown.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    Retirement,
    /// One function outlasts the shutdown.
    StuckFunction,
    Crash,
    Kill,
    Reset,
    /// The replies cannot be flushed in time.
    SlowLink,
    CutReplies,
    SenderDropsReplies,
    ReceiverDelaysReplies,
}

const HARMLESS: [Fault; 3] = [Fault::None, Fault::Retirement, Fault::StuckFunction];
const HARMFUL: [Fault; 7] = [
    Fault::Crash,
    Fault::Kill,
    Fault::Reset,
    Fault::SlowLink,
    Fault::CutReplies,
    Fault::SenderDropsReplies,
    Fault::ReceiverDelaysReplies,
];

/// Starts a server, and a function whose call 0 never returns if `is_stuck`.
async fn serve(node: &Node, runs: &Runs, is_stuck: bool) -> Outcome {
    let worker = AsyncServerProcess::of_async(Worker(runs.clone(), 3 * MILLISECOND));
    node.start_server_with(StartOptions::default().name(worker_name()), worker).await?;
    let runs = runs.clone();
    node.register_function("work", move |number: u32| {
        runs.add(number);
        async move {
            if is_stuck && number == 0 {
                pass(10 * MINUTE).await;
            }
            Ok::<_, ()>(Bytes::from(vec![0; 10_000]))
        }
    })?;
    node.finish_startup();
    Ok(())
}

/// Calls the function with even numbers, and the server with odd ones.
async fn call(caller: &Node, callee: &Node, number: u32) -> Result<(), RequestError> {
    if number.is_multiple_of(2) {
        return caller.rpc::<_, Bytes>(callee.id(), "work", &number, MINUTE).await.map(drop);
    }
    caller.server::<Worker>((callee.id(), worker_name())).call_with(&number, MINUTE).await
}

async fn stop_with(fault: Fault, simulation: &Simulation, caller: &Node, callee: &Node) {
    let network = simulation.network();
    let every_third = |verdict: Verdict| {
        let mut seen = 0;
        move |passing: &Passing<'_>| {
            seen += usize::from(passing.kind == Kind::Reply);
            if passing.kind == Kind::Reply && seen % 3 == 0 {
                verdict.clone()
            } else {
                Verdict::Pass
            }
        }
    };
    match fault {
        Fault::None | Fault::StuckFunction => {}
        Fault::Retirement => return callee.retire().await.unwrap(),
        Fault::Crash => return network.crash(callee.id()),
        Fault::Kill => return network.kill(callee.id()),
        Fault::Reset => network.reset(caller.id(), callee.id()),
        Fault::SlowLink => network.slow(callee.id(), caller.id(), Some(2_000)),
        Fault::CutReplies => network.cut_one_way(callee.id(), caller.id()),
        Fault::SenderDropsReplies => callee.interpose("drop", every_third(Verdict::Drop)),
        Fault::ReceiverDelaysReplies => {
            caller.interpose("delay", every_third(Verdict::Delay(30 * SECOND)));
        }
    }
    pass(ms(simulation.seed() % 4 * 10)).await;
    callee.shutdown().await;
}

/// Calls a node while it stops. Fails if an error denies a call that has run. Returns the errors of the
/// calls that have not run.
async fn call_during(fault: Fault, simulation: &Simulation) -> Outcome<Vec<RequestError>> {
    let latency = if simulation.seed().is_multiple_of(2) { MILLISECOND } else { ms(50) };
    _ = simulation.network().clone().latency(latency, latency * 11 / 10);
    let cluster = cluster_with(simulation, 2, with_both_options(Config::default())).await?;
    let caller = cluster.node(0);
    let callee = cluster.node(1);
    let runs = Runs::default();
    serve(callee, &runs, fault == Fault::StuckFunction).await?;

    // With a stuck function, the goodbye comes at the cut of functions.
    let calls = join_all((0..CALLS).map(async |number| {
        let is_late = fault == Fault::StuckFunction && number > 0;
        pass(MILLISECOND * number + 17 * SECOND * u32::from(is_late)).await;
        call(caller, callee, number).await
    }));
    let stop = async {
        pass(ms(100)).await;
        stop_with(fault, simulation, caller, callee).await;
    };
    let (results, ()) = tokio::join!(calls, stop);
    pass(MINUTE).await;

    let runs = runs.set();
    let mut unbegun = Vec::new();
    for (number, error) in (0..).zip(results).filter_map(|(number, it)| Some((number, it.err()?))) {
        if !runs.contains(&number) {
            unbegun.push(error);
        } else if !error.may_have_run() {
            return Err(
                format!("{fault:?}: call {number} has run, but failed with: {error}").into()
            );
        }
    }
    Ok(unbegun)
}

const fn is_disconnected(error: &RequestError) -> bool {
    matches!(error, RequestError::Call(CallError::NotSent(CommandError::Disconnected(_))))
}

#[test]
fn a_graceful_shutdown_leaves_no_call_in_doubt_that_it_never_began() {
    for fault in HARMLESS {
        let disconnected = AtomicUsize::new(0);
        Sweep::new(0..tier::pick(2, 12)).once().run(async |simulation| -> Outcome {
            let errors = call_during(fault, &simulation).await?;
            let doubts = Vec::from_iter(errors.iter().filter(|error| error.may_have_run()));
            assert!(doubts.is_empty(), "{fault:?}: {doubts:?}");
            disconnected.fetch_add(errors.iter().filter(|it| is_disconnected(it)).count(), Relaxed);
            Ok(())
        });
        assert!(disconnected.into_inner() > 0, "{fault:?}: no call was in flight");
    }
}

#[test]
fn no_fault_makes_an_error_deny_a_call_that_has_run() {
    for fault in HARMFUL {
        let sweep = Sweep::new(0..tier::pick(2, 12)).once();
        sweep.run(async |simulation| call_during(fault, &simulation).await.map(drop));
    }
}

#[test]
fn the_sweep_finds_a_planted_bug_where_a_closed_lane_counts_as_proof() {
    for fault in HARMFUL {
        let calls = async |simulation: Simulation| {
            let _planted = Bug::TrustsClosedLane.plant_until_dropped();
            call_during(fault, &simulation).await.map(drop)
        };
        let failure = Sweep::new(1..3).once().first_failure(calls);
        let failure = failure.unwrap_or_else(|| panic!("{fault:?} does not show the bug"));
        assert!(failure.explanation.contains("has run, but failed"), "{failure}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_each_error_of_a_shutdown_under_load_is_true() {
    let config = tcp_config(with_both_options(Config::default()));
    let cluster = LocalCluster::builder(2).config(config).start().await.unwrap();
    cluster.join_all(MINUTE).await.unwrap();
    let caller = cluster.node(0);
    let callee = cluster.node(1);
    let runs = Runs::default();
    let is_stuck = false;
    serve(callee, &runs, is_stuck).await.unwrap();

    // Each caller goes on until the node is gone, and the first one starts the shutdown.
    let call_until_gone = async |first: u32| {
        let mut errors = Vec::new();
        for number in first.. {
            if number == 10 {
                let callee = callee.clone();
                tokio::spawn(async move { callee.shutdown().await });
            }
            errors.extend(call(caller, callee, number).await.err().map(|error| (number, error)));
            if !caller.view().is_connected(callee.id()) {
                break;
            }
        }
        errors
    };
    let errors = join_all((0..16).map(|index| call_until_gone(index << 24))).await.concat();
    callee.stopped().await;

    let runs = runs.set();
    assert!(!errors.is_empty());
    for (number, error) in errors {
        assert_eq!(error.may_have_run(), runs.contains(&number), "{number}: {error}");
    }
}
