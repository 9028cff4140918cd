//! Nodes that restart with an earlier clock or at another address, or that hang together.

mod addresses;
mod clock;
mod failure_detection;

use std::collections::BTreeSet;
use std::sync::Arc;

use partisan_proto::config::{
    ClientServerConfig, HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StaticConfig,
    StrategyConfig,
};
use partisan_proto::types::Tag;
use partisan_proto::{Config, Duration};
use partisan_sim::{Restart, World, WorldOptions, check};

const SECOND: Duration = Duration::from_secs(1);
const WITH_STATE: Restart = Restart { keep_state: true, new_address: false };
const WITHOUT_STATE: Restart = Restart { keep_state: false, new_address: false };

/// An `is_client` argument of [`cluster`] that makes every node a server.
const ALL_SERVERS: fn(usize) -> bool = |_| false;

/// All managers with their names. The static one is the last.
fn managers() -> [(&'static str, ManagerConfig); 6] {
    let pluggable =
        |strategy| ManagerConfig::Pluggable(PluggableConfig { strategy, ..Default::default() });
    [
        ("full mesh", pluggable(StrategyConfig::Full)),
        ("client-server", ManagerConfig::ClientServer(ClientServerConfig::default())),
        ("scamp-v1", pluggable(StrategyConfig::ScampV1(ScampConfig::default()))),
        ("scamp-v2", pluggable(StrategyConfig::ScampV2(ScampConfig::default()))),
        ("hyparview", ManagerConfig::from(HyParViewConfig::default())),
        ("static", ManagerConfig::Static(StaticConfig::default())),
    ]
}

/// A cluster of `joined` nodes, plus `alone` nodes that have not joined. `is_client` selects the
/// clients, and the rest are servers. With the static manager each node lists all others.
fn cluster(
    manager: &ManagerConfig,
    seed: u64,
    (joined, alone): (usize, usize),
    is_client: fn(usize) -> bool,
) -> World {
    let config = Arc::new(Config { manager: manager.clone(), ..Config::default() });
    let options = WorldOptions { seed, config: config.clone(), ..WorldOptions::default() };
    let mut world = World::new(options);
    check::watch(&mut world);
    for node in 0..joined + alone {
        let tag = if is_client(node) { "client" } else { "server" };
        world.add_tagged(config.clone(), vec![Tag::new(tag).unwrap()]);
    }
    for node in 0..joined {
        let contacts = if matches!(manager, ManagerConfig::Static(_)) { joined } else { 1 };
        (0..contacts).filter(|other| *other != node).for_each(|other| _ = world.join(node, other));
        world.run_for(SECOND / 5);
    }
    world.run_for(30 * SECOND);
    assert_eq!(component(&world, 0).len(), joined);
    world
}

/// The connected component of the overlay that contains the node `first`.
fn component(world: &World, first: usize) -> BTreeSet<usize> {
    let mut component = BTreeSet::new();
    let mut next = vec![first];
    while let Some(number) = next.pop() {
        if let Some(node) = world.hosts()[number].node().filter(|_| component.insert(number)) {
            next.extend(node.neighbors().iter().filter_map(|peer| world.number(peer.node)));
        }
    }
    component
}
