//! The settings that keep broadcasts and the clients of a star within their region.

use std::cmp::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use partisan_sim::services::Simulation;
use partisan_tokio::Node;
use partisan_tokio::messaging::Overflow;

use super::{LATENCY, Regions, sweep, timed};
use crate::support::{MINUTE, Outcome, SECOND, ms, pass};

/// Broadcasts, and returns how long the slowest of `receivers` has waited for it.
async fn broadcast(sender: &Node, receivers: &[Node], bytes: usize) -> Outcome<Duration> {
    let subscribe = |node: &Node| node.broadcasts("default", Overflow::Wait);
    let receivers = receivers.iter().filter(|node| node.id() != sender.id());
    let mut subscriptions = Result::<Vec<_>, _>::from_iter(receivers.map(subscribe))?;
    sender.broadcast("default", &"x".repeat(bytes)).await?;
    let (_, took) = timed(join_all(subscriptions.iter_mut().map(|it| it.recv()))).await;
    Ok(took)
}

#[test]
fn with_its_own_tree_a_rare_sender_reaches_its_region_directly() {
    for own_trees in ["repeating", "always"] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let settings = |_| format!("config.broadcast.own_trees = '{own_trees}'");
            let regions = Regions::start(&simulation, &[2, 2], LATENCY, settings).await?;
            let mut longest = Duration::ZERO;
            // The second message builds the sender's tree, and the third can use it.
            for number in 1..=3 {
                for region in regions.nodes.chunks(2) {
                    let took = broadcast(&region[0], region, 1).await?;
                    longest = longest.max(if number == 3 { took } else { Duration::ZERO });
                    pass(20 * SECOND).await;
                }
            }
            println!("own_trees = {own_trees}: the sender's region waits up to {longest:?}");
            assert_eq!(longest < ms(5), own_trees == "always");
            Ok(())
        });
    }
}

#[test]
#[ignore = "long tier"]
fn x_bot_sends_fewer_copies_of_a_broadcast_between_regions() {
    const COPIES_IN_A_MESH: usize = 11;
    for (manager, expected) in [("pluggable", Ordering::Equal), ("hyparview.xbot", Ordering::Less)]
    {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let copies = count_copies(&simulation, manager).await?;
            println!("{manager}: {copies} copies cross");
            assert_eq!(copies.cmp(&COPIES_IN_A_MESH), expected);
            Ok(())
        });
    }
}

/// How many copies of a frequent sender's broadcast travel between three regions of eight nodes.
async fn count_copies(simulation: &Simulation, manager: &str) -> Outcome<usize> {
    let size = 100_000;
    let settings = |_| format!("[config.manager.{manager}]");
    let regions = Regions::start(simulation, &[8, 8, 8], LATENCY, settings).await?;
    pass(3 * MINUTE).await;
    for _ in 0..5 {
        broadcast(&regions.nodes[0], &regions.nodes, 1).await?;
        pass(SECOND).await;
    }
    let bytes = regions.count_crossing_bytes();
    broadcast(&regions.nodes[0], &regions.nodes, size).await?;
    Ok(bytes.load(Relaxed) / size)
}

#[test]
#[ignore = "long tier"]
fn a_client_that_connects_to_all_servers_has_one_in_its_region() {
    for servers in [2, 3] {
        sweep().run(async |simulation: Simulation| -> Outcome {
            let settings = |number| {
                let role = if number % 5 == 0 { "server" } else { "client" };
                format!("tags = ['{role}']\nconfig.on_demand.enabled = true\nconfig.manager.client-server.servers = {servers}")
            };
            let regions = Regions::start(&simulation, &[5, 5, 5], LATENCY, settings).await?;
            // Clients rebalance about once a minute.
            pass(4 * MINUTE).await;
            let has_near_server = |client: &&Node| {
                let home = regions.region_of(client.id());
                client.neighbors().iter().any(|server| regions.region_of(server.node) == home)
            };
            let clients = regions.nodes.chunks(5).flat_map(|region| &region[1..]);
            let near = clients.filter(has_near_server).count();
            println!("servers = {servers}: {near} of 12 clients have a server in their region");
            assert_eq!(near == 12, servers == 3);
            Ok(())
        });
    }
}
