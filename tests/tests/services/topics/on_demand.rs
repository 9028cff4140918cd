//! Topics and sessions on demand without faults: at high latency, and at the session limit.

use std::collections::BTreeSet;
use std::iter;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use partisan_proto::ChannelId;
use partisan_proto::config::{ManagerConfig, StaticConfig};
use partisan_proto::processes::topics::{TopicCall, TopicName, TopicServer};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::settings::Config;
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{Node, NodeId, SendOptions, Subscriber, TopicEvent};
use tokio::task::unconstrained;

use crate::support::{MINUTE, Outcome, SECOND, join_as_tree, partial_view, pass, start_unjoined};

const LAN: Duration = Duration::from_millis(1);
const WAN: Duration = Duration::from_millis(150);
const NODES: usize = 12;

fn sweep() -> Sweep {
    Sweep::new(tier::pick(0..1, 0..2)).once()
}

/// A partial view with at most `max_sessions` sessions on demand, which never time out in a test.
fn bounded_view(max_sessions: usize) -> Config {
    let mut config = partial_view(10 * MINUTE);
    config.on_demand.max_sessions = max_sessions;
    config
}

/// Starts a cluster of `nodes` nodes, and one more node that does not join.
async fn start(
    simulation: &Simulation,
    nodes: usize,
    config: Config,
    latency: Duration,
) -> Outcome<LocalCluster> {
    _ = simulation.network().clone().latency(latency * 9 / 10, latency);
    let cluster = start_unjoined(simulation, nodes + 1, config).await?;
    join_as_tree(&cluster, nodes, SECOND / 10).await?;
    pass(15 * SECOND).await;
    Ok(cluster)
}

async fn subscribe(nodes: &[Node], topic: &str) -> Outcome<Vec<Subscriber<usize>>> {
    let subscribe = async |node: &Node| node.topic(topic).await?.subscribe().await;
    Ok(try_join_all(nodes.iter().map(subscribe)).await?)
}

async fn publish(node: &Node, topic: &str, count: usize) -> Outcome {
    let topic = node.topic(topic).await?;
    for number in 0..count {
        topic.publish(&number).await?;
        pass(SECOND / 10).await;
    }
    Ok(())
}

/// Checks that each subscriber gets `count` messages in order, and no other event.
async fn assert_received(subscribers: &mut [Subscriber<usize>], count: usize) {
    pass(10 * SECOND).await;
    for subscriber in subscribers {
        let events: Vec<_> =
            iter::from_fn(|| unconstrained(subscriber.recv()).now_or_never()?).collect();
        assert_eq!(events, Vec::from_iter((0..count).map(TopicEvent::Message)));
    }
}

fn sessions_on_demand(node: &Node) -> BTreeSet<NodeId> {
    node.connections().iter().map(|it| it.peer).filter(|peer| !node.is_connected(*peer)).collect()
}

async fn send_to_all(from: &Node, nodes: &[Node]) -> Outcome {
    for to in nodes {
        from.send(to.id(), &(), &SendOptions::default()).await?;
        pass(SECOND / 10).await;
    }
    Ok(())
}

#[test]
#[ignore = "long tier"]
fn a_publisher_without_sessions_loses_nothing_at_high_latency() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation, NODES, bounded_view(NODES), WAN).await?;
        let mut subscribers = subscribe(&cluster.nodes()[..NODES], "news").await?;
        publish(cluster.node(5), "news", 30).await?;
        assert_received(&mut subscribers, 30).await;
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_subscription_at_high_latency_gets_no_gap() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation, NODES, bounded_view(NODES), WAN).await?;
        let nodes = &cluster.nodes()[..NODES];
        try_join_all(nodes.iter().map(|node| publish(node, "news", 1))).await?;
        pass(10 * SECOND).await;
        let mut subscribers = subscribe(&nodes[..3], "news").await?;
        publish(&nodes[NODES - 1], "news", 1).await?;
        assert_received(&mut subscribers, 1).await;
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_job_that_has_just_become_ready_reaches_all_subscribers() {
    for config in [Config::default(), bounded_view(NODES)] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let cluster = start(&simulation, 7, config.clone(), WAN).await?;
            // The job's contact runs no topic server, so it cannot name the subscribers.
            let mut subscribers = subscribe(&cluster.nodes()[1..7], "news").await?;

            let job = cluster.node(7);
            job.discover(vec![cluster.contact(0)]).detach();
            while job.ready().await.is_err() {
                pass(10 * LAN).await;
            }
            job.topic::<usize>("news").await?.publish(&0).await?;
            job.retire().await?;

            assert_received(&mut subscribers, 1).await;
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn only_sessions_with_voters_are_exempt_from_the_session_limit() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation, NODES, bounded_view(2), LAN).await?;
        let nodes = &cluster.nodes()[..NODES];
        for node in nodes {
            node.leases(LeaseOptions::new(&[nodes[0].name()])).await?;
        }

        send_to_all(&nodes[5], nodes).await?;
        let mut sessions = sessions_on_demand(&nodes[5]);
        sessions.remove(&nodes[0].id());
        assert_eq!(sessions.len(), 2);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_publisher_near_the_session_limit_relays_and_leaves_sessions_for_other_senders() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation, NODES, bounded_view(4), LAN).await?;
        let nodes = &cluster.nodes()[..NODES];
        let mut subscribers = subscribe(nodes, "news").await?;

        publish(&nodes[5], "news", 60).await?;
        assert_received(&mut subscribers, 60).await;
        // Publications may open three quarters of the four sessions.
        assert_eq!(nodes[5].counters().protocol.on_demand.opened, 3);

        tokio::try_join!(publish(&nodes[5], "news", 20), send_to_all(&nodes[5], nodes))?;
        assert_received(&mut subscribers, 20).await;
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_publisher_that_uses_the_topic_server_also_relays_near_the_session_limit() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation, NODES, bounded_view(4), LAN).await?;
        let nodes = &cluster.nodes()[..NODES];
        let mut subscribers = subscribe(nodes, "news").await?;

        let server = nodes[5].server::<TopicServer>(TopicServer::on(nodes[5].id()));
        let topic = TopicName::new("news")?;
        for number in 0..20_usize {
            server.call(&TopicCall::publish(&topic, ChannelId::DEFAULT, &number)?).await?;
            pass(SECOND / 10).await;
        }

        assert_received(&mut subscribers, 20).await;
        // Publications may open three quarters of the four sessions.
        assert_eq!(nodes[5].counters().protocol.on_demand.opened, 3);
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_subscriber_at_the_session_limit_evicts_no_session_for_a_publisher() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let cluster = start(&simulation, NODES, bounded_view(4), LAN).await?;
        let nodes = &cluster.nodes()[..NODES];
        let mut subscribers = subscribe(&nodes[5..6], "news").await?;

        for (number, node) in nodes.iter().enumerate() {
            node.topic("news").await?.publish(&number).await?;
            pass(SECOND / 2).await;
        }

        assert_received(&mut subscribers, NODES).await;
        // Publishers may open three quarters of the subscriber's four sessions.
        assert_eq!(nodes[5].counters().protocol.on_demand.opened, 3);
        Ok(())
    });
}

/// A static ring of six nodes, in which node 0 must relay its publications to node 3.
async fn ring(simulation: &Simulation) -> Outcome<LocalCluster> {
    _ = simulation.network().clone().latency(WAN * 9 / 10, WAN);
    let mut config = bounded_view(1);
    config.manager = ManagerConfig::Static(StaticConfig::default());
    let cluster = start_unjoined(simulation, 6, config).await?;
    for node in 0..6 {
        cluster.node(node).join(cluster.contact((node + 1) % 6)).await?;
        cluster.node(node).join(cluster.contact((node + 5) % 6)).await?;
    }
    pass(15 * SECOND).await;
    Ok(cluster)
}

#[test]
#[ignore = "long tier"]
fn no_publication_is_lost_when_its_first_relay_shuts_down() {
    // The path may lead either way around the ring.
    for relay in [1, 5] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let cluster = ring(&simulation).await?;
            let mut subscribers = subscribe(&cluster.nodes()[3..4], "news").await?;

            let stop = pass(6 * SECOND).then(|()| cluster.node(relay).shutdown());
            tokio::join!(publish(cluster.node(0), "news", 80), stop).0?;

            assert_received(&mut subscribers, 80).await;
            assert!(cluster.node(3).counters().protocol.relay.delivered >= 80);
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_new_subscriber_gets_no_gap_for_a_publisher_that_has_left_before() {
    for config in [Config::default(), bounded_view(NODES)] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let cluster = start(&simulation, 7, config.clone(), LAN).await?;
            let _earlier = subscribe(&cluster.nodes()[..6], "news").await?;
            publish(cluster.node(6), "news", 1).await?;
            cluster.node(6).retire().await?;
            pass(5 * SECOND).await;

            cluster.node(7).sync_join(cluster.contact(0), MINUTE).await?;
            let mut subscribers = subscribe(&cluster.nodes()[7..], "news").await?;
            pass(MINUTE / 2).await;
            assert_received(&mut subscribers, 0).await;
            Ok(())
        });
    }
}

#[test]
fn an_idle_session_is_pinged_rarely_until_monitors_need_it() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        // This overlay does not change, so its own pings are constant.
        let config = Config {
            manager: ManagerConfig::Static(StaticConfig::default()),
            ..bounded_view(NODES)
        };
        let cluster = start(&simulation, 8, config, LAN).await?;
        let nodes = &cluster.nodes()[..8];
        let pings_in_a_minute = async || {
            let pings = || nodes.iter().map(|it| it.counters().protocol.pings).sum::<u64>();
            let before = pings();
            pass(MINUTE).await;
            pings() - before
        };

        let overlay = pings_in_a_minute().await;
        try_join_all(nodes.iter().map(|node| send_to_all(node, nodes))).await?;
        pass(5 * SECOND).await;
        let sessions = nodes.iter().flat_map(sessions_on_demand).count() as u64 / 2;
        let per_session = (pings_in_a_minute().await - overlay) / sessions;
        assert!(per_session <= 6, "{per_session} pings on two connections");

        let peer = nodes[1..].iter().find(|it| !nodes[0].is_connected(it.id())).unwrap();
        let process = peer.attach(SpawnOptions::default()).await?;
        simulation.network().cut(nodes[0].id(), peer.id());
        let mut monitor = nodes[0].monitor(process.id()).await?;
        tokio::time::timeout(9 * SECOND, monitor.down()).await?;
        Ok(())
    });
}
