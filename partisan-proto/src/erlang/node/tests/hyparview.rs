//! Simulations of a mixed HyParView cluster of Rust nodes and models of Erlang nodes.

use std::collections::BTreeSet;

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::cluster::{Machine, World, address, rust_node};
use super::neighbor_model::{HyParViewNode, MAX_ACTIVE};
use crate::erlang::config::Manager;
use crate::erlang::interface::Command;
use crate::types::{NodeName, Random};

const SECOND: Duration = Duration::from_secs(1);

fn start(rust: usize, erlang: usize) -> World {
    World::with(Manager::HyParView, rust, erlang)
}

/// Returns the neighbors of each node, as node indices.
fn neighbors(world: &World) -> Vec<BTreeSet<usize>> {
    let index = |name: &NodeName| -> usize {
        let digits = name.as_str().split('@').next().unwrap().trim_start_matches('n');
        digits.parse().unwrap()
    };
    let of = |(number, host): (usize, &super::cluster::Host)| {
        let names: Vec<NodeName> = match &host.machine {
            Machine::Rust(node) => node.members().map(|spec| spec.name().clone()).collect(),
            Machine::Neighbor(node) => node.active.iter().map(|spec| spec.name().clone()).collect(),
            Machine::Erlang(_) => panic!("another manager"),
        };
        names.iter().map(index).filter(|other| *other != number).collect()
    };
    world.hosts.iter().enumerate().map(of).collect()
}

/// Asserts that the symmetric links form a connected graph, and that active views are bounded.
fn assert_overlay(world: &World, nodes: &[usize]) {
    let all = neighbors(world);
    for node in nodes {
        assert!(all[*node].len() <= MAX_ACTIVE, "{node}: {all:?}");
        if let Machine::Rust(machine) = &world.hosts[*node].machine {
            let connected = machine.connected().count();
            assert!(connected >= all[*node].len(), "{node} lacks connections: {all:?}");
        }
    }
    let mut reached = BTreeSet::from([nodes[0]]);
    let mut next = Vec::from([nodes[0]]);
    while let Some(node) = next.pop() {
        let mutual = all[node].iter().filter(|other| all[**other].contains(&node));
        next.extend(mutual.filter(|other| reached.insert(**other)));
    }
    assert_eq!(reached, nodes.iter().copied().collect(), "{all:?}");
}

#[test]
#[ignore = "long tier"]
fn the_overlay_stays_connected_after_losses_and_without_a_storm() {
    for (seed, rust, erlang) in [(1, 1, 1), (2, 3, 3), (3, 8, 0), (4, 5, 7)] {
        let random = &mut Random::fork(&[seed; 32], "losses");
        let mut world = start(rust, erlang);
        let count = rust + erlang;
        world.join_all();

        for _ in 0..40 {
            world.run(random.up_to(SECOND * 2));
            world.break_link(random);
        }
        world.run(SECOND * 60);
        assert_overlay(&world, &Vec::from_iter(0..count));

        world.frames = 0;
        world.run(SECOND * 100);
        assert!(world.frames < count * 200, "{count} nodes sent {} frames", world.frames);
    }
}

#[test]
fn a_node_that_left_stays_away_until_it_joins() {
    // Nodes 0 to 3 are Rust nodes, and 4 to 7 Erlang nodes. Node `n` has the port 7000 + `n`.
    let mut world = start(4, 4);
    world.join_all();
    world.run(SECOND * 30);
    assert_overlay(&world, &Vec::from_iter(0..8));

    world.command(1, Command::Leave);
    world.run(SECOND * 60);
    assert_overlay(&world, &[0, 2, 3, 4, 5, 6, 7]);
    assert!(neighbors(&world)[1].is_empty());

    for contact in [2, 6] {
        world.command(1, Command::Join(address(world.hosts[contact].port)));
        world.run(SECOND * 10);
        assert_overlay(&world, &Vec::from_iter(0..8));
        world.command(1, Command::Leave);
        world.run(SECOND * 30);
    }

    // Others can join through a node that left.
    world.command(6, Command::Join(address(7001)));
    world.run(SECOND * 10);
    assert_overlay(&world, &Vec::from_iter(0..8));
}

#[test]
fn restarted_node_rejoins_even_at_a_new_address() {
    let mut world = start(4, 4);
    world.join_all();
    world.run(SECOND * 30);

    // Node 1, a Rust node, restarts at its old port and at a new one. Node 5 is an Erlang node.
    for (node, port) in [(1, 7001), (1, 7009), (5, 7005)] {
        let name = format!("n{node}@127.0.0.1");
        let machine = match node {
            1 => Machine::Rust(rust_node(world.now, &name, port, Manager::HyParView).into()),
            _ => Machine::Neighbor(HyParViewNode::start(world.now, &name, port)),
        };
        world.restart(node, machine, port);
        world.command(node, Command::Join(address(7006)));
        world.run(SECOND * 30);
        assert_overlay(&world, &Vec::from_iter(0..8));
    }
}

#[test]
fn two_nodes_find_each_other_again() {
    for erlang in [0, 1] {
        let mut world = start(2 - erlang, erlang);
        world.join_all();
        world.run(SECOND * 5);

        for _ in 0..5 {
            world.break_link(&mut Random::fork(&[1; 32], "break"));
            world.run(SECOND * 15);
            assert_overlay(&world, &[0, 1]);
        }
    }
}
