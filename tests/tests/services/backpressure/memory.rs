//! Queued data uses about as much memory as the queue limits account for.

use bytes::Bytes;
use partisan_proto::wire::Destination;
use partisan_tokio::messaging::{Overflow, SendReliable};
use partisan_tokio::process::SpawnOptions;
use partisan_tokio::{ProcessName, SendOptions};
use tokio::io::AsyncWriteExt;

use super::{pair, run};
use crate::memory::PROBE;
use crate::support::MINUTE;

/// Enough for the buffers of two nodes, plus some short messages.
const MAX_MEMORY: usize = 3 << 20;

#[test]
#[ignore = "long tier"]
fn queued_short_messages_of_any_kind_do_not_pin_read_buffers() {
    run(async |simulation| {
        let (a, b) = pair(&simulation).await?;
        let idle = b.attach(SpawnOptions::default()).await?;
        let mut inbox = b.inbox()?;
        let _broadcasts = b.broadcasts("default", Overflow::Wait)?;
        let _subscriber = b.topic::<u8>("quiet").await?.subscribe().await?;
        let topic = a.topic::<u8>("quiet").await?;
        let options = SendOptions::default();
        let short = Bytes::from_static(b"short");
        let long = Bytes::from(vec![0; 50_000]);

        let before = (PROBE.in_use)();
        let mut requests = Vec::new();
        // Nobody receives the short messages. The long ones, 50 MB in all, are received, so their
        // buffers must be freed.
        for round in 0..1000 {
            match round % 5 {
                0 => a.send_bytes_to(idle.id(), short.clone(), &options).await?,
                1 => requests
                    .push(a.send_request_bytes(idle.id(), short.clone(), 10 * MINUTE).await?),
                2 => drop(a.broadcast("default", "short").await?),
                3 => topic.publish(&0).await?,
                _ => {
                    let destination = Destination::of(&idle.id().into());
                    let message = SendReliable::new(b.id(), short.clone());
                    a.send_reliable(SendReliable { destination, ..message }).await?;
                }
            }
            a.send_bytes(b.id(), long.clone(), &options).await?;
            inbox.recv().await;
        }

        let grown = (PROBE.in_use)().saturating_sub(before);
        assert!(grown < MAX_MEMORY, "{grown} bytes");
        Ok(())
    });
}

#[test]
fn a_local_stream_does_not_retain_the_data_it_has_carried() {
    run(async |simulation| {
        let (node, _) = pair(&simulation).await?;
        let name = ProcessName::new("streams")?;
        let mut listener = node.listen_for_streams(name.clone()).await?;
        let opening = node.open_stream((node.id(), name), &(), MINUTE);
        let (writer, reader) = tokio::join!(biased; opening, listener.accept());
        let mut writer = writer?;
        let mut reader = reader.ok_or("stopped")?;
        let piece = vec![0; 64 << 10];

        let before = (PROBE.in_use)();
        // Keep only the first piece, which must not pin the later ones.
        let mut first = None;
        for _ in 0..300 {
            writer.write_all(&piece).await?;
            writer.flush().await?;
            first.get_or_insert(reader.next().await?);
        }

        let grown = (PROBE.in_use)().saturating_sub(before);
        assert!(grown < MAX_MEMORY, "{grown} bytes");
        Ok(())
    });
}
