//! Connections of the simulated network.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep_until};

use super::SimulatedNetwork;
use crate::types::sync::Mutex;

/// How many bytes may be on their way on one connection, in each direction.
const CAPACITY: usize = 256 << 10;
/// The bytes of one write arrive together. On a slow link a write takes at most this many, so that both
/// ends see the link make progress, as with packets.
const SLOW_PIECE: usize = 16 << 10;

/// Accepts the connections to one address.
#[derive(Debug)]
pub(crate) struct SimulatedListener {
    pub(crate) at: SocketAddr,
    pub(super) accepted: mpsc::UnboundedReceiver<SimulatedStream>,
}

impl SimulatedListener {
    pub(crate) async fn accept(&mut self) -> io::Result<SimulatedStream> {
        self.accepted.recv().await.ok_or_else(|| ErrorKind::NotConnected.into())
    }
}

/// One direction of a connection.
#[derive(Debug)]
pub(super) struct Pipe {
    number: u64,
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    /// What is on its way, and when it arrives.
    flying: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    /// The sender sends nothing more.
    is_shut: bool,
    /// The receiver reads nothing more.
    is_closed: bool,
    pub(super) is_reset: bool,
    /// The machine at one end has lost its power. The other end is not told.
    pub(super) is_lost: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    const fn new(number: u64, from: IpAddr, to: IpAddr) -> Self {
        Self {
            number,
            from,
            to,
            flying: VecDeque::new(),
            bytes: 0,
            is_shut: false,
            is_closed: false,
            is_reset: false,
            is_lost: false,
            reader: None,
            writer: None,
        }
    }

    pub(super) fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    /// Whether this pipe leads from or to the host with this address.
    pub(super) fn touches(&self, host: IpAddr) -> bool {
        self.from == host || self.to == host
    }

    /// Lets what is on its way arrive now.
    pub(super) fn hasten(&mut self) {
        let now = Instant::now();
        self.flying.iter_mut().for_each(|(at, _)| *at = now.min(*at));
        self.wake();
    }

    /// Breaks the connection. Both ends are told.
    pub(super) fn reset(&mut self) {
        self.is_reset = true;
        self.wake();
    }
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct SimulatedStream {
    network: SimulatedNetwork,
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
    /// Ends when the next bytes arrive.
    sleep: Option<Pin<Box<Sleep>>>,
}

/// Both ends of a new connection. Its two directions have this number and the next one.
pub(super) fn connection(
    network: &SimulatedNetwork,
    number: u64,
    one: IpAddr,
    other: IpAddr,
) -> (SimulatedStream, SimulatedStream) {
    let there = Arc::new(Mutex::new(Pipe::new(number, one, other)));
    let back = Arc::new(Mutex::new(Pipe::new(number + 1, other, one)));
    let end = |incoming: &Arc<_>, outgoing: &Arc<_>| SimulatedStream {
        network: network.clone(),
        incoming: Arc::clone(incoming),
        outgoing: Arc::clone(outgoing),
        sleep: None,
    };
    (end(&back, &there), end(&there, &back))
}

/// Whether a read takes the bytes that it returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Take,
    Peek,
}

impl SimulatedStream {
    pub(super) const fn pipes(&self) -> [&Arc<Mutex<Pipe>>; 2] {
        [&self.outgoing, &self.incoming]
    }

    /// Waits for bytes, and copies them without taking them.
    pub(crate) async fn peek(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(into);
        poll_fn(|cx| self.poll_bytes(cx, &mut into, Access::Peek)).await?;
        Ok(into.filled().len())
    }

    fn poll_bytes(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
        access: Access,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.read(cx, into, access) {
                Ok(read) => return Poll::Ready(read),
                Err(None) => return Poll::Pending,
                Err(Some(at)) => {
                    let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(at)));
                    if sleep.deadline() != at {
                        sleep.as_mut().reset(at);
                    }
                    ready!(sleep.as_mut().poll(cx));
                }
            }
        }
    }

    /// Reads what has arrived, or returns when to look again. `None`: when woken.
    fn read(
        &self,
        cx: &Context<'_>,
        into: &mut ReadBuf<'_>,
        access: Access,
    ) -> Result<io::Result<()>, Option<Instant>> {
        let mut pipe = self.incoming.lock();
        if pipe.is_reset {
            return Ok(Err(ErrorKind::ConnectionReset.into()));
        }
        pipe.reader = Some(cx.waker().clone());
        if self.network.is_cut(pipe.from, pipe.to) || self.network.is_paused(pipe.to) {
            return Err(None);
        }
        let has_ended = pipe.is_shut && !pipe.is_lost;
        match pipe.flying.front_mut() {
            None if has_ended => Ok(Ok(())),
            None => Err(None),
            Some((at, _)) if *at > Instant::now() => Err(Some(*at)),
            Some((_, bytes)) => {
                let fits = bytes.len().min(into.remaining());
                into.put_slice(&bytes[..fits]);
                if access == Access::Peek {
                    return Ok(Ok(()));
                }
                bytes.advance(fits);
                if bytes.is_empty() {
                    pipe.flying.pop_front();
                }
                pipe.bytes -= fits;
                pipe.writer.take().into_iter().for_each(Waker::wake);
                self.network.received(pipe.number, fits);
                Ok(Ok(()))
            }
        }
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_bytes(cx, into, Access::Take)
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.outgoing.lock();
        if pipe.is_reset || pipe.is_shut || (pipe.is_closed && !pipe.is_lost) {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let piece = if self.network.is_slow((pipe.from, pipe.to)) { SLOW_PIECE } else { CAPACITY };
        let fits = data.len().min(piece).min(CAPACITY - pipe.bytes);
        if (fits == 0 && !data.is_empty()) || self.network.is_paused(pipe.from) {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        pipe.bytes += fits;
        let data = &data[..fits];
        if pipe.is_lost {
            self.network.lose(pipe.number, (pipe.from, pipe.to), data);
            return Poll::Ready(Ok(fits));
        }
        // Bytes do not overtake each other.
        let earliest = pipe.flying.back().map_or_else(Instant::now, |(last, _)| *last);
        let at = self.network.send(pipe.number, (pipe.from, pipe.to), data, earliest);
        pipe.flying.push_back((at, Bytes::copy_from_slice(data)));
        pipe.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(fits))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.outgoing.lock();
        pipe.is_shut = true;
        pipe.wake();
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        let mut pipe = self.outgoing.lock();
        pipe.is_shut = true;
        pipe.wake();
        drop(pipe);
        let mut pipe = self.incoming.lock();
        pipe.is_closed = true;
        pipe.wake();
    }
}
