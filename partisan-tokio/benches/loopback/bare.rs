//! The baseline for nodes: bare TCP streams of length-prefixed frames, with the same batching as
//! nodes and nothing else. There is no handshake, no route and no mailbox. The task that reads a
//! stream handles its messages directly.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use crate::link::{Link, PINGERS, Ping, is_ping, pinger};
use crate::peer::count;
use crate::tls;

/// The size in bytes of a write batch, and of one read.
const CHUNK: usize = 64 << 10;
/// Payloads of this many bytes or more are written without copying them, as nodes do.
const MIN_ZERO_COPY_BYTES: usize = 16 << 10;
/// The capacity in bytes of a stream's send queue. It equals the default of a node's lane.
const QUEUE_BYTES: usize = 1 << 20;
const MAX_FRAME: usize = 16 << 20;

/// How the stream is divided into frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// By a few lines of code in this file.
    ByHand,
    /// By `tokio_util::codec::LengthDelimitedCodec`, with `feed` and `flush`.
    Codec,
}

/// Streams to the peer.
#[derive(Clone, Debug)]
pub(crate) struct Bare {
    queues: Vec<mpsc::Sender<Bytes>>,
    next: usize,
}

impl Bare {
    /// Opens `lanes` streams for payloads of `size` bytes, encrypted if there is a connector. Also
    /// returns the receivers of the echoes.
    pub(crate) async fn connect(
        (address, connector): (SocketAddr, Option<&TlsConnector>),
        framing: Framing,
        lanes: usize,
        size: usize,
    ) -> std::io::Result<(Self, Vec<mpsc::Receiver<()>>)> {
        let (pongs, receivers): (Vec<_>, Vec<_>) = (0..PINGERS).map(|_| mpsc::channel(1)).unzip();
        let mut queues = Vec::new();
        for _ in 0..lanes {
            let mut stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            stream.write_u8(u8::from(framing == Framing::Codec)).await?;
            let (queue, queued) = mpsc::channel((QUEUE_BYTES / size).max(1));
            let pongs = pongs.clone();
            let handle = async move |payload: Bytes| {
                // Cannot be full, because a pinger has only one ping in flight.
                let _ = pongs[pinger(&payload)].try_send(());
            };
            if let Some(connector) = connector {
                let stream = connector.connect(tls::name(), stream).await?;
                let (from, to) = tokio::io::split(stream);
                tokio::spawn(write(framing, to, queued));
                tokio::spawn(read(framing, from, handle));
            } else {
                let (from, to) = stream.into_split();
                tokio::spawn(write(framing, to, queued));
                tokio::spawn(read(framing, from, handle));
            }
            queues.push(queue);
        }
        Ok((Self { queues, next: 0 }, receivers))
    }
}

impl Link for Bare {
    fn number(&mut self, number: usize) {
        self.next = number;
    }

    async fn send(&mut self, payload: Bytes) {
        let lane = self.next % self.queues.len();
        self.next += 1;
        self.queues[lane].send(payload).await.expect("the stream is open");
    }
}

/// A pinger over bare streams.
#[derive(Debug)]
pub(crate) struct BarePing {
    pub(crate) link: Bare,
    pub(crate) pongs: mpsc::Receiver<()>,
    pub(crate) lane: usize,
}

impl Ping for BarePing {
    async fn ping(&mut self, payload: Bytes) {
        self.link.next = self.lane;
        self.link.send(payload).await;
        self.pongs.recv().await.expect("the stream is open");
    }
}

/// Counts messages and echoes pings. With an acceptor, all streams are encrypted.
pub(crate) async fn serve(listener: TcpListener, acceptor: Option<TlsAcceptor>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            stream.set_nodelay(true)?;
            let framing = match stream.read_u8().await? {
                0 => Framing::ByHand,
                _ => Framing::Codec,
            };
            if let Some(acceptor) = acceptor {
                let (from, to) = tokio::io::split(acceptor.accept(stream).await?);
                answer(framing, from, to).await;
            } else {
                let (from, to) = stream.into_split();
                answer(framing, from, to).await;
            }
            std::io::Result::Ok(())
        });
    }
}

async fn answer(
    framing: Framing,
    from: impl AsyncRead + Unpin,
    to: impl AsyncWrite + Send + Unpin + 'static,
) {
    let (queue, queued) = mpsc::channel(PINGERS);
    tokio::spawn(write(framing, to, queued));
    let handle = async move |payload: Bytes| {
        if is_ping(&payload) {
            queue.send(payload).await.expect("the writer takes all");
        } else {
            count(1);
        }
    };
    read(framing, from, handle).await;
}

async fn write(framing: Framing, to: impl AsyncWrite + Unpin, queued: mpsc::Receiver<Bytes>) {
    // An error ends the stream and its measurement.
    let _ = match framing {
        Framing::ByHand => write_by_hand(to, queued).await,
        Framing::Codec => write_with_codec(to, queued).await,
    };
}

async fn read(framing: Framing, from: impl AsyncRead + Unpin, handle: impl AsyncFnMut(Bytes)) {
    // An error ends the stream and its measurement.
    let _ = match framing {
        Framing::ByHand => read_by_hand(from, handle).await,
        Framing::Codec => read_with_codec(from, handle).await,
    };
}

async fn write_by_hand(
    mut to: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<Bytes>,
) -> std::io::Result<()> {
    let mut batch = Vec::with_capacity(1024);
    let mut buffer = Vec::with_capacity(2 * CHUNK);
    while queued.recv_many(&mut batch, 1024).await > 0 {
        for payload in batch.drain(..) {
            buffer.put_u32(u32::try_from(payload.len()).expect("below 16 MiB"));
            if payload.len() >= MIN_ZERO_COPY_BYTES {
                let mut both = Buf::chain(&buffer[..], payload);
                to.write_all_buf(&mut both).await?;
                buffer.clear();
                continue;
            }
            buffer.extend_from_slice(&payload);
            if buffer.len() >= CHUNK {
                to.write_all(&buffer).await?;
                buffer.clear();
            }
        }
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    Ok(())
}

async fn read_by_hand(
    mut from: impl AsyncRead + Unpin,
    mut handle: impl AsyncFnMut(Bytes),
) -> std::io::Result<()> {
    let mut buffer = BytesMut::new();
    loop {
        while let Some(prefix) = buffer.first_chunk::<4>() {
            let whole = 4 + u32::from_be_bytes(*prefix) as usize;
            if buffer.len() < whole {
                break;
            }
            let mut payload = buffer.split_to(whole).freeze();
            payload.advance(4);
            handle(payload).await;
        }
        if buffer.capacity() - buffer.len() < CHUNK / 4 {
            buffer.reserve(CHUNK.max(buffer.len()));
        }
        if from.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
    }
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME).new_codec()
}

async fn write_with_codec(
    to: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<Bytes>,
) -> std::io::Result<()> {
    let mut to = FramedWrite::new(to, codec());
    to.set_backpressure_boundary(CHUNK);
    while let Some(mut payload) = queued.recv().await {
        loop {
            to.feed(payload).await?;
            match queued.try_recv() {
                Ok(next) => payload = next,
                Err(_) => break,
            }
        }
        SinkExt::<Bytes>::flush(&mut to).await?;
    }
    Ok(())
}

async fn read_with_codec(
    from: impl AsyncRead + Unpin,
    mut handle: impl AsyncFnMut(Bytes),
) -> std::io::Result<()> {
    let mut from = FramedRead::with_capacity(from, codec(), CHUNK);
    while let Some(payload) = from.next().await {
        handle(payload?.freeze()).await;
    }
    Ok(())
}
