//! The ordering of signals to remote processes when their lane closes.

use alloc::string::{String, ToString};

use super::*;
use crate::types::ConnectionId;

/// Two nodes. Process 2 of the second one traps exits.
fn trapping() -> Net {
    let mut net = cluster(2);
    act(&mut net, 1, 2, ProcessAct::TrapExit(true));
    net
}

/// Process 1 of the first node sends an exit signal with each of these reasons.
fn exits(net: &mut Net, reasons: &[&str]) {
    let target = Target::Process(pid(1, 2));
    for reason in reasons {
        act(net, 0, 1, ProcessAct::Exit { target: target.clone(), reason: why(reason) });
    }
}

/// The reasons that arrived since the last call of this function.
fn arrived(net: &mut Net) -> Vec<ExitReason> {
    let received = signals(net, 1, 2).into_iter();
    let reasons = received.map(|signal| match signal {
        Signal::Exit { reason, .. } => reason,
        other => panic!("{other:?}"),
    });
    reasons.collect()
}

/// Both ends of the membership connection.
fn membership(net: &Net) -> [(usize, ConnectionId); 2] {
    [0, 1].map(|index| {
        let other = net.id(1 - index);
        (index, net.node(index).routes().membership_connection(other).unwrap())
    })
}

/// Closes all lanes except the membership connection. The frames in flight on them are lost.
fn lose_lanes(net: &mut Net) {
    let membership = membership(net);
    net.lose(|a, b| !membership.contains(&a) && !membership.contains(&b));
}

#[test]
fn signals_that_are_lost_with_their_lane_arrive_once_and_in_order() {
    let mut net = trapping();
    exits(&mut net, &["1", "2"]);
    net.settle();

    exits(&mut net, &["3", "4"]);
    lose_lanes(&mut net);
    exits(&mut net, &["5"]);
    net.settle();
    assert_eq!(arrived(&mut net), ["1", "2", "3", "4", "5"].map(why));

    // The lanes are open again, and carry the next signals.
    net.run_for(Duration::from_secs(30));
    exits(&mut net, &["6", "7"]);
    net.settle();
    assert_eq!(arrived(&mut net), ["6", "7"].map(why));
}

#[test]
fn a_new_lane_repeats_pending_signals_in_order_and_each_is_handled_once() {
    let mut net = trapping();
    exits(&mut net, &["1"]);

    // Frames on the membership connection to node 1 are delayed until they are released below.
    let slow = membership(&net)[1];
    net.late.push(slow);

    lose_lanes(&mut net);
    exits(&mut net, &["2"]);
    net.run_for(Duration::from_secs(2));
    assert_eq!(arrived(&mut net), ["1", "2"].map(why), "the first frames of the new lane");

    exits(&mut net, &["3"]);
    net.settle();
    net.late.clear();
    let held = net.take_held();
    net.release(held);
    net.settle();
    assert_eq!(arrived(&mut net), ["3"].map(why), "each signal is handled once");
}

#[test]
fn signals_that_have_arrived_are_not_handled_again() {
    let mut net = trapping();
    let many: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    exits(&mut net, &many);
    net.settle();

    lose_lanes(&mut net);
    net.run_for(Duration::from_secs(30));
    assert_eq!(arrived(&mut net), many.into_iter().map(why).collect::<Vec<_>>());
}

#[test]
fn a_cast_with_the_hosts_ticket_waits_for_a_connecting_member_without_a_named_sender() {
    use crate::connections::tests::net::spec;
    use crate::processes::behaviour::{Messages, ServerRef};

    let config = Config::default();
    let mut net = Net::with(1, &config);
    net.add(&config, 1, TestManager::keeping(spec(0, &config)));
    assert!(net.node(1).routes().is_connecting(node_id(0)));

    let payload = ServerRef::<Messages<(), (), u8>>::write_cast(&7).unwrap();
    let cast = crate::Send {
        to: node_id(0),
        channel: ChannelId::DEFAULT,
        key: None,
        destination: Default::default(),
        relay: false,
        payload,
    };
    let ticket = crate::node::process_host::HOST_TICKET;
    net.command(1, Command::Send(cast.clone()));
    net.handle(1, Event::Command { ticket, command: Command::Send(cast) });
    net.run_for(Duration::from_secs(4));
    assert_eq!(net.deliveries.len(), 1, "an ordinary command is refused");
}
