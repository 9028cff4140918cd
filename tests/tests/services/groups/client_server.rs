//! In a client-server overlay, a client's cost of following a group does not grow with the number
//! of clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::{Process, SpawnOptions};
use partisan_tokio::testing::NetworkEvent;
use partisan_tokio::{Node, ProcessId, Settings};
use tokio::sync::watch;

use crate::support::{MINUTE, Outcome, SECOND, contact, name, pass};

const SERVERS: usize = 3;

/// Each node has one member in the group.
struct Star {
    nodes: Vec<Node>,
    members: Vec<Process>,
}

impl Star {
    async fn start(simulation: &Simulation, clients: usize) -> Outcome<Self> {
        let mut star = Self { nodes: Vec::new(), members: Vec::new() };
        for number in 0..SERVERS + clients {
            let tag = if number < SERVERS { "server" } else { "client" };
            let toml = format!(
                "name = '{}'\nlisten = ['0.0.0.0:9000']\ntags = ['{tag}']
                [config.manager.client-server]",
                name(number)
            );
            let node = Node::start(Settings::from_toml(&toml)?.driver(simulation.driver())).await?;
            if number > 0 {
                node.join(contact(if number < SERVERS { 0 } else { number % SERVERS })).await?;
            }
            let member = node.attach(SpawnOptions::default()).await?;
            node.group("users").await?.join(member.id()).await?;
            star.nodes.push(node);
            star.members.push(member);
            pass(SECOND / 5).await;
        }
        pass(3 * MINUTE).await;
        Ok(star)
    }

    fn clients(&self) -> &[Node] {
        &self.nodes[SERVERS..]
    }

    /// Follows the group on some nodes, which must know all its members.
    async fn follow(&self, nodes: &[&Node]) -> Outcome<Vec<watch::Receiver<Vec<ProcessId>>>> {
        let mut views = Vec::new();
        for node in nodes {
            views.push(node.group("users").await?.follow().await?);
        }
        pass(SECOND).await;
        for view in &mut views {
            assert_eq!(view.borrow_and_update().len(), self.members.len());
        }
        Ok(views)
    }
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 4)).once().deadline(30 * MINUTE)
}

#[test]
#[ignore = "long tier"]
fn the_traffic_of_an_idle_client_does_not_grow_with_the_number_of_clients() {
    let traffic = [5, tier::pick(15, 100)].map(|clients| {
        let bytes = Arc::new(AtomicUsize::new(0));
        Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
            let star = Star::start(&simulation, clients).await?;
            let metered: Vec<_> = star.clients()[..5].iter().collect();
            let views = star.follow(&metered).await?;

            let ids: Vec<_> = metered.iter().map(|node| node.id()).collect();
            let counted = bytes.clone();
            simulation.network().observe(move |_, event| {
                if let NetworkEvent::Sent { from, to, data, .. } = event
                    && (ids.contains(&from) || ids.contains(&to))
                {
                    counted.fetch_add(data.len(), Relaxed);
                }
            });

            pass(4 * MINUTE).await;
            assert!(views.iter().all(|view| !view.has_changed().unwrap()));
            Ok(())
        });
        bytes.load(Relaxed)
    });

    assert!(traffic[1] < traffic[0] + traffic[0] / 20, "{traffic:?}");
}

#[test]
#[ignore = "long tier"]
fn all_nodes_remove_the_group_members_of_a_crashed_client() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let star = Star::start(&simulation, 6).await?;
        let (victim, others) = star.nodes.split_last().unwrap();
        let views = star.follow(&others.iter().collect::<Vec<_>>()).await?;

        simulation.network().kill(victim.id());
        pass(4 * SECOND).await;
        assert!(views.iter().all(|view| view.borrow().len() == others.len()));
        Ok(())
    });
}

/// While isolated, the server declares all other nodes dead, with heartbeat counters that are newer
/// than those that the clients know.
#[test]
#[ignore = "long tier"]
fn a_server_that_returns_from_isolation_removes_no_member_on_a_client() {
    for absence in [40 * SECOND, 4 * MINUTE] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let star = Star::start(&simulation, 9).await?;
            let [returning, stays, _] = &star.nodes[..SERVERS] else { unreachable!() };

            for node in &star.nodes[1..] {
                simulation.network().cut(returning.id(), node.id());
            }
            pass(absence).await;

            // The server can learn of other nodes only from the clients, which need it as their
            // second server.
            simulation.network().heal();
            simulation.network().cut(returning.id(), stays.id());
            simulation.network().kill(star.nodes[2].id());

            let clients = || star.members[SERVERS..].iter().map(Process::id);
            for _ in 0..600 {
                for client in star.clients() {
                    let known = client.group("users").await?.processes().await?;
                    assert!(clients().all(|member| known.contains(&member)), "{}", client.name());
                }
                pass(SECOND / 10).await;
            }
            assert!(star.clients().iter().all(|client| client.is_connected(returning.id())));
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn clients_carry_the_heartbeats_between_servers_that_cannot_reach_each_other() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let star = Star::start(&simulation, 12).await?;
        for other in &star.nodes[1..SERVERS] {
            simulation.network().cut(star.nodes[0].id(), other.id());
        }
        pass(MINUTE).await;

        let views = star.follow(&star.nodes.iter().collect::<Vec<_>>()).await?;
        pass(10 * MINUTE).await;
        assert!(views.iter().all(|view| !view.has_changed().unwrap()));
        Ok(())
    });
}
