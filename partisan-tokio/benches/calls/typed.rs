//! Compares a typed interface's method with the same call as a hand-written self-describing enum.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use partisan_tokio::behaviour::ServerHandle;
use partisan_tokio::prelude::*;

use crate::Bench;
use crate::callers::BATCH;
use crate::devices::{ByHand, Request, Typed};
use crate::harness::{Plan, Table, figure, repeat_until, run_on, text};

pub(super) fn calls(plan: &Plan, bench: &Bench) {
    let mut table =
        Table::start("Calls a second: a typed interface, and a hand-written self-describing enum");
    for (place, host) in [("here", &bench.client), ("there", &bench.server)] {
        let typed = start(bench, host, Typed::default());
        let by_hand = start(bench, host, ByHand::default());
        for callers in plan.arguments.series("--callers", &[1, 64]) {
            let round = || compare(typed.clone(), by_hand.clone(), callers, plan.time);
            let rounds = plan.measure(|| run_on(&bench.here, round()));
            table.row(&[
                text("server", 6, place),
                figure("callers", 0, callers),
                figure("typed", 0, rounds.median(|[typed, _]| *typed)),
                figure("by hand", 0, rounds.median(|[_, by_hand]| *by_hand)),
                figure("ratio", 2, rounds.median(|[typed, by_hand]| typed / by_hand)),
            ]);
        }
    }
}

/// Starts a server on `host`, and returns a handle to it on the client node.
fn start<S: AsyncServer>(bench: &Bench, host: &Node, server: S) -> ServerHandle<S> {
    let started = bench.here.block_on(host.start_async_server(server)).expect("the node runs");
    bench.client.server(started.reference().clone())
}

/// Measures both forms back to back, so that other load on the machine affects them equally.
async fn compare(
    typed: ServerHandle<Typed>,
    by_hand: ServerHandle<ByHand>,
    callers: usize,
    time: Duration,
) -> [f64; 2] {
    [
        rate(callers, time, || typed.client().heartbeat(80)).await,
        rate(callers, time, || by_hand.call(&Request::Heartbeat { battery: 80 })).await,
    ]
}

async fn rate<T, E, F>(callers: usize, time: Duration, call: impl Fn() -> F) -> f64
where
    F: Future<Output = Result<T, E>>,
{
    let began = Instant::now();
    let caller = |_| repeat_until(began + time, BATCH, || async { assert!(call().await.is_ok()) });
    let calls: u64 = join_all((0..callers).map(caller)).await.into_iter().sum();
    calls as f64 / began.elapsed().as_secs_f64()
}
