//! A node restarts without its state and with its clock set back, so its peers know a higher
//! incarnation of it than its new one.

use clap::ValueEnum;
use partisan_proto::{Duration, Notification};
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::{Restart, Scenario, World, tier};

use super::{ALL_SERVERS, SECOND, WITH_STATE, WITHOUT_STATE, cluster, component, managers};

fn restart_with_clock_set_back(world: &mut World, node: usize) {
    world.crash(node);
    let ahead = false;
    world.turn_clock(node, ahead, Duration::from_secs(3_600));
    world.restart(node, WITHOUT_STATE);
}

/// The other nodes that have a node as a member or in a view.
fn nodes_that_remember(world: &World, gone: usize) -> Vec<usize> {
    let id = world.hosts()[gone].name().id();
    let remembers = |other: &usize| {
        let views = world.hosts()[*other].node().unwrap().views();
        world.members(*other).contains(&gone) || views.passive.contains(&id)
    };
    world.live().filter(|other| *other != gone).filter(remembers).collect()
}

#[test]
#[ignore = "long tier"]
fn a_removal_covers_the_incarnations_from_before_the_clock_went_back() {
    // All managers but the static one.
    for (name, manager) in &managers()[..5] {
        for seed in tier::seeds(0..30) {
            let mut world = cluster(manager, seed, (12, 0), |node| node >= 3);

            restart_with_clock_set_back(&mut world, 8);
            world.join(8, 0);
            world.run_for((1 + seed as u32 % 3 * 10) * SECOND);

            let neighbor = (0..12).find(|node| *node != 8 && world.is_connected(*node, 8));
            world.remove(neighbor.unwrap(), 8);
            world.run_for(60 * SECOND);

            assert_eq!(nodes_that_remember(&world, 8), [0; 0], "{name}, seed {seed}");
            assert_eq!(world.members(8), [8].into(), "{name}, seed {seed}");
        }
    }
}

/// Only node 2 remembers the higher incarnation of node 1. It has no address, so node 1 never dials
/// it and never has a handshake refused. Node 2 gossips that incarnation, unless it knows it only
/// from its stored state.
#[test]
fn a_node_that_no_peer_refuses_is_dialed_at_its_new_address() {
    for is_stored in [false, true] {
        let [(_, mesh), ..] = managers();
        let mut world = cluster(&mesh, 0, (2, 0), ALL_SERVERS);
        world.tell_addresses(2, None);
        world.add_nodes(1);
        world.join(2, 0);
        world.run_for(5 * SECOND);
        assert!(world.is_connected(1, 2));

        world.partition(&[&[0, 1], &[2]]);
        [0, 1].into_iter().for_each(|node| world.crash(node));
        if is_stored {
            world.crash(2);
            world.restart(2, WITH_STATE);
        }

        let ahead = false;
        world.turn_clock(1, ahead, Duration::from_secs(3_600));
        world.restart(0, WITHOUT_STATE);
        world.restart(1, Restart { new_address: true, ..WITHOUT_STATE });
        world.join(1, 0);
        world.run_for(20 * SECOND);
        assert!(world.is_connected(0, 1) && !world.is_connected(1, 2));

        world.heal();
        assert!(world.run_until(|world| world.is_connected(1, 2), 90 * SECOND), "{is_stored}");
        assert_eq!(world.violations(), []);
    }
}

/// With these seeds, a node rejoins and then dies. The node that removes it does not yet know of
/// the rejoin.
#[test]
#[ignore = "long tier"]
fn the_operator_removes_the_latest_membership_of_a_dead_node() {
    for (seed, nodes) in [(8_000_982, 5), (8_001_664, 3)] {
        let load = Load::Processes;
        let faults = FaultClass::value_variants().to_vec();
        let run = Scenario { seed, nodes, load, faults, bootstrap: None, ..Scenario::default() };
        assert_eq!(run.run().violations, []);
    }
}

#[test]
fn a_node_that_has_just_left_and_joined_again_can_be_removed_by_any_node() {
    // HyParView.
    let [.., (_, manager), _] = managers();
    for seed in tier::seeds(0..20) {
        let mut world = cluster(&manager, seed, (16, 0), ALL_SERVERS);

        world.leave(8);
        world.run_for(SECOND);
        world.join(8, 0);
        world.run_for(3 * SECOND);
        assert!(component(&world, 0).contains(&8), "seed {seed}");

        let far = (0..16).rev().find(|node| *node != 8 && !world.is_connected(*node, 8));
        world.remove(far.unwrap(), 8);
        world.run_for(60 * SECOND);

        assert_eq!(world.members(8), [8].into(), "seed {seed}");
    }
}

/// With this seed no node dials the higher incarnation, so it stays in passive views until the
/// removal.
#[test]
#[ignore = "long tier"]
fn a_removal_evicts_a_higher_incarnation_from_the_passive_views() {
    // HyParView.
    let [.., (_, manager), _] = managers();
    let load = Load::Churn;
    let faults = FaultClass::value_variants().to_vec();
    let seed = 3_000_183;
    let nodes = 10;
    let bootstrap = None;
    let run = Scenario { seed, nodes, manager, load, faults, bootstrap, ..Scenario::default() };
    assert_eq!(run.run().violations, []);
}

/// Node 2 is removed, restarts, and joins node 3, which does not know of the removal. Then it
/// joins its former cluster, which does.
#[test]
fn an_old_removal_does_not_cancel_a_later_join() {
    // All managers but the static one.
    for (name, manager) in &managers()[..5] {
        let mut world = cluster(manager, 0, (3, 1), ALL_SERVERS);
        world.remove(0, 2);
        world.run_for(5 * SECOND);

        restart_with_clock_set_back(&mut world, 2);
        world.join(2, 3);
        world.run_for(5 * SECOND);

        let before = world.notifications(2).len();
        world.join(2, 0);
        world.run_for(60 * SECOND);

        let is_removal = |(_, note): &_| matches!(note, Notification::Removed { .. });
        assert!(!world.notifications(2)[before..].iter().any(is_removal), "{name}");
        assert_eq!(component(&world, 0).len(), 4, "{name}");
    }
}

/// Node 2 joins node 3 and leaves, while its former members cannot reach it.
#[test]
fn a_node_that_has_left_is_not_resurrected_as_its_higher_former_incarnation() {
    // All managers but the static one.
    for (name, manager) in &managers()[..5] {
        for restarts in [false, true] {
            let mut world = cluster(manager, 0, (3, 1), ALL_SERVERS);

            world.partition(&[&[0, 1], &[2, 3]]);
            restart_with_clock_set_back(&mut world, 2);
            world.join(2, 3);
            world.run_for(5 * SECOND);
            world.leave(2);
            world.run_for(5 * SECOND);
            if restarts {
                world.crash(2);
                world.restart(2, WITH_STATE);
            }

            world.heal();
            world.run_for(120 * SECOND);

            assert_eq!(nodes_that_remember(&world, 2), [0; 0], "{name}, restarts: {restarts}");
            assert_eq!(world.members(2), [2].into(), "{name}, restarts: {restarts}");
        }
    }
}
