//! Relayed messages whose next lane is closed: they take another path or wait for the lane.

use super::super::waiting::{MAX_BYTES, MAX_MESSAGES, MAX_WAIT};
use super::*;
use crate::interface::testing::{instance, spec};
use crate::types::Epoch;

impl World {
    /// Passes a change to a node's relay component, and delivers the resulting frames.
    fn change(&mut self, node: usize, change: &Change) {
        self.step(node, |relay, cx, transport| relay.on_change(cx, transport, change));
        self.settle();
    }

    fn open_lane(&mut self, from: usize, to: usize) {
        self.net.open_lane(from, to);
        self.change(from, &Change::LaneOpened { node: id(to) });
    }

    fn end_session(&mut self, from: usize, to: usize) {
        let instance = instance(to);
        let spec = spec(to);
        let epoch = Epoch(1);
        let reason = CloseReason::Broken;
        self.net.forget(from, to);
        self.change(from, &Change::PeerDown { instance, spec, epoch, reason });
    }
}

#[test]
fn a_target_with_a_closed_lane_is_reached_through_other_nodes() {
    let mut world = World::new(4, &[(0, 1), (1, 2), (0, 2), (2, 3)]);
    world.net.close_lane(0, 2);

    world.send(0, 2, "by 1").unwrap();
    assert_eq!(world.texts(2), ["by 1"]);

    // A node on the path does the same, as long as the ttl permits more hops.
    world.net.close_lane(1, 2);
    world.net.link(1, 3);
    world.send(0, 2, "by 1 and 3").unwrap();
    assert_eq!(world.texts(2), ["by 1", "by 1 and 3"]);
    world.assert_no_duplicate_sends();
}

#[test]
fn a_closed_lane_at_the_last_hop_is_not_reported_as_an_exceeded_ttl() {
    let mut config = Config::default();
    config.relay.ttl = 1;
    let mut world = World::with(4, &line(3), &config);
    world.hops.insert(0, 1);

    // For contrast: node 1 has no link to node 3, so this message does exceed its ttl.
    world.send_to(0, id(3), "too far").unwrap();
    world.net.nodes[1].routes.partition(vec![]);

    world.net.close_lane(1, 2);
    world.send(0, 2, "lane down").unwrap();
    assert_eq!(world.failed.len(), 1, "it waits for the lane");

    world.end_session(1, 2);
    let reasons: Vec<_> = world.failed.iter().map(|(_, _, reason)| *reason).collect();
    assert_eq!(reasons, [RelayFailure::Expired, RelayFailure::NoWay]);
}

#[test]
fn a_flooded_message_waits_for_a_closed_lane_and_is_forwarded_once_when_it_opens() {
    // The only path to node 3 is 0 - 1 - 2 - 3. Node 4 is a dead end that is linked to node 1.
    let mut world = World::new(5, &line(4));
    world.net.link(1, 4);

    // Node 1 floods the message to node 4, but must queue the copy for node 2.
    world.net.close_lane(1, 2);
    world.send(0, 3, "early").unwrap();
    assert!(world.texts(3).is_empty());

    // Only the lane to node 2 releases that copy.
    world.open_lane(1, 4);
    assert!(world.texts(3).is_empty(), "another lane");
    world.open_lane(1, 2);
    assert_eq!(world.texts(3), ["early"]);

    // A second `LaneOpened` sends no duplicate, and node 1 has dropped nothing.
    world.open_lane(1, 2);
    world.assert_no_duplicate_sends();
    assert_eq!(world.counters(1).ended, 0);
}

#[test]
fn the_wait_for_a_lane_times_out() {
    for (after, arrives) in [(MAX_WAIT, true), (MAX_WAIT + Duration::from_nanos(1), false)] {
        let mut world = World::new(3, &line(3));
        world.net.close_lane(1, 2);
        world.send(0, 2, "early").unwrap();

        world.net.now += after;
        world.open_lane(1, 2);

        assert_eq!(world.texts(2).len(), usize::from(arrives));
        assert_eq!(world.counters(1).ended, u64::from(!arrives));
    }
}

#[test]
fn the_number_of_queued_messages_is_bounded() {
    let mut world = World::new(3, &line(3));
    world.net.close_lane(1, 2);

    for _ in 0..=MAX_MESSAGES {
        world.send(0, 2, "early").unwrap();
    }
    assert_eq!(world.counters(1).ended, 1);

    world.open_lane(1, 2);
    assert_eq!(world.texts(2).len(), MAX_MESSAGES);
}

#[test]
fn the_size_of_queued_messages_is_bounded() {
    let long = "x".repeat(60_000);
    let fit = MAX_BYTES / long.len();
    let mut world = World::new(3, &line(3));
    world.net.close_lane(1, 2);

    for _ in 0..=fit {
        world.send(0, 2, &long).unwrap();
    }
    assert_eq!(world.counters(1).ended, 1);

    world.open_lane(1, 2);
    assert_eq!(world.texts(2).len(), fit);
}

#[test]
fn a_message_whose_only_lane_never_opened_is_reported() {
    let mut world = World::new(3, &line(3));
    world.send(0, 2, "first").unwrap();

    world.net.close_lane(1, 2);
    world.send(0, 2, "second").unwrap();
    assert_eq!(world.failed, []);

    world.end_session(1, 2);
    assert_eq!(world.failed, [(0, 2, RelayFailure::NoWay)]);
}
