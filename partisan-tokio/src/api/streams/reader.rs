//! The receiving end of a stream, and the listener that accepts streams.
//!
//! An actor receives the stream's pieces and passes them to the [`StreamReader`]. A piece is one
//! chunk, or several merged ones. The actor acknowledges it (with a [`Receipt`]) only after the
//! reader has taken it, so a slow reader applies backpressure to the sender.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use partisan_proto::internals::streams::{MalformedPiece, Splitter};
use partisan_proto::processes::description::Description;
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, Receipt, StreamWindow, opening_header,
};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{Failure, ReadError, ReplyTo, read_whole};
use partisan_proto::{ExitReason, ProcessId, ProcessName};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};
use tokio::sync::mpsc;

use super::StreamError;
use crate::api::Node;
use crate::api::process::{Input, Process, SpawnOptions};
use crate::driver::processes::KillOnDrop;
use crate::types::error::NodeError;
use crate::types::scheduling::{poll_pace, poll_unit};
use crate::types::sync::Mutex;

/// Accepts the streams that are opened to a name: see [`Node::open_stream`]. Dropping it frees the
/// name.
pub struct StreamListener {
    process: Process,
    window: StreamWindow,
    /// The stream that is being accepted. It is kept when [`StreamListener::accept`] is canceled.
    /// The lock only makes the type `Sync`.
    opening: Option<Mutex<BoxFuture<'static, Option<StreamReader>>>>,
}

impl fmt::Debug for StreamListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamListener")
            .field("process", &self.process.id())
            .finish_non_exhaustive()
    }
}

/// # Receive streams
impl Node {
    /// Accepts streams under a name of this node.
    ///
    /// # Errors
    /// As [`Node::spawn_with`].
    pub async fn listen_for_streams(&self, name: ProcessName) -> Result<StreamListener, NodeError> {
        let process = self.attach_handle(SpawnOptions::default().name(name)).await?;
        Ok(StreamListener { process, window: StreamWindow::default(), opening: None })
    }
}

impl StreamListener {
    /// The listener's process, which senders can address instead of its name.
    #[must_use]
    pub fn process(&self) -> ProcessId {
        self.process.id()
    }

    /// Sets the flow control window for streams accepted from now on. The default of 1 MiB allows
    /// 20 MiB/s at a round-trip time of 50 ms. The maximum is 64 MiB, which helps only if the OS allows such TCP
    /// buffers.
    ///
    /// ```
    /// # use partisan_tokio::messaging::StreamWindow;
    /// # use partisan_tokio::{Node, ProcessName};
    /// # async fn listen(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut listener = node.listen_for_streams(ProcessName::new("backups")?).await?;
    /// listener.set_window(StreamWindow::new(8 << 20)?);
    /// # Ok(())
    /// # }
    /// ```
    pub const fn set_window(&mut self, window: StreamWindow) {
        self.window = window;
    }

    /// The next stream. Returns `None` once the node has stopped, or its shutdown
    /// [has begun to stop processes](crate::manual::shutdown#when-a-node-stops).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no stream is lost.
    pub async fn accept(&mut self) -> Option<StreamReader> {
        loop {
            if let Some(opening) = &self.opening {
                let stream = poll_fn(|cx| opening.lock().as_mut().poll(cx)).await;
                self.opening = None;
                if stream.is_some() {
                    return stream;
                }
            }

            let Input::Request(request) = self.process.receive().await? else { continue };
            let node = self.process.node().clone();
            let opening = request.reply_to;
            self.opening = Some(Mutex::new(match opening_header(&request.payload) {
                Some(header) => Box::pin(receive(node, opening, header, self.window)),
                None => Box::pin(refuse(node, opening, Failure::NotUnderstood)),
            }));
        }
    }
}

async fn refuse(node: Node, opening: ReplyTo, why: Failure) -> Option<StreamReader> {
    // This fails only if the node has stopped, which also fails the sender's request.
    let _ = node.reply(opening, Err(why)).await;
    None
}

/// Starts the process that receives a stream.
async fn receive(
    node: Node,
    opening: ReplyTo,
    header: Bytes,
    window: StreamWindow,
) -> Option<StreamReader> {
    // These channels can be unbounded, because the window limits what they hold.
    let (to_reader, deliveries) = mpsc::unbounded_channel();
    let (to_receiver, consumed_counts) = mpsc::unbounded_channel();
    let receiver = Receiver {
        opening,
        window,
        max_frame: node.driver.config.connections.max_frame,
        stream: None,
        to_reader,
        consumed_counts,
        pending_acks: VecDeque::new(),
        has_ended: false,
    };

    let max_pieces = window.pieces();
    // No byte limit is needed, because each piece has a maximum size.
    let options = SpawnOptions::default().mailbox(max_pieces, usize::MAX);
    let Ok(process) = node.spawn_owned(options, Box::new(receiver)).await else {
        return refuse(node, opening, Failure::Overloaded).await;
    };

    Some(StreamReader {
        deliveries,
        header,
        sender: opening.caller(),
        chunk: Bytes::new(),
        splitter: Splitter::default(),
        consumed: Consumed { to_receiver, unreported: 0, batch_size: max_pieces.div_ceil(4) },
        is_consuming: false,
        has_ended: false,
        failure: None,
        process,
    })
}

/// The receiving end of a stream of bytes: see [`Node::open_stream`].
///
/// Read it to the end, and then call [`StreamReader::confirm`]. If it is dropped before that, the
/// stream fails for the sender.
#[derive(Debug)]
pub struct StreamReader {
    deliveries: mpsc::UnboundedReceiver<Delivery>,
    header: Bytes,
    sender: ProcessId,
    /// The unread rest of the current chunk.
    chunk: Bytes,
    splitter: Splitter,
    consumed: Consumed,
    /// Whether bytes were consumed since the buffer was last returned.
    is_consuming: bool,
    has_ended: bool,
    failure: Option<StreamError>,
    /// Kills the receiving process when the reader is dropped.
    process: KillOnDrop,
}

/// What the receiving process passes to the reader.
#[derive(Debug)]
enum Delivery {
    Chunk(Bytes),
    Merged(Bytes),
    End,
    Failed(StreamError),
}

/// Counts the pieces that the reader has consumed but not yet reported to the receiving process.
#[derive(Debug)]
struct Consumed {
    to_receiver: mpsc::UnboundedSender<usize>,
    unreported: usize,
    /// The batch size for reports while more pieces are queued: a quarter of the window. Batching
    /// lets their acknowledgments go out in one write.
    batch_size: usize,
}

impl Consumed {
    fn on_piece(&mut self, has_more: bool) {
        self.unreported += 1;
        if !has_more || self.unreported == self.batch_size {
            // This fails when the stream has failed. The reader learns that after the last chunk.
            _ = self.to_receiver.send(std::mem::take(&mut self.unreported));
        }
    }
}

impl StreamReader {
    /// Decodes the header with which the sender opened the stream.
    ///
    /// # Errors
    /// When the header is not a valid `T`, or was written as another type.
    pub fn header<T: DeserializeOwned>(&self) -> Result<T, ReadError> {
        Ok(read_whole(&self.header)?)
    }

    /// The process that sends the stream. Its node is verified, so a peer cannot forge it.
    #[must_use]
    pub const fn sender(&self) -> ProcessId {
        self.sender
    }

    /// Receives the next chunk of bytes, or `None` at the end of the stream.
    ///
    /// Chunks arrive [as they were written](Node::open_stream): one ends at each flush of the
    /// writer, and otherwise after 64 KiB.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no bytes are lost.
    ///
    /// # Errors
    /// [`StreamError::Dropped`], [`StreamError::ConnectionLost`].
    pub async fn recv(&mut self) -> Result<Option<Bytes>, StreamError> {
        poll_fn(|cx| self.poll_chunk(cx)).await?;
        let chunk = std::mem::take(&mut self.chunk);
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    /// As [`StreamReader::recv`].
    ///
    /// # Errors
    /// As [`StreamReader::recv`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, StreamError> {
        self.recv().await
    }

    /// Acknowledges to the sender that the whole stream was received successfully. The sender may
    /// miss this if the connection fails at that moment.
    ///
    /// Read to the end first. `read_exact` does not see the end, even if it takes the last byte:
    ///
    /// ```
    /// # use tokio::io::AsyncReadExt;
    /// # async fn store(mut stream: partisan_tokio::messaging::StreamReader) -> std::io::Result<()> {
    /// let mut digest = [0; 32];
    /// stream.read_exact(&mut digest).await?;
    /// if stream.recv().await?.is_some() {
    ///     return Err(std::io::Error::other("the stream is too long"));
    /// }
    /// stream.confirm()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StreamError::NotRead`] if the stream was not read to its end; [`StreamError::Dropped`] or
    /// [`StreamError::ConnectionLost`] if the sender does not wait any more.
    pub fn confirm(mut self) -> Result<(), StreamError> {
        if !self.has_ended {
            return Err(StreamError::NotRead);
        }
        // Add one for the end-of-stream marker, whose acknowledgment is the confirmation.
        if self.consumed.to_receiver.send(self.consumed.unreported + 1).is_ok() {
            self.process.release();
            return Ok(());
        }
        // The receiving process has exited. If the stream failed, it queued the error first.
        Err(match self.deliveries.try_recv() {
            Ok(Delivery::Failed(error)) => error,
            _ => StreamError::Node(NodeError::Stopped),
        })
    }

    /// Waits until there is something to read, or the stream has ended.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        if self.has_ended || self.failure.is_some() {
            // Spend coop budget, so that a loop that reads past the end still yields.
            ready!(poll_unit(cx)).pay();
        }
        while self.chunk.is_empty() && !self.has_ended && self.failure.is_none() {
            self.failure = ready!(self.poll_step(cx)).err();
        }
        Poll::Ready(self.failure.clone().map_or(Ok(()), Err))
    }

    /// Takes the next chunk of a merged piece, or else the next delivery.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        if !self.splitter.is_empty() {
            // A piece can hold thousands of chunks, so each one spends coop budget.
            let unit = ready!(poll_unit(cx));
            if let Some(chunk) =
                self.splitter.pop().map_err(|MalformedPiece| StreamError::Malformed)?
            {
                unit.pay();
                self.chunk = chunk;
                return Poll::Ready(Ok(()));
            }
        }

        match ready!(self.deliveries.poll_recv(cx)).ok_or(NodeError::Stopped)? {
            Delivery::Failed(error) => return Poll::Ready(Err(error)),
            Delivery::Merged(piece) => self.splitter.push(&piece),
            // Only a merged piece can continue a chunk.
            _ if !self.splitter.is_empty() => return Poll::Ready(Err(StreamError::Malformed)),
            Delivery::Chunk(chunk) => self.chunk = chunk,
            Delivery::End => self.has_ended = true,
        }
        if !self.has_ended {
            // Count the piece as consumed, so that the sender gets an acknowledgment.
            let has_more = !self.deliveries.is_empty();
            self.consumed.on_piece(has_more);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncBufRead for StreamReader {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let reader = self.get_mut();
        // A new chunk spends budget by itself. An adapter that asks twice for the same bytes may rely
        // on the second poll being ready.
        if reader.is_consuming && !reader.chunk.is_empty() {
            ready!(poll_pace(cx));
        }
        ready!(reader.poll_chunk(cx))?;
        reader.is_consuming = false;
        Poll::Ready(Ok(&reader.chunk))
    }

    fn consume(mut self: Pin<&mut Self>, amount: usize) {
        self.chunk.advance(amount);
        self.is_consuming |= amount > 0;
    }
}

impl AsyncRead for StreamReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let available = ready!(self.as_mut().poll_fill_buf(cx))?;
        let count = available.len().min(into.remaining());
        into.put_slice(&available[..count]);
        self.consume(count);
        Poll::Ready(Ok(()))
    }
}

/// The process that receives a stream.
#[derive(Debug)]
struct Receiver {
    opening: ReplyTo,
    window: StreamWindow,
    max_frame: u32,
    stream: Option<IncomingStream>,
    to_reader: mpsc::UnboundedSender<Delivery>,
    /// The reader's reports of how many more pieces it has consumed.
    consumed_counts: mpsc::UnboundedReceiver<usize>,
    /// The acknowledgments for the pieces that the reader has not consumed yet, in order.
    pending_acks: VecDeque<Receipt>,
    /// Whether the end of the stream has arrived. If so, the last acknowledgment is for it.
    has_ended: bool,
}

impl Actor for Receiver {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        let stream = IncomingStream::accept_with(cx, self.opening, self.window);
        self.stream.insert(stream).offer_splitting(self.max_frame);
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: processes::Input) {
        let arrival = self.stream.as_mut().and_then(|stream| stream.handle(cx, &input));
        let delivery = match arrival {
            Some(Arrival::Piece(bytes, ack)) => {
                self.pending_acks.push_back(ack);
                if ack.is_merged() { Delivery::Merged(bytes) } else { Delivery::Chunk(bytes) }
            }
            Some(Arrival::End(ack)) => {
                self.pending_acks.push_back(ack);
                self.has_ended = true;
                Delivery::End
            }
            Some(Arrival::Lost(reason)) => {
                cx.end(ExitReason::Normal);
                Delivery::Failed(match reason {
                    ExitReason::NoConnection => StreamError::ConnectionLost,
                    _ => StreamError::Dropped,
                })
            }
            Some(Arrival::Refused) | None => return,
        };
        // This fails only if the reader was dropped, which also kills this process.
        _ = self.to_reader.send(delivery);
    }

    fn describe(&self) -> Description {
        Description::library()
    }

    /// Only a sender that ignores the window can reach this limit. The end counts as a piece.
    fn is_full(&self) -> bool {
        self.pending_acks.len() > self.window.pieces()
    }

    fn is_waiting(&self) -> bool {
        !self.pending_acks.is_empty()
    }

    /// Acknowledges the pieces that the reader has consumed, and exits after the last one.
    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        while self.is_waiting()
            && let Poll::Ready(report) = self.consumed_counts.poll_recv(task)
        {
            // A closed channel means that the reader was dropped.
            let Some(count) = report else { return cx.end(ExitReason::Killed) };
            self.pending_acks.drain(..count).for_each(|ack| ack.give(cx));
        }
        if self.has_ended && self.pending_acks.is_empty() {
            cx.end(ExitReason::Normal);
        }
    }
}
