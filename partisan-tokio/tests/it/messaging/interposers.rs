//! Interposers run inside the node. Their panics do not affect it, and their state is dropped when
//! it stops.

use std::sync::Arc;

use crate::support::{DEADLINE, pair, soon, start};
use partisan_proto::messaging::interposition::{Passing, Verdict};
use partisan_tokio::{Node, NodeError, SendOptions};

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
    // Adds an interposer, and returns a weak reference to its state.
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
