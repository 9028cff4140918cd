//! Writes one connection: whole batches with vectored writes, control frames first.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;

use partisan_proto::wire::Hello;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::batch::{Batch, MAX_SLICES};
use super::{Connection, Driver};
use crate::driver::event_loop::LoopEvent;
use crate::types::scheduling::pass;

/// After this many batches of a single frame, others get the chance to add theirs.
const MOSTLY_ALONE: u8 = 16;

/// The state of writing one connection. [`Writer::run`] is cancel safe: nothing is lost.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    control: Batch,
    app: Batch,
    /// How many frames the last batch had.
    last_frames: usize,
    /// How many batches of a single frame were written since others could last add theirs.
    alone: u8,
    /// A hello is written after which the connection turns to TLS.
    greeted: bool,
    /// The hello of this node, if it offers TLS.
    pub(super) hello: Option<Box<Hello>>,
}

impl Writer {
    /// Writes frames as they are queued, until writing fails or the connection turns to TLS.
    pub(crate) async fn run(
        &mut self,
        connection: &Connection,
        to: &mut (impl AsyncWrite + Unpin),
        driver: &Driver,
    ) -> io::Result<()> {
        // The writing may wait for the peer, and the event loop must learn of full shares meanwhile.
        let report = async {
            loop {
                connection.queue.shares_changed().await;
                // This fails when the node has stopped.
                _ = driver.events.send(LoopEvent::Room(connection.id)).await;
            }
        };
        tokio::select! {
            biased;
            written = self.write_all(connection, to) => written,
            never = report => never,
        }
    }

    async fn write_all(
        &mut self,
        connection: &Connection,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        loop {
            self.flush(connection, to).await?;
            if mem::take(&mut self.greeted) {
                return Ok(());
            }
            connection.queue.ready().await;
            // A single sender has nothing to add, and would wait for another thread to go on here.
            self.alone = if self.last_frames > 1 { MOSTLY_ALONE } else { self.alone + 1 };
            if self.alone >= MOSTLY_ALONE {
                self.alone = 0;
                pass().await;
            }
        }
    }

    /// Writes all queued frames, but nothing behind a hello after which the connection turns to TLS.
    pub(crate) async fn flush(
        &mut self,
        connection: &Connection,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        loop {
            write(&mut self.control, to, usize::MAX, |_| {}).await?;
            let written = |bytes| connection.queue.written(bytes);
            write(&mut self.app, to, connection.queue.portion(), written).await?;
            if self.greeted || !connection.queue.take(&mut self.control, &mut self.app) {
                // An encrypted connection may still have a part of the last record.
                return to.flush().await;
            }
            let bytes = self.control.bytes() + self.app.bytes();
            self.last_frames = self.control.frames() + self.app.frames();
            connection.sent.add(bytes, self.last_frames);
            if let Some(hello) = self.control.hello.take() {
                self.greeted = hello.begins_tls();
                self.hello = Some(hello);
            }
            if self.app.is_empty() {
                // Only control frames were sent. Clearing frees a large buffer that an earlier
                // burst left.
                self.app.clear();
            }
        }
    }
}

/// Writes the rest of a batch and empties it. Calls `written` with the bytes written: after each
/// `portion` of bytes, when the peer is slower, and at the end.
async fn write(
    batch: &mut Batch,
    to: &mut (impl AsyncWrite + Unpin),
    portion: usize,
    written: impl Fn(usize),
) -> io::Result<()> {
    let mut bytes = 0;
    while !batch.is_written() {
        let count = poll_fn(|context| {
            let to = Pin::new(&mut *to);
            let polled = match batch.rest() {
                Some(rest) => to.poll_write(context, rest),
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                    let used = batch.slices(&mut slices);
                    to.poll_write_vectored(context, &slices[..used])
                }
            };
            if polled.is_pending() && bytes > 0 {
                written(bytes);
                bytes = 0;
            }
            polled
        });
        let count = count.await?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        batch.advance(count);
        bytes += count;
        if bytes >= portion {
            written(bytes);
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        written(bytes);
        batch.clear();
    }
    Ok(())
}
