//! Causal order after messages were lost for good.

use super::causal::{causal, say, with_a_lost_message};
use super::*;

fn acknowledged(net: &mut Net) -> usize {
    answers(net).iter().filter(|answer| answer.is_ok()).count()
}

#[test]
fn a_stream_goes_on_as_soon_as_a_long_silence_ends() {
    let mut config = config();
    config.connections.keep_alive.enabled = false;
    let mut net = Net::mesh(2, &config);
    net.mute = vec![1];
    for number in 0..150 {
        if number == 72 {
            net.mute.clear();
            answers(&mut net);
        }
        say(&mut net, 0, 1, number);
        net.run_for(SECOND);
    }
    let got = delivered(&mut net, 1);
    assert!(got[0] <= 14 && got.iter().copied().eq(got[0]..150), "{got:?}");
    assert_eq!(acknowledged(&mut net), got.len());
    assert_clean(&net);
}

#[test]
fn no_message_waits_for_the_expired_ones_of_its_sender() {
    let mut net = cluster(2);
    net.mute = vec![1];
    for number in 1..=3 {
        let message = SendReliable { expires: Some(SECOND / 2), ..causal(1, number) };
        send(&mut net, 0, message);
    }
    net.run_for(SECOND);
    net.mute.clear();
    say(&mut net, 0, 1, 4);
    net.run_for(Duration::ZERO);
    assert_eq!(delivered(&mut net, 1), [4]);
}

#[test]
fn a_message_that_skips_a_failed_one_waits_for_those_before_it() {
    let mut net = cluster(2);
    net.mute = vec![1];
    say(&mut net, 0, 1, 1);
    net.mute.clear();
    let short = SendReliable { expires: Some(SECOND / 2), ..causal(1, 2) };
    send(&mut net, 0, short);
    net.hold(1);
    let late = net.take_held();
    say(&mut net, 0, 1, 3);
    net.run_for(SECOND * 3 / 4);
    assert_eq!(delivered(&mut net, 1), [0; 0]);
    net.run_for(SECOND / 4);
    assert_eq!(delivered(&mut net, 1), [1, 3]);
    net.release(late);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0], "the failed one would be out of order");
}

#[test]
fn a_stream_goes_on_when_the_lost_message_of_another_node_has_expired() {
    let mut net = with_a_lost_message();
    for number in 4..70 {
        net.run_for(SECOND);
        say(&mut net, 2, 1, number);
    }
    net.run_for(Duration::ZERO);
    assert_eq!(delivered(&mut net, 1), (3..70).collect::<Vec<_>>());
    let failed = answers(&mut net).iter().filter(|answer| answer.is_err()).count();
    assert_eq!(failed, 4, "those of the first 3.75 seconds");
    assert_clean(&net);
}

#[test]
fn a_message_is_transmitted_again_when_the_one_that_it_waits_for_has_expired() {
    let mut net = with_a_lost_message();
    net.run_for(10 * SECOND);
    say(&mut net, 2, 1, 4);
    net.run_for(53 * SECOND);
    assert_eq!(delivered(&mut net, 1), [0; 0]);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [3, 4]);
    assert_eq!(answers(&mut net).last(), Some(&Ok(Answer::Acknowledged)));
}

#[test]
fn messages_that_waited_in_vain_are_delivered_in_causal_order() {
    let mut net = cluster(4);
    net.mute = vec![1];
    say(&mut net, 0, 1, 1);
    net.mute.clear();
    say(&mut net, 0, 2, 2);
    net.settle();
    net.crash(0);
    let mut held = Vec::new();
    for (from, number) in [(2, 3), (2, 4), (3, 6)] {
        if from == 3 {
            say(&mut net, 2, 3, 5);
            net.settle();
        }
        say(&mut net, from, 1, number);
        net.hold(1);
        held.extend(net.take_held());
    }
    held.reverse();
    net.release(held);
    net.run_for(121 * SECOND);
    assert_eq!(delivered(&mut net, 1), [3, 4, 6]);
}

#[test]
fn a_message_that_waits_shares_no_memory_with_the_read_buffer() {
    for ordered in [false, true] {
        let mut net = cluster(2);
        let label = causal(1, 0).label.filter(|_| !ordered);
        let first = SendReliable { label, ordered, ..message(1, 1) };
        let buffer = Bytes::from(vec![2; 1 << 16]);
        let second = SendReliable { payload: buffer.slice(..1), ..first.clone() };
        net.mute = vec![1];
        send(&mut net, 0, first);
        net.mute.clear();
        send(&mut net, 0, second);
        net.settle();
        net.crash(0);
        assert_eq!(net.node(1).deliveries().1, 1);
        assert!(buffer.is_unique());
    }
}

/// Node 2 learns of the failure of a message for node 1, and then sends to node 1.
fn send_after_a_failure(net: &mut Net) {
    say(net, 0, 2, 7);
    net.settle();
    say(net, 2, 1, 8);
    net.settle();
}

#[test]
fn a_failed_message_is_not_delivered_after_a_successor_from_another_node() {
    let mut net = cluster(3);
    let short = SendReliable { expires: Some(SECOND / 2), ..causal(1, 1) };
    send(&mut net, 0, short);
    net.hold(1);
    let late = net.take_held();
    net.run_for(SECOND);
    send_after_a_failure(&mut net);
    assert_eq!(delivered(&mut net, 1), [8], "nothing waits for the failed one");
    net.release(late);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [0; 0]);
}

#[test]
fn a_failed_message_that_waits_is_delivered_in_its_place_or_never() {
    for (seconds, expected) in [(70, [3, 8].as_slice()), (119, &[8])] {
        let mut config = config();
        config.connections.keep_alive.enabled = false;
        let mut net = Net::mesh(4, &config);
        net.mute = vec![1];
        say(&mut net, 3, 1, 1);
        say(&mut net, 3, 0, 2);
        net.settle();
        net.crash(3);
        say(&mut net, 0, 1, 3);
        // The message arrives late, so it still waits when headers no longer name it.
        net.run_for(20 * SECOND);
        net.mute.clear();
        net.run_for(seconds * SECOND);
        // This removes the old entries from the barrier.
        net.command(0, Command::CausalPast(LabelId::of(&label())));
        send_after_a_failure(&mut net);
        net.run_for(300 * SECOND);
        assert_eq!(delivered(&mut net, 1), expected, "after {seconds} s");
    }
}
