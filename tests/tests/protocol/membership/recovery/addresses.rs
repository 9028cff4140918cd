//! Nodes restart with their stored state at each other's addresses, without an explicit join.

use partisan_proto::config::ManagerConfig;
use partisan_sim::{World, tier};

use super::{ALL_SERVERS, SECOND, WITH_STATE, cluster, component, managers};

/// Restarts these nodes. Each gets the address of the next one.
fn rotate(world: &mut World, nodes: &[usize]) {
    nodes.iter().for_each(|node| world.crash(*node));
    nodes.windows(2).for_each(|pair| world.swap_addresses(pair[0], pair[1]));
    for node in nodes {
        world.restart(*node, WITH_STATE);
        world.run_for(SECOND / 10);
    }
}

#[test]
#[ignore = "long tier"]
fn nodes_that_all_return_at_each_others_addresses_are_one_cluster_again() {
    for (name, manager) in managers() {
        for (seed, nodes) in tier::seeds(0..10).flat_map(|seed| [2, 3, 4, 12].map(|n| (seed, n))) {
            let mut world = cluster(&manager, seed, (nodes, 0), |node| node % 2 == 1);
            let all: Vec<usize> = (0..nodes).collect();
            // A node that has moved before must be found as well.
            for round in 0..2 {
                rotate(&mut world, &all);
                let is_mesh = manager.is_full_mesh() || matches!(manager, ManagerConfig::Static(_));
                let is_reunited = |world: &World| {
                    let has_all = |a: &usize| (0..*a).all(|b| world.is_connected(*a, b));
                    component(world, 0).len() == nodes && (!is_mesh || all.iter().all(has_all))
                };
                let case = format!("{name}, {nodes} nodes, seed {seed}, round {round}");
                assert!(world.run_until(is_reunited, 25 * SECOND), "{case}");
                world.run_for(40 * SECOND);
                assert!(is_reunited(&world), "{case}");
                assert_eq!(world.violations(), [], "{case}");
            }
        }
    }
}

/// Node 3 leaves, and then restarts at an address that the members remember for one of their own.
#[test]
fn a_node_that_has_left_stays_alone_at_the_address_of_a_member() {
    // All managers but the static one.
    for (name, manager) in &managers()[..5] {
        let mut world = cluster(manager, 0, (4, 0), ALL_SERVERS);
        world.leave(3);
        world.run_for(5 * SECOND);
        rotate(&mut world, &[0, 1, 2, 3]);
        world.run_for(90 * SECOND);
        assert_eq!(component(&world, 0), [0, 1, 2].into(), "{name}");
        assert_eq!(world.members(3), [3].into(), "{name}");
    }
}

#[test]
fn a_node_does_not_join_an_unknown_node_that_took_over_a_members_address() {
    let [mesh, star, .., fixed] = managers();
    for (name, manager) in [mesh, star, fixed] {
        // Node 3 has never joined the other three.
        let mut world = cluster(&manager, 0, (3, 1), ALL_SERVERS);
        rotate(&mut world, &[0, 1, 2, 3]);
        world.run_for(90 * SECOND);
        assert_eq!(component(&world, 0), [0, 1, 2].into(), "{name}");
        assert_eq!(world.members(3), [3].into(), "{name}");
    }
}
