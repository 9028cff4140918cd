//! The test cases that run under every driver. A client on node 0 logs the inputs that it receives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use partisan_proto::driver::built_in::{self, SpawnRequest};
use partisan_proto::interface::Server;
use partisan_proto::processes::{ActorContext, Input};
use partisan_proto::types::{Target, read_whole, write_whole};
use partisan_proto::{Duration, ExitReason, NodeId, ProcessId, Signal};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) use super::exits::{crash, last_step, oldest_first, panics};
pub(super) use super::keys::keyed;
pub(super) use super::random_steps::random_steps as steps;
use super::scripted::{Log, Scripted, Steps, describe, name};
pub(super) use super::servers::{foreign_references, suspended};
pub(super) use super::services::{groups, monitors, topics};
pub(super) use super::signal_order::signals;
pub(super) use super::supervisors::*;
use super::{Case, WAITER};

/// These limits hold in all cases, so they leave room for the calls of the library's services.
pub(super) const MAX_SERVED: usize = 40;
pub(super) const MAX_ASKED: usize = MAX_SERVED + 2;

const SHORT_DELAY: Duration = Duration::from_millis(20);

fn at(node: NodeId, text: &str) -> Target {
    Target::Name(node, name(text))
}

fn call(cx: &mut ActorContext<'_>, target: Target, text: &'static str) -> u64 {
    cx.call(Server::Process(target), text.into(), None)
}

fn call_function(cx: &mut ActorContext<'_>, node: NodeId, function: &str, value: &impl Serialize) {
    cx.call(Server::Function(node, name(function)), write_whole(value).unwrap(), None);
}

fn answer<T: DeserializeOwned>(input: Option<Input>) -> T {
    let Some(Input::Signal(Signal::Answer { result: Ok(payload), .. })) = input else {
        panic!("{input:?}")
    };
    read_whole(&payload).unwrap()
}

/// Replies to a request with its payload, except that it ignores `wait` and exits on `end`.
fn echo() -> Scripted {
    Scripted::on_input(|cx, input| match input {
        Input::Request { payload, .. } if payload == "wait" => {}
        Input::Request { payload, .. } if payload == "end" => cx.end(ExitReason::Shutdown),
        Input::Request { reply_to, payload } => cx.reply(reply_to, Ok(payload)),
        _ => {}
    })
}

/// Each call has exactly one outcome.
pub(super) fn calls([a, b, c]: [NodeId; 3], log: &Log) -> Case {
    let wait = |node| (Server::Process(at(node, "echo")), Bytes::from("wait"));
    let mut steps = Steps::default();
    for node in [a, b] {
        let (server, payload) = wait(node);
        steps = steps
            .then(move |cx, _| call(cx, at(node, "echo"), "hello"))
            .then(move |cx, _| cx.call(server, payload, Some(SHORT_DELAY)))
            .then(move |cx, _| call(cx, at(node, "echo"), "end"))
            .then(move |cx, _| call(cx, at(node, "nobody"), "hello"))
            .then(move |cx, _| call_function(cx, node, "nothing", &()));
    }
    let client = steps
        .then(move |cx, _| call(cx, at(c, "echo"), "third"))
        .then(|cx, _| call(cx, cx.me().into(), "me"));

    let each = ["answer hello", "Timeout", "exited shutdown", "NoProcess", "NoFunction"];
    let mut processes = Vec::from([0, 1, 2].map(|node| (node, "echo", echo())));
    processes.push((0, "client", client.client(log)));
    let expected = [&each[..], &each, &["answer third", "CallingItself"]].concat();
    Case { processes, expected, stops: None }
}

/// A node limits both the concurrent calls that it serves for each peer and those that it makes.
pub(super) fn limits_of_calls([a, b, c]: [NodeId; 3], log: &Log) -> Case {
    // The client exceeds the limit of `b` by one call, and then its own limit with calls to `c`.
    let client = Steps::default()
        .then(move |cx, _| (0..=MAX_SERVED).for_each(|_| _ = call(cx, at(b, "echo"), "wait")))
        .then(move |cx, _| {
            (MAX_SERVED..=MAX_ASKED).for_each(|_| _ = call(cx, at(c, "echo"), "wait"))
        })
        .then(move |cx, _| cx.send(&at(c, "other"), Bytes::new()))
        .then(move |cx, _| cx.exit(at(c, "echo"), ExitReason::Shutdown))
        .then(|_, _| ())
        .then(move |cx, _| call(cx, at(a, "echo"), "room again"));

    // Meanwhile `b` must still serve the calls of another peer.
    let other = Scripted::on_input(move |cx, input| match input {
        Input::Message { .. } => _ = call(cx, at(b, "echo"), "served"),
        answer => cx.send(&at(a, "client"), describe(&answer).into()),
    });

    let mut processes = Vec::from([0, 1, 2].map(|node| (node, "echo", echo())));
    processes.extend([(2, "other", other), (0, "client", client.client(log))]);
    let expected = vec![
        "Overloaded",
        "TooManyCalls { limit: 42 }",
        "message answer served",
        "exited shutdown",
        "exited shutdown",
        "answer room again",
    ];
    Case { processes, expected, stops: None }
}

/// A server skips requests whose callers have given up, unless the request has no timeout or the
/// server opts in with `carry_out_late_requests`.
pub(super) fn abandoned_requests(nodes: [NodeId; 3], log: &Log) -> Case {
    let has_expiry = false;
    skipped_requests(nodes, log, has_expiry)
}

/// As [`abandoned_requests`], with one more request that times out in the server's mailbox.
pub(super) fn late_requests(nodes: [NodeId; 3], log: &Log) -> Case {
    let has_expiry = true;
    skipped_requests(nodes, log, has_expiry)
}

fn skipped_requests([a, b, _]: [NodeId; 3], log: &Log, has_expiry: bool) -> Case {
    const LONG: Duration = Duration::from_secs(600);
    // The server reads no request until a later call to its node has returned. By then the
    // cancellations, which were sent before that call, have arrived.
    let server = |takes_late: bool, is_awake: Arc<AtomicBool>| {
        let was_woken = Arc::clone(&is_awake);
        let log = log.clone();
        let server = Scripted::new(move |cx, input| match input {
            None => {
                cx.send_after(SHORT_DELAY, cx.me(), Bytes::new());
                if takes_late {
                    cx.carry_out_late_requests();
                }
            }
            Some(Input::Request { reply_to, payload }) if payload == "last" => {
                assert!(cx.time_left().is_some_and(|left| left <= LONG && left > LONG / 2));
                cx.reply(reply_to, Ok(payload));
            }
            Some(Input::Signal(_)) if was_woken.load(Ordering::SeqCst) => {}
            Some(Input::Signal(_)) => _ = cx.send_after(SHORT_DELAY, cx.me(), Bytes::new()),
            Some(request) => log.push(describe(&request)),
        });
        server.full_while(move || !is_awake.load(Ordering::SeqCst))
    };

    let mut steps = Steps::default();
    let mut processes = Vec::new();
    let mut expected = Vec::new();
    for (index, node, text) in [(0, a, "near"), (1, b, "far"), (1, b, "erlang")] {
        let ask = move |cx: &mut ActorContext<'_>, payload: &'static str, timeout| {
            cx.call(Server::Process(at(node, text)), payload.into(), timeout)
        };
        // A request that is abandoned before its session opens is never sent. So open the session
        // first, and keep it open with a monitor.
        steps = steps.then(move |cx, _| {
            cx.monitor(at(node, "echo"));
            call(cx, at(node, "echo"), "ahead")
        });
        steps = steps.then(move |cx, _| {
            for (payload, timeout) in [("dropped", Some(LONG)), ("untimed", None)] {
                let number = ask(cx, payload, timeout);
                cx.abandon(number);
            }
            if has_expiry {
                ask(cx, "expired", Some(SHORT_DELAY))
            } else {
                call(cx, at(node, "echo"), "between")
            }
        });
        let is_awake = Arc::new(AtomicBool::new(false));
        processes.push((index, text, server(text == "erlang", Arc::clone(&is_awake))));
        steps = steps.then(move |cx, _| call(cx, at(node, "echo"), "behind")).then(move |cx, _| {
            ask(cx, "last", Some(LONG));
            is_awake.store(true, Ordering::SeqCst);
        });

        let between = if has_expiry { "Timeout" } else { "answer between" };
        let takes_late = text == "erlang";
        expected.extend(["answer ahead", between, "answer behind"]);
        expected.extend(takes_late.then_some("request dropped"));
        expected.push("request untimed");
        expected.extend((takes_late && has_expiry).then_some("request expired"));
        expected.push("answer last");
    }
    processes.extend([(0, "echo", echo()), (1, "echo", echo()), (0, "client", steps.client(log))]);
    Case { processes, expected, stops: None }
}

/// A full mailbox applies backpressure to senders without losing messages, and rejects calls.
pub(super) fn full_mailboxes([_, b, _]: [NodeId; 3], log: &Log) -> Case {
    /// Each sender sends more than the mailbox holds.
    const COUNT: u32 = 300;
    let sender = move || {
        let mut sent = 0..COUNT;
        Scripted::new(move |cx, _| {
            let Some(number) = sent.next() else { return };
            let mut payload = vec![0; 64 << 10];
            payload[..4].copy_from_slice(&number.to_le_bytes());
            cx.send(&at(b, "slow"), payload.into());
            cx.send(&cx.me().into(), Bytes::new());
        })
    };

    let reads = Arc::new(AtomicBool::new(false));
    let may_read = reads.clone();
    let is_reading = reads.clone();
    let result = log.clone();
    let mut next = BTreeMap::new();
    let slow = Scripted::new(move |cx, input| match input {
        Some(Input::Message { from, payload, .. }) => {
            let next = next.entry(from).or_insert(0u32);
            assert_eq!(payload[..4], next.to_le_bytes());
            *next += 1;
            if *next == COUNT {
                result.push("all of one sender, in order");
            }
        }
        Some(Input::Request { .. }) => {}
        _ if is_reading.load(Ordering::SeqCst) => {}
        _ => _ = cx.send_after(SHORT_DELAY, cx.me(), Bytes::new()),
    });

    // The prober calls until the full mailbox refuses it. Only then does `slow` start to read.
    let refusal = log.clone();
    let prober = Scripted::new(move |cx, input| match input.as_ref().map(describe).as_deref() {
        None | Some("Timeout") => {
            cx.call(Server::Process(at(b, "slow")), Bytes::new(), Some(5 * SHORT_DELAY));
        }
        Some(outcome) => {
            refusal.push(outcome);
            may_read.store(true, Ordering::SeqCst);
        }
    });

    let slow = slow.full_while(move || !reads.load(Ordering::SeqCst));
    let processes =
        vec![(1, "slow", slow), (1, "near", sender()), (0, "far", sender()), (2, "prober", prober)];
    let all = "all of one sender, in order";
    Case { processes, expected: vec!["Overloaded", all, all], stops: None }
}

/// A name belongs to one process until that process exits, and other nodes can look it up.
pub(super) fn names([_, b, _]: [NodeId; 3], log: &Log) -> Case {
    // A rival tries to register the name `echo` when it is called. It exits if the name is taken.
    let rival = || {
        Scripted::on_input(|cx, input| {
            let Input::Request { reply_to, .. } = input else { return };
            cx.register(name("echo"));
            cx.reply(reply_to, Ok("registered".into()));
        })
    };
    let whereis = move |cx: &mut ActorContext<'_>, _| {
        call_function(cx, b, built_in::WHEREIS, &name("echo"));
    };

    let client = Steps::default()
        .then(move |cx, _| call(cx, at(b, "first"), "take it"))
        .then(whereis)
        .then(move |cx, found| {
            let echo: ProcessId = answer::<Option<_>>(found).unwrap();
            call_function(cx, b, built_in::IS_ALIVE, &echo);
        })
        .then(move |cx, _| call(cx, at(b, "echo"), "end"))
        .then(whereis)
        .then(move |cx, _| call(cx, at(b, "second"), "take it"))
        .then(move |cx, _| call_function(cx, b, built_in::WHEREIS, &name("first")))
        .then(whereis);

    let processes = vec![
        (1, "echo", echo()),
        (1, "first", rival()),
        (1, "second", rival()),
        (0, "client", client.client(log)),
    ];
    let none = "answer 0";
    let some = "answer a value";
    let yes = "answer 1";
    let expected =
        vec!["exited Other", some, yes, "exited shutdown", none, "answer registered", none, some];
    Case { processes, expected, stops: None }
}

/// A process spawns others on its own node and on another one.
pub(super) fn spawn([_, b, c]: [NodeId; 3], log: &Log) -> Case {
    let ending = || Box::new(Scripted::new(|cx, _| cx.end(ExitReason::Shutdown)));
    let request = |program| SpawnRequest::new(name(program), Vec::new());
    let client = Steps::default()
        .then(move |cx, _| cx.spawn_monitor(ending()))
        .then(move |cx, _| {
            cx.trap_exit(true);
            cx.spawn_link(ending());
        })
        .then(move |cx, _| call_function(cx, b, built_in::SPAWN, &request(WAITER)))
        .then(move |cx, spawned| {
            let waiter: ProcessId = answer(spawned);
            assert_eq!(waiter.node, b);
            cx.monitor(waiter);
            cx.send(&waiter.into(), Bytes::new());
        })
        .then(move |cx, _| call_function(cx, c, built_in::SPAWN, &request("unknown")));

    let expected =
        vec!["down shutdown", "exit shutdown", "answer a value", "down normal", "NoFunction"];
    Case { processes: vec![(0, "client", client.client(log))], expected, stops: None }
}

/// While many `Down` signals wait, each handler cancels the next monitor. The second client takes
/// only urgent signals, behind a message that it never reads.
pub(super) fn demonitors([_, b, _]: [NodeId; 3], log: &Log) -> Case {
    const COUNT: u64 = 1_000;
    let client = |log: Log| {
        let mut downs = 0;
        Scripted::new(move |cx, input| match input {
            None => {
                cx.send(&cx.me().into(), Bytes::new());
                (0..=COUNT).for_each(|_| _ = cx.monitor(at(b, "nobody")));
            }
            Some(Input::Signal(Signal::Down { number, .. })) if number <= COUNT => {
                downs += 1;
                cx.demonitor(number + 1);
            }
            Some(Input::Signal(_)) => log.push(format!("{downs} downs")),
            Some(_) => {}
        })
    };

    let processes = vec![
        (0, "client", client(log.clone())),
        (0, "full", client(log.clone()).full_while(|| true)),
    ];
    Case { processes, expected: vec!["500 downs"; 2], stops: None }
}

/// A sender's messages, its call and its `Down` signal arrive in the order in which they were sent.
pub(super) fn order([a, b, _]: [NodeId; 3], log: &Log) -> Case {
    const COUNT: usize = 500;
    let sender = Scripted::on_input(move |cx, _| {
        (0..COUNT).for_each(|number| cx.send(&at(a, "client"), number.to_string().into()));
        call(cx, at(a, "client"), "behind them");
        cx.send(&at(a, "client"), "last".into());
        cx.end(ExitReason::Normal);
    });

    let log = log.clone();
    let mut next = 0;
    let client = Scripted::new(move |cx, input| match input {
        None => {
            cx.monitor(at(b, "sender"));
            cx.send(&at(b, "sender"), Bytes::new());
        }
        Some(Input::Message { payload, .. }) if next < COUNT && payload == next.to_string() => {
            next += 1;
        }
        Some(input) => log.push(format!("{} after {next}", describe(&input))),
    });

    let expected =
        vec!["request behind them after 500", "message last after 500", "down normal after 500"];
    Case { processes: vec![(1, "sender", sender), (0, "client", client)], expected, stops: None }
}

/// In a graceful shutdown, processes exit and their last messages are sent before the goodbye.
pub(super) fn stop([a, b, c]: [NodeId; 3], log: &Log) -> Case {
    let worker = Scripted::new(move |cx, input| match input {
        None => cx.trap_exit(true),
        Some(Input::Request { reply_to, payload }) => cx.reply(reply_to, Ok(payload)),
        Some(signal) => {
            cx.send(&at(a, "client"), describe(&signal).into());
            cx.end(ExitReason::Shutdown);
        }
    });

    // Node `b` shuts down after the first reply. The empty steps only wait for the next input.
    let client = Steps::default()
        .then(move |cx, _| {
            cx.monitor(at(b, "worker"));
            cx.monitor_node(b);
            call(cx, at(b, "worker"), "ready");
        })
        .then(|_, _| ())
        .then(|_, _| ())
        .then(|_, _| ())
        .then(move |cx, _| call(cx, at(c, "echo"), "others go on"));

    let processes =
        vec![(2, "echo", echo()), (1, "worker", worker), (0, "client", client.client(log))];
    let expected = vec![
        "answer ready",
        "message exit shutdown",
        "down shutdown",
        "node lost",
        "answer others go on",
    ];
    Case { processes, expected, stops: Some(1) }
}
