//! The row for byte streams: all data arrives in order, and `finish` succeeds.

use std::sync::Arc;

use partisan_tokio::ProcessName;
use partisan_tokio::messaging::StreamReader;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::run::{Run, Sink};
use crate::support::{MINUTE, Outcome, name};

const LISTENER: &str = "uploads";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flush {
    Never,
    AfterEachWrite,
}

pub(super) async fn play(run: Arc<Run>) -> Outcome {
    let flush = run.plan.variant(&[Flush::Never, Flush::Never, Flush::AfterEachWrite]);
    for (number, node) in run.nodes.iter().enumerate() {
        let mut listener = node.listen_for_streams(ProcessName::new(LISTENER)?).await?;
        let run = run.clone();
        tokio::spawn(async move {
            while let Some(stream) = listener.accept().await {
                let run = run.clone();
                tokio::spawn(async move {
                    let outcome = read(stream, run.sink(number), run.plan.size).await;
                    let outcome = outcome.map_err(|error| format!("n{number}: {error}"));
                    run.ledger.check_ok("no reader gets an error", outcome);
                });
            }
        });
    }

    run.play(flush, |run, sender| write(run, sender, flush)).await;
    run.check_deliveries(|_, _| true);
    run.check_order(|_, _| true);
    Ok(())
}

async fn read(mut stream: StreamReader, mut sink: Sink, size: usize) -> Outcome {
    let mut payload = vec![0; size];
    // Read the first byte separately, to tell the end of the stream from a truncated payload.
    while stream.read(&mut payload[..1]).await? > 0 {
        stream.read_exact(&mut payload[1..]).await?;
        sink.take(&payload).await;
    }
    Ok(stream.confirm()?)
}

async fn write(run: Arc<Run>, sender: usize, flush: Flush) -> Outcome {
    let targets = run.plan.targets(sender);
    let mut streams = Vec::new();
    for receiver in &targets {
        let listener = (name(*receiver).id(), ProcessName::new(LISTENER)?);
        // The request may queue behind the streams of other senders.
        streams.push(run.nodes[sender].open_stream(listener, &(), MINUTE).await?);
    }

    let mut source = run.source(sender);
    while let Some(message) = source.next().await {
        let turn = message.number % targets.len();
        streams[turn].write_all(message.payload(run.plan.size).as_bytes()).await?;
        if flush == Flush::AfterEachWrite {
            streams[turn].flush().await?;
        }
        run.on_accepted(message, targets[turn]);
    }

    for stream in streams {
        stream.finish().await?;
    }
    Ok(())
}
