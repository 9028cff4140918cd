//! Publications that travel over sessions on demand.

use partisan_proto::Config;
use partisan_proto::config::{HyParViewConfig, OnDemandConfig};
use partisan_proto::processes::topics::TopicEvent::{Gap, Message, Missed};
use partisan_proto::types::HandlerId;
use partisan_proto::wire::Frame;
use partisan_sim::{InFlight, World};

use super::restarts::{events, publish, subscribed_with};
use super::{SECOND, Topic, Trial, is_publication};
use crate::setup::{count_frames, drop_frames};

const NODES: usize = 12;

/// Node 1 has a subscriber of topic 0. Also returns a node that is not its neighbor. The idle
/// timeout is so short that sessions on demand close between two publications.
fn cluster() -> (World, Trial, usize) {
    bounded_cluster(NODES)
}

fn bounded_cluster(max_sessions: usize) -> (World, Trial, usize) {
    let manager = HyParViewConfig { active_size: 3, ..HyParViewConfig::default() }.into();
    let on_demand = OnDemandConfig { max_sessions, idle: SECOND / 10, ..OnDemandConfig::enabled() };
    let (world, trial) = subscribed_with(Config { manager, on_demand, ..Config::default() }, NODES);
    let non_neighbor = (2..NODES).find(|node| !world.is_connected(1, *node)).unwrap();
    (world, trial, non_neighbor)
}

fn is_relayed_publication(sent: &InFlight<'_>) -> bool {
    matches!(sent.frame, Frame::Relayed { payload, .. } if payload.first() == Some(&0x70))
}

#[test]
#[ignore = "long tier"]
fn publications_need_no_relay_or_address_lookup_and_survive_idle_closes() {
    let (mut world, trial, non_neighbor) = cluster();
    let relayed = count_frames(&mut world, is_relayed_publication);
    let broadcasts = count_frames(
        &mut world,
        |sent| matches!(sent.frame, Frame::Broadcast(it) if it.handler == HandlerId::of(&"partisan.addresses".parse().unwrap())),
    );

    publish(&mut world, &trial, non_neighbor, 6);
    world.run_for(5 * SECOND);

    assert_eq!(events(&trial), [0, 1, 2, 3, 4, 5].map(Message));
    assert_eq!((relayed.get(), broadcasts.get()), (0, 0));
}

#[test]
#[ignore = "long tier"]
fn a_publisher_that_crashes_after_its_session_has_closed_causes_a_gap() {
    let (mut world, trial, non_neighbor) = cluster();

    trial.spawn_publisher(&mut world, non_neighbor, Topic(0), 2);
    world.run_for(SECOND / 2);
    drop_frames(&mut world, is_publication);
    world.run_for(SECOND * 3 / 4);
    let sessions = |node: usize| world.hosts()[node].node().unwrap().routes().on_demand().count();
    assert_eq!((sessions(1), events(&trial)), (0, vec![Message(0)]));

    world.crash(non_neighbor);
    world.run_for(30 * SECOND);
    assert_eq!(events(&trial)[..2], [Message(0), Gap]);
}

#[test]
#[ignore = "long tier"]
fn publications_are_relayed_while_their_node_cannot_be_dialed() {
    let (mut world, trial, non_neighbor) = cluster();
    world.network_mut().refuse_dials(1, true);

    trial.spawn_publisher(&mut world, non_neighbor, Topic(0), 70);
    world.run_for(12 * SECOND);
    let got = events(&trial);
    // A user publishes every 2/3 s, so number 17 is the last one within 12 s.
    assert!(matches!(got[..], [Gap | Missed(_), Message(_), .., Message(17)]), "{got:?}");
    assert!(got[1..].iter().all(|it| matches!(it, Message(_))), "{got:?}");

    // Once dials succeed again, the relaying stops.
    world.network_mut().refuse_dials(1, false);
    world.run_for(25 * SECOND);
    let relayed = count_frames(&mut world, is_relayed_publication);
    world.run_for(15 * SECOND);
    assert_eq!((relayed.get(), events(&trial).pop()), (0, Some(Message(69))));
    assert_eq!(trial.problem(&mut world), None);
}

#[test]
#[ignore = "long tier"]
fn publications_are_relayed_when_max_sessions_allows_no_session_for_them() {
    let (mut world, trial, non_neighbor) = bounded_cluster(1);
    let opened =
        |world: &World| world.hosts()[non_neighbor].node().unwrap().counters().on_demand.opened;
    let before = opened(&world);
    let relayed = count_frames(&mut world, is_relayed_publication);

    publish(&mut world, &trial, non_neighbor, 6);
    world.run_for(5 * SECOND);

    assert_eq!(events(&trial), [0, 1, 2, 3, 4, 5].map(Message));
    assert!(relayed.get() >= 6);
    assert_eq!(opened(&world), before);
}
