//! `partisan ctl monitor`: sends the events of a node to a client of its control socket.

use std::io;
use std::time::SystemTime;

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::UnixStream;

use super::events::{Described, describe, describe_roster, reason};
use super::requests::{EventRow, Reply};
use crate::io::network::send::send_all;
use crate::service::text::time;
use crate::{Node, NodeEvent, NodeName};

/// Streams events until the client disconnects or the node stops. A slow client loses the oldest
/// events, and receives a count of them instead.
pub(crate) async fn monitor(
    node: &Node,
    reader: &mut (impl AsyncRead + Unpin),
    writer: &UnixStream,
) -> io::Result<()> {
    let mut events = node.events();
    let with_entries = false;
    let mut roster = stream::iter(node.follow_roster(with_entries).await.ok()).flatten().fuse();
    let watching = async {
        send(writer, &Reply::Done(format!("watching {}", node.name()))).await?;
        loop {
            let row = tokio::select! {
                biased;
                event = events.next() => match event {
                    Some(event) => node_row(node, &event),
                    None => break,
                },
                Some(event) = roster.next() => {
                    describe_roster(&event).map(|it| row(it, Some(event.entry().name()), None))
                }
            };
            if let Some(row) = row {
                send(writer, &Reply::Event(row)).await?;
            }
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

fn node_row(node: &Node, event: &NodeEvent) -> Option<EventRow> {
    let described = describe(node, event)?;
    let about = described.node.and_then(|about| node.name_of(about));
    Some(row(described, about.as_ref(), reason(event)))
}

fn row(event: Described, about: Option<&NodeName>, reason: Option<&str>) -> EventRow {
    EventRow {
        at: time(SystemTime::now()),
        kind: event.kind.into(),
        node: about.map(ToString::to_string),
        reason: reason.map(Into::into),
        text: event.text,
    }
}

async fn send(writer: &UnixStream, reply: &Reply) -> io::Result<()> {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    send_all(writer, &line).await
}
