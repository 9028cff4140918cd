//! One node whose connections are reset again and again must not keep its overlay busy.

use std::sync::Arc;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig,
    StrategyConfig,
};
use partisan_proto::types::Tag;
use partisan_proto::{Config, Duration, Notification};
use partisan_sim::{Cut, World, tier};

use crate::setup::watched;

const NODES: usize = 30;
/// Under client-server, the nodes below this number are the servers.
const SERVERS: usize = 5;
const MINUTE: Duration = Duration::from_secs(60);
const MAX_SESSIONS_PER_MINUTE: usize = 500;

#[test]
#[ignore = "long tier"]
fn under_hyparview() {
    check(&HyParViewConfig::default().into(), 7);
}

#[test]
#[ignore = "long tier"]
fn under_the_other_managers() {
    let strategy = StrategyConfig::ScampV2(ScampConfig::default());
    check(&ManagerConfig::default(), 7);
    check(&ManagerConfig::Pluggable(PluggableConfig { strategy, ..PluggableConfig::default() }), 7);
    for flaky in [1, SERVERS] {
        check(&ManagerConfig::ClientServer(ClientServerConfig::default()), flaky);
    }
}

#[test]
fn a_lane_that_is_reset_whenever_it_opens_is_redialed_at_most_ten_times_a_second() {
    let mut world = formed(0, &ManagerConfig::default(), 2);
    let dials = |world: &World| -> u64 {
        world.hosts().iter().filter_map(|host| host.node()).map(|it| it.counters().dialled).sum()
    };
    let before = dials(&world);

    // Ten seconds in steps of 10 ms, so ten dials a second make 100.
    for _ in 0..1_000 {
        let connections = world.hosts()[0].node().unwrap().connections().len();
        if connections > 1 {
            world.cut_one((0, 1), connections - 1, Cut::Reset);
        }
        world.run_for(Duration::from_millis(10));
    }

    let dials = dials(&world) - before;
    assert!((20..=110).contains(&dials), "{dials}");
}

/// Resets all connections of node `flaky` for two minutes. Few sessions may open in the second
/// minute, and the node must reconnect afterward.
fn check(manager: &ManagerConfig, flaky: usize) {
    let intervals = [200, 2_000].map(Duration::from_millis);
    for seed in 0..tier::pick(1, 4) {
        let interval = intervals[seed as usize % intervals.len()];
        let mut world = formed(seed, manager, NODES);

        let mut before = 0;
        for _minute in 0..2 {
            before = sessions(&world);
            for _ in 0..MINUTE.as_millis() / interval.as_millis() {
                let peers = (0..NODES).filter(|peer| *peer != flaky);
                peers.for_each(|peer| world.cut(flaky, peer, Cut::Reset));
                world.run_for(interval);
            }
        }

        let opened = sessions(&world) - before;
        println!("{opened} sessions a minute with a reset of node {flaky} every {interval:?}");
        assert!(opened < MAX_SESSIONS_PER_MINUTE, "seed {seed}: {opened} under {manager:?}");

        let is_back = |world: &World| {
            world.hosts()[flaky].node().is_some_and(|node| !node.connections().is_empty())
        };
        assert!(world.run_until(is_back, MINUTE), "seed {seed}: the node stays isolated");
    }
}

fn formed(seed: u64, manager: &ManagerConfig, nodes: usize) -> World {
    let config = Config { manager: manager.clone(), ..Config::default() };
    let mut world = watched(seed, config.clone());
    let config = Arc::new(config);
    for node in 0..nodes {
        let role = if node < SERVERS { "server" } else { "client" };
        world.add_tagged(config.clone(), vec![Tag::new(role).unwrap()]);
        if node > 0 {
            world.join(node, 0);
        }
        world.run_for(Duration::from_millis(100));
    }
    world.run_for(MINUTE / 2);
    world
}

/// How many sessions have opened in the cluster.
/// Both ends report a session, so the notifications are halved.
fn sessions(world: &World) -> usize {
    let all = (0..NODES).flat_map(|node| world.notifications(node));
    all.filter(|(_, it)| matches!(it, Notification::NodeUp { .. })).count() / 2
}
