//! The receiving end of a stream, and the listener that accepts streams.
//!
//! An actor receives the stream's chunks (*pieces*) and passes them to the [`StreamReader`]. It
//! acknowledges a piece with a *receipt* only after the reader has consumed it, so a slow reader
//! applies backpressure to the sender.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use partisan_proto::processes::description::Description;
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, Receipt, StreamWindow, opening_header,
};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{Failure, ReplyTo, read_whole};
use partisan_proto::{ExitReason, ProcessId, ProcessName};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};
use tokio::sync::mpsc;
use tokio::task::coop;

use super::StreamError;
use crate::api::Node;
use crate::api::process::{Input, Process, SpawnOptions};
use crate::driver::processes::KillOnDrop;
use crate::types::error::NodeError;

/// Accepts the streams that are opened to a name: see [`Node::open_stream`]. Dropping it frees the
/// name.
pub struct StreamListener {
    process: Process,
    window: StreamWindow,
    /// The stream that is being accepted. It is kept when [`StreamListener::accept`] is canceled.
    opening: Option<BoxFuture<'static, Option<StreamReader>>>,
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
        let process = self.attach(SpawnOptions::default().name(name)).await?;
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
    /// 20 MiB/s at a round-trip time of 50 ms.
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

    /// The next stream. `None` once the node has stopped. Cancel safe: no stream is lost.
    pub async fn accept(&mut self) -> Option<StreamReader> {
        loop {
            if let Some(opening) = &mut self.opening {
                let stream = opening.await;
                self.opening = None;
                if stream.is_some() {
                    return stream;
                }
            }
            let Input::Request(request) = self.process.receive().await? else { continue };
            let node = self.process.node().clone();
            let opening = request.reply_to;
            self.opening = match opening_header(&request.payload) {
                Some(header) => Some(Box::pin(receive(node, opening, header, self.window))),
                None => Some(Box::pin(refuse(node, opening, Failure::NotUnderstood))),
            };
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
    let (to, pieces) = mpsc::unbounded_channel();
    let (report, taken) = mpsc::unbounded_channel();
    let receipts = VecDeque::new();
    let receiver =
        Receiver { opening, window, stream: None, to, taken, receipts, has_ended: false };
    // No byte limit is needed, because each piece has a maximum size.
    let options = SpawnOptions::default().mailbox(window.pieces(), usize::MAX);
    let Ok(process) = node.spawn_actor_with(options, receiver).await else {
        return refuse(node, opening, Failure::Overloaded).await;
    };
    let process = KillOnDrop::new(&node.driver, process);
    Some(StreamReader {
        pieces,
        header,
        sender: opening.caller(),
        piece: Bytes::new(),
        taken: Consumed { report, pieces: 0, max: window.pieces().div_ceil(4) },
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
    pieces: mpsc::UnboundedReceiver<Delivery>,
    header: Bytes,
    sender: ProcessId,
    /// The unread rest of the current piece.
    piece: Bytes,
    taken: Consumed,
    has_ended: bool,
    failure: Option<StreamError>,
    /// Kills the receiving process when the reader is dropped.
    process: KillOnDrop,
}

/// What the receiving process passes to the reader.
#[derive(Debug)]
enum Delivery {
    Piece(Bytes),
    End,
    Failed(StreamError),
}

/// Counts the pieces that the reader has consumed but not yet reported to the receiving process.
#[derive(Debug)]
struct Consumed {
    report: mpsc::UnboundedSender<usize>,
    pieces: usize,
    /// The batch size for reports while more pieces are queued: a quarter of the window. Batching
    /// lets their receipts go out in one write.
    max: usize,
}

impl Consumed {
    fn on_piece(&mut self, has_more: bool) {
        self.pieces += 1;
        if !has_more || self.pieces == self.max {
            // This fails when the stream has failed. The reader learns that after the last piece.
            _ = self.report.send(std::mem::take(&mut self.pieces));
        }
    }
}

impl StreamReader {
    /// Decodes the header with which the sender opened the stream.
    ///
    /// # Errors
    /// When the header is not a valid `T` in the postcard format.
    pub fn header<T: DeserializeOwned>(&self) -> Result<T, postcard::Error> {
        read_whole(&self.header)
    }

    /// The process that sends the stream. Its node is verified, so a peer cannot forge it.
    #[must_use]
    pub const fn sender(&self) -> ProcessId {
        self.sender
    }

    /// Receives the next chunk of bytes, or `None` at the end of the stream. Cancel safe.
    ///
    /// # Errors
    /// [`StreamError::Dropped`], [`StreamError::ConnectionLost`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, StreamError> {
        poll_fn(|cx| self.poll_piece(cx)).await?;
        let piece = std::mem::take(&mut self.piece);
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Acknowledges to the sender that the whole stream was received successfully. The sender may
    /// miss this if the connection fails at that moment.
    ///
    /// # Errors
    /// [`StreamError::NotRead`] if the stream was not read to its end; [`StreamError::Dropped`] or
    /// [`StreamError::ConnectionLost`] if the sender does not wait any more.
    pub fn confirm(mut self) -> Result<(), StreamError> {
        if !self.has_ended {
            return Err(StreamError::NotRead);
        }
        // The end counts as a piece.
        if self.taken.report.send(self.taken.pieces + 1).is_ok() {
            self.process.release();
            return Ok(());
        }
        Err(match self.pieces.try_recv() {
            Ok(Delivery::Failed(error)) => error,
            _ => StreamError::Node(NodeError::Stopped),
        })
    }

    /// Waits until there is something to read, or the stream has ended.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        if self.has_ended || self.failure.is_some() {
            ready!(coop::poll_proceed(cx)).made_progress();
        } else if self.piece.is_empty() {
            match ready!(self.pieces.poll_recv(cx)) {
                Some(Delivery::Piece(piece)) => {
                    self.piece = piece;
                    self.taken.on_piece(!self.pieces.is_empty());
                }
                Some(Delivery::End) => self.has_ended = true,
                Some(Delivery::Failed(error)) => self.failure = Some(error),
                None => self.failure = Some(StreamError::Node(NodeError::Stopped)),
            }
        }
        Poll::Ready(self.failure.clone().map_or(Ok(()), Err))
    }
}

impl AsyncBufRead for StreamReader {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let reader = self.get_mut();
        ready!(reader.poll_piece(cx))?;
        Poll::Ready(Ok(&reader.piece))
    }

    fn consume(mut self: Pin<&mut Self>, amount: usize) {
        self.piece.advance(amount);
    }
}

impl AsyncRead for StreamReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ready = ready!(self.as_mut().poll_fill_buf(cx))?;
        let fits = ready.len().min(into.remaining());
        into.put_slice(&ready[..fits]);
        self.consume(fits);
        Poll::Ready(Ok(()))
    }
}

/// The process that receives a stream.
#[derive(Debug)]
struct Receiver {
    opening: ReplyTo,
    window: StreamWindow,
    stream: Option<IncomingStream>,
    to: mpsc::UnboundedSender<Delivery>,
    /// The reader's reports of how many more pieces it has consumed.
    taken: mpsc::UnboundedReceiver<usize>,
    /// The receipts for the pieces that the reader has not consumed yet, in order.
    receipts: VecDeque<Receipt>,
    /// Whether the end of the stream has arrived. If so, the last receipt acknowledges it.
    has_ended: bool,
}

impl Actor for Receiver {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.stream = Some(IncomingStream::accept_with(cx, self.opening, self.window));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: processes::Input) {
        let arrival = self.stream.as_mut().and_then(|stream| stream.handle(cx, &input));
        let delivery = match arrival {
            Some(Arrival::Piece(bytes, receipt)) => {
                self.receipts.push_back(receipt);
                Delivery::Piece(bytes)
            }
            Some(Arrival::End(receipt)) => {
                self.receipts.push_back(receipt);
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
        _ = self.to.send(delivery);
    }

    fn describe(&self) -> Description {
        Description::library()
    }

    /// Only a sender that ignores the window can reach this limit. The end counts as a piece.
    fn is_full(&self) -> bool {
        self.receipts.len() > self.window.pieces()
    }

    fn is_waiting(&self) -> bool {
        !self.receipts.is_empty()
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        while self.is_waiting()
            && let Poll::Ready(taken) = self.taken.poll_recv(task)
        {
            let Some(pieces) = taken else { return cx.end(ExitReason::Killed) };
            self.receipts.drain(..pieces).for_each(|receipt| receipt.give(cx));
        }
        if self.has_ended && self.receipts.is_empty() {
            cx.end(ExitReason::Normal);
        }
    }
}
