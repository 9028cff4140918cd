//! Servers that are not connected: rounds, and what stands in for them.

use std::cell::Cell;
use std::rc::Rc;

use partisan_proto::config::{HyParViewConfig, ManagerConfig, StaticConfig};
use partisan_proto::processes::groups::GROUP_SERVER;
use partisan_proto::processes::host::Service;
use partisan_proto::processes::topics::TopicEvent::{Gap, Message};
use partisan_proto::wire::Frame;
use partisan_proto::{Config, Notification};
use partisan_sim::{Cut, InFlight, World, WorldOptions};

use super::disturbed::{events, publish, start_services, stop, subscribed};
use super::{SECOND, Trial};
use crate::setup::{count_frames, drop_frames};

const NODES: usize = 20;
/// The variants of the messages between servers.
const SYNC: u8 = 7;
const ROUND: u8 = 8;
const REPORT: u8 = 9;

/// Node 1 has a subscriber of topic 0, and each node has published to another topic.
fn cluster() -> (World, Trial) {
    let (mut world, trial) = subscribed(HyParViewConfig::default().into(), NODES);
    (0..NODES).for_each(|node| trial.spawn(&mut world, node, [1, 9], 1, false));
    world.run_for(5 * SECOND);
    (world, trial)
}

fn variant(flying: &InFlight<'_>) -> Option<u8> {
    let payload = match flying.frame {
        Frame::App { payload, .. } | Frame::Relayed { payload, .. } => payload,
        Frame::Broadcast(message) => &message.payload,
        _ => return None,
    };
    payload.get(8).copied().filter(|_| payload.starts_with(b"\xfftn"))
}

fn is_of_groups(flying: &InFlight<'_>) -> bool {
    match flying.frame {
        Frame::App { destination, .. } => destination.as_name() == Some(GROUP_SERVER),
        Frame::Relayed { header, .. } => header.destination.as_name() == Some(GROUP_SERVER),
        Frame::Broadcast(_) => variant(flying).is_none(),
        _ => false,
    }
}

/// Counts the frames that relay a message on the link between two servers.
fn relayed_syncs(world: &mut World) -> Rc<Cell<usize>> {
    count_frames(world, |flying| {
        matches!(flying.frame, Frame::Relayed { .. }) && variant(flying) == Some(SYNC)
    })
}

/// Node 2 subscribes to topic 2. After `pause` each node publishes to it. Returns the numbers of messages
/// and gaps.
fn hear_all(world: &mut World, trial: &Trial, pause: u32) -> (usize, usize) {
    trial.spawn(world, 2, [2, 2], 0, false);
    let is_answered = |_: &World| trial.ledger().subscribers.values().all(|it| it.since.is_some());
    world.run_for(SECOND / 100);
    assert!(world.run_until(is_answered, SECOND));
    world.run_for(pause * SECOND);
    world.live().collect::<Vec<_>>().into_iter().for_each(|node| {
        trial.spawn(world, node, [1, 2], 1, false);
    });
    world.run_for(5 * SECOND);
    let ledger = trial.ledger();
    let subscriber = ledger.subscribers.values().find(|it| it.topic.as_str() == "topic 2").unwrap();
    let count = |is: fn(&_) -> bool| subscriber.events.iter().filter(|(_, it)| is(it)).count();
    (count(|it| matches!(it, Message(_))), count(|it| *it == Gap))
}

#[test]
#[ignore = "long tier"]
fn a_round_confirms_a_subscription_on_all_nodes() {
    let (mut world, trial) = cluster();
    let syncs = relayed_syncs(&mut world);
    assert_eq!(hear_all(&mut world, &trial, 0), (NODES, 0));
    // A message to each server and its answer would take more than four frames for each.
    assert!(syncs.get() < NODES, "{} frames", syncs.get());
}

#[test]
#[ignore = "long tier"]
fn a_newcomer_learns_all_subscriptions_by_a_round_and_its_stop_leaves_no_gap() {
    let (mut world, trial) = cluster();
    let syncs = relayed_syncs(&mut world);
    let node = world.add_node();
    let began = world.now();
    world.join(node, 7);
    world.run_for(3 * SECOND);
    publish(&mut world, &trial, node, 2);
    assert_eq!(hear_all(&mut world, &trial, 0), (NODES + 1, 0));
    // Four messages on each new link would take more than eight frames for each node.
    assert!(syncs.get() < 4 * NODES, "{} frames", syncs.get());
    stop(&mut world, node);
    world.run_for(10 * SECOND);
    assert_eq!(events(&trial), [Message(0), Message(1)]);
    let ledger = trial.ledger();
    let mut all = ledger.subscribers.values().flat_map(|it| &it.events);
    assert_eq!(all.find(|(at, it)| *it == Gap && *at >= began), None);
}

#[test]
#[ignore = "long tier"]
fn servers_that_no_round_reaches_get_messages_of_their_own_and_their_delay_is_a_gap() {
    // A late confirmation causes a gap only if its node has published to the topic.
    for (lost, topic) in [(ROUND, 2), (REPORT, 2), (ROUND, 9)] {
        let (mut world, trial) = cluster();
        (0..NODES).for_each(|node| trial.spawn(&mut world, node, [1, topic], 1, false));
        drop_frames(&mut world, move |flying| variant(flying) == Some(lost));
        let node = world.add_node();
        world.join(node, 7);
        world.run_for(10 * SECOND);
        let (messages, gaps) = hear_all(&mut world, &trial, 5);
        assert_eq!((messages, gaps > 0), (NODES + 1, topic == 2), "{lost}, topic {topic}");
        assert_eq!(trial.problem(&mut world), None);
    }
}

#[test]
#[ignore = "long tier"]
fn the_answers_behind_a_frozen_node_take_another_way() {
    let (mut world, trial) = cluster();
    let frozen = (3..NODES).min_by_key(|node| world.hosts()[*node].name().id()).unwrap();
    world.pause(frozen);
    trial.spawn(&mut world, 2, [2, 2], 0, false);
    world.run_for(3 * SECOND);
    let others = (0..NODES).filter(|node| *node != frozen);
    others.for_each(|node| trial.spawn(&mut world, node, [1, 2], 1, false));
    world.run_for(SECOND);
    world.resume(frozen);
    world.run_for(10 * SECOND);
    assert_eq!(trial.problem(&mut world), None);
    assert!(trial.ledger().subscribers.values().all(|it| it.since.is_some()));
}

/// The frozen node may hold up the news of the group, the rounds, or their answers.
#[test]
#[ignore = "long tier"]
fn a_new_publisher_reaches_its_subscriber_beside_any_frozen_node() {
    for nodes in [5, 12] {
        let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() };
        let (mut world, trial) = subscribed(manager.into(), nodes);
        start_services(&mut world, &[|| Service::Groups]);
        let mut sent = Vec::new();
        for frozen in (0..nodes).filter(|node| *node != 1) {
            let node = world.add_node();
            world.join(node, 0);
            world.run_for(20 * SECOND);
            world.pause(frozen);
            let (server, options) = Service::Topics.program();
            world.spawn_with(node, server, options);
            publish(&mut world, &trial, node, 3);
            world.resume(frozen);
            world.run_for(10 * SECOND);
            sent.extend([0, 1, 2].map(Message));
            let got = Vec::from_iter(events(&trial).into_iter().filter(|it| *it != Gap));
            assert_eq!(got, sent, "node {frozen} of {nodes} was frozen");
        }
    }
}

/// The nodes start their servers when they first need them, as those of the driver do.
#[test]
#[ignore = "long tier"]
fn the_first_publication_of_a_node_reaches_a_subscriber_whose_server_has_just_started() {
    const NODES: usize = 8;
    for (reader, writer) in (0..NODES).flat_map(|one| (0..one).map(move |other| (one, other))) {
        let manager = match (reader + writer) % 2 {
            0 => HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into(),
            _ => ManagerConfig::Static(StaticConfig::default()),
        };
        let config = Config { manager, ..Config::default() }.into();
        let mut world = World::new(WorldOptions { config, ..WorldOptions::default() });
        let trial = Trial::default();
        world.add_nodes(NODES);
        (1..NODES).for_each(|node| _ = world.join(node, node / 2));
        world.run_for(20 * SECOND);
        let start = |world: &mut World, node| {
            for (server, options) in [Service::Groups, Service::Topics].map(Service::program) {
                world.spawn_with(node, server, options);
            }
        };
        start(&mut world, reader);
        trial.spawn(&mut world, reader, [0, 0], 0, false);
        let is_answered =
            |_: &World| trial.ledger().subscribers.values().any(|it| it.since.is_some());
        assert!(world.run_until(is_answered, SECOND));
        start(&mut world, writer);
        publish(&mut world, &trial, writer, 2);
        assert_eq!(events(&trial), [Message(0), Message(1)], "from {writer} to {reader}");
    }
}

#[test]
#[ignore = "long tier"]
fn a_server_that_stops_before_the_answers_to_its_search_leaves_no_gap() {
    let (mut world, trial) = cluster();
    drop_frames(&mut world, |flying| variant(flying) == Some(REPORT));
    start_services(&mut world, &[|| Service::Groups]);
    let node = world.add_node();
    world.join(node, 7);
    world.run_for(20 * SECOND);
    let (server, options) = Service::Topics.program();
    let began = world.now();
    world.spawn_with(node, server, options);
    world.run_for(SECOND / 4);
    stop(&mut world, node);
    world.run_for(40 * SECOND);
    let ledger = trial.ledger();
    let mut all = ledger.subscribers.values().flat_map(|it| &it.events);
    assert_eq!(all.find(|(at, it)| *it == Gap && *at >= began), None);
}

#[test]
fn a_server_that_the_group_never_lists_is_given_up_with_a_gap() {
    let (mut world, trial) = subscribed(ManagerConfig::Static(StaticConfig::default()), 2);
    start_services(&mut world, &[|| Service::Groups]);
    let node = world.add_node();
    [(0, 1), (0, node), (node, 0)].into_iter().for_each(|(from, to)| _ = world.join(from, to));
    world.run_for(20 * SECOND);
    drop_frames(&mut world, move |flying| flying.from == node && is_of_groups(flying));
    let (server, options) = Service::Topics.program();
    world.spawn_with(node, server, options);
    publish(&mut world, &trial, node, 2);
    assert_eq!(events(&trial), [Message(0), Message(1)]);
    world.crash(node);
    world.run_for(30 * SECOND);
    assert_eq!(events(&trial), [Message(0), Message(1), Gap]);
    assert_eq!(trial.problem(&mut world), None);
}

#[test]
fn a_subscription_waits_for_a_former_neighbor() {
    let (mut world, trial) = subscribed(ManagerConfig::default(), 3);
    [0, 2].into_iter().for_each(|node| world.network_mut().refuse_dials(node, true));
    world.cut(0, 2, Cut::Reset);
    world.run_for(20 * SECOND);
    world.pause(0);
    let syncs = relayed_syncs(&mut world);
    trial.spawn(&mut world, 2, [2, 2], 0, false);
    let is_answered = |_: &World| trial.ledger().subscribers.values().all(|it| it.since.is_some());
    assert!(world.run_until(|_| syncs.get() > 0, SECOND));
    assert!(!world.run_until(is_answered, SECOND / 4));
    world.resume(0);
    assert!(world.run_until(is_answered, SECOND / 4));
}

#[test]
#[ignore = "long tier"]
fn a_newcomer_answers_no_round_from_before_its_time() {
    let (mut world, trial) = cluster();
    let node = world.add_node();
    let answers = count_frames(&mut world, move |flying| {
        flying.from == node && variant(flying) == Some(REPORT)
    });
    world.join(node, 7);
    world.run_for(10 * SECOND);
    assert_eq!(answers.get(), 0);
    assert_eq!(hear_all(&mut world, &trial, 0), (NODES + 1, 0));
}

#[test]
fn newcomers_in_a_row_do_not_take_an_old_round_for_a_missed_broadcast() {
    let (mut world, trial) = subscribed(ManagerConfig::Static(StaticConfig::default()), 2);
    let lengthen = |world: &mut World, nodes: usize| {
        for _ in 0..nodes {
            let node = world.add_node();
            world.join(node, node - 1);
            world.join(node - 1, node);
        }
        world.run_for(10 * SECOND);
    };
    world.join(0, 1);
    lengthen(&mut world, 4);
    world.broadcast(0, vec![1]);
    trial.spawn(&mut world, 0, [2, 2], 0, false);
    world.run_for(2 * SECOND);
    world.broadcast(0, vec![2]);
    lengthen(&mut world, 2);
    world.run_for(600 * SECOND);
    let mut told = (0..8).flat_map(|node| world.notifications(node)).map(|(_, it)| it);
    assert_eq!(told.find(|it| matches!(it, Notification::BroadcastsMissed { .. })), None);
}
