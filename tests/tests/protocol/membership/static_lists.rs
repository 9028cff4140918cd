//! The member list of the static manager after a node's configuration has changed.

use std::sync::Arc;

use partisan_proto::config::{ManagerConfig, StaticConfig, StaticPeer};
use partisan_proto::{Command, Config, Duration, Notification};
use partisan_sim::internals::network::address;
use partisan_sim::world::node_name;
use partisan_sim::{Restart, World};

use crate::setup::watched;

const MINUTE: Duration = Duration::from_secs(60);

fn config_with_peers(peers: &[usize], refuse_unlisted: bool) -> Arc<Config> {
    let peer =
        |node: &usize| StaticPeer { name: node_name(*node), addresses: vec![address(*node)] };
    let peers = peers.iter().map(peer).collect();
    let fixed = StaticConfig { peers, refuse_unlisted, ..StaticConfig::default() };
    Arc::new(Config { manager: ManagerConfig::Static(fixed), ..Config::default() })
}

/// Four nodes. Nodes 0 to 2 list each other, and node 3 lists nobody.
fn cluster() -> World {
    let mut world = watched(1, Config::clone(&config_with_peers(&[], false)));
    (0..3).for_each(|_| _ = world.add_node_with(config_with_peers(&[0, 1, 2], false), None));
    world.add_node();
    world.run_for(MINUTE);
    world
}

fn restart_first(world: &mut World, config: Arc<Config>) {
    world.crash(0);
    world.reconfigure(0, config);
    world.restart(0, Restart { keep_state: true, new_address: false });
    world.run_for(MINUTE);
}

fn failed_dials_in_a_minute(world: &mut World) -> usize {
    let before = world.notifications(0).len();
    world.run_for(MINUTE);
    let notifications = world.notifications(0)[before..].iter();
    notifications
        .filter(|(_, notifications)| matches!(notifications, Notification::DialFailed { .. }))
        .count()
}

#[test]
fn a_peer_that_was_deleted_from_the_configuration_is_neither_a_member_nor_dialed() {
    let mut world = cluster();
    world.crash(2);

    restart_first(&mut world, config_with_peers(&[0, 1], false));

    assert_eq!(world.members(0), [0, 1].into());
    assert_eq!(failed_dials_in_a_minute(&mut world), 0);
    assert_eq!(world.violations(), []);
}

#[test]
fn refuse_unlisted_refuses_a_peer_that_was_deleted_from_the_configuration() {
    let mut world = cluster();
    restart_first(&mut world, config_with_peers(&[0, 1], true));
    assert!(world.is_connected(0, 1));
    assert!(!world.is_connected(0, 2));
}

#[test]
fn a_joined_peer_stays_until_the_configuration_has_listed_and_dropped_it() {
    let mut world = cluster();
    // Node 3 is in no configuration so far.
    world.join(0, 3);
    world.run_for(MINUTE);

    for _ in 0..2 {
        restart_first(&mut world, config_with_peers(&[1], true));
        assert_eq!(world.members(0), [0, 1, 3].into());
        assert!(world.is_connected(0, 3));
    }

    restart_first(&mut world, config_with_peers(&[1, 3], true));
    restart_first(&mut world, config_with_peers(&[1], true));
    assert_eq!(world.members(0), [0, 1].into());
}

#[test]
fn update_members_stops_dialing_a_node_that_it_never_reached() {
    let mut world = cluster();
    let spec = |node: usize| world.hosts()[node].node().unwrap().spec().as_ref().clone();
    let specs: Vec<_> = (0..4).map(spec).collect();
    world.crash(3);

    world.command(0, Command::UpdateMembers(specs.clone()));
    assert!(failed_dials_in_a_minute(&mut world) > 0);

    world.command(0, Command::UpdateMembers(specs[..3].to_vec()));
    assert_eq!(failed_dials_in_a_minute(&mut world), 0);
}
