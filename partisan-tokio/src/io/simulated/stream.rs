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

/// The maximum number of bytes in flight on one connection, in each direction.
const CAPACITY: usize = 256 << 10;
/// The maximum size of one write on a throttled link or uplink. The bytes of a write arrive together, so
/// small writes let both ends see steady progress, as packets would.
const MAX_THROTTLED_WRITE: usize = 16 << 10;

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
    pub(super) id: u64,
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    /// The writes that wait for the sender's uplink.
    pub(super) unsent: VecDeque<Bytes>,
    /// The writes that wait for the link between two regions, each with the time at which it leaves its
    /// machine.
    pub(super) queued: VecDeque<(Instant, Bytes)>,
    /// Whether this pipe waits for a turn on that link, or has the turn.
    pub(super) is_in_line: bool,
    /// The writes in flight, each with its arrival time.
    in_flight: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    /// The sender has shut down its write side.
    is_shut: bool,
    /// The receiver has dropped its end.
    is_closed: bool,
    pub(super) is_reset: bool,
    is_reset_at_reader: bool,
    /// Writes vanish without an error, as after one end has lost power.
    pub(super) is_lost: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    const fn new(id: u64, from: IpAddr, to: IpAddr) -> Self {
        Self {
            id,
            from,
            to,
            unsent: VecDeque::new(),
            queued: VecDeque::new(),
            is_in_line: false,
            in_flight: VecDeque::new(),
            bytes: 0,
            is_shut: false,
            is_closed: false,
            is_reset: false,
            is_reset_at_reader: false,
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

    /// Whether TCP would send no more of this pipe's data.
    pub(super) const fn is_broken(&self) -> bool {
        self.is_reset || self.is_lost || self.is_closed
    }

    /// Puts a write in flight, which has passed all shared links at `departure`.
    pub(super) fn depart(&mut self, network: &SimulatedNetwork, data: Bytes, departure: Instant) {
        // Keep the stream FIFO: this write must not arrive before the previous one.
        let earliest = self.in_flight.back().map_or(departure, |(last, _)| *last);
        let at = network.arrival((self.from, self.to), data.len(), departure, earliest);
        self.in_flight.push_back((at, data));
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    /// Delivers all data in flight now, or as soon as the regions of its ends allow.
    pub(super) fn hasten(&mut self, network: &SimulatedNetwork) {
        let now = Instant::now();
        let state = network.0.lock();
        let link = (self.from, self.to);
        let soon = state.region_latency(link).map_or(now, |(min, _)| now + min);
        self.in_flight.iter_mut().for_each(|(at, _)| *at = soon.min(*at));

        let unsent = self.unsent.drain(..);
        if state.region_link(link).is_some() || !self.queued.is_empty() {
            self.queued.extend(unsent.map(|data| (now, data)));
        } else {
            self.in_flight.extend(unsent.map(|data| (soon, data)));
        }
        drop(state);
        self.wake();
    }

    /// Loses what is in flight and all later writes. The writer is never told.
    pub(super) fn lose(&mut self, is_reader_told: bool) {
        self.is_lost = true;
        self.is_reset_at_reader = is_reader_told;
        self.bytes -= self.in_flight.drain(..).map(|(_, data)| data.len()).sum::<usize>();
        self.wake();
    }

    /// Resets the connection, so that both ends get an error.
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
    /// Fires when the next bytes arrive.
    sleep: Option<Pin<Box<Sleep>>>,
}

/// Creates both ends of a connection. Its two pipes get the IDs `id` and `id + 1`.
pub(super) fn connection(
    network: &SimulatedNetwork,
    id: u64,
    one: IpAddr,
    other: IpAddr,
) -> (SimulatedStream, SimulatedStream) {
    let forward = Arc::new(Mutex::new(Pipe::new(id, one, other)));
    let backward = Arc::new(Mutex::new(Pipe::new(id + 1, other, one)));
    let end = |incoming: &Arc<_>, outgoing: &Arc<_>| SimulatedStream {
        network: network.clone(),
        incoming: Arc::clone(incoming),
        outgoing: Arc::clone(outgoing),
        sleep: None,
    };
    (end(&backward, &forward), end(&forward, &backward))
}

/// Whether a read consumes the bytes that it returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Consume,
    Peek,
}

impl SimulatedStream {
    pub(super) const fn pipes(&self) -> [&Arc<Mutex<Pipe>>; 2] {
        [&self.outgoing, &self.incoming]
    }

    /// Waits for bytes, and copies them without consuming them.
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
                // Only a wake-up can bring new data.
                Err(None) => return Poll::Pending,
                // The next data is in flight, and arrives at this time.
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

    /// Reads the data that has arrived. If there is none, returns `Err` with the time at which to
    /// retry, or `Err(None)` to wait for a wake-up.
    fn read(
        &self,
        cx: &Context<'_>,
        into: &mut ReadBuf<'_>,
        access: Access,
    ) -> Result<io::Result<()>, Option<Instant>> {
        let mut pipe = self.incoming.lock();
        if pipe.is_reset || pipe.is_reset_at_reader {
            return Ok(Err(ErrorKind::ConnectionReset.into()));
        }
        pipe.reader = Some(cx.waker().clone());
        if self.network.is_cut(pipe.from, pipe.to) || self.network.is_paused(pipe.to) {
            return Err(None);
        }

        // A sender that has lost power sends no FIN, so the reader sees no end of file.
        let is_drained = pipe.unsent.is_empty() && pipe.queued.is_empty();
        let has_ended = pipe.is_shut && !pipe.is_lost && is_drained;
        match pipe.in_flight.front_mut() {
            None if has_ended => Ok(Ok(())),
            None => Err(None),
            Some((at, _)) if *at > Instant::now() => Err(Some(*at)),
            Some((_, bytes)) => {
                let length = bytes.len().min(into.remaining());
                into.put_slice(&bytes[..length]);
                if access == Access::Peek {
                    return Ok(Ok(()));
                }

                bytes.advance(length);
                if bytes.is_empty() {
                    pipe.in_flight.pop_front();
                }
                pipe.bytes -= length;
                if let Some(writer) = pipe.writer.take() {
                    writer.wake();
                }
                self.network.received(pipe.id, length);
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
        self.poll_bytes(cx, into, Access::Consume)
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.outgoing.lock();
        // A receiver that has lost power sends no RST, so writes to it still succeed.
        if pipe.is_reset || pipe.is_shut || (pipe.is_closed && !pipe.is_lost) {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }

        let uplink = self.network.uplink(pipe.from);
        let is_throttled = uplink.is_some() || self.network.is_slow((pipe.from, pipe.to));
        let max_write = if is_throttled { MAX_THROTTLED_WRITE } else { CAPACITY };
        let length = data.len().min(max_write).min(CAPACITY - pipe.bytes);
        let is_buffer_full = length == 0 && !data.is_empty();
        if is_buffer_full || self.network.is_paused(pipe.from) {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        pipe.bytes += length;
        let data = &data[..length];
        if pipe.is_lost {
            self.network.lose(pipe.id, (pipe.from, pipe.to), data);
            return Poll::Ready(Ok(length));
        }

        self.network.send(pipe.id, (pipe.from, pipe.to), data);
        let data = Bytes::copy_from_slice(data);
        match uplink {
            // An uplink already has this pipe in its turns.
            _ if !pipe.unsent.is_empty() => pipe.unsent.push_back(data),
            Some(uplink) => {
                pipe.unsent.push_back(data);
                _ = uplink.send(Arc::clone(&self.outgoing));
            }
            None => {
                pipe.queued.push_back((Instant::now(), data));
                self.network.forward(&self.outgoing, &mut pipe);
            }
        }
        Poll::Ready(Ok(length))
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
