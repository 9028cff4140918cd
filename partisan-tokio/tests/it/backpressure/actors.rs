//! Actors under backpressure: receivers that do not read, calls on full lanes, and shutdown order.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use partisan_proto::interface::Lane;
use partisan_proto::internals::host::{OUTPUT_BYTES_MAX, OUTPUT_PAUSE};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{CallError, ChannelId};
use partisan_tokio::behaviour::supervisor::Strategy;
use partisan_tokio::behaviour::{ChildSpec, ServerProcess, Supervisor};
use partisan_tokio::process::{Process, Signal, SpawnOptions};
use partisan_tokio::{CallOptions, ExitReason, Node, ProcessId, ProcessName, SendOptions};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use crate::support::counter::Counter;
use crate::support::{eventually, pair, pair_of, settings, simulated_pair, soon, start};

const MOMENT: Duration = Duration::from_millis(5);

/// An actor that calls a closure for each input, and with `None` when it starts.
struct Script<F>(F);

impl<F> std::fmt::Debug for Script<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Script")
    }
}

impl<F: FnMut(&mut ActorContext<'_>, Option<Input>) + Send> Actor for Script<F> {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        (self.0)(cx, None);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        (self.0)(cx, Some(input));
    }
}

async fn spawn(
    node: &Node,
    script: impl FnMut(&mut ActorContext<'_>, Option<Input>) + Send + 'static,
) -> ProcessId {
    node.spawn_actor(Script(script)).await.unwrap()
}

/// A process with a mailbox capacity of one, which only the test reads.
async fn slow(node: &Node) -> Process {
    node.attach(SpawnOptions::default().mailbox(1, 1 << 20)).await.unwrap()
}

fn numbered(number: usize, bytes: usize) -> Bytes {
    let mut payload = number.to_le_bytes().to_vec();
    payload.resize(bytes, 0);
    payload.into()
}

async fn next_number(process: &mut Process) -> usize {
    let input = soon(process.receive()).await.unwrap();
    usize::from_le_bytes(*input.payload().unwrap().first_chunk().unwrap())
}

#[tokio::test(start_paused = true)]
async fn an_actor_under_backpressure_gets_timers_and_replies_but_no_new_messages() {
    const COUNT: usize = 3 * OUTPUT_PAUSE;
    let (a, b) = simulated_pair().await;
    for (host, bytes) in [(&a, 8), (&b, 8 << 10)] {
        let mut receiver = slow(host).await;
        let mut other = slow(host).await;
        let to = receiver.id();
        let other_id = other.id();
        let (log, mut logged) = mpsc::unbounded_channel();
        let sender = spawn(&a, move |cx, input| match input {
            None => {
                (0..COUNT).for_each(|number| cx.send(&to.into(), numbered(number, bytes)));
                cx.send(&other_id.into(), numbered(7, 8));
                cx.send(&cx.me().into(), "work".into());
                cx.call(to.into(), Bytes::new(), Some(MOMENT));
                cx.send_after(MOMENT, cx.me(), Bytes::new());
            }
            Some(input) => log.send(input).unwrap(),
        });
        sender.await;
        assert_eq!(next_number(&mut other).await, 7);
        let signals = [soon(logged.recv()).await.unwrap(), soon(logged.recv()).await.unwrap()];
        let timeout = Signal::Answer { number: 1, result: Err(CallError::Timeout) };
        assert!(signals.contains(&Input::Signal(timeout)), "{signals:?}");
        assert!(signals.iter().any(|one| one.is_about(2)), "{signals:?}");

        for number in 0..COUNT {
            assert_eq!(next_number(&mut receiver).await, number);
        }
        assert!(matches!(soon(logged.recv()).await, Some(Input::Message { .. })));
    }
}

#[tokio::test]
async fn messages_of_an_actor_to_itself_are_exempt_from_backpressure() {
    let node = start("a@127.0.0.1").await;
    let mut left = 5_000;
    let mut watcher = slow(&node).await;
    let done = watcher.id();

    let actor = spawn(&node, move |cx, input| {
        if input.is_none() {
            return (0..left).for_each(|_| cx.send(&cx.me().into(), Bytes::new()));
        }
        left -= 1;
        if left == 0 {
            cx.send(&done.into(), numbered(1, 8));
        }
    });
    actor.await;

    assert_eq!(next_number(&mut watcher).await, 1);
}

#[tokio::test]
async fn an_actor_with_unbounded_pending_output_is_killed_and_reported() {
    let node = start("a@127.0.0.1").await;
    let receiver = slow(&node).await;
    let long = numbered(0, OUTPUT_BYTES_MAX / 64);
    let to = receiver.id();
    // From its first input on, a timer makes the actor send forever to a process that never reads.
    let actor = spawn(&node, move |cx, input| {
        if input.is_some() {
            cx.send(&to.into(), long.clone());
            cx.send_after(Duration::ZERO, cx.me(), Bytes::new());
        }
    });
    let actor = actor.await;

    let mut watcher = slow(&node).await;
    watcher.monitor(actor).await;
    watcher.send(actor, &()).await.unwrap();

    let down = soon(watcher.receive()).await.unwrap();
    let partisan_tokio::process::Input::Signal(Signal::Down { reason, .. }) = down else {
        panic!()
    };
    assert_eq!((reason, node.counters().reported_errors), (ExitReason::SystemLimit, 1));
}

#[tokio::test]
async fn calls_of_an_actor_wait_for_a_full_lane_and_keep_their_order_with_messages() {
    const COUNT: usize = 300;
    let mut small = settings("a@127.0.0.1");
    small.driver.lane_queue_bytes = 64 << 10;
    let (a, b) = pair_of(small, settings("b@127.0.0.1")).await;
    let mut server = b.attach(SpawnOptions::default().mailbox(COUNT, usize::MAX)).await.unwrap();
    let to = server.id();

    let caller = spawn(&a, move |cx, input| {
        // Only when the actor starts: nine large calls, then a small message, repeatedly.
        for number in (0..COUNT).filter(|_| input.is_none()) {
            match number % 10 {
                9 => cx.send(&to.into(), numbered(number, 8)),
                _ => _ = cx.call(to.into(), numbered(number, 32 << 10), None),
            }
        }
    });
    caller.await;

    for number in 0..COUNT {
        assert_eq!(next_number(&mut server).await, number);
    }
}

#[tokio::test]
async fn new_streams_open_while_other_streams_saturate_their_lane() {
    let (a, b) = pair().await;
    let name = ProcessName::new("files").unwrap();
    let mut listener = b.listen_for_streams(name.clone()).await.unwrap();
    tokio::spawn(async move {
        while let Some(mut stream) = listener.accept().await {
            tokio::spawn(async move {
                while stream.next().await.unwrap().is_some() {}
                stream.confirm().unwrap();
            });
        }
    });

    let copy_files = |_| async {
        for _ in 0..4 {
            let opened = a.open_stream((b.id(), name.clone()), &(), Duration::from_secs(30));
            let mut stream = opened.await.unwrap();
            stream.write_all(&vec![7; 2 << 20]).await.unwrap();
            stream.finish().await.unwrap();
        }
    };
    soon(join_all((0..6).map(copy_files))).await;
}

#[tokio::test]
async fn a_deadline_does_not_refuse_a_message_on_a_monotonic_channel() {
    let text = "name = \"x\"\n[config.channels.state]\nmonotonic = true\n";
    let channels = partisan_tokio::Settings::from_toml(text).unwrap().config.channels;
    let [mut a, mut b] = ["a@127.0.0.1", "b@127.0.0.1"].map(settings);
    (a.config.channels, b.config.channels) = (channels.clone(), channels);
    let (a, b) = pair_of(a, b).await;

    let options = SendOptions::default().channel(a.channel("state").unwrap());
    for number in 0..200_u32 {
        a.send(b.id(), &number, &options.clone().deadline(Duration::ZERO)).await.unwrap();
    }
}

#[tokio::test]
async fn shutdown_lets_supervisors_terminate_their_children_in_reverse_order() {
    let node = start("a@127.0.0.1").await;
    let (ended, mut ends) = mpsc::unbounded_channel();
    let mut tree = Supervisor::new(Strategy::OneForOne);
    for id in ["a", "b", "c", "d", "e"] {
        let ended = ended.clone();
        let child = move || ServerProcess::new(Counter { id, count: 0, ended: ended.clone() });
        tree = tree.child(ChildSpec::new(id, child).trap_exit());
    }
    node.start_supervisor(tree).await.unwrap();

    node.shutdown().await;

    let order: Vec<_> = std::iter::from_fn(|| ends.try_recv().ok()).map(|(id, _)| id).collect();
    assert_eq!(order, ["e", "d", "c", "b", "a"]);
    assert_eq!(node.counters().reported_errors, 0);
}

#[tokio::test]
async fn a_stream_confirmation_is_flushed_before_shutdown() {
    let (a, b) = pair().await;
    let name = ProcessName::new("files").unwrap();
    let mut listener = b.listen_for_streams(name.clone()).await.unwrap();

    let write = async {
        let stream = a.open_stream((b.id(), name), &(), CallOptions::default()).await;
        stream.unwrap().finish().await
    };
    let read = async {
        let mut stream = listener.accept().await.unwrap();
        assert_eq!(stream.next().await, Ok(None));
        stream.confirm().unwrap();
        b.shutdown().await;
    };

    assert_eq!(soon(async { tokio::join!(write, read) }).await.0, Ok(()));
}

#[tokio::test]
async fn the_output_of_an_actor_is_flushed_before_shutdown() {
    const COUNT: usize = 2_000;
    let (a, b) = pair().await;
    let mut receiver = b.attach(SpawnOptions::default()).await.unwrap();
    let to = receiver.id();
    let sender = spawn(&a, move |cx, _| {
        (0..COUNT).for_each(|number| cx.send(&to.into(), numbered(number, 8 << 10)));
    });
    sender.await;

    let read = async {
        for number in 0..COUNT {
            assert_eq!(next_number(&mut receiver).await, number);
        }
    };
    tokio::join!(a.shutdown(), read);

    eventually(|| !b.is_connected(a.id())).await;
    assert_eq!(a.counters().reported_warnings, 0);
}

#[tokio::test]
async fn a_message_of_an_actor_that_can_never_be_sent_is_reported() {
    let node = start("a@127.0.0.1").await;
    spawn(&node, |cx, _| {
        // The node has no such channel.
        let lane = Lane { channel: ChannelId(99), key: None };
        cx.send_on(&cx.me().into(), lane, Bytes::new());
    })
    .await;
    eventually(|| node.counters().reported_warnings == 1).await;
}
