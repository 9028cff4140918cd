//! HyParView quickly forms a single overlay after many nodes join or restart at the same time.

use std::collections::BTreeSet;
use std::sync::Arc;

use partisan_proto::config::{HyParViewConfig, ManagerConfig, XBotConfig};
use partisan_proto::{Config, Duration};
use partisan_sim::run::fault::Fault;
use partisan_sim::{Latency, NetworkOptions, Restart, World, WorldOptions, tier};

/// A world whose nodes run HyParView, with X-BOT for odd seeds.
fn world(seed: u64, latency: Latency) -> World {
    let xbot = (seed % 2 == 1).then(XBotConfig::default);
    let manager = ManagerConfig::from(HyParViewConfig { xbot, ..HyParViewConfig::default() });
    let config = Arc::new(Config { manager, ..Config::default() });
    let network = NetworkOptions { latency, ..NetworkOptions::default() };
    World::new(WorldOptions { seed, config, network, record: false, ..WorldOptions::default() })
}

fn neighbors(world: &World, node: usize) -> usize {
    world.hosts()[node].node().map_or(0, |node| node.neighbors().iter().count())
}

/// The nodes that broadcasts from this node reach.
fn reached(world: &World, from: usize) -> BTreeSet<usize> {
    let mut found = BTreeSet::from([from]);
    let mut open = vec![from];
    while let Some(node) = open.pop() {
        let Some(node) = world.hosts()[node].node() else { continue };
        for neighbor in node.neighbors().iter() {
            let number = world.number(neighbor.node).expect("a node of this world");
            if found.insert(number) {
                open.push(number);
            }
        }
    }
    found
}

/// Whether the overlay connects all live nodes.
fn is_connected_overlay(world: &World) -> bool {
    let live: BTreeSet<usize> = world.live().collect();
    live.first().is_some_and(|first| reached(world, *first) == live)
}

/// All nodes join one contact at the same time. Returns the seconds until each node has a neighbor,
/// until the overlay is connected, until each node has three neighbors, and until the active views
/// are 90 % full.
fn flash_crowd_times(seed: u64, count: usize, latency: Latency) -> [f64; 4] {
    let mut world = world(seed, latency);
    world.add_nodes(count);
    (1..count).for_each(|node| _ = world.join(node, 0));

    let mut times = [f64::INFINITY; 4];
    for step in 1..100 {
        world.run_for(Duration::from_millis(100));
        let degrees: Vec<usize> = (0..count).map(|node| neighbors(&world, node)).collect();
        let min_degree = degrees.iter().copied().min().unwrap_or(0);
        let total_degree = degrees.iter().sum::<usize>();
        let milestones = [
            min_degree > 0,
            is_connected_overlay(&world),
            min_degree >= 3,
            // A full active view has five neighbors.
            total_degree * 10 >= count * 5 * 9,
        ];
        for (time, holds) in times.iter_mut().zip(milestones) {
            *time = if holds { time.min(f64::from(step) / 10.0) } else { *time };
        }
        if times.iter().all(|time| time.is_finite()) {
            break;
        }
    }
    times
}

#[test]
#[ignore = "long tier"]
fn nodes_that_join_at_once_have_neighbors_within_two_seconds() {
    for latency in [Latency::LAN, Latency::Uniform(1_000_000, 20_000_000)] {
        for (count, seeds) in [(10, 10), (100, 2)] {
            for seed in 0..seeds {
                let times = flash_crowd_times(seed, count, latency.clone());
                let soon = times.iter().all(|time| *time <= 2.0);
                assert!(soon, "{latency:?}, {count} nodes, seed {seed}: {times:?}");
            }
        }
    }
}

#[test]
fn nodes_that_return_at_each_others_addresses_form_one_overlay() {
    for seed in tier::seeds(0..20) {
        for count in 3..6 {
            let mut world = world(seed, Latency::LAN);
            world.add_nodes(count);
            (1..count).for_each(|node| _ = world.join(node, 0));
            world.run_for(Duration::from_secs(60));

            let away = Duration::from_secs(1);
            Fault::SwapAddresses { nodes: (0..count).collect(), away }.strike(&mut world);
            world.run_for(2 * away);

            assert_eq!(world.live().count(), count);
            assert!(
                world.run_until(is_connected_overlay, Duration::from_secs(30)),
                "seed {seed}, {count} nodes"
            );
        }
    }
}

/// The cluster is so new that each node has persisted only its first neighbor.
#[test]
fn newly_joined_nodes_that_crash_in_turn_stay_in_one_overlay() {
    for seed in tier::seeds(0..40) {
        for count in 4..7 {
            let mut world = world(seed, Latency::LAN);
            world.add_nodes(count);
            for node in 1..count {
                world.join(node, 0);
                world.run_for(Duration::from_millis(200));
            }

            for node in 0..count {
                world.crash(node);
                world.run_for(Duration::from_millis(500));
                world.restart(node, Restart { keep_state: true, new_address: false });
                let is_connected = world.run_until(is_connected_overlay, Duration::from_secs(1));
                assert!(is_connected, "seed {seed}, {count} nodes, after node {node}");
                world.run_for(Duration::from_millis(500));
            }
        }
    }
}
