//! Basic Plumtree behavior: delivery, eager and lazy push, GRAFT, PRUNE and root election.

use alloc::vec;
use alloc::vec::Vec;

use super::config;
use super::net::{Net, handler, message, ms, payloads, plumtree};
use crate::config::{HandlerOptions, OwnTrees};
use crate::interface::testing::{clique, ring};
use crate::messaging::broadcast::BroadcastCounters;
use crate::types::{CommandError, Duration, HandlerName};
use crate::wire::{Frame, PlumtreeMessage};

/// A message is identified by its origin and sequence number, not by its content.
#[test]
fn equal_payloads_are_different_messages() {
    let mut net = Net::new(2);
    net.connect(0, 1);

    let first = net.broadcast(0);
    let second = net.broadcast(0);
    net.advance(ms(500));

    assert_ne!(first, second);
    assert_eq!(net.peers[1].delivered.len(), 2);
    assert_eq!(net.counters().prunes, 0, "there are no duplicates");
}

#[test]
fn a_refused_broadcast_uses_no_sequence_number() {
    let small = HandlerOptions { max_payload: 4, ..HandlerOptions::default() };
    let name = HandlerName::new("small").unwrap();
    let mut net = Net::with(2, config(|broadcast| _ = broadcast.handlers.insert(name, small)));
    net.connect(0, 1);

    let unknown = net.try_broadcast(0, handler("other"), b"1");
    assert!(matches!(unknown, Err(CommandError::UnknownHandler(_))), "{unknown:?}");
    let long = net.try_broadcast(0, handler("small"), b"12345");
    assert_eq!(long, Err(CommandError::BroadcastTooLarge { bytes: 5, most: 4 }));

    assert_eq!(net.try_broadcast(0, handler("small"), b"1234").unwrap().sequence, 1);
}

#[test]
fn a_sender_gets_its_own_messages_unless_configured_otherwise() {
    let quiet = HandlerOptions { deliver_to_sender: false, ..HandlerOptions::default() };
    let name = HandlerName::new("quiet").unwrap();
    let mut net = Net::with(2, config(|broadcast| _ = broadcast.handlers.insert(name, quiet)));
    net.connect(0, 1);

    let loud = net.broadcast(0);
    let quiet = net.try_broadcast(0, handler("quiet"), b"1").unwrap();
    net.advance(ms(500));

    assert_eq!((net.receivers(loud), net.receivers(quiet)), (vec![0, 1], vec![1]));
}

/// `Net` panics if any message is delivered twice.
#[test]
fn a_duplicate_is_not_delivered_however_late_it_arrives() {
    let mut net = Net::new(3);
    net.connect_all(&ring(3));
    let id = net.broadcast(0);
    net.advance(ms(500));
    let old = net.peers[1].delivered[0].1.clone();

    for _ in 0..5 {
        net.advance(Duration::from_secs(3_600));
        net.forge_message(1, 2, (*old).clone());
        net.forge_message(1, 0, (*old).clone());
    }
    net.advance(Duration::from_secs(60));

    assert_eq!(net.receivers(id), [0, 1, 2]);
}

#[test]
fn a_node_forwards_messages_of_handlers_that_it_lacks() {
    let extra = HandlerOptions::default();
    let name = HandlerName::new("extra").unwrap();
    let with = config(|broadcast| _ = broadcast.handlers.insert(name, extra));
    let mut net = Net::new(0);
    for (number, config) in [with.clone(), config(|_| ()), with].into_iter().enumerate() {
        net.add(config.into(), number);
    }
    net.connect_all(&[(0, 1), (1, 2)]);

    let id = net.try_broadcast(0, handler("extra"), b"1").unwrap();
    net.advance(ms(1_000));

    assert_eq!(net.receivers(id), [0, 2]);
    assert_eq!(net.peers[1].broadcasts.counters().unhandled, 1);
}

#[test]
fn no_payload_returns_to_its_sender_or_origin() {
    let mut net = Net::new(6);
    net.connect_all(&clique(6));

    net.broadcast(0);
    net.advance(ms(1_000));

    // The link by which each node was first sent the payload.
    let mut came = Vec::new();
    for (from, to, frame) in net.take_log() {
        let Frame::Broadcast(message) = frame else { continue };
        assert_ne!(to, net.number(message.id.origin.node), "returned to its origin");
        if !came.iter().any(|(_, by)| *by == to) {
            came.push((from, to));
        }
        assert!(!came.contains(&(to, from)), "from {from} back to {to}");
    }
}

#[test]
fn the_hop_count_saturates() {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (1, 2)]);
    let mut far = message(99, 1);
    far.hops = u8::MAX;

    net.forge_message(0, 1, far);
    net.advance(ms(500));
    assert_eq!(net.peers[2].delivered[0].1.hops, u8::MAX);
}

/// Announcements for a neighbor are sent in batches, and only of messages that it lacks.
#[test]
fn announcements_are_batched_and_skip_nodes_that_have_the_message() {
    let mut net = Net::new(4);
    net.connect_all(&clique(4));
    net.broadcast(0);
    net.advance(Duration::from_secs(5));
    net.take_log();

    // A longer run would be announced as a range.
    for _ in 0..7 {
        net.broadcast(0);
    }
    net.advance(ms(1_000));

    let announced = plumtree(&net.log).into_iter().filter_map(|(_, _, message)| match message {
        PlumtreeMessage::IHave(list) => Some(list.len()),
        _ => None,
    });
    let lists: Vec<_> = announced.collect();
    assert!(lists.iter().all(|list| *list == 7), "{lists:?}");
    // At most one list for each direction of the three lazy links.
    assert!((1..=6).contains(&lists.len()), "{lists:?}");

    // Node 2 announces the next message before it reaches node 1.
    let earlier = plumtree(&net.take_log()).into_iter().find_map(|(_, _, message)| match message {
        PlumtreeMessage::IHave(list) => list.first().cloned(),
        _ => None,
    });
    let mut announcement = earlier.unwrap();
    announcement.id = net.broadcast(0);
    net.forge(2, 1, PlumtreeMessage::IHave(crate::types::Bounded::of_one(announcement)));
    net.advance(ms(1_000));
    let told = plumtree(&net.log).into_iter().filter_map(|(from, to, message)| {
        (from == 1 && matches!(message, PlumtreeMessage::IHave(_))).then_some(to)
    });
    assert_eq!(told.collect::<Vec<_>>(), [3]);

    // Node 3 loses its copy with the session, so it depends on an announcement.
    let id = net.broadcast(0);
    net.disconnect(1, 2);
    net.disconnect(0, 3);
    net.advance(ms(1_000));
    assert_eq!(net.receivers(id), net.all());
}

/// The GRAFT timeout adapts to the latency, so nodes rarely request a message that is in flight.
#[test]
fn spurious_grafts_are_rare_on_fast_and_slow_links() {
    for (min_delay, delay_spread) in [(10, 40), (100, 200)] {
        let mut net = Net::new(8);
        for (index, (a, b)) in ring(8).into_iter().chain([(0, 4), (1, 5), (2, 6)]).enumerate() {
            net.connect(a, b);
            net.set_delay(a, b, ms(min_delay + (index as u64 * 37) % delay_spread));
        }

        for sent in 0..200 {
            let sender = if sent % 4 == 0 { 3 } else { 0 };
            net.broadcast(sender);
            net.advance(ms(700));
        }
        net.advance(Duration::from_secs(5));

        let counters = net.counters();
        assert_eq!(counters.delivered, 200 * 8);
        // Each of the 200 messages has seven receivers.
        let share = counters.spurious_grafts as f64 / (200.0 * 7.0);
        assert!(share < 0.01, "{share} with links of {min_delay} ms and more");
    }
}

/// Recovery takes no longer than the adaptive GRAFT timeout plus one round trip.
#[test]
fn a_lost_payload_is_grafted_after_the_adaptive_timeout() {
    let mut net = Net::new(4);
    net.connect_all(&ring(4));
    for _ in 0..20 {
        net.broadcast(0);
        net.advance(ms(1_000));
    }
    let before = net.counters().grafts;

    // Node 2 loses the eager push of the next message.
    net.filter = alloc::boxed::Box::new(|_, to, frame| {
        !(to == 2 && matches!(frame, Frame::Broadcast(message) if message.id.sequence == 21))
    });
    let id = net.broadcast(0);
    net.advance(ms(25));
    net.filter = alloc::boxed::Box::new(|_, _, _| true);
    net.advance(ms(50 + 500 + 60));

    assert_eq!(net.receivers(id), net.all(), "recovered");
    assert!(net.counters().grafts > before);
}

/// Plumtree's optimization, with payloads that shape the tree as in the paper.
#[test]
fn a_much_shorter_path_replaces_the_current_one() {
    let mut net = Net::with(12, config(|broadcast| broadcast.heartbeats = false));
    net.connect_all(&ring(12));
    // The tree forms while the link that closes the ring is slow.
    net.set_delay(0, 11, ms(150));
    net.broadcast(0);
    net.advance(Duration::from_secs(5));

    net.set_delay(0, 11, ms(1));
    let last_hop = |net: &Net, number: usize| net.peers[number].delivered.last().unwrap().1.hops;
    for _ in 0..10 {
        net.broadcast(0);
        net.advance(Duration::from_secs(5));
    }

    let max_hops = (0..12).map(|number| last_hop(&net, number)).max().unwrap();
    assert!(max_hops <= 9, "{max_hops} hops");
    let optimized: u64 = net.peers.iter().map(|peer| peer.broadcasts.counters().optimized).sum();
    assert!(optimized > 0);

    net.take_log();
    net.broadcast(0);
    net.advance(Duration::from_secs(5));
    assert_eq!(payloads(&net.log), 11, "still a tree");
}

/// A link that is eager at one end only is corrected by its first duplicate.
#[test]
fn a_lazy_link_that_delivers_a_duplicate_is_pruned_again() {
    let mut net = Net::with(
        3,
        config(|broadcast| {
            broadcast.heartbeats = false;
            broadcast.own_trees = OwnTrees::Never;
        }),
    );
    net.connect_all(&clique(3));

    // Returns how many payloads one broadcast costs.
    let send = |net: &mut Net| {
        let before = net.counters().payloads;
        net.broadcast(0);
        net.advance(Duration::from_secs(1));
        net.counters().payloads - before
    };

    (0..3).for_each(|_| _ = send(&mut net));
    assert_eq!(send(&mut net), 2);

    let node = net.id(2);
    net.peers[1].engine_mut().trees.make_eager(node);
    assert_eq!([send(&mut net), send(&mut net)], [3, 2]);

    // Earlier duplicates do not delay the next correction.
    for _ in 0..8 {
        net.peers[1].engine_mut().trees.make_eager(node);
        assert_eq!([send(&mut net), send(&mut net)], [3, 2]);
    }
    net.assert_spanning(0);
}

/// Links that are added to an established tree start as lazy.
#[test]
fn new_neighbors_do_not_cause_flooding() {
    let mut net = Net::new(10);
    net.connect_all(&ring(9));
    net.broadcast(0);
    net.advance(Duration::from_secs(5));

    net.connect_all(&[(9, 0), (9, 4), (1, 5), (2, 7)]);
    net.advance(Duration::from_secs(1));
    net.take_log();

    let id = net.broadcast(0);
    net.advance(Duration::from_secs(3));

    assert_eq!(net.receivers(id), net.all());
    let sent = payloads(&net.log);
    assert!(sent <= 10, "{sent} payloads for 9 receivers");
}

#[test]
fn a_neighbor_that_replaces_another_inherits_its_role_in_the_tree() {
    let mut net = Net::new(4);
    net.connect_all(&[(0, 1), (1, 2), (0, 3)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(5));

    // Node 2 replaces its parent, node 1, with node 3.
    net.swap(2, 1, 3);
    net.advance(Duration::from_secs(1));
    net.take_log();

    let id = net.broadcast(0);
    net.advance(Duration::from_secs(3));

    assert_eq!(net.receivers(id), net.all());
    assert_eq!(payloads(&net.log), 3);
}

/// A lost parent is replaced, and the messages that it would have delivered are requested at once.
#[test]
fn messages_of_a_lost_parent_are_requested_without_a_wait() {
    let mut net = Net::new(4);
    net.connect_all(&ring(4));
    net.set_delay(2, 3, ms(30));
    for _ in 0..3 {
        net.broadcast(0);
        net.advance(Duration::from_secs(2));
    }
    let parent = net.peers[2].engine().trees.shared().parent();
    let parent = net.number(parent.unwrap());

    // Node 2 loses the eager push of the next message.
    net.filter = alloc::boxed::Box::new(|_, to, frame| {
        !(to == 2 && matches!(frame, Frame::Broadcast(message) if message.id.sequence == 4))
    });
    let id = net.broadcast(0);
    net.advance(ms(150));
    net.filter = alloc::boxed::Box::new(|_, _, _| true);
    assert_eq!(net.receivers(id), [0, 1, 3]);

    net.disconnect(2, parent);
    net.advance(ms(70));
    assert_eq!(net.receivers(id), net.all());
}

#[test]
fn messages_for_a_congested_lane_are_sent_when_it_drains() {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (1, 2)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(2));

    net.congest(1, 2, true);
    let id = net.broadcast(0);
    net.advance(ms(500));
    assert_eq!(net.receivers(id), [0, 1]);
    assert!(net.peers[1].broadcasts.counters().held_back > 0);

    net.congest(1, 2, false);
    net.advance(net.delay);
    assert_eq!(net.receivers(id), net.all());
}

/// The lanes open after their session begins. No message may be lost until then.
#[test]
fn messages_wait_for_lanes_that_are_not_open_yet() {
    let mut net = Net::new(2);
    net.laneless.extend([(0, 1), (1, 0)]);
    net.connect(0, 1);

    let id = net.broadcast(0);
    net.advance(ms(300));
    assert_eq!(net.receivers(id), [0]);

    net.open_lanes();
    net.advance(Duration::from_secs(20));
    assert_eq!(net.receivers(id), [0, 1]);
}

#[test]
fn a_repeating_sender_has_its_own_tree_if_configured() {
    for (own_trees, owns) in
        [(OwnTrees::Never, false), (OwnTrees::Repeating, true), (OwnTrees::Always, true)]
    {
        let mut net = Net::with(6, config(|broadcast| broadcast.own_trees = own_trees));
        net.connect_all(&clique(6));
        net.broadcast(0);
        net.advance(Duration::from_secs(2));

        for _ in 0..3 {
            net.broadcast(4);
            net.advance(Duration::from_secs(2));
        }

        let root = net.id(4);
        assert_eq!(net.peers[2].broadcasts.tree(root).own, owns, "{own_trees:?}");
        assert!(!net.peers[2].broadcasts.tree(net.id(0)).own, "the broadcast root needs none");
        net.assert_spanning(4);

        net.advance(Duration::from_secs(300));
        assert!(!net.peers[2].broadcasts.tree(root).own, "removed once unused");
    }
}

#[test]
fn the_number_of_per_sender_trees_is_bounded() {
    let mut net = Net::with(6, config(|broadcast| broadcast.max_own_trees = 2));
    net.connect_all(&clique(6));

    for round in 0..12 {
        let mut ids = Vec::new();
        for sender in 0..6 {
            ids.push(net.broadcast(sender));
        }
        net.advance(Duration::from_secs(2));
        assert!(ids.iter().all(|id| net.receivers(*id) == net.all()), "round {round}");
        assert!(net.peers.iter().all(|peer| peer.engine().trees.count_own() <= 2));
    }
}

#[test]
fn heartbeats_stop_when_nothing_is_broadcast() {
    let mut net = Net::new(5);
    net.connect_all(&ring(5));
    net.broadcast(0);
    net.advance(Duration::from_secs(300));
    let before = net.counters().heartbeats;
    net.take_log();

    net.advance(Duration::from_secs(3_600));

    assert_eq!(net.counters().heartbeats, before);
    assert!(net.log.is_empty(), "idle nodes send nothing: {:?}", net.log);
    assert!(net.nodes.iter().all(|node| node.timers.next().is_none()), "no timer is set");
}

#[test]
fn disabled_heartbeats_are_not_sent() {
    let mut net = Net::with(6, config(|broadcast| broadcast.heartbeats = false));
    net.connect_all(&clique(6));

    for _ in 0..4 {
        net.broadcast(0);
        net.advance(Duration::from_secs(3));
    }

    net.assert_spanning(0);
    let shared = plumtree(&net.log).into_iter().filter_map(|(_, _, message)| match message {
        PlumtreeMessage::Heartbeats(list) => Some(list.iter().filter(|beat| !beat.own).count()),
        _ => None,
    });
    assert_eq!(shared.sum::<usize>(), 0);
}

/// When the broadcast root is silent, exactly one other node replaces it.
#[test]
fn one_node_replaces_a_lost_broadcast_root() {
    let mut net = Net::new(5);
    net.connect_all(&clique(5));
    net.broadcast(0);
    net.advance(Duration::from_secs(2));

    for other in 1..5 {
        net.disconnect(0, other);
    }
    for _ in 0..12 {
        net.broadcast(1);
        net.broadcast(2);
        net.advance(Duration::from_secs(6));
    }

    let root = net.peers[1].engine().trees.shared().root().unwrap().node;
    assert_ne!(root, net.id(0));
    for number in 2..5 {
        assert_eq!(
            net.peers[number].engine().trees.shared().root().map(|root| root.node),
            Some(root)
        );
    }
}

/// Of several broadcast roots, the one with the lowest identifier remains.
#[test]
fn one_of_two_broadcast_roots_remains() {
    let mut net = Net::new(6);
    net.connect_all(&clique(6));

    net.broadcast(2);
    net.broadcast(4);
    net.advance(Duration::from_secs(1));

    let lowest = net.id(2).min(net.id(4));
    for peer in &net.peers {
        assert_eq!(peer.engine().trees.shared().root().map(|root| root.node), Some(lowest));
    }

    net.advance(Duration::from_secs(30));
    net.assert_spanning(net.number(lowest));
}

#[test]
fn counters_count_messages_sent_and_received() {
    let mut net = Net::new(2);
    assert_eq!(net.peers[0].broadcasts.counters(), BroadcastCounters::default());

    net.connect(0, 1);
    net.broadcast(0);
    net.advance(ms(500));

    let one = net.peers[0].broadcasts.counters();
    let other = net.peers[1].broadcasts.counters();
    assert_eq!((one.sent, one.delivered, one.payloads, one.received), (1, 1, 1, 0));
    assert_eq!((other.sent, other.delivered, other.payloads, other.received), (0, 1, 0, 1));
}

/// A node that has had no broadcast allocates no engine, sets no timer and sends nothing.
#[test]
fn a_node_without_broadcasts_is_idle() {
    let mut net = Net::new(4);
    net.connect_all(&ring(4));

    net.advance(Duration::from_secs(3_600));

    assert!(net.log.is_empty());
    assert!(net.peers.iter().all(|peer| peer.broadcasts.engine().is_none()));
    assert!(net.nodes.iter().all(|node| node.timers.next().is_none()));

    let size = size_of::<crate::messaging::broadcast::Broadcasts>();
    assert!(size <= 96, "{size} bytes");
}
