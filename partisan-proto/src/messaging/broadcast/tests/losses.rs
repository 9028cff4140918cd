//! Every message is eventually delivered exactly once, even if frames and sessions are lost.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use core::cell::Cell;

use alloc::rc::Rc;
use proptest::prelude::*;

use super::config;
use super::net::{Net, ms};
use crate::types::{Duration, MessageId};

/// A graph with cycles.
const GRAPH: [(usize, usize); 8] = [(0, 1), (1, 2), (2, 3), (3, 4), (4, 0), (0, 2), (1, 4), (3, 1)];

/// No single frame is essential, and traffic stops after the recovery.
#[test]
#[ignore = "long tier"]
fn any_single_lost_frame_is_recovered() {
    for heartbeats in [true, false] {
        for lost in 0.. {
            let mut net = Net::with(5, config(|broadcast| broadcast.heartbeats = heartbeats));
            net.connect_all(&GRAPH);

            // Drops the frame with index `lost`. The loop ends once that is beyond the last frame.
            let count = Rc::new(Cell::new(0));
            let counted = count.clone();
            net.filter = Box::new(move |_, _, _| {
                counted.set(counted.get() + 1);
                counted.get() != lost + 1
            });

            let mut ids = Vec::new();
            for sender in [0, 3, 0] {
                ids.push(net.broadcast(sender));
                net.advance(ms(700));
            }
            let sent = count.get();
            net.advance(Duration::from_secs(90));

            for id in &ids {
                assert_eq!(net.receivers(*id), net.all(), "frame {lost} was lost");
            }

            net.advance(Duration::from_secs(600));
            net.take_log();
            net.advance(Duration::from_secs(600));
            assert!(net.log.is_empty(), "idle nodes send nothing: {:?}", net.log);
            if lost >= sent {
                break;
            }
        }
    }
}

#[test]
fn a_message_that_was_lost_with_the_only_lane_arrives_at_once() {
    let mut net = Net::new(2);
    net.connect(0, 1);
    net.advance(Duration::from_secs(1));

    let id = net.broadcast(0);
    net.lose_lane(0, 1);
    net.advance(Duration::from_secs(1));

    assert_eq!(net.receivers(id), [0, 1]);
}

/// The origin dies right after its first copy. All other nodes must still get the message.
#[test]
fn a_message_that_reached_one_node_reaches_all_after_its_origin_dies() {
    let mut net = Net::new(6);
    net.connect_all(&[(0, 1), (0, 2), (1, 3), (3, 4), (4, 5), (5, 2), (1, 4)]);

    let id = net.broadcast(0);
    net.disconnect(0, 2);
    net.advance(ms(10));
    net.disconnect(0, 1);
    assert_eq!(net.receivers(id), [0, 1]);
    net.advance(Duration::from_secs(30));

    assert_eq!(net.receivers(id), net.all());
}

/// A message is lost if all neighbors have crashed undetected. The next neighbor learns of it from
/// the cache ranges that are sent on a new link, even with anti-entropy disabled.
#[test]
fn messages_lost_with_all_neighbors_reach_the_next_one() {
    for heartbeats in [true, false] {
        let mut net = Net::with(
            4,
            config(|broadcast| {
                broadcast.heartbeats = heartbeats;
                broadcast.exchange.enabled = false;
            }),
        );
        net.connect_all(&[(0, 1), (0, 2), (2, 3)]);
        net.broadcast(0);
        net.advance(Duration::from_secs(2));

        net.disconnect(0, 2);
        let id = net.broadcast(0);
        // The frames in flight to node 1 are lost.
        net.disconnect(0, 1);
        net.advance(Duration::from_secs(60));
        assert_eq!(net.receivers(id), [0]);

        net.connect(0, 3);
        net.advance(Duration::from_secs(1));
        assert_eq!(net.receivers(id), [0, 2, 3], "heartbeats {heartbeats}");
    }
}

/// After a partition, each side gets the messages that the other side sent meanwhile.
#[test]
fn reconnected_partitions_get_the_messages_they_missed() {
    let mut net = Net::new(6);
    // Two triangles, with one link between them.
    net.connect_all(&[(0, 1), (1, 2), (2, 0), (3, 4), (4, 5), (5, 3)]);
    net.connect(0, 3);
    net.broadcast(1);
    net.advance(Duration::from_secs(3));

    net.disconnect(0, 3);
    let ids = [net.broadcast(1), net.broadcast(4), net.broadcast(5), net.broadcast(1)];
    net.advance(Duration::from_secs(60));
    assert_eq!((net.receivers(ids[0]), net.receivers(ids[1])), (vec![0, 1, 2], vec![3, 4, 5]));

    net.connect(2, 4);
    net.advance(Duration::from_secs(10));
    assert!(ids.iter().all(|id| net.receivers(*id) == net.all()));

    let after = net.broadcast(5);
    net.advance(Duration::from_secs(3));
    assert_eq!(net.receivers(after), net.all());
}

/// If the nodes still cache an earlier message, their statuses seem to offer the lost ones too.
#[test]
fn a_long_lost_tail_is_reported_to_the_nodes_behind_the_one_that_lost_it() {
    for earlier in [0, 1] {
        let mut net = Net::with(12, config(|broadcast| broadcast.max_missing = 16));
        (1..12).for_each(|node| net.connect(node - 1, node));

        lose_messages_of_first_node(&mut net, earlier);
        net.advance(Duration::from_secs(10));

        let missed = Vec::from_iter((0..net.peers.len()).map(|node| net.missed(node)));
        assert_eq!(missed[1..], [LOST; 11], "after {earlier} earlier messages");
    }
}

#[test]
fn the_messages_around_a_hole_in_a_cache_are_not_reported() {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (1, 2)]);
    net.advance(Duration::from_secs(1));
    net.disconnect(1, 2);

    // Node 1 caches 100 messages before the hole, and one after it.
    lose_messages_of_first_node(&mut net, 100);
    net.broadcast(0);
    net.advance(Duration::from_secs(5));

    net.connect(1, 2);
    net.advance(Duration::from_secs(10));

    let counters = net.peers[2].broadcasts.counters();
    assert_eq!((counters.delivered, net.missed(2)), (101, LOST));
}

const LOST: u64 = 1_000;

/// Node 0 sends `earlier` messages to node 1, and then [`LOST`] that expire while it is disconnected.
fn lose_messages_of_first_node(net: &mut Net, earlier: usize) {
    net.nodes[0].config.broadcast.cache.age = Duration::from_secs(1);
    net.advance(Duration::from_secs(1));
    (0..earlier).for_each(|_| _ = net.broadcast(0));
    net.advance(Duration::from_secs(1));
    net.disconnect(0, 1);
    (0..LOST).for_each(|_| _ = net.broadcast(0));
    net.advance(Duration::from_secs(5));
    net.connect(0, 1);
}

/// One step of a randomized scenario.
#[derive(Clone, Debug)]
enum Step {
    Broadcast(usize),
    /// Enough broadcasts at once to be announced as a range.
    Run(usize),
    /// Ends a session if there is one, or starts one.
    Toggle(usize),
    Swap(usize, usize, usize),
    Congest(usize, usize, bool),
    Pass(u64),
}

fn step(nodes: usize, pairs: usize) -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..nodes).prop_map(Step::Broadcast),
        1 => (0..nodes).prop_map(Step::Run),
        3 => (0..pairs).prop_map(Step::Toggle),
        1 => (0..nodes, 0..nodes, 0..nodes).prop_map(|(a, b, c)| Step::Swap(a, b, c)),
        1 => (0..nodes, 0..nodes, any::<bool>()).prop_map(|(a, b, on)| Step::Congest(a, b, on)),
        4 => (0..60u64).prop_map(Step::Pass),
        1 => (500..20_000u64).prop_map(Step::Pass),
    ]
}

const NODES: usize = 6;

fn perform(net: &mut Net, step: &Step, ids: &mut Vec<MessageId>) {
    let pairs: Vec<_> = (0..NODES).flat_map(|a| (a + 1..NODES).map(move |b| (a, b))).collect();
    match *step {
        Step::Broadcast(node) => {
            let handler = super::net::handler("default");
            ids.extend(net.try_broadcast(node, handler, b"x"));
        }
        Step::Run(node) => (0..10).for_each(|_| perform(net, &Step::Broadcast(node), ids)),
        Step::Toggle(pair) => {
            let (a, b) = pairs[pair];
            match net.is_linked(a, b) {
                true => net.disconnect(a, b),
                false => net.connect(a, b),
            }
        }
        Step::Swap(a, gone, new) => {
            let three = BTreeSet::from([a, gone, new]).len() == 3;
            if three && net.is_linked(a, gone) && !net.is_linked(a, new) {
                net.swap(a, gone, new);
            }
        }
        Step::Congest(a, b, on) if net.is_linked(a, b) => net.congest(a, b, on),
        Step::Congest(..) => {}
        Step::Pass(span) => net.advance(ms(span)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    /// Checks delivery and quiescence at the end. `Net` checks its invariants at every step.
    #[test]
    #[ignore = "long tier"]
fn every_message_is_delivered_exactly_once_under_churn(
        steps in proptest::collection::vec(step(NODES, NODES * (NODES - 1) / 2), 1..60),
        heartbeats in any::<bool>(),
    ) {
        let mut net = Net::with(NODES, config(|broadcast| broadcast.heartbeats = heartbeats));
        net.connect_all(&[(0, 1), (1, 2), (2, 3), (3, 4), (4, 5), (5, 0), (1, 4)]);

        let mut ids = Vec::new();
        let began = net.now;
        for step in &steps {
            perform(&mut net, step, &mut ids);
            if net.now.since(began) > Duration::from_secs(60) {
                break;
            }
        }

        // Heal: clear all congestion and restore the ring.
        for a in 0..NODES {
            for b in a + 1..NODES {
                if net.is_linked(a, b) {
                    net.congest(a, b, false);
                    net.congest(b, a, false);
                }
            }
            let next = (a + 1) % NODES;
            if !net.is_linked(a, next) {
                net.connect(a, next);
            }
        }
        net.advance(Duration::from_secs(45));

        for id in &ids {
            prop_assert_eq!(net.receivers(*id), net.all(), "{} of {:?}", id, ids);
        }

        let last = net.broadcast(0);
        net.advance(Duration::from_secs(3));
        prop_assert_eq!(net.receivers(last), net.all());

        net.advance(Duration::from_secs(900));
        net.take_log();
        net.advance(Duration::from_secs(600));
        prop_assert!(net.log.is_empty());
    }
}
