//! Joins by an address that does not identify the node: either the node does not advertise it, or
//! it belonged to another node before.

use std::sync::Arc;

use partisan_proto::config::{ManagerConfig, StaticConfig};
use partisan_proto::types::{ChannelOptions, Channels};
use partisan_proto::{ChannelName, Config, Duration, Notification};
use partisan_sim::{Death, Restart, World, WorldOptions};

const SOON: Duration = Duration::from_secs(2);

/// Nodes with static lists and a channel with three lanes. Node 1 advertises no address.
fn world() -> World {
    let lanes =
        |name: &str, lanes| (name.parse::<ChannelName>().unwrap(), ChannelOptions::lanes(lanes));
    let channels = Channels::new([lanes("default", 1), lanes("bulk", 3)]).unwrap();
    let manager = ManagerConfig::Static(StaticConfig::default());
    let config = Arc::new(Config { channels, manager, ..Config::default() });
    let mut world = World::new(WorldOptions { config, ..WorldOptions::default() });
    world.tell_addresses(1, None);
    world.add_nodes(2);
    world
}

#[test]
fn all_lanes_to_a_node_without_an_address_are_dialed_and_redialed_at_the_address_of_the_join() {
    let mut world = world();
    world.join(0, 1);
    assert!(world.run_until(|world| world.is_connected(0, 1), SOON));

    world.cut(0, 1, partisan_sim::Cut::Reset);
    assert!(world.run_until(|world| !world.is_connected(0, 1), SOON));
    assert!(world.run_until(|world| world.is_connected(0, 1), SOON));
}

/// Node 1 removes node 0 from its list and forgets their session. Node 0 does not.
#[test]
fn a_join_succeeds_although_the_contact_forgot_the_last_session() {
    let mut world = world();
    world.join(0, 1);
    world.join(1, 0);
    let both = |world: &World| world.members(0).len() == 2 && world.members(1).len() == 2;
    assert!(world.run_until(|world| both(world) && world.is_connected(0, 1), SOON));

    world.remove(1, 0);
    assert!(world.run_until(|world| !world.is_connected(0, 1), SOON));

    world.join(0, 1);
    assert!(world.run_until(|world| world.is_connected(0, 1), 5 * SOON));
}

/// Node 3's machine dies silently, and node 2 starts at its address while node 0 still has a
/// session with node 3. Node 0 joins that address either at once or after it suspects node 3.
#[test]
fn a_join_reaches_the_node_that_has_the_address_of_a_dead_peer() {
    for waits_for_suspicion in [false, true] {
        let mut world = world();
        world.add_nodes(2);
        world.join(0, 3);
        assert!(world.run_until(|world| world.is_connected(0, 3), SOON));

        world.crash_as(3, Death::Machine);
        world.crash(2);
        world.swap_addresses(2, 3);
        world.restart(2, Restart { keep_state: false, new_address: false });
        let is_suspicion = |(_, note): &_| matches!(note, Notification::PeerSuspected { .. });
        let suspects = |world: &World| world.notifications(0).iter().any(is_suspicion);
        assert!(!waits_for_suspicion || world.run_until(suspects, 5 * SOON));
        assert!(world.is_connected(0, 3));

        world.join(0, 2);
        assert!(world.run_until(|world| world.is_connected(0, 2), SOON));
    }
}

/// Node 2 refuses incoming connections, so node 0's join must use the session that node 2 opened.
#[test]
fn a_join_succeeds_if_only_the_connected_contact_can_dial() {
    let mut world = world();
    world.add_nodes(1);
    world.network_mut().refuse_dials(2, true);
    world.join(2, 0);
    assert!(world.run_until(|world| world.is_connected(0, 2), SOON));

    let before = world.notifications(0).len();
    world.join(0, 2);
    let joined = |(_, note): &_| matches!(note, Notification::JoinEnded { result: Ok(_) });
    assert!(world.run_until(|world| world.notifications(0)[before..].iter().any(joined), SOON));
}
