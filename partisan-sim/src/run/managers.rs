//! The parts of a scenario that depend on the manager: the configuration and tags of a node, and
//! the checkers.

use std::sync::Arc;

use partisan_proto::Config;
use partisan_proto::config::{ManagerConfig, StaticConfig, StaticPeer};

use super::{Scenario, specs};
use crate::check::broadcast::Ledger;
use crate::check::{self, fixed, hyparview};
use crate::draw::{Label, draw};
use crate::network::address;
use crate::world::World;

/// Adds the safety checkers for a manager.
pub(super) fn watch(manager: &ManagerConfig, world: &mut World, ledger: &Ledger) {
    check::watch_with(world, ledger);
    world.check(check::Honesty::default());
    match manager {
        ManagerConfig::Static(_) => world.check(fixed::NoStrangers::default()),
        ManagerConfig::HyParView(_) => world.check(hyparview::SoundViews::default()),
        _ => {}
    }
}

/// Adds node `number` to the world.
pub(super) fn add_node(
    scenario: &Scenario,
    world: &mut World,
    config: &Arc<Config>,
    number: usize,
) {
    let config = &specs::config(scenario, world, config, number);
    if let Some(overlay) = scenario.overlay {
        world.add_custom(config.clone(), overlay.create);
        return;
    }

    match &scenario.manager {
        ManagerConfig::Static(fixed) => {
            let peers = listed(scenario, number);
            let manager = ManagerConfig::Static(StaticConfig { peers, ..fixed.clone() });
            world.add_tagged(Arc::new(Config { manager, ..Config::clone(config) }), Vec::new());
        }
        ManagerConfig::ClientServer(star) => {
            let is_server = number < servers(scenario.nodes);
            let tag = if is_server { &star.server_tag } else { &star.client_tag };
            world.add_tagged(config.clone(), vec![tag.clone()]);
        }
        _ => {
            world.add_tagged(config.clone(), Vec::new());
        }
    }
}

/// The number of servers in a client-server cluster. They are the lowest-numbered nodes.
pub(super) fn servers(nodes: usize) -> usize {
    (nodes / 3).max(2)
}

/// A node's peer list under the static manager: the next node and some random others. The lists
/// need not be symmetric.
fn listed(scenario: &Scenario, number: usize) -> Vec<StaticPeer> {
    let others = (0..scenario.nodes).filter(|other| *other != number);
    let next = (number + 1) % scenario.nodes.max(1);
    // Each other node is listed with probability 1 / `odds`, which gives about four at most.
    let odds = scenario.nodes.max(12) as u64 / 4;
    let is_listed = |other: &usize| {
        let pair = (number * scenario.nodes + other) as u64;
        *other == next || draw(scenario.seed, Label::Bootstrap, 1, pair).is_multiple_of(odds)
    };
    let peer = |other| StaticPeer {
        name: format!("n{other}@sim").parse().expect("the name is valid"),
        addresses: vec![address(other)],
    };
    others.filter(is_listed).map(peer).collect()
}
