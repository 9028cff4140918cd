//! Application code that runs inside the node, such as interposers and RPC functions. Its errors do
//! not affect the node, and its state is dropped when the node stops.

use std::sync::Arc;

use crate::support::{DEADLINE, pair, settings, soon, start};
use partisan_proto::messaging::interposition::{Passing, Verdict};
use partisan_tokio::{Node, NodeError, ProcessName, RequestError, SendOptions, SpawnOptions};

#[tokio::test]
async fn messages_are_still_delivered_when_an_interposer_panics() {
    let (a, b) = pair().await;
    for node in [&a, &b] {
        node.interpose("panics", |_: &Passing<'_>| -> Verdict { panic!("on purpose") });
    }
    let mut inbox = b.inbox().unwrap();
    a.send(&b.name(), "hello", &SendOptions::default()).await.unwrap();
    assert_eq!(soon(inbox.recv()).await.unwrap().decode::<String>().unwrap(), "hello");
    b.register_function("double", |number: u32| async move { Ok::<_, ()>(number * 2) }).unwrap();
    assert_eq!(a.rpc::<_, u32>(b.id(), "double", &21_u32, DEADLINE).await.unwrap(), 42);
    assert!(a.counters().uninterposed > 0 && b.counters().uninterposed > 0);
    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test]
async fn interposers_are_dropped_when_their_node_stops() {
    let node = start("a@127.0.0.1").await;
    let interpose = |node: &Node| {
        let held = Arc::new(());
        let weak = Arc::downgrade(&held);
        node.interpose("holds", move |_: &Passing<'_>| {
            let _ = &held;
            Verdict::Pass
        });
        weak
    };
    let weak = interpose(&node);
    assert!(weak.upgrade().is_some());
    node.shutdown().await;
    assert!(weak.upgrade().is_none());
    assert!(interpose(&node).upgrade().is_none(), "a later interposer is not kept either");
    let late = node.register_function("late", |(): ()| async move { Ok::<_, ()>(()) });
    assert!(matches!(late, Err(NodeError::Stopped)), "{late:?}");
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

/// A process that is being spawned while its node stops gets an exit signal, as the others do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_starts_while_its_node_stops_gets_an_exit_signal() {
    for round in 0..20 {
        let mut settings = settings(&format!("a{round}@127.0.0.1"));
        // A process that misses its signal delays the shutdown beyond the deadline.
        settings.driver.process_grace = 2 * DEADLINE;
        let node = Node::start(settings).await.unwrap();
        let spawner = tokio::spawn({
            let node = node.clone();
            async move {
                let mut number = 0;
                loop {
                    number += 1;
                    let name = ProcessName::new(&format!("p{number}")).unwrap();
                    let options = SpawnOptions::default().name(name).trap_exit();
                    let task = |mut process: partisan_tokio::Process| async move {
                        // The process exits on its first input, which is the exit signal.
                        process.receive().await;
                        partisan_tokio::ExitReason::Normal
                    };
                    if node.spawn_with(options, task).await.is_err() {
                        return;
                    }
                }
            }
        });
        tokio::time::timeout(DEADLINE, node.shutdown()).await.expect("all processes end at once");
        spawner.await.unwrap();
    }
}
