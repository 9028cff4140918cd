//! Several nodes of a full mesh stop responding. The others must detect that within ten seconds,
//! even if the nodes that ping a silent node most often are silent too.

use partisan_proto::Notification;
use partisan_proto::config::ManagerConfig;
use partisan_sim::{World, tier};

use super::{ALL_SERVERS, SECOND, cluster};
use crate::setup::pings_in_a_minute;

const NODES: usize = 20;

/// An idle full mesh, and its nodes sorted by identifier.
fn mesh(seed: u64) -> (World, Vec<usize>) {
    let mut world = cluster(&ManagerConfig::default(), seed, (NODES, 0), ALL_SERVERS);
    world.run_for(30 * SECOND + SECOND * seed as u32 * 13 / 10);
    let mut ring: Vec<usize> = (0..NODES).collect();
    ring.sort_by_key(|node| world.hosts()[*node].name().id());
    (world, ring)
}

fn is_detected_in_time(world: &mut World, observers: &[usize], silent: &[usize]) -> bool {
    let noticed = |world: &World| {
        observers.iter().all(|a| silent.iter().all(|b| !world.is_connected(*a, *b)))
    };
    world.run_until(noticed, 10 * SECOND)
}

#[test]
#[ignore = "long tier"]
fn both_sides_of_a_partition_notice_it_within_ten_seconds() {
    for seed in tier::seeds(0..20) {
        for size in [1, 2, 5, NODES / 2] {
            let (mut world, ring) = mesh(seed);
            let (few, many) = ring.split_at(size);

            world.partition(&[few, many]);
            let start = world.now();

            assert!(is_detected_in_time(&mut world, few, many), "seed {seed}, {size} nodes");
            assert!(is_detected_in_time(&mut world, many, few), "seed {seed}, {size} nodes");
            assert!(world.now().since(start) <= 10 * SECOND, "seed {seed}, {size} nodes");
            assert!(many.iter().all(|a| many.iter().all(|b| a == b || world.is_connected(*a, *b))));
        }
    }
}

#[test]
fn nodes_that_hang_one_after_the_other_are_each_noticed_within_ten_seconds() {
    for seed in tier::seeds(0..20) {
        let (mut world, ring) = mesh(seed);
        // First hang the nodes that closely monitor `ring[2]`, then that node, then all but one.
        let last: Vec<usize> = ring[6..].to_vec();
        let mut live = ring.clone();
        for hanging in [vec![ring[0], ring[1], ring[3], ring[4]], vec![ring[2]], last] {
            live.retain(|node| !hanging.contains(node));
            hanging.iter().for_each(|node| world.pause(*node));
            assert!(is_detected_in_time(&mut world, &live, &hanging), "seed {seed}: {hanging:?}");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn a_short_pause_closes_no_session_and_the_ping_rate_returns_to_normal() {
    for seed in tier::seeds(0..10) {
        let (mut world, ring) = mesh(seed);
        let idle_pings = pings_in_a_minute(&mut world);
        let seen = world.notifications(ring[0]).len();

        ring[5..10].iter().for_each(|node| world.pause(*node));
        world.run_for(4 * SECOND);
        ring[5..10].iter().for_each(|node| world.resume(*node));
        world.run_for(30 * SECOND);

        let notes = world.notifications(ring[0])[seen..].iter();
        let is_down = |(_, note): &&_| matches!(note, Notification::NodeDown { .. });
        assert_eq!(notes.filter(is_down).count(), 0, "seed {seed}");

        let after = pings_in_a_minute(&mut world);
        assert!(after <= idle_pings * 11 / 10, "seed {seed}: {after} pings, {idle_pings} before");
    }
}
