//! Remote procedure calls and remote spawning.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{
    DEADLINE, driver, eventually, named, pair, pair_of, settings, signal, simulated_pair,
    simulated_pair_of, soon, start, trapping,
};
use bytes::Bytes;
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::membership::CommandError;
use partisan_tokio::process::{Input, Process, Signal, SpawnOptions};
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{CallError, CallOptions, ExitReason, Node, NodeError, ProcessId};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Refusal {
    TooSmall(u64),
}

fn failure(error: RequestError) -> Failure {
    match error {
        RequestError::Call(CallError::Failed(failure)) => failure,
        other => panic!("{other:?}"),
    }
}

async fn halve(number: u64) -> Result<u64, Refusal> {
    if number < 2 { Err(Refusal::TooSmall(number)) } else { Ok(number / 2) }
}

/// Registers a function that waits until the returned semaphore has a permit.
fn register_gated(node: &Node, name: &str) -> Arc<Semaphore> {
    let gate = Arc::new(Semaphore::new(0));
    let opened = Arc::clone(&gate);
    node.register_function(name, move |()| {
        let opened = Arc::clone(&opened);
        async move { opened.acquire().await.map(|_| ()).map_err(|_| ()) }
    })
    .unwrap();
    gate
}

#[tokio::test]
async fn a_function_can_be_called_from_every_node() {
    let (a, b) = pair().await;
    a.register_function("halve", halve).unwrap();
    for node in [&a, &b] {
        assert_eq!(node.rpc::<_, u64>(a.id(), "halve", &10_u64, DEADLINE).await.unwrap(), 5);
        let error = node.rpc::<_, u64>(a.id(), "halve", &1_u64, DEADLINE).await.unwrap_err();
        assert_eq!(error.thrown::<Refusal>(), Some(Refusal::TooSmall(1)));
    }

    a.register_function_bytes("reverse", |bytes: Bytes| async move {
        Ok(bytes.iter().rev().copied().collect())
    })
    .unwrap();
    let payload = Bytes::from_static(b"abc");
    assert_eq!(b.rpc_bytes(a.id(), "reverse", payload, DEADLINE).await.unwrap(), "cba");
}

#[tokio::test]
async fn each_kind_of_rpc_failure_has_its_own_error() {
    let (a, b) = pair().await;
    a.register_function("halve", halve).unwrap();
    a.register_function("panic", |text: String| async move {
        assert!(text.is_empty(), "{text}");
        Ok::<_, ()>(())
    })
    .unwrap();
    // A name with spaces is refused.
    a.register_function("panic at once", |()| -> std::future::Ready<Result<(), ()>> {
        panic!("at once")
    })
    .unwrap_err();
    a.register_function("panic_at_once", |()| -> std::future::Ready<Result<(), ()>> {
        panic!("at once")
    })
    .unwrap();
    let call = |name: &'static str| {
        let b = b.clone();
        let to = a.id();
        async move { b.rpc::<_, ()>(to, name, "oh", DEADLINE).await.unwrap_err() }
    };

    assert_eq!(failure(call("panic").await), Failure::Exited(ExitReason::panicked("oh")));
    let at_once = b.rpc::<_, ()>(a.id(), "panic_at_once", &(), DEADLINE).await.unwrap_err();
    assert_eq!(failure(at_once), Failure::Exited(ExitReason::panicked("at once")));
    assert_eq!(failure(call("nothing").await), Failure::NoFunction);
    assert_eq!(failure(call("partisan.nothing").await), Failure::NoFunction);
    let bad = b.rpc::<_, u64>(a.id(), "halve", &(), DEADLINE).await.unwrap_err();
    assert_eq!(failure(bad), Failure::NotUnderstood);
    let decode = b.rpc::<_, (u64, u64)>(&a.name(), "halve", &4_u64, DEADLINE).await.unwrap_err();
    assert!(matches!(decode, RequestError::Decode(_)));
    assert!(matches!(call("white space").await, RequestError::Name(_)));

    // None of the failures affects later calls.
    assert_eq!(b.rpc::<_, u64>(a.id(), "halve", &4_u64, DEADLINE).await.unwrap(), 2);
}

#[tokio::test]
async fn a_result_that_contains_an_error_value_is_not_a_failure() {
    let (a, b) = pair().await;
    a.register_function("odd", |()| async { Ok::<_, ()>(Err::<u8, String>("timeout".into())) })
        .unwrap();
    let answer = b.rpc::<_, Result<u8, String>>(a.id(), "odd", &(), DEADLINE).await.unwrap();
    assert_eq!(answer, Err("timeout".into()));
}

#[tokio::test]
async fn oversized_requests_and_replies_fail_with_the_reason() {
    let mut small = crate::support::config();
    small.connections.max_frame = 64 << 10;
    let (a, b) = pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1").config(small)).await;
    a.register_function("zeros", |count: usize| async move { Ok::<_, ()>(vec![0_u8; count]) })
        .unwrap();
    a.register_function("refuse", |count: usize| async move { Err::<(), _>(vec![0_u8; count]) })
        .unwrap();

    let long = 100_000_usize;
    let answer = b.rpc::<_, Vec<u8>>(a.id(), "zeros", &long, DEADLINE).await.unwrap_err();
    assert_eq!(failure(answer), Failure::AnswerTooLarge);
    let error = b.rpc::<_, ()>(a.id(), "refuse", &long, DEADLINE).await.unwrap_err();
    assert!(matches!(failure(error), Failure::Exited(_)));

    b.register_function("length", |bytes: Vec<u8>| async move { Ok::<_, ()>(bytes.len()) })
        .unwrap();
    let ask = a.rpc::<_, usize>(b.id(), "length", &vec![0_u8; long], DEADLINE).await.unwrap_err();
    let unsent =
        RequestError::Call(CallError::NotSent(CommandError::PayloadTooLarge { bytes: 0, most: 0 }));
    assert_eq!(std::mem::discriminant(&ask), std::mem::discriminant(&unsent));
    assert!(ask.to_string().contains("65536"), "{ask}");
}

#[tokio::test]
async fn a_slow_call_does_not_delay_others() {
    let (a, b) = pair().await;
    let gate = register_gated(&a, "slow");
    a.register_function("halve", halve).unwrap();
    let slow = b.rpc_async::<_, ()>(a.id(), "slow", &(), DEADLINE).await.unwrap();

    let mut fast = tokio::task::JoinSet::new();
    for number in 0..100_u64 {
        let b = b.clone();
        let to = a.id();
        fast.spawn(async move { b.rpc::<_, u64>(to, "halve", &(2 * number + 2), DEADLINE).await });
    }
    let mut answers: Vec<u64> =
        soon(fast.join_all()).await.into_iter().map(Result::unwrap).collect();
    answers.sort_unstable();
    assert_eq!(answers, (1..=100).collect::<Vec<_>>());

    gate.add_permits(1);
    soon(slow.answer()).await.unwrap();
}

#[tokio::test]
async fn the_number_of_running_functions_is_limited() {
    let bounded = DriverConfig { running_functions: 2, ..driver() };
    let (a, b) = pair_of(settings("a@127.0.0.1").driver(bounded), settings("b@127.0.0.1")).await;
    let gate = register_gated(&a, "wait");
    let mut running = Vec::new();
    for _ in 0..2 {
        running.push(b.rpc_async::<_, ()>(a.id(), "wait", &(), DEADLINE).await.unwrap());
    }

    let refused = b.rpc::<_, ()>(a.id(), "wait", &(), DEADLINE).await.unwrap_err();
    assert_eq!(failure(refused), Failure::Overloaded);

    // One permit is enough, because each function returns it at once.
    gate.add_permits(1);
    for handle in running {
        soon(handle.answer()).await.unwrap();
    }
    b.rpc::<_, ()>(a.id(), "wait", &(), DEADLINE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_multicall_returns_its_results_in_the_order_of_the_nodes() {
    let (a, b) = simulated_pair().await;
    a.register_function("who", |()| async { Ok::<_, ()>("a".to_owned()) }).unwrap();
    b.register_function("who", |()| async { std::future::pending::<Result<String, ()>>().await })
        .unwrap();
    let stranger = crate::support::name("c@h").id();
    let nodes = [b.id(), a.id(), stranger, a.id()];
    let timeout = Duration::from_millis(100);

    let outcomes = a.rpc_multicall::<_, String>(nodes, "who", &(), timeout).await;
    let order: Vec<_> = outcomes.iter().map(|(node, _)| *node).collect();
    assert_eq!(order, nodes);
    let [(_, first), (_, second), (_, third), (_, fourth)] = &outcomes[..] else { panic!() };
    assert!(first.as_ref().unwrap_err().is_timeout());
    assert_eq!((second.as_deref(), fourth.as_deref()), (Ok("a"), Ok("a")));
    let unknown = CommandError::UnknownNode(stranger);
    assert_eq!(third, &Err(CallError::NotSent(unknown).into()));

    let bad = a.rpc_multicall::<_, String>(nodes, "white space", &(), timeout).await;
    assert!(bad.iter().all(|(_, outcome)| matches!(outcome, Err(RequestError::Name(_)))));
}

#[tokio::test]
async fn a_cast_runs_the_function_and_ignores_its_result() {
    let (a, b) = pair().await;
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    a.register_function("count", move |()| {
        counted.fetch_add(1, Ordering::Relaxed);
        async { Err::<(), _>("nobody hears this".to_owned()) }
    })
    .unwrap();

    for _ in 0..20 {
        b.rpc_cast(a.id(), "count", &(), CallOptions::default()).await.unwrap();
    }

    eventually(|| count.load(Ordering::Relaxed) == 20).await;
    soon(async { while b.calls_under_way().await.unwrap() != (0, 0) {} }).await;
    assert_eq!(count.load(Ordering::Relaxed), 20, "each once");
}

#[tokio::test(start_paused = true)]
async fn zero_and_maximum_timeouts_are_allowed() {
    let (a, b) = simulated_pair().await;
    a.register_function("halve", halve).unwrap();
    let none = b.rpc::<_, u64>(a.id(), "halve", &2_u64, Duration::ZERO).await;
    assert!(none.unwrap_err().is_timeout());
    assert_eq!(b.rpc::<_, u64>(a.id(), "halve", &2_u64, Duration::MAX).await.unwrap(), 1);
}

#[tokio::test]
async fn functions_can_be_removed_and_have_their_own_set_of_names() {
    let (a, b) = pair().await;
    a.register_function("halve", halve).unwrap();

    let taken = a.register_function("halve", halve).unwrap_err();
    assert_eq!(taken, NodeError::Registered("halve".into()));
    let reserved = a.register_function("partisan.halve", halve).unwrap_err();
    assert_eq!(reserved, NodeError::ReservedName("partisan.halve".into()));
    assert!(matches!(a.register_function("", halve), Err(NodeError::BadName(_))));
    // Mailboxes use another set of names.
    drop(a.register("halve").unwrap());

    assert!(a.unregister_function("halve") && !a.unregister_function("halve"));
    let gone = b.rpc::<_, u64>(a.id(), "halve", &2_u64, DEADLINE).await.unwrap_err();
    assert_eq!(failure(gone), Failure::NoFunction);
}

#[tokio::test(start_paused = true)]
async fn shutdown_cancels_functions_that_outlast_the_grace_period() {
    let hasty = DriverConfig { process_grace: Duration::from_millis(50), ..driver() };
    let (a, b) =
        simulated_pair_of(settings("a@127.0.0.1").driver(hasty), settings("b@127.0.0.1")).await;
    let running = Arc::new(Semaphore::new(0));
    let begun = Arc::clone(&running);
    a.register_function("forever", move |()| {
        begun.add_permits(1);
        async { std::future::pending::<Result<(), ()>>().await }
    })
    .unwrap();
    let options = CallOptions::default().no_timeout();
    let handle = b.rpc_async::<_, ()>(a.id(), "forever", &(), options).await.unwrap();
    soon(running.acquire()).await.unwrap().forget();

    soon(a.shutdown()).await;
    assert_eq!(soon(handle.answer()).await.unwrap_err(), CallError::NoConnection.into());
    assert_eq!(Arc::strong_count(&running), 1, "nothing of it is left");
}

/// Sends `word` to `to`, waits for a message, and exits with `word` as its reason.
async fn greeter(mut process: Process, (to, word): (ProcessId, String)) -> ExitReason {
    process.send(to, &word).await.unwrap();
    process.receive().await;
    ExitReason::other(word.as_bytes()).unwrap()
}

async fn greeting(process: &mut Process) -> String {
    let is_message = |input: &Input| matches!(input, Input::Message(_));
    match soon(process.receive_match(is_message)).await {
        Some(Input::Message(message)) => message.decode().unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_process_is_spawned_on_another_node_by_name() {
    let (a, b) = pair().await;
    a.register_spawnable("greeter", greeter).unwrap();
    let mut process = trapping(&b).await;
    let argument = (process.id(), "hello");
    let options = SpawnOptions::default().name(named("g")).mailbox(10, 1000);

    let spawned = b.spawn_on(a.id(), "greeter", &argument, options.clone()).await.unwrap();
    assert_eq!(greeting(&mut process).await, "hello");
    assert_eq!((spawned.node, a.whereis("g")), (a.id(), Some(spawned)));

    let taken = b.spawn_on(a.id(), "greeter", &argument, options).await.unwrap_err();
    let Failure::Exited(reason) = failure(taken) else { panic!() };
    assert!(reason.to_string().contains("already registered"), "{reason}");

    let plain = SpawnOptions::default;
    let nobody = b.spawn_on(a.id(), "nobody", &argument, plain()).await.unwrap_err();
    assert_eq!(failure(nobody), Failure::NoFunction);
    let bad = b.spawn_on(a.id(), "greeter", &(), plain()).await.unwrap_err();
    assert_eq!(failure(bad), Failure::NotUnderstood);

    assert!(a.unregister_spawnable("greeter"));
    assert!(a.is_alive(spawned).await.unwrap());
}

#[tokio::test]
async fn spawning_remotely_with_monitors_or_links_reports_every_exit_reason() {
    let (a, b) = pair().await;
    let at_once =
        |_: Process, word: String| async move { ExitReason::other(word.as_bytes()).unwrap() };
    a.register_spawnable("at_once", at_once).unwrap();
    let mut process = trapping(&b).await;
    let reason = ExitReason::other(b"at once").unwrap();

    for _ in 0..50 {
        let options = SpawnOptions::default();
        let spawned = process.spawn_monitor_on(a.id(), "at_once", "at once", options).await;
        let (spawned, number) = spawned.unwrap();
        match signal(&mut process).await {
            Signal::Down { number: of, target, reason: told, .. } => {
                assert_eq!((of, target, told), (number, spawned.into(), reason.clone()));
            }
            other => panic!("{other:?}"),
        }

        let options = SpawnOptions::default();
        let spawned = process.spawn_link_on(a.id(), "at_once", "at once", options).await.unwrap();
        match signal(&mut process).await {
            Signal::Exit { from, reason: told } => {
                assert_eq!((from, told), (spawned, reason.clone()))
            }
            other => panic!("{other:?}"),
        }
    }

    assert!(a.processes().is_empty());
    assert!(process.try_receive().is_none());
}

#[tokio::test]
async fn a_remotely_spawned_process_starts_with_its_options_or_exits_with_its_spawner() {
    let (a, b) = pair().await;
    a.register_spawnable("greeter", greeter).unwrap();
    let mut process = trapping(&b).await;

    let argument = (process.id(), "hello");
    let traps = SpawnOptions::default().trap_exit();
    for (options, traps_exits) in [(SpawnOptions::default(), false), (traps, true)] {
        let spawned = process.spawn_link_on(a.id(), "greeter", &argument, options).await.unwrap();
        assert_eq!(greeting(&mut process).await, "hello");
        soon(async {
            loop {
                let info = a.process_info(spawned).await.unwrap().unwrap();
                if (info.trap_exit, &info.monitors[..]) == (traps_exits, &[]) {
                    return assert_eq!(info.links, [process.id()]);
                }
            }
        })
        .await;
    }

    // The spawner is killed before it permits the new process to start.
    let before = a.processes();
    for _ in 0..20 {
        let there = a.id();
        let spawner = b
            .spawn(move |process: Process| async move {
                let options = SpawnOptions::default();
                let argument = (process.id(), "never");
                let _ = process.spawn_link_on(there, "greeter", &argument, options).await;
            })
            .await
            .unwrap();
        b.exit(spawner, ExitReason::Kill).await.unwrap();
    }

    soon(async {
        while a.processes().len() > before.len() || a.processes() != before {
            a.is_alive(process.id()).await.unwrap_or(false);
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_stopping_node_spawns_nothing_for_others() {
    let (a, b) = pair().await;
    a.register_spawnable("greeter", greeter).unwrap();
    let (entered, mut stopping) = tokio::sync::mpsc::unbounded_channel::<()>();
    let gate = Arc::new(Semaphore::new(0));
    let opened = Arc::clone(&gate);
    // This process delays the shutdown until the gate opens.
    a.spawn_with(SpawnOptions::default().trap_exit(), move |mut process: Process| async move {
        process.receive().await;
        entered.send(()).unwrap();
        opened.acquire().await.unwrap().forget();
    })
    .await
    .unwrap();
    let stops = tokio::spawn({
        let a = a.clone();
        async move { a.shutdown().await }
    });
    soon(stopping.recv()).await.unwrap();

    let process = trapping(&b).await;
    let argument = (process.id(), "hello");
    let refused = b.spawn_on(a.id(), "greeter", &argument, SpawnOptions::default()).await;
    assert!(matches!(failure(refused.unwrap_err()), Failure::Exited(_)));
    let refused = a.spawn(|_| async {}).await.unwrap_err();
    assert_eq!(refused, NodeError::Command(CommandError::Stopping));

    gate.add_permits(1);
    soon(stops).await.unwrap();
}

#[tokio::test]
async fn functions_are_dropped_when_their_node_stops() {
    let node = start("a@127.0.0.1").await;
    let held = Arc::new(());
    // The function holds a handle of its own node, which is a reference cycle.
    let other = node.clone();
    let token = Arc::clone(&held);
    node.register_function("members", move |()| {
        let other = other.clone();
        let _token = Arc::clone(&token);
        async move { Ok::<_, ()>(other.members().len()) }
    })
    .unwrap();
    assert_eq!(node.rpc::<_, usize>(node.id(), "members", &(), DEADLINE).await.unwrap(), 1);

    soon(node.shutdown()).await;
    eventually(|| Arc::strong_count(&held) == 1).await;
}

#[tokio::test]
async fn arguments_and_results_with_extra_bytes_are_errors() {
    let node = start("a@127.0.0.1").await;
    node.register_function("double", |number: u32| async move { Ok::<_, ()>(number * 2) }).unwrap();
    node.register_function("pair", |(): ()| async move { Ok::<_, ()>((1_u32, "text")) }).unwrap();

    let asked = node.rpc::<_, u32>(node.id(), "double", "hello there", DEADLINE).await;
    assert!(asked.is_err(), "{asked:?}");
    let answered = node.rpc::<_, u32>(node.id(), "pair", &(), DEADLINE).await;
    assert!(matches!(answered, Err(RequestError::Decode(_))), "{answered:?}");
    node.shutdown().await;
}
