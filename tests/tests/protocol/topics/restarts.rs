//! Topics when publishers stop and restart, and when other processes take the library's names.

use std::rc::Rc;

use partisan_proto::Config;
use partisan_proto::config::{HyParViewConfig, ManagerConfig};
use partisan_proto::driver::host::Service;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::topics::TopicEvent::{self, Gap, Message, Missed};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_sim::{Cut, Restart, World, WorldOptions};

use super::{RESTART, SECOND, Topic, Trial, topic_server};

pub(super) fn start_services(world: &mut World, services: &'static [fn() -> Service]) {
    world.set_program(Rc::new(|_, _| services.iter().map(|service| service().program()).collect()));
}

const BOTH: &[fn() -> Service] = &[|| Service::Groups, || Service::Topics];

/// Nodes with topics. Node 1 has a subscriber of topic 0.
pub(super) fn subscribed(manager: ManagerConfig, nodes: usize) -> (World, Trial) {
    subscribed_with(Config { manager, ..Config::default() }, nodes)
}

pub(super) fn subscribed_with(config: Config, nodes: usize) -> (World, Trial) {
    subscribed_in(WorldOptions { config: config.into(), ..WorldOptions::default() }, nodes)
}

pub(super) fn subscribed_in(options: WorldOptions, nodes: usize) -> (World, Trial) {
    let mut world = World::new(options);
    let trial = Trial::default();
    start_services(&mut world, BOTH);
    world.add_nodes(nodes);
    for node in 1..nodes {
        world.join(node, 0);
        world.run_for(SECOND / 5);
    }
    world.run_for(10 * SECOND);
    trial.spawn_subscriber(&mut world, 1, Topic(0));
    world.run_for(SECOND);
    (world, trial)
}

/// A process of the node publishes the numbers below `count` to topic 0.
pub(super) fn publish(world: &mut World, trial: &Trial, node: usize, count: u32) {
    trial.spawn_publisher(world, node, Topic(0), count.into());
    world.run_for(count * SECOND);
}

pub(super) fn stop(world: &mut World, node: usize) {
    world.shut_down(node, SECOND);
    world.run_for(3 * SECOND);
    world.crash(node);
}

/// The events that the subscribers of topic 0 have received.
pub(super) fn events(trial: &Trial) -> Vec<TopicEvent<u64>> {
    let ledger = trial.ledger();
    let subscribers = ledger.subscribers.values().filter(|it| it.topic.as_str() == "topic 0");
    let number = |(_, event): &_| match event {
        Message((_, number)) => Message(*number),
        Missed(count) => Missed(*count),
        Gap => Gap,
        other => panic!("{other:?}"),
    };
    subscribers.flat_map(|it| &it.events).map(number).collect()
}

/// The direct link breaks, so two publications are relayed through node 2, whose link to the
/// subscriber is stalled. Once they are reported as missed, they must not arrive late.
#[test]
fn publications_delayed_at_a_relay_are_not_delivered_after_their_publisher_stops() {
    let (mut world, trial) = subscribed(ManagerConfig::default(), 3);
    trial.spawn_publisher(&mut world, 0, Topic(0), 3);
    world.run_for(SECOND / 2);

    world.clog(2, 1, true);
    [0, 1].into_iter().for_each(|node| world.network_mut().refuse_dials(node, true));
    world.cut(0, 1, Cut::Reset);
    world.run_for(SECOND / 2);
    [0, 1].into_iter().for_each(|node| world.network_mut().refuse_dials(node, false));
    world.run_for(2 * SECOND);

    stop(&mut world, 0);
    world.clog(2, 1, false);
    world.run_for(20 * SECOND);
    assert_eq!(events(&trial), [Message(0), Missed(2)]);
}

/// With `runs_between`, the publisher runs once more behind a partition, unseen by the subscriber.
#[test]
#[ignore = "long tier"]
fn a_graceful_restart_causes_a_gap_unless_stored_state_rules_out_a_missed_incarnation() {
    let partial = HyParViewConfig::default().into();
    for (manager, nodes) in [(ManagerConfig::default(), 3), (partial, 12)] {
        for (keep_state, runs_between) in [(true, false), (true, true), (false, false)] {
            let (mut world, trial) = subscribed(manager.clone(), nodes);
            let non_neighbor = (2..nodes).find(|node| !world.is_connected(1, *node)).unwrap_or(2);
            publish(&mut world, &trial, non_neighbor, 1);
            stop(&mut world, non_neighbor);

            if runs_between {
                world.partition(&[
                    &[non_neighbor],
                    &Vec::from_iter((0..nodes).filter(|it| *it != non_neighbor)),
                ]);
                world.restart(non_neighbor, RESTART);
                publish(&mut world, &trial, non_neighbor, 1);
                stop(&mut world, non_neighbor);
                world.heal();
            }
            let case = format!("{nodes} nodes, state: {keep_state}, between: {runs_between}");
            assert_eq!(events(&trial), [Message(0)], "{case}");

            world.restart(non_neighbor, Restart { keep_state, ..RESTART });
            world.join(non_neighbor, 0);
            world.run_for(20 * SECOND);
            let gap = (runs_between || !keep_state).then_some(Gap);
            assert_eq!(events(&trial)[1..], *gap.as_slice(), "{case}");
        }
    }
}

#[test]
fn a_partitioned_incarnation_causes_a_gap_even_if_the_previous_or_next_one_has_no_topics() {
    for [before, after] in [[BOTH, &[]], [&[], BOTH]] {
        let (mut world, trial) = subscribed(ManagerConfig::default(), 2);
        start_services(&mut world, before);
        let node = world.add_node();
        world.join(node, 0);
        world.run_for(5 * SECOND);
        stop(&mut world, node);

        // The second incarnation publishes, and never reaches the cluster.
        world.partition(&[&[0, 1], &[node]]);
        start_services(&mut world, BOTH);
        world.restart(node, RESTART);
        publish(&mut world, &trial, node, 1);
        stop(&mut world, node);
        world.heal();
        assert_eq!(events(&trial), []);

        start_services(&mut world, after);
        world.restart(node, RESTART);
        world.run_for(20 * SECOND);
        assert_eq!(events(&trial), [Gap]);
    }
}

/// A process that never replies.
#[derive(Debug)]
struct Impostor;

impl Actor for Impostor {
    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}
}

/// Whether a new subscription on node 1 is confirmed within a second.
fn can_subscribe(world: &mut World, trial: &Trial) -> bool {
    trial.spawn_subscriber(world, 1, Topic(2));
    world.run_for(SECOND);
    trial.ledger().subscribers.values().all(|it| it.since.is_some())
}

#[test]
fn an_impostor_with_the_topic_servers_name_delays_subscriptions_only_at_first() {
    let (mut world, trial) = subscribed(ManagerConfig::default(), 2);
    start_services(&mut world, &[]);
    let node = world.add_node();
    let name = Some(topic_server());
    world.spawn_with(node, Box::new(Impostor), SpawnOptions { name, ..SpawnOptions::default() });
    world.join(node, 0);

    world.run_for(6 * SECOND);
    assert!(can_subscribe(&mut world, &trial));
}

/// Nodes under HyParView. Node 1 has a subscriber of topic 0.
fn partial_view() -> (World, Trial) {
    subscribed(HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into(), 8)
}

/// A new node publishes behind a partition, and restarts before it ever reaches the cluster.
#[test]
#[ignore = "long tier"]
fn under_a_partial_view_a_gap_follows_a_publisher_that_restarted_before_the_first_contact() {
    for (contact, has_restarted) in [(1, true), (7, true), (7, false)] {
        let (mut world, trial) = partial_view();
        let node = world.add_node();

        if has_restarted {
            world.partition(&[&[node], &Vec::from_iter(0..node)]);
            world.join(node, contact);
            publish(&mut world, &trial, node, 5);
            world.crash(node);
            world.restart(node, RESTART);
            world.heal();
        }

        world.join(node, contact);
        world.run_for(30 * SECOND);
        assert_eq!(events(&trial), *has_restarted.then_some(Gap).as_slice(), "through {contact}");
    }
}

/// The node is connected for a while before its topic server starts.
#[test]
fn under_a_partial_view_a_proven_restart_leaves_no_gap_when_its_server_starts_later() {
    let (mut world, trial) = partial_view();
    let node = world.add_node();
    world.join(node, 1);
    world.run_for(10 * SECOND);
    stop(&mut world, node);

    start_services(&mut world, &[]);
    world.restart(node, RESTART);
    world.join(node, 1);
    assert!(world.run_until(|world| world.is_connected(node, 1), 10 * SECOND));
    world.run_for(2 * SECOND);

    for service in BOTH {
        let (actor, options) = service().program();
        world.spawn_with(node, actor, options);
    }
    world.run_for(10 * SECOND);

    publish(&mut world, &trial, node, 1);
    assert_eq!(events(&trial), [Message(0)]);
}
