//! Ordered messages, which are FIFO per channel and ordering key.

use super::*;
use crate::wire::{Frame, InOrder, ReliableHeader, Terms};

/// An ordered message. All of them have the same key.
fn ordered(to: usize, number: u8) -> SendReliable {
    SendReliable { ordered: true, key: Some(1), ..message(to, number) }
}

/// Sends `first`, which is lost, and then `others` on the same ordered stream, which arrive.
fn lose_first(net: &mut Net, first: SendReliable, others: impl IntoIterator<Item = u8>) {
    replies(net);
    net.mute = vec![1];
    send(net, 0, first);
    net.settle();
    net.mute.clear();
    for number in others {
        send(net, 0, ordered(1, number));
    }
    net.settle();
}

fn acknowledged(count: usize) -> Vec<Result<Answer, CommandError>> {
    vec![Ok(Answer::Acknowledged); count]
}

#[test]
fn a_message_is_held_until_its_predecessors_arrive() {
    let mut net = cluster(2);
    lose_first(&mut net, ordered(1, 1), [2, 3]);

    let others = [
        // These belong to other ordered streams, or to none.
        SendReliable { key: Some(2), ..ordered(1, 4) },
        SendReliable { key: None, ..ordered(1, 5) },
        SendReliable { channel: ChannelId::DEFAULT, ..ordered(1, 6) },
        SendReliable { ordered: false, ..ordered(1, 7) },
    ];
    for message in others {
        send(&mut net, 0, message);
    }
    net.settle();
    assert_eq!(delivered(&mut net, 1), [4, 5, 6, 7]);
    // Node 1 holds the messages 2 and 3.
    assert_eq!(net.node(1).deliveries(), (0, 2));

    net.run_for(3 * SECOND);
    assert_eq!(delivered(&mut net, 1), [1, 2, 3]);
    assert_eq!(replies(&mut net), acknowledged(7));
    assert_eq!(net.node(1).deliveries(), (0, 0));
    assert!(!net.node(1).timers().any(|(_, timer)| matches!(timer, Timer::Ordered(_))));
    assert_clean(&net);
}

#[test]
fn an_ordered_stream_is_not_blocked_by_an_unrelated_gap() {
    let mut net = cluster(2);
    let lane = |net: &Net, key| {
        net.node(0).routes().lane(net.id(1), ChannelId(2), Some(key), 0, |_| 0).unwrap()
    };
    let other = (2..).find(|key| lane(&net, *key) != lane(&net, 1)).unwrap();
    let connection = lane(&net, other);
    net.handle(0, Event::Congested { connection });

    // The first message is stuck on a congested lane, which leaves a gap below all the others.
    let waits = SendReliable { key: Some(other), ..message(1, 9) };
    send(&mut net, 0, waits);

    lose_first(&mut net, ordered(1, 1), [2]);
    assert_eq!(delivered(&mut net, 1), []);
    net.run_for(3 * SECOND);
    assert_eq!(delivered(&mut net, 1), [1, 2]);

    net.handle(0, Event::Drained { connection });
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [9]);
    assert_eq!(replies(&mut net), acknowledged(3));
}

#[test]
fn a_failed_message_is_not_awaited() {
    let mut net = cluster(2);
    let first = SendReliable { expires: Some(SECOND / 2), ..ordered(1, 1) };
    lose_first(&mut net, first, [2, 3]);
    assert_eq!(delivered(&mut net, 1), []);

    net.run_for(SECOND / 2);
    assert_eq!(replies(&mut net), [Err(CommandError::NotAcknowledged(net.id(1)))]);

    // The later messages are retransmitted without a predecessor.
    net.run_for(2 * SECOND);
    assert_eq!(delivered(&mut net, 1), [2, 3]);
    assert_eq!(replies(&mut net), acknowledged(2));
    assert_clean(&net);
}

#[test]
fn a_buffered_message_that_expired_is_still_delivered_in_order() {
    let mut net = cluster(2);
    let [first, second] = [1, 2].map(|number| {
        let expires = Some(SECOND / 2);
        SendReliable { expires, ..ordered(1, number) }
    });

    lose_first(&mut net, first, []);
    send(&mut net, 0, second);
    net.run_for(SECOND * 6 / 10);
    let failed = Err(CommandError::NotAcknowledged(net.id(1)));
    assert_eq!(replies(&mut net), [failed.clone(), failed]);

    send(&mut net, 0, ordered(1, 3));
    net.settle();
    assert_eq!(delivered(&mut net, 1), [2, 3]);
    assert_eq!(net.node(1).deliveries(), (0, 0));
}

#[test]
fn an_expired_message_is_not_delivered_after_its_successor() {
    let mut net = cluster(2);
    replies(&mut net);

    // Lose an unordered message. It pins the floor, so the receiver cannot tell from the floor that
    // a later message was abandoned.
    net.mute = vec![1];
    send(&mut net, 0, message(1, 9));
    net.mute.clear();

    let first = SendReliable { expires: Some(SECOND / 2), ..ordered(1, 1) };
    send(&mut net, 0, first);
    // The message is delayed until after its expiry.
    net.hold(1);
    let late = net.take_held();
    net.run_for(SECOND * 6 / 10);
    assert_eq!(replies(&mut net), [Err(CommandError::NotAcknowledged(net.id(1)))]);

    send(&mut net, 0, ordered(1, 2));
    net.settle();
    assert_eq!(delivered(&mut net, 1), [2]);

    net.release(late);
    net.run_for(3 * SECOND);
    assert_eq!(delivered(&mut net, 1), [9]);
    assert_eq!(net.node(1).counters().delivery.overtaken, 1);
    assert_eq!(replies(&mut net), acknowledged(2));
}

#[test]
fn the_number_of_held_messages_is_limited_and_the_others_are_retransmitted() {
    let mut config = config();
    config.delivery.max_waiting = 2;
    let mut net = Net::mesh(2, &config);

    lose_first(&mut net, ordered(1, 1), 2..=5);
    // Of the four that arrive, node 1 holds two and refuses two.
    assert_eq!(net.node(1).deliveries(), (0, 2));
    assert_eq!(net.node(1).counters().delivery.refused, 2);

    net.run_for(10 * SECOND);
    assert_eq!(delivered(&mut net, 1), [1, 2, 3, 4, 5]);
    assert_eq!(replies(&mut net), acknowledged(5));
}

#[test]
fn the_bytes_of_held_messages_are_limited_too() {
    let mut config = config();
    config.delivery.max_outstanding_bytes = 1 << 10;
    let mut net = Net::mesh(2, &config);

    let arrive = |net: &mut Net, sequence: u64| {
        let order = Some(InOrder { order: 1, after: Some(sequence - 1) });
        let terms = Terms { order, ..Terms::default() };
        let destination = Default::default();
        let header = ReliableHeader { sequence, floor: 1, causal: None, terms, destination };
        let frame = Frame::Reliable { header: header.into(), payload: vec![0; 600].into() };
        let from = net.node(0).instance().node;
        let channel = ChannelId::DEFAULT;
        let connection = net.node(1).routes().lane(from, channel, None, 0, |_| 0).unwrap();
        net.handle(1, Event::Received { connection, frame });
    };

    // Message 1 is missing. Two held messages of 600 bytes use up the limit of 1 KiB.
    (2..=5).for_each(|sequence| arrive(&mut net, sequence));
    assert_eq!(net.node(1).deliveries(), (0, 2));
    assert_eq!(net.node(1).counters().delivery.refused, 2);
}

#[test]
fn messages_lost_with_their_sender_are_not_awaited_forever() {
    let mut net = cluster(2);
    lose_first(&mut net, ordered(1, 1), [2, 3]);

    net.crash(0);
    // The receiver waits for 120 s by default.
    net.run_for(119 * SECOND);
    assert_eq!(delivered(&mut net, 1), []);

    net.run_for(2 * SECOND);
    assert_eq!(delivered(&mut net, 1), [2, 3]);
    assert_eq!(net.node(1).counters().delivery.out_of_order, 1, "the third waited for the second");
    assert_eq!(net.node(1).deliveries(), (0, 0));
}

#[test]
fn a_node_that_leaves_drops_held_messages() {
    let mut net = cluster(2);
    lose_first(&mut net, ordered(1, 1), [2]);
    assert_eq!(net.node(1).deliveries(), (0, 1));

    net.command(1, Command::Leave);
    assert_eq!(net.node(1).deliveries(), (0, 0));
    assert!(!net.node(1).timers().any(|(_, timer)| matches!(timer, Timer::Ordered(_))));
}

#[test]
fn a_message_cannot_be_both_causal_and_ordered() {
    let mut net = cluster(2);
    replies(&mut net);
    let both = SendReliable { label: Some(LabelId::of(&label())), ..ordered(1, 1) };
    send(&mut net, 0, both);
    assert!(matches!(replies(&mut net)[..], [Err(CommandError::NotSupported(_))]));
}
