//! The receiving end of a stream, and what accepts streams.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use partisan_proto::processes::streams::{
    Arrival, IncomingStream, Receipt, WINDOW, opening_header,
};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{Failure, ReplyTo, read_whole};
use partisan_proto::{ExitReason, ProcessId, ProcessName};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::PollSender;

use super::StreamError;
use crate::api::Node;
use crate::api::process::{Input, Process, SpawnOptions};
use crate::driver::processes::KillOnDrop;
use crate::types::error::NodeError;

/// Accepts the streams that are opened to a name: see [`Node::open_stream`]. Dropping it frees the
/// name.
pub struct StreamListener {
    process: Process,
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

impl Node {
    /// Accepts streams under a name of this node.
    ///
    /// # Errors
    /// As [`Node::spawn_with`].
    pub async fn listen_for_streams(&self, name: ProcessName) -> Result<StreamListener, NodeError> {
        let process = self.attach(SpawnOptions::default().name(name)).await?;
        Ok(StreamListener { process, opening: None })
    }
}

impl StreamListener {
    /// The process to which streams can be opened, besides its name.
    #[must_use]
    pub fn process(&self) -> ProcessId {
        self.process.id()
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
            let (node, opening) = (self.process.node().clone(), request.reply_to);
            self.opening = match opening_header(&request.payload) {
                Some(header) => Some(Box::pin(receive(node, opening, header))),
                None => Some(Box::pin(refuse(node, opening, Failure::NotUnderstood))),
            };
        }
    }
}

async fn refuse(node: Node, opening: ReplyTo, why: Failure) -> Option<StreamReader> {
    // This fails when the node has stopped; then the sender is told that, too.
    let _ = node.reply(opening, Err(why)).await;
    None
}

/// Starts the process that receives a stream.
async fn receive(node: Node, opening: ReplyTo, header: Bytes) -> Option<StreamReader> {
    let (to, pieces) = mpsc::channel(1);
    let receiver = Receiver {
        opening,
        stream: None,
        to: PollSender::new(to),
        arrived: VecDeque::new(),
        confirmation: None,
    };
    // The number of pieces bounds their bytes.
    let options = SpawnOptions::default().mailbox(WINDOW, usize::MAX);
    let Ok(process) = node.spawn_actor_with(options, receiver).await else {
        return refuse(node, opening, Failure::Overloaded).await;
    };
    let process = KillOnDrop::new(&node.driver, process);
    Some(StreamReader {
        pieces,
        header,
        sender: opening.caller(),
        piece: Bytes::new(),
        last: None,
        failure: None,
        process,
    })
}

/// The receiving end of a stream of bytes: see [`Node::open_stream`].
///
/// Read it to its end, and then call [`StreamReader::confirm`]. When it is dropped before that, the
/// sender is told that the stream has failed.
#[derive(Debug)]
pub struct StreamReader {
    pieces: mpsc::Receiver<Delivery>,
    header: Bytes,
    sender: ProcessId,
    /// What has arrived and was not read yet.
    piece: Bytes,
    /// Confirms the stream. Present once it has ended.
    last: Option<oneshot::Sender<()>>,
    failure: Option<StreamError>,
    /// A stream without a reader is over.
    process: KillOnDrop,
}

/// What the receiving process hands to the reader.
#[derive(Debug)]
enum Delivery {
    Piece(Bytes),
    End(oneshot::Sender<()>),
    Failed(StreamError),
}

impl StreamReader {
    /// What the sender says that the stream is.
    ///
    /// # Errors
    /// When the header is not a valid `T` in the postcard format.
    pub fn header<T: DeserializeOwned>(&self) -> Result<T, postcard::Error> {
        read_whole(&self.header)
    }

    /// The process that sends the stream. Its node is proven.
    #[must_use]
    pub const fn sender(&self) -> ProcessId {
        self.sender
    }

    /// The next bytes, as they arrived. `None` at the end of the stream. Cancel safe.
    ///
    /// # Errors
    /// [`StreamError::Dropped`], [`StreamError::ConnectionLost`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, StreamError> {
        poll_fn(|cx| self.poll_piece(cx)).await?;
        let piece = std::mem::take(&mut self.piece);
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Tells the sender that the whole stream was received and that all is well. A connection that is
    /// lost just then can keep this from the sender.
    ///
    /// # Errors
    /// [`StreamError::NotRead`] if the stream was not read to its end; [`StreamError::Dropped`] or
    /// [`StreamError::ConnectionLost`] if the sender does not wait any more.
    pub fn confirm(mut self) -> Result<(), StreamError> {
        let last = self.last.take().ok_or(StreamError::NotRead)?;
        if last.send(()).is_ok() {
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
        if self.piece.is_empty() && self.last.is_none() && self.failure.is_none() {
            match ready!(self.pieces.poll_recv(cx)) {
                Some(Delivery::Piece(piece)) => self.piece = piece,
                Some(Delivery::End(last)) => self.last = Some(last),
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
    stream: Option<IncomingStream>,
    to: PollSender<Delivery>,
    /// What the reader has no room for yet. The sender gets the receipt of a piece when the reader has
    /// taken it.
    arrived: VecDeque<(Delivery, Option<Receipt>)>,
    /// The last receipt, which the reader gives.
    confirmation: Option<(oneshot::Receiver<()>, Receipt)>,
}

impl Actor for Receiver {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        self.stream = Some(IncomingStream::accept(cx, self.opening));
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: processes::Input) {
        let arrival = self.stream.as_mut().and_then(|stream| stream.handle(cx, &input));
        self.arrived.push_back(match arrival {
            Some(Arrival::Piece(bytes, receipt)) => (Delivery::Piece(bytes), Some(receipt)),
            Some(Arrival::End(receipt)) => {
                let (last, confirmed) = oneshot::channel();
                self.confirmation = Some((confirmed, receipt));
                (Delivery::End(last), None)
            }
            Some(Arrival::Lost(reason)) => {
                let error = match reason {
                    ExitReason::NoConnection => StreamError::ConnectionLost,
                    _ => StreamError::Dropped,
                };
                (Delivery::Failed(error), None)
            }
            Some(Arrival::Refused) | None => return,
        });
    }

    fn is_waiting(&self) -> bool {
        !self.arrived.is_empty() || self.confirmation.is_some()
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        while !self.arrived.is_empty() {
            let Poll::Ready(room) = self.to.poll_reserve(task) else { return };
            let Some((delivery, receipt)) = self.arrived.pop_front().filter(|_| room.is_ok())
            else {
                return cx.end(ExitReason::Killed);
            };
            let failed = matches!(delivery, Delivery::Failed(_));
            let _ = self.to.send_item(delivery);
            if let Some(receipt) = receipt {
                receipt.give(cx);
            }
            if failed {
                return cx.end(ExitReason::Normal);
            }
        }
        if let Some((confirmed, receipt)) = &mut self.confirmation
            && let Poll::Ready(confirmed) = Pin::new(confirmed).poll(task)
        {
            if confirmed.is_ok() {
                receipt.give(cx);
            }
            cx.end(ExitReason::Normal);
        }
    }
}
