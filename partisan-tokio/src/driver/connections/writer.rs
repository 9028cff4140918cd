//! Writes one connection: whole batches with vectored writes, control frames first.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use partisan_proto::wire::Hello;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::batch::{Batch, MAX_SLICES};
use super::usage_timer::UsageTimer;
use super::{Connection, Driver};
use crate::driver::event_loop::LoopEvent;
use crate::types::scheduling::yield_once;

/// After this many single-frame batches, the writer yields once so that senders can fill a batch.
const MAX_SINGLE_FRAME_BATCHES: u8 = 16;

/// The state of writing one connection. [`Writer::run`] is cancel safe: nothing is lost.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    control: Batch,
    app: Batch,
    /// The usage of these batches and of those in the queue, with which they trade places.
    usage: UsageTimer,
    /// How many frames the last batch had.
    last_frames: usize,
    /// How many single-frame batches were written since the writer last yielded.
    single_frame_batches: u8,
    /// Whether the writer has taken a hello that the TLS upgrade must follow.
    is_tls_due: bool,
    /// The hello of this node, if it offers TLS.
    pub(super) hello: Option<Box<Hello>>,
}

impl Writer {
    /// Writes frames as they are queued, until a write fails or the TLS upgrade is due.
    pub(crate) async fn run(
        &mut self,
        connection: &Connection,
        to: &mut (impl AsyncWrite + Unpin),
        driver: &Driver,
    ) -> io::Result<()> {
        // Report concurrently, because the event loop must learn of full shares while a write
        // blocks.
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
            if mem::take(&mut self.is_tls_due) {
                return Ok(());
            }
            self.wait_for_frames(connection).await;

            // Yield so that concurrent senders can fill the batch. With a single sender, yield only
            // rarely, because it has nothing to add and the yield would only increase its latency.
            self.single_frame_batches = if self.last_frames > 1 {
                MAX_SINGLE_FRAME_BATCHES
            } else {
                self.single_frame_batches + 1
            };
            if self.single_frame_batches >= MAX_SINGLE_FRAME_BATCHES {
                self.single_frame_batches = 0;
                yield_once().await;
            }
        }
    }

    /// Waits until the queue may have frames again, and shrinks the batches if that is due meanwhile.
    async fn wait_for_frames(&mut self, connection: &Connection) {
        let mut ready = pin!(connection.queue.ready());
        poll_fn(|context| {
            self.shrink_if_due(connection, context);
            ready.as_mut().poll(context)
        })
        .await;
    }

    /// Writes all queued frames, but stops after a hello that starts the TLS upgrade.
    pub(crate) async fn flush(
        &mut self,
        connection: &Connection,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        loop {
            write(&mut self.control, to, usize::MAX, |_| {}).await?;
            let written = |bytes| connection.queue.written(bytes);
            write(&mut self.app, to, connection.queue.release_threshold(), written).await?;

            if self.is_tls_due || !connection.queue.take(&mut self.control, &mut self.app) {
                // A TLS stream may still buffer part of the last record.
                return to.flush().await;
            }

            let bytes = self.control.bytes() + self.app.bytes();
            self.last_frames = self.control.frames() + self.app.frames();
            connection.sent.add(bytes, self.last_frames);
            self.usage.record(self.control.copied_bytes().max(self.app.copied_bytes()));
            if let Some(hello) = self.control.hello.take() {
                self.is_tls_due = hello.begins_tls();
                self.hello = Some(hello);
            }

            // The writer of a saturated lane never waits for frames, so it must check here too.
            poll_fn(|context| {
                self.shrink_if_due(connection, context);
                Poll::Ready(())
            })
            .await;
        }
    }

    /// Like [`Writer::flush`], without timers, because the runtime may be gone.
    pub(super) async fn flush_at_exit(
        &mut self,
        connection: &Connection,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        loop {
            write(&mut self.control, to, usize::MAX, |_| {}).await?;
            write(&mut self.app, to, usize::MAX, |_| {}).await?;
            // Nothing may follow a hello before the TLS upgrade.
            if connection.lane().is_none()
                || !connection.queue.take(&mut self.control, &mut self.app)
            {
                return to.flush().await;
            }
        }
    }

    #[inline]
    fn shrink_if_due(&mut self, connection: &Connection, context: &mut Context<'_>) {
        if self.usage.must_shrink(0, context) {
            self.control.shrink();
            self.app.shrink();
            connection.queue.shrink();
        }
    }
}

/// Writes the rest of a batch and empties it. Reports the written bytes to `written` after every
/// `release_threshold` bytes, whenever the socket would block, and at the end.
async fn write(
    batch: &mut Batch,
    to: &mut (impl AsyncWrite + Unpin),
    release_threshold: usize,
    written: impl Fn(usize),
) -> io::Result<()> {
    let mut unreported = 0;
    while !batch.is_written() {
        let writing = poll_fn(|context| {
            let to = Pin::new(&mut *to);
            let polled = match batch.rest() {
                Some(rest) => to.poll_write(context, rest),
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                    let used = batch.slices(&mut slices);
                    to.poll_write_vectored(context, &slices[..used])
                }
            };
            if polled.is_pending() && unreported > 0 {
                written(unreported);
                unreported = 0;
            }
            polled
        });
        let count = writing.await?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }

        batch.advance(count);
        unreported += count;
        if unreported >= release_threshold {
            written(unreported);
            unreported = 0;
        }
    }

    if !batch.is_empty() {
        written(unreported);
        batch.clear();
    }
    Ok(())
}
