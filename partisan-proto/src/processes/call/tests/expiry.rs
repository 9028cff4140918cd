//! Tests of expiry: callers whose timeouts are unknown, and pacing in a `Node`.

use super::super::queue::ServerQueue;
use super::super::wait::{Limit, Wait};
use super::*;
use crate::processes::call::counters::AtomicCounters;
use crate::types::RequestId;

#[test]
fn an_unknown_timeout_is_inferred_from_its_withdrawals() {
    let mut queue = ServerQueue::default();
    let counters = AtomicCounters::default();
    let at = Instant::from_millis;
    let arrived = |millis| Wait::new(Some(at(millis)), Limit::Unknown);
    let request = |number| {
        let request = RequestId { owner: Serial(1), number };
        ReplyTo { node: NodeId::from_u64(1), birth: Incarnation(1), request }
    };
    let take = |queue: &mut ServerQueue, number, mut wait: Option<Wait>, now| {
        queue.take((&request(number), wait.as_mut()), Serving::default(), &counters, || at(now))
    };

    // A call that is canceled early is skipped, and does not indicate overload.
    queue.on_end(request(1), &arrived(900), Some(at(910)));
    assert_eq!(take(&mut queue, 1, None, 920), Turn::Skip);
    assert_eq!(take(&mut queue, 2, Some(arrived(0)), 920), Turn::Begin(None));

    // A withdrawal after 1 s counts as a timeout. The server then refuses a request that has waited
    // for more than three quarters of that.
    queue.on_end(request(3), &arrived(0), Some(at(1_000)));
    assert_eq!(take(&mut queue, 3, None, 1_000), Turn::Skip);
    assert_eq!(take(&mut queue, 4, Some(arrived(200)), 1_000), Turn::Refuse);
    assert_eq!(take(&mut queue, 5, Some(arrived(300)), 1_000), Turn::Begin(None));

    // The overload ends half a timeout after the last refusal.
    assert_eq!(take(&mut queue, 6, Some(arrived(400)), 1_500), Turn::Begin(None));
    assert!(queue.is_idle());
}

#[test]
fn a_queued_reply_is_dropped_when_its_caller_times_out() {
    let mut net = cluster(2);
    call(&mut net, 0, 1, process(pid(1, 2)));
    net.settle();
    let lane = net.node(1).routes().lane(net.id(0), Lane::default().channel, None, 0, |_| 0);
    net.handle(1, Event::Congested { connection: lane.unwrap() });

    let request = served(&mut net, 1).pop().unwrap();
    reply(&mut net, 1, request.reply_to, "answer");
    assert!(net.node(1).has_unsent_calls());

    // The call's timeout expires.
    net.run_for(5 * SECOND);
    assert!(!net.node(1).has_unsent_calls());
    assert_eq!(net.node(1).counters().calls.unsent, 1);
}

#[test]
fn a_lane_is_paced_after_a_call_times_out_in_its_backlog() {
    let mut net = cluster(2);
    let server = process(pid(1, 2));
    let lane = Lane::default();
    let connection = net.node(0).routes().lane(net.id(1), lane.channel, None, 0, |_| 0).unwrap();

    // Call 1 spends its whole timeout of 5 s in the backlog.
    net.handle(0, Event::Congested { connection });
    call(&mut net, 0, 1, server.clone());
    net.run_for(5 * SECOND);

    net.handle(0, Event::Drained { connection });
    for number in 2..12 {
        let server = server.clone();
        let payload = vec![0; 20_000].into();
        let act = ProcessAct::Call { number, server, payload, timeout: None, lane }.into();
        net.handle(0, Event::Process { process: Serial(1), act });
    }
    assert!(net.node(0).has_unsent_calls());

    net.settle();
    let numbers = served(&mut net, 1).into_iter().map(|it| it.reply_to.request.number);
    assert_eq!(numbers.collect::<Vec<_>>(), Vec::from_iter(2..12));
    assert_eq!(net.node(0).counters().calls.late, 0, "probe replies do not count as late");
}
