//! Keyed servers and groups share one directory of live nodes, even under a partial view.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use partisan_proto::config::{ManagerConfig, StaticConfig};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::leases::LeaseOptions;
use partisan_tokio::membership::View;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::settings::Config;
use partisan_tokio::{Keyed, KeyedOptions, Node, NodeId, Settings};

use crate::support::{Constant, MINUTE, Outcome, SECOND, contact, name, pass, start_unjoined};

const ROUND_TRIP: Duration = Duration::from_millis(300);
const MESH: &str = "";
const HYPARVIEW: &str = "config.manager.hyparview.active_size = 4
    config.on_demand = { enabled = true, idle = '2s' }";
const KEYS: usize = 40;

/// Replies with the ID of its host.
type Room = Constant<NodeId>;

async fn start_alone(simulation: &Simulation, overlay: &str, number: usize) -> Outcome<Node> {
    let toml = format!("name = '{}'\nlisten = ['0.0.0.0:9000']\n{overlay}", name(number));
    Ok(Node::start(Settings::from_toml(&toml)?.driver(simulation.driver())).await?)
}

/// Starts a node, which joins node 0.
async fn start(simulation: &Simulation, overlay: &str, number: usize) -> Outcome<Node> {
    let node = start_alone(simulation, overlay, number).await?;
    if number > 0 {
        node.join(contact(0)).await?;
    }
    Ok(node)
}

async fn start_all(simulation: &Simulation, overlay: &str, count: usize) -> Outcome<Vec<Node>> {
    let mut nodes = Vec::new();
    for number in 0..count {
        nodes.push(start(simulation, overlay, number).await?);
        pass(SECOND / 5).await;
    }
    pass(2 * SECOND).await;
    Ok(nodes)
}

/// Hosts rooms, with node 0 as the only voter.
async fn host(node: &Node) -> Outcome<Keyed<Room>> {
    let leases = node.leases(LeaseOptions::new(&[name(0)]).length(6 * SECOND)).await?;
    let id = node.id();
    Ok(Keyed::start(&leases, KeyedOptions::new("rooms")?.idle(60 * MINUTE), move |_| Constant(id))
        .await?)
}

async fn host_all(nodes: &[Node]) -> Outcome<Vec<Keyed<Room>>> {
    let hosts = try_join_all(nodes.iter().map(host)).await?;
    pass(9 * SECOND).await;
    Ok(hosts)
}

/// Returns the host of each key. Fails unless each key replies within `timeout`.
async fn locate(rooms: &Keyed<Room>, timeout: Duration) -> Outcome<Vec<NodeId>> {
    let call = async |key: usize| rooms.call_with(&key.to_string(), &(), timeout).await;
    Ok(try_join_all((0..KEYS).map(call)).await?)
}

/// Adds one member with a value on each node.
async fn join_users(nodes: &[Node]) -> Outcome<Vec<Process>> {
    let mut members = Vec::new();
    for node in nodes {
        let member = node.attach(SpawnOptions::default()).await?;
        node.group("users").await?.join_with(member.id(), &node.id()).await?;
        members.push(member);
        pass(SECOND / 5).await;
    }
    Ok(members)
}

#[test]
#[ignore = "long tier"]
fn calls_do_not_wait_for_a_host_that_stopped_or_crashed() {
    Sweep::new(tier::pick(0..1, 0..2)).once().run(async |simulation: Simulation| -> Outcome {
        let nodes = start_all(&simulation, HYPARVIEW, 10).await?;
        let hosts = host_all(&nodes).await?;
        // The last three nodes are the victims.
        let callers = &hosts[..nodes.len() - 3];
        let locate_all =
            async || try_join_all(callers.iter().map(|rooms| locate(rooms, SECOND))).await;

        for (step, victim) in nodes.iter().rev().take(3).enumerate() {
            assert!(locate_all().await?[0].contains(&victim.id()));
            // Let the idle sessions close. The callers keep their cached routes.
            pass(5 * SECOND).await;
            match step {
                0 => victim.shutdown().await,
                1 => simulation.network().kill(victim.id()),
                _ => simulation.network().crash(victim.id()),
            }
            pass([1, 7, 12][step] * SECOND).await;
        }
        locate_all().await.map(drop)
    });
}

#[test]
#[ignore = "long tier"]
fn a_call_that_dials_a_crashed_host_fails_over() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        // The session timeout is far longer than the 14 s that the calls get below.
        let overlay = HYPARVIEW.replace("idle", "timeout = '60s', idle");
        let nodes = start_all(&simulation, &overlay, 10).await?;
        let hosts = host_all(&nodes).await?;
        let before = locate(&hosts[1], SECOND).await?;
        pass(5 * SECOND).await;

        let is_indirect =
            |node: &&Node| !nodes[1].is_connected(node.id()) && before.contains(&node.id());
        simulation.network().crash(nodes[2..].iter().find(is_indirect).unwrap().id());
        locate(&hosts[1], 14 * SECOND).await.map(drop)
    });
}

#[test]
#[ignore = "long tier"]
fn a_client_with_cut_links_causes_no_rebalancing() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let nodes = start_all(&simulation, HYPARVIEW, 10).await?;
        let (outsider, others) = nodes.split_last().unwrap();
        let client = Keyed::client(outsider, KeyedOptions::new("rooms")?).await?;
        let hosts = host_all(others).await?;
        let before = locate(&client, SECOND).await?;

        // Cut the client off from one host that is its neighbor, and from one that is not.
        for is_neighbor in [false, true] {
            let host = before.iter().find(|host| outsider.is_connected(**host) == is_neighbor);
            simulation.network().cut(outsider.id(), *host.unwrap());
        }

        for round in 0..10 {
            let (located, ()) = tokio::join!(locate(&client, 2 * SECOND), pass(3 * SECOND));
            // The calls take detours once the client has detected the cuts.
            assert!(round < 5 || located? == before);
            assert_eq!(locate(&hosts[0], SECOND).await?, before);
        }
        assert!(hosts.iter().all(|rooms| rooms.counts().moves() == 0));
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn clients_that_were_partitioned_together_cause_no_rebalancing_when_they_return() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let mut nodes = start_all(&simulation, HYPARVIEW, tier::pick(10, 20)).await?;
        let first = nodes.pop().unwrap();
        let neighbor = nodes.iter().rposition(|node| node.is_connected(first.id()));
        let second = nodes.remove(neighbor.unwrap());
        let client = Keyed::client(&first, KeyedOptions::new("rooms")?).await?;
        second.group("users").await?;
        let hosts = host_all(&nodes).await?;
        let before = locate(&client, SECOND).await?;
        pass(5 * SECOND).await;

        let links =
            nodes.iter().flat_map(|node| [(node.id(), first.id()), (node.id(), second.id())]);
        links.for_each(|(one, other)| simulation.network().cut(one, other));
        let (located, ()) = tokio::join!(locate(&client, 12 * SECOND), pass(13 * SECOND));
        assert!(located.is_err());

        simulation.network().heal();
        pass(25 * SECOND).await;
        assert_eq!(locate(&client, 5 * SECOND).await?, before);
        assert!(hosts.iter().all(|rooms| rooms.counts().moves() == 0));
        Ok(())
    });
}

#[test]
fn group_members_do_not_expire_across_a_node_without_a_group_server() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let config =
            Config { manager: ManagerConfig::Static(StaticConfig::default()), ..Config::default() };
        let line = start_unjoined(&simulation, 5, config).await?;
        for number in 1..5 {
            line.node(number).join(line.contact(number - 1)).await?;
            line.node(number - 1).join(line.contact(number)).await?;
        }
        pass(2 * SECOND).await;

        // Node 2, in the middle of the line, never uses groups.
        let pairs = [0, 1, 3, 4].map(|number| line.node(number).clone());
        let _members = join_users(&pairs).await?;
        pass(4 * MINUTE).await;

        for node in &pairs {
            assert_eq!(node.group("users").await?.count().await?, 4);
        }
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn a_host_that_is_not_ready_takes_shards_only_if_no_host_is_ready() {
    for overlay in [MESH, HYPARVIEW] {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let nodes = start_all(&simulation, overlay, 3).await?;
            let mut guards: Vec<_> = nodes.iter().map(Node::delay_ready).collect();
            let hosts = host_all(&nodes).await?;
            let count_hosts = async || -> Outcome<usize> {
                pass(2 * SECOND).await;
                Ok(BTreeSet::from_iter(locate(&hosts[0], SECOND).await?).len())
            };

            assert_eq!(count_hosts().await?, 3, "a cold start uses all hosts");
            guards.pop();
            assert_eq!(count_hosts().await?, 3, "the first ready host does not take everything");

            let late = start(&simulation, overlay, 3).await?;
            let starting = late.delay_ready();
            host(&late).await?;
            assert_eq!(count_hosts().await?, 3);
            drop(starting);
            assert_eq!(count_hosts().await?, 4);
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn a_host_in_a_crash_loop_takes_no_shards_until_it_is_stable() {
    for (overlay, size) in [(MESH, 3), (HYPARVIEW, 8)] {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let nodes = start_all(&simulation, overlay, size).await?;
            let hosts = host_all(&nodes).await?;

            let mut has_keys = Vec::new();
            // How long each incarnation lives. After two early crashes, only the long one gets
            // keys.
            for seconds in [2, 2, 2, 2, 32] {
                let node = start(&simulation, overlay, size).await?;
                host(&node).await?;
                pass(seconds * SECOND).await;
                has_keys.push(locate(&hosts[0], 10 * SECOND).await?.contains(&node.id()));
                simulation.network().kill(node.id());
                pass(SECOND).await;
            }

            assert_eq!(has_keys, [true, true, false, false, true]);
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn nodes_that_die_together_leave_their_groups_within_seconds() {
    Sweep::new(tier::pick(0..1, 0..4)).once().run(async |simulation: Simulation| -> Outcome {
        let overlay = "[config.manager.hyparview]";
        let nodes = start_all(&simulation, overlay, tier::pick(20, 40)).await?;
        let _members = join_users(&nodes).await?;
        pass(25 * SECOND).await;

        let (alive, dead) = nodes.split_at(nodes.len() * 4 / 5);
        dead.iter().for_each(|node| simulation.network().kill(node.id()));
        // The second check catches a dead node that stale gossip has revived.
        for seconds in [5, 20] {
            pass(seconds * SECOND).await;
            for node in alive {
                assert_eq!(node.group("users").await?.count().await?, alive.len());
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "long tier"]
fn the_first_read_of_presence_is_complete() {
    for (overlay, millis) in [(MESH, 1), (HYPARVIEW, 1), (HYPARVIEW, 100)] {
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let latency = Duration::from_millis(millis);
            _ = simulation.network().clone().latency(latency, latency);
            let nodes = start_all(&simulation, overlay, 10).await?;
            let _members = join_users(&nodes[..7]).await?;
            pass(5 * SECOND).await;

            // The last three nodes have not used groups before.
            let read = async |node: &Node| node.group("users").await?.values::<NodeId>().await;
            for values in join_all(nodes[7..].iter().map(read)).await {
                assert_eq!(values?.len(), 7);
            }
            Ok(())
        });
    }
}

#[test]
fn a_group_read_right_after_the_first_session_opens_is_complete() {
    Sweep::new(0..8).once().run(async |simulation: Simulation| -> Outcome {
        let nodes = start_all(&simulation, MESH, 1).await?;
        let _members = join_users(&nodes).await?;
        let node = start_alone(&simulation, MESH, 1).await?;
        let users = node.group("users").await?;
        assert_eq!(users.count().await?, 0);

        node.discover(vec![contact(0)]).detach();
        let read = tokio::spawn(async move {
            let has_peer = |view: &View| view.routes().peers().next().is_some();
            node.wait_until(MINUTE, has_peer).await.unwrap();
            users.count().await
        });
        assert_eq!(read.await??, 1);
        Ok(())
    });
}

/// Starts a cluster with 150 ms of latency, in which only node 0 has a session with the others.
async fn start_slow_star(simulation: &Simulation, clients: usize) -> Outcome<Vec<Node>> {
    _ = simulation.network().clone().latency(ROUND_TRIP / 2, ROUND_TRIP / 2);
    let mut nodes = Vec::new();
    for number in 0..=clients {
        let tag = if number == 0 { "server" } else { "client" };
        let overlay = format!(
            "tags = ['{tag}']
            config.manager.client-server = {{}}
            config.on_demand = {{ enabled = true, max_sessions = 2 }}"
        );
        nodes.push(start(simulation, &overlay, number).await?);
    }
    Ok(nodes)
}

/// Each seed shuts the host down one round trip later.
#[test]
#[ignore = "long tier"]
fn a_first_call_over_a_slow_link_survives_the_shutdown_of_its_host() {
    Sweep::new(tier::pick(6..8, 0..12)).once().run(async |simulation: Simulation| -> Outcome {
        let nodes = start_slow_star(&simulation, 3).await?;
        // Using topics makes the nodes gossip their addresses, which saves two round trips of
        // lookup.
        try_join_all(nodes.iter().map(|node| node.topic::<()>("news"))).await?;
        let _voter = nodes[0].leases(LeaseOptions::new(&[name(0)]).length(6 * SECOND)).await?;
        let client = Keyed::<Room>::client(&nodes[3], KeyedOptions::new("rooms")?).await?;
        let hosts = host_all(&nodes[1..3]).await?;
        let first = hosts[0].call("a", &()).await?;

        let shut_down = async {
            pass(ROUND_TRIP * simulation.seed() as u32).await;
            nodes.iter().find(|node| node.id() == first).unwrap().shutdown().await;
        };
        tokio::join!(client.call("a", &()), shut_down).0?;
        Ok(())
    });
}

#[test]
fn a_node_at_its_session_limit_evicts_a_session_instead_of_refusing_a_caller() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let nodes = start_slow_star(&simulation, 5).await?;
        let callee = &nodes[1];
        callee.register_function("ping", async |()| Ok::<_, ()>(()))?;
        pass(5 * SECOND).await;

        // The limit is two sessions, so the second pair of callers displaces the first.
        for callers in nodes[2..].chunks(2) {
            let ping = async |caller: &Node| caller.rpc(callee.id(), "ping", &(), 5 * SECOND).await;
            let _: Vec<()> = try_join_all(callers.iter().map(ping)).await?;
            assert_eq!(callee.view().routes().on_demand().count(), 2);
        }
        assert_eq!(callee.counters().protocol.on_demand.refused, 0);
        Ok(())
    });
}

#[test]
fn nodes_at_their_session_limit_that_dial_each_other_in_a_ring_do_not_deadlock() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let nodes = start_slow_star(&simulation, 5).await?;
        _ = simulation.network().clone().latency(ROUND_TRIP / 6, ROUND_TRIP / 6);
        let ring = &nodes[1..];
        for node in ring {
            node.register_function("ping", async |()| Ok::<_, ()>(()))?;
        }
        pass(5 * SECOND).await;

        // Each node dials the next two, which takes both of its sessions.
        let pairs = (0..ring.len()).flat_map(|from| [(from, from + 1), (from, from + 2)]);
        let ping = async |(from, to): (usize, usize)| {
            ring[from].rpc(ring[to % ring.len()].id(), "ping", &(), 5 * SECOND).await
        };
        let _: Vec<()> = try_join_all(pairs.map(ping)).await?;
        Ok(())
    });
}
