//! Messages, calls and signals from one process to another take effect in FIFO order.

use super::*;

/// Alternates calls and messages, from a process and from a `Node` handle, locally and remotely.
#[tokio::test]
async fn messages_and_calls_stay_in_order() {
    let (a, b) = pair().await;
    for node in [&a, &b] {
        let mut receiver = me(&a).await;
        let id = receiver.id();
        let sender = me(node).await;

        let mut requests = Vec::new();
        for number in 0..200_u32 {
            let by_process = sender.send_request::<_, ()>(id, &number, CallOptions::from(DEADLINE));
            requests.push(by_process.await.unwrap());
            sender.send(id, &number).await.unwrap();
        }
        for number in 200..400_u32 {
            let by_handle = node.send_request::<_, ()>(id, &number, CallOptions::from(DEADLINE));
            requests.push(by_handle.await.unwrap());
            node.cast(id, &number).await;
        }

        for number in 0..400_u32 {
            match soon(receiver.receive()).await {
                Some(Input::Request(request)) => assert_eq!(request.decode(), Ok(number)),
                other => panic!("{other:?} came before request {number}"),
            }
            match soon(receiver.receive()).await {
                Some(Input::Message(message)) => assert_eq!(message.decode(), Ok(number)),
                other => panic!("{other:?} came before message {number}"),
            }
        }
    }
}

#[tokio::test]
async fn monitors_are_installed_before_a_later_message_makes_their_target_exit() {
    let (a, b) = pair().await;
    for node in [&a, &b] {
        let mut watcher = me(&a).await;
        for _ in 0..100 {
            let process = node.spawn(exit_on_message).await.unwrap();
            watcher.monitor(process).await;
            watcher.send(process, "told to").await.unwrap();
            assert_eq!(down(&mut watcher).await.1, exit_reason("told to"));

            // The same holds across two clones of a `Node` handle.
            let process = node.spawn(exit_on_message).await.unwrap();
            let watching = a.clone();
            let sending = a.clone();
            let mut monitor = watching.monitor(process).await.unwrap();
            sending.cast(process, "told to").await;
            assert_eq!(soon(monitor.down()).await.reason, exit_reason("told to"));
        }
    }
}

/// Sends an exit signal to the caller of each request, and then replies.
#[derive(Debug)]
struct Deadly;

impl Actor for Deadly {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: processes::Input) {
        if let processes::Input::Request { reply_to, .. } = input {
            cx.exit(reply_to.caller(), exit_reason("first"));
            cx.reply(reply_to, Ok(Bytes::new()));
        }
    }
}

/// Like [`Deadly`], but as an async process.
async fn deadly(mut process: Process) {
    while let Some(input) = process.receive().await {
        if let Input::Request(request) = input {
            process.exit(request.reply_to.caller(), exit_reason("first")).await;
            request.reply_bytes(Bytes::new()).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reply_does_not_overtake_an_earlier_exit_signal() {
    let (a, b) = pair().await;
    let mut caller = trapping(&a).await;
    for node in [&a, &b] {
        let actor = node.spawn_actor(Deadly).await.unwrap();
        let process = node.spawn(deadly).await.unwrap();
        for server in [actor, process].repeat(50) {
            caller.call_bytes(server, Bytes::new(), DEADLINE).await.unwrap();
            match caller.try_receive() {
                Some(Input::Signal(Signal::Exit { from, .. })) => assert_eq!(from, server),
                other => panic!("{other:?} after the answer of {server}"),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn monitors_of_a_node_handle_fire_after_the_replies_that_wait_for_the_lane() {
    const CALLS: usize = 8;
    let (a, b) = simulated_pair().await;
    let mut worker = me(&b).await;
    let mut monitor = a.monitor(worker.id()).await.unwrap();
    let mut calls = Vec::new();
    for _ in 0..CALLS {
        calls.push(a.send_request::<_, String>(worker.id(), &(), DEADLINE).await.unwrap());
    }

    for _ in 0..CALLS {
        let Some(Input::Request(request)) = worker.receive().await else { panic!("no request") };
        request.reply(&"x".repeat(1 << 20)).await.unwrap();
    }
    drop(worker);

    monitor.down().await;
    assert!(calls.iter_mut().all(|call| matches!(call.check(), Some(Ok(_)))));
}
