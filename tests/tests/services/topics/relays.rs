//! Publications to a subscriber that only relays can reach.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use partisan_proto::config::HyParViewConfig;
use partisan_proto::processes::topics::{TopicCall, TopicName, TopicReply, TopicServer};
use partisan_proto::{ChannelId, NodeId};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Node, Subscriber, TopicEvent};
use tokio::time::{Instant, timeout};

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

/// How many copies a publisher buffers for one node.
const BUFFER: usize = 256;

/// Publishes some numbers, directly or through the topic server as actors do.
async fn publish(node: &Node, numbers: Range<usize>, is_direct: bool) -> Outcome {
    let topic = node.topic::<usize>("news").await?;
    let server = node.server::<TopicServer>(TopicServer::on(node.id()));
    for number in numbers {
        if is_direct {
            topic.publish(&number).await?;
        } else {
            let call = TopicCall::publish(&TopicName::new("news")?, ChannelId::DEFAULT, &number)?;
            assert_eq!(server.call(&call).await?, TopicReply::Done);
        }
    }
    Ok(())
}

/// A cluster whose first node has been idle for a while, and a subscriber that it reaches by relay.
async fn start_idle(simulation: &Simulation) -> Outcome<(LocalCluster, Subscriber<usize>)> {
    let cluster = start(simulation).await?;
    cluster.node(0).topic::<usize>("news").await?;
    let subscriber = stranger(&cluster).topic("news").await?.subscribe().await?;
    pass(5 * SECOND).await;
    Ok((cluster, subscriber))
}

fn pause(simulation: &Simulation, node: NodeId, duration: Duration) {
    let network = simulation.network().clone();
    network.pause(node);
    tokio::spawn(async move {
        pass(duration).await;
        network.resume(node);
    });
}

/// Reads the numbers up to `end`, checks their order and the counts of losses, and returns how many
/// have arrived.
async fn count_received(subscriber: &mut Subscriber<usize>, end: usize) -> usize {
    let (mut next, mut received) = (0, 0);
    while next < end {
        match timeout(30 * SECOND, subscriber.recv()).await {
            Ok(Some(TopicEvent::Message(number))) => {
                assert_eq!(number, next);
                (next, received) = (next + 1, received + 1);
            }
            Ok(Some(TopicEvent::Missed(count))) => next += count as usize,
            Ok(Some(TopicEvent::Gap)) => {}
            other => panic!("{other:?} in place of {next}"),
        }
    }
    assert_eq!(next, end);
    received
}

/// Runs a test for both ways to publish.
fn sweep_both_ways(test: impl AsyncFn(Simulation, bool) -> Outcome + Copy + Sync) {
    for is_direct in [true, false] {
        let sweep = Sweep::new(0..tier::pick(1, 10)).once();
        sweep.run(async |simulation: Simulation| test(simulation, is_direct).await);
    }
}

#[test]
fn a_paused_subscriber_gets_a_whole_burst_and_delays_no_publisher() {
    sweep_both_ways(async |simulation, is_direct| {
        let (cluster, mut subscriber) = start_idle(&simulation).await?;
        pause(&simulation, subscriber.id().node, ms(2_500));

        let began = Instant::now();
        publish(cluster.node(0), 0..100, is_direct).await?;
        assert!(began.elapsed() < ms(400), "{:?}", began.elapsed());
        // By now, publishers would skip the node, and a watermark would be due.
        pass(2 * SECOND).await;
        publish(cluster.node(0), 100..200, is_direct).await?;

        assert_eq!(count_received(&mut subscriber, 200).await, 200);
        Ok(())
    });
}

#[test]
fn a_burst_of_ten_buffers_arrives_whole_unless_the_pause_is_long() {
    for (paused, expected) in
        [(ms(1), 10 * BUFFER), (ms(500), 10 * BUFFER), (ms(2_500), BUFFER + 4)]
    {
        sweep_both_ways(async |simulation, is_direct| {
            let (cluster, mut subscriber) = start_idle(&simulation).await?;
            pause(&simulation, subscriber.id().node, paused);

            let (published, received) = tokio::join!(
                publish(cluster.node(0), 0..10 * BUFFER, is_direct),
                count_received(&mut subscriber, 10 * BUFFER),
            );
            assert_eq!(received, expected, "after {paused:?}");
            published
        });
    }
}

#[test]
fn a_shutdown_or_a_leave_right_after_a_burst_loses_none_of_it() {
    for (paused, is_leave) in [(ms(1), false), (ms(600), false), (ms(600), true)] {
        sweep_both_ways(async |simulation, is_direct| {
            let (cluster, mut subscriber) = start_idle(&simulation).await?;
            pause(&simulation, subscriber.id().node, paused);

            publish(cluster.node(0), 0..BUFFER, is_direct).await?;
            if is_leave {
                cluster.node(0).leave().await?;
            } else {
                cluster.node(0).shutdown().await;
            }

            for number in 0..BUFFER {
                assert_eq!(subscriber.recv().await, Some(TopicEvent::Message(number)));
            }
            // Without the goodbye of a shutdown, there would be a gap.
            assert!(is_leave || timeout(10 * SECOND, subscriber.recv()).await.is_err());
            Ok(())
        });
    }
}

#[test]
fn a_shutdown_waits_briefly_for_a_dead_subscriber_and_drops_its_buffer() {
    sweep_both_ways(async |simulation, is_direct| {
        let (cluster, subscriber) = start_idle(&simulation).await?;
        simulation.network().kill(subscriber.id().node);
        let began = Instant::now();
        publish(cluster.node(0), 0..BUFFER, is_direct).await?;

        let bytes = count_bytes(simulation.network());
        cluster.node(0).shutdown().await;
        assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
        pass(SECOND / 2).await;
        // Each relayed copy has more than a hundred bytes, and a flood reaches every node.
        assert!(bytes.load(Relaxed) < 100 * BUFFER * NODES / 2, "{bytes:?}");
        Ok(())
    });
}

#[test]
fn later_publications_do_not_overtake_buffered_ones_on_a_slow_uplink() {
    Sweep::new(0..tier::pick(1, 10)).once().run(async |simulation: Simulation| -> Outcome {
        let (cluster, mut subscriber) = start_idle(&simulation).await?;
        simulation.network().limit_uplink(cluster.node(0).id(), Some(20_000));
        pause(&simulation, subscriber.id().node, ms(500));

        publish(cluster.node(0), 0..BUFFER + 20, true).await?;
        assert_eq!(count_received(&mut subscriber, BUFFER + 20).await, BUFFER + 20);
        Ok(())
    });
}
