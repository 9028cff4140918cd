//! Messages between two real nodes.

mod acknowledged;
mod encodings;
mod interposers;

use crate::support::{DEADLINE, driver, joined, pair, pair_of, pair_with, settings, soon, start};
use bytes::Bytes;
use futures_util::FutureExt;
use partisan_tokio::membership::CommandError;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::{Message, Node, NodeError, SendError, SendOptions};

fn options() -> SendOptions {
    SendOptions::default()
}

async fn next(mailbox: &mut partisan_tokio::Mailbox) -> Message {
    soon(mailbox.recv()).await.expect("the node has stopped")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_size_arrives_unchanged_on_a_threaded_runtime() {
    let (a, b) = pair().await;
    let mut inbox = b.inbox().unwrap();
    for size in [0, 1, 100, 16 << 10, (16 << 10) + 1, 100_000, 5 << 20] {
        let payload: Bytes = (0..size).map(|i| (i % 251) as u8).collect();
        a.send_bytes(b.id(), payload.clone(), &options()).await.unwrap();
        assert!(next(&mut inbox).await.payload == payload, "{size} bytes");
    }
}

#[tokio::test]
async fn named_destinations_and_the_node_itself_are_reached() {
    let (a, b) = pair().await;
    let mut store = b.register("store").unwrap();
    let to_store = options().destination("store").unwrap();

    a.send(b.id(), "remote", &to_store).await.unwrap();
    assert_eq!(next(&mut store).await.decode::<String>().unwrap(), "remote");
    b.send(b.id(), "local", &to_store).await.unwrap();
    assert_eq!(next(&mut store).await.from, b.id());

    let nobody = options().destination("nobody").unwrap();
    a.send(b.id(), "lost", &nobody).await.unwrap();
    // Once this later message arrives, the lost one has been handled.
    a.send(b.id(), "after", &to_store).await.unwrap();
    assert_eq!(next(&mut store).await.decode::<String>().unwrap(), "after");
    assert_eq!(b.counters().undeliverable, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_with_the_same_ordering_key_stay_in_order_on_four_lanes() {
    let (a, b) = pair().await;
    let bulk = a.channel("bulk").unwrap();
    let mut inbox = b.inbox().unwrap();

    let sending = tokio::spawn({
        let a = a.clone();
        let to = b.id();
        async move {
            for number in 0..5_000_u64 {
                for key in 0..8 {
                    let options = options().channel(bulk).key(key);
                    a.send(to, &(key, number), &options).await.unwrap();
                }
            }
        }
    });

    let mut expected = [0_u64; 8];
    // 5,000 messages for each of the 8 ordering keys.
    for _ in 0..40_000 {
        let (key, number): (u64, u64) = next(&mut inbox).await.decode().unwrap();
        assert_eq!(number, expected[key as usize], "key {key}");
        expected[key as usize] += 1;
    }
    sending.await.unwrap();
}

#[tokio::test]
async fn a_stalled_receiver_makes_try_send_fail_and_send_block() {
    let tight = DriverConfig { lane_queue_bytes: 64 << 10, mailbox_messages: 16, ..driver() };
    let (a, b) = pair_with(tight).await;
    let mut inbox = b.inbox().unwrap();
    let payload = Bytes::from(vec![1; 8 << 10]);

    let mut sent = 0_u32;
    // These settings do not limit the socket buffers, but those fill up eventually.
    soon(async {
        let mut refusals = 0;
        while refusals < 1_000 {
            match a.try_send_bytes(b.id(), &payload, &options()) {
                Ok(()) => (sent, refusals) = (sent + 1, 0),
                Err(error) => {
                    assert_eq!(error, SendError::Command(CommandError::QueueFull(b.id())));
                    refusals += 1;
                }
            }
            tokio::task::yield_now().await;
        }
    })
    .await;

    // Another receiver is not affected.
    let mut other = b.register("other").unwrap();
    let to_other = options().destination("other").unwrap();
    a.send_bytes(b.id(), Bytes::from_static(b"other"), &to_other).await.unwrap();
    assert_eq!(next(&mut other).await.payload, "other");

    // Nothing else runs between the last refusal and the first poll.
    while a.try_send_bytes(b.id(), &payload, &options()).is_ok() {
        sent += 1;
    }
    let mut waiting = Box::pin({
        let a = a.clone();
        let to = b.id();
        let payload = payload.clone();
        async move { a.send_bytes(to, payload, &options()).await }
    });
    assert!(waiting.as_mut().now_or_never().is_none(), "the sender waits");
    let waiting = tokio::spawn(waiting);
    for _ in 0..sent + 1 {
        next(&mut inbox).await;
    }
    soon(waiting).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_shutdown_delivers_everything_that_was_queued_even_to_a_slow_receiver() {
    let tight = DriverConfig { mailbox_messages: 4, ..driver() };
    let (a, b) = pair_of(settings("a@127.0.0.1"), settings("b@127.0.0.1").driver(tight)).await;
    let bulk = a.channel("bulk").unwrap();
    let mut inbox = b.inbox().unwrap();
    for number in 0..2_000_u32 {
        let payload = Bytes::from(vec![number as u8; 100]);
        a.try_send_bytes(b.id(), &payload, &options().channel(bulk)).unwrap();
        a.try_send_bytes(b.id(), &payload, &options()).unwrap();
    }

    let stopping = tokio::spawn(async move { a.shutdown().await });
    for _ in 0..4_000 {
        // Read slowly, so that a premature goodbye would arrive long before the last message.
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        next(&mut inbox).await;
    }
    soon(stopping).await.unwrap();
}

#[tokio::test]
async fn each_reason_why_a_message_cannot_be_sent_has_its_own_error() {
    let (a, b) = pair().await;
    let stranger = &crate::support::name("x@h");
    let error = a.send(stranger, "x", &options()).await.unwrap_err();
    assert_eq!(error, CommandError::UnknownNode(stranger.id()).into());

    let channel = partisan_tokio::messaging::ChannelId(9);
    for to in [a.id(), b.id()] {
        let error = a.try_send(to, "x", &options().channel(channel)).unwrap_err();
        assert_eq!(error, CommandError::UnknownChannel(9).into());
    }

    let long = Bytes::from(vec![0; 17 << 20]);
    let error = a.try_send_bytes(b.id(), &long, &options()).unwrap_err();
    assert!(matches!(error, SendError::Command(CommandError::PayloadTooLarge { .. })));

    soon(a.shutdown()).await;
    let error = a.try_send(b.id(), "x", &options()).unwrap_err();
    assert_eq!(error, SendError::Stopped);
    assert_eq!(a.leave().await.unwrap_err(), NodeError::Stopped);
    assert_eq!(a.register("late").unwrap_err(), NodeError::Stopped);
}

#[tokio::test]
async fn a_waiting_sender_fails_when_the_session_ends() {
    let tight = DriverConfig { lane_queue_bytes: 1 << 10, mailbox_messages: 1, ..driver() };
    let (a, b) = pair_with(tight).await;
    let mut waiting = Box::pin({
        let a = a.clone();
        let to = b.id();
        async move {
            let payload = Bytes::from(vec![0; 64 << 10]);
            loop {
                if let Err(error) = a.send_bytes(to, payload.clone(), &options()).await {
                    return error;
                }
            }
        }
    });
    assert!(waiting.as_mut().now_or_never().is_none(), "the sender waits");
    let waiting = tokio::spawn(waiting);

    soon(b.abort()).await;
    let error = soon(waiting).await.unwrap();
    assert_eq!(error, CommandError::Disconnected(b.id()).into());
}

#[tokio::test]
async fn two_nodes_in_one_process_share_nothing() {
    let (a, b): (Node, Node) = (start("same@127.0.0.1").await, start("same@127.0.0.1").await);
    let mut inbox = a.inbox().unwrap();
    let mut other = b.inbox().unwrap();

    a.send(a.id(), "a", &options()).await.unwrap();
    assert_eq!(next(&mut inbox).await.decode::<String>().unwrap(), "a");
    assert!(other.try_recv().is_none());
}

#[tokio::test]
async fn other_traffic_is_not_starved_on_a_lane_that_calls_saturate() {
    let tight = DriverConfig { lane_queue_bytes: 16 << 10, ..driver() };
    let cluster = joined(2, tight).await;
    let (a, b) = (cluster.node(0), cluster.node(1));
    let server = b.spawn(|mut process| async move {
        while let Some(input) = process.receive().await {
            if let partisan_tokio::process::Input::Request(request) = input {
                _ = request.reply(&()).await;
            }
        }
    });
    let server = server.await.unwrap();

    let long = Bytes::from(vec![0; 60_000]);
    let callers = futures_util::future::join_all(
        (0..100).map(async |_| while a.call_bytes(server, long.clone(), DEADLINE).await.is_ok() {}),
    );
    let others = async {
        let mut named = b.register("named").unwrap();
        let mut heard = b.broadcasts("default", partisan_tokio::messaging::Overflow::Wait).unwrap();
        for _ in 0..3 {
            a.send(b.id(), &(), &options().destination("named").unwrap()).await.unwrap();
            a.broadcast("default", &()).await.unwrap();
            a.send_reliable(partisan_tokio::messaging::SendReliable::new(b.id(), vec![0]))
                .await
                .unwrap();
            assert!(named.recv().await.is_some() && heard.recv().await.is_some());
        }
    };

    tokio::select! {
        biased;
        _ = callers => panic!("the calls failed"),
        () = soon(others) => {}
    }
}
