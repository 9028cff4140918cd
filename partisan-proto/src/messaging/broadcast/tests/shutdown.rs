//! What a node hands over in a graceful shutdown, and to whom.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::config;
use super::flow::{LINE, SECOND, assert_nothing_is_lost, cluster, fill, lacking};
use super::net::{Net, handler, message};

const NODES: usize = 12;

/// A full mesh with more neighbors than links, in which one broadcast has spread.
fn large_mesh() -> Net {
    let mut net = Net::with(NODES, config(|broadcast| broadcast.max_links = 4));
    net.connect_all(&Vec::from_iter((0..NODES).flat_map(|a| (0..a).map(move |b| (a, b)))));
    net.broadcast(0);
    net.advance(30 * SECOND);
    net
}

fn begin_shutdown(net: &mut Net, node: usize) {
    net.run(node, |broadcasts, cx| broadcasts.begin_shutdown(cx));
}

fn has_unsent(net: &Net, node: usize) -> bool {
    net.peers[node].broadcasts.unsent(net.instance(node), &net.nodes[node].routes) > 0
}

#[test]
fn a_shutdown_waits_for_acknowledgments_and_then_sends_the_rest_at_once() {
    let mut net = cluster(&LINE, |_| {});
    net.broadcast(0);

    begin_shutdown(&mut net, 0);
    assert!(has_unsent(&net, 0));
    net.advance(net.delay * 2);
    assert!(!has_unsent(&net, 0));

    net.congest(0, 1, true);
    let ids = fill(&mut net, 0, usize::MAX);
    net.run(0, |broadcasts, cx| broadcasts.send_all_unsent(cx));
    net.advance(net.delay);
    net.disconnect(0, 1);

    assert_nothing_is_lost(&mut net, &ids);
}

/// Node 3 is a lazy neighbor of the origin, and gets its messages through node 2. Node 1 gets them
/// directly, but cannot reach node 3.
#[test]
fn a_shutdown_bypasses_a_relay_that_stops_or_has_gone() {
    for has_gone in [false, true] {
        let mut net = cluster(&[(0, 1), (0, 2), (0, 3), (2, 3)], |_| {});
        let lazy = net.id(3);
        net.peers[0].engine_mut().trees.make_lazy(lazy);
        let id = net.broadcast(0);
        net.lose_frames(0, 2);
        if has_gone {
            net.disconnect(0, 2);
        } else {
            let relay = net.id(2);
            net.peers[0].engine_mut().links.on_shutdown(relay);
        }

        let payloads = net.counters().payloads;
        net.run(0, |broadcasts, cx| broadcasts.send_all_unsent(cx));
        assert!(net.counters().payloads > payloads);
        net.advance(net.delay);
        assert!(net.peers[3].has(id));
    }
}

#[test]
fn a_shutdown_serves_the_neighbor_that_stays_before_those_that_stop() {
    let star = [1, 2, 3, 4, 5, 6, 7].map(|leaf| (0, leaf));
    for staying in [1, 4, 7] {
        let mut net = cluster(&star, |_| {});
        let mut ids = fill(&mut net, 0, 1);
        net.advance(net.delay);
        star.iter().for_each(|(hub, leaf)| net.congest(*hub, *leaf, true));
        ids.extend(fill(&mut net, 0, usize::MAX));

        for leaf in (1..=7).filter(|leaf| *leaf != staying) {
            begin_shutdown(&mut net, leaf);
        }
        net.advance(net.delay);
        net.run(0, |broadcasts, cx| broadcasts.send_all_unsent(cx));
        net.advance(net.delay);

        assert_eq!(lacking(&net, staying, &ids), 0, "{staying}");
    }
}

#[test]
fn a_forwarder_hands_over_only_what_no_staying_neighbor_has() {
    for does_origin_stay in [true, false] {
        let mut net = cluster(&LINE[..2], |_| {});
        // Node 1 forwards from node 0 to node 2, which receives nothing at first.
        net.filter = Box::new(|_, to, _| to != 2);
        let id = net.broadcast(0);
        if !does_origin_stay {
            begin_shutdown(&mut net, 0);
        }
        net.advance(net.delay * 3);
        net.filter = Box::new(|_, _, _| true);

        begin_shutdown(&mut net, 1);
        assert_eq!(has_unsent(&net, 1), !does_origin_stay);

        net.run(1, |broadcasts, cx| broadcasts.send_all_unsent(cx));
        net.advance(net.delay);
        assert_eq!(net.peers[2].has(id), !does_origin_stay);
    }
}

#[test]
fn a_forwarder_hands_over_what_its_store_has_not_validated() {
    let mut net = cluster(&LINE[..2], super::stores::stored);
    let id = net.try_broadcast(0, handler("store"), b"last").unwrap();
    net.advance(net.delay * 3);
    net.disconnect(0, 1);
    assert!(!net.peers[2].engine().log.seen().contains(id));

    net.run(1, |broadcasts, cx| broadcasts.send_all_unsent(cx));
    net.advance(net.delay);
    assert!(net.peers[2].engine().log.seen().contains(id));
}

#[test]
fn a_first_broadcast_during_a_shutdown_is_handed_over() {
    let mut net = Net::new(2);
    net.connect(0, 1);

    begin_shutdown(&mut net, 0);
    net.broadcast(0);
    assert!(has_unsent(&net, 0));

    net.advance(SECOND / 10);
    assert!(!has_unsent(&net, 0));
    assert_eq!(net.peers[1].engine().links.count_staying(), 0);
}

#[test]
fn a_node_whose_links_stop_with_it_hands_recent_messages_to_its_other_neighbors() {
    let mut net = large_mesh();
    let is_link = |node: &usize| net.peers[0].engine().links.contains(net.id(*node));
    let (links, others): (Vec<_>, Vec<_>) = (1..NODES).partition(is_link);

    links.iter().chain(&[0]).for_each(|node| begin_shutdown(&mut net, *node));
    net.advance(net.delay * 2);
    assert!(net.peers[0].engine().links.len() < NODES - 1, "the first message has spread");

    net.filter = Box::new(move |from, _, _| !links.contains(&from));
    let id = net.broadcast(0);
    net.run(0, |broadcasts, cx| broadcasts.send_all_unsent(cx));
    net.advance(net.delay);

    assert!(!others.is_empty() && others.iter().all(|node| net.peers[*node].has(id)));
}

#[test]
fn a_node_that_stays_replaces_its_links_as_soon_as_they_announce_a_shutdown() {
    let mut net = large_mesh();
    let links = Vec::from_iter(net.peers[0].engine().links.nodes().map(|it| net.number(it)));

    links.iter().for_each(|node| begin_shutdown(&mut net, *node));
    net.advance(net.delay);
    assert_eq!(net.peers[0].engine().links.count_staying(), 2);
}

/// Node 2 has sent the later message, which does not prove that it has the earlier one.
#[test]
fn a_forwarder_fills_the_gap_of_a_neighbor_that_is_ahead_of_it() {
    let mut net = cluster(&LINE[..2], |_| {});
    net.forge_message(0, 1, message(99, 1));
    net.lose_frames(1, 2);
    net.forge_message(2, 1, message(99, 2));
    net.disconnect(0, 1);

    net.run(1, |broadcasts, cx| broadcasts.send_all_unsent(cx));
    net.advance(net.delay);
    assert!(net.peers[2].has(message(99, 1).id));
}

/// The origin stays, but evicts what node 1 has acknowledged.
#[test]
fn a_forwarder_waits_for_what_it_holds_of_a_busy_origin_but_not_for_later_messages() {
    let mut net = cluster(&LINE[..2], |_| {});
    fill(&mut net, 0, 2);
    net.advance(net.delay);

    begin_shutdown(&mut net, 1);
    assert!(has_unsent(&net, 1));

    for _ in 0..10 {
        net.broadcast(0);
        net.advance(net.delay);
    }
    assert!(!has_unsent(&net, 1));
}
