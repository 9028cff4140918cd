//! Sessions on demand under the tokio driver, whose sends and calls bypass the event loop.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use partisan_proto::CommandError;
use partisan_proto::config::{Config, ManagerConfig, StaticConfig};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::testing::LocalCluster;
use partisan_tokio::{
    CallOptions, Keyed, KeyedError, KeyedOptions, Node, NodeId, SendError, SendOptions, TopicEvent,
};

use crate::support::{Constant, Outcome, join_as_tree, partial_view, pass, start_unjoined};

const IDLE: Duration = Duration::from_millis(100);
const NODES: usize = 8;

async fn overlay(simulation: &Simulation, idle: Duration) -> Outcome<LocalCluster> {
    let cluster = start_unjoined(simulation, NODES, partial_view(idle)).await?;
    join_as_tree(&cluster, NODES, IDLE).await?;
    pass(Duration::from_secs(8)).await;
    Ok(cluster)
}

/// Returns two nodes that are not directly connected.
fn non_neighbors(cluster: &LocalCluster) -> (&Node, &Node) {
    let (one, others) = cluster.nodes().split_first().unwrap();
    (one, others.iter().find(|other| !one.is_connected(other.id())).unwrap())
}

#[test]
#[ignore = "long tier"]
fn messages_calls_and_signals_keep_their_order_when_idle_sessions_close() {
    let sweep = Sweep::new(tier::pick(0..1, 0..3));
    sweep.run(async |simulation: Simulation| -> Outcome {
        let cluster = overlay(&simulation, IDLE).await?;
        let (here, there) = non_neighbors(&cluster);
        let mut server = there.attach(SpawnOptions::default()).await?;
        let target = server.id();
        let plain = SendOptions::default();

        // The pauses grow by 1 ms from the idle timeout, so that sends race with the idle close.
        for number in 0..80u64 {
            let call = here.send_request::<_, u64>(target, &number, CallOptions::default()).await?;
            here.send_to(target, &number, &plain).await?;
            let Some(Input::Request(request)) = server.receive().await else { panic!("{number}") };
            request.reply(&number).await?;
            let Some(Input::Message(message)) = server.receive().await else { panic!("{number}") };
            assert_eq!((call.answer().await?, message.decode()?), (number, number));

            pass(IDLE + Duration::from_millis(number)).await;
            here.send_to(target, &number, &plain).await?;
            let Some(Input::Message(message)) = server.receive().await else { panic!("{number}") };
            assert_eq!(message.decode::<u64>()?, number);
            pass(IDLE + Duration::from_millis(number)).await;
        }

        // A monitor keeps the session open.
        let mut monitor = here.monitor(target).await?;
        assert!(tokio::time::timeout(50 * IDLE, monitor.down()).await.is_err());
        drop(server);
        assert!(monitor.down().await.reason.is_normal());

        let counters = here.counters().protocol.on_demand;
        assert!(counters.idle > 30 && counters.lost + counters.failed == 0, "{counters:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_send_to_an_unknown_node_fails_in_time_and_a_cast_is_counted() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let cluster = overlay(&simulation, IDLE).await?;
        let node = cluster.node(0);
        let nobody = NodeId::from_u64(7);

        let began = simulation.elapsed();
        let error = node.send(nobody, "lost", &SendOptions::default()).await.unwrap_err();
        assert!(matches!(error, SendError::Command(CommandError::Unreachable { .. })), "{error}");
        node.cast((nobody, "server".parse::<partisan_tokio::ProcessName>()?), "lost").await;
        assert!(simulation.elapsed() - began < Duration::from_millis(5_100));
        assert_eq!(node.counters().casts_lost, 1);
        Ok(())
    });
}

#[test]
fn an_address_lookup_does_not_wait_behind_payloads() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let manager = ManagerConfig::Static(StaticConfig::default());
        let cluster =
            start_unjoined(&simulation, 3, Config { manager, ..partial_view(IDLE) }).await?;
        let [here, between, there] = [0, 1, 2].map(|node| cluster.node(node));
        here.join(cluster.contact(1)).await?;
        there.join(cluster.contact(1)).await?;
        pass(Duration::from_secs(3)).await;
        let _between_inbox = between.inbox()?;
        let mut inbox = there.inbox()?;

        // The only path of the lookup is busy for three times `on_demand.timeout`.
        simulation.network().slow(here.id(), between.id(), Some(64_000));
        let plain = SendOptions::default();
        here.send_bytes(between.id(), vec![0; 1_000_000].into(), &plain).await?;
        here.send(there.id(), "hello", &plain).await?;
        let message = tokio::time::timeout(Duration::from_secs(2), inbox.recv()).await?;
        assert_eq!(message.unwrap().decode::<String>()?, "hello");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_publication_arrives_although_its_session_opens_slowly() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let latency = Duration::from_millis(75);
        _ = simulation.network().clone().latency(latency, latency);
        let cluster = overlay(&simulation, 10 * IDLE).await?;
        for node in cluster.nodes() {
            node.topic::<u8>("t").await?;
        }
        pass(Duration::from_secs(10)).await;
        let (here, there) = non_neighbors(&cluster);
        let mut subscriber = there.topic::<u8>("t").await?.subscribe().await?;

        for number in 0..3 {
            pass(Duration::from_secs(10)).await;
            here.topic::<u8>("t").await?.publish(&number).await?;
            assert_eq!(subscriber.recv().await, Some(TopicEvent::Message(number)));
        }
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn the_first_publication_of_a_node_reaches_non_neighbors() {
    Sweep::new(0..8).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = overlay(&simulation, IDLE).await?;
        let mut subscribers = Vec::new();
        for node in &cluster.nodes()[1..] {
            subscribers.push(node.topic::<u8>("t").await?.subscribe().await?);
        }
        pass(Duration::from_secs(5)).await;

        cluster.node(0).topic::<u8>("t").await?.publish(&7).await?;
        pass(Duration::from_secs(5)).await;

        for subscriber in &mut subscribers {
            let mut events = Vec::new();
            while let Ok(event) = tokio::time::timeout(IDLE, subscriber.recv()).await {
                events.extend(event);
            }
            assert!(events.contains(&TopicEvent::Message(7)), "{events:?}");
        }
        Ok(())
    });
}

/// Returns the host of each key, and checks that the callers agree on it.
async fn owners(callers: &[Keyed<Constant<NodeId>>]) -> Outcome<Vec<NodeId>> {
    let mut owners = Vec::new();
    for key in 0..40 {
        let owner = callers[0].call(&key.to_string(), &()).await?;
        assert_eq!(callers[key % callers.len()].call(&key.to_string(), &()).await?, owner);
        owners.push(owner);
    }
    Ok(owners)
}

#[test]
#[ignore = "long tier"]
fn a_graceful_shutdown_of_a_host_breaks_no_call_from_a_non_neighbor() {
    Sweep::new(tier::pick(4..5, 0..8)).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = overlay(&simulation, IDLE).await?;
        let (client, host) = non_neighbors(&cluster);
        let voters = LeaseOptions::new(&[client.name()]);
        let options = KeyedOptions::new("rooms")?;
        let _voter = client.leases(voters.clone()).await?;
        let id = host.id();
        Keyed::start(&host.leases(voters).await?, options.clone(), move |_| Constant(id)).await?;
        let rooms = Keyed::<Constant<NodeId>>::client(client, options).await?;
        pass(Duration::from_secs(20)).await;

        let call = async |pause| {
            pass(Duration::from_micros(pause)).await;
            loop {
                if let Err(error) = rooms.call("lobby", &()).await {
                    break error;
                }
            }
        };

        let stop = pass(10 * IDLE).then(|()| host.shutdown());
        let (errors, ()) = tokio::join!(join_all([0, 1_500, 3_000].map(call)), stop);
        assert!(!errors.contains(&KeyedError::NoConnection), "{errors:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn sessions_with_a_voter_never_count_against_the_session_limit() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let mut config = partial_view(IDLE);
        config.on_demand.max_sessions = 1;
        let cluster = start_unjoined(&simulation, NODES, config).await?;

        for node in cluster.nodes() {
            node.leases(LeaseOptions::new(&[cluster.node(0).name()])).await?;
        }
        for node in &cluster.nodes()[1..] {
            node.join(cluster.contact(0)).await?;
            pass(10 * IDLE).await;
        }
        pass(Duration::from_secs(10)).await;

        for here in cluster.nodes() {
            for there in cluster.nodes() {
                here.send(there.id(), &(), &SendOptions::default()).await?;
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn keyed_servers_spread_over_most_hosts_and_fail_over_after_a_crash() {
    Sweep::new(tier::pick(0..1, 0..3)).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = overlay(&simulation, 10 * IDLE).await?;
        let voters: Vec<_> = cluster.nodes()[..3].iter().map(Node::name).collect();
        let options = KeyedOptions::new("rooms")?.idle(Duration::from_secs(3_600));
        let mut callers = Vec::new();
        for node in &cluster.nodes()[..NODES - 1] {
            let leases = node.leases(LeaseOptions::new(&voters)).await?;
            let id = node.id();
            callers.push(Keyed::start(&leases, options.clone(), move |_| Constant(id)).await?);
        }
        pass(Duration::from_secs(20)).await;

        callers.insert(0, Keyed::client(cluster.node(NODES - 1), options).await?);
        let before = owners(&callers).await?;
        let has_keys = |node: &usize| before.contains(&cluster.node(*node).id());
        assert!((0..NODES).filter(has_keys).count() > NODES / 2);
        pass(Duration::from_secs(12)).await;
        assert_eq!(owners(&callers).await?, before, "no shard moves without a reason");

        // Crash a host that is no voter. The client is first in `callers`, which shifts the hosts.
        let dead = (3..NODES).find(has_keys).unwrap();
        simulation.network().crash(cluster.node(dead).id());
        cluster.kill(dead).await;
        callers.remove(dead + 1);
        pass(Duration::from_secs(20)).await;
        assert!(!owners(&callers).await?.contains(&cluster.node(dead).id()));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn hosts_of_keyed_servers_grow_no_broadcast_trees_of_their_own() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = overlay(&simulation, Duration::from_secs(60)).await?;
        let voters = LeaseOptions::new(&[cluster.node(0).name()]);
        for node in cluster.nodes() {
            let leases = node.leases(voters.clone()).await?;
            let id = node.id();
            Keyed::start(&leases, KeyedOptions::new("rooms")?, move |_| Constant(id)).await?;
        }

        let heartbeats = |node: &Node| node.counters().protocol.broadcast.heartbeats;
        pass(Duration::from_secs(15)).await;
        let before: u64 = cluster.nodes().iter().map(heartbeats).sum();
        pass(Duration::from_secs(16)).await;
        let sent = cluster.nodes().iter().map(heartbeats).sum::<u64>() - before;
        // The shared tree sends at most two heartbeats in this time, on three links per node.
        // The bound allows three heartbeats on each link.
        assert!(sent <= 3 * 3 * NODES as u64, "{sent} heartbeats");
        Ok(())
    });
}

/// Some node always lacks a neighbor here, so it keeps connecting to others that decline.
#[test]
#[ignore = "long tier"]
fn an_idle_cluster_with_topics_and_keys_rarely_has_a_session_on_demand() {
    Sweep::new(0..tier::pick(1, 3)).once().run(async |simulation: Simulation| -> Outcome {
        const IDLE_NODES: usize = 15;
        let idle = Duration::from_secs(60);
        let cluster = start_unjoined(&simulation, IDLE_NODES, partial_view(idle)).await?;
        join_as_tree(&cluster, IDLE_NODES, IDLE).await?;

        let mut handles = Vec::new();
        for node in cluster.nodes() {
            let subscriber = node.topic::<u8>("news").await?.subscribe().await?;
            handles.push((
                subscriber,
                Keyed::<Constant<u8>>::client(node, KeyedOptions::new("k")?).await?,
            ));
        }
        pass(3 * idle).await;

        let mut samples = Vec::new();
        for _ in 0..60 {
            pass(Duration::from_secs(1)).await;
            let mut sessions = 0;
            for node in cluster.nodes() {
                let metrics = node.metrics_text().await;
                let gauge =
                    metrics.lines().find(|it| it.starts_with("partisan_on_demand_sessions"));
                sessions +=
                    gauge.and_then(|it| it.rsplit(' ').next()).ok_or("no gauge")?.parse::<u32>()?;
            }
            samples.push(sessions);
        }

        // A sample may catch a session while it closes.
        assert!(samples.iter().filter(|sessions| **sessions > 0).count() <= 12, "{samples:?}");
        Ok(())
    });
}
