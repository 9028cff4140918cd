//! What one process does to another takes effect in the order in which it was done.

use super::*;

/// Calls and messages in turn, from a process and from a handle, within a node and between two.
#[tokio::test]
async fn messages_and_calls_stay_in_order() {
    let (a, b) = pair().await;
    for node in [&a, &b] {
        let mut receiver = me(&a).await;
        let id = receiver.id();
        let sender = me(node).await;
        let mut requests = Vec::new();
        for number in 0..200_u32 {
            let by_process = sender.send_request::<_, ()>(id, &number, CallOptions::default());
            requests.push(by_process.await.unwrap());
            sender.send(id, &number).await.unwrap();
        }
        for number in 200..400_u32 {
            let by_handle = node.send_request::<_, ()>(id, &number, CallOptions::default());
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
async fn a_monitor_learns_the_reason_of_an_end_that_a_later_message_causes() {
    let (a, b) = pair().await;
    for node in [&a, &b] {
        let mut watcher = me(&a).await;
        for _ in 0..100 {
            let process = node.spawn(ends_as_told).await.unwrap();
            watcher.monitor(process).await;
            watcher.send(process, "told to").await.unwrap();
            assert_eq!(down(&mut watcher).await.1, why("told to"));
            // The same by two handles.
            let process = node.spawn(ends_as_told).await.unwrap();
            let watching = a.clone();
            let sending = a.clone();
            let mut monitor = watching.monitor(process).await.unwrap();
            sending.cast(process, "told to").await;
            assert_eq!(soon(monitor.down()).await.reason, why("told to"));
        }
    }
}

/// Ends the caller of each request, and then answers the request.
#[derive(Debug)]
struct Deadly;

impl Actor for Deadly {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: processes::Input) {
        if let processes::Input::Request { reply_to, .. } = input {
            cx.exit(reply_to.caller(), why("first"));
            cx.reply(reply_to, Ok(Bytes::new()));
        }
    }
}

/// As [`Deadly`], as a process.
async fn deadly(mut process: Process) {
    while let Some(input) = process.receive().await {
        if let Input::Request(request) = input {
            process.exit(request.reply_to.caller(), why("first")).await;
            request.reply_bytes(Bytes::new()).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_does_not_overtake_an_earlier_exit_signal() {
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
