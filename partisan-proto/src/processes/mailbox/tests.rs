//! Unit tests of mailbox admission and flow control.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::*;
use crate::interface::Event;
use crate::types::{Epoch, HandlerId, Incarnation, Instance, Instant, MessageId, NodeId};
use crate::wire::{BatchBuilder, BroadcastMessage, Destination};

static INBOX: Destination = Destination::Inbox;
static PLAIN: Arrival<'static> = Arrival::Plain(&INBOX);
static INDIRECT: Arrival<'static> = Arrival::Indirect(&INBOX);
const TWO: Load = Load { messages: 2, bytes: 1000 };
const HOLD: bool = true;
const RESUME: bool = false;

fn peer(node: u64, session: u64) -> Sender {
    Sender { node: NodeId::from_u64(node), session: Some(Epoch(session)) }
}

fn filled(mut mailbox: Admission, flow: &mut FlowControl) -> Admission {
    while mailbox.has_room() {
        assert!(mailbox.add(1, flow));
    }
    mailbox
}

/// The requests to peers since the last call.
fn requests(flow: &mut FlowControl) -> Vec<(u64, bool)> {
    let request = |event| match event {
        Event::ReceiverFull { node, .. } => (node.as_u64(), HOLD),
        Event::ReceiverReady { node, .. } => (node.as_u64(), RESUME),
        other => panic!("{other:?}"),
    };
    core::iter::from_fn(|| flow.next_event()).map(request).collect()
}

#[test]
fn what_a_server_has_buffered_fills_its_mailbox_and_renews_the_reserve_for_system_requests() {
    let flow = &mut FlowControl::default();
    let mut mailbox = Admission::new(TWO);
    let request = crate::processes::behaviour::SystemRequest::Status.write().unwrap();
    for _ in 0..2 {
        mailbox.set_buffered(Load { messages: 3, bytes: 0 }, flow);
        assert_eq!((0..20).filter(|_| mailbox.admits_request(&request)).count(), 8);
    }
    assert!(!mailbox.admits_local() && mailbox.admits(INDIRECT, peer(1, 1), flow));
    assert_eq!(flow.overflow(), ENTRY_BYTES);

    mailbox.set_buffered(Load::default(), flow);
    assert!(mailbox.has_room());
    assert_eq!((requests(flow), flow.overflow()), ([(1, HOLD), (1, RESUME)].into(), 0));
}

#[test]
fn a_sender_that_cannot_wait_exceeds_a_mailbox_only_within_a_bound() {
    let flow = &mut FlowControl::new(0);
    let mut mailbox = filled(Admission::new(TWO), flow);
    assert!(mailbox.admits_detached() && mailbox.add(TWO.bytes + MAX_DETACHED_BYTES, flow));
    assert!(!mailbox.admits_detached());
}

#[test]
fn a_mailbox_is_full_at_either_limit() {
    let flow = &mut FlowControl::default();
    assert_eq!(filled(Admission::new(TWO), flow).load(), Load { messages: 2, bytes: 2 });

    let mut mailbox = Admission::new(TWO);
    assert!(mailbox.admits_local() && mailbox.add(1500, flow));
    assert!(!mailbox.has_room() && !mailbox.admits_local());
    assert_eq!(flow.overflow(), 500);

    mailbox.remove(1500, flow);
    assert!(mailbox.admits_local() && flow.overflow() == 0);
}

#[test]
fn plain_messages_exceed_the_limit_only_while_the_receiver_is_paused() {
    let flow = &mut FlowControl::default();
    let mut mailbox = filled(Admission::new(TWO), flow);
    assert!(!mailbox.admits(PLAIN, peer(1, 1), flow));
    assert_eq!(requests(flow), []);

    mailbox.pause();
    assert!(mailbox.admits(PLAIN, peer(1, 1), flow) && mailbox.add(1, flow));
    assert_eq!(requests(flow), [(1, HOLD)]);

    mailbox.remove(1, flow);
    assert_eq!(requests(flow), [], "still full");
    mailbox.remove(1, flow);
    assert_eq!(requests(flow), [(1, RESUME)]);
    assert!(mailbox.add(1, flow) && !mailbox.admits(PLAIN, peer(1, 1), flow));
}

#[test]
fn each_peer_is_paused_once_per_session() {
    let flow = &mut FlowControl::default();
    let mut mailbox = filled(Admission::new(TWO), flow);

    // Node 1 sends twice in its first session, and once in its second.
    for sender in [peer(1, 1), peer(2, 1), peer(1, 1), peer(1, 2)] {
        assert!(mailbox.admits(INDIRECT, sender, flow));
    }
    assert_eq!(requests(flow), [(1, HOLD), (2, HOLD), (1, HOLD)]);

    mailbox.set_load(Load::default(), flow);
    assert_eq!(requests(flow), [(1, RESUME), (2, RESUME)]);
}

#[test]
fn a_full_mailbox_blocks_a_peer_whose_session_has_ended() {
    let flow = &mut FlowControl::default();
    let mut mailbox = filled(Admission::new(TWO), flow);
    mailbox.pause();
    let gone = Sender { session: None, ..peer(1, 1) };
    assert!(!mailbox.admits(PLAIN, gone, flow) && !mailbox.admits(INDIRECT, gone, flow));
    assert_eq!(requests(flow), []);
}

#[test]
fn all_mailboxes_share_one_budget_and_empty_messages_use_it_up() {
    let flow = &mut FlowControl::new(3 * ENTRY_BYTES);
    let mut one = filled(Admission::new(TWO), flow);
    let mut other = one.clone();

    while one.admits(INDIRECT, peer(1, 1), flow) {
        one.add(0, flow);
    }

    // Two messages within the mailbox's limit, and three from the budget.
    assert_eq!(one.load().messages, 5);
    assert!(!other.admits(INDIRECT, peer(2, 1), flow));

    one.close(flow);
    assert!(other.admits(INDIRECT, peer(2, 1), flow));
    assert_eq!(requests(flow), [(1, HOLD), (2, HOLD), (1, RESUME)]);
}

#[test]
fn a_closed_mailbox_drops_messages_and_blocks_no_sender() {
    let flow = &mut FlowControl::default();
    let mut mailbox = filled(Admission::new(TWO), flow);
    mailbox.close(flow);
    mailbox.open();
    assert!(mailbox.admits_local() && mailbox.admits(PLAIN, peer(1, 1), flow));
    assert!(!mailbox.add(1, flow) && !mailbox.promise());
    mailbox.set_load(Load { messages: 9, bytes: 9 }, flow);
    assert_eq!(flow.overflow(), 0);
}

#[test]
fn a_connection_waits_out_the_stall_timeout_at_most_once_per_second() {
    let flow = &mut FlowControl::default();
    let full = filled(Admission::new(TWO), flow);
    let mut first = full.clone();
    let mut second = full.clone();
    let mut third = full;
    let mut patience = Patience::default();
    let at = Instant::from_millis;

    assert_eq!(patience.begin(at(0), &mut first), Some(at(100)));
    patience.expire(at(100), &mut first);
    assert!(first.admits(PLAIN, peer(1, 1), flow));

    assert_eq!(patience.begin(at(1099), &mut second), None);
    assert!(second.admits(PLAIN, peer(1, 1), flow));
    assert_eq!(patience.begin(at(1099), &mut second), Some(at(1199)), "no busy loop");

    assert_eq!(patience.begin(at(1100), &mut third), Some(at(1200)));
    assert!(!third.admits(PLAIN, peer(1, 1), flow));
}

#[test]
fn an_inbox_that_was_never_opened_drops_messages_after_the_grace() {
    let flow = &mut FlowControl::default();
    let mut inbox = filled(Admission::inbox(TWO), flow);
    assert!(!inbox.admits_local() && inbox.admits(INDIRECT, peer(1, 1), flow) && inbox.promise());

    inbox.abandon(flow);
    assert_eq!(requests(flow), [(1, HOLD), (1, RESUME)]);
    assert!(inbox.admits_local() && inbox.admits(PLAIN, peer(1, 1), flow));
    assert!(!inbox.add(1, flow) && !inbox.promise());
    assert_eq!((inbox.dropped(), inbox.load().messages), (1, 2));

    inbox.open();
    inbox.abandon(flow);
    assert!(!inbox.admits_local() && inbox.add(1, flow));
}

#[test]
fn an_abandoned_inbox_keeps_the_messages_that_were_acknowledged() {
    let flow = &mut FlowControl::default();
    let mut inbox = Admission::inbox(TWO);
    inbox.abandon(flow);
    assert!((0..3).all(|_| inbox.promise()));
    assert!((0..3).all(|_| inbox.add(1, flow)));
    inbox.on_promises_kept(flow);
    assert!(!inbox.add(1, flow));
}

fn broadcast(sequence: u64) -> Arc<BroadcastMessage> {
    let origin = Instance { node: NodeId::from_u64(7), incarnation: Incarnation(1) };
    Arc::new(BroadcastMessage {
        id: MessageId { origin, sequence },
        hops: 1,
        own: false,
        stored: false,
        handler: HandlerId::from_u64(1),
        key: Bytes::new(),
        payload: Bytes::from_static(b"x"),
    })
}

#[test]
fn a_lossy_subscriber_misses_the_oldest_broadcasts_and_is_notified() {
    let flow = &mut FlowControl::default();
    let mut slow = Subscription::lossy(TWO);
    (1..=5).for_each(|sequence| slow.push(broadcast(sequence), flow));
    assert!(slow.has_capacity(peer(1, 1), flow));
    assert_eq!(requests(flow), []);

    let received: Vec<_> = core::iter::from_fn(|| slow.pop(flow)).collect();
    assert_eq!(
        received,
        [Next::Missed(3), Next::Message(broadcast(4)), Next::Message(broadcast(5))]
    );
}

/// The broadcasts with these sequence numbers, as one batch.
fn batch(sequences: core::ops::RangeInclusive<u64>) -> Arc<BroadcastMessage> {
    let first = broadcast(*sequences.start());
    let mut builder = BatchBuilder::default();
    sequences.for_each(|_| builder.push(&first.key, &first.payload));
    Arc::new(BroadcastMessage { hops: 1, ..builder.finish(first.id, first.handler, first.own) })
}

#[test]
fn a_batch_counts_as_its_messages_against_the_limit_of_a_subscriber() {
    let flow = &mut FlowControl::default();
    // Each payload has one byte, and nothing else in a batch counts against the limit.
    let mut slow = Subscription::lossy(Load { messages: 5, bytes: 6 });
    slow.push(batch(1..=4), flow);
    assert_eq!(slow.pop(flow), Some(Next::Message(broadcast(1))));

    // The second batch does not fit, and displaces a message from the middle of the first.
    slow.push(batch(5..=7), flow);
    assert_eq!(slow.pop_owned(flow), Some(Err(1)));
    let received = core::iter::from_fn(|| slow.pop_owned(flow)).map(|it| Arc::new(it.unwrap()));
    assert_eq!(Vec::from_iter(received), Vec::from_iter((3..=7).map(broadcast)));

    // The whole capacity is free again.
    (8..=12).for_each(|sequence| slow.push(broadcast(sequence), flow));
    assert_eq!(slow.pop(flow), Some(Next::Message(broadcast(8))));
}

#[test]
fn a_mailbox_with_a_limit_of_zero_takes_one_message_at_a_time() {
    let mailbox = filled(Admission::new(Load::default()), &mut FlowControl::default());
    assert_eq!(mailbox.load().messages, 1);
}
