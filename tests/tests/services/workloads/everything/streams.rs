//! Streams between the nodes.

use std::sync::LazyLock;

use futures_util::future::join_all;
use partisan_tokio::messaging::{StreamListener, StreamReader};
use partisan_tokio::{CallOptions, Node, NodeId, ProcessName};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use super::check_waited;
use super::member::Member;
use super::run::{Phase, Run};
use crate::support::{Outcome, SECOND};

/// The longest stream.
const LONGEST: usize = 400_000;

#[derive(Debug, Default)]
pub(super) struct Record {
    /// Whether the receiver has confirmed each stream.
    confirmed: Vec<bool>,
}

/// The expected contents of stream `number`.
fn content(number: usize, length: usize) -> &'static [u8] {
    static BYTES: LazyLock<Vec<u8>> =
        LazyLock::new(|| (0..251).cycle().take(LONGEST + 251).collect());
    &BYTES[number % 251..][..length]
}

fn listener_name() -> ProcessName {
    ProcessName::new("files").unwrap()
}

pub(super) async fn begin(member: &Member) -> Outcome {
    let listener = member.node.listen_for_streams(listener_name()).await?;
    member.spawn(|member| accept(member, listener)).await?;
    member.spawn(send_some).await?;
    Ok(())
}

async fn accept(member: Member, mut listener: StreamListener) {
    while let Some(stream) = listener.accept().await {
        // This fails when the node stops.
        let _ = member
            .spawn(|member| async move {
                drop(read(&member.run, stream).await.map(StreamReader::confirm))
            })
            .await;
    }
}

/// Reads a stream to its end. The caller confirms it.
pub(super) async fn read(run: &Run, mut stream: StreamReader) -> Outcome<StreamReader> {
    let (number, length) = stream.header::<(usize, usize)>()?;
    let mut read = Vec::new();
    while let Some(piece) = stream.next().await? {
        read.extend_from_slice(&piece);
    }
    let is_whole = read == content(number, length);
    run.check("streams: EOF means all was read", is_whole, || {
        format!("{} of {length} bytes", read.len())
    });
    run.records().streams.confirmed[number] = true;
    Ok(stream)
}

async fn send_some(member: Member) {
    let run = &member.run;
    let mut random = member.random("streams");
    while member.sleep_randomly(&mut random, 6000).await {
        let channel = member.node.channel(["default", "second"][random.below(2)]).unwrap();
        let to = (member.peer(&mut random), listener_name());
        let began = Instant::now();
        let options = CallOptions::default().channel(channel);
        let sent = send(run, &member.node, to, random.below(100_000), options).await;
        if run.plan.reaches_all() && run.has_lasted(&[Phase::Healed], began) {
            run.check("streams: arrive while nothing fails", sent.is_ok(), || format!("{sent:?}"));
        }
    }
}

/// Sends one stream, and checks that `finish` returns only after the receiver has read it all.
pub(super) async fn send(
    run: &Run,
    node: &Node,
    to: (NodeId, ProcessName),
    length: usize,
    options: CallOptions,
) -> Outcome {
    let number = {
        let confirmed = &mut run.records().streams.confirmed;
        confirmed.push(false);
        confirmed.len() - 1
    };

    let began = Instant::now();
    let opened = node.open_stream(to, &(number, length), options.timeout(5 * SECOND)).await;
    check_waited(
        run,
        "streams: opening waits for queue capacity",
        opened.as_ref().err(),
        began + 5 * SECOND,
    );
    let mut stream = opened?;
    stream.write_all(content(number, length)).await?;
    stream.finish().await?;

    let is_confirmed = run.records().streams.confirmed[number];
    run.check("streams: `finish` means confirmed", is_confirmed, || format!("stream {number}"));
    Ok(())
}

/// Several workers copy long files on one channel.
pub(super) async fn pool(run: &Run, from: &Node, to: NodeId) {
    let options = CallOptions::default().channel(from.channel("second").unwrap());
    let worker = async |_| {
        for _ in 0..2 {
            let sent = send(run, from, (to, listener_name()), LONGEST, options).await;
            run.check("streams: arrive while nothing fails", sent.is_ok(), || format!("{sent:?}"));
        }
    };
    join_all((0..4).map(worker)).await;
}
