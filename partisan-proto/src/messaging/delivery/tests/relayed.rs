//! Acknowledged messages that go through other nodes.

use alloc::sync::Arc;

use super::*;
use crate::connections::tests::net::Shared;
use crate::types::{ConnectionId, Incarnation};
use crate::wire::{Frame, RelayHeader, RelayId, RelayedFrame};

/// Three nodes in a line. The first and the last are not connected.
fn line(config: &Config) -> Net {
    line_with_changes(config, Shared::default())
}

/// Like [`line`]. The first node's manager emits the changes in `requested_changes` at the next
/// [`Command::UpdateMembers`].
fn line_with_changes(config: &Config, requested_changes: Shared<Change>) -> Net {
    let mut net = Net::new();
    for others in [&[1][..], &[0, 2], &[1]] {
        let keep = others.iter().map(|other| spec(*other, config).into()).collect();
        let requested_changes = Arc::clone(&requested_changes);
        net.add(
            config,
            1,
            TestManager { keep, requested_changes, neighbors: true, ..TestManager::default() },
        );
    }
    net.run_for(5 * SECOND);
    assert!(net.node(0).routes().peer(net.id(2)).is_none());
    net
}

fn relayed(to: usize, number: u8) -> SendReliable {
    SendReliable { relay: true, ..message(to, number) }
}

/// Sends the messages 1 to `count` from the first node to the last.
fn send_all(net: &mut Net, count: u8) {
    for number in 1..=count {
        send(net, 0, relayed(2, number));
    }
}

fn assert_arrived(net: &mut Net, count: u8) {
    let mut got = delivered(net, 2);
    got.sort_unstable();
    assert_eq!(got, (1..=count).collect::<Vec<_>>());
    assert_eq!(replies(net), vec![Ok(Answer::Acknowledged); usize::from(count)]);
    assert_clean(net);
}

#[test]
fn a_message_and_its_acknowledgement_go_through_another_node() {
    let mut net = line(&config());
    send_all(&mut net, 9);
    net.settle();
    assert!(net.deliveries.iter().all(|(_, delivery)| delivery.relayed));
    assert_eq!(replies(&mut net), [], "no reply before the acknowledgement");

    net.run_for(SECOND / 10);
    assert_arrived(&mut net, 9);
    let counters = net.node(0).counters();
    // No retransmissions, and one relayed message for each of the nine.
    assert_eq!((counters.delivery.retransmitted, counters.relay.sent), (0, 9));
}

#[test]
fn a_message_that_may_not_be_relayed_waits_for_its_target() {
    let mut net = line(&config());
    let message = SendReliable { expires: Some(SECOND), ..message(2, 1) };
    send(&mut net, 0, message);
    net.run_for(2 * SECOND);

    assert!(delivered(&mut net, 2).is_empty());
    assert_eq!(replies(&mut net), [Err(CommandError::NotAcknowledged(net.id(2)))]);
}

#[test]
fn messages_lost_on_the_way_are_retransmitted() {
    let mut net = line(&config());
    net.mute = vec![2];
    send_all(&mut net, 3);
    net.run_for(SECOND / 2);

    net.mute.clear();
    net.run_for(5 * SECOND);

    assert_arrived(&mut net, 3);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 3);
    let is_relay_failure = |(_, note): &(usize, crate::Notification)| {
        matches!(note, crate::Notification::RelayFailed { .. })
    };
    assert!(!net.notes.iter().any(is_relay_failure), "these sequence numbers are internal");
}

#[test]
fn a_lost_acknowledgement_is_repeated_without_a_second_delivery() {
    let mut net = line(&config());
    send_all(&mut net, 3);
    net.settle();
    assert_eq!(delivered(&mut net, 2), [1, 2, 3]);

    net.mute = vec![2];
    net.run_for(SECOND / 2);
    net.mute.clear();
    net.run_for(5 * SECOND);

    assert!(delivered(&mut net, 2).is_empty());
    assert_eq!(replies(&mut net), vec![Ok(Answer::Acknowledged); 3]);
    assert_eq!(
        net.node(0).counters().delivery.retransmitted,
        0,
        "a probe draws the acknowledgement"
    );
    assert_clean(&net);
}

/// A node's connections on the channel of the messages.
fn wide_lanes(net: &Net, index: usize) -> Vec<(usize, ConnectionId)> {
    let connections = net.node(index).connections().into_iter();
    connections.filter(|it| it.channel == ChannelId(2)).map(|it| (index, it.connection)).collect()
}

#[test]
fn a_message_that_is_queued_behind_a_relay_is_not_retransmitted() {
    let mut net = line(&config());
    net.late = wide_lanes(&net, 2);
    send_all(&mut net, 9);
    net.run_for(10 * SECOND);

    net.late.clear();
    let held = net.take_held();
    net.release(held);
    net.run_for(SECOND);
    assert_arrived(&mut net, 9);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 0);
    assert_eq!(net.node(2).counters().delivery.refused, 0, "probes do not count");
}

#[test]
fn a_lost_message_is_retransmitted_on_time_while_others_flow() {
    for ordered in [false, true] {
        let mut net = line(&config());
        net.mute = vec![2];
        send(&mut net, 0, SendReliable { ordered, ..relayed(2, 1) });
        net.settle();
        net.mute.clear();

        for number in 2..=11 {
            assert_eq!(net.node(0).counters().delivery.retransmitted, 0);
            net.run_for(SECOND / 10);
            send(&mut net, 0, SendReliable { ordered, key: Some(1), ..relayed(2, number) });
        }
        net.run_for(Duration::ZERO);
        assert_eq!(net.node(0).counters().delivery.retransmitted, 1);
        assert_arrived(&mut net, 11);
    }
}

#[test]
fn large_messages_wait_for_no_congestion_window_until_a_relay_overflows() {
    let mut net = line(&config());
    for number in 1..=3 {
        let payload = vec![number; 600 << 10].into();
        send(&mut net, 0, SendReliable { payload, ..relayed(2, number) });
    }
    net.settle();
    assert_eq!(delivered(&mut net, 2), [1, 2, 3]);
}

#[test]
fn a_message_waits_for_room_in_the_queue_to_its_first_relay() {
    let mut net = line(&config());
    let lanes = wide_lanes(&net, 0);
    lanes.iter().for_each(|&(_, connection)| net.handle(0, Event::Congested { connection }));
    send_all(&mut net, 9);
    net.run_for(2 * SECOND);
    assert_eq!(net.node(0).counters().relay.sent, 0);

    lanes.iter().for_each(|&(_, connection)| net.handle(0, Event::Drained { connection }));
    net.run_for(Duration::ZERO);
    assert_arrived(&mut net, 9);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 0);
}

#[test]
fn the_relay_window_limits_messages_in_flight() {
    let mut config = config();
    config.delivery.relay_window = 2;
    let mut net = line(&config);

    send_all(&mut net, 9);
    net.settle();
    assert_eq!(delivered(&mut net, 2), [1, 2]);

    net.run_for(SECOND / 10);
    assert_eq!(delivered(&mut net, 2), [3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(net.node(0).counters().delivery.retransmitted, 0);
    assert_clean(&net);
}

#[test]
fn messages_that_may_not_be_relayed_do_not_delay_others() {
    let mut net = line(&config());
    let direct = SendReliable { expires: Some(30 * SECOND), ..message(2, 200) };
    send(&mut net, 0, direct);

    send_all(&mut net, 3);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 2), [1, 2, 3]);
    // The direct message still waits.
    assert_eq!(net.node(0).deliveries().0, 1);
}

#[test]
fn messages_go_directly_once_their_target_is_connected() {
    let requested_changes = Shared::default();
    let mut net = line_with_changes(&config(), Arc::clone(&requested_changes));
    net.mute = vec![1];
    send_all(&mut net, 3);
    net.run_for(SECOND / 10);

    // Node 0 connects to node 2.
    let instance = net.node(2).instance();
    let spec = spec(2, &config()).into();
    requested_changes.lock().unwrap().push(Change::Keep { instance, spec, patient: false });
    net.handle(0, Event::Command { ticket: Ticket(99), command: Command::UpdateMembers(vec![]) });
    net.settle();
    net.replies.clear();
    net.run_for(SECOND / 2);

    assert_arrived(&mut net, 3);
}

#[test]
fn a_late_message_of_an_earlier_incarnation_starts_no_new_record() {
    let mut net = line(&config());
    net.handle(0, Event::Command { ticket: Ticket(99), command: Command::Leave });
    net.run_for(20 * SECOND);
    net.replies.clear();
    send_all(&mut net, 3);
    net.run_for(SECOND);
    assert_arrived(&mut net, 3);

    // A message that the first incarnation relayed arrives late.
    inject_relayed(&mut net, (0, 1), 7);
    net.run_for(SECOND);
    assert!(delivered(&mut net, 2).is_empty());

    send(&mut net, 0, relayed(2, 4));
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 2), [4], "and no message of the second incarnation again");
}

/// Injects a relayed message into the last node, with this origin and sequence number.
fn inject_relayed(net: &mut Net, (origin, incarnation): (usize, u64), sequence: u64) {
    let lane = net.node(2).connections().into_iter().find(|one| one.channel == ChannelId(2));
    let incarnation = Incarnation(incarnation);
    let header = RelayHeader {
        id: RelayId { origin: net.id(origin), incarnation, sequence },
        target: net.id(2),
        ttl: 1,
        hops: 2,
        flooded: true,
        key: None,
        cargo: RelayedFrame::Reliable { sequence, floor: sequence, terms: Default::default() },
        destination: Destination::Inbox,
    };
    let frame = Frame::Relayed { header: Box::new(header), payload: Bytes::from_static(&[77]) };
    let connection = lane.unwrap().connection;
    net.handle(2, Event::Received { connection, frame });
}

#[test]
fn a_session_of_an_earlier_incarnation_delivers_no_duplicate() {
    let mut net = line(&config());
    send(&mut net, 1, message(2, 1));
    net.settle();
    assert_eq!(delivered(&mut net, 2), [1]);

    // The acknowledgement is lost. Then a message of the sender's next incarnation arrives before
    // the session with this one ends.
    net.mute = vec![2];
    net.run_for(SECOND / 2);
    inject_relayed(&mut net, (1, 2), 1);
    assert_eq!(delivered(&mut net, 2), [77]);

    net.mute.clear();
    net.run_for(5 * SECOND);
    assert!(delivered(&mut net, 2).is_empty());
}

#[test]
fn causal_messages_are_not_relayed() {
    let mut net = line(&config());
    let labelled = SendReliable { label: Some(LabelId::of(&label())), ..relayed(2, 1) };
    send(&mut net, 0, labelled);
    let refused =
        CommandError::NotSupported("relays of causal messages; leave out the label or the relay");
    assert_eq!(replies(&mut net), [Err(refused)]);
}

/// A line of three nodes in which only the first `large_count` accept large frames.
fn narrow_line(large_count: usize) -> Net {
    let mut net = Net::new();
    for (index, others) in [&[1][..], &[0, 2], &[1]].into_iter().enumerate() {
        let mut config = config();
        if index >= large_count {
            config.connections.max_frame = 1 << 10;
        }
        let keep = others.iter().map(|other| spec(*other, &config).into()).collect();
        net.add(&config, 1, TestManager { keep, neighbors: true, ..TestManager::default() });
    }
    net.run_for(5 * SECOND);
    net
}

#[test]
fn a_message_too_long_for_a_node_on_its_way_fails_at_once() {
    for large_count in [1, 2] {
        let mut net = narrow_line(large_count);
        // With no known path, the large message is flooded. A small message then discovers the
        // path, so the next large one follows it. The origin must get the error in both cases.
        for learned in [false, true] {
            let long = SendReliable { payload: vec![7; 2 << 10].into(), ..relayed(2, 7) };
            send(&mut net, 0, long);
            net.run_for(SECOND / 2);
            assert_eq!(
                replies(&mut net),
                [Err(CommandError::RelayTooLarge(net.id(2)))],
                "{large_count}"
            );
            if !learned {
                send_all(&mut net, 1);
                net.run_for(SECOND / 2);
                assert_arrived(&mut net, 1);
            }
        }

        let is_relay_failure = |(_, note): &(usize, crate::Notification)| {
            matches!(note, crate::Notification::RelayFailed { .. })
        };
        assert!(!net.notes.iter().any(is_relay_failure), "these sequence numbers are internal");
        assert_clean(&net);
    }
}
