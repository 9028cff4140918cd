//! With the default settings, relayed messages cross a whole HyParView overlay without loss.

use std::sync::Arc;

use partisan_proto::config::HyParViewConfig;
use partisan_proto::{ChannelId, Config, Duration, Instant};
use partisan_sim::{World, WorldOptions, tier};

const DEADLINE: Duration = Duration::from_secs(10);

/// Each node joins the one before it. Joins are faster than the random walks that find more
/// neighbors, so the last nodes still form a line when the message is sent.
#[test]
fn a_relayed_message_crosses_a_cluster_that_has_just_formed() {
    let manager = HyParViewConfig::default().into();
    let config = Arc::new(Config { manager, ..Config::default() });
    for seed in tier::seeds(0..120) {
        let options = WorldOptions { seed, config: config.clone(), ..WorldOptions::default() };
        let mut world = World::new(options);
        world.add_nodes(10);
        for node in 1..10 {
            let ticket = world.sync_join(node, node - 1, DEADLINE);
            while world.reply(node, ticket).is_none() {
                assert!(world.advance(Instant::ZERO + DEADLINE), "seed {seed}: {node} never joins");
            }
        }

        world.relay(0, 9, ChannelId::DEFAULT, None, "to the far end");
        assert!(world.run_until(|world| world.deliveries(9).len() == 1, DEADLINE), "seed {seed}");
    }
}

/// Flooded requests and their replies overtake each other, and nodes learn routes from all of them.
#[test]
#[ignore = "long tier"]
fn one_node_queries_all_others_at_once_and_gets_every_reply() {
    let manager = HyParViewConfig::default().into();
    let config = Arc::new(Config { manager, ..Config::default() });
    let nodes = tier::pick(50, 100);
    for seed in 0..tier::pick(1, 5) {
        let options = WorldOptions { seed, config: config.clone(), ..WorldOptions::default() };
        let mut world = World::new(options);
        world.add_nodes(nodes);
        for node in 1..nodes {
            world.join(node, node / 2);
            world.run_for(Duration::from_millis(50));
        }
        world.run_for(6 * DEADLINE);

        for asker in 0..8 {
            assert_eq!(ask_all(&mut world, asker), nodes - 1, "seed {seed}, node {asker}");
        }
    }
}

/// Relays a request from `asker` to every other node, and a reply back. Returns the number of
/// replies that arrive within two seconds.
fn ask_all(world: &mut World, asker: usize) -> usize {
    let before: Vec<usize> = world.live().map(|node| world.deliveries(node).len()).collect();
    let mut pending: Vec<usize> = world.live().filter(|node| *node != asker).collect();
    for node in &pending {
        world.relay(asker, *node, ChannelId::DEFAULT, None, "question");
    }

    let end = world.now() + Duration::from_secs(2);
    while world.advance(end) {
        pending.retain(|&node| {
            let is_asked = world.deliveries(node).len() > before[node];
            if is_asked {
                world.relay(node, asker, ChannelId::DEFAULT, None, "answer");
            }
            !is_asked
        });
    }
    world.deliveries(asker).len() - before[asker]
}
