//! Streams of bytes between processes.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use partisan_proto::types::read_whole;
use partisan_tokio::calls::{Failure, RequestError};
use partisan_tokio::messaging::{
    StreamError, StreamListener, StreamReader, StreamWindow, StreamWriter,
};
use partisan_tokio::process::{Process, Signal};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{CallError, CallOptions, ExitReason, Node, ProcessId, ProcessName};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::support::{
    DEADLINE, in_network, me, pair, pair_of, pass, settings, signal, simulated_pair, soon,
    tcp_config,
};

const ROUND_TRIP: Duration = Duration::from_millis(50);

fn depot() -> ProcessName {
    ProcessName::new("depot").unwrap()
}

async fn listen(node: &Node) -> StreamListener {
    node.listen_for_streams(depot()).await.unwrap()
}

/// Opens a stream from one node to another.
async fn open(from: &Node, to: &Node) -> (StreamWriter, StreamReader) {
    open_with(from, to, StreamWindow::default()).await
}

async fn open_with(from: &Node, to: &Node, window: StreamWindow) -> (StreamWriter, StreamReader) {
    let mut listener = listen(to).await;
    listener.set_window(window);
    let options = CallOptions::default();
    let (writer, reader) =
        tokio::join!(from.open_stream((to.id(), depot()), "header", options), listener.accept());
    (writer.unwrap(), reader.unwrap())
}

/// Test data in which each byte depends on its offset.
fn data(length: usize) -> Vec<u8> {
    (0..length).map(|place| (place ^ (place >> 8) ^ (place >> 16)) as u8).collect()
}

/// Writes `length` bytes, and checks that the reader gets exactly those and confirms them.
async fn transfer(mut writer: StreamWriter, mut reader: StreamReader, length: usize) {
    let sent = data(length);
    let mut received = Vec::new();
    let send = async {
        writer.write_all(&sent).await.unwrap();
        writer.finish().await.unwrap();
    };
    let receive = async {
        reader.read_to_end(&mut received).await.unwrap();
        reader.confirm().unwrap();
    };

    soon(async { tokio::join!(send, receive) }).await;
    assert!(received == sent);
}

#[tokio::test]
async fn a_stream_larger_than_the_maximum_frame_arrives_intact() {
    let config = || {
        let mut config = tcp_config();
        config.connections.max_frame = 100_000;
        config
    };
    let (a, b) =
        pair_of(settings("a@127.0.0.1").config(config()), settings("b@127.0.0.1").config(config()))
            .await;

    for (from, to) in [(&a, &b), (&a, &a)] {
        let (writer, reader) = open(from, to).await;
        assert_eq!(reader.header::<String>().unwrap(), "header");
        assert_eq!(reader.sender().node, from.id());
        transfer(writer, reader, 5_000_001).await;
    }
}

#[tokio::test]
async fn a_paused_reader_blocks_only_its_writer_after_one_window() {
    for bytes in [64 << 10, 1 << 20, 8 << 20] {
        let written = write_to_a_paused_reader(StreamWindow::new(bytes).unwrap()).await;
        assert!((bytes..bytes + 450_000).contains(&written), "{written} in a window of {bytes}");
    }
}

/// Returns how many bytes the writer accepts before it blocks. Checks that all of them arrive.
async fn write_to_a_paused_reader(window: StreamWindow) -> usize {
    let (a, b) = pair().await;
    let (mut writer, mut reader) = open_with(&a, &b, window).await;
    let mut written = 0;
    let block = data(10_000);

    // The writer counts as blocked once it has accepted nothing for 20 round trips.
    let mut quiet = 0;
    while quiet < 20 {
        match writer.write(&block).now_or_never() {
            Some(more) => (written, quiet) = (written + more.unwrap(), 0),
            None => {
                quiet += 1;
                a.whereis_on(b.id(), &depot(), DEADLINE).await.unwrap();
            }
        }
    }

    let read = async {
        let mut read = 0;
        while let Some(piece) = reader.next().await.unwrap() {
            read += piece.len();
        }
        reader.confirm().unwrap();
        read
    };
    let (outcome, read) = tokio::join!(writer.finish(), read);
    outcome.unwrap();
    assert_eq!(read, written);
    written
}

#[tokio::test]
async fn a_stream_arrives_whole_if_a_node_allows_fewer_calls_than_its_window() {
    for (max_asked, max_served) in [(3, 100), (100, 3)] {
        let (mut a, mut b) = (settings("a@127.0.0.1"), settings("b@127.0.0.1"));
        (a.config.calls.max_asked, b.config.calls.max_served) = (max_asked, max_served);
        let (a, b) = pair_of(a, b).await;
        let (writer, reader) = open_with(&a, &b, StreamWindow::MAX).await;
        transfer(writer, reader, 2_000_000).await;
    }
}

#[tokio::test]
async fn open_streams_keep_their_node_running() {
    let (a, b) = pair().await;
    let (writer, reader) = open(&a, &b).await;
    drop((a, b));
    transfer(writer, reader, 5_000_000).await;
}

#[tokio::test]
async fn both_ends_learn_that_a_stream_was_aborted() {
    let (a, b) = pair().await;

    let (mut writer, mut reader) = open(&a, &b).await;
    writer.write_all(b"one line\nhalf a li").await.unwrap();
    writer.flush().await.unwrap();
    let mut line = String::new();
    reader.read_line(&mut line).await.unwrap();
    assert_eq!(line, "one line\n");
    drop(writer);
    while let Ok(piece) = reader.next().await {
        assert_eq!(piece.unwrap(), "half a li", "an aborted stream must not report EOF");
    }

    let (writer, reader) = open(&a, &b).await;
    drop(reader);
    assert!(matches!(writer.finish().await, Err(StreamError::Dropped)));

    // A reader that has not confirmed the stream may have failed to store it.
    let (writer, mut reader) = open(&a, &b).await;
    let mut finish = pin!(writer.finish());
    assert!(finish.as_mut().now_or_never().is_none());
    assert_eq!(reader.next().await.unwrap(), None);
    drop(reader);
    assert!(matches!(finish.await, Err(StreamError::Dropped)));

    let (mut writer, mut reader) = open(&a, &b).await;
    writer.write_all(&data(200_000)).await.unwrap();
    assert!(reader.next().await.unwrap().is_some());
    a.disconnect(&b.name()).await.unwrap();
    let error = loop {
        if let Err(error) = reader.next().await {
            break error;
        }
    };
    assert!(matches!(error, StreamError::ConnectionLost));
    assert!(matches!(writer.finish().await, Err(StreamError::ConnectionLost)));
}

#[tokio::test]
async fn a_stream_that_nobody_accepts_is_refused() {
    let (a, b) = pair().await;
    let open = |to: &Node| {
        let to = (to.id(), depot());
        let a = a.clone();
        async move { a.open_stream(to, &(), CallOptions::default()).await.map(drop) }
    };
    let missing = |outcome| match outcome {
        Err(StreamError::NotAccepted(CallError::Failed(Failure::NoProcess))) => true,
        other => panic!("{other:?}"),
    };
    assert!(missing(open(&b).await) && missing(open(&a).await));

    let mut listener = listen(&b).await;
    let other = async {
        let answer = a.call::<_, ()>((b.id(), depot()), "hello", DEADLINE).await;
        answer.unwrap_err().failure().cloned()
    };
    tokio::select! {
        _ = listener.accept() => panic!("this is no stream"),
        failure = other => assert_eq!(failure, Some(Failure::NotUnderstood)),
    }
    let mut end = b.monitor(listener.process()).await.unwrap();
    drop(listener);
    soon(end.down()).await;
    assert_eq!(b.whereis("depot"), None);
}

#[tokio::test]
async fn the_outcome_of_a_stream_is_sticky_at_both_ends() {
    let (a, b) = pair().await;
    let (mut writer, mut reader) = open(&a, &b).await;
    let read = async {
        assert_eq!(reader.next().await, Ok(None));
        assert_eq!(reader.next().await, Ok(None));
        reader.confirm().unwrap();
    };
    let (outcome, ()) = tokio::join!(writer.shutdown(), read);
    outcome.unwrap();
    assert!(writer.write_all(&data(100_000)).await.is_err(), "it has ended");

    let (writer, mut reader) = open(&a, &b).await;
    drop(writer);
    for _ in 0..2 {
        assert_eq!(reader.next().await, Err(StreamError::Dropped));
    }

    let (mut writer, reader) = open(&a, &b).await;
    drop(reader);
    let write = async { while writer.write_all(&data(100_000)).await.is_ok() {} };
    soon(write).await;
    assert_eq!(writer.finish().await, Err(StreamError::Dropped));
}

#[tokio::test]
async fn an_unread_stream_cannot_be_confirmed() {
    let (a, _) = pair().await;
    let (_writer, reader) = open(&a, &a).await;
    assert!(matches!(reader.confirm(), Err(StreamError::NotRead)));
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_ignores_the_window_is_refused() {
    let (node, _) = simulated_pair().await;
    let mut listener = listen(&node).await;
    listener.set_window(StreamWindow::new(1).unwrap());
    // Open the stream by hand, because a `StreamWriter` would respect the window.
    let opening = vec![0xFF, b's', b't', 1].into();
    let opening = node.call_bytes((node.id(), depot()), opening, CallOptions::default());
    let (acceptance, _reader) = tokio::join!(opening, listener.accept());
    let (receiver, _window): (ProcessId, u32) = read_whole(&acceptance.unwrap()).unwrap();

    // Each call times out and is canceled, so only the window can reject a chunk, not a call limit.
    for offset in 0..10_u64 {
        let piece = [&offset.to_le_bytes()[..], b"x"].concat().into();
        match node.call_bytes(receiver, piece, Duration::from_millis(10)).await {
            Err(RequestError::Call(CallError::Timeout)) => {}
            Err(RequestError::Call(CallError::Failed(Failure::Overloaded))) => return,
            other => panic!("{other:?}"),
        }
    }
    panic!("the receiver took ten pieces beyond its window");
}

/// Two nodes that are a [`ROUND_TRIP`] apart, and discard all streams to their depots.
async fn distant_depots() -> (SimulatedNetwork, Node, Node) {
    distant_depots_with(StreamWindow::default()).await
}

async fn distant_depots_with(window: StreamWindow) -> (SimulatedNetwork, Node, Node) {
    let latency = ROUND_TRIP / 2;
    let network = SimulatedNetwork::new(1).latency(latency, latency);
    let [a, b] = ["a@127.0.0.1", "b@127.0.0.1"].map(|name| in_network(&network, settings(name)));
    let (a, b) = pair_of(a, b).await;
    for node in [&a, &b] {
        let mut listener = listen(node).await;
        listener.set_window(window);
        tokio::spawn(async move {
            while let Some(mut reader) = listener.accept().await {
                tokio::spawn(async move {
                    while reader.recv().await?.is_some() {}
                    reader.confirm()
                });
            }
        });
    }
    (network, a, b)
}

/// Returns how long it takes to send 4 MiB, with a flush after every `step` bytes.
async fn upload(from: Node, to: Node, step: usize) -> Duration {
    let target = (to.id(), depot());
    from.send_to(target.clone(), "a stream follows", &Default::default()).await.unwrap();
    let mut writer = from.open_stream(target, &(), CallOptions::default()).await.unwrap();
    let began = Instant::now();
    for part in vec![0; 4 << 20].chunks(step) {
        writer.write_all(part).await.unwrap();
        writer.flush().await.unwrap();
    }
    writer.finish().await.unwrap();
    began.elapsed()
}

#[tokio::test(start_paused = true)]
#[ignore = "long tier"]
async fn openings_and_acknowledgments_do_not_wait_for_the_windows_of_other_streams() {
    let (network, a, b) = distant_depots().await;
    network.slow(a.id(), b.id(), Some(2 << 20));
    network.slow(b.id(), a.id(), Some(2 << 20));
    let alone = upload(b.clone(), a.clone(), usize::MAX).await;

    // These windows take the link 8 s, and an opening times out after 5 s.
    for _ in 0..16 {
        tokio::spawn(upload(a.clone(), b.clone(), usize::MAX));
    }
    pass(Duration::from_secs(1)).await;
    let (_, download) =
        tokio::join!(upload(a.clone(), b.clone(), usize::MAX), upload(b, a, usize::MAX));
    assert!(download < 2 * alone, "{download:?} instead of {alone:?}");
}

#[tokio::test(start_paused = true)]
async fn frequent_flushes_keep_two_thirds_of_the_throughput() {
    let (_network, a, b) = distant_depots().await;
    let whole = upload(a.clone(), b.clone(), usize::MAX).await;
    let flushed = upload(a, b, 3_000).await;
    assert!(2 * flushed < 3 * whole, "{flushed:?} instead of {whole:?}");
}

#[tokio::test(start_paused = true)]
async fn flushes_of_half_a_piece_keep_the_throughput() {
    // This window limits the rate, whereas a larger one exceeds what a simulated socket holds.
    let (_network, a, b) = distant_depots_with(StreamWindow::new(256 << 10).unwrap()).await;
    let whole = upload(a.clone(), b.clone(), usize::MAX).await;
    // A piece holds only one whole chunk of this size. The first window is not merged.
    let flushed = upload(a, b, 33_000).await;
    assert!(flushed <= whole + ROUND_TRIP, "{flushed:?} instead of {whole:?}");
}

/// Flushes records of many sizes, and checks that each is one chunk for the reader.
async fn send_records(a: &Node, b: &Node, largest: usize) {
    let lengths = [1, 2, 127, 128, 1_000].repeat(20).into_iter().chain([largest]);
    let records = Vec::from_iter(lengths.cycle().take(1_000).map(data));
    let (mut writer, mut reader) = open(a, b).await;

    // The reader begins only when all records wait in the writer.
    for record in &records {
        writer.write_all(record).await.unwrap();
        soon(writer.flush()).await.unwrap();
    }
    let read = async {
        for record in &records {
            assert!(reader.recv().await.unwrap().unwrap() == record);
        }
        assert_eq!(reader.recv().await, Ok(None));
        reader.confirm()
    };
    assert_eq!(soon(async { tokio::join!(writer.finish(), read) }).await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn each_flush_ends_a_chunk() {
    let (a, b) = pair().await;
    send_records(&a, &b, 64 << 10).await;
    send_records(&a, &a, 64 << 10).await;
}

#[tokio::test]
async fn flushed_records_reach_a_node_whose_frames_are_smaller_than_a_piece() {
    let (a, mut b) = (settings("a@127.0.0.1"), settings("b@127.0.0.1"));
    b.config.connections.max_frame = 16 << 10;
    let (a, b) = pair_of(a, b).await;
    send_records(&a, &b, 8 << 10).await;
}

#[tokio::test]
async fn bytes_that_are_flushed_into_a_full_window_arrive_without_a_further_write() {
    let (a, b) = pair().await;
    let (mut writer, mut reader) = open(&a, &b).await;
    let sent = data(500_000);
    for part in sent.chunks(1_000) {
        writer.write_all(part).await.unwrap();
        soon(writer.flush()).await.unwrap();
    }

    let mut received = vec![0; sent.len()];
    soon(reader.read_exact(&mut received)).await.unwrap();
    assert!(received == sent);
}

#[tokio::test(start_paused = true)]
async fn monitors_follow_calls_that_look_like_chunks() {
    let (a, b) = simulated_pair().await;
    // The server exits at call 60 of 100, so a monitor that follows all calls finds no process.
    let exit_early = |mut process: Process| async move {
        let mut requests = Vec::new();
        for _ in 0..60 {
            requests.push(process.recv().await);
        }
    };
    let server = b.spawn(exit_early).await.unwrap();

    let mut client = me(&a).await;
    let zeros = "\0".repeat(60_000);
    let mut calls = Vec::new();
    for _ in 0..100 {
        let options = CallOptions::default().no_timeout().key(0);
        calls.push(client.send_request::<_, ()>(server, &zeros, options).await.unwrap());
    }
    client.monitor(server).await;

    let down = signal(&mut client).await;
    assert!(matches!(down, Signal::Down { reason: ExitReason::NoProcess, .. }), "{down:?}");
}
