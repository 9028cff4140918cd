//! Monotonic channels.

use super::*;
use crate::interface::Send;
use crate::types::{ChannelName, ChannelOptions, Channels};

/// A configuration in which the wide channel is monotonic and has four lanes.
fn monotonic() -> Config {
    let options = ChannelOptions { monotonic: true, ..ChannelOptions::lanes(4) };
    let channels = Channels::new([(ChannelName::new("wide").unwrap(), options)]);
    Config { channels: channels.unwrap(), ..config() }
}

fn cluster(count: usize) -> Net {
    Net::mesh(count, &monotonic())
}

fn send_monotonic(net: &mut Net, from: usize, to: usize, key: Option<u64>, number: u8) {
    let to = net.id(to);
    let channel = ChannelId(2);
    let destination = Destination::Inbox;
    let payload = Bytes::copy_from_slice(&[number]);
    let send = Send { to, channel, key, destination, relay: false, payload };
    net.command(from, Command::Send(send));
}

#[test]
fn without_congestion_every_message_arrives() {
    let mut net = cluster(2);
    for number in 1..=50 {
        send_monotonic(&mut net, 0, 1, None, number);
        net.run_for(Duration::ZERO);
    }

    assert_eq!(delivered(&mut net, 1), (1..=50).collect::<Vec<_>>());
    assert_eq!(replies(&mut net), vec![Ok(Answer::Done); 50]);
    assert_clean(&net);
}

#[test]
fn some_messages_of_a_burst_arrive_including_the_last() {
    let mut net = cluster(2);
    (1..=200).for_each(|number| send_monotonic(&mut net, 0, 1, Some(1), number));
    // The last one is sent as soon as earlier ones are acknowledged.
    net.run_for(Duration::from_millis(1));

    let got = delivered(&mut net, 1);
    assert!(got.len() < 20, "{got:?}");
    assert_eq!((got[0], got.last()), (1, Some(&200)));
    assert!(got.is_sorted());
    let counters = net.node(0).counters().delivery;
    assert_eq!(counters.superseded, 200 - got.len() as u64);
    assert_clean(&net);
}

#[test]
fn messages_are_conflated_per_ordering_key() {
    let mut net = cluster(2);
    for number in 1..=100 {
        send_monotonic(&mut net, 0, 1, Some(u64::from(number % 2)), number);
    }
    net.run_for(SECOND);

    let got = delivered(&mut net, 1);
    for parity in [0, 1] {
        let of_key: Vec<u8> = got.iter().copied().filter(|number| number % 2 == parity).collect();
        assert!(of_key.is_sorted() && of_key.last() == Some(&(100 - parity)), "{of_key:?}");
    }
}

#[test]
fn values_never_go_back_even_if_lanes_overtake_each_other() {
    for choice in 0..40 {
        let mut net = cluster(2);
        (1..=40).for_each(|number| send_monotonic(&mut net, 0, 1, None, number));

        // A pseudo-random choice of the connection that delivers next.
        let mut dice = choice;
        while net.step(dice) {
            dice = dice.wrapping_mul(31).wrapping_add(7);
        }
        net.run_for(SECOND);

        let got = delivered(&mut net, 1);
        assert!(got.is_sorted(), "{got:?}");
        assert_eq!(got.last(), Some(&40));
        assert_clean(&net);
    }
}

#[test]
fn the_last_message_arrives_despite_losses() {
    let mut net = cluster(2);
    send_monotonic(&mut net, 0, 1, None, 1);
    net.lose(|_, _| true);
    net.settle();
    (2..=5).for_each(|number| send_monotonic(&mut net, 0, 1, None, number));
    net.run_for(20 * SECOND);
    assert_eq!(delivered(&mut net, 1), [5]);

    // Only the acknowledgement is lost.
    send_monotonic(&mut net, 0, 1, None, 6);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [6]);
    net.lose(|_, _| true);
    net.run_for(20 * SECOND);
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    // A node on the way drops the message.
    net.mute = vec![1];
    send_monotonic(&mut net, 0, 1, None, 7);
    net.mute.clear();
    net.run_for(2 * SECOND);
    assert_eq!(delivered(&mut net, 1), [7]);
    assert_clean(&net);
}

/// The application of the receiver continues, so it must not see an old value again.
#[test]
fn values_do_not_go_back_when_the_receiver_leaves_and_returns() {
    let mut net = cluster(2);
    send_monotonic(&mut net, 0, 1, None, 1);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1]);

    net.command(1, Command::Leave);
    net.run_for(20 * SECOND);
    assert!(net.joined(0, 1));
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    send_monotonic(&mut net, 0, 1, None, 2);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [2]);
    assert_clean(&net);
}

#[test]
fn a_full_lane_keeps_only_the_newest_message() {
    let mut net = cluster(2);
    let connection = net.node(0).routes().lane(net.id(1), ChannelId(2), Some(1), 0, |_| 0);
    let connection = connection.unwrap();
    net.handle(0, Event::Congested { connection });

    (1..=9).for_each(|number| send_monotonic(&mut net, 0, 1, Some(1), number));
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    net.handle(0, Event::Drained { connection });
    net.settle();
    assert_eq!(delivered(&mut net, 1), [9]);
}

#[test]
fn messages_for_a_removed_node_are_dropped() {
    let mut net = cluster(2);
    net.crash(1);
    net.settle();
    send_monotonic(&mut net, 0, 1, None, 1);

    let expires = net.node(0).config().delivery.expire_after;
    net.run_for(3 * expires);
    // The counts are those of outgoing and of held messages.
    assert_eq!(net.node(0).deliveries(), (1, 0), "it may come back");

    net.command(0, Command::Remove(net.id(1)));
    net.run_for(2 * expires);
    assert_clean(&net);
    assert_eq!(net.node(0).timers().filter(|(_, timer)| is_retransmit(timer)).count(), 0);
}

const fn is_retransmit(timer: &Timer) -> bool {
    matches!(timer, Timer::Retransmit(_))
}

#[test]
fn a_sender_limits_its_unacknowledged_places() {
    let mut config = monotonic();
    config.delivery.max_places = 2;
    let mut net = Net::mesh(2, &config);

    // Each ordering key takes one place until it is acknowledged.
    net.mute = vec![1];
    (1..=3).for_each(|key| send_monotonic(&mut net, 0, 1, Some(key), key as u8));
    assert_eq!(replies(&mut net).pop(), Some(Err(CommandError::TooManyPlaces { limit: 2 })));

    net.mute.clear();
    net.run_for(10 * SECOND);
    let mut got = delivered(&mut net, 1);
    got.sort_unstable();
    assert_eq!(got, [1, 2]);

    // Acknowledged places no longer count toward the limit.
    (4..=5).for_each(|key| send_monotonic(&mut net, 0, 1, Some(key), key as u8));
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1).len(), 2);
    assert_clean(&net);
}

#[test]
fn unsupported_combinations_are_refused() {
    let mut net = cluster(2);
    // An acknowledged message on a monotonic channel.
    send(&mut net, 0, message(1, 1));
    assert!(matches!(replies(&mut net)[..], [Err(CommandError::NotSupported(_))]));

    let to = net.id(1);
    let channel = ChannelId(2);
    let destination = Destination::Inbox;
    let payload = Bytes::new();
    let relayed = Send { to, channel, key: None, destination, relay: true, payload };
    net.command(0, Command::Send(relayed));
    assert!(matches!(replies(&mut net)[..], [Err(CommandError::NotSupported(_))]));

    send_monotonic(&mut net, 0, 7, None, 1);
    assert!(matches!(replies(&mut net)[..], [Err(CommandError::UnknownNode(_))]));
}

#[test]
fn a_graceful_shutdown_sends_the_value_that_waits_behind_a_full_window() {
    let mut net = cluster(2);
    (1..=200).for_each(|number| send_monotonic(&mut net, 0, 1, Some(1), number));

    net.command(0, Command::Stop);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1).last(), Some(&200));
}
