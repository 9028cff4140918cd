//! Compares the method of a typed interface with the same call as a hand-written self-describing enum.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use partisan_tokio::behaviour::ServerHandle;
use partisan_tokio::prelude::*;

use super::devices::{ByHand, Request, Typed};
use super::{Bench, Plan, median};

/// How many calls a caller makes between two reads of the clock.
const BATCH: u32 = 32;

pub(super) fn calls(plan: &Plan, bench: &Bench) {
    println!("\nCalls a second: a typed interface, and a hand-written self-describing enum");
    println!("server callers |     typed   by hand | ratio");
    for (place, host) in [("here", &bench.client), ("there", &bench.server)] {
        let typed = start(bench, host, Typed::default());
        let by_hand = start(bench, host, ByHand::default());
        for callers in plan.callers.map_or_else(|| vec![1, 64], |callers| vec![callers]) {
            let round = |_| {
                let both = compare(typed.clone(), by_hand.clone(), callers, plan.time);
                bench.here.block_on(bench.here.spawn(both)).expect("no call fails")
            };
            let rounds: Vec<_> = (0..plan.rounds).map(round).collect();
            let of = |what: fn(&[f64; 2]) -> f64| median(rounds.iter().map(what).collect());
            println!(
                "{place:>6} {callers:>7} | {:>9.0} {:>9.0} | {:>5.2}",
                of(|[typed, _]| *typed),
                of(|[_, by_hand]| *by_hand),
                of(|[typed, by_hand]| typed / by_hand),
            );
        }
    }
}

/// Starts a server on `host`, and returns the client's handle of it.
fn start<S: AsyncServer>(bench: &Bench, host: &Node, server: S) -> ServerHandle<S> {
    let started = bench.here.block_on(host.start_async_server(server)).expect("the node runs");
    bench.client.server(started.reference().clone())
}

/// Both take turns, so that other load on the machine affects them equally.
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
    let caller = |_| async {
        let mut calls = 0_u32;
        while !calls.is_multiple_of(BATCH) || began.elapsed() < time {
            assert!(call().await.is_ok());
            calls += 1;
        }
        f64::from(calls)
    };
    let calls: f64 = join_all((0..callers).map(caller)).await.into_iter().sum();
    calls / began.elapsed().as_secs_f64()
}
