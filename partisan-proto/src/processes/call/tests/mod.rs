//! Calls between several nodes: each has exactly one outcome.

mod chunks;
mod expiry;
mod go_away;
mod random;
mod table;

use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::config::Config;
use crate::connections::tests::net::{Net, take_of};
use crate::interface::{Event, ProcessAct, Servant, Server, Signal, Timer};
use crate::processes::testing::{name, why};
use crate::processes::tests::{WIDE, act, assert_clean, cluster, cluster_with, end, pid};
use crate::types::{ConnectionId, ExitReason, Incarnation, ProcessId, Target};

const SECOND: Duration = Duration::from_secs(1);

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn call(net: &mut Net, index: usize, number: u64, server: Server) {
    call_with(net, index, number, server, Some(5 * SECOND), Lane::default());
}

fn call_with(
    net: &mut Net,
    index: usize,
    number: u64,
    server: Server,
    timeout: Option<Duration>,
    lane: Lane,
) {
    let payload = bytes("ask");
    act(net, index, 1, ProcessAct::Call { number, server, payload, timeout, lane });
}

fn process(process: ProcessId) -> Server {
    Server::Process(process.into())
}

fn reply(net: &mut Net, index: usize, reply_to: ReplyTo, text: &str) {
    act(net, index, 1, ProcessAct::Reply { reply_to, result: Ok(bytes(text)) });
}

/// Takes the requests that a node has received since this function was last called.
fn served(net: &mut Net, index: usize) -> Vec<Request> {
    take_of(&mut net.served, index)
}

/// Takes the outcomes that process 1 of a node received since the last call of this function.
fn answers(net: &mut Net, index: usize) -> Vec<(u64, Result<Bytes, CallError>)> {
    let signals = crate::processes::tests::signals(net, index, 1).into_iter();
    let outcomes = signals.map(|signal| match signal {
        Signal::Answer { number, result } => (number, result),
        other => panic!("{other:?}"),
    });
    outcomes.collect()
}

fn failed(failure: Failure) -> Result<Bytes, CallError> {
    Err(CallError::Failed(failure))
}

/// The connection that node `from` uses for calls to node `to` on the default lane.
fn default_lane_connection(net: &Net, from: usize, to: usize) -> ConnectionId {
    let Lane { channel, key } = Lane::default();
    let frame_len = 0;
    let no_load = |_| 0;
    net.node(from).routes().lane(net.id(to), channel, key, frame_len, no_load).unwrap()
}

#[test]
fn a_call_takes_one_request_and_one_reply() {
    let mut net = cluster(2);
    let server = process(pid(1, 2));
    let before = net.frames;

    call(&mut net, 0, 7, server);
    net.settle();
    let [request] = &served(&mut net, 1)[..] else { panic!() };
    assert_eq!((&request.servant, &request.payload), (&Servant::Process(Serial(2)), &bytes("ask")));
    assert_eq!(request.reply_to.caller(), pid(0, 1));

    reply(&mut net, 1, request.reply_to, "answer");
    net.settle();
    assert_eq!(answers(&mut net, 0), [(7, Ok(bytes("answer")))]);
    assert_eq!(net.frames - before, 2, "the request and its answer");
    assert_clean(&net);

    // The timeout of the completed call does not fire.
    net.run_for(60 * SECOND);
    assert_eq!(answers(&mut net, 0), []);
}

#[test]
fn a_process_can_call_a_local_process() {
    let mut net = cluster(1);
    call(&mut net, 0, 1, process(pid(0, 2)));
    let request = served(&mut net, 0).pop().unwrap();
    reply(&mut net, 0, request.reply_to, "answer");
    assert_eq!(answers(&mut net, 0), [(1, Ok(bytes("answer")))]);
    assert_clean(&net);
}

#[test]
fn a_process_that_calls_itself_gets_an_error() {
    let mut net = cluster(1);
    call(&mut net, 0, 1, process(pid(0, 1)));
    assert_eq!(answers(&mut net, 0), [(1, Err(CallError::CallingItself))]);
    assert_clean(&net);
}

#[test]
fn a_call_to_a_missing_process_or_node_fails() {
    let mut net = cluster(2);
    let there = net.id(1);
    call(&mut net, 0, 1, process(ProcessId { serial: Serial(99), ..pid(1, 1) }));
    call(&mut net, 0, 2, Server::Process(Target::Name(there, name("nobody"))));
    let old = ProcessId { birth: Incarnation(9), ..pid(1, 2) };
    call(&mut net, 0, 3, process(old));
    net.settle();

    let nobody = failed(Failure::NoProcess);
    let expected = [(1, nobody.clone()), (2, nobody.clone()), (3, nobody)];
    assert_eq!(answers(&mut net, 0), expected);

    call(&mut net, 0, 4, process(pid(7, 1)));
    assert!(matches!(
        &answers(&mut net, 0)[..],
        [(4, Err(CallError::NotSent(CommandError::UnknownNode(_))))]
    ));
    assert_clean(&net);
}

#[test]
fn a_server_exit_fails_its_calls_with_the_exit_reason() {
    let mut net = cluster(2);

    // The server is on the caller's node, and then on another one.
    for index in [0, 1] {
        call(&mut net, 0, index as u64, process(pid(index, 2)));
        net.settle();
        end(&mut net, index, 2, why("x"));
        net.settle();
        let outcome = failed(Failure::Exited(why("x")));
        assert_eq!(answers(&mut net, 0), [(index as u64, outcome)]);
    }
    assert_clean(&net);
}

#[test]
fn a_call_that_times_out_is_withdrawn() {
    let mut net = cluster(2);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.settle();
    let request = served(&mut net, 1).pop().unwrap();

    // The timeout is 5 s.
    net.run_for(Duration::from_millis(4_999));
    assert_eq!(answers(&mut net, 0), []);
    net.run_for(Duration::from_millis(1));
    assert_eq!(answers(&mut net, 0), [(1, Err(CallError::Timeout))]);
    assert_clean(&net);

    // The reply to the first call is late. It must not complete the second call.
    call(&mut net, 0, 2, process(pid(1, 2)));
    reply(&mut net, 1, request.reply_to, "late");
    net.settle();
    assert_eq!(answers(&mut net, 0), []);

    // Node 1 dropped the reply, so node 0 never saw it.
    assert_eq!((net.node(0).counters().calls.late, net.node(1).counters().calls.unsent), (0, 1));

    let request = served(&mut net, 1).pop().unwrap();
    reply(&mut net, 1, request.reply_to, "in time");
    net.settle();
    assert_eq!(answers(&mut net, 0), [(2, Ok(bytes("in time")))]);
    assert_clean(&net);
}

#[test]
fn a_reply_that_arrives_before_the_timer_fires_completes_the_call() {
    let mut net = cluster(2);
    let server = process(pid(1, 2));
    call_with(&mut net, 0, 1, server.clone(), Some(Duration::ZERO), Lane::default());
    net.settle();

    let request = served(&mut net, 1).pop().unwrap();
    reply(&mut net, 1, request.reply_to, "just so");
    net.settle();
    net.handle(0, Event::Wake);
    assert_eq!(answers(&mut net, 0), [(1, Ok(bytes("just so")))]);

    // Without a timeout the call never ends by itself.
    call_with(&mut net, 0, 2, server, None, Lane::default());
    net.run_for(3_600 * SECOND);
    assert_eq!(answers(&mut net, 0), []);
}

#[test]
fn a_canceled_call_has_no_outcome() {
    let mut net = cluster(2);

    // The server is on the caller's node, and then on another one.
    for index in [0, 1] {
        call(&mut net, 0, 1, process(pid(index, 2)));
        act(&mut net, 0, 1, ProcessAct::Abandon { number: 1 });
        net.settle();
        if let Some(request) = served(&mut net, index).pop() {
            reply(&mut net, index, request.reply_to, "after the call was given up");
        }
        net.settle();
        assert_eq!(answers(&mut net, 0), []);
    }

    net.run_for(10 * SECOND);
    assert_clean(&net);
}

#[test]
fn a_caller_exit_withdraws_its_calls() {
    let mut net = cluster(2);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.settle();
    end(&mut net, 0, 1, ExitReason::Normal);
    net.settle();
    assert_clean(&net);
    assert!(!net.node(0).timers().any(|(_, timer)| matches!(timer, Timer::Request(_))));
}

#[test]
fn a_call_fails_when_its_connection_is_lost() {
    // Closes the whole session, or only the lane that the first request used.
    for only_lane in [false, true] {
        let mut net = cluster(2);
        let server = process(pid(1, 2));
        call(&mut net, 0, 1, server.clone());
        let lane = Lane { channel: WIDE, key: Some(1) };
        call_with(&mut net, 0, 2, server, None, lane);
        net.settle();
        let requests = served(&mut net, 1);

        // The caller's end of the connection that carries call 1.
        let caller_end = (0, default_lane_connection(&net, 0, 1));
        net.lose(|a, b| !only_lane || a == caller_end || b == caller_end);
        net.settle();
        let lost = |number| (number, Err(CallError::NoConnection));
        match only_lane {
            true => assert_eq!(answers(&mut net, 0), [lost(1)]),
            false => assert_eq!(answers(&mut net, 0), [lost(1), lost(2)]),
        }

        // Only the call whose lane is still open gets its reply.
        for request in requests {
            reply(&mut net, 1, request.reply_to, "x");
        }
        net.settle();
        let expected = if only_lane { vec![(2, Ok(bytes("x")))] } else { vec![] };
        assert_eq!(answers(&mut net, 0), expected);
        assert_clean(&net);
    }
}

#[test]
fn any_node_may_reply_and_the_first_reply_wins() {
    let mut net = cluster(3);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.settle();
    let request = served(&mut net, 1).pop().unwrap();

    // Node 0 has called node 1, but node 2 replies.
    reply(&mut net, 2, request.reply_to, "from the third");
    net.settle();
    assert_eq!(answers(&mut net, 0), [(1, Ok(bytes("from the third")))]);
    assert_clean(&net);

    reply(&mut net, 1, request.reply_to, "too late");
    reply(&mut net, 0, request.reply_to, "too late");
    net.settle();
    assert_eq!(answers(&mut net, 0), []);
    assert_clean(&net);
}

#[test]
fn requests_on_one_lane_arrive_in_order() {
    let mut net = cluster(2);
    let server = process(pid(1, 2));
    let lane = Lane { channel: WIDE, key: Some(9) };
    (1..=5).for_each(|number| call_with(&mut net, 0, number, server.clone(), None, lane));
    net.settle();
    let order: Vec<u64> =
        served(&mut net, 1).iter().map(|request| request.reply_to.request.number).collect();
    assert_eq!(order, [1, 2, 3, 4, 5]);
}

#[test]
fn a_function_returns_a_reply_or_any_failure() {
    let mut net = cluster(2);
    let thrown = match ExitReason::other(b"no").unwrap() {
        ExitReason::Other(bytes) => bytes,
        other => panic!("{other:?}"),
    };
    let outcomes = [
        Ok(bytes("sum")),
        Err(Failure::Thrown(thrown)),
        Err(Failure::Exited(ExitReason::panicked("oh"))),
        Err(Failure::NoFunction),
        Err(Failure::Overloaded),
    ];

    for (number, outcome) in (1..).zip(outcomes) {
        let server = Server::Function(net.id(1), name("sum"));
        call(&mut net, 0, number, server);
        net.settle();
        let request = served(&mut net, 1).pop().unwrap();
        assert_eq!(request.servant, Servant::Function(name("sum")));
        let reply_to = request.reply_to;
        let result = outcome.clone();
        act(&mut net, 1, 1, ProcessAct::Reply { reply_to, result });
        net.settle();
        assert_eq!(answers(&mut net, 0), [(number, outcome.map_err(CallError::Failed))]);
    }
    assert_clean(&net);
}

#[test]
fn an_oversized_request_or_reply_fails_the_call() {
    let mut net = cluster(2);
    let server = process(pid(1, 2));
    call(&mut net, 0, 1, server.clone());
    net.settle();
    let request = served(&mut net, 1).pop().unwrap();

    let max_frame = net.node(1).routes().peer(net.id(0)).unwrap().max_frame as usize;
    let result = Ok(vec![0; max_frame].into());
    act(&mut net, 1, 1, ProcessAct::Reply { reply_to: request.reply_to, result });
    net.settle();
    assert_eq!(answers(&mut net, 0), [(1, failed(Failure::AnswerTooLarge))]);

    let payload = vec![0; max_frame].into();
    let timeout = None;
    let lane = Lane::default();
    act(&mut net, 0, 1, ProcessAct::Call { number: 2, server, payload, timeout, lane });
    assert!(matches!(
        &answers(&mut net, 0)[..],
        [(2, Err(CallError::NotSent(CommandError::PayloadTooLarge { .. })))]
    ));
    assert_clean(&net);
}

#[test]
fn calls_and_served_requests_are_limited() {
    let mut config = Config::default();
    (config.calls.max_asked, config.calls.max_served) = (2, 1);
    let mut net = cluster_with(2, &config);
    let server = process(pid(1, 2));

    (1..=3).for_each(|number| call(&mut net, 0, number, server.clone()));

    // The caller's node refuses the third call, and the server's node the second.
    assert_eq!(answers(&mut net, 0), [(3, Err(CallError::TooManyCalls { limit: 2 }))]);
    net.settle();
    assert_eq!(answers(&mut net, 0), [(2, failed(Failure::Overloaded))]);
    assert_eq!(net.node(1).counters().calls.overloaded, 1);
}

#[test]
fn a_withdrawal_is_queued_while_its_lane_is_congested() {
    let mut net = cluster(2);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.settle();

    let connection = default_lane_connection(&net, 0, 1);
    net.handle(0, Event::Congested { connection });
    net.run_for(5 * SECOND);
    assert_eq!(answers(&mut net, 0), [(1, Err(CallError::Timeout))]);

    // Node 1 has made no call, and still serves this one.
    assert_eq!(net.node(1).calls(), (0, 1));

    net.handle(0, Event::Drained { connection });
    net.settle();
    assert_clean(&net);
}

#[test]
fn calls_are_queued_in_fifo_order_while_their_lane_is_congested() {
    let mut net = cluster(2);
    let server = process(pid(1, 2));
    let connection = default_lane_connection(&net, 0, 1);
    net.handle(0, Event::Congested { connection });

    for number in [1, 2, 3] {
        call(&mut net, 0, number, server.clone());
    }
    let act = ProcessAct::Abandon { number: 2 }.into();
    net.handle(0, Event::Process { process: Serial(1), act });

    net.settle();
    assert_eq!((answers(&mut net, 0).len(), served(&mut net, 1).len()), (0, 0));
    assert!(net.node(0).lanes_with_waiting_calls().eq([connection]));

    net.handle(0, Event::Drained { connection });
    net.settle();
    for request in served(&mut net, 1) {
        reply(&mut net, 1, request.reply_to, "done");
    }
    net.settle();
    assert_eq!(answers(&mut net, 0), [(1, Ok(bytes("done"))), (3, Ok(bytes("done")))]);
    assert!(!net.node(0).has_unsent_calls());
    assert_clean(&net);
}

#[test]
fn a_reply_is_queued_while_its_connection_is_congested() {
    let mut net = cluster(2);
    for number in [1, 2] {
        call(&mut net, 0, number, process(pid(1, 2)));
    }
    net.settle();
    let requests = served(&mut net, 1);
    let congested: Vec<_> = net.node(1).connections().iter().map(|info| info.connection).collect();
    for connection in congested.iter().copied() {
        net.handle(1, Event::Congested { connection });
    }

    reply(&mut net, 1, requests[0].reply_to, "answer");

    // `ReplyBack`, for a driver that served the request itself, is queued in the same way.
    let connection = default_lane_connection(&net, 1, 0);
    let reply_to = requests[1].reply_to;
    act(
        &mut net,
        1,
        1,
        ProcessAct::ReplyBack { connection, reply_to, result: Ok(bytes("answer")) },
    );
    net.settle();
    assert_eq!(answers(&mut net, 0), []);

    for connection in congested {
        net.handle(1, Event::Drained { connection });
    }
    net.settle();
    assert_eq!(answers(&mut net, 0), [(1, Ok(bytes("answer"))), (2, Ok(bytes("answer")))]);
    assert_eq!(net.node(1).counters().calls.unsent, 0);
    assert_clean(&net);
}
