//! Cancellation safety of API futures, and what a caller may rely on after a `Down` signal.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::poll;
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::Node;
use partisan_tokio::leases::{LeaseOptions, Leases};
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::testing::LocalCluster;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::support::{MINUTE, Outcome, SECOND, cluster, pass};

const LEASE: Duration = Duration::from_secs(4);

async fn attach(node: &Node) -> Process {
    node.attach(SpawnOptions::default()).await.unwrap()
}

/// Starts two nodes, with the first as the only voter. Returns the `Leases` of the second.
async fn with_leases(simulation: &Simulation) -> Outcome<(LocalCluster, Leases)> {
    let cluster = cluster(simulation, 2).await?;
    let options = LeaseOptions::new(&[cluster.node(0).name()]).length(LEASE);
    cluster.node(0).leases(options.clone()).await?;
    let leases = cluster.node(1).leases(options).await?;
    pass(LEASE + SECOND).await;
    Ok((cluster, leases))
}

/// Polls a future once, and drops it after the delay `after`. Its reply may have arrived by then.
async fn abandon(future: impl Future, after: Duration) {
    let mut future = pin!(future);
    assert!(poll!(&mut future).is_pending());
    if !after.is_zero() {
        pass(after).await;
    }
}

#[test]
fn canceling_hold_at_any_time_leaks_no_leases() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, leases) = with_leases(&simulation).await?;
        let first = attach(cluster.node(1)).await;
        let second = attach(cluster.node(1)).await;

        for after in [0, 1, 3, 1_000].map(Duration::from_millis) {
            abandon(leases.hold("writer", first.id()), after).await;
            abandon(leases.acquire("reader", first.id()), after).await;
            pass(SECOND).await;
            assert_eq!(
                (leases.holder("writer").await?, leases.holder("reader").await?),
                (None, None)
            );

            // A second candidate on the same node queues behind the one that is canceled.
            let given_up =
                abandon(leases.hold("writer", first.id()), after.min(SECOND / 1_000) / 2);
            let next = async { leases.hold("writer", second.id()).await };
            if let ((), Ok(lease)) = tokio::join!(given_up, next) {
                lease.release().await?;
            }
            pass(SECOND).await;
            assert_eq!(leases.holder("writer").await?, None);
        }

        pass(2 * LEASE).await;
        assert!(leases.hold("writer", first.id()).await?.is_valid(), "it was not killed");
        Ok(())
    });
}

#[test]
fn canceling_hold_keeps_leases_that_another_hold_acquired() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, leases) = with_leases(&simulation).await?;
        let holder = attach(cluster.node(1)).await;
        let hold = || leases.hold("writer", holder.id());

        let ((), lease) = tokio::join!(abandon(hold(), SECOND), hold());
        // Exceed the number of requests that the lease server tracks per holder (`MAX_BIDS`).
        for _ in 0..100 {
            abandon(hold(), Duration::ZERO).await;
            hold().await?;
        }

        pass(2 * LEASE).await;
        lease?.check().await?;
        assert_eq!(leases.holder("writer").await?, Some(holder.id()));
        Ok(())
    });
}

#[test]
fn a_registration_canceled_during_the_initial_name_sync_registers_nothing() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let node = cluster.node(1);
        let process = attach(cluster.node(1)).await;

        // The other node runs no group server, so this node waits one second for its names.
        timeout(SECOND / 2, node.register_in_cluster("clock", process.id())).await.unwrap_err();
        pass(5 * SECOND).await;

        assert_eq!(node.whereis_in_cluster("clock").await?, None);
        Ok(())
    });
}

#[test]
fn canceled_group_followers_and_fencing_token_requests_leak_no_process() {
    Sweep::new(0..2).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, leases) = with_leases(&simulation).await?;
        let node = cluster.node(1);
        let holder = attach(cluster.node(1)).await;
        let group = node.group("g").await?;
        let lease = leases.hold("writer", holder.id()).await?;
        let before = node.processes();

        // Drop the three futures after one to seven polls.
        for polls in 1..8 {
            let follow = group.follow();
            let changes = group.changes();
            let fence = lease.fence();
            let mut all = pin!(async { tokio::join!(follow, changes, fence) });
            for _ in 0..polls {
                assert!(poll!(&mut all).is_pending());
                yield_now().await;
            }
        }

        pass(SECOND).await;
        assert_eq!((node.processes(), node.group_counts().followers), (before, 0));
        Ok(())
    });
}

#[test]
fn pick_never_returns_a_process_whose_down_signal_the_caller_has_seen() {
    Sweep::new(0..3).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 3).await?;
        let groups = join_all(cluster.nodes().iter().map(|node| node.group("workers"))).await;
        let groups = groups.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut members = vec![];
        for index in [1, 2, 1, 1, 0, 0] {
            let member = attach(cluster.node(index)).await;
            groups[index].join(member.id()).await?;
            members.push(member);
        }
        pass(5 * SECOND).await;

        // End the members one by one. The one on node 2 dies with its node.
        while let Some(member) = members.pop() {
            let id = member.id();
            let mut monitor = cluster.node(0).monitor(member.id()).await?;
            pass(SECOND).await;
            match id.node == cluster.node(2).id() {
                true => cluster.kill(2).await,
                false => drop(member),
            }
            timeout(MINUTE, monitor.down()).await?;

            for _ in 0..4 {
                let picked = groups[0].pick().await?;
                let lives = members.iter().any(|member| Some(member.id()) == picked);
                assert!(
                    lives || (picked.is_none() && members.is_empty()),
                    "{picked:?} after {id:?}"
                );
            }
        }
        Ok(())
    });
}
