//! Acknowledged messages between complete nodes with a trivial membership manager and network.

mod backlog;
mod causal;
mod identifiers;
mod newest;
mod ordered;
mod random;
mod receivers;
mod recovery;
mod relayed;
mod snapshots;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::*;
use crate::connections::tests::net::{Net, TestManager, channels, node_id, spec, take_of};
use crate::interface::{Answer, Command, Event, SendReliable};
use crate::types::{ChannelId, CloseReason, Duration, LabelName, Ticket};
use crate::wire::{Acknowledgement, ControlMessage, Destination};

const SECOND: Duration = Duration::from_secs(1);

fn label() -> LabelName {
    LabelName::new("a").unwrap()
}

fn config() -> Config {
    let mut config = Config { channels: channels(&[("wide", 4)]), ..Config::default() };
    // Longer than any silence in these tests, so that no connection times out.
    config.connections.keep_alive.idle_timeout = 20 * SECOND;
    config.delivery.labels = vec![label(), LabelName::new("b").unwrap()];
    config
}

fn cluster(count: usize) -> Net {
    Net::mesh(count, &config())
}

/// A message whose payload is its number, on a lane of the wide channel.
fn message(to: usize, number: u8) -> SendReliable {
    SendReliable {
        to: node_id(to),
        channel: ChannelId(2),
        key: Some(number.into()),
        destination: Destination::Inbox,
        payload: Bytes::copy_from_slice(&[number]),
        relay: false,
        expires: None,
        label: None,
        ordered: false,
        id: None,
    }
}

fn send(net: &mut Net, from: usize, send: SendReliable) {
    let ticket = Ticket(send.payload.first().copied().unwrap_or_default().into());
    net.handle(from, Event::Command { ticket, command: Command::SendReliable(Box::new(send)) });
}

/// The messages that were delivered at a node since the last call.
fn delivered(net: &mut Net, index: usize) -> Vec<u8> {
    take_of(&mut net.deliveries, index).iter().map(|delivery| delivery.payload[0]).collect()
}

/// Takes all command replies since the last call.
fn replies(net: &mut Net) -> Vec<Result<Answer, CommandError>> {
    net.replies.drain(..).map(|(_, result)| result).collect()
}

/// Asserts that since the last check a node has received only this message, and that the only reply
/// is its acknowledgement.
#[track_caller]
fn assert_acknowledged(net: &mut Net, index: usize, number: u8) {
    assert_eq!(delivered(net, index), [number]);
    assert_eq!(replies(net), [Ok(Answer::Acknowledged)]);
}

/// Asserts that no node still holds a message, as a sender or as a receiver.
fn assert_clean(net: &Net) {
    for node in net.nodes.iter().flatten() {
        assert_eq!(node.deliveries(), (0, 0), "{:?}", node.instance());
    }
}

#[test]
fn a_message_arrives_and_is_acknowledged() {
    let mut net = cluster(2);
    for number in 1..=9 {
        send(&mut net, 0, message(1, number));
    }
    net.settle();
    assert_eq!(replies(&mut net), [], "no reply before the acknowledgement");
    assert_eq!(delivered(&mut net, 1), (1..=9).collect::<Vec<_>>());

    let before = net.frames;
    net.run_for(Duration::ZERO);
    assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 9]);
    assert_eq!(net.frames - before, 1, "one acknowledgement for all");
    assert_clean(&net);
}

#[test]
fn a_node_can_send_to_itself() {
    let mut net = cluster(1);
    send(&mut net, 0, message(0, 1));
    assert_acknowledged(&mut net, 0, 1);
}

#[test]
fn unacknowledged_messages_fail_when_their_receiver_leaves() {
    let mut net = cluster(2);
    for number in 1..=3 {
        send(&mut net, 0, message(1, number));
    }

    net.handle(1, Event::Command { ticket: Ticket(90), command: Command::Leave });
    net.settle();

    let replies = replies(&mut net);
    let left = Err(CommandError::PeerLeft(net.id(1)));
    assert_eq!(replies.iter().filter(|answer| **answer == left).count(), 3, "{replies:?}");
    assert_clean(&net);
}

#[test]
fn a_node_acknowledges_before_it_leaves_or_stops() {
    for command in [Command::Leave, Command::Stop] {
        let mut net = cluster(2);
        send(&mut net, 0, message(1, 1));
        net.settle();
        assert_eq!((delivered(&mut net, 1), replies(&mut net)), (vec![1], vec![]));

        net.handle(1, Event::Command { ticket: Ticket(90), command });
        net.settle();
        assert!(replies(&mut net).contains(&Ok(Answer::Acknowledged)));
        assert_clean(&net);
    }
}

#[test]
fn messages_for_a_disconnected_node_fail_when_it_is_removed() {
    let mut net = cluster(2);
    net.cut(|_, _| true);
    net.settle();
    for relay in [false, true] {
        let message = SendReliable { relay, ..message(1, relay.into()) };
        send(&mut net, 0, message);
    }
    assert_eq!(replies(&mut net), []);

    let command = Command::Remove(net.id(1));
    net.handle(0, Event::Command { ticket: Ticket(90), command });
    let left = Err(CommandError::PeerLeft(net.id(1)));
    assert_eq!(replies(&mut net), [Ok(Answer::Done), left.clone(), left]);
    assert_clean(&net);
}

#[test]
fn messages_in_flight_to_a_removed_node_may_still_be_acknowledged() {
    let mut net = cluster(2);
    send(&mut net, 0, message(1, 1));

    let command = Command::Remove(net.id(1));
    net.handle(0, Event::Command { ticket: Ticket(90), command });
    assert_eq!(replies(&mut net), [Ok(Answer::Done)]);

    net.run_for(Duration::ZERO);
    assert_eq!(replies(&mut net), [Ok(Answer::Acknowledged)]);
}

/// The message is delivered after the node rejoins.
#[test]
fn messages_to_a_node_that_left_wait_for_its_return() {
    let mut net = cluster(2);
    net.handle(1, Event::Command { ticket: Ticket(90), command: Command::Leave });
    net.run_for(SECOND);
    replies(&mut net);

    send(&mut net, 0, message(1, 1));
    net.run_for(20 * SECOND);
    assert_acknowledged(&mut net, 1, 1);
}

#[test]
fn messages_to_a_disconnected_node_arrive_later() {
    let mut net = cluster(2);
    net.cut(|_, _| true);
    net.settle();

    send(&mut net, 0, message(1, 1));
    assert_eq!(replies(&mut net), []);

    net.run_for(20 * SECOND);
    assert_acknowledged(&mut net, 1, 1);
    assert_clean(&net);
}

#[test]
fn messages_lost_with_a_connection_are_delivered_once() {
    for session_too in [false, true] {
        let mut net = cluster(2);
        for number in 1..=5 {
            send(&mut net, 0, message(1, number));
        }

        let membership = (0, net.node(0).routes().membership_connection(net.id(1)).unwrap());
        net.lose(|a, b| session_too || (a != membership && b != membership));
        net.run_for(20 * SECOND);

        let mut got = delivered(&mut net, 1);
        got.sort_unstable();
        assert_eq!(got, [1, 2, 3, 4, 5]);
        assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 5]);
        assert_clean(&net);
    }
}

#[test]
fn a_lost_acknowledgement_causes_no_second_delivery() {
    let mut net = cluster(2);
    send(&mut net, 0, message(1, 1));
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1]);

    net.lose(|_, _| true);
    net.run_for(20 * SECOND);

    assert_eq!(
        (delivered(&mut net, 1), replies(&mut net)),
        (vec![], vec![Ok(Answer::Acknowledged)])
    );
    assert_eq!(net.node(1).counters().delivery.duplicates, 1);
    assert_clean(&net);
}

#[test]
fn a_message_dropped_on_the_way_is_retransmitted() {
    let mut net = cluster(2);
    net.mute = vec![1];
    send(&mut net, 0, message(1, 1));
    // The first retransmission is due after 1 s.
    net.run_for(Duration::from_millis(900));

    net.mute.clear();
    net.run_for(Duration::from_millis(200));

    assert_acknowledged(&mut net, 1, 1);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 1);
}

#[test]
fn the_retransmission_timeout_doubles() {
    let mut net = cluster(2);
    net.mute = vec![1];
    send(&mut net, 0, message(1, 1));
    // After 1, 3 and 7 seconds. Keep-alive closes the silent connection later than that.
    net.run_for(8 * SECOND);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 3);
}

#[test]
fn a_steady_stream_doubles_the_timeout_once_for_each_round() {
    let mut net = cluster(2);
    net.mute = vec![1];
    for number in 0..5 {
        send(&mut net, 0, SendReliable { ordered: true, ..message(1, number) });
        net.run_for(SECOND / 10);
    }
    // The first goes again after 1, 3 and 7 s, and the others just after 2 and 6 s.
    net.run_for(7 * SECOND);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 3 + 4 * 2);
}

#[test]
fn an_expired_message_fails_once() {
    let mut net = cluster(2);
    net.crash(1);
    net.settle();
    let first = SendReliable { expires: Some(10 * SECOND), ..message(1, 1) };
    send(&mut net, 0, first);
    send(&mut net, 0, message(1, 2));

    net.run_for(9 * SECOND);
    assert_eq!(replies(&mut net), []);

    net.run_for(SECOND);
    let failed = Err(CommandError::NotAcknowledged(net.id(1)));
    assert_eq!(replies(&mut net), vec![failed.clone(); 1]);

    // The second message has the default expiry of 60 s.
    net.run_for(50 * SECOND);
    assert_eq!(replies(&mut net), [failed]);

    net.run_for(600 * SECOND);
    assert_eq!(replies(&mut net), []);
    assert_clean(&net);
}

#[test]
fn delivery_resumes_after_the_receiver_or_the_sender_restarts() {
    let mut net = cluster(2);
    send(&mut net, 0, message(1, 1));
    net.settle();
    net.run_for(Duration::ZERO);
    assert_eq!(delivered(&mut net, 1), [1]);

    net.crash(1);
    net.settle();
    send(&mut net, 0, message(1, 2));
    net.restart(1, &config());
    net.run_for(20 * SECOND);
    assert_eq!(delivered(&mut net, 1), [2]);

    net.crash(0);
    net.settle();
    net.restart(0, &config());
    net.run_for(20 * SECOND);
    // The numbers of the new incarnation begin with 1.
    send(&mut net, 0, message(1, 3));
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [3]);
    assert_clean(&net);
}

#[test]
fn a_full_lane_delays_only_its_own_messages() {
    let mut net = cluster(2);
    let id = net.id(1);
    let lane =
        |net: &Net, key| net.node(0).routes().lane(id, ChannelId(2), Some(key), 0, |_| 0).unwrap();
    let full = lane(&net, 1);
    let other = (2..50u8).find(|key| lane(&net, u64::from(*key)) != full).unwrap();

    net.handle(0, Event::Congested { connection: full });
    for number in [1, other] {
        send(&mut net, 0, message(1, number));
    }
    net.settle();
    assert_eq!(delivered(&mut net, 1), [other]);

    net.handle(0, Event::Drained { connection: full });
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1]);
}

#[test]
fn a_message_that_can_never_be_sent_fails_at_once() {
    let mut net = cluster(2);
    let large = SendReliable { payload: vec![0; 64 << 20].into(), ..message(1, 1) };
    let mut send_error = |send_it: SendReliable| {
        send(&mut net, 0, send_it);
        replies(&mut net).pop().unwrap().unwrap_err()
    };

    // The first two exceed the frame limit, and the third also `max_outstanding_bytes`.
    let plain = SendReliable { payload: vec![0; 32 << 20].into(), ..large.clone() };
    assert!(matches!(send_error(plain), CommandError::PayloadTooLarge { .. }));
    assert!(matches!(send_error(large.clone()), CommandError::PayloadTooLarge { .. }));
    let beyond = SendReliable { payload: vec![0; (64 << 20) + 1].into(), ..large.clone() };
    assert!(matches!(send_error(beyond), CommandError::TooManyOutstandingBytes { .. }));

    let channel = SendReliable { channel: ChannelId(9), ..large.clone() };
    assert_eq!(send_error(channel), CommandError::UnknownChannel(9));
    let reserved = SendReliable { channel: ChannelId::MEMBERSHIP, ..large.clone() };
    assert_eq!(send_error(reserved), CommandError::ReservedChannel);
    let unknown = LabelId::from_u64(7);
    let labelled = SendReliable { label: Some(unknown), ..large };
    assert_eq!(send_error(labelled), CommandError::UnknownLabel(unknown));
    assert_clean(&net);
}

#[test]
fn the_number_of_outstanding_messages_is_limited() {
    let mut config = config();
    config.delivery.max_outstanding = 2;
    let mut net = Net::mesh(2, &config);

    for number in 1..=3 {
        send(&mut net, 0, message(1, number));
    }
    assert_eq!(
        replies(&mut net),
        [Err(CommandError::TooManyOutstanding { node: message(1, 0).to, limit: 2 })]
    );

    net.run_for(SECOND);
    assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 2]);

    send(&mut net, 0, message(1, 4));
    net.run_for(SECOND);
    assert_eq!(replies(&mut net), [Ok(Answer::Acknowledged)]);
}

#[test]
fn numbers_continue_after_the_record_of_an_idle_node_is_removed() {
    let mut net = cluster(3);

    for number in 1..=6u8 {
        for to in [1, 2] {
            send(&mut net, 0, message(to, number));
        }
        net.run_for(SECOND);
        net.cut(|_, _| true);
        net.run_for(20 * SECOND);
    }

    assert_eq!(delivered(&mut net, 1), [1, 2, 3, 4, 5, 6]);
    assert_eq!(delivered(&mut net, 2), [1, 2, 3, 4, 5, 6]);
    assert_clean(&net);
}

#[test]
fn the_number_of_remembered_senders_is_limited() {
    let mut config = config();
    config.delivery.max_senders = 1;
    let mut net = Net::mesh(3, &config);

    for from in [0, 1, 0, 1] {
        send(&mut net, from, message(2, from as u8));
        net.run_for(SECOND);
    }

    assert_eq!(delivered(&mut net, 2), [0, 1, 0, 1]);
    assert_clean(&net);

    // Without acknowledgements both retransmit, and a forgotten sender's copy looks new.
    for from in [0, 1] {
        let connection = net.node(from).routes().membership_connection(net.id(2)).unwrap();
        net.late.push((from, connection));
        send(&mut net, from, message(2, from as u8));
    }
    net.run_for(10 * SECOND);
    let copies = delivered(&mut net, 2);
    assert!(copies.len() > 2, "{copies:?}");
}

#[test]
fn waiting_messages_fail_when_the_node_stops_or_leaves() {
    for (command, error) in
        [(Command::Stop, CommandError::Stopping), (Command::Leave, CommandError::Left)]
    {
        let mut net = cluster(2);
        net.mute = vec![1];
        send(&mut net, 0, message(1, 1));
        replies(&mut net);

        net.command(0, command);

        assert!(replies(&mut net).contains(&Err(error)));
        assert_eq!(net.node(0).deliveries(), (0, 0));
        let mine = |timer: Timer| matches!(timer, Timer::Retransmit(_) | Timer::Causal);
        assert!(!net.node(0).timers().any(|(_, timer)| mine(timer)));
    }
}

#[test]
fn a_node_that_left_and_returned_gets_no_duplicates() {
    let mut net = cluster(2);
    send(&mut net, 0, message(1, 1));
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1]);

    net.command(1, Command::Leave);
    net.run_for(20 * SECOND);
    assert!(net.joined(0, 1));

    send(&mut net, 0, message(1, 2));
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [2]);
    assert!(replies(&mut net).iter().all(Result::is_ok));
    assert_clean(&net);
}

#[test]
fn acknowledgements_of_unsent_messages_are_ignored() {
    let mut net = cluster(2);
    let connection = net.node(0).routes().membership_connection(net.id(1)).unwrap();
    // The congested lane keeps the message from being sent.
    net.handle(
        0,
        Event::Congested {
            connection: net
                .node(0)
                .routes()
                .lane(net.id(1), ChannelId(2), Some(1), 0, |_| 0)
                .unwrap(),
        },
    );
    send(&mut net, 0, message(1, 1));

    let forged = Acknowledgement {
        upto: u64::MAX,
        also: crate::types::Bounded::from_first([(9, 1)]),
        newest: crate::types::Bounded::new(),
    };
    let frame = crate::wire::Frame::Control(ControlMessage::Acknowledge(Box::new(forged)));
    net.handle(0, Event::Received { connection, frame });

    assert_eq!(replies(&mut net), [], "it has not been sent yet");
    assert_eq!(net.node(0).deliveries().0, 1);
    net.handle(0, Event::Closed { connection, reason: CloseReason::Broken });
}
