//! Leases and fencing tokens when a machine's clocks stop or jump, or when tokens are issued faster
//! than the clock ticks.

use std::time::Duration;

use partisan_proto::processes::leases::LEASE_SERVER;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::leases::{Lease, LeaseError, LeaseOptions, Leases};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Activation, ExitReason, Keyed, KeyedOptions, Node, NodeId, ProcessName};

use crate::support::{Constant, MILLISECOND, MINUTE, SECOND, cluster, idle, pass, set_clock_back};

const LENGTH: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_secs(60 * 60);

/// The ways in which a node sees its clocks jump.
#[derive(Clone, Copy, Debug)]
enum Jump {
    Forward,
    Backward,
    /// Only the wall clock runs while the machine sleeps.
    Suspend,
    /// Both clocks run while the machine sleeps.
    Pause,
}

impl Jump {
    async fn perform(self, simulation: &Simulation, node: NodeId, span: Duration) {
        // Otherwise a renewal could have the same virtual time as the jump, and count as a later one.
        pass(SECOND).await;
        let network = simulation.network();
        match self {
            Self::Forward => return network.set_wall_clock(node, network.wall_clock(node) + span),
            Self::Backward => return set_clock_back(simulation, node, span),
            Self::Suspend => network.suspend(node),
            Self::Pause => network.pause(node),
        }
        pass(span).await;
        network.resume(node);
    }
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 5)).once()
}

async fn three_voters(simulation: &Simulation) -> (LocalCluster, Vec<Leases>) {
    let cluster = cluster(simulation, 3).await.unwrap();
    let names: Vec<_> = cluster.nodes().iter().map(Node::name).collect();
    let mut leases = Vec::new();
    for node in cluster.nodes() {
        leases.push(node.leases(LeaseOptions::new(&names)).await.unwrap());
    }
    pass(LENGTH * 9 / 8).await;
    (cluster, leases)
}

async fn hold(node: &Node, leases: &Leases) -> Lease {
    let holder = node.spawn(|mut process| async move { _ = process.receive().await });
    leases.hold("writer", holder.await.unwrap()).await.unwrap()
}

#[test]
#[ignore = "long tier"]
fn a_suspended_server_never_replies_after_its_successor_has_run() {
    sweep().run(async |simulation: Simulation| {
        let (cluster, leases) = three_voters(&simulation).await;
        let mut hosts = Vec::new();
        for (node, leases) in cluster.nodes().iter().zip(&leases) {
            let host = node.id();
            let create = move |it: Activation| Constant((host, it.fence));
            hosts.push(
                Keyed::start(leases, KeyedOptions::new("witness").unwrap(), create).await.unwrap(),
            );
        }
        pass(LENGTH / 2).await;
        let (host, _) = hosts[0].call("key", &()).await.unwrap();
        let index = cluster.nodes().iter().position(|node| node.id() == host).unwrap();

        simulation.network().suspend(host);
        pass(2 * LENGTH).await;
        let (_, successor) = hosts[(index + 1) % 3].call_with("key", &(), MINUTE).await.unwrap();
        simulation.network().resume(host);

        let mut last = None;
        for _ in 0..50 {
            pass(LENGTH / 25).await;
            last = hosts[index].call("key", &()).await.ok();
            assert!(last.is_none_or(|(_, token)| token >= successor), "{last:?} after {successor}");
        }
        last.map(drop).ok_or("the key stays unavailable")
    });
}

#[test]
fn a_suspended_holder_is_killed_even_if_its_lease_is_free_again() {
    sweep().run(async |simulation: Simulation| {
        let (cluster, leases) = three_voters(&simulation).await;
        let node = cluster.node(0);
        let mut lease = hold(node, &leases[0]).await;

        // During the suspend, the lease expires, and node 1 takes and releases it.
        simulation.network().suspend(node.id());
        pass(LENGTH * 9 / 8).await;
        hold(cluster.node(1), &leases[1]).await.release().await.unwrap();
        simulation.network().resume(node.id());

        assert!(!lease.is_valid());
        assert!(matches!(lease.check().await, Err(LeaseError::Ended(_) | LeaseError::Unavailable)));
        pass(LENGTH).await;
        assert_eq!(node.counters().named()["leases_lost"], 1);
        hold(node, &leases[0]).await.check().await
    });
}

#[test]
fn a_short_suspend_or_a_backward_jump_only_invalidates_a_lease_until_its_renewal() {
    sweep().run(async |simulation: Simulation| {
        let (cluster, leases) = three_voters(&simulation).await;
        let network = simulation.network();
        let node = cluster.node(0).id();
        let mut lease = hold(cluster.node(0), &leases[0]).await;

        for _ in 0..4 {
            network.suspend(node);
            pass(LENGTH / 4).await;
            network.resume(node);
            assert!(!lease.is_valid());
            lease.check().await.unwrap();
        }

        set_clock_back(&simulation, node, 60 * MINUTE);
        assert!(!lease.is_valid());
        lease.check().await
    });
}

#[test]
fn a_single_node_keeps_its_holders_and_servers_whatever_its_clocks_do() {
    sweep().deadline(3 * HOUR).run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await.unwrap();
        let node = cluster.node(0);
        let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
        let mut lease = hold(node, &leases).await;
        let rival = node.spawn(idle).await.unwrap();
        let holder = leases.holder("writer").await.unwrap().unwrap();
        let kind = KeyedOptions::new("witness").unwrap().idle(100 * HOUR);
        let servers =
            Keyed::start(&leases, kind, |it: Activation| Constant(it.fence)).await.unwrap();
        let server_token = servers.call("key", &()).await.unwrap();

        let mut token = 0;
        for span in [8 * SECOND, SECOND, MINUTE, HOUR] {
            for jump in [Jump::Forward, Jump::Backward, Jump::Suspend, Jump::Pause] {
                jump.perform(&simulation, node.id(), span).await;
                let began = simulation.elapsed();
                let refusal = leases.hold("writer", rival).await.unwrap_err();
                assert_eq!(refusal, LeaseError::Taken(holder), "{jump:?} of {span:?}");
                assert_eq!(lease.check().await, Ok(()), "{jump:?} of {span:?}");
                assert_eq!(
                    servers.call("key", &()).await,
                    Ok(server_token),
                    "{jump:?} of {span:?}"
                );
                servers.call(&format!("{jump:?} of {span:?}"), &()).await.unwrap();
                let next = lease.fence().await.unwrap();
                assert!(next > std::mem::replace(&mut token, next));
                assert!(simulation.elapsed() < began + SECOND / 4, "{jump:?} of {span:?} delays");
            }
        }

        pass(LENGTH).await;
        assert_eq!(node.counters().named()["leases_lost"], 0);
        lease.release().await?;

        // A new lease server would vote at once, so no holder may outlive the old one.
        let mut lease = leases.hold("writer", rival).await?;
        node.exit((node.id(), LEASE_SERVER.parse::<ProcessName>()?), ExitReason::Kill)
            .await
            .unwrap();
        pass(MILLISECOND).await;
        assert_eq!(lease.check().await, Err(LeaseError::Ended(rival)));
        Ok::<_, LeaseError>(())
    });
}

/// Unlike a node in `single_node` mode, it also votes for others, and a voter change may replace
/// it.
#[test]
fn the_only_voter_of_a_cluster_loses_its_leases_in_a_long_clock_jump() {
    sweep().run(async |simulation: Simulation| {
        let cluster = cluster(&simulation, 1).await.unwrap();
        let node = cluster.node(0);
        let leases = node.leases(LeaseOptions::new(&[node.name()])).await.unwrap();
        for jump in [Jump::Forward, Jump::Suspend, Jump::Pause] {
            pass(LENGTH * 9 / 8).await;
            let mut lease = hold(node, &leases).await;
            jump.perform(&simulation, node.id(), LENGTH).await;
            assert!(lease.check().await.is_err(), "{jump:?}");
        }
        Ok::<_, String>(())
    });
}

#[test]
fn fencing_tokens_increase_across_restarts_without_stored_state_at_any_rate_of_use() {
    sweep().run(async |simulation: Simulation| {
        let mut last = 0;
        for _ in 0..3 {
            let cluster = cluster(&simulation, 1).await.unwrap();
            let node = cluster.node(0);
            let leases = node.leases(LeaseOptions::single_node(&node.name())).await.unwrap();
            let lease = hold(node, &leases).await;

            let began = simulation.elapsed();
            for _ in 0..300 {
                let token = lease.fence().await.unwrap();
                assert!(token > last, "{token} after {last}");
                last = token;
            }
            assert!(simulation.elapsed() < began + Duration::from_millis(350));
            node.abort().await;
        }
        Ok::<_, String>(())
    });
}
