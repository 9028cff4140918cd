//! Which losses are reported, when, and to the subscribers of which handlers.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::flow::{CACHED, LINE, SECOND, cluster, fill, lacking, send_for};
use super::net::{Net, handler, message, ms};
use crate::config::ManagerConfig;
use crate::interface::Notification;
use crate::messaging::broadcast::control;
use crate::services::groups::GROUP_HANDLER;
use crate::types::HandlerId;
use crate::wire::Frame;

/// How many losses a node has reported in all, and to the subscribers of each handler.
fn reported(net: &Net, node: usize) -> (usize, Vec<(HandlerId, usize)>) {
    let mut total = 0;
    let mut by_handler: Vec<(HandlerId, usize)> = Vec::new();
    for notification in &net.peers[node].notifications {
        match *notification {
            Notification::BroadcastsMissed { count, .. } => total += count as usize,
            Notification::SubscribersMissed { handler, count } => {
                let earlier = by_handler.pop_if(|(id, _)| *id == handler).map_or(0, |it| it.1);
                by_handler.push((handler, earlier + count as usize));
            }
            _ => {}
        }
    }
    (total, by_handler)
}

#[test]
fn the_loss_of_a_senders_first_messages_is_reported_behind_the_cut_too() {
    let mut net = cluster(&LINE, |_| {});
    net.disconnect(1, 2);
    let ids = send_for(&mut net, 0, 50, SECOND);
    net.advance(SECOND);

    net.connect(1, 2);
    net.advance(10 * SECOND);

    for node in [2, 3] {
        let lost = 50 - CACHED;
        assert_eq!(lacking(&net, node, &ids), lost);
        assert_eq!(reported(&net, node), (lost, [(handler("default"), lost)].into()));
    }
}

#[test]
fn a_lost_tail_is_reported_even_if_all_caches_have_expired() {
    let mut net = cluster(&LINE, |_| {});
    net.try_broadcast(0, handler("other"), b"arrives").unwrap();
    net.advance(SECOND);

    net.disconnect(2, 3);
    fill(&mut net, 0, 3);
    net.advance(1_000 * SECOND);

    net.connect(2, 3);
    net.advance(10 * SECOND);

    assert_eq!(reported(&net, 3), (3, [(handler("default"), 3)].into()), "not to `other`");
}

#[test]
fn a_skipped_node_learns_of_a_tail_that_other_senders_have_evicted() {
    let mut net = cluster(&LINE, |_| {});
    // Node 3 is silent while the nodes 0 and 1 send.
    net.filter = Box::new(|from, to, _| from != 3 && to != 3);
    let mut ids = send_for(&mut net, 0, 200, 10 * SECOND);
    ids.extend(send_for(&mut net, 1, 200, 10 * SECOND));
    net.advance(20 * SECOND);

    net.filter = Box::new(|_, _, _| true);
    net.lose_lane(2, 3);
    net.advance(10 * SECOND);

    assert_eq!((lacking(&net, 3, &ids), reported(&net, 3).0), (400 - CACHED, 400 - CACHED));
}

/// The payloads for node 2 are stuck in a send queue, while the cache of node 1 turns over.
#[test]
fn a_message_before_a_burst_is_not_reported_while_it_is_in_flight() {
    for (name, is_direct) in [("default", false), (GROUP_HANDLER, false), (GROUP_HANDLER, true)] {
        let mut net = cluster(&LINE[..2], |_| {});
        if is_direct {
            net.nodes[1].config.manager = ManagerConfig::default();
        }
        net.broadcast(1);
        net.advance(ms(100));

        net.filter = Box::new(|_, to, frame| !matches!(frame, Frame::Broadcast(_) if to == 2));
        let id = net.try_broadcast(1, handler(name), b"small").unwrap();
        let message = net.peers[1].engine().log.cache().get(id).unwrap();
        assert_eq!(control::is_direct(&message), is_direct);

        send_for(&mut net, 1, 200, 5 * SECOND);
        assert!(net.peers[1].engine().log.cache().get(id).is_none(), "{name}");
        assert_eq!(reported(&net, 2).0, 0, "{name}, {is_direct}");
    }
}

#[test]
fn nothing_from_before_a_join_is_reported() {
    let mut net = cluster(&LINE, |_| {});
    send_for(&mut net, 1, 20, SECOND);
    net.advance(1_000 * SECOND);
    send_for(&mut net, 0, 50, SECOND);

    // Node 4 joins.
    net.add(net.nodes[0].config.clone().into(), 4);
    net.connect(3, 4);
    net.advance(ms(50));
    let mut ids = send_for(&mut net, 0, 50, 5 * SECOND);
    ids.extend(send_for(&mut net, 1, 50, 5 * SECOND));
    net.advance(300 * SECOND);

    assert_eq!((lacking(&net, 4, &ids), reported(&net, 4)), (0, (0, Vec::new())));
}

#[test]
fn a_gap_that_its_crashed_sender_has_left_is_reported_everywhere() {
    let mut net = cluster(&LINE, |_| {});
    // The second of three messages never leaves node 0.
    net.filter =
        Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(it) if it.id.sequence == 2));
    fill(&mut net, 0, 3);
    net.advance(net.delay);

    net.disconnect(0, 1);
    net.advance(10 * SECOND);

    assert_eq!([1, 2, 3].map(|node| reported(&net, node).0), [1; 3]);
}

#[test]
fn a_gap_that_a_neighbor_still_expects_to_fill_is_not_reported_after_a_reconnect() {
    for reconnects in [false, true] {
        let mut net = cluster(&LINE, |_| {});
        net.filter =
            Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(it) if it.id.sequence == 2));
        let ids: Vec<_> = (0..3).map(|_| net.broadcast(0)).collect();
        net.advance(ms(200));

        net.congest(0, 1, true);
        if reconnects {
            net.disconnect(1, 2);
            net.connect(1, 2);
        }
        net.advance(4 * SECOND);

        net.filter = Box::new(|_, _, _| true);
        net.congest(0, 1, false);
        net.advance(10 * SECOND);

        for node in [1, 2, 3] {
            assert_eq!((lacking(&net, node, &ids), reported(&net, node).0), (0, 0), "{reconnects}");
        }
    }
}

#[test]
fn a_gap_is_reported_although_the_neighbor_that_revealed_it_has_forgotten_its_origin() {
    let mut net = cluster(&LINE[..2], |_| {});
    net.filter =
        Box::new(|_, _, frame| !matches!(frame, Frame::Broadcast(it) if it.id.sequence == 2));
    (0..3).for_each(|_| _ = net.broadcast(0));
    net.advance(ms(100));

    net.disconnect(0, 1);
    let me = net.instance(1);
    while !net.peers[1].engine_mut().log.seen_mut().evict_origins(me).is_empty() {}
    // A node may deliver the messages of a forgotten origin again.
    net.peers[1].ids.clear();
    net.advance(10 * SECOND);

    assert_eq!(reported(&net, 2).0, 1);
}

#[test]
fn any_number_of_gaps_is_repaired() {
    let mut net = cluster(&LINE, |broadcast| broadcast.max_gaps = 4);
    let is_even = |frame: &Frame| matches!(frame, Frame::Broadcast(it) if it.id.sequence % 2 == 0);
    net.filter = Box::new(move |_, to, frame| !(to == 3 && is_even(frame)));
    let ids: Vec<_> = (0..99).map(|_| net.broadcast(0)).collect();
    net.advance(ms(100));

    net.filter = Box::new(|_, _, _| true);
    net.advance(10 * SECOND);

    assert_eq!((lacking(&net, 3, &ids), reported(&net, 3).0), (0, 0));
}

/// Node 1 offers one range with many holes, and each takes node 2 a request to find.
#[test]
fn a_loss_is_reported_however_many_requests_a_neighbor_denies() {
    for (holes, spacing) in [(20, 1_000), (100, 2)] {
        let mut net = cluster(&LINE, |broadcast| {
            broadcast.cache = Default::default();
            broadcast.max_missing = 4;
        });

        (0..=holes).for_each(|it| net.forge_message(0, 1, message(99, 1 + it * spacing)));
        net.disconnect(0, 1);
        net.advance(10 * SECOND);

        assert_eq!(reported(&net, 2).0 as u64, holes * (spacing - 1));
    }
}
