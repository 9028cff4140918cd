//! Broadcasts that take much longer to transfer than a round trip are not fetched again and again.

use bytes::Bytes;
use partisan_proto::config::HyParViewConfig;
use partisan_sim::services::{Simulation, Sweep};
use partisan_tokio::settings::Config;

use crate::support::{MINUTE, Outcome, SECOND, cluster, join_as_tree, ms, pass, start_unjoined};

const NODES: usize = 20;

/// Broadcasts 1 MB over slow links, and checks how many copies that takes.
async fn spread(simulation: Simulation, config: Config, bytes_per_second: u64) -> Outcome {
    let cluster = start_unjoined(&simulation, NODES, config).await?;
    join_as_tree(&cluster, NODES, SECOND).await?;
    pass(10 * SECOND).await;
    for from in cluster.nodes() {
        for to in cluster.nodes() {
            simulation.network().slow(from.id(), to.id(), Some(bytes_per_second));
        }
    }
    _ = simulation.network().clone().latency(ms(10), ms(20));

    let payload = Bytes::from(vec![7; 1_000_000]);
    cluster.node(3).broadcast_bytes("default", Bytes::new(), payload).await?;
    pass(2 * MINUTE).await;

    let counters = cluster.nodes().iter().map(|node| node.counters().protocol.broadcast);
    let received: u64 = counters.clone().map(|counters| counters.received).sum();
    let copies: u64 = counters.map(|counters| counters.payloads).sum();
    assert_eq!(received, NODES as u64 - 1);
    // A node may request the message from one neighbor while another one sends it along the tree.
    assert!(copies <= 2 * received, "{copies} copies at {bytes_per_second} bytes/s");
    Ok(())
}

#[test]
#[ignore = "long tier"]
fn the_first_large_broadcast_on_slow_links_costs_at_most_two_copies_for_each_node() {
    let hyparview = Config { manager: HyParViewConfig::default().into(), ..Config::default() };
    for config in [Config::default(), hyparview] {
        for speed in [60_000, 1_000_000] {
            Sweep::new(0..1).once().run(|simulation| spread(simulation, config.clone(), speed));
        }
    }
}

/// No sender has a tree of its own yet, so the root of the shared tree would have to forward everything.
#[test]
#[ignore = "long tier"]
fn the_first_bursts_of_all_nodes_take_little_longer_than_their_uplinks_need() {
    const SENDERS: u64 = 5;
    const COUNT: u64 = 100;
    const SIZE: u64 = 20_000;
    const UPLINK: u64 = 5_000_000;
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, SENDERS as usize).await?;
        cluster.node(0).broadcast("default", "builds the shared tree").await?;
        pass(3 * SECOND).await;

        for node in cluster.nodes() {
            simulation.network().limit_uplink(node.id(), Some(UPLINK));
            let node = node.clone();
            tokio::spawn(async move {
                let payload = Bytes::from(vec![7; SIZE as usize]);
                for _ in 0..COUNT {
                    node.broadcast_bytes("default", Bytes::new(), payload.clone()).await.unwrap();
                }
            });
        }

        // The one extra broadcast is the one that built the tree.
        let expected = (SENDERS - 1) * (SENDERS * COUNT + 1);
        let received = || -> u64 {
            cluster.nodes().iter().map(|node| node.counters().protocol.broadcast.received).sum()
        };
        let began = simulation.elapsed();
        while received() < expected {
            pass(ms(10)).await;
        }
        let took = simulation.elapsed() - began;

        let ideal = ms((SENDERS - 1) * COUNT * SIZE * 1_000 / UPLINK);
        assert!(took < ideal * 3 / 2, "{took:?} instead of {ideal:?}");
        Ok(())
    });
}
