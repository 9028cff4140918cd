//! Flow control: who waits, for whom, and for how long.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use super::config;
use super::net::{Net, handler, ms};
use crate::config::{BroadcastConfig, HandlerOptions, ManagerConfig, OwnTrees};
use crate::interface::{Notification, SubscriberState};
use crate::messaging::broadcast::flow::INITIAL_WINDOW;
use crate::services::groups::GROUP_HANDLER;
use crate::types::{CommandError, Duration, HandlerName, MessageId};
use crate::wire::{ControlMessage, Frame};

pub(super) const PAYLOAD: usize = 32 << 10;
/// The number of such payloads that a cache holds.
pub(super) const CACHED: usize = 8;
/// The number that an origin accepts without any acknowledgment.
const ACCEPTED: usize = CACHED + INITIAL_WINDOW as usize / PAYLOAD;
pub(super) const LINE: [(usize, usize); 3] = [(0, 1), (1, 2), (2, 3)];
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Nodes with these links, small caches, a second handler `other`, and a settled tree.
pub(super) fn cluster(links: &[(usize, usize)], change: impl FnOnce(&mut BroadcastConfig)) -> Net {
    let nodes = links.iter().map(|(a, b)| a.max(b) + 1).max().unwrap();
    let mut config = config(|broadcast| {
        broadcast.cache.bytes = CACHED * (PAYLOAD + b"key".len());
        broadcast.cache.messages = CACHED;
        broadcast.handlers.insert(HandlerName::new("other").unwrap(), HandlerOptions::default());
        change(broadcast);
    });
    config.manager = ManagerConfig::HyParView(Default::default());
    let mut net = Net::with(nodes, config);
    net.connect_all(links);
    net.try_broadcast(nodes - 1, handler("other"), b"first").unwrap();
    net.advance(SECOND);
    net.take_log();
    net.peers.iter_mut().for_each(|peer| peer.notifications.clear());
    net
}

/// Broadcasts until the node refuses, at most `max` messages.
pub(super) fn fill(net: &mut Net, node: usize, max: usize) -> Vec<MessageId> {
    let send = || net.try_broadcast(node, handler("default"), &[7; PAYLOAD]).ok();
    core::iter::from_fn(send).take(max).collect()
}

/// Broadcasts in a plain loop, until `max` messages are sent or `span` has passed.
pub(super) fn send_for(net: &mut Net, node: usize, max: usize, span: Duration) -> Vec<MessageId> {
    let end = net.now + span;
    let mut ids = Vec::new();
    while ids.len() < max && net.now < end {
        ids.extend(fill(net, node, max - ids.len()));
        net.advance(ms(20));
    }
    ids
}

/// How many of these messages a node has not delivered.
pub(super) fn lacking(net: &Net, node: usize, ids: &[MessageId]) -> usize {
    ids.iter().filter(|id| !net.peers[node].has(**id)).count()
}

fn set_subscriber(net: &mut Net, node: usize, state: SubscriberState) {
    net.run(node, |broadcasts, cx| {
        broadcasts.set_subscriber_state(cx, handler("default"), state, None)
    });
}

fn skipped_by(net: &Net, node: usize) -> Vec<usize> {
    let flow = net.peers[node].broadcasts.flow(net.id(node));
    flow.skipped.into_iter().map(|id| net.number(id)).collect()
}

fn held_bytes(net: &Net, node: usize) -> u64 {
    net.peers[node].broadcasts.flow(net.id(node)).unacknowledged_bytes
}

pub(super) fn assert_nothing_is_lost(net: &mut Net, ids: &[MessageId]) {
    net.advance(5 * SECOND);
    for node in net.all() {
        let counters = net.peers[node].broadcasts.counters();
        assert_eq!(
            (lacking(net, node, ids), net.missed(node), counters.skipped),
            (0, 0, 0),
            "{node}"
        );
    }
}

#[test]
fn an_origin_accepts_a_cache_then_refuses_and_says_when_there_is_room() {
    let mut net = cluster(&LINE, |_| {});

    let ids = fill(&mut net, 0, usize::MAX);
    assert_eq!(ids.len(), ACCEPTED);
    let refused = net.try_broadcast(0, handler("default"), b"");
    assert_eq!(refused, Err(CommandError::QueueFull(net.id(1))));
    assert_eq!(net.peers[0].notifications, []);

    net.advance(net.delay * 2);
    assert_eq!(net.peers[0].notifications, [Notification::BroadcastsWritable]);
    assert_nothing_is_lost(&mut net, &ids);
}

#[test]
fn senders_that_can_wait_are_refused_once_all_eager_links_have_unsent_messages() {
    let mut net = cluster(&[(0, 1), (0, 2)], |it| it.own_trees = OwnTrees::Never);
    net.peers[0].broadcasts.let_senders_wait();

    net.congest(0, 1, true);
    let mut ids = fill(&mut net, 0, 3);
    net.congest(0, 2, true);
    ids.extend(fill(&mut net, 0, 3));
    // With both links congested, only one more message is accepted.
    assert_eq!(ids.len(), 3 + 1);

    net.congest(0, 2, false);
    assert_eq!(net.peers[0].notifications, [Notification::BroadcastsWritable]);
    net.congest(0, 1, false);
    assert_nothing_is_lost(&mut net, &ids);
}

#[test]
fn senders_that_can_wait_get_a_whole_cache_during_an_injected_partition() {
    let mut net = cluster(&[(0, 1)], |it| it.own_trees = OwnTrees::Never);
    net.peers[0].broadcasts.let_senders_wait();
    let other = net.id(1);
    net.nodes[0].routes.partition(vec![other]);

    let ids = fill(&mut net, 0, usize::MAX);
    assert_eq!(ids.len(), ACCEPTED);

    net.nodes[0].routes.partition(Vec::new());
    assert_nothing_is_lost(&mut net, &ids);
}

#[test]
fn forgetting_origins_blocks_no_sender_and_leaves_nothing_pinned() {
    let mut net = cluster(&LINE, |broadcast| broadcast.max_origins = 16);
    net.broadcast(0);
    net.advance(SECOND);

    // Forty origins, where a node remembers 16.
    for origin in 100..140 {
        // A node does not forward a message to the neighbor from which it came.
        net.forge_message(0, 1, super::net::message(origin, 1));
        net.forge_message(1, 0, super::net::message(origin, 1));
        net.advance(ms(50));
    }

    let ids = send_for(&mut net, 0, 2 * ACCEPTED, 5 * SECOND);
    assert_eq!(ids.len(), 2 * ACCEPTED);
    assert_nothing_is_lost(&mut net, &ids);

    net.advance(400 * SECOND);
    assert!(net.all().iter().all(|node| held_bytes(&net, *node) == 0));
}

#[test]
#[ignore = "long tier"]
fn a_full_subscriber_holds_back_a_distant_origin_for_any_time() {
    let mut net = cluster(&LINE, |_| {});
    set_subscriber(&mut net, 3, SubscriberState::Full);

    let mut ids = send_for(&mut net, 0, usize::MAX, SECOND);
    net.advance(300 * SECOND);
    assert_eq!(fill(&mut net, 0, 1), []);
    assert!(net.all().iter().all(|node| held_bytes(&net, *node) < 2 * INITIAL_WINDOW));
    let held_back = Notification::BroadcastsHeldBack { node: net.id(3) };
    assert!(net.peers[0].notifications.contains(&held_back), "{:?}", net.peers[0].notifications);

    set_subscriber(&mut net, 3, SubscriberState::Ready);
    ids.extend(send_for(&mut net, 0, 100, 5 * SECOND));
    assert_nothing_is_lost(&mut net, &ids);
}

/// They leave a gap behind them, which must not be taken for a loss however long it lasts.
#[test]
fn other_handlers_origins_and_the_library_overtake_a_backlog() {
    let mut net = cluster(&LINE, |_| {});
    set_subscriber(&mut net, 3, SubscriberState::Full);
    let ids = send_for(&mut net, 0, usize::MAX, SECOND);

    for (node, name) in [(0, "other"), (0, GROUP_HANDLER), (1, "other")] {
        let urgent = net.try_broadcast(node, handler(name), b"urgent").unwrap();
        net.advance(net.delay * 3);
        assert_eq!(net.receivers(urgent), net.all(), "{name}");
    }

    net.advance(60 * SECOND);
    set_subscriber(&mut net, 3, SubscriberState::Ready);
    assert_nothing_is_lost(&mut net, &ids);
}

#[test]
fn a_stalled_subscriber_holds_nobody_back() {
    let mut net = cluster(&LINE, |_| {});
    set_subscriber(&mut net, 2, SubscriberState::Full);
    send_for(&mut net, 0, usize::MAX, SECOND);

    set_subscriber(&mut net, 2, SubscriberState::Stalled);
    let ids = send_for(&mut net, 0, 200, 5 * SECOND);
    net.advance(SECOND);

    // Node 3, behind the stalled subscriber, gets everything. Node 2 lists itself as skipped.
    assert_eq!((ids.len(), lacking(&net, 3, &ids), skipped_by(&net, 2)), (200, 0, vec![2]));
}

#[test]
fn all_nodes_of_a_ring_send_at_once_without_a_deadlock() {
    let mut net = cluster(&[(0, 1), (1, 2), (2, 3), (3, 4), (4, 0)], |_| {});

    let mut ids = Vec::new();
    for _ in 0..30 {
        (0..5).for_each(|node| ids.extend(fill(&mut net, node, usize::MAX)));
        net.advance(ms(30));
    }

    assert!(ids.len() > 5 * (ACCEPTED + CACHED), "{}", ids.len());
    assert_nothing_is_lost(&mut net, &ids);

    net.advance(400 * SECOND);
    assert!(net.nodes.iter().all(|node| node.timers.next().is_none()));
    assert!(net.peers.iter().all(|peer| peer.engine().flow.windows().is_empty()));
}

#[test]
fn rare_broadcasts_cause_no_status_while_they_are_cached() {
    let mut net = cluster(&LINE, |broadcast| broadcast.cache = Default::default());

    for _ in 0..100 {
        net.broadcast(0);
        net.advance(SECOND);
    }

    let is_status = |frame: &Frame| matches!(frame, Frame::Control(ControlMessage::Custom(_)));
    assert!(!net.log.iter().any(|(_, _, frame)| is_status(frame)));
}

#[test]
fn a_stalled_neighbor_is_skipped_and_named_but_those_before_it_are_not() {
    for min_link_rate in [0, BroadcastConfig::default().min_link_rate, u64::MAX] {
        let mut net = cluster(&LINE, |broadcast| broadcast.min_link_rate = min_link_rate);
        // Node 3, at the end of the line, is silent.
        net.filter = Box::new(|from, to, _| from != 3 && to != 3);

        let ids = send_for(&mut net, 0, 300, 8 * SECOND);
        net.advance(SECOND);

        assert_eq!((ids.len(), lacking(&net, 2, &ids)), (300, 0), "{min_link_rate}");
        assert_eq!([0, 1, 2].map(|node| skipped_by(&net, node)), [vec![], vec![], vec![3]]);
        let skipped = Notification::BroadcastReceiverSkipped { node: net.id(3) };
        assert_eq!(net.peers[2].notifications, [skipped]);

        net.filter = Box::new(|_, _, _| true);
        net.lose_lane(2, 3);
        net.advance(10 * SECOND);
        assert_eq!(skipped_by(&net, 2), [0; 0], "it has caught up");
    }
}

#[test]
fn an_origin_keeps_what_no_neighbor_has_even_if_all_are_skipped() {
    let mut net = cluster(&[(0, 1)], |_| {});
    net.congest(0, 1, true);
    let ids = send_for(&mut net, 0, usize::MAX, 10 * SECOND);
    assert_eq!((ids.len(), skipped_by(&net, 0)), (ACCEPTED, vec![1]));

    net.congest(0, 1, false);
    net.advance(5 * SECOND);
    assert_eq!(lacking(&net, 1, &ids), 0);
}

#[test]
fn a_node_behind_a_stalled_one_gets_everything_by_another_path() {
    let mut net = cluster(&[(0, 1), (0, 2), (1, 3), (2, 3), (3, 4)], |_| {});
    // The nodes 3 and 4 can be reached through node 1 or node 2.
    let stalled = if net.eager(0).contains(&(1, 0)) { 1 } else { 2 };
    assert!(net.eager(0).is_superset(&[(0, stalled), (stalled, 3)].into()), "it is on the path");
    net.filter = Box::new(move |from, to, _| from != stalled && to != stalled);

    let ids = send_for(&mut net, 0, 300, 20 * SECOND);
    net.advance(5 * SECOND);

    assert_eq!((ids.len(), lacking(&net, 4, &ids)), (300, 0));
    assert_eq!(skipped_by(&net, 3), [stalled]);
    assert_eq!(lacking(&net, stalled, &ids), 300);
}

#[test]
fn a_neighbor_that_ignores_its_credit_gets_a_bounded_window() {
    let mut net = cluster(&LINE, |_| {});
    net.congest(1, 2, true);

    for sequence in 1..=5 * ACCEPTED as u64 {
        let mut message = super::net::message(99, sequence);
        message.payload = vec![7; PAYLOAD].into();
        net.forge_message(0, 1, message);
    }

    assert!(held_bytes(&net, 1) < 3 * INITIAL_WINDOW);
}
