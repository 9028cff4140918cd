//! Leases and fencing tokens when the clocks of a machine stand still, jump, or are outrun.

use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{
    Activation, Keyed, KeyedOptions, Lease, LeaseError, LeaseOptions, Leases, LocalCluster, Node,
};

use crate::support::{Constant, MINUTE, cluster, pass, set_clock_back};

const LENGTH: Duration = Duration::from_secs(10);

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
fn a_server_never_answers_after_its_successor_has_run_during_a_suspend() {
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
fn a_holder_ends_although_its_lease_is_free_again_after_the_suspend() {
    sweep().run(async |simulation: Simulation| {
        let (cluster, leases) = three_voters(&simulation).await;
        let node = cluster.node(0);
        let mut lease = hold(node, &leases[0]).await;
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
fn a_short_suspend_or_a_backward_jump_only_waits_for_a_renewal() {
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
fn tokens_grow_across_restarts_without_a_state_directory_however_fast_they_are_used() {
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
