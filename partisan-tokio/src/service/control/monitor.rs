//! `partisan ctl monitor`: sends the events of a node to a client of its control socket.

use std::io;
use std::time::SystemTime;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::events::describe;
use super::requests::{EventRow, Reply};
use crate::Node;
use crate::service::text::time;

/// Streams events until the client disconnects or the node stops. A slow client loses the oldest
/// events, and receives a count of them instead.
pub(crate) async fn monitor(
    node: &Node,
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut events = node.events();
    let watching = async {
        send(writer, &Reply::Done(format!("watching {}", node.name()))).await?;
        while let Some(event) = events.next().await {
            let Some(event) = describe(node, &event) else { continue };
            let about = event.node.and_then(|about| node.name_of(about));
            let row = EventRow {
                at: time(SystemTime::now()),
                kind: event.kind.into(),
                node: about.map(|name| name.to_string()),
                text: event.text,
            };
            send(writer, &Reply::Event(row)).await?;
        }
        Ok(())
    };

    tokio::select! {
        biased;
        ended = watching => ended,
        // The client sends nothing after its request, so this read completes when it disconnects.
        _ = reader.read_u8() => Ok(()),
    }
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), reply: &Reply) -> io::Result<()> {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    writer.write_all(&line).await
}
