//! Messages that break the protocol cost bounded work and memory, and do not damage trees.

use alloc::vec::Vec;

use super::config;
use super::net::{Net, message, ms, plumtree};
use crate::types::{Bounded, Duration, Incarnation, Instance, MessageId, NodeId};
use crate::wire::{
    Announcement, Graft, Heartbeat, Holdings, MAX_ANNOUNCED, PlumtreeMessage, Range, TreeId, Wanted,
};

fn nonexistent_id(number: u64) -> MessageId {
    let origin = Instance { node: NodeId::from_u64(4_000 + number), incarnation: Incarnation(1) };
    MessageId { origin, sequence: 1 + number }
}

fn ihave_for(ids: impl IntoIterator<Item = MessageId>) -> PlumtreeMessage {
    let announcement = |id| Announcement { id, hops: 1, own: false, subject: None };
    PlumtreeMessage::IHave(Bounded::from_first(ids.into_iter().map(announcement)))
}

fn graft_for(ids: impl IntoIterator<Item = MessageId>) -> PlumtreeMessage {
    let wanted = Bounded::from_first(ids.into_iter().map(|id| Wanted { id, subject: None }));
    PlumtreeMessage::Graft(Graft { tree: Some(TreeId::Shared), wanted }.into())
}

fn heartbeat_from(root: Instance, number: u64) -> PlumtreeMessage {
    let heartbeat = Heartbeat { root, own: false, number, hops: 0, parent: false };
    PlumtreeMessage::Heartbeats(Bounded::from_first([heartbeat]))
}

/// Nodes 0, 1 and 2 in a line, with an established tree, and node 3, which has no neighbors.
fn line() -> Net {
    let mut net = Net::new(4);
    net.connect_all(&[(0, 1), (1, 2)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(3));
    net
}

#[test]
fn a_peer_that_is_not_a_neighbor_cannot_change_the_tree() {
    let mut net = line();
    let before = net.peers[1].engine().trees.shared().clone();
    let root = net.instance(3);
    net.take_log();

    net.forge(3, 1, PlumtreeMessage::Prune(TreeId::Shared));
    net.forge(3, 1, graft_for([nonexistent_id(1)]));
    net.forge(3, 1, ihave_for([nonexistent_id(2)]));
    net.forge(3, 1, heartbeat_from(root, 1));
    net.forge(3, 1, PlumtreeMessage::NotFound(Bounded::from_first([nonexistent_id(2)])));
    let ranges = Bounded::from_first([Range { origin: root, first: 1, last: 9 }]);
    net.forge(3, 1, PlumtreeMessage::Holdings(Holdings { answer: true, ranges }));

    assert_eq!(net.peers[1].engine().trees.shared(), &before);
    assert_eq!(net.peers[1].engine().repair.count_gaps(), 0);
    assert!(net.log.is_empty(), "{:?}", net.log);
}

/// A peer with a session may deliver a message, but only neighbors take part in trees.
#[test]
fn a_payload_from_a_non_neighbor_is_delivered_without_changing_the_tree() {
    let mut net = line();
    let before: Vec<_> = net.peers[1].engine().trees.shared().eager_peers().collect();

    let forged = message(99, 1);
    net.forge_message(3, 1, forged.clone());
    net.advance(Duration::from_secs(1));

    assert_eq!(net.receivers(forged.id), [0, 1, 2]);
    assert_eq!(net.peers[1].engine().trees.shared().eager_peers().collect::<Vec<_>>(), before);
}

#[test]
fn messages_that_claim_to_come_from_the_receiver_are_forged() {
    let mut net = line();
    let me = net.instance(1);

    for (incarnation, sequence) in [(me.incarnation.0, 77), (me.incarnation.0 + 1, 1)] {
        let mut forged = message(0, sequence);
        forged.id.origin = Instance { node: me.node, incarnation: Incarnation(incarnation) };
        net.forge_message(0, 1, forged);
    }

    // Sequence numbers begin with 1.
    let mut zero = message(99, 1);
    zero.id.sequence = 0;
    net.forge_message(0, 1, zero);
    net.forge(0, 1, heartbeat_from(me, u64::MAX));

    assert_eq!(net.peers[1].broadcasts.counters().forged, 4);
    // Only the message of the setup.
    assert_eq!(net.peers[1].delivered.len(), 1);
}

#[test]
fn heartbeats_that_a_node_may_have_sent_itself_are_not_forged() {
    let mut net = line();
    let me = net.instance(1);

    for incarnation in [me.incarnation.0 - 1, me.incarnation.0 + 1] {
        let root = Instance { incarnation: Incarnation(incarnation), ..me };
        let heartbeat = Heartbeat { root, own: true, number: 7, hops: 1, parent: false };
        net.forge(0, 1, PlumtreeMessage::Heartbeats(Bounded::from_first([heartbeat])));
    }

    assert_eq!(net.peers[1].broadcasts.counters().forged, 0);
    assert_eq!(net.peers[1].engine().trees.count_own(), 0);
}

#[test]
fn ihaves_for_nonexistent_messages_are_bounded_and_expire() {
    let mut net = Net::with(3, config(|broadcast| broadcast.max_missing = 64));
    net.connect_all(&[(0, 1), (1, 2), (2, 0)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(2));

    for batch in 0..20 {
        let ids = (0..MAX_ANNOUNCED as u64).map(|n| nonexistent_id(batch * 1_000 + n));
        net.forge(0, 1, ihave_for(ids));
    }
    assert_eq!(net.peers[1].engine().repair.count_gaps(), 16, "the quota is `max_missing / 4`");

    let good = net.broadcast(2);
    net.advance(Duration::from_secs(2));
    assert_eq!(net.receivers(good), net.all());

    net.advance(Duration::from_secs(120));
    assert_eq!(net.peers[1].engine().repair.count_gaps(), 0, "given up");
}

#[test]
fn a_graft_for_nonexistent_messages_gets_one_not_found() {
    let mut net = line();
    net.take_log();

    net.forge(0, 1, graft_for((0..100).map(nonexistent_id)));
    net.advance(Duration::from_secs(5));

    let replies = plumtree(&net.log).into_iter().filter_map(|(from, _, message)| match message {
        PlumtreeMessage::NotFound(list) => Some((from, list.len())),
        _ => None,
    });
    assert_eq!(replies.collect::<Vec<_>>(), [(1, 100)]);
}

/// A node that prunes all the time harms only itself.
#[test]
fn a_flood_of_prunes_does_not_prevent_delivery() {
    let mut net = Net::new(4);
    net.connect_all(&[(0, 1), (1, 2), (1, 3), (2, 3)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(3));

    for _ in 0..1_000 {
        net.forge(3, 1, PlumtreeMessage::Prune(TreeId::Shared));
        net.forge(3, 2, PlumtreeMessage::Prune(TreeId::Shared));
        let root = TreeId::Own(net.instance(3));
        net.forge(3, 1, PlumtreeMessage::Prune(root));
    }

    let id = net.broadcast(0);
    net.advance(Duration::from_secs(5));
    assert_eq!(net.receivers(id), net.all());
}

/// A range can span all possible numbers, so the work must depend on `max_missing` only.
#[test]
fn huge_ranges_in_holdings_use_bounded_memory() {
    let mut net = Net::with(3, config(|broadcast| broadcast.max_missing = 32));
    net.connect_all(&[(0, 1), (1, 2)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(2));

    let range = |number| Range { origin: nonexistent_id(number).origin, first: 1, last: u64::MAX };
    let ranges = Bounded::from_first((0..50).map(range));
    net.forge(0, 1, PlumtreeMessage::Holdings(Holdings { answer: true, ranges }));
    assert!(net.peers[1].engine().repair.count_gaps() <= 32);

    net.advance(Duration::from_secs(120));
    assert_eq!(net.peers[1].engine().repair.count_gaps(), 0);
}

/// A neighbor sends heartbeats for 500 roots that do not exist.
#[test]
fn trees_of_nonexistent_roots_are_bounded_and_expire() {
    let mut net = Net::with(3, config(|broadcast| broadcast.max_own_trees = 8));
    net.connect_all(&[(0, 1), (1, 2)]);
    net.broadcast(0);
    net.advance(Duration::from_secs(2));

    for number in 0..500 {
        let root = nonexistent_id(number).origin;
        let heartbeat =
            Heartbeat { root, own: true, number: u64::MAX, hops: u8::MAX, parent: true };
        net.forge(0, 1, PlumtreeMessage::Heartbeats(Bounded::from_first([heartbeat])));
    }
    assert_eq!(net.peers[1].engine().trees.count_own(), 8);

    let id = net.broadcast(2);
    net.advance(Duration::from_secs(5));
    assert_eq!(net.receivers(id), net.all());

    net.advance(Duration::from_secs(400));
    assert_eq!(net.peers[1].engine().trees.count_own(), 0);
}

/// A broadcast root that does not exist sends no further heartbeats, so another node replaces it.
#[test]
fn a_nonexistent_broadcast_root_is_replaced() {
    let mut net = line();
    let lowest = Instance { node: NodeId::from_u64(1), incarnation: Incarnation(u64::MAX) };
    net.forge(0, 1, heartbeat_from(lowest, u64::MAX));
    net.advance(ms(100));
    assert_eq!(net.peers[1].engine().trees.shared().root(), Some(lowest));

    for _ in 0..20 {
        let id = net.broadcast(0);
        net.advance(Duration::from_secs(4));
        assert_eq!(net.receivers(id), [0, 1, 2]);
    }

    assert_ne!(net.peers[1].engine().trees.shared().root(), Some(lowest));
}

/// Messages that have left all caches are not requested forever.
#[test]
fn messages_evicted_from_all_caches_are_abandoned() {
    let mut net = Net::with(3, config(|broadcast| broadcast.cache.messages = 4));
    net.connect(0, 1);
    let ids: Vec<_> = (0..10).map(|_| net.broadcast(0)).collect();
    net.advance(Duration::from_secs(2));
    // The cache holds four of the ten messages.
    assert_eq!(net.peers[1].broadcasts.counters().crowded_out, 6);

    net.connect(1, 2);
    net.advance(Duration::from_secs(30));
    let got: Vec<_> = ids.iter().filter(|id| net.receivers(**id).contains(&2)).collect();
    assert_eq!(got, ids[6..].iter().collect::<Vec<_>>(), "only the cached messages arrive");

    let after = net.broadcast(0);
    net.advance(Duration::from_secs(2));
    assert_eq!(net.receivers(after), net.all());
}
