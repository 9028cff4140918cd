//! A batch of subscriptions reaches every live node promptly, although the round that carries it is
//! lost. A round that is only queued is not taken for lost.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::try_join_all;
use partisan_proto::processes::topics::NODE_PATIENCE;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{Node, Subscriber, TopicEvent};
use tokio::time::timeout;

use super::start_nodes;
use crate::support::managers::{Manager, SERVERS};
use crate::support::{Outcome, SECOND, count_bytes, id, ms, pass};

/// Their names make a large round.
const TOPICS: usize = 20;
const TOPIC_LEN: usize = 200;

fn topic_name(number: usize) -> String {
    format!("{number:.<TOPIC_LEN$}")
}

/// Starts a cluster in which every node uses topics. Returns the last node, and the others.
async fn start(
    simulation: &Simulation,
    manager: Manager,
    size: usize,
    latency: Duration,
) -> Outcome<(Node, Vec<Node>)> {
    _ = simulation.network().clone().latency(latency, latency * 9 / 8);
    let mut nodes = start_nodes(simulation, manager, size).await?;
    for node in &nodes {
        node.topic::<()>("unused").await?;
    }
    pass(2 * SECOND + 100 * latency).await;
    Ok((nodes.remove(size - 1), nodes))
}

async fn subscribe_to_all(node: &Node) -> Outcome<Vec<Subscriber<()>>> {
    let subscribe = async |number| node.topic(&topic_name(number)).await?.subscribe().await;
    Ok(try_join_all((0..TOPICS).map(subscribe)).await?)
}

/// Checks that a publication of each node to the last topic arrives.
async fn check_publications(publishers: &[Node], subscribers: &mut [Subscriber<()>]) -> Outcome {
    for node in publishers {
        node.topic::<()>(&topic_name(TOPICS - 1)).await?.publish(&()).await?;
        let event = timeout(5 * SECOND, subscribers[TOPICS - 1].recv()).await;
        assert_eq!(event, Ok(Some(TopicEvent::Message(()))), "from {}", node.id());
    }
    Ok(())
}

#[test]
fn a_subscription_covers_every_node_although_its_sessions_are_reset_meanwhile() {
    Sweep::new(0..tier::pick(1, 48)).once().run(async |simulation: Simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let latency = ms([10, 25, 70][seed % 3]);
        let manager = [Manager::Mesh, Manager::Static][seed / 12 % 2];
        let (node, others) = start(&simulation, manager, 4 + seed / 24, latency).await?;

        let reset = async {
            pass(latency * (1 + seed as u32 / 3 % 4) / 2).await;
            others.iter().for_each(|other| simulation.network().reset(node.id(), other.id()));
        };
        let (subscribers, ()) = tokio::join!(subscribe_to_all(&node), reset);
        check_publications(&others, &mut subscribers?).await
    });
}

#[test]
fn subscriptions_get_around_a_relay_that_hangs() {
    Sweep::new(0..tier::pick(1, 48)).once().run(async |simulation: Simulation| -> Outcome {
        let seed = simulation.seed() as usize;
        let latency = ms(4);
        let (node, mut others) = start(&simulation, Manager::Star, 7 + seed / 8, latency).await?;
        // Earlier publications leave paths that lead through either server.
        let mut earlier = Vec::new();
        if (seed / 4).is_multiple_of(2) {
            for other in &others {
                earlier.push(other.topic::<()>("earlier").await?.subscribe().await?);
            }
            node.topic::<()>("earlier").await?.publish(&()).await?;
            pass(SECOND).await;
        }

        // The first round has one topic, and the second has the rest. The server drops either one.
        let server = others.remove(1 - seed % 2);
        let crash = async {
            pass([3 * latency, Duration::ZERO][seed / 2 % 2]).await;
            simulation.network().crash(server.id());
        };
        let ((), subscribers) = tokio::join!(crash, subscribe_to_all(&node));
        let _subscribers = subscribers?;

        pass(NODE_PATIENCE).await;
        let counts = Vec::from_iter(others.iter().map(|other| other.topic_counts().topics));
        assert!(counts.iter().all(|count| *count >= TOPICS), "{counts:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_round_that_is_queued_behind_slow_servers_is_not_flooded() {
    Sweep::new(0..tier::pick(3, 12)).once().run(async |simulation: Simulation| -> Outcome {
        // One batch holds 100 of these topics, but not 160.
        let cases = [(100, SERVERS, 10), (160, SERVERS, 15), (160, 1, 10)];
        let (topics, slow_servers, seconds) = cases[simulation.seed() as usize % cases.len()];
        let size = 16;
        let (node, others) = start(&simulation, Manager::Star, size, ms(2)).await?;
        for server in 0..slow_servers {
            for other in (0..size).filter(|other| *other != server) {
                simulation.network().slow(id(server), id(other), Some(16_000));
                simulation.network().slow(id(other), id(server), Some(16_000));
            }
        }

        let bytes = count_bytes(simulation.network());
        let subscribe =
            async |number| node.topic::<()>(&topic_name(number)).await?.subscribe().await;
        let _subscribers = try_join_all((0..topics).map(subscribe)).await?;
        pass(seconds * SECOND).await;

        assert!(others.iter().all(|other| other.topic_counts().topics >= topics));
        let copies = bytes.load(Relaxed) / (topics * TOPIC_LEN);
        assert!(copies < 2 * size, "{copies} copies");
        Ok(())
    });
}
