//! How long publishers wait for the buffered copies of many nodes, once those have been sent.

use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Node, Subscriber, Topic, TopicEvent};
use tokio::time::{Instant, timeout};

use super::start_nodes;
use crate::support::managers::{Manager, SERVERS};
use crate::support::{MINUTE, Outcome, SECOND, ms, pass};

/// How many bytes a burst has. Most of them are buffered.
const BURST_BYTES: usize = 240_000;
const LATENCY: Duration = Duration::from_millis(10);

/// A star in which one client publishes to the others.
struct Star {
    servers: Vec<Node>,
    publisher: Node,
    topic: Topic<String>,
    subscribers: Vec<Subscriber<String>>,
    /// Each subscribing node also has a second topic, which gets no burst.
    _other_subscribers: Vec<Subscriber<()>>,
}

impl Star {
    async fn start(simulation: &Simulation, subscribing_nodes: usize) -> Outcome<Self> {
        _ = simulation.network().clone().latency(LATENCY, LATENCY);
        let size = SERVERS + 1 + subscribing_nodes;
        let mut servers = start_nodes(simulation, Manager::Star, size).await?;
        let mut clients = servers.split_off(SERVERS);
        let publisher = clients.remove(0);
        let topic = publisher.topic("news").await?;
        let mut subscribers = Vec::new();
        let mut _other_subscribers = Vec::new();
        for client in &clients {
            _other_subscribers.push(client.topic("other").await?.subscribe().await?);
            subscribers.push(client.topic("news").await?.subscribe().await?);
        }
        pass(2 * SECOND).await;
        Ok(Self { servers, publisher, topic, subscribers, _other_subscribers })
    }

    /// Publishes a burst while the servers stall, so that it is buffered for every subscriber.
    async fn buffer_burst(&self, simulation: &Simulation, count: usize, bytes: usize) -> Outcome {
        self.servers.iter().for_each(|server| simulation.network().pause(server.id()));
        // The first four copies are relayed at once.
        for _ in 0..4 {
            self.topic.publish(&String::new()).await?;
        }
        for _ in 0..count {
            self.topic.publish(&"x".repeat(bytes / count)).await?;
        }
        self.servers.iter().for_each(|server| simulation.network().resume(server.id()));
        Ok(())
    }

    /// Publishes a few times to both topics, and returns the longest wait.
    async fn measure_longest_wait(&self) -> Outcome<Duration> {
        let other = self.publisher.topic("other").await?;
        let mut longest = Duration::ZERO;
        for _ in 0..3 {
            pass(10 * LATENCY).await;
            let began = Instant::now();
            self.topic.publish(&String::new()).await?;
            other.publish(&()).await?;
            longest = longest.max(began.elapsed());
        }
        Ok(longest)
    }

    /// Checks that each subscriber gets this many messages without a loss.
    async fn expect_messages(&mut self, count: usize) -> Outcome {
        for subscriber in &mut self.subscribers {
            for _ in 0..count {
                let event = timeout(MINUTE, subscriber.recv()).await?;
                assert!(matches!(event, Some(TopicEvent::Message(_))), "{event:?}");
            }
        }
        Ok(())
    }
}

#[test]
fn no_publisher_waits_for_the_confirmation_of_a_subscriber_that_has_unsubscribed() {
    Sweep::new(0..tier::pick(1, 24)).once().run(async |simulation: Simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let mut star = Star::start(&simulation, 2 + seed).await?;
        star.buffer_burst(&simulation, [10, 200, 1][seed % 3], BURST_BYTES).await?;

        // The news of it reaches the publisher before the copies are sent, or afterward.
        pass(LATENCY * (seed as u32 % 4)).await;
        star.subscribers.truncate(1 + seed / 2);
        let longest = star.measure_longest_wait().await?;
        assert!(longest < ms(300), "{longest:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn no_publication_overtakes_the_buffers_of_many_nodes_on_a_slow_uplink() {
    Sweep::new(0..tier::pick(4, 12)).once().run(async |simulation: Simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let count = [200, 10, 4][seed % 3];
        let mut star = Star::start(&simulation, 10 + seed).await?;
        simulation.network().limit_uplink(star.publisher.id(), Some(125_000));
        star.buffer_burst(&simulation, count, BURST_BYTES).await?;
        pass(SECOND / 2).await;
        star.topic.publish(&"last".into()).await?;
        star.expect_messages(4 + count + 1).await
    });
}

#[test]
#[ignore = "long tier"]
fn no_healthy_node_is_skipped_while_the_buffers_cross_a_slow_uplink() {
    const LATER_MESSAGES: usize = 40;
    for (nodes, count, bytes, uplink) in [
        // The copies for the other nodes fill the queue to the relay.
        (6, 1, BURST_BYTES, 125_000),
        // Each buffer is too small to be confirmed before its end.
        (20, 8, 8_000, 50_000),
        // The last copy takes longer than its own bytes would allow for.
        (8, 1, 120_000, 65_000),
    ] {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let mut star = Star::start(&simulation, nodes).await?;
            simulation.network().limit_uplink(star.publisher.id(), Some(uplink));
            star.buffer_burst(&simulation, count, bytes).await?;
            pass(SECOND / 2).await;
            for _ in 0..LATER_MESSAGES {
                star.topic.publish(&"last".into()).await?;
                pass(ms(50)).await;
            }
            star.expect_messages(4 + count + LATER_MESSAGES).await
        });
    }
}
