//! Which calls a node that shuts down proves to be unsent.

use super::*;
use crate::interface::marked::STREAM_OPENING;
use crate::interface::{Command, Event, Room};

const IN_DOUBT: Result<Bytes, CallError> = Err(CallError::NoConnection);

/// Node 1 says goodbye. The requests that are still in flight to it never arrive.
fn shut_down(net: &mut Net) {
    net.hold(1);
    net.handle(1, Event::ServingStopped);
    net.command(1, Command::Stop);
    net.settle();
}

fn unsent() -> Result<Bytes, CallError> {
    Err(CallError::NotSent(CommandError::Disconnected(pid(1, 1).node)))
}

/// Makes a call that node 1 accepts.
fn accepted(net: &mut Net, number: u64) -> ReplyTo {
    call_with(net, 0, number, process(pid(1, 2)), None, Lane::default());
    net.settle();
    served(net, 1).pop().unwrap().reply_to
}

#[test]
fn only_the_calls_that_a_stopping_node_has_accepted_stay_in_doubt() {
    let mut net = cluster(2);
    let answered = accepted(&mut net, 1);
    accepted(&mut net, 2);
    reply(&mut net, 1, answered, "answer");
    call(&mut net, 0, 3, process(pid(1, 2)));
    call_with(&mut net, 0, 4, process(pid(1, 2)), None, Lane { channel: WIDE, key: Some(1) });
    shut_down(&mut net);

    let expected = [(1, Ok(bytes("answer"))), (2, IN_DOUBT), (3, unsent()), (4, unsent())];
    assert_eq!(answers(&mut net, 0), expected);
}

#[test]
fn a_request_that_arrives_after_the_go_away_is_refused() {
    let mut net = cluster(2);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.handle(1, Event::ServingStopped);
    net.settle();
    assert_eq!(served(&mut net, 1), []);
    assert_eq!(answers(&mut net, 0), [(1, failed(Failure::Overloaded))]);
}

#[test]
fn a_goodbye_without_a_go_away_proves_nothing() {
    let mut net = cluster(2);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.hold(1);
    net.command(1, Command::Stop);
    net.settle();
    assert_eq!(answers(&mut net, 0), [(1, IN_DOUBT)]);
}

#[test]
fn a_reply_that_was_lost_on_its_lane_voids_the_go_away() {
    let mut net = cluster(2);
    let request = accepted(&mut net, 1);
    reply(&mut net, 1, request, "dropped by an interposer");
    net.hold(0);
    shut_down(&mut net);
    assert_eq!(answers(&mut net, 0), [(1, IN_DOUBT)]);
}

#[test]
fn a_reply_that_still_waits_for_its_lane_leaves_only_its_own_call_in_doubt() {
    let mut net = cluster(2);
    let connection = default_lane_connection(&net, 1, 0);
    let [sent_late, waiting] = [1, 2].map(|number| accepted(&mut net, number));

    net.handle(1, Event::Room { connection, room: Room::NONE });
    reply(&mut net, 1, sent_late, "answer");
    net.handle(1, Event::Drained { connection });
    net.run_for(SECOND);
    net.handle(1, Event::Room { connection, room: Room::NONE });
    reply(&mut net, 1, waiting, "never sent");
    call(&mut net, 0, 3, process(pid(1, 2)));
    shut_down(&mut net);

    assert_eq!(answers(&mut net, 0), [(1, Ok(bytes("answer"))), (2, IN_DOUBT), (3, unsent())]);
}

#[test]
fn timeouts_and_late_and_foreign_replies_do_not_void_a_later_go_away() {
    let mut net = cluster(3);
    call_with(&mut net, 0, 1, process(pid(1, 2)), Some(SECOND), Lane::default());
    net.run_for(2 * SECOND);
    let timed_out = served(&mut net, 1).pop().unwrap().reply_to;
    reply(&mut net, 1, timed_out, "not sent");

    let canceled = accepted(&mut net, 2);
    reply(&mut net, 1, canceled, "crosses the withdrawal");
    act(&mut net, 0, 1, ProcessAct::Abandon { number: 2 });

    call(&mut net, 0, 3, process(pid(2, 2)));
    net.settle();
    let forwarded = served(&mut net, 2).pop().unwrap().reply_to;
    reply(&mut net, 1, forwarded, "for another node");
    net.settle();
    answers(&mut net, 0);

    call(&mut net, 0, 4, process(pid(1, 2)));
    shut_down(&mut net);
    assert_eq!(answers(&mut net, 0), [(4, unsent())]);
}

#[test]
fn a_stream_keeps_its_error() {
    let mut net = cluster(2);
    let chunk = Bytes::from_static(&[0; 9]);
    for (number, payload) in [(1, Bytes::from_static(STREAM_OPENING)), (2, chunk)] {
        let server = process(pid(1, 2));
        let lane = Lane { key: Some(1), ..Lane::default() };
        act(&mut net, 0, 1, ProcessAct::Call { number, server, payload, timeout: None, lane });
    }
    shut_down(&mut net);
    assert_eq!(answers(&mut net, 0), [(1, IN_DOUBT), (2, IN_DOUBT)]);
}
