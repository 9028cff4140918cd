//! A request for the library's messages waits for the holder's lane, as one for the application's does.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::net::{Net, ms};
use crate::interface::declaration;
use crate::messaging::broadcast::flow::TICK;
use crate::types::{Duration, HandlerId, MessageId};

const HOLDER: usize = 0;
const JOINER: usize = 1;

/// The holder has just got the joiner's only request, and has no lane to it.
fn requested() -> (Net, Vec<MessageId>) {
    let mut net = Net::new(3);
    net.connect(HOLDER, 2);
    let handler = HandlerId::of_library(declaration::handlers().next().unwrap());
    let ids = Vec::from_iter((0..20).map(|_| net.try_broadcast(HOLDER, handler, b"news").unwrap()));
    net.advance(Duration::from_secs(20));

    net.laneless.insert((HOLDER, JOINER));
    net.connect(HOLDER, JOINER);
    let has_request = (0..1_000).any(|_| {
        net.advance(ms(1));
        net.peers[HOLDER].engine().flow.unsent() > 0
    });
    assert!(has_request);
    net.filter = Box::new(|from, _, _| from != JOINER);
    (net, ids)
}

fn count_after_opening(mut net: Net, ids: &[MessageId]) -> usize {
    assert!(!ids.iter().any(|id| net.peers[JOINER].has(*id)));
    net.open_lanes();
    net.advance(net.delay);
    ids.iter().filter(|id| net.peers[JOINER].has(**id)).count()
}

#[test]
fn a_request_is_served_when_the_lane_opens() {
    let (mut net, ids) = requested();
    net.advance(Duration::from_secs(1));
    assert_eq!(count_after_opening(net, &ids), ids.len());
}

/// Otherwise the last flush would put them all on a slow link, which the close then cuts.
#[test]
fn a_shutdown_waits_for_the_requested_messages() {
    let (mut net, ids) = requested();
    net.run(HOLDER, |broadcasts, cx| broadcasts.begin_shutdown(cx));
    let routes = &net.nodes[HOLDER].routes;
    assert_eq!(net.peers[HOLDER].broadcasts.unsent(net.instance(HOLDER), routes), ids.len());
}

#[test]
fn a_shutdown_sends_the_waiting_messages_only_to_the_node_that_has_requested_them() {
    let (mut net, ids) = requested();
    net.open_lane(HOLDER, JOINER);
    // A neighbor that stops too makes the handover bypass the tree.
    let joiner = net.id(JOINER);
    net.peers[HOLDER].engine_mut().links.on_shutdown(joiner);

    let payloads = net.counters().payloads;
    net.run(HOLDER, |broadcasts, cx| broadcasts.send_all_unsent(cx));
    assert_eq!(net.counters().payloads - payloads, ids.len() as u64);
}

/// The lanes of a session on demand become usable without an event.
#[test]
fn a_waiting_request_is_retried_at_each_tick() {
    let (mut net, ids) = requested();
    net.advance(Duration::from_secs(1));
    net.open_lane(HOLDER, JOINER);
    net.advance(TICK + net.delay);
    assert!(ids.iter().all(|id| net.peers[JOINER].has(*id)));
}
