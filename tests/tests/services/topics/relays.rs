//! Publications to a subscriber that only relays can reach.

use std::sync::atomic::Ordering::Relaxed;

use partisan_proto::config::HyParViewConfig;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Config, LocalCluster, Node, TopicEvent};
use tokio::time::Instant;

use crate::support::{Outcome, SECOND, count_bytes, join_as_tree, ms, pass, start_unjoined};

const NODES: usize = 12;
const PUBLICATION_BYTES: usize = 4_000;

async fn start(simulation: &Simulation) -> Outcome<LocalCluster> {
    _ = simulation.network().clone().latency(ms(5), ms(6));
    let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
    let cluster =
        start_unjoined(simulation, NODES, Config { manager, ..Config::default() }).await?;
    join_as_tree(&cluster, NODES, SECOND / 10).await?;
    pass(5 * SECOND).await;
    Ok(cluster)
}

/// A node to which the first one is not directly connected.
fn stranger(cluster: &LocalCluster) -> &Node {
    let mut others = cluster.nodes()[1..].iter();
    others.find(|node| !cluster.node(0).is_connected(node.id())).unwrap()
}

#[test]
fn only_a_few_publications_for_a_dead_subscriber_flood_the_overlay() {
    Sweep::new(0..tier::pick(1, 10)).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation).await?;
        let victim = stranger(&cluster);
        let topic = cluster.node(0).topic::<String>("news").await?;
        let _subscriber = victim.topic::<String>("news").await?.subscribe().await?;
        pass(5 * SECOND).await;

        simulation.network().kill(victim.id());
        let bytes = count_bytes(simulation.network());
        let began = Instant::now();
        for _ in 0..500 {
            topic.publish(&"x".repeat(PUBLICATION_BYTES)).await?;
            pass(ms(1)).await;
        }

        // A flood crosses each link in both directions at most.
        let flood = 3 * NODES * PUBLICATION_BYTES;
        assert!(bytes.load(Relaxed) < 5 * flood, "{bytes:?}");
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn each_burst_for_a_live_subscriber_waits_only_for_one_probe() {
    Sweep::new(0..tier::pick(1, 10)).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation).await?;
        let topic = cluster.node(0).topic::<usize>("news").await?;
        let mut subscriber = stranger(&cluster).topic::<usize>("news").await?.subscribe().await?;

        for _ in 0..3 {
            pass(ms(3_300)).await;
            let began = Instant::now();
            for number in 0..100 {
                topic.publish(&number).await?;
            }
            assert!(began.elapsed() < ms(150), "{:?}", began.elapsed());
            for number in 0..100 {
                assert_eq!(subscriber.recv().await, Some(TopicEvent::Message(number)));
            }
        }
        Ok(())
    });
}
