//! Requests to functions with one ordering key begin in order, on several threads.

use std::sync::{Arc, Mutex};

use partisan_tokio::CallOptions;
use tokio::sync::Notify;

use crate::support::{pair, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_read_sees_the_write_that_was_cast_before_it() {
    let (server, client) = pair().await;
    let value = Arc::new(Mutex::new(0_u32));
    let written = Arc::clone(&value);
    let write = move |number: u32| {
        let value = Arc::clone(&written);
        async move {
            *value.lock().unwrap() = number;
            Ok::<_, ()>(())
        }
    };
    let read = move |()| std::future::ready(Ok::<_, ()>(*value.lock().unwrap()));
    server.register_function("write", write).unwrap();
    server.register_function("read", read).unwrap();

    let keyed = || CallOptions::default().key(7);
    for node in [&client, &server] {
        for number in 1..=500_u32 {
            node.rpc_cast(server.id(), "write", &number, keyed()).await.unwrap();
            let read: u32 = node.rpc(server.id(), "read", &(), keyed()).await.unwrap();
            assert_eq!(read, number);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_function_that_awaits_does_not_hold_up_the_next_one() {
    let (server, client) = pair().await;
    let never = Arc::new(Notify::new());
    let wait = move |()| {
        let never = Arc::clone(&never);
        async move {
            never.notified().await;
            Ok::<_, ()>(())
        }
    };
    server.register_function("wait", wait).unwrap();
    server.register_function("answer", |()| async { Ok::<_, ()>(42_u32) }).unwrap();

    let keyed = || CallOptions::default().key(7);
    client.rpc_cast(server.id(), "wait", &(), keyed()).await.unwrap();
    let answer: u32 = soon(client.rpc(server.id(), "answer", &(), keyed())).await.unwrap();
    assert_eq!(answer, 42);
}
