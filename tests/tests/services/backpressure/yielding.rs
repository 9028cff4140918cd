//! Cooperative scheduling: a loop over any async API function yields to other tasks.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use partisan_tokio::messaging::{Overflow, SendReliable, StreamError, StreamReader, StreamWriter};
use partisan_tokio::process::{Input, SpawnOptions};
use partisan_tokio::{ExitReason, Node, NodeId, ProcessName, SendOptions};
use tokio::io::AsyncWriteExt;

use super::{pair, run};
use crate::support::{MINUTE, Outcome};

/// Whether a loop over `operation` yields within 5,000 iterations.
async fn yields(mut operation: impl AsyncFnMut()) -> bool {
    tokio::task::yield_now().await;
    let mut rounds = pin!(async {
        for _ in 0..5_000 {
            operation().await;
        }
    });
    poll_fn(|cx| Poll::Ready(rounds.as_mut().poll(cx).is_pending())).await
}

/// Returns the source text of each operation whose loop never yields.
macro_rules! spinning {
    ($($operation:expr),* $(,)?) => {{
        let mut found = Vec::new();
        $(if !yields(async || _ = $operation.await).await {
            found.push(stringify!($operation));
        })*
        found
    }};
}

/// Drives both ends of a stream until it is open.
async fn open_local_stream(
    opening: impl Future<Output = Result<StreamWriter, StreamError>>,
    accepting: impl Future<Output = Option<StreamReader>>,
) -> Outcome<(StreamWriter, StreamReader)> {
    let (writer, reader) = tokio::join!(biased; opening, accepting);
    Ok((writer?, reader.ok_or("stopped")?))
}

/// Tries operations that complete immediately, before and after the node has stopped.
async fn try_all(node: &Node) -> Outcome<Vec<&'static str>> {
    let options = SendOptions::default();
    let nobody = NodeId::from_u64(7);
    let ended = node.attach(SpawnOptions::default()).await?.id();
    let mut process = node.attach(SpawnOptions::default()).await?;
    let _asked = node.send_request_bytes(process.id(), Bytes::new(), MINUTE).await?;
    let Some(Input::Request(request)) = process.receive().await else { panic!("no request") };

    let topic = node.topic::<u8>("topic").await?;
    let group = node.group("group").await?;
    let mut subscriber = node.topic::<u8>("other").await?.subscribe().await?;
    let mut inbox = node.inbox()?;
    let mut heard = node.broadcasts("default", Overflow::DropOldest)?;
    let mut events = node.events();
    let mut nodes = node.monitor_nodes(Default::default()).await?;

    let name = ProcessName::new("streams")?;
    let mut monitor = node.monitor(ended).await?;
    let mut listener = node.listen_for_streams(name.clone()).await?;
    let opening = node.open_stream((node.id(), name), &(), MINUTE);
    let (mut writer, mut reader) = open_local_stream(opening, listener.accept()).await?;

    // The second pass runs on a stopped node.
    let mut found = Vec::new();
    let long = "x".repeat(300);
    for _ in 0..2 {
        found.extend(spinning![
            node.send_to(ended, &(), &options),
            node.clone().send_to(ended, &(), &options),
            node.send(nobody, &(), &options),
            node.send(nobody, &(), &options.clone().relay()),
            node.cast(ended, &()),
            node.broadcast("unknown", &()),
            node.broadcast("default", &()),
            node.send_reliable(SendReliable::new(node.id(), vec![0])),
            node.call::<_, ()>(ended, &(), MINUTE),
            node.send_request_bytes(ended, Bytes::new(), MINUTE),
            node.rpc::<_, ()>(nobody, "function", &(), MINUTE),
            node.rpc::<_, ()>(nobody, &long, &(), MINUTE),
            node.rpc_cast(nobody, "function", &(), MINUTE),
            node.reply(request.reply_to, Ok(Bytes::new())),
            node.exit(ended, ExitReason::Killed),
            node.monitor(ended),
            node.attach(SpawnOptions::default()),
            node.peer(nobody),
            node.wait_until(MINUTE, |_| true),
            node.stopped(),
            node.overview(),
            node.topic::<u8>("topic"),
            node.group("group"),
            process.send(ended, &()),
            process.unlink(ended),
            process.trap_exit(true),
            process.receive(),
            topic.publish(&0),
            group.send(&()),
            group.count(),
            group.pick(),
            subscriber.recv(),
            inbox.recv(),
            heard.recv(),
            events.next(),
            nodes.next(),
            monitor.down(),
            listener.accept(),
            writer.write_all(&[0; 100]),
            writer.flush(),
            reader.next(),
        ]);
        node.shutdown().await;
    }
    Ok(found)
}

#[test]
fn every_loop_over_the_api_yields_to_other_tasks() {
    run(async |simulation| {
        let (node, _) = pair(&simulation).await?;
        let found = try_all(&node).await?;
        assert!(found.is_empty(), "{found:#?}");
        Ok(())
    });
}
