//! Batches: who gets them, and their equivalence with single messages.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::net::{Net, handler, message, ms};
use super::runs::{delivered, send_fast, triangle};
use crate::interface::PeerRoutes;
use crate::services::groups::GROUP_HANDLER;
use crate::types::{Bounded, Duration, HandlerId, without_trailer, write_checked};
use crate::wire::{
    Announcement, BASELINE_FEATURES, BatchBuilder, BroadcastMessage, FEATURE_BROADCAST_BATCHES,
    Frame, MIN_FRAME_LIMIT, PlumtreeMessage,
};

const LARGE_FRAME: u32 = 1 << 20;

/// Sets whether a node accepts batches, and its frame limit, as if its hellos had announced them.
fn announce(net: &mut Net, node: usize, has_batches: bool, max_frame: u32) {
    let id = net.id(node);
    let batches = if has_batches { FEATURE_BROADCAST_BATCHES } else { 0 };
    let features = BASELINE_FEATURES | batches;
    net.nodes[node].routes.has_broadcast_batches = has_batches;
    for other in &mut net.nodes {
        if let Some(routes) = other.routes.peer(id).cloned() {
            other.routes.up(PeerRoutes { max_frame, ..PeerRoutes::clone(&routes) }, features);
        }
    }
}

/// Nodes with these links, a settled tree, and batches enabled.
fn batching(nodes: usize, links: &[(usize, usize)]) -> Net {
    let mut net = Net::new(nodes);
    net.connect_all(links);
    net.broadcast(0);
    net.advance(Duration::from_secs(1));
    net.take_log();
    (0..nodes).for_each(|node| announce(&mut net, node, true, LARGE_FRAME));
    net
}

/// A batch from an unknown origin, whose payloads are their sequence numbers.
fn batch(handler: HandlerId, first: u64, count: u64) -> BroadcastMessage {
    let mut builder = BatchBuilder::default();
    (first..first + count).for_each(|sequence| builder.push(b"key", &sequence.to_be_bytes()));
    let own = false;
    BroadcastMessage { hops: 1, ..builder.finish(message(7, first).id, handler, own) }
}

#[test]
fn only_a_peer_that_accepts_a_batch_gets_one() {
    let mut net = batching(6, &[(0, 1), (1, 2), (1, 3), (1, 4), (3, 5)]);
    // Node 1 relays to node 2, to node 3, which takes no batches, and to node 4, with small frames.
    announce(&mut net, 3, false, LARGE_FRAME);
    announce(&mut net, 4, true, MIN_FRAME_LIMIT);

    let ids = send_fast(&mut net, 1_000);
    net.advance(Duration::from_secs(1));

    assert!((0..6).all(|node| delivered(&net, node) == ids));
    let batches = net
        .log
        .iter()
        .filter(|(_, _, frame)| matches!(frame, Frame::Broadcast(it) if it.is_batch()));
    let links: Vec<_> = batches.map(|(from, to, _)| (*from, *to)).collect();
    assert_eq!(links, [(0, 1), (0, 1), (1, 2), (1, 2)]);
    // Five links carry each message, including the one of the setup.
    assert_eq!(
        net.counters().payloads,
        5 * (1 + ids.len() as u64),
        "messages are counted, not frames"
    );
}

#[test]
fn a_message_above_a_peers_frame_limit_does_not_hold_back_the_rest_of_its_run() {
    let mut net = batching(3, &[(0, 1), (1, 2)]);
    announce(&mut net, 2, true, MIN_FRAME_LIMIT);
    let mut builder = BatchBuilder::default();
    for len in [1, 2 * MIN_FRAME_LIMIT as usize, 1] {
        builder.push(b"", &alloc::vec![0; len]);
    }
    let own = false;

    net.forge_message(0, 1, builder.finish(message(7, 1).id, handler("default"), own));
    // Too short for a repair by IHAVE and GRAFT.
    net.advance(ms(15));

    assert_eq!(delivered(&net, 2), [message(7, 1).id, message(7, 3).id]);
}

#[test]
fn each_hop_drops_a_trailer_that_exceeds_the_frame_limit_of_its_peer() {
    let max_frame = MIN_FRAME_LIMIT as usize;
    for is_push_lost in [false, true] {
        let mut net = batching(4, &[(0, 1), (1, 2), (1, 3)]);
        announce(&mut net, 2, true, MIN_FRAME_LIMIT);
        net.filter =
            Box::new(move |_, to, frame| !(is_push_lost && to == 2 && frame.has_payload()));
        let mut builder = BatchBuilder::default();
        let values = Vec::from_iter((max_frame - 70..max_frame - 10).map(|len| "x".repeat(len)));
        values.iter().for_each(|value| builder.push(b"", &write_checked(value).unwrap()[..]));
        let batch = builder.finish(message(7, 1).id, handler("default"), false);
        let sent = Vec::from_iter(batch.unbatch());

        net.forge_message(0, 1, batch);
        net.advance(ms(15));
        net.filter = Box::new(|_, _, _| true);
        net.advance(Duration::from_secs(30));

        let fit = |message: &BroadcastMessage| match message.frame_len().saturating_sub(max_frame) {
            0 => Some(message.payload.to_vec()),
            1..=6 => Some(without_trailer(&message.payload).to_vec()),
            _ => None,
        };
        let received = |node: usize| {
            let messages = net.peers[node].delivered[1..].iter().flat_map(|(_, it)| it.unbatch());
            Vec::from_iter(messages.map(|message| message.payload.to_vec()))
        };
        assert!(received(2) == Vec::from_iter(sent.iter().filter_map(fit)), "{is_push_lost}");
        assert!(received(3) == Vec::from_iter(sent.iter().map(|it| it.payload.to_vec())));
    }
}

#[test]
fn a_lost_batch_is_repaired_from_the_cache_of_another_neighbor() {
    let mut net = triangle();
    (0..3).for_each(|node| announce(&mut net, node, true, LARGE_FRAME));
    let is_lost = |frame: &Frame| matches!(frame, Frame::Broadcast(it) if it.is_batch() && it.id.sequence < 100);
    net.filter = Box::new(move |from, to, frame| !((from, to) == (0, 2) && is_lost(frame)));

    let ids = send_fast(&mut net, 1_000);
    net.advance(Duration::from_secs(5));

    assert!(delivered(&net, 2) == ids);
    assert!(net.counters().grafts > 0);
    assert!(net.peers[2].delivered[20..].iter().all(|(_, message)| message.payload == "short"));
}

#[test]
fn a_malformed_batch_and_a_batch_of_control_broadcasts_are_dropped() {
    let mut net = batching(3, &[(0, 1), (1, 2)]);
    let valid = batch(handler("default"), 1, 3);

    net.forge_message(0, 1, BroadcastMessage { payload: valid.payload.slice(1..), ..valid });
    net.forge_message(0, 1, batch(handler(GROUP_HANDLER), 1, 3));
    net.advance(Duration::from_secs(1));

    assert_eq!(net.peers[1].broadcasts.counters().forged, 2);
    assert!(delivered(&net, 1).is_empty() && delivered(&net, 2).is_empty());
}

#[test]
fn the_only_new_message_of_a_batch_does_not_keep_the_batch_alive() {
    let mut net = batching(2, &[(0, 1)]);
    net.forge_message(0, 1, batch(handler("default"), 1, 99));

    let overlapping = batch(handler("default"), 1, 100);
    net.forge_message(0, 1, overlapping.clone());

    let memory = overlapping.payload.as_ptr_range();
    let (_, new) = net.peers[1].delivered.last().unwrap();
    assert_eq!(new.id.sequence, 100);
    assert!(!memory.contains(&new.key.as_ptr()) && !memory.contains(&new.payload.as_ptr()));
}

/// The state of a relaying node, and all deliveries, after it has received these frames. One
/// message was announced to it before.
fn outcome(frames: Vec<BroadcastMessage>, announced: u64) -> impl PartialEq + core::fmt::Debug {
    let mut net = batching(4, &[(0, 1), (1, 2), (1, 3), (0, 3)]);
    let announcement =
        Announcement { id: message(7, announced).id, hops: 1, own: false, subject: None };
    net.forge(3, 1, PlumtreeMessage::IHave(Bounded::from_first([announcement])));
    let from = net.instance(0);
    for frame in frames {
        net.run(1, |broadcasts, cx| broadcasts.receive_messages(cx, from, &[Arc::new(frame)]));
    }
    let state = net.peers[1].memory();
    let counters = net.peers[1].broadcasts.counters();
    net.advance(ms(55));
    let deliveries: Vec<_> = net.peers.iter().map(|peer| peer.delivered.clone()).collect();
    (state, counters, deliveries)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    /// The batches may overlap, leave gaps, come out of order and span several cache entries.
    #[test]
    fn a_batch_has_the_effect_of_its_messages(
        ranges in proptest::collection::vec((1..600_u64, 1..300_u64), 1..5),
        announced in 1..1_200_u64,
    ) {
        let batches = ranges.into_iter().map(|(first, count)| batch(handler("default"), first, count));
        let singles = batches.clone().flat_map(|batch| Vec::from_iter(batch.unbatch())).collect();
        prop_assert_eq!(outcome(batches.collect(), announced), outcome(singles, announced));
    }
}
