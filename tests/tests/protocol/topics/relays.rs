//! Topic servers that are not directly connected. They synchronize in *rounds*, in which one server
//! broadcasts a request and the others report back. If a round fails, they fall back to unicast.

use std::cell::Cell;
use std::rc::Rc;

use partisan_proto::config::{HyParViewConfig, ManagerConfig, StaticConfig};
use partisan_proto::driver::host::Service;
use partisan_proto::processes::groups::GROUP_SERVER;
use partisan_proto::processes::topics::TopicEvent::{Gap, Message};
use partisan_proto::wire::Frame;
use partisan_proto::{Config, Notification};
use partisan_sim::{Cut, InFlight, Verdict, World, WorldOptions};

use super::restarts::{events, publish, start_services, stop, subscribed, subscribed_in};
use super::{SECOND, Topic, Trial};
use crate::setup::{count_frames, drop_frames};

const NODES: usize = 20;
/// The wire tags of the messages between topic servers.
const SYNC: u8 = 7;
const ROUND: u8 = 8;
const REPORT: u8 = 9;

/// Node 1 has a subscriber of topic 0, and each node has published to another topic.
fn cluster() -> (World, Trial) {
    let (mut world, trial) = subscribed(HyParViewConfig::default().into(), NODES);
    (0..NODES).for_each(|node| trial.spawn_publisher(&mut world, node, Topic(9), 1));
    world.run_for(5 * SECOND);
    (world, trial)
}

fn wire_tag(sent: &InFlight<'_>) -> Option<u8> {
    let payload = match sent.frame {
        Frame::App { payload, .. } | Frame::Relayed { payload, .. } => payload,
        Frame::Broadcast(message) => &message.payload,
        _ => return None,
    };
    payload.get(8).copied().filter(|_| payload.starts_with(b"\xfftn"))
}

fn is_group_traffic(sent: &InFlight<'_>) -> bool {
    match sent.frame {
        Frame::App { destination, .. } => destination.as_name() == Some(GROUP_SERVER),
        Frame::Relayed { header, .. } => header.destination.as_name() == Some(GROUP_SERVER),
        Frame::Broadcast(_) => wire_tag(sent).is_none(),
        _ => false,
    }
}

/// Counts the relayed frames that carry a unicast `SYNC` message between two servers.
fn relayed_syncs(world: &mut World) -> Rc<Cell<usize>> {
    count_frames(world, |sent| {
        matches!(sent.frame, Frame::Relayed { .. }) && wire_tag(sent) == Some(SYNC)
    })
}

/// Subscribes to topic 2 on node 2. After `pause` seconds, each node publishes to it. Returns how
/// many messages and how many gaps the subscriber received.
fn subscribe_and_publish_from_all(world: &mut World, trial: &Trial, pause: u32) -> (usize, usize) {
    trial.spawn_subscriber(world, 2, Topic(2));

    // The simulator may delay the subscriber's start, and the ledger has no entry for it until then.
    let is_confirmed = |_: &World| {
        let ledger = trial.ledger();
        ledger.subscribers.values().any(|it| it.topic.as_str() == "topic 2" && it.since.is_some())
    };
    assert!(world.run_until(is_confirmed, SECOND));
    world.run_for(pause * SECOND);

    world.live().collect::<Vec<_>>().into_iter().for_each(|node| {
        trial.spawn_publisher(world, node, Topic(2), 1);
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
    assert_eq!(subscribe_and_publish_from_all(&mut world, &trial, 0), (NODES, 0));
    // A unicast to each server and its reply would take more than four frames per server.
    assert!(syncs.get() < NODES, "{} frames", syncs.get());
}

#[test]
#[ignore = "long tier"]
fn a_joining_node_learns_all_subscriptions_in_a_round_and_its_shutdown_causes_no_gap() {
    let (mut world, trial) = cluster();
    let syncs = relayed_syncs(&mut world);

    let node = world.add_node();
    let began = world.now();
    world.join(node, 7);
    world.run_for(3 * SECOND);
    publish(&mut world, &trial, node, 2);
    assert_eq!(subscribe_and_publish_from_all(&mut world, &trial, 0), (NODES + 1, 0));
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
fn servers_that_miss_a_round_are_synced_by_unicast_and_the_delay_causes_a_gap() {
    // A late confirmation causes a gap only if its node has published to the topic.
    for (lost, topic) in [(ROUND, 2), (REPORT, 2), (ROUND, 9)] {
        let (mut world, trial) = cluster();
        (0..NODES).for_each(|node| trial.spawn_publisher(&mut world, node, Topic(topic), 1));
        drop_frames(&mut world, move |sent| wire_tag(sent) == Some(lost));

        let node = world.add_node();
        world.join(node, 7);
        world.run_for(10 * SECOND);

        let (messages, gaps) = subscribe_and_publish_from_all(&mut world, &trial, 5);
        assert_eq!((messages, gaps > 0), (NODES + 1, topic == 2), "{lost}, topic {topic}");
        assert_eq!(trial.problem(&mut world), None);
    }
}

#[test]
#[ignore = "long tier"]
fn replies_to_a_round_are_routed_around_a_frozen_node() {
    let (mut world, trial) = cluster();
    let frozen = (3..NODES).min_by_key(|node| world.hosts()[*node].name().id()).unwrap();
    world.pause(frozen);

    trial.spawn_subscriber(&mut world, 2, Topic(2));
    world.run_for(3 * SECOND);
    let others = (0..NODES).filter(|node| *node != frozen);
    others.for_each(|node| trial.spawn_publisher(&mut world, node, Topic(2), 1));
    world.run_for(SECOND);

    world.resume(frozen);
    world.run_for(10 * SECOND);
    assert_eq!(trial.problem(&mut world), None);
    assert!(trial.ledger().subscribers.values().all(|it| it.since.is_some()));
}

/// Whether a path of sessions leads from one node to another around a third.
fn has_path_around(world: &World, from: usize, to: usize, around: usize) -> bool {
    let mut reached = vec![from];
    let mut others = Vec::from_iter(world.live().filter(|node| ![from, around].contains(node)));
    while let Some(node) = reached.pop_if(|node| *node != to) {
        reached.extend(others.extract_if(.., |other| world.is_connected(node, *other)));
    }
    !reached.is_empty()
}

/// The frozen node may delay group updates, rounds, or the replies to rounds.
#[test]
#[ignore = "long tier"]
fn a_new_publisher_reaches_its_subscriber_whichever_other_node_is_frozen() {
    // With the extra seeds, an old path leads through the frozen node (20, 41), the directory is slow (84),
    // or the publisher is busy (100, 208).
    let seeds = (0..10).chain([20, 41, 84, 100, 208]);
    for (seed, nodes) in seeds.flat_map(|seed| [(seed, 5), (seed, 12)]) {
        let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
        let config = Config { manager, ..Config::default() }.into();
        let options = WorldOptions { seed, config, ..WorldOptions::default() };
        let (mut world, trial) = subscribed_in(options, nodes);
        start_services(&mut world, &[|| Service::Groups]);
        let mut sent = Vec::new();

        for frozen in (0..nodes).filter(|node| *node != 1) {
            let node = world.add_node();
            world.join(node, 0);
            world.run_for(20 * SECOND);
            // With three neighbors for each node, one node sometimes holds the overlay together.
            if !has_path_around(&world, node, 1, frozen) {
                continue;
            }

            world.pause(frozen);
            let (server, options) = Service::Topics.program();
            world.spawn_with(node, server, options);
            publish(&mut world, &trial, node, 3);
            world.resume(frozen);
            world.run_for(10 * SECOND);

            sent.extend([0, 1, 2].map(Message));
            let got = Vec::from_iter(events(&trial).into_iter().filter(|it| *it != Gap));
            assert_eq!(got, sent, "seed {seed}: node {frozen} of {nodes} was frozen");
        }
    }
}

/// A lost answer costs another round, and also the first publications if the directory is slow.
#[test]
#[ignore = "long tier"]
fn an_answer_that_overtakes_the_search_still_reaches_the_new_server() {
    const NODES: usize = 12;
    let round_frames = |seed, slow: Option<usize>| {
        let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
        let config = Config { manager, ..Config::default() }.into();
        let options = WorldOptions { seed, config, ..WorldOptions::default() };
        let (mut world, trial) = subscribed_in(options, NODES);
        start_services(&mut world, &[]);
        let node = world.add_node();
        world.join(node, 0);
        world.run_for(20 * SECOND);

        let is_own_round =
            move |sent: &InFlight<'_>| sent.from == node && wire_tag(sent) == Some(ROUND);
        let round_frames = count_frames(&mut world, is_own_round);
        world.rule(move |sent: &InFlight<'_>| match wire_tag(sent) {
            Some(ROUND) if Some(sent.to) == slow => Verdict::Delay(SECOND / 50),
            _ => Verdict::Pass,
        });
        for (server, options) in [Service::Groups, Service::Topics].map(Service::program) {
            world.spawn_with(node, server, options);
        }
        publish(&mut world, &trial, node, 1);
        assert_eq!(events(&trial), [Message(0)], "seed {seed}: rounds reach {slow:?} late");
        round_frames.get()
    };

    // Most overlays need only the search and its receipt, to each of three neighbors.
    let undelayed = [0, 1, 2].map(|seed| (seed, round_frames(seed, None)));
    assert!(undelayed.iter().any(|(_, frames)| *frames == 2 * 3), "{undelayed:?}");
    for (seed, usual) in undelayed {
        for slow in 0..NODES {
            let frames = round_frames(seed, Some(slow));
            assert!(frames <= usual, "seed {seed}, node {slow}: {frames} frames, not {usual}");
        }
    }
}

/// Nodes start their topic servers on first use, as they do under the tokio driver.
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
        trial.spawn_subscriber(&mut world, reader, Topic(0));
        let is_confirmed =
            |_: &World| trial.ledger().subscribers.values().any(|it| it.since.is_some());
        assert!(world.run_until(is_confirmed, SECOND));

        start(&mut world, writer);
        publish(&mut world, &trial, writer, 2);
        assert_eq!(events(&trial), [Message(0), Message(1)], "from {writer} to {reader}");
    }
}

#[test]
#[ignore = "long tier"]
fn a_server_that_stops_before_its_first_round_completes_causes_no_gap() {
    let (mut world, trial) = cluster();
    drop_frames(&mut world, |sent| wire_tag(sent) == Some(REPORT));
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
fn a_crashed_server_that_the_group_never_listed_is_declared_dead_with_a_gap() {
    let (mut world, trial) = subscribed(ManagerConfig::Static(StaticConfig::default()), 2);
    start_services(&mut world, &[|| Service::Groups]);
    let node = world.add_node();
    // A line, with node 0 between the subscriber and the new node.
    [(0, 1), (0, node), (node, 0)].into_iter().for_each(|(from, to)| _ = world.join(from, to));
    world.run_for(20 * SECOND);

    drop_frames(&mut world, move |sent| sent.from == node && is_group_traffic(sent));
    let (server, options) = Service::Topics.program();
    world.spawn_with(node, server, options);
    publish(&mut world, &trial, node, 2);
    assert_eq!(events(&trial), [Message(0), Message(1)]);

    world.crash(node);
    world.run_for(30 * SECOND);
    assert_eq!(events(&trial), [Message(0), Message(1), Gap]);
    assert_eq!(trial.problem(&mut world), None);
}

/// Nodes 0 and 2 have lost their direct link. A subscription on node 2 is confirmed only once node
/// 0, which is paused, has acknowledged it.
#[test]
fn a_subscription_waits_for_a_former_neighbor() {
    let (mut world, trial) = subscribed(ManagerConfig::default(), 3);
    [0, 2].into_iter().for_each(|node| world.network_mut().refuse_dials(node, true));
    world.cut(0, 2, Cut::Reset);
    world.run_for(20 * SECOND);

    world.pause(0);
    let syncs = relayed_syncs(&mut world);
    trial.spawn_subscriber(&mut world, 2, Topic(2));
    let is_confirmed = |_: &World| trial.ledger().subscribers.values().all(|it| it.since.is_some());
    assert!(world.run_until(|_| syncs.get() > 0, SECOND));
    assert!(!world.run_until(is_confirmed, SECOND / 4));

    world.resume(0);
    assert!(world.run_until(is_confirmed, SECOND / 4));
}

#[test]
#[ignore = "long tier"]
fn a_joining_node_does_not_reply_to_rounds_from_before_its_join() {
    let (mut world, trial) = cluster();
    let node = world.add_node();
    let answers =
        count_frames(&mut world, move |sent| sent.from == node && wire_tag(sent) == Some(REPORT));

    world.join(node, 7);
    world.run_for(10 * SECOND);
    assert_eq!(answers.get(), 0);
    assert_eq!(subscribe_and_publish_from_all(&mut world, &trial, 0), (NODES + 1, 0));
}

#[test]
fn nodes_that_join_a_line_do_not_report_an_old_round_as_a_missed_broadcast() {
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

    // The subscription's round falls between two ordinary broadcasts of the same node.
    world.broadcast(0, vec![1]);
    trial.spawn_subscriber(&mut world, 0, Topic(2));
    world.run_for(2 * SECOND);
    world.broadcast(0, vec![2]);
    lengthen(&mut world, 2);
    world.run_for(600 * SECOND);

    let mut notifications = (0..8).flat_map(|node| world.notifications(node)).map(|(_, it)| it);
    assert_eq!(notifications.find(|it| matches!(it, Notification::BroadcastsMissed { .. })), None);
}
