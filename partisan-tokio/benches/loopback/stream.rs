//! A stream of bytes between two nodes, and its baseline: a TCP stream without frames or queues.
//! The same code writes to both and reads from both.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use partisan_tokio::messaging::StreamListener;
use partisan_tokio::{CallOptions, Node, NodeId, ProcessName};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::peer::count;
use crate::tls;

/// The bytes of one write, and of the buffer for one read.
const BLOCK: usize = 64 << 10;

/// The transport of the bytes, and how the peer reads them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pipe {
    Bare,
    /// A stream between nodes, copied into a buffer by `AsyncRead`.
    Read,
    /// A stream between nodes, taken by `StreamReader::next` without a copy.
    Next,
}

impl Pipe {
    /// The first one is the baseline.
    pub(crate) const ALL: [(&str, Self); 3] =
        [("bare", Self::Bare), ("nodes, read", Self::Read), ("nodes, next", Self::Next)];
}

/// The name of the peer's listener.
pub(crate) fn name() -> ProcessName {
    ProcessName::new("streams").expect("a legal name")
}

/// Writes a stream to the peer's node until the time is up. Returns the number of bytes.
pub(crate) async fn send(node: Node, to: NodeId, pipe: Pipe, until: Instant) -> io::Result<u64> {
    let copies = pipe == Pipe::Read;
    write_until(node.open_stream((to, name()), &copies, CallOptions::default()).await?, until).await
}

/// As [`send`], on a bare stream. It is encrypted if there is a connector.
pub(crate) async fn send_bare(
    address: SocketAddr,
    connector: Option<TlsConnector>,
    until: Instant,
) -> io::Result<u64> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let Some(connector) = connector else { return write_until(stream, until).await };
    let mut stream = connector.connect(tls::name(), stream).await?;
    let written = write_until(&mut stream, until).await?;
    // Read before closing, because a socket that closes with unread session tickets resets the
    // connection. Ignore the error that results if the peer closes without `close_notify`.
    _ = stream.read(&mut [0]).await;
    Ok(written)
}

async fn write_until(mut to: impl AsyncWrite + Unpin, until: Instant) -> io::Result<u64> {
    let block = vec![7; BLOCK];
    let mut written = 0;
    while Instant::now() < until {
        to.write_all(&block).await?;
        written += BLOCK as u64;
    }
    to.shutdown().await?;
    Ok(written)
}

/// Accepts streams one at a time, and counts their bytes.
pub(crate) async fn serve(mut listener: StreamListener) {
    while let Some(mut stream) = listener.accept().await {
        if stream.header().expect("whether to copy") {
            read_all(&mut stream).await.expect("a whole stream");
        }
        while let Some(piece) = stream.next().await.expect("a whole stream") {
            count(piece.len() as u64);
        }
        stream.confirm().expect("the sender waits");
    }
}

/// As [`serve`], for bare streams. With an acceptor, they are encrypted.
pub(crate) async fn serve_bare(listener: TcpListener, acceptor: Option<TlsAcceptor>) {
    while let Ok((stream, _)) = listener.accept().await {
        let read = match &acceptor {
            Some(acceptor) => read_all(acceptor.accept(stream).await.expect("a handshake")).await,
            None => read_all(stream).await,
        };
        read.expect("a whole stream");
    }
}

async fn read_all(mut from: impl AsyncRead + Unpin) -> io::Result<()> {
    let mut block = vec![0; BLOCK];
    loop {
        match from.read(&mut block).await? {
            0 => return Ok(()),
            bytes => count(bytes as u64),
        }
    }
}
