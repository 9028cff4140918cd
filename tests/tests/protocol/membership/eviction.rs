//! A member that is down for longer than `forget_after` is evicted from the membership
//! ("forgotten"). If it is in fact alive, it rejoins later with the same incarnation.

use std::sync::Arc;

use partisan_proto::config::{
    ClientServerConfig, ManagerConfig, PluggableConfig, ScampConfig, StrategyConfig,
};
use partisan_proto::types::{JoinError, Refusal, Tag};
use partisan_proto::{CommandError, Config, Duration, Incarnation, Notification};
use partisan_sim::check::{self, mesh};
use partisan_sim::{Death, Restart, World, WorldOptions, tier};

use crate::setup::watched;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
const WITH_STATE: Restart = Restart { keep_state: true, new_address: false };

fn world_with(seed: u64, pluggable: PluggableConfig) -> World {
    watched(seed, Config { manager: ManagerConfig::Pluggable(pluggable), ..Config::default() })
}

/// A cluster that has been fully connected for a while.
fn cluster_with(seed: u64, count: usize, pluggable: PluggableConfig) -> World {
    let mut world = world_with(seed, pluggable);
    world.add_nodes(count);
    (1..count).for_each(|node| _ = world.join(node, 0));
    assert!(world.run_until(are_meshes(vec![(0..count).collect()]), MINUTE), "seed {seed}");
    world.run_for(MINUTE);
    world
}

fn forget_after_ten_minutes() -> PluggableConfig {
    PluggableConfig { forget_after: 10 * MINUTE, ..PluggableConfig::default() }
}

/// Whether each group is a full mesh whose nodes know exactly each other.
fn are_meshes(groups: Vec<Vec<usize>>) -> impl Fn(&World) -> bool {
    move |world| mesh::problem(world, &groups).is_none()
}

fn incarnations(world: &World) -> Vec<Incarnation> {
    let nodes = world.hosts().iter().filter_map(|host| host.node());
    nodes.map(|node| node.instance().incarnation).collect()
}

fn count(world: &World, node: usize, what: impl Fn(&Notification) -> bool) -> usize {
    world.notifications(node).iter().filter(|(_, notification)| what(notification)).count()
}

fn forgotten_count(world: &World, node: usize) -> usize {
    count(world, node, |notification| matches!(notification, Notification::MemberForgotten { .. }))
}

fn joined(world: &World, node: usize) -> usize {
    count(world, node, |notification| matches!(notification, Notification::MemberJoined { .. }))
}

#[test]
#[ignore = "long tier"]
fn all_nodes_forget_a_member_after_the_configured_downtime() {
    for seed in tier::seeds(0..9) {
        let mut world = cluster_with(seed, 5, forget_after_ten_minutes());

        world.crash_as(4, if seed % 2 == 0 { Death::Process } else { Death::Machine });
        world.run_for(9 * MINUTE);
        assert!((0..4).all(|node| world.members(node).contains(&4)), "seed {seed}: too early");

        world.run_for(4 * MINUTE);
        assert!(are_meshes(vec![vec![0, 1, 2, 3]])(&world), "seed {seed}");
        world.run_for(2 * HOUR);

        // Neither a node that restarts with its stored state nor a new node brings the forgotten
        // member back.
        world.crash(1);
        world.restart(1, WITH_STATE);
        let new_node = world.add_node();
        world.join(new_node, 1);
        world.run_for(HOUR);
        assert!(are_meshes(vec![vec![0, 1, 2, 3, new_node]])(&world), "seed {seed}");
        assert_eq!((forgotten_count(&world, 0), forgotten_count(&world, 3)), (1, 1), "seed {seed}");

        world.restart(4, WITH_STATE);
        assert!(world.run_until(are_meshes(vec![(0..6).collect()]), 5 * MINUTE), "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

#[test]
fn the_halves_of_a_long_partition_reunite_with_the_same_incarnations() {
    // The seed, the nodes in each half, and the length of the partition.
    let runs = [(0, 1, 6 * HOUR), (1, 3, 6 * HOUR), (2, 3, 3 * DAY), (3, 1, 3 * DAY)];
    for (seed, half, away) in runs.into_iter().take(tier::pick(1, runs.len())) {
        let mut world = cluster_with(seed, 2 * half, forget_after_ten_minutes());
        let before = incarnations(&world);

        let (one, other): (Vec<_>, Vec<_>) = (0..2 * half).partition(|node| *node < half);
        world.partition(&[&one, &other]);
        world.run_for(away);
        assert!(are_meshes(vec![one, other])(&world), "seed {seed}");

        world.heal();
        let all = are_meshes(vec![(0..2 * half).collect()]);
        assert!(world.run_until(all, 2 * MINUTE), "seed {seed}");
        assert_eq!(incarnations(&world), before, "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// Only the link between nodes 0 and 4 is down. Their evictions must not spread to other nodes.
#[test]
#[ignore = "long tier"]
fn only_two_nodes_that_cannot_reach_each_other_forget_each_other() {
    for seed in 0..tier::pick(1, 3) {
        let mut world = cluster_with(seed, 5, forget_after_ten_minutes());

        world.partition(&[&[0], &[4]]);
        world.run_for(4 * HOUR);
        // Node 0 saw each of the four others join once, so node 4 was not added again.
        assert_eq!((forgotten_count(&world, 0), joined(&world, 0)), (1, 4), "seed {seed}");
        for node in 1..4 {
            assert_eq!(forgotten_count(&world, node), 0, "seed {seed}: node {node}");
            assert_eq!(world.members(node).len(), 5, "seed {seed}: node {node}");
        }

        world.heal();
        assert!(world.run_until(are_meshes(vec![(0..5).collect()]), 3 * MINUTE), "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// The forgotten member restarts with its clock set back, so its new incarnation is lower than the
/// forgotten one. It cannot dial node 2, which advertises no address, so node 2 must dial it.
#[test]
#[ignore = "long tier"]
fn a_forgotten_member_is_dialed_at_the_address_that_others_report() {
    for seed in 0..tier::pick(3, 9) {
        let mut world = world_with(seed, forget_after_ten_minutes());
        world.tell_addresses(2, None);
        world.add_nodes(3);
        (1..3).for_each(|node| _ = world.join(node, 0));
        let all = are_meshes(vec![vec![0, 1, 2]]);
        assert!(world.run_until(&all, MINUTE), "seed {seed}");

        world.partition(&[&[1], &[2]]);
        world.run_for(HOUR);
        assert_eq!(forgotten_count(&world, 2), 1, "seed {seed}");

        world.crash(1);
        let ahead = false;
        world.turn_clock(1, ahead, DAY);
        // Wipe node 0 too. It knows node 1's higher incarnation, and would make node 1 exceed it.
        world.crash(0);
        world.restart(0, Restart { keep_state: false, new_address: false });
        world.restart(1, Restart { keep_state: false, new_address: true });
        world.join(1, 0);
        world.heal();

        assert!(world.run_until(&all, 5 * MINUTE), "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// The client remembers the server with a higher incarnation and at its old address.
#[test]
fn a_client_returns_to_a_server_whose_clock_went_back() {
    for seed in 0..tier::pick(3, 9) {
        let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
        let config = Arc::new(Config { manager, ..Config::default() });
        let mut world =
            World::new(WorldOptions { seed, config: config.clone(), ..WorldOptions::default() });
        check::watch(&mut world);
        for tag in ["server", "client"] {
            world.add_tagged(config.clone(), vec![Tag::new(tag).unwrap()]);
        }
        world.join(1, 0);
        world.run_for(MINUTE);

        world.crash(0);
        // Let the client's dial backoff grow. If it were dialing when the server returns, it would
        // refuse the server, which would then raise its incarnation.
        world.run_for(5 * MINUTE);
        let ahead = false;
        world.turn_clock(0, ahead, DAY);
        world.restart(0, Restart { keep_state: false, new_address: true });
        world.join(1, 0);
        let connected = |world: &World| world.is_connected(1, 0);
        assert!(world.run_until(connected, MINUTE), "seed {seed}");

        // After a partition, the client must reconnect without another join.
        world.partition(&[&[0], &[1]]);
        world.run_for(MINUTE);
        assert!(!connected(&world), "seed {seed}");
        world.heal();
        assert!(world.run_until(connected, 2 * MINUTE), "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// Node 5 leaves while some nodes are absent. They return after `removal_memory` has expired, and
/// still list node 5 as a member.
#[test]
#[ignore = "long tier"]
fn a_long_absent_node_does_not_bring_back_a_member_that_left() {
    for seed in 0..tier::pick(3, 9) {
        let removal_spread = MINUTE;
        let removal_memory = 10 * MINUTE;
        // Forgetting is switched off, so that it cannot be what makes the test pass.
        let forget_after = Duration::ZERO;
        let config = PluggableConfig {
            removal_spread,
            removal_memory,
            forget_after,
            ..PluggableConfig::default()
        };
        let mut world = cluster_with(seed, 6, config);

        // The absent nodes either crash, or keep running behind a partition.
        let away: &[usize] = if seed % 3 == 0 { &[4] } else { &[3, 4] };
        if seed % 3 == 2 {
            world.partition(&[&[0, 1, 2, 5], away]);
        } else {
            away.iter().for_each(|node| world.crash(*node));
        }
        world.run_for(MINUTE);

        world.leave(5);
        world.run_for(MINUTE);
        world.crash(5);
        world.run_for(HOUR);

        let before = joined(&world, 0);
        world.heal();
        away.iter().for_each(|node| world.restart(*node, WITH_STATE));
        assert!(world.run_until(are_meshes(vec![(0..5).collect()]), 4 * MINUTE), "seed {seed}");
        world.run_for(HOUR);
        assert!(are_meshes(vec![(0..5).collect()])(&world), "seed {seed}");
        assert!(joined(&world, 0) <= before + away.len(), "seed {seed}: {before}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// Forty workers join and crash in turn, with room for 20 members, so dead ones must be evicted.
#[test]
#[ignore = "long tier"]
fn a_cluster_of_short_lived_nodes_keeps_accepting_new_ones() {
    let config = PluggableConfig { max_members: 20, ..PluggableConfig::default() };
    let mut world = cluster_with(1, 3, config);
    for number in 0..40 {
        let worker = world.add_node();
        let ticket = world.sync_join(worker, 0, 20 * MINUTE / 60);
        world.run_for(MINUTE / 2);
        assert!(matches!(world.reply(worker, ticket), Some(Ok(_))), "worker {number}");
        assert!((0..3).all(|node| world.members(node).contains(&worker)), "worker {number}");
        world.crash_as(worker, Death::Process);
        world.run_for(MINUTE / 2);
    }

    world.run_for(6 * HOUR);
    assert!(are_meshes(vec![vec![0, 1, 2]])(&world));
}

#[test]
fn a_join_to_a_full_cluster_reports_cluster_full() {
    let config = PluggableConfig { max_members: 3, ..PluggableConfig::default() };
    let mut world = cluster_with(1, 3, config);

    let late = world.add_node();
    let ticket = world.sync_join(late, 0, MINUTE);
    world.run_for(2 * MINUTE);
    let reply = world.reply(late, ticket);
    let last = Some(JoinError::Refused(Refusal::ClusterFull));
    assert_eq!(reply, Some(&Err(CommandError::JoinTimeout { last })));

    world.crash(2);
    world.run_for(2 * MINUTE);
    world.join(late, 0);
    assert!(
        world.run_until(are_meshes(vec![vec![0, 1, late]]), 2 * MINUTE),
        "the dead node has made room"
    );
}

#[test]
#[ignore = "long tier"]
fn servers_forget_dead_nodes_but_no_connected_ones() {
    for seed in 0..tier::pick(1, 4) {
        let star =
            ClientServerConfig { forget_after: 10 * MINUTE, ..ClientServerConfig::default() };
        let config = Config { manager: ManagerConfig::ClientServer(star), ..Config::default() };
        let config = Arc::new(config);
        let mut world =
            World::new(WorldOptions { seed, config: config.clone(), ..WorldOptions::default() });
        check::watch(&mut world);
        for node in 0..8 {
            let tag = if node < 4 { "server" } else { "client" };
            world.add_tagged(config.clone(), vec![Tag::new(tag).unwrap()]);
        }
        // The servers and client 4 join node 0. Clients 5 to 7 join servers 1 to 3.
        (1..8).for_each(|node| _ = world.join(node, node % 4 * usize::from(node > 4)));
        world.run_for(2 * MINUTE);
        assert!((0..4).all(|node| world.members(node).len() == 8), "seed {seed}");

        // One server and one client die.
        world.crash(3);
        world.crash(7);
        world.run_for(HOUR);
        for server in 0..3 {
            let expected = [0, 1, 2, 4, 5, 6].into();
            assert_eq!(world.members(server), expected, "seed {seed}: server {server}");
        }
        for client in 4..7 {
            let expected = [0, 1, 2, client].into();
            assert_eq!(world.members(client), expected, "seed {seed}: client {client}");
        }

        // A client that was cut off returns with the same incarnation.
        world.partition(&[&[0, 1, 2, 5, 6], &[4]]);
        world.run_for(HOUR);
        assert!((0..3).all(|server| !world.members(server).contains(&4)), "seed {seed}");

        let before = incarnations(&world);
        world.heal();
        world.run_for(3 * MINUTE);
        assert!((0..3).all(|server| world.members(server).contains(&4)), "seed {seed}");
        assert_eq!(incarnations(&world), before, "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

#[test]
#[ignore = "long tier"]
fn the_halves_of_a_partial_view_find_each_other_after_hours() {
    for strategy in [StrategyConfig::ScampV1, StrategyConfig::ScampV2] {
        for seed in 0..tier::pick(1, 3) {
            let strategy = strategy(ScampConfig::default());
            let mut world =
                world_with(seed, PluggableConfig { strategy, ..forget_after_ten_minutes() });
            world.add_nodes(4);
            (1..4).for_each(|node| _ = world.join(node, 0));
            world.run_for(5 * MINUTE);
            let before = incarnations(&world);

            world.partition(&[&[0, 1], &[2, 3]]);
            world.run_for(12 * HOUR);

            world.heal();
            let meet = |world: &World| {
                (0..2).any(|one| (2..4).any(|other| world.is_connected(one, other)))
            };
            assert!(world.run_until(meet, 2 * HOUR), "seed {seed}");
            assert_eq!(incarnations(&world), before, "seed {seed}");
        }
    }
}
