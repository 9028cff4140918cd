//! The sending end of a stream.
//!
//! The [`StreamWriter`] collects bytes into chunks ([`Piece`]), and passes them through a bounded
//! channel to an actor, which sends them as the receiver's window allows.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::ExitReason;
use partisan_proto::interface::Lane;
use partisan_proto::internals::streams::ChunkQueue;
use partisan_proto::processes::description::Description;
use partisan_proto::processes::streams::{OutgoingStream, Piece, PiecePool, Progress};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{Target, write_checked};
use serde::Serialize;
use tokio::io::AsyncWrite;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop;
use tokio_util::sync::PollSender;

use super::StreamError;
use crate::api::Node;
use crate::api::calls::CallOptions;
use crate::api::process::SpawnOptions;
use crate::driver::processes::KillOnDrop;
use crate::types::error::NodeError;
use crate::types::scheduling::poll_pace;

/// The capacity of the channel to the sending process. Queuing several chunks amortizes task
/// switches and system calls.
const MAX_QUEUED_CHUNKS: usize = 4;

type Outcome = Result<(), StreamError>;

/// The sending end of a stream of bytes: see [`Node::open_stream`].
///
/// Call [`StreamWriter::finish`] after the last byte. A stream whose writer is dropped before that
/// fails for its reader.
#[derive(Debug)]
pub struct StreamWriter {
    chunks: PollSender<Piece>,
    /// The bytes that are not sent yet.
    chunk: Piece,
    pool: PiecePool,
    /// Whether the end-of-stream marker has been sent.
    has_ended: bool,
    outcome_receiver: oneshot::Receiver<Outcome>,
    /// How the stream ended, once that is known.
    outcome: Option<Outcome>,
    /// Kills the sending process when the writer is dropped.
    _process: KillOnDrop,
}

/// # Send streams
impl Node {
    /// Opens a byte stream to a listener ([`Node::listen_for_streams`]) on this node or a connected
    /// one. `header` describes the stream to the receiver. `options` sets the timeout for the
    /// receiver to accept the stream, and chooses its lane. Give large streams their own channel.
    ///
    /// A stream has no size limit. The receiver applies backpressure: its
    /// [window](super::StreamListener::set_window) bounds the unread data, to 1 MiB by default.
    ///
    /// Actors use `OutgoingStream` and `IncomingStream` from [`partisan_proto::processes::streams`] instead.
    ///
    /// See [which way to send](Node#choose-a-way-to-send).
    ///
    /// ```
    /// use partisan_tokio::testing::LocalCluster;
    /// use partisan_tokio::{CallOptions, ProcessName};
    /// use tokio::io::{AsyncReadExt, AsyncWriteExt};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = LocalCluster::builder(2).start().await?;
    /// let contact = cluster.contact(0);
    /// cluster.node(1).sync_join(contact, std::time::Duration::from_secs(10)).await?;
    /// let (here, there) = (cluster.node(0), cluster.node(1));
    ///
    /// let backups = ProcessName::new("backups")?;
    /// let mut listener = there.listen_for_streams(backups.clone()).await?;
    /// let receiver = tokio::spawn(async move {
    ///     let mut stream = listener.accept().await.expect("the node runs");
    ///     let (name, mut content) = (stream.header::<String>()?, Vec::new());
    ///     stream.read_to_end(&mut content).await?;
    ///     stream.confirm()?;
    ///     Ok::<_, Box<dyn std::error::Error + Send + Sync>>((name, content.len()))
    /// });
    ///
    /// let to = (there.id(), backups);
    /// let mut stream = here.open_stream(to, "monday.tar", CallOptions::default()).await?;
    /// stream.write_all(&vec![7; 20_000_000]).await?;
    /// stream.finish().await?;
    /// assert_eq!(receiver.await?.unwrap(), ("monday.tar".to_owned(), 20_000_000));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Chunks
    ///
    /// A chunk ends at each `flush`, and otherwise after 64 KiB. The reader gets the same chunks, so
    /// a record of up to 64 KiB that you flush by itself is one result of
    /// [`StreamReader::recv`](super::StreamReader::recv).
    ///
    /// # Throughput and ordering
    ///
    /// The window counts pieces of up to 64 KiB. While it is full, flushed chunks wait in the writer,
    /// up to two windows of unacknowledged data. They then share pieces, so that frequent flushes,
    /// such as those of `tokio::io::copy`, do not lower the throughput. Each chunk needs a piece of
    /// its own if the receiver is an `IncomingStream`, or has a
    /// `connections.max_frame` below 65 KiB. For such a receiver, copy with a loop of `read` and
    /// `write_all`, which does not flush.
    ///
    /// Openings, acknowledgments and other traffic overtake the chunks that wait for a congested
    /// lane, but not those in its send queue and socket. Socket buffers can hold megabytes, so over
    /// TCP a download that shares its lane with 16 uploads may get only a fifth of its bandwidth.
    ///
    /// To keep FIFO order, a message to the receiver of a stream waits for the queued chunks. With
    /// an `OutgoingStream`, so does a message to any name on that node, because the name may belong
    /// to the receiver. Later traffic on the lane waits behind that message.
    ///
    /// # Copying to an actor
    ///
    /// An actor gets at most 16 chunks per round trip with the default window, however short they
    /// are. So copy to an actor without flushing:
    ///
    /// ```no_run
    /// use partisan_tokio::messaging::StreamWriter;
    /// use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
    ///
    /// async fn upload(mut file: impl AsyncRead + Unpin, mut stream: StreamWriter) -> std::io::Result<()> {
    ///     let mut buffer = vec![0; 64 << 10];
    ///     while let length @ 1.. = file.read(&mut buffer).await? {
    ///         stream.write_all(&buffer[..length]).await?;
    ///     }
    ///     Ok(stream.finish().await?)
    /// }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request. If a reader has already accepted the stream, it
    /// gets [`StreamError::Dropped`].
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn open_stream<H: Serialize + ?Sized>(
        &self,
        to: impl Into<Target>,
        header: &H,
        options: impl Into<CallOptions>,
    ) -> Result<StreamWriter, StreamError> {
        let header = write_checked(header).map_err(StreamError::Header)?;
        let options = options.into();
        let (timeout, lane) = (options.timeout, options.lane());
        let (chunks, source) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let (opened, is_open) = oneshot::channel();
        let (outcome_sender, mut outcome_receiver) = oneshot::channel();
        let opening = Opening { to: to.into(), header, lane, timeout, opened };
        let sender = Sender {
            opening: Some(opening),
            opened: None,
            stream: None,
            source,
            queue: ChunkQueue::default(),
            outcome_sender: Some(outcome_sender),
        };

        let process = self.spawn_owned(SpawnOptions::default(), Box::new(sender)).await?;
        let window = is_open.await.map_err(|_| failure(&mut outcome_receiver))?;
        self.driver.calls.add_stream_sender(process.process().serial);

        Ok(StreamWriter {
            chunks: PollSender::new(chunks),
            chunk: Piece::default(),
            pool: PiecePool::new(window),
            has_ended: false,
            outcome_receiver,
            outcome: None,
            _process: process,
        })
    }
}

/// The error with which the sending process exited.
fn failure(outcome_receiver: &mut oneshot::Receiver<Outcome>) -> StreamError {
    match outcome_receiver.try_recv() {
        Ok(Err(error)) => error,
        Ok(Ok(())) | Err(_) => StreamError::Node(NodeError::Stopped),
    }
}

impl StreamWriter {
    /// Flushes the stream, and waits until the receiver has read all of it and confirmed it.
    ///
    /// # Cancel safety
    /// Dropping this future, or the writer, aborts the stream. The reader then gets
    /// [`StreamError::Dropped`], unless the end of the stream was already sent.
    ///
    /// # Errors
    /// [`StreamError`].
    pub async fn finish(mut self) -> Result<(), StreamError> {
        poll_fn(|cx| self.poll_finish(cx)).await
    }

    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        if !self.chunk.is_empty() {
            ready!(self.poll_send(cx))?;
        }
        if !self.has_ended {
            // The chunk is empty now, so this sends the end-of-stream marker.
            ready!(self.poll_send(cx))?;
            self.has_ended = true;
        }
        if self.outcome.is_none() {
            let received = ready!(Pin::new(&mut self.outcome_receiver).poll(cx));
            self.outcome = Some(received.unwrap_or(Err(StreamError::Node(NodeError::Stopped))));
        }
        Poll::Ready(self.outcome.clone().unwrap_or(Ok(())))
    }

    /// Passes the current chunk to the sending process. An empty chunk marks the end of the stream.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let known_error = self.outcome.clone().and_then(Result::err);
        if let Some(error) = known_error.or_else(|| self.has_ended.then_some(StreamError::Ended)) {
            // Spend coop budget, so that a loop that ignores the error still yields.
            ready!(coop::poll_proceed(cx)).made_progress();
            return Poll::Ready(Err(error));
        }
        let reserved = ready!(self.chunks.poll_reserve(cx));
        let chunk = self.pool.take(&mut self.chunk);
        let sent = reserved.and_then(|()| self.chunks.send_item(chunk));
        // The channel closes when the sending process exits. Cache the error that it left.
        Poll::Ready(sent.map_err(|_| {
            let error = failure(&mut self.outcome_receiver);
            self.outcome = Some(Err(error.clone()));
            error
        }))
    }
}

impl AsyncWrite for StreamWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(poll_pace(cx));
        let added = self.chunk.add(data);
        if added > 0 || data.is_empty() {
            return Poll::Ready(Ok(added));
        }
        // The current chunk is full: send it, and start the next one.
        ready!(self.poll_send(cx))?;
        Poll::Ready(Ok(self.chunk.add(data)))
    }

    /// Ends the current chunk and sends it, without waiting for it to arrive.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.chunk.is_empty() {
            true => ready!(coop::poll_proceed(cx)).made_progress(),
            false => ready!(self.poll_send(cx))?,
        }
        Poll::Ready(Ok(()))
    }

    /// As [`StreamWriter::finish`].
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_finish(cx).map_err(Into::into)
    }
}

/// What the process needs to open its stream.
#[derive(Debug)]
struct Opening {
    to: Target,
    header: Bytes,
    lane: Lane,
    timeout: Option<Duration>,
    opened: oneshot::Sender<usize>,
}

/// The process that sends a stream.
#[derive(Debug)]
struct Sender {
    opening: Option<Opening>,
    /// Receives the window size, in chunks, once the stream is accepted.
    opened: Option<oneshot::Sender<usize>>,
    stream: Option<OutgoingStream>,
    source: mpsc::Receiver<Piece>,
    queue: ChunkQueue,
    outcome_sender: Option<oneshot::Sender<Outcome>>,
}

impl Sender {
    fn end(&mut self, cx: &mut ActorContext<'_>, outcome: Outcome) {
        if let Some(outcome_sender) = self.outcome_sender.take() {
            // This fails when the writer was dropped.
            let _ = outcome_sender.send(outcome);
        }
        self.opened = None;
        cx.end(ExitReason::Normal);
    }
}

impl Actor for Sender {
    fn start(&mut self, cx: &mut ActorContext<'_>) {
        if let Some(Opening { to, header, lane, timeout, opened }) = self.opening.take() {
            // `open_stream` was canceled before it had a guard that could kill this process.
            if opened.is_closed() {
                return cx.end(ExitReason::Normal);
            }
            self.stream = Some(OutgoingStream::open(cx, to, &header, lane, timeout));
            self.opened = Some(opened);
        }
    }

    fn handle(&mut self, cx: &mut ActorContext<'_>, input: processes::Input) {
        let (Some(stream), processes::Input::Signal(signal)) = (&mut self.stream, input) else {
            return;
        };

        match stream.handle(cx, &signal) {
            Some(Progress::Continues) => {
                // The first progress means that the receiver has accepted the stream.
                if let Some(opened) = self.opened.take() {
                    let _ = opened.send(stream.room());
                }
                self.queue.fill_window(cx, stream);
            }
            Some(Progress::Confirmed) => self.end(cx, Ok(())),
            Some(Progress::Failed(error)) => {
                // `opened` is still set if the stream was never accepted.
                let error = match self.opened.is_some() {
                    true => StreamError::NotAccepted(error),
                    false => StreamError::of_call(error),
                };
                self.end(cx, Err(error));
            }
            None => {}
        }
    }

    fn describe(&self) -> Description {
        Description::library()
    }

    fn is_waiting(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| self.queue.has_capacity(stream))
    }

    fn resume(&mut self, cx: &mut ActorContext<'_>, task: &mut Context<'_>) {
        while let Some(stream) = self.stream.as_mut().filter(|it| self.queue.has_capacity(it))
            && let Poll::Ready(chunk) = self.source.poll_recv(task)
        {
            // The writer was dropped without finishing the stream.
            let Some(chunk) = chunk else { return cx.end(ExitReason::Killed) };
            self.queue.push(cx, stream, chunk);
        }
    }
}
