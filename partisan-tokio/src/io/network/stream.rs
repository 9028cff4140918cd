//! Connections and listeners, on TCP or in a simulated network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;

use super::socket::prepare;
use super::tcp::Tcp;
use crate::io::simulated::{SimulatedListener, SimulatedStream};

/// The backoff after the first failed accept. It doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A connection to another node.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Simulated(SimulatedStream),
}

impl Stream {
    /// Whether to align read buffers, which speeds up the kernel's copies. A simulation must not,
    /// because read sizes would then depend on heap addresses and be nondeterministic.
    pub(crate) const fn prefers_aligned_reads(&self) -> bool {
        matches!(self, Self::Tcp(_))
    }

    /// The reading and the writing half. On TCP they share no lock.
    pub(crate) fn split(&mut self) -> (impl AsyncRead + Unpin, impl AsyncWrite + Unpin) {
        match self {
            Self::Tcp(stream) => {
                let (from, to) = stream.split();
                (Either::Left(Tcp(from)), Either::Left(Tcp(to)))
            }
            Self::Simulated(stream) => {
                let (from, to) = tokio::io::split(stream);
                (Either::Right(from), Either::Right(to))
            }
        }
    }

    /// The address of the peer, if the operating system knows it.
    pub(crate) fn peer_ip(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp(stream) => stream.peer_addr().ok().map(|address| address.ip()),
            Self::Simulated(_) => None,
        }
    }

    /// Waits for bytes, and copies them without consuming them.
    pub(super) async fn peek(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.peek(into).await,
            Self::Simulated(stream) => stream.peek(into).await,
        }
    }

    /// The socket, for TLS. Simulated connections are never encrypted.
    pub(in crate::io) fn into_tcp(self) -> io::Result<Tcp> {
        match self {
            Self::Tcp(stream) => Ok(Tcp(stream)),
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Accepts connections.
#[derive(Debug)]
pub(crate) enum Listener {
    Tcp(TcpListener),
    Simulated(SimulatedListener),
}

impl Listener {
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated(listener) => Ok(listener.at),
        }
    }

    /// Whether this is an IPv6 socket that refuses IPv4 connections.
    pub(crate) fn is_ipv6_only(&self) -> bool {
        let Self::Tcp(listener) = self else { return false };
        listener.local_addr().is_ok_and(|address| address.is_ipv6())
            && socket2::SockRef::from(listener).only_v6().unwrap_or_default()
    }

    /// Accepts a connection. `tcp_timeout` is the idle time before TCP keep-alive probes begin.
    ///
    /// Errors, such as too many open files or a connection that is closed already, are counted in
    /// `errors`. The listener then retries with exponential backoff.
    pub(crate) async fn accept(&mut self, tcp_timeout: Duration, errors: &AtomicU64) -> Stream {
        let mut backoff = MIN_BACKOFF;
        loop {
            match self.try_accept(tcp_timeout).await {
                Ok(stream) => return stream,
                // Log only the first error, so that a lasting failure does not flood the log.
                Err(error) if errors.fetch_add(1, Ordering::Relaxed) == 0 => {
                    tracing::warn!(%error, "cannot accept connections; retrying with backoff");
                }
                Err(_) => {}
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn try_accept(&mut self, tcp_timeout: Duration) -> io::Result<Stream> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                prepare(&stream, tcp_timeout);
                tracing::debug!(%from, "accepted");
                Ok(Stream::Tcp(stream))
            }
            Self::Simulated(listener) => listener.accept().await.map(Stream::Simulated),
        }
    }
}
