//! Connections and listeners, on TCP or in a simulated network.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::socket::prepare;
use crate::io::simulated::{SimulatedListener, SimulatedStream};

/// A connection to another node that is not served yet.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Simulated(SimulatedStream),
}

/// What is read and written through one more layer: encryption, or a simulated network.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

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

    /// The next connection. `tcp_timeout` is the time of silence after which the system probes it.
    pub(super) async fn accept(&mut self, tcp_timeout: Duration) -> io::Result<Stream> {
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
