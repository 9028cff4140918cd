//! Each call has exactly one outcome. Tests of timeouts run in virtual time, the others over TCP.

mod expired_replies;
mod ordering;
mod queued_casts;
mod rpc;
mod threads;

use std::sync::Arc;
use std::time::Duration;

use crate::support::{
    DEADLINE, contact, driver, eventually, failed, fully_connected, in_network, me, named, pair,
    pair_of, pair_with, poll_delay, settings, simulated_pair, soon, start, start_simulated,
};
use bytes::Bytes;
use partisan_tokio::calls::{Failure, ReplyTo, RequestCollection, RequestError, Server};
use partisan_tokio::membership::CommandError;
use partisan_tokio::process::{Input, Process, Reference, SpawnOptions};
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{CallError, CallOptions, ExitReason, Node, NodeError, ProcessId, SendOptions};
use tokio::sync::{Notify, mpsc};

/// Replies to each request with its payload.
async fn echo(mut process: Process) {
    while let Some(input) = process.receive().await {
        if let Input::Request(request) = input {
            let payload = request.payload.clone();
            request.reply_bytes(payload).await.unwrap();
        }
    }
}

/// Spawns a process that never replies, and forwards its requests to the returned receiver.
async fn spawn_silent_server(
    node: &Node,
) -> (ProcessId, mpsc::UnboundedReceiver<partisan_tokio::process::Request>) {
    let (sender, received) = mpsc::unbounded_channel();
    let collect = |mut process: Process| async move {
        while let Some(input) = process.receive().await {
            if let Input::Request(request) = input {
                let _ = sender.send(request);
            }
        }
    };
    (node.spawn(collect).await.unwrap(), received)
}

async fn await_no_pending_calls(nodes: &[&Node]) {
    for node in nodes {
        await_pending_calls(node, (0, 0)).await;
    }
}

/// Waits until the node has `left` calls in flight, as (outgoing, incoming).
async fn await_pending_calls(node: &Node, left: (usize, usize)) {
    soon(async {
        while node.calls_under_way().await.unwrap() != left {
            poll_delay().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_local_or_remote_process_can_be_called_by_id_and_by_name() {
    let (a, b) = pair().await;
    let server = a.spawn_with(SpawnOptions::default().name(named("echo")), echo).await.unwrap();
    let caller = me(&b).await;

    for node in [&a, &b] {
        let answer: String = node.call(server, "hi", DEADLINE).await.unwrap();
        assert_eq!(answer, "hi");
        let name = (a.id(), named("echo"));
        assert_eq!(node.call::<_, u64>(name, &7_u64, DEADLINE).await.unwrap(), 7);
    }

    let payload = Bytes::from(vec![9; 3 << 20]);
    let bulk = CallOptions::from(DEADLINE).channel(b.channel("bulk").unwrap()).key(5);
    assert!(caller.call_bytes(server, payload.clone(), bulk).await.unwrap() == payload);
    assert!(b.call_bytes(server, payload.clone(), bulk).await.unwrap() == payload);
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test]
async fn every_failure_has_its_own_error() {
    let (a, b) = pair().await;
    let call = |server: Server| {
        let b = b.clone();
        async move { b.call::<_, String>(server, "x", DEADLINE).await.unwrap_err() }
    };

    let gone = me(&a).await.id();
    eventually(|| a.processes().is_empty()).await;
    assert_eq!(call(gone.into()).await, failed(Failure::NoProcess));
    assert_eq!(call((a.id(), named("no")).into()).await, failed(Failure::NoProcess));

    let stranger = ProcessId { node: crate::support::name("c@h").id(), ..gone };
    let unknown = CommandError::UnknownNode(stranger.node);
    assert_eq!(call(stranger.into()).await, CallError::NotSent(unknown).into());

    let ends = |mut process: Process| async move {
        process.receive().await;
        ExitReason::other(b"why").unwrap()
    };
    let ending = a.spawn(ends).await.unwrap();
    let exited = Failure::Exited(ExitReason::other(b"why").unwrap());
    assert_eq!(call(ending.into()).await, failed(exited));

    let refusing = a.spawn(|mut process: Process| async move {
        let Some(Input::Request(request)) = process.receive().await else { return };
        request.refuse(Failure::Overloaded).await.unwrap();
        process.receive().await;
    });
    assert_eq!(call(refusing.await.unwrap().into()).await, failed(Failure::Overloaded));

    let server = a.spawn(echo).await.unwrap();
    let decode = b.call::<_, u64>(server, &[0xff_u8; 0], DEADLINE).await;
    assert!(matches!(decode, Err(RequestError::Decode(_))), "{decode:?}");

    let (silent, _requests) = spawn_silent_server(&a).await;
    let late = b.call::<_, u64>(silent, "x", Duration::from_millis(20)).await.unwrap_err();
    assert!(late.is_timeout());

    let process = me(&a).await;
    let itself = process.call::<_, u64>(process.id(), "x", DEADLINE).await.unwrap_err();
    assert_eq!(itself, CallError::CallingItself.into());
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test]
async fn pending_calls_fail_when_the_calling_node_shuts_down() {
    let (a, b) = pair().await;
    let (silent, mut requests) = spawn_silent_server(&a).await;
    let forever = CallOptions::default().no_timeout();
    let handle = b.send_request::<_, u64>(silent, "x", forever).await.unwrap();
    let of_process = me(&b).await;
    let other = of_process.send_request::<_, u64>(silent, "x", forever).await.unwrap();
    soon(requests.recv()).await.unwrap();

    soon(b.shutdown()).await;
    let lost = RequestError::from(CallError::NoConnection);
    let over = [RequestError::Stopped, lost.clone()];
    assert!(over.contains(&soon(handle.answer()).await.unwrap_err()));
    let over = [RequestError::Ended, lost];
    assert!(over.contains(&soon(other.answer()).await.unwrap_err()));

    // The error says that the node has stopped, not that the process does not exist.
    let late = b.call::<_, u64>(silent, "x", forever);
    assert_eq!(soon(late).await.unwrap_err(), RequestError::Stopped);
    assert_eq!(of_process.node().monitor(silent).await.unwrap_err(), NodeError::Stopped);
    let late = of_process.call::<_, u64>(silent, "x", forever);
    assert_eq!(soon(late).await.unwrap_err(), RequestError::Ended);
    await_no_pending_calls(&[&a]).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_reply_never_reaches_another_call() {
    let (a, b) = simulated_pair().await;
    let (slow, mut requests) = spawn_silent_server(&a).await;
    let caller = me(&b).await;

    for round in 0..20_u64 {
        let late = caller.call::<_, u64>(slow, &round, Duration::from_millis(50)).await;
        assert!(late.unwrap_err().is_timeout());
        let old = soon(requests.recv()).await.unwrap();
        let handle = caller.send_request::<_, u64>(slow, &(round + 100), DEADLINE).await.unwrap();
        let new = soon(requests.recv()).await.unwrap();
        old.reply(&1_u64).await.unwrap();
        new.reply(&2_u64).await.unwrap();
        assert_eq!(handle.answer().await.unwrap(), 2);
    }

    // Each request was canceled when it timed out, or its reply arrived and was counted as late.
    await_no_pending_calls(&[&a, &b]).await;
    let mut caller = caller;
    assert!(caller.try_receive().is_none(), "late answers do not go to the mailbox");
}

#[tokio::test(start_paused = true)]
async fn a_request_can_be_awaited_again_or_canceled() {
    let (a, b) = simulated_pair().await;
    let (silent, mut requests) = spawn_silent_server(&a).await;
    let mut handle = b.send_request::<_, u64>(silent, "x", DEADLINE).await.unwrap();
    assert!(handle.check().is_none());
    assert!(handle.wait(Duration::from_millis(5)).await.is_none());
    soon(requests.recv()).await.unwrap().reply(&5_u64).await.unwrap();
    assert_eq!(soon(handle.wait(DEADLINE)).await, Some(Ok(5)));
    assert_eq!(handle.check(), Some(Err(RequestError::Taken)));

    let abandoned = b.send_request::<_, u64>(silent, "x", DEADLINE).await.unwrap();
    let timeout = abandoned.receive(Duration::from_millis(5)).await.unwrap_err();
    assert!(timeout.is_timeout());
    await_no_pending_calls(&[&b]).await;

    // Dropping the future cancels a request as well.
    let call = b.call::<_, u64>(silent, "x", DEADLINE);
    let _ = tokio::time::timeout(Duration::from_millis(5), call).await.unwrap_err();
    let checked = b.send_request::<_, u64>(silent, "x", DEADLINE).await.unwrap();
    await_pending_calls(&b, (1, 0)).await;
    drop(checked);
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test]
async fn check_returns_a_reply_that_has_arrived() {
    let node = start("a@127.0.0.1").await;
    let server = node.spawn(echo).await.unwrap();
    let mut handle = node.send_request::<_, u64>(server, &3_u64, DEADLINE).await.unwrap();
    let answer = soon(async {
        loop {
            match handle.check() {
                Some(answer) => return answer,
                None => tokio::task::yield_now().await,
            }
        }
    });
    assert_eq!(answer.await, Ok(3));
}

#[tokio::test]
async fn any_process_on_any_node_may_reply() {
    // `b` calls a process on `a`, which delegates the reply to a process on `c`.
    let (a, b) = pair().await;
    let c = start("c@127.0.0.1").await;
    c.sync_join(contact(&a), DEADLINE).await.unwrap();
    fully_connected(&c, &b).await;
    fully_connected(&b, &c).await;

    let answerer = c
        .spawn(|mut process: Process| async move {
            while let Some(Input::Message(message)) = process.receive().await {
                let to: ReplyTo = message.decode::<Reference>().unwrap().request().unwrap();
                let answer = postcard::to_allocvec("from the third").unwrap();
                process.node().reply(to, Ok(answer.into())).await.unwrap();
                // Only the first reply counts.
                process.node().reply(to, Ok(Bytes::from_static(b"x"))).await.unwrap();
            }
        })
        .await
        .unwrap();

    let delegating = a
        .spawn(move |mut process: Process| async move {
            while let Some(Input::Request(request)) = process.receive().await {
                let reference = Reference::from(request.reply_to);
                process.send(answerer, &reference).await.unwrap();
            }
        })
        .await
        .unwrap();

    for _ in 0..3 {
        let answer: String = b.call(delegating, "who?", DEADLINE).await.unwrap();
        assert_eq!(answer, "from the third");
    }
    // The second reply to each of the three calls.
    eventually(|| b.counters().protocol.calls.late == 3).await;
    await_no_pending_calls(&[&a, &b, &c]).await;
}

#[tokio::test]
async fn a_call_does_not_overtake_earlier_messages_with_its_ordering_key() {
    let (a, b) = pair().await;
    let bulk = b.channel("bulk").unwrap();
    let server = a.spawn(|mut process: Process| async move {
        let mut count = 0_u64;
        while let Some(input) = process.receive().await {
            match input {
                Input::Message(_) => count += 1,
                Input::Request(request) => request.reply(&count).await.unwrap(),
                _ => {}
            }
        }
    });
    let server = server.await.unwrap();

    let mut sent = 0;
    for round in 0..50 {
        for _ in 0..=round * 3 {
            let keyed = SendOptions::default().channel(bulk).key(9);
            b.send_to(server, "one", &keyed).await.unwrap();
            sent += 1;
        }
        let keyed = CallOptions::from(DEADLINE).channel(bulk).key(9);
        assert_eq!(b.call::<_, u64>(server, "how many?", keyed).await.unwrap(), sent);
    }
}

#[tokio::test]
async fn a_request_for_a_full_mailbox_is_refused() {
    let (a, b) = pair().await;
    let server = a.attach(SpawnOptions::default().mailbox(2, 1 << 20)).await.unwrap();
    let id = server.id();
    let one = b.send_request::<_, u64>(id, "1", DEADLINE).await.unwrap();
    let two = b.send_request::<_, u64>(id, "2", DEADLINE).await.unwrap();

    let refused = b.call::<_, u64>(id, "3", DEADLINE).await.unwrap_err();
    assert_eq!(refused, failed(Failure::Overloaded));
    drop((one, two));
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test]
async fn requests_to_a_process_that_exits_fail_with_its_exit_reason() {
    let (a, b) = pair().await;
    let server = me(&a).await;
    let waiting = b.send_request::<_, u64>(server.id(), "x", DEADLINE).await.unwrap();
    await_pending_calls(&a, (0, 1)).await;

    drop(server);
    let exited = failed(Failure::Exited(ExitReason::Normal));
    assert_eq!(soon(waiting.answer()).await.unwrap_err(), exited);
}

#[tokio::test]
async fn a_caller_that_exits_leaks_no_pending_call() {
    let (a, b) = pair().await;
    let (silent, mut requests) = spawn_silent_server(&a).await;
    let caller = b
        .spawn(move |process: Process| async move {
            let _ = process.call::<_, u64>(silent, "x", DEADLINE).await;
        })
        .await
        .unwrap();
    let request = soon(requests.recv()).await.unwrap();
    assert_eq!(request.reply_to.caller(), caller);

    b.exit(caller, ExitReason::Kill).await.unwrap();
    await_no_pending_calls(&[&a, &b]).await;

    request.reply(&1_u64).await.unwrap();
    eventually(|| a.counters().protocol.calls.unsent == 1).await;
    assert_eq!(b.counters().protocol.calls.late, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_large_calls_wait_for_lane_capacity_and_all_succeed() {
    let tight = DriverConfig { lane_queue_bytes: 64 << 10, ..driver() };
    let (a, b) = pair_with(tight).await;
    let server = a.spawn(echo).await.unwrap();

    let mut callers = tokio::task::JoinSet::new();
    for number in 0..64_u8 {
        let b = b.clone();
        callers.spawn(async move {
            for round in 0..5_u8 {
                let payload = Bytes::from(vec![number ^ round; 64 << 10]);
                let answer = b.call_bytes(server, payload.clone(), DEADLINE).await.unwrap();
                assert!(answer == payload);
            }
        });
    }
    soon(callers.join_all()).await;

    await_no_pending_calls(&[&a, &b]).await;
    let counters = (a.counters().protocol.calls, b.counters().protocol.calls);
    assert_eq!((counters.0.unsent, counters.1.timeouts, counters.1.late), (0, 0, 0));
}

#[tokio::test]
async fn concurrent_large_replies_wait_for_lane_capacity_and_all_arrive() {
    let tight = DriverConfig { lane_queue_bytes: 64 << 10, ..driver() };
    let (a, b) = pair_of(settings("a@127.0.0.1").driver(tight), settings("b@127.0.0.1")).await;
    let (server, mut requests) = spawn_silent_server(&a).await;
    let mut calls = Vec::new();
    for number in 0..64_u8 {
        let request = Bytes::copy_from_slice(&[number]);
        calls.push(b.send_request_bytes(server, request, DEADLINE).await.unwrap());
    }

    for _ in 0..64 {
        let request = soon(requests.recv()).await.unwrap();
        let answer = vec![request.payload[0]; 100_000];
        request.reply_bytes(answer.into()).await.unwrap();
    }

    for (number, call) in (0..).zip(calls) {
        assert!(soon(call.answer()).await.unwrap() == vec![number; 100_000]);
    }
    await_no_pending_calls(&[&a, &b]).await;
    assert_eq!(a.counters().protocol.calls.unsent, 0);
}

#[tokio::test(start_paused = true)]
async fn a_reply_is_deferred_until_an_injected_partition_is_resolved() {
    let (a, b) = simulated_pair().await;
    let (server, mut requests) = spawn_silent_server(&a).await;
    let mut call = b.send_request::<_, u64>(server, "", DEADLINE).await.unwrap();
    let request = soon(requests.recv()).await.unwrap();

    let partition = a.inject_partition(1).await.unwrap();
    request.reply(&7_u64).await.unwrap();
    // If the reply had been sent, it would arrive before this query completes.
    assert!(b.process_info(server).await.is_err());
    assert_eq!(call.check(), None);

    a.resolve_partition(partition).await.unwrap();
    assert_eq!(soon(call.answer()).await, Ok(7));
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_timeout_also_expires_calls_that_nobody_awaits() {
    let (a, b) = simulated_pair().await;
    let never = |(): ()| async { std::future::pending::<Result<(), ()>>().await };
    a.register_function("never", never).unwrap();

    let limit = Duration::from_millis(50);
    b.rpc_cast(a.id(), "never", &(), limit).await.unwrap();
    let (silent, _requests) = spawn_silent_server(&a).await;
    let call = b.send_request::<_, u64>(silent, "", limit).await.unwrap();

    await_no_pending_calls(&[&a, &b]).await;
    assert_eq!(call.answer().await, Err(CallError::Timeout.into()));
    // The cast and the request.
    assert_eq!(b.counters().protocol.calls.timeouts, 2);
}

/// Two nodes that each allow two outgoing calls and one incoming call at a time.
async fn limited_pair() -> (Node, Node) {
    let mut config = crate::support::config();
    (config.calls.max_asked, config.calls.max_served) = (2, 1);
    let settings = |name| settings(name).config(config.clone());
    pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1")).await
}

#[tokio::test]
async fn calls_between_nodes_are_limited() {
    let (a, b) = limited_pair().await;
    let (server, mut requests) = spawn_silent_server(&a).await;

    // The second call exceeds the incoming limit of `a`, and the third the outgoing limit of `b`.
    let first = b.send_request::<_, u64>(server, "", DEADLINE).await.unwrap();
    let second = b.send_request::<_, u64>(server, "", DEADLINE).await.unwrap();
    let third = b.call::<_, u64>(server, "", DEADLINE).await;
    assert_eq!(third, Err(CallError::TooManyCalls { limit: 2 }.into()));
    assert_eq!(soon(second.answer()).await, Err(failed(Failure::Overloaded)));

    soon(requests.recv()).await.unwrap().reply(&1_u64).await.unwrap();
    assert_eq!(soon(first.answer()).await, Ok(1));
    assert_eq!(a.counters().protocol.calls.overloaded, 1);
}

#[tokio::test]
async fn calls_through_the_event_loop_share_the_limits_of_other_calls() {
    let (a, b) = limited_pair().await;
    let (server, _requests) = spawn_silent_server(&a).await;
    // This call takes the only incoming slot of `a`, and one of the two outgoing slots of `b`.
    let _first = b.send_request::<_, u64>(server, "", DEADLINE).await.unwrap();
    assert_eq!(b.is_alive(server).await, Err(failed(Failure::Overloaded)));

    b.register_function("never", |(): ()| std::future::pending::<Result<(), ()>>()).unwrap();
    let _second = b.rpc_async::<_, ()>(b.id(), "never", &(), DEADLINE).await.unwrap();
    assert_eq!(b.is_alive(server).await, Err(CallError::TooManyCalls { limit: 2 }.into()));

    // A call to a local process is not subject to these limits.
    let local = b.spawn(echo).await.unwrap();
    assert_eq!(b.call(local, &7_u64, DEADLINE).await, Ok(7_u64));
}

#[tokio::test(start_paused = true)]
async fn a_local_call_times_out_on_time_and_never_early() {
    let node = start_simulated("a@127.0.0.1").await;
    let (silent, _requests) = spawn_silent_server(&node).await;

    // The timeout, and how many milliseconds late it may fire.
    for (millis, slack) in [(0, 0), (999, 1), (5_000, 102), (20, 1), (1_000, 102)] {
        let began = tokio::time::Instant::now();
        let outcome = node.call::<_, u64>(silent, "", Duration::from_millis(millis)).await;
        assert_eq!(outcome, Err(CallError::Timeout.into()));
        let waited = began.elapsed().as_millis() as u64;
        assert!((millis..=millis + slack).contains(&waited), "{waited} ms for {millis}");
    }

    assert_eq!(node.calls_under_way().await, Ok((0, 0)));
    assert_eq!(node.counters().protocol.calls.timeouts, 5);
}

#[tokio::test]
async fn calls_that_fail_immediately_yield_to_other_tasks() {
    let node = start("a@127.0.0.1").await;
    let other = node.clone();
    let options = SpawnOptions::default().name(named("late"));
    // The runtime has one thread, so this task runs only if the failing calls yield.
    tokio::spawn(async move { other.spawn_with(options, echo).await });

    for _ in 0..10_000 {
        if node.call::<_, u64>((node.id(), named("late")), &1_u64, DEADLINE).await.is_ok() {
            return;
        }
    }
    panic!("the server never started");
}

/// Two nodes with short failure detection timeouts.
async fn pair_with_short_keep_alive(network: &SimulatedNetwork) -> (Node, Node) {
    let mut config = crate::support::config();
    config.connections.keep_alive.idle_timeout = Duration::from_millis(100);
    config.connections.keep_alive.ping_timeout = Duration::from_millis(100);
    config.connections.keep_alive.max_attempts = 2;
    let settings = |name| in_network(network, settings(name).config(config.clone()));
    pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1").listen([])).await
}

#[tokio::test(start_paused = true)]
async fn a_half_open_connection_fires_monitors_and_fails_calls_once_on_both_sides() {
    // Cut both directions, then each one alone. 0 stands for `a`, and 1 for `b`.
    for cuts in [&[(0, 1), (1, 0)][..], &[(1, 0)], &[(0, 1)]] {
        let network = SimulatedNetwork::new(1);
        let (a, b) = pair_with_short_keep_alive(&network).await;
        let (on_a, _requests) = spawn_silent_server(&a).await;
        let (on_b, _others) = spawn_silent_server(&b).await;
        let mut watchers = [(me(&a).await, on_b), (me(&b).await, on_a)];
        let forever = CallOptions::default().no_timeout();
        let mut calls = Vec::new();
        for (watcher, target) in &watchers {
            watcher.monitor(*target).await;
            calls.push(watcher.send_request::<_, u64>(*target, "x", forever).await.unwrap());
        }
        await_pending_calls(&a, (1, 1)).await;
        await_pending_calls(&b, (1, 1)).await;

        let ids = [a.id(), b.id()];
        for &(from, to) in cuts {
            network.cut_one_way(ids[from], ids[to]);
        }

        for call in calls {
            assert_eq!(soon(call.answer()).await.unwrap_err(), CallError::NoConnection.into());
        }
        for (watcher, target) in &mut watchers {
            match soon(watcher.receive()).await {
                Some(Input::Signal(partisan_tokio::process::Signal::Down {
                    target: of,
                    reason,
                    ..
                })) => {
                    assert_eq!((of, reason), ((*target).into(), ExitReason::NoConnection));
                }
                other => panic!("{other:?}"),
            }
        }
        await_no_pending_calls(&[&a, &b]).await;
        for (watcher, _) in &mut watchers {
            watcher.unlink(watcher.id()).await;
            assert!(watcher.try_receive().is_none(), "exactly once");
        }
        a.abort().await;
        b.abort().await;
    }
}

#[tokio::test]
async fn a_process_can_make_a_call_while_another_one_waits() {
    let node = start("a@127.0.0.1").await;
    let gate = Arc::new(Notify::new());
    let opened = Arc::clone(&gate);
    let slow = node
        .spawn(|mut process: Process| async move {
            let Some(Input::Request(request)) = process.receive().await else { return };
            opened.notified().await;
            request.reply("slow").await.unwrap();
            process.receive().await;
        })
        .await
        .unwrap();
    let quick = node.spawn(echo).await.unwrap();
    let caller = me(&node).await;

    let (first, second) = tokio::join!(caller.call::<_, String>(slow, "x", DEADLINE), async {
        let answer = caller.call::<_, String>(quick, "quick", DEADLINE).await;
        gate.notify_one();
        answer
    });
    assert_eq!((first.unwrap(), second.unwrap()), ("slow".into(), "quick".into()));
}

#[tokio::test]
async fn a_request_collection_returns_replies_in_order_of_arrival() {
    let (a, b) = pair().await;
    let (silent, mut requests) = spawn_silent_server(&a).await;
    let mut asked = RequestCollection::new();
    assert!(asked.next().await.is_none() && asked.check().is_none());

    let options = CallOptions::default().no_timeout();
    let mut keys = Vec::new();
    let mut waiting = Vec::new();
    for label in ["one", "two", "three", "four"] {
        let request = b.send_request::<_, u64>(silent, label, options).await.unwrap();
        keys.push(asked.add(label, request));
        waiting.push(soon(requests.recv()).await.unwrap());
    }
    assert!(asked.check().is_none());
    assert!(tokio::time::timeout(Duration::from_millis(20), asked.next()).await.is_err());

    // The third request is answered first, while `next` waits.
    let third = waiting.remove(2);
    let answer = async { third.reply(&3_u64).await.unwrap() };
    let (next, ()) = soon(async { tokio::join!(asked.next(), answer) }).await;
    assert_eq!(next, Some(("three", Ok(3))));

    // One request is removed and answered separately.
    let (label, two) = asked.remove(keys[1]).unwrap();
    waiting.remove(1).reply(&2_u64).await.unwrap();
    assert_eq!((label, soon(two.answer()).await), ("two", Ok(2)));
    assert!(asked.remove(keys[1]).is_none() && asked.remove(keys[2]).is_none());
    let left: Vec<_> = asked.labels().map(|(key, label)| (key, *label)).collect();
    assert_eq!(left, [(keys[0], "one"), (keys[3], "four")]);

    // `check` returns replies that have already arrived, without waiting.
    for request in waiting {
        request.reply(&9_u64).await.unwrap();
    }
    let mut rest = Vec::new();
    soon(async {
        while rest.len() < 2 {
            rest.extend(asked.check());
            tokio::task::yield_now().await;
        }
    })
    .await;
    rest.sort_unstable_by_key(|(label, _)| *label);
    assert_eq!(rest, [("four", Ok(9)), ("one", Ok(9))]);
    assert!(asked.is_empty() && asked.next().await.is_none());
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test]
async fn dropping_a_collection_cancels_all_its_requests() {
    let (a, b) = pair().await;
    let (silent, mut requests) = spawn_silent_server(&a).await;
    let mut asked = RequestCollection::new();
    for label in 0..3 {
        let options = CallOptions::default().no_timeout();
        let request = b.send_request::<_, u64>(silent, "x", options).await.unwrap();
        asked.add(label, request);
        soon(requests.recv()).await.unwrap();
    }
    assert_eq!(asked.len(), 3);

    drop(asked);
    await_no_pending_calls(&[&a, &b]).await;
}

#[tokio::test]
async fn a_call_with_a_deferred_reply_counts_as_one_pending_call() {
    let node = start("a@127.0.0.1").await;
    let mut server = node.attach(SpawnOptions::default()).await.unwrap();
    let options = CallOptions::default();

    let call = node.send_request::<_, u8>(server.id(), "later?", options).await.unwrap();
    assert_eq!(node.calls_under_way().await, Ok((1, 1)));
    let Some(Input::Request(request)) = soon(server.receive()).await else { panic!() };
    assert_eq!(node.calls_under_way().await, Ok((1, 1)));

    request.reply(&7_u8).await.unwrap();
    assert_eq!(call.answer().await, Ok(7));
    assert_eq!(node.calls_under_way().await, Ok((0, 0)));
}
