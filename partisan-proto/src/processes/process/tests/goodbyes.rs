//! Graceful shutdown: the goodbye travels on the membership connection, so it may overtake the
//! frames on the lanes.

use super::*;
use crate::interface::{Notification, Send};
use crate::types::{CloseReason, ConnectionId};
use crate::wire::{Destination, Frame, GoodbyeReason};

fn send(net: &mut Net, from: usize, payload: &'static str) {
    let to = net.id(1 - from);
    let channel = ChannelId::DEFAULT;
    let destination = Destination::Inbox;
    let send = Send { to, channel, key: None, destination, relay: false, payload: payload.into() };
    net.command(from, Command::Send(send));
}

/// Stops a node. Its peer gets the goodbye before anything else.
fn stop_with_the_goodbye_first(net: &mut Net, node: usize) {
    let peer = 1 - node;
    let connection = net.node(peer).routes().membership_connection(net.id(node)).unwrap();
    net.command(node, Command::Stop);
    let frame = Frame::Control(ControlMessage::Goodbye(GoodbyeReason::Stopping));
    net.handle(peer, Event::Received { connection, frame });
    net.settle();
}

fn assert_closed_gracefully(net: &Net, index: usize) {
    let payloads: Vec<_> = net.deliveries.iter().map(|(_, it)| it.payload.clone()).collect();
    assert_eq!(payloads, ["last"]);
    assert_eq!(net.node(index).counters().misbehaved, 0);
    let is_down = |(at, note): &(usize, Notification)| {
        *at == index && matches!(note, Notification::NodeDown { reason: CloseReason::Stopped, .. })
    };
    assert!(net.notes.iter().any(is_down), "the session ends with its last lane");
    assert_clean(net);
}

#[test]
fn signals_and_messages_overtaken_by_a_goodbye_are_still_delivered() {
    let mut net = cluster(2);
    act(&mut net, 1, 2, ProcessAct::TrapExit(true));
    let target = pid(1, 2);
    monitor(&mut net, 0, 1, target);

    act(&mut net, 0, 1, ProcessAct::Exit { target: target.into(), reason: why("over") });
    send(&mut net, 0, "last");
    stop_with_the_goodbye_first(&mut net, 0);

    assert!(matches!(signals(&mut net, 1, 2)[..], [Signal::Exit { .. }]));
    assert_closed_gracefully(&net, 1);
}

#[test]
fn a_goodbye_that_overtakes_the_opening_of_a_lane_loses_no_message() {
    let mut net = cluster(2);
    let lane = |net: &Net, index: usize| -> Option<ConnectionId> {
        net.node(index).routes().keyed_lane(net.id(1 - index), ChannelId::DEFAULT, 0)
    };

    // Cut the default lane, and let it reopen until only its acceptor sees it as open.
    let acceptor = usize::from(lane(&net, 0).unwrap().is_dialled());
    let old = (acceptor, lane(&net, acceptor).unwrap());
    net.cut(|a, b| a == old || b == old);
    net.settle();
    net.handle(1 - acceptor, Event::Wake);
    while lane(&net, acceptor).is_none() {
        assert!(net.step(0));
    }
    assert_eq!(lane(&net, 1 - acceptor), None);

    send(&mut net, acceptor, "last");
    stop_with_the_goodbye_first(&mut net, acceptor);
    assert_closed_gracefully(&net, 1 - acceptor);
}
