//! Failure detection: nodes detect a silent peer quickly, with less than quadratic ping traffic.

use std::sync::Arc;

use partisan_proto::config::{
    ClientServerConfig, ManagerConfig, PluggableConfig, ScampConfig, StrategyConfig,
};
use partisan_proto::types::Tag;
use partisan_proto::{Config, Duration, Notification};
use partisan_sim::{World, WorldOptions, tier};

use crate::setup::{pings_in_a_minute, watched};

const NODES: usize = 30;

fn mesh(seed: u64) -> World {
    let mut world = watched(seed, Config::default());
    world.add_nodes(NODES);
    (1..NODES).for_each(|node| _ = world.join(node, 0));
    let all: Vec<usize> = (0..NODES).collect();
    let full = |world: &World| {
        all.iter().all(|a| all.iter().all(|b| a == b || world.is_connected(*a, *b)))
    };
    assert!(world.run_until(full, Duration::from_secs(60)));
    world.run_for(Duration::from_secs(60));
    world
}

#[test]
#[ignore = "long tier"]
fn all_nodes_of_a_mesh_notice_a_hanging_node_within_ten_seconds() {
    for seed in 0..tier::pick(1, 10) {
        let mut world = mesh(seed);

        world.pause(7);
        let noticed =
            |world: &World| (0..NODES).all(|node| node == 7 || !world.is_connected(node, 7));
        assert!(world.run_until(noticed, Duration::from_secs(10)), "seed {seed}");

        for node in (0..NODES).filter(|node| *node != 7) {
            let notifications =
                world.notifications(node).iter().map(|(_, notifications)| notifications);
            let about = |notifications: &&Notification| match notifications {
                Notification::PeerSuspected { instance, .. } => {
                    world.number(instance.node) == Some(7)
                }
                Notification::NodeDown { instance, .. } => world.number(instance.node) == Some(7),
                _ => false,
            };
            let about: Vec<_> = notifications.filter(about).collect();
            let [Notification::PeerSuspected { .. }, Notification::NodeDown { .. }] = about[..]
            else {
                panic!("seed {seed}, node {node}: {about:?}");
            };
        }

        world.resume(7);
        let back = |world: &World| (0..NODES).all(|node| node == 7 || world.is_connected(node, 7));
        assert!(world.run_until(back, Duration::from_secs(60)), "seed {seed}");
        assert_eq!(world.violations(), []);
    }
}

#[test]
#[ignore = "long tier"]
fn an_idle_node_pings_a_few_peers_often_and_the_others_rarely() {
    let mut world = mesh(1);
    let each = pings_in_a_minute(&mut world) / NODES as u64;
    // Each node closely monitors four peers: one end of each such pair pings about every 3 s. In
    // addition, one end of each of the 29 sessions, and of as many other lanes, pings every 24 s.
    assert!((40..140).contains(&each), "{each} pings per node and minute");
    assert_eq!(world.violations(), []);
}

/// Pauses each node in turn. Every node that is connected to it must notice that.
fn all_peers_notice_a_hanging_node(world: &mut World) {
    let nodes = world.hosts().len();
    let peers = |world: &World, hanging: usize| -> Vec<usize> {
        let others = (0..nodes).filter(|node| *node != hanging);
        others.filter(|node| world.is_connected(*node, hanging)).collect()
    };
    let max_peers = (0..nodes).map(|node| peers(world, node).len()).max();
    assert!(max_peers > Some(8), "no node has many sessions: {max_peers:?}");

    for hanging in 0..nodes {
        let peers = peers(world, hanging);
        world.pause(hanging);
        let noticed = |world: &World| peers.iter().all(|peer| !world.is_connected(*peer, hanging));
        assert!(world.run_until(noticed, Duration::from_secs(10)), "node {hanging}: {peers:?}");
        world.resume(hanging);
        world.run_for(Duration::from_secs(60));
    }
}

#[test]
#[ignore = "long tier"]
fn in_partial_views_all_peers_notice_a_hanging_node_within_ten_seconds() {
    for seed in 0..tier::pick(1, 3) {
        let strategy = StrategyConfig::ScampV2(ScampConfig::default());
        let pluggable = PluggableConfig { strategy, ..PluggableConfig::default() };
        let config = Config { manager: ManagerConfig::Pluggable(pluggable), ..Config::default() };
        let config = Arc::new(config);
        let mut world = World::new(WorldOptions { seed, config, ..WorldOptions::default() });
        world.add_nodes(NODES);
        for node in 1..NODES {
            world.join(node, 0);
            world.run_for(Duration::from_secs(1));
        }
        world.run_for(Duration::from_secs(60));
        all_peers_notice_a_hanging_node(&mut world);
    }
}

#[test]
fn servers_and_clients_notice_each_other_hanging_within_ten_seconds() {
    let star = ManagerConfig::ClientServer(ClientServerConfig::default());
    let config = Arc::new(Config { manager: star, ..Config::default() });
    let mut world = World::new(WorldOptions { config: config.clone(), ..WorldOptions::default() });
    for number in 0..NODES {
        let tag = if number < 2 { "server" } else { "client" };
        world.add_tagged(config.clone(), vec![Tag::new(tag).unwrap()]);
        if number > 0 {
            world.join(number, number % 2);
        }
    }

    world.run_for(Duration::from_secs(60));
    all_peers_notice_a_hanging_node(&mut world);
}
