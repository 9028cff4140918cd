//! Causal order.

use super::*;

pub(super) fn causal(to: usize, number: u8) -> SendReliable {
    SendReliable { label: Some(LabelId::of(&label())), ..message(to, number) }
}

pub(super) fn send_causal(net: &mut Net, from: usize, to: usize, number: u8) {
    send(net, from, causal(to, number));
}

/// Delivers all frames in flight, except those to node `held`.
fn settle_but(net: &mut Net, held: usize) {
    net.hold(held);
    net.settle();
}

#[test]
fn causal_order_holds_across_a_third_party() {
    // Node 0 sends to node 1, then to node 2, which sends to node 1. Node 2's message arrives
    // first.
    let mut net = cluster(3);
    send_causal(&mut net, 0, 1, 1);
    settle_but(&mut net, 1);
    let held = net.take_held();
    send_causal(&mut net, 0, 2, 2);
    net.settle();
    assert_eq!(delivered(&mut net, 2), [2]);

    send_causal(&mut net, 2, 1, 3);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0], "it waits for the first message");
    assert_eq!(net.node(1).deliveries().1, 1);

    net.release(held);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1, 3]);

    net.run_for(SECOND);
    assert_clean(&net);
}

#[test]
fn labels_are_independent() {
    let mut net = cluster(3);
    // Message 1 is delayed, and node 2 learns of it under label `a`.
    send_causal(&mut net, 0, 1, 1);
    settle_but(&mut net, 1);
    let held = net.take_held();
    send_causal(&mut net, 0, 2, 2);
    net.settle();

    let other = LabelId::of(&LabelName::new("b").unwrap());
    let third = SendReliable { label: Some(other), ..causal(1, 3) };
    send(&mut net, 2, third);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [3]);

    net.release(held);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1]);
}

#[test]
fn messages_of_one_sender_keep_their_order_across_lanes() {
    let mut net = cluster(2);
    (1..=8).for_each(|number| send_causal(&mut net, 0, 1, number));
    // Frames on the newest connections arrive first.
    while net.step(usize::MAX) {}
    assert_eq!(delivered(&mut net, 1), (1..=8).collect::<Vec<_>>());

    net.run_for(SECOND);
    assert_clean(&net);
}

#[test]
fn delivered_messages_are_removed_from_the_dependencies() {
    let mut net = cluster(3);
    for round in 0..50u8 {
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            send_causal(&mut net, from, to, round);
            net.run_for(Duration::from_millis(10));
        }
    }

    let frames = net.causal_sizes();
    let largest = frames.iter().max().unwrap();
    assert!(*largest <= 6, "a message carries {largest} dependencies");

    net.run_for(600 * SECOND);
    assert!(
        !net.node(0).timers().any(|(_, timer)| timer == Timer::Causal),
        "all dependencies are removed"
    );
}

/// Node 0 dies before its message reaches node 1. Node 2 knows of the message and sends another one
/// to node 1.
pub(super) fn with_a_lost_message() -> Net {
    let mut net = cluster(3);
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 1);
    net.mute.clear();
    send_causal(&mut net, 0, 2, 2);
    net.settle();
    net.crash(0);
    net.settle();
    send_causal(&mut net, 2, 1, 3);
    net
}

#[test]
fn no_message_waits_forever_for_a_lost_one() {
    let mut net = with_a_lost_message();
    // `causal_patience` is 120 s by default.
    net.run_for(119 * SECOND);
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    net.run_for(2 * SECOND);
    assert_eq!(delivered(&mut net, 1), [3]);
    assert_eq!(net.node(1).counters().delivery.out_of_patience, 1);
}

#[test]
fn a_restart_of_the_sender_ends_the_wait_for_its_lost_message() {
    let mut net = with_a_lost_message();
    net.run_for(SECOND);

    net.restart(0, &config());
    net.run_for(55 * SECOND);
    assert_eq!(
        delivered(&mut net, 1),
        [0; 0],
        "messages that the lost one subsumes may still arrive"
    );

    net.run_for(5 * SECOND);
    assert_eq!(delivered(&mut net, 1), [3]);
    assert_eq!(net.node(1).counters().delivery.out_of_patience, 0);
}

/// A message that is lost in its sender's crash may subsume another node's message, which arrives
/// late.
#[test]
fn dependencies_of_a_lost_message_are_awaited() {
    let mut config = config();
    let late = 40 * SECOND;
    (config.delivery.retransmit_after, config.delivery.retransmit_most) = (late, late);
    let mut net = Net::mesh(4, &config);

    // Message 1 is lost, and is retransmitted only after 40 s. Node 0 learns of it.
    net.mute = vec![1];
    send_causal(&mut net, 3, 1, 1);
    net.settle();
    net.mute.clear();
    send_causal(&mut net, 3, 0, 2);
    net.settle();

    // Message 3, which subsumes it, is lost too. Node 2 learns of that one.
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 3);
    net.settle();
    net.mute.clear();
    send_causal(&mut net, 0, 2, 4);
    net.settle();

    net.crash(0);
    net.settle();
    send_causal(&mut net, 2, 1, 5);
    net.run_for(SECOND);
    net.restart(0, &config);
    net.run_for(70 * SECOND);

    assert_eq!(delivered(&mut net, 1), [1, 5]);
    assert_eq!(net.node(1).counters().delivery.out_of_patience, 0);
}

#[test]
fn a_causal_message_is_for_one_incarnation_of_its_receiver() {
    let mut net = cluster(2);
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 1);
    net.mute.clear();
    net.crash(1);
    net.settle();
    replies(&mut net);

    send_causal(&mut net, 0, 1, 2);
    assert_eq!(replies(&mut net), [Err(CommandError::Disconnected(net.id(1)))]);

    net.restart(1, &config());
    net.run_for(20 * SECOND);
    assert!(replies(&mut net).contains(&Err(CommandError::PeerRestarted(net.id(1)))));
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    send_causal(&mut net, 0, 1, 3);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 1), [3]);
    assert_clean(&net);
}

#[test]
fn messages_beyond_the_waiting_limit_are_retransmitted() {
    let mut config = config();
    config.delivery.max_waiting = 2;
    let mut net = Net::mesh(2, &config);

    (1..=5).for_each(|number| send_causal(&mut net, 0, 1, number));
    while net.step(usize::MAX) {}
    assert!(net.node(1).deliveries().1 <= 2);

    net.run_for(60 * SECOND);
    assert_eq!(delivered(&mut net, 1), [1, 2, 3, 4, 5]);
    assert_clean(&net);
}

#[test]
fn the_number_of_dependencies_is_limited() {
    let mut config = config();
    config.delivery.max_dependencies = 2;
    let mut net = Net::mesh(5, &config);
    // Three unacknowledged messages would be the dependencies of the fourth.
    net.mute = vec![1, 2, 3];
    (1..=3).for_each(|to| send_causal(&mut net, 0, to, to as u8));

    send_causal(&mut net, 0, 4, 4);
    let limit = 2;
    assert_eq!(replies(&mut net), [Err(CommandError::TooManyDependencies { limit })]);

    net.mute.clear();
    net.run_for(10 * SECOND);
    send_causal(&mut net, 0, 4, 5);
    net.run_for(SECOND);
    assert_eq!(delivered(&mut net, 4), [5]);
}

#[test]
fn a_label_that_is_not_configured_at_the_receiver_is_counted() {
    let mut net = Net::new();
    net.add(&config(), 1, TestManager::in_mesh(2, 0, &config()));
    let other = Config { delivery: crate::config::DeliveryConfig::default(), ..config() };
    net.add(&other, 1, TestManager::in_mesh(2, 1, &config()));
    net.run_for(5 * SECOND);

    send_causal(&mut net, 0, 1, 1);
    net.run_for(61 * SECOND);

    let failed = Err(CommandError::NotAcknowledged(net.id(1)));
    assert!(replies(&mut net).contains(&failed));
    assert!(net.node(1).counters().delivery.unknown_label >= 1);
}

/// A message of an earlier incarnation may be delivered after the later one has started. The later
/// one uses the same numbers for other messages.
#[test]
fn a_late_delivery_acknowledges_no_message_of_a_later_incarnation() {
    let mut config = config();
    let late = 40 * SECOND;
    (config.delivery.retransmit_after, config.delivery.retransmit_most) = (late, late);
    let mut net = Net::mesh(3, &config);

    // Message 3 of node 2 waits at node 1 for a message that is lost with node 0.
    net.mute = vec![1];
    send_causal(&mut net, 0, 1, 1);
    net.mute.clear();
    send_causal(&mut net, 0, 2, 2);
    net.settle();
    net.crash(0);
    net.settle();
    send_causal(&mut net, 2, 1, 3);
    net.run_for(SECOND);

    // Node 2 restarts, and the 120 s of that wait almost pass.
    net.crash(2);
    net.settle();
    net.restart(2, &config);
    net.run_for(117 * SECOND);
    replies(&mut net);

    // The new incarnation's first message is lost, and then message 3 is delivered.
    net.mute = vec![1];
    send(&mut net, 2, message(1, 9));
    net.settle();
    net.mute.clear();
    net.run_for(5 * SECOND);
    assert_eq!((delivered(&mut net, 1), replies(&mut net)), (vec![3], vec![]));

    net.run_for(late);
    assert_acknowledged(&mut net, 1, 9);
}

#[test]
fn dependencies_of_a_failed_message_are_still_delivered_first() {
    // Node 0 sends to node 1, then to node 2. Node 2 sends to node 1 a message that fails, then
    // another.
    let mut net = cluster(3);
    send_causal(&mut net, 0, 1, 1);
    settle_but(&mut net, 1);
    let held = net.take_held();
    send_causal(&mut net, 0, 2, 2);
    net.settle();

    let large = SendReliable { payload: vec![3; 32 << 20].into(), ..causal(1, 3) };
    send(&mut net, 2, large);
    assert!(matches!(replies(&mut net).pop(), Some(Err(CommandError::PayloadTooLarge { .. }))));

    send_causal(&mut net, 2, 1, 4);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0], "it waits for the first message");

    net.release(held);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1, 4]);
    net.run_for(SECOND);
    assert_clean(&net);
}

#[test]
fn a_causal_past_is_accepted_unchanged_or_refused() {
    let mut net = cluster(3);
    let label = LabelId::of(&label());
    send_causal(&mut net, 0, 1, 1);
    settle_but(&mut net, 1);
    net.command(0, Command::CausalPast(label));
    let Some(Ok(Answer::CausalPast(past))) = replies(&mut net).pop() else {
        panic!("no causal past");
    };

    // Another node adds it to its own past, so its next messages wait for that message.
    let held = net.take_held();
    net.command(2, Command::RecallCausalPast { label, past: past.clone() });
    assert_eq!(replies(&mut net), [Ok(Answer::Done)]);
    send_causal(&mut net, 2, 1, 2);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [0; 0]);

    net.release(held);
    net.settle();
    assert_eq!(delivered(&mut net, 1), [1, 2]);

    let mut longer = past.to_vec();
    longer.push(0);
    for bad in [&b""[..], b"\x02", &past[..past.len() - 1], &longer] {
        net.replies.clear();
        let past = Bytes::copy_from_slice(bad);
        net.command(2, Command::RecallCausalPast { label, past });
        assert_eq!(replies(&mut net), [Err(CommandError::BadCausalPast)]);
    }

    let unknown = LabelId::from_u64(1);
    net.command(2, Command::CausalPast(unknown));
    assert_eq!(replies(&mut net), [Err(CommandError::UnknownLabel(unknown))]);
}
