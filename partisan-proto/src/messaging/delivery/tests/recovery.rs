//! Causal order after messages are lost permanently.

use super::causal::{causal, send_causal, with_a_lost_message};
use super::*;

fn acknowledged(net: &mut Net) -> usize {
    replies(net).iter().filter(|answer| answer.is_ok()).count()
}

#[test]
fn a_causal_stream_resumes_right_after_a_long_outage() {
    let mut config = config();
    config.connections.keep_alive.enabled = false;
    let mut net = Net::mesh(2, &config);

    // One message a second, and an outage of 72 s.
    net.mute = vec![1];
    for number in 0..150 {
        if number == 72 {
            net.mute.clear();
            replies(&mut net);
        }
        send_causal(&mut net, 0, 1, number);
        net.run_for(SECOND);
    }

    let got = delivered(&mut net, 1);
    // Only the oldest messages have reached their expiry of 60 s.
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

    send_causal(&mut net, 0, 1, 4);
    net.run_for(Duration::ZERO);
    assert_eq!(delivered(&mut net, 1), [4]);
}

#[test]
fn a_message_that_skips_a_failed_one_waits_for_those_before_it() {
    let mut net = cluster(2);

    // Message 1 is lost until its retransmission, and message 2 is delayed beyond its expiry.
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 1);
    net.mute.clear();
    let short = SendReliable { expires: Some(SECOND / 2), ..causal(1, 2) };
    send(&mut net, 0, short);
    net.hold(1);
    let late = net.take_held();
    send_causal(&mut net, 0, 1, 3);

    net.run_for(SECOND * 3 / 4);
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    net.run_for(SECOND / 4);
    assert_eq!(delivered(&mut net, 1), [1, 3]);

    net.release(late);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0], "the failed one would be out of order");
}

#[test]
fn a_causal_stream_resumes_when_a_lost_dependency_expires() {
    let mut net = with_a_lost_message();

    for number in 4..70 {
        net.run_for(SECOND);
        send_causal(&mut net, 2, 1, number);
    }
    net.run_for(Duration::ZERO);

    assert_eq!(delivered(&mut net, 1), (3..70).collect::<Vec<_>>());
    let failed = replies(&mut net).iter().filter(|answer| answer.is_err()).count();
    assert_eq!(failed, 4, "those of the first 3.75 seconds");
    assert_clean(&net);
}

#[test]
fn a_message_is_retransmitted_when_its_dependency_expires() {
    let mut net = with_a_lost_message();
    net.run_for(10 * SECOND);
    send_causal(&mut net, 2, 1, 4);

    // The dependency expires after 63.75 s: `expire_after` and a sixteenth.
    net.run_for(53 * SECOND);
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [3, 4]);
    assert_eq!(replies(&mut net).last(), Some(&Ok(Answer::Acknowledged)));
}

#[test]
fn messages_whose_wait_timed_out_are_delivered_in_causal_order() {
    let mut net = cluster(4);
    // All later messages depend on message 1, which is lost with node 0.
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 1);
    net.mute.clear();
    send_causal(&mut net, 0, 2, 2);
    net.settle();
    net.crash(0);

    // The messages 3, 4 and 6 form a causal chain, and reach node 1 in reverse.
    let mut held = Vec::new();
    for (from, number) in [(2, 3), (2, 4), (3, 6)] {
        if from == 3 {
            send_causal(&mut net, 2, 3, 5);
            net.settle();
        }
        send_causal(&mut net, from, 1, number);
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

        // The crash drops the sender's references to the buffer.
        net.crash(0);
        assert_eq!(net.node(1).deliveries().1, 1);
        assert!(buffer.is_unique());
    }
}

/// Node 2 learns of the failure of a message for node 1, and then sends to node 1.
fn send_after_a_failure(net: &mut Net) {
    send_causal(net, 0, 2, 7);
    net.settle();
    send_causal(net, 2, 1, 8);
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
fn a_buffered_failed_message_is_delivered_in_order_or_never() {
    // The ages of message 3 when its successor is sent. It has failed at both, and is still buffered.
    // Headers list it only for `causal_patience`, and the buffer keeps it as long from its arrival.
    let crate::config::DeliveryConfig { expire_after, causal_patience, .. } = config().delivery;
    let delay = 20 * SECOND;
    let while_listed = (expire_after + causal_patience) / 2;
    let when_unlisted = delay + causal_patience - SECOND;

    for (age, expected) in [(while_listed, [3, 8].as_slice()), (when_unlisted, &[8])] {
        let mut config = config();
        config.connections.keep_alive.enabled = false;
        let mut net = Net::mesh(4, &config);

        // Message 3 depends on message 1, which is lost with node 3.
        net.mute = vec![1];
        send_causal(&mut net, 3, 1, 1);
        send_causal(&mut net, 3, 0, 2);
        net.settle();
        net.crash(3);
        send_causal(&mut net, 0, 1, 3);
        net.run_for(delay);
        net.mute.clear();
        net.run_for(age - delay);

        // This removes the old entries from the barrier.
        net.command(0, Command::CausalPast(LabelId::of(&label())));
        send_after_a_failure(&mut net);
        net.run_for(300 * SECOND);

        assert_eq!(delivered(&mut net, 1), expected, "after {age:?}");
    }
}
