//! How a node gets the backlog of a busy origin from its supplier.

use alloc::vec::Vec;

use super::config;
use super::flow::{LINE, SECOND, cluster, lacking, send_for};
use super::net::{Net, handler, message, ms};
use super::slow::diamond;
use crate::messaging::broadcast::run::numbers_in;
use crate::types::{Bounded, Instance, MessageId};
use crate::wire::{FlowStatus, Frame, StatusKind};

/// A diamond in which node 3 has just left its congested parent for a supplier, with a backlog far above
/// `max_missing`. Returns the supplier and the messages.
fn diamond_with_backlog() -> (Net, usize, Vec<MessageId>) {
    let mut net = diamond(config(|broadcast| broadcast.max_missing = 8));
    let parent = net.number(net.peers[3].engine().trees.shared().parent().unwrap());
    net.congest(parent, 3, true);
    let send = |_| net.try_broadcast(0, handler("default"), &[7; 20_000]).unwrap();
    let ids = Vec::from_iter((0..400).map(send));
    let supplier =
        |net: &Net| net.peers[3].engine().flow.windows().supplier(ids[0].origin).map(|it| it.node);
    for _ in 0..2_000 {
        if supplier(&net).is_none() {
            net.advance(ms(1));
        }
    }
    assert_eq!((supplier(&net), lacking(&net, 3, &ids)), (Some(net.id(3 - parent)), ids.len()));
    // On slow links, a node learns to wait this long for an eager push.
    net.peers[3].engine_mut().repair.set_eager_timeout(5 * SECOND);
    // The parent and the supplier are the nodes 1 and 2, in either order.
    (net, 3 - parent, ids)
}

fn take_statuses(net: &mut Net) -> impl Iterator<Item = StatusKind> + use<> {
    net.take_log().into_iter().filter_map(|(.., frame)| match frame {
        Frame::Control(message) => Some(message.into_custom::<FlowStatus>().ok()?.kind),
        _ => None,
    })
}

/// Gives node `to` a request of node `from`. Returns how many payloads it sends, and what it denies.
fn request(
    net: &mut Net,
    (from, to): (usize, usize),
    origin: Instance,
    ranges: &[(u64, u64)],
) -> (u64, Vec<(u64, u64)>) {
    let from = net.id(from);
    let list = Bounded::from_first(ranges.iter().copied());
    let payloads = net.counters().payloads;
    net.take_log();
    net.run(to, |broadcasts, cx| {
        broadcasts.step(cx, |engine, cx| {
            engine.flow.on_range_request(cx, &engine.log, from, origin, numbers_in(&list));
            engine.flow.send_unsent(cx, &mut engine.log, from);
        });
    });
    let denied = take_statuses(net).filter_map(|kind| match kind {
        StatusKind::NotFound(list) => Some(list),
        _ => None,
    });
    (net.counters().payloads - payloads, denied.flatten().collect())
}

/// In five round trips, the fetch window grows from one message to more than the 400.
#[test]
fn a_whole_backlog_takes_one_request() {
    let (mut net, _, ids) = diamond_with_backlog();
    let grafts = net.counters().grafts;
    net.advance(net.delay * 13);
    assert_eq!(net.counters().grafts, grafts);
    assert_eq!(lacking(&net, 3, &ids), 0);
}

#[test]
fn messages_in_flight_are_not_sent_again() {
    let (mut net, supplier, ids) = diamond_with_backlog();
    net.slow_down(supplier, 3, SECOND);
    net.advance(net.delay * 3);

    let all = (ids[0].sequence, ids[399].sequence);
    assert_eq!(request(&mut net, (3, supplier), ids[0].origin, &[all]), (0, Vec::new()));
}

#[test]
fn cached_messages_are_sent_once_and_all_others_are_denied() {
    let mut net = cluster(&LINE[..2], |broadcast| broadcast.cache = Default::default());
    [1, 2, 3, 5, 6].into_iter().for_each(|number| net.forge_message(0, 1, message(99, number)));

    // Two ranges overlap, and the third is reversed.
    let ranges = [(5, u64::MAX), (2, 6), (9, 1)];
    let (sent, denied) = request(&mut net, (2, 1), message(99, 1).id.origin, &ranges);

    // The messages 2, 3, 5 and 6 are sent.
    assert_eq!((sent, &denied[..]), (4, &[(4, 4), (7, u64::MAX)][..]));
}

/// The supplier has nothing queued, and the node has no open request, so it would wait for an eager push.
#[test]
fn a_warning_from_the_supplier_makes_a_node_request_its_backlog() {
    let (mut net, supplier, ids) = diamond_with_backlog();
    // The former parent is the other one of the nodes 1 and 2.
    net.disconnect(3 - supplier, 3);
    net.congest(supplier, 3, true);
    net.advance(net.delay * 2);
    let node = net.id(3);
    let origin = ids[0].origin;
    net.peers[supplier].engine_mut().flow.drop_queue(node, origin);
    net.peers[3].engine_mut().repair.forget_request(origin);
    net.congest(supplier, 3, false);

    net.advance(3 * SECOND);
    assert_eq!((lacking(&net, 3, &ids), net.peers[supplier].broadcasts.counters().skipped), (0, 0));
}

#[test]
fn a_skipped_neighbor_is_told_of_the_messages_that_were_evicted_from_its_queue() {
    let mut net = cluster(&[(0, 1), (0, 2)], |_| {});
    net.congest(0, 1, true);
    let ids = send_for(&mut net, 0, 100, 10 * SECOND);
    let skipped = net.id(1);
    let (first, last) = (ids[0].sequence, ids[9].sequence);
    net.take_log();

    net.run(0, |broadcasts, cx| {
        broadcasts.step(cx, |engine, cx| {
            engine.flow.queue_unsent(cx, &engine.log, skipped, ids[0].origin, (first, last));
            engine.flow.send_unsent(cx, &mut engine.log, skipped);
        });
    });

    let covers =
        |kind| matches!(kind, StatusKind::Hole { first: a, last: b } if a == first && b >= last);
    assert!(take_statuses(&mut net).any(covers));
}
