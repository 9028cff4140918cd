//! A runtime whose run queue is long, so that every hop between two tasks takes time.

use std::future::poll_fn;
use std::mem;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{Keyed, KeyedOptions};

use crate::support::{Constant, MINUTE, Outcome, cluster};

/// How long one pass through the run queue takes.
const LAG: Duration = Duration::from_millis(40);

/// Goes to the back of the run queue. Unlike `yield_now`, this does not let the queue run empty.
async fn requeue() {
    let mut has_yielded = false;
    poll_fn(|task| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[test]
#[ignore = "long tier"]
fn renewals_do_not_wait_for_one_hop_per_shard() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let [voter, host] = cluster.nodes() else { unreachable!() };
        let options = LeaseOptions::new(&[voter.name()]);
        voter.leases(options.clone()).await?;
        let leases = host.leases(options).await?;
        // Each server replies with its fencing token, which a restart would change.
        let keys =
            Keyed::start(&leases, KeyedOptions::new("keys")?, |it| Constant(it.fence)).await?;
        let call = async |key: u32| keys.call_with(&key.to_string(), &(), MINUTE).await;
        let before = try_join_all((0..300).map(call)).await?;

        // The load below keeps a signal pending in the event loop. Replies may not overtake it, so
        // they cannot use the fast path.
        let watcher = host.attach(SpawnOptions::default()).await?;
        let watched = host.attach(SpawnOptions::default()).await?;
        // Tokio polls its timers only once in 61 tasks.
        for _ in 0..60 {
            tokio::spawn(async {
                for _ in 0..600 {
                    requeue().await;
                }
            });
        }
        let load = tokio::spawn(async move {
            for _ in 0..600 {
                watcher.link(watched.id()).await;
                _ = tokio::time::advance(LAG).now_or_never();
                requeue().await;
            }
        });
        load.await?;

        assert!(try_join_all((0..300).map(call)).await? == before, "servers were restarted");
        Ok(())
    });
}
