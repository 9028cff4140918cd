//! How trees form, and what they cost.

use alloc::vec::Vec;
use core::time::Duration;

use super::net::{Net, handler, ms, payloads};
use super::runs::triangle;
use crate::types::Bounded;
use crate::wire::{Announcement, Heartbeat, PlumtreeMessage};

/// A graph of eight nodes with cycles.
const GRAPH: [(usize, usize); 12] = [
    (0, 1),
    (1, 2),
    (2, 3),
    (3, 4),
    (4, 5),
    (5, 6),
    (6, 7),
    (7, 0),
    (0, 4),
    (1, 5),
    (2, 6),
    (3, 7),
];

fn graph() -> Net {
    let mut net = Net::new(8);
    net.connect_all(&GRAPH);
    net
}

#[test]
fn later_broadcasts_cost_one_payload_per_node_and_no_grafts() {
    let mut net = graph();
    let first = net.broadcast(0);
    net.advance(ms(3_000));
    assert_eq!(net.receivers(first), net.all());
    net.assert_spanning(0);

    for sender in [0, 5, 2, 0] {
        net.take_log();
        let before = net.counters();
        let id = net.broadcast(sender);
        net.advance(ms(3_000));

        assert_eq!(net.receivers(id), net.all());
        assert_eq!(payloads(&net.log), 7, "one payload for each other node");
        let after = net.counters();
        assert_eq!((after.grafts, after.prunes), (before.grafts, before.prunes));
        net.assert_spanning(sender);
    }
}

/// The root keeps one eager link even if its old child switches parents before a new child
/// attaches.
#[test]
fn the_last_eager_link_becomes_lazy_once_there_is_another() {
    let mut net = Net::new(3);
    net.connect_all(&[(0, 1), (0, 2)]);
    net.filter = alloc::boxed::Box::new(|_, _, _| false);
    net.broadcast(0);
    let root = net.instance(0);
    // Node `from` echoes a heartbeat. `parent` says whether the root is its parent.
    let send_heartbeat = |net: &mut Net, from: usize, number, parent| {
        let heartbeat = Heartbeat { root, own: false, number, hops: 1, parent };
        let list = Bounded::from_first([heartbeat]);
        net.forge(from, 0, PlumtreeMessage::Heartbeats(list));
    };
    let eager = |net: &Net| {
        let nodes = net.peers[0].engine().trees.shared().eager_peers();
        nodes.map(|node| net.number(node)).collect::<Vec<_>>()
    };

    send_heartbeat(&mut net, 2, 1, false);
    send_heartbeat(&mut net, 1, 1, true);
    assert_eq!(eager(&net), [1]);

    net.advance(Duration::from_secs(10));
    assert_eq!(net.peers[0].engine().trees.shared().number(), 2, "the next heartbeat");
    send_heartbeat(&mut net, 1, 2, false);
    assert_eq!(eager(&net), [1], "one link stays eager");

    send_heartbeat(&mut net, 2, 2, true);
    assert_eq!(eager(&net), [2]);
}

/// When a heartbeat changes the parent, a message may pass the new one too early and the old one too late.
#[test]
fn a_message_that_the_parent_only_announces_is_requested_at_once() {
    // Node 0 is the parent of node 2. Under load, the former path may still have the message queued.
    for (announcer, load, is_requested) in [(0, 0, true), (1, 0, false), (0, 64 << 10, false)] {
        let mut net = triangle();
        net.try_broadcast(0, handler("default"), &alloc::vec![0; load]).unwrap();
        net.advance(ms(100));
        net.filter = alloc::boxed::Box::new(|_, to, _| to != 2);
        let id = net.broadcast(0);
        net.advance(ms(100));
        net.filter = alloc::boxed::Box::new(|_, _, _| true);

        let ihave = Announcement { id, hops: 1, own: false, subject: None };
        net.forge(announcer, 2, PlumtreeMessage::IHave(Bounded::of_one(ihave)));
        net.advance(ms(25));

        assert_eq!(net.peers[2].has(id), is_requested, "{announcer}, {load}");
    }
}

#[test]
fn an_announcement_of_the_parent_does_not_end_the_wait_for_earlier_messages() {
    let mut net = triangle();
    net.filter = alloc::boxed::Box::new(|_, to, _| to != 2);
    let ids = [net.broadcast(0), net.broadcast(0)];
    net.advance(ms(100));
    net.filter = alloc::boxed::Box::new(|_, _, _| true);

    for (announcer, id) in [(1, ids[0]), (0, ids[1])] {
        let ihave = Announcement { id, hops: 1, own: false, subject: None };
        net.forge(announcer, 2, PlumtreeMessage::IHave(Bounded::of_one(ihave)));
    }
    net.advance(ms(25));

    assert_eq!(net.counters().grafts, 0);
}

/// The initial heartbeat on the new link has no `parent` flag, and must not undo the GRAFT.
#[test]
fn a_node_that_reconnects_by_one_link_joins_the_tree_at_once() {
    let mut net = Net::new(5);
    net.connect_all(&[(0, 1), (1, 2), (2, 3), (0, 4)]);
    net.broadcast(0);
    net.advance(ms(1_000));
    net.assert_spanning(0);

    net.disconnect(0, 4);
    net.connect(3, 4);
    net.advance(ms(500));
    net.assert_spanning(0);

    let id = net.broadcast(0);
    net.take_log();
    net.advance(ms(500));
    assert_eq!(net.receivers(id), net.all());
    assert_eq!(net.counters().grafts, 0, "it arrives without a request");
}
