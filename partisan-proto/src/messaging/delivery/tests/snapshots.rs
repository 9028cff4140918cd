//! A sender that is restored from a VM snapshot. Nodes are deterministic, so the tests recreate the
//! snapshot by replaying the same events in a second network.

use alloc::collections::BTreeMap;

use super::*;
use crate::interface::Send;
use crate::types::{ChannelName, ChannelOptions, Channels};

/// Two nodes, of which the first has sent some messages. This is the state of the snapshot.
fn at_snapshot(config: &Config) -> Net {
    let mut net = Net::mesh(2, config);
    (0..10).for_each(|number| send_numbered(&mut net, number));
    net.run_for(SECOND);
    net
}

fn send_numbered(net: &mut Net, number: u32) {
    let payload = Bytes::copy_from_slice(&number.to_be_bytes());
    let send = SendReliable { payload, ..message(1, 0) };
    let ticket = Ticket(number.into());
    let command = Command::SendReliable(Box::new(send));
    net.handle(0, Event::Command { ticket, command });
}

/// How often each message arrived since the last call.
fn arrived(net: &mut Net) -> BTreeMap<u32, usize> {
    let mut counts = BTreeMap::new();
    for (node, delivery) in net.deliveries.drain(..) {
        let number = u32::from_be_bytes(delivery.payload[..].try_into().unwrap());
        *counts.entry(number).or_default() += usize::from(node == 1);
    }
    counts
}

/// Restores the first node to its state at the end of [`at_snapshot`].
fn restore(net: &mut Net, config: &Config) {
    net.nodes[0] = at_snapshot(config).nodes[0].take();
    net.replies.clear();
    net.deliveries.clear();
}

#[test]
fn a_restored_sender_gets_no_false_acknowledgements() {
    let config = config();
    // How many messages the sender has sent after the snapshot, and how many it sends after it is
    // restored and before it notices that the session is dead.
    let counts = [0, 1, 7, 40];
    let all = counts.map(|rolled_back| counts.map(|unnoticed| (rolled_back, unnoticed)));
    let far = [(1_500, 0), (1_500, 3), (1_500, 40)];
    for (rolled_back, unnoticed) in all.into_iter().flatten().chain(far) {
        for reseeded in [false, true] {
            let mut net = at_snapshot(&config);
            (100..100 + rolled_back).for_each(|number| send_numbered(&mut net, number));
            net.run_for(SECOND);

            restore(&mut net, &config);
            (2_000..2_000 + unnoticed).for_each(|number| send_numbered(&mut net, number));
            net.lose(|_, _| true);
            if reseeded {
                net.handle(0, Event::Reseeded { seed: [77; 32] });
            }
            net.run_for(5 * SECOND);

            (3_000..3_040).for_each(|number| send_numbered(&mut net, number));
            net.run_for(20 * SECOND);

            let case = (rolled_back, unnoticed, reseeded);
            let replies: Vec<_> = net.replies.drain(..).map(|(_, result)| result).collect();
            assert_eq!(
                replies,
                vec![Ok(Answer::Acknowledged); 40 + unnoticed as usize],
                "{case:?}"
            );
            let expected = (2_000..2_000 + unnoticed).chain(3_000..3_040);
            let expected: BTreeMap<u32, usize> = expected.map(|number| (number, 1)).collect();
            assert_eq!(arrived(&mut net), expected, "{case:?}");
            assert_clean(&net);
        }
    }
}

#[test]
fn the_newest_value_arrives_after_its_sender_was_restored() {
    let options = ChannelOptions { monotonic: true, ..ChannelOptions::lanes(4) };
    let channels = Channels::new([(ChannelName::new("values").unwrap(), options)]);
    let config = Config { channels: channels.unwrap(), ..config() };
    let send_monotonic = |net: &mut Net, number: u32| {
        let payload = Bytes::copy_from_slice(&number.to_be_bytes());
        let to = net.id(1);
        let destination = Destination::Inbox;
        let send =
            Send { to, channel: ChannelId(2), key: None, destination, relay: false, payload };
        net.command(0, Command::Send(send));
    };
    let at_snapshot = || {
        let mut net = Net::mesh(2, &config);
        send_monotonic(&mut net, 1);
        net.run_for(SECOND);
        net
    };

    // How many values are sent after the snapshot, and after the restore on the dead session.
    for rolled_back in [0, 1, 2, 30] {
        for unnoticed in [0, 1, 2, 10] {
            let mut net = at_snapshot();
            (100..100 + rolled_back).for_each(|number| send_monotonic(&mut net, number));
            net.run_for(SECOND);

            net.nodes[0] = at_snapshot().nodes[0].take();
            net.deliveries.clear();
            (200..200 + unnoticed).for_each(|number| send_monotonic(&mut net, number));
            net.lose(|_, _| true);
            net.run_for(5 * SECOND);
            let last = (unnoticed > 0).then_some(199 + unnoticed);
            assert_eq!(arrived(&mut net).into_keys().last(), last, "{rolled_back} {unnoticed}");

            send_monotonic(&mut net, 300);
            net.run_for(5 * SECOND);
            assert_eq!(
                arrived(&mut net).into_keys().last(),
                Some(300),
                "{rolled_back} {unnoticed}"
            );
            assert_clean(&net);
        }
    }
}

#[test]
fn an_acknowledgement_of_unused_numbers_causes_one_retransmission() {
    let mut net = cluster(2);
    net.mute = vec![1];
    send(&mut net, 0, message(1, 1));
    net.run_for(SECOND / 2);
    let acknowledge = |net: &mut Net, upto| {
        let connection = net.node(0).routes().membership_connection(net.id(1)).unwrap();
        let of = Acknowledgement { upto, also: Default::default(), newest: Default::default() };
        let frame = crate::wire::Frame::Control(ControlMessage::Acknowledge(Box::new(of)));
        net.handle(0, Event::Received { connection, frame });
    };
    let sent = |net: &Net| net.node(0).counters().delivery;

    // The sender has used only number 1. It sends the message again as number 31.
    acknowledge(&mut net, 30);
    assert_eq!((replies(&mut net), sent(&net).acknowledged), (vec![], 0));

    acknowledge(&mut net, 30);
    assert_eq!(replies(&mut net), [], "the message has a higher number now");

    acknowledge(&mut net, 31);
    assert_eq!(replies(&mut net), [Ok(Answer::Acknowledged)]);
}

/// The receiver has seen higher causal numbers than those that the restored sender had used.
#[test]
fn causal_order_holds_after_the_sender_was_restored() {
    let send_causal = |net: &mut Net, from: usize, to: usize, number: u8| {
        let label = Some(LabelId::of(&label()));
        let message = SendReliable { label, ..message(to, number) };
        send(net, from, message);
    };
    let at_snapshot = || {
        let mut net = cluster(3);
        send_causal(&mut net, 0, 1, 1);
        net.run_for(SECOND);
        net
    };

    let mut net = at_snapshot();
    (2..9).for_each(|number| send_causal(&mut net, 0, 1, number));
    net.run_for(SECOND);

    net.nodes[0] = at_snapshot().nodes[0].take();
    net.lose(|_, _| true);
    net.handle(0, Event::Reseeded { seed: [77; 32] });
    net.run_for(5 * SECOND);
    delivered(&mut net, 1);

    // Message 20 is delayed, and message 22 depends on it by way of node 2.
    send_causal(&mut net, 0, 1, 20);
    net.hold(1);
    net.settle();
    let held = net.take_held();
    send_causal(&mut net, 0, 2, 21);
    net.settle();
    assert_eq!(delivered(&mut net, 2), [21]);

    send_causal(&mut net, 2, 1, 22);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0], "it waits for the message before it");

    net.release(held);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [20, 22]);
}
