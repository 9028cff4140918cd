//! The task of one connection: runs the optional TLS handshake, then reads and writes frames.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use partisan_proto::erlang::{Event, FrameReader};
use partisan_proto::types::{CloseReason, ConnectionId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::event_loop::{Handled, Input};
use crate::io::Machine;
use crate::io::network::stream::Stream;
use crate::io::tls::{Tls, close_reason};
use crate::types::panics::caught;

/// The read size and the approximate write batch size, in bytes.
const CHUNK: usize = 64 << 10;

/// How long the dialer waits before it starts the TLS handshake. Erlang nodes lose bytes that
/// arrive while they are still setting up the socket, and then never respond.
const TLS_START_DELAY: Duration = Duration::from_millis(50);
/// The timeout of the TLS handshake. Erlang nodes use one second.
const TLS_TIMEOUT: Duration = Duration::from_secs(3);
/// The first two bytes of a TLS handshake record.
const TLS_HANDSHAKE: [u8; 2] = [22, 3];

/// What the tasks of all connections share.
#[derive(Clone, Debug)]
pub(super) struct Driver {
    pub(super) machine: Machine,
    pub(super) inputs: mpsc::Sender<Input>,
    /// `None` if connections are not encrypted.
    pub(super) tls: Option<Arc<Tls>>,
}

/// The send queue state that the event loop and the writer share.
#[derive(Debug, Default)]
struct Queue {
    /// The number of bytes not yet written.
    queued: AtomicUsize,
    /// Whether congestion has been reported to the node, and `Drained` has not yet followed.
    congested: AtomicBool,
}

/// The event loop's side of an open connection.
#[derive(Debug)]
pub(super) struct Link {
    frames: mpsc::UnboundedSender<Bytes>,
    queue: Arc<Queue>,
    /// The length of the longest frame since the queue was last empty.
    longest: usize,
    task: JoinHandle<()>,
}

/// The state of the send queue after a frame was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// The frame was queued, and there is nothing new to report.
    Queued,
    /// The queue has just become half full.
    Congested,
    /// The peer does not read, and the queue is full.
    Stalled,
}

impl Link {
    /// `max_frame` is the limit for the first frame that arrives.
    pub(super) fn start(
        id: ConnectionId,
        stream: Stream,
        max_frame: usize,
        driver: &Driver,
    ) -> Self {
        let (frames, receiver) = mpsc::unbounded_channel();
        let queue = Arc::new(Queue::default());
        let task =
            tokio::spawn(run(id, stream, max_frame, receiver, Arc::clone(&queue), driver.clone()));
        Self { frames, queue, longest: 0, task }
    }

    /// Queues a frame. `limit` is the queue's capacity in bytes, not counting its longest frame.
    pub(super) fn send(&mut self, frame: Bytes, limit: usize) -> Sent {
        let length = frame.len();
        let queued = self.queue.queued.fetch_add(length, SeqCst) + length;
        // An error means that the writer has already reported the connection as closed.
        let _ = self.frames.send(frame);
        self.longest = if queued == length { length } else { self.longest.max(length) };
        if queued.saturating_sub(self.longest) > limit {
            return Sent::Stalled;
        }
        if queued <= limit / 2 || self.queue.congested.swap(true, SeqCst) {
            return Sent::Queued;
        }
        // Race: the writer may have drained the queue before `congested` was set above. It would
        // then never send `Drained`, so check again.
        let drained = self.queue.queued.load(SeqCst) == 0;
        if drained && self.queue.congested.swap(false, SeqCst) {
            Sent::Queued
        } else {
            Sent::Congested
        }
    }

    /// Closes the connection at once, and drops the queued frames.
    pub(super) fn abort(self) {
        let Self { frames, task, .. } = self;
        drop(frames);
        task.abort();
    }

    /// Closes the connection. With `flush`, first writes the queued frames, and returns a task that
    /// completes once the connection has closed.
    pub(super) fn close(self, flush: bool, timeout: Duration) -> Option<JoinHandle<()>> {
        if !flush {
            self.abort();
            return None;
        }
        let Self { frames, mut task, .. } = self;
        drop(frames);
        Some(tokio::spawn(async move {
            // Closing a socket with unread data resets it, which may lose our last frames. Keep
            // the task running until the peer closes its side.
            let _ = tokio::time::timeout(timeout, &mut task).await;
            task.abort();
        }))
    }
}

/// Runs a connection until both directions have closed.
async fn run(
    id: ConnectionId,
    mut stream: Stream,
    max_frame: usize,
    frames: mpsc::UnboundedReceiver<Bytes>,
    queue: Arc<Queue>,
    driver: Driver,
) {
    let Some(tls) = &driver.tls else {
        let (from, to) = stream.split();
        tokio::join!(read(id, from, max_frame, &driver), write(id, to, frames, &queue, &driver));
        return;
    };

    let handshake = async {
        if !id.is_dialled() {
            return tls.accept(stream, None).await;
        }
        tokio::time::sleep(TLS_START_DELAY).await;
        tls.connect(stream, None).await
    };
    let Ok(secured) = tokio::time::timeout(TLS_TIMEOUT, handshake).await else {
        let _ = driver.inputs.send(Input::Closed(id, CloseReason::HandshakeTimeout)).await;
        return;
    };

    match secured {
        Ok((stream, session)) => {
            let _ = driver.inputs.send(Input::Encrypted(id, session.binding.0)).await;
            let (from, to) = tokio::io::split(stream);
            let reading = read(id, from, max_frame, &driver);
            let writing = write(id, to, frames, &queue, &driver);
            tokio::select! {
                biased;
                // Close, because an Erlang node presents a renewed certificate only on reconnect.
                error = session.until_invalid(None, drop) => {
                    let _ = driver.inputs.send(Input::Closed(id, error.into())).await;
                }
                _ = async { tokio::join!(reading, writing) } => {}
            }
        }
        Err(error) => {
            let text = "a connection of the Erlang cluster could not be encrypted";
            caught(|| tracing::warn!(%error, "{text}"));
            let _ = driver.inputs.send(Input::Closed(id, close_reason(&error))).await;
        }
    }
}

async fn read(
    id: ConnectionId,
    mut from: impl AsyncRead + Unpin,
    mut max_frame: usize,
    driver: &Driver,
) {
    let mut buffer = BytesMut::new();
    let mut reader = FrameReader::new(id);
    // The frame that waits for a full mailbox.
    let mut paused = None;

    let reason = loop {
        let Some(event) = paused.take().or_else(|| reader.take(&mut buffer, max_frame)) else {
            // Grow the buffer as data arrives, because the frame's length prefix is untrusted.
            buffer.reserve(CHUNK);
            match from.read_buf(&mut buffer).await {
                Ok(0) => break CloseReason::ClosedByPeer,
                Ok(_) => continue,
                Err(error) => break close_reason(&error),
            }
        };

        if let Event::Skipped { length, .. } = event
            && length.to_be_bytes().starts_with(&TLS_HANDSHAKE)
        {
            let text = "a peer begins TLS, and this node does not encrypt; set `Settings::tls`, or \
                        `tls` to `false` on the Erlang nodes";
            caught(|| tracing::warn!("{text}"));
        }

        let (done, handled) = oneshot::channel();
        // An error means that the event loop has closed the connection or has stopped.
        let _ = driver.inputs.send(Input::Received(id, event.clone(), done)).await;
        let Ok(Handled { next_max_frame, pause }) = handled.await else {
            return discard(from).await;
        };

        max_frame = next_max_frame;
        if let Some(pause) = pause {
            pause.wait().await;
            paused = Some(event);
        }
    };

    let _ = driver.inputs.send(Input::Closed(id, reason)).await;
}

/// Reads until the peer closes its side.
async fn discard(mut from: impl AsyncRead + Unpin) {
    let mut buffer = vec![0; CHUNK];
    while let Ok(1..) = from.read(&mut buffer).await {}
}

async fn write(
    id: ConnectionId,
    mut to: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<Bytes>,
    queue: &Queue,
    driver: &Driver,
) {
    let mut batch = Vec::new();
    while let Some(frame) = frames.recv().await {
        // Combine the queued frames into one write.
        batch.extend_from_slice(&frame);
        while batch.len() < CHUNK
            && let Ok(frame) = frames.try_recv()
        {
            batch.extend_from_slice(&frame);
        }

        if to.write_all(&batch).await.is_err() || to.flush().await.is_err() {
            let _ = driver.inputs.send(Input::Closed(id, CloseReason::Broken)).await;
            return;
        }

        let still_queued = queue.queued.fetch_sub(batch.len(), SeqCst) - batch.len();
        batch.clear();
        batch.shrink_to(2 * CHUNK);
        if still_queued == 0 && queue.congested.swap(false, SeqCst) {
            let _ = driver.inputs.send(Input::Drained(id)).await;
        }
    }

    let _ = to.shutdown().await;
}
