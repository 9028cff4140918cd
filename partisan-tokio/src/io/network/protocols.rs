//! Protocol sniffing, which lets a native node and an Erlang-compatible node share a port.
//!
//! The first bytes of a connection identify its protocol. A connection that is silent for 200 ms
//! goes to the Erlang node, because Erlang peers wait for a greeting. As a result they take 200 ms
//! longer to connect.

use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::stream::Stream;
use crate::types::sync::Mutex;

/// The version byte of Erlang's external term format. In both protocols a frame begins with a
/// 4-byte length, and this byte never follows it in a native node's first frame.
const ERLANG_TERM: u8 = 131;
/// The first byte of a TLS handshake, with which Erlang peers may begin. In neither protocol is the
/// first frame long enough for its length prefix to begin with this byte.
const TLS_HANDSHAKE: u8 = 22;
/// A peer that is silent this long is taken for an Erlang node, because native nodes send first.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait for the rest of the first five bytes.
const PREFIX_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to peek again while fewer than five bytes have arrived.
const PEEK_INTERVAL: Duration = Duration::from_millis(10);
/// How many connections may wait for the Erlang node.
#[cfg(feature = "erlang")]
const MAX_PENDING: usize = 64;

/// Where the connections of Erlang nodes go, if an Erlang node shares the port.
#[derive(Debug, Default)]
pub(crate) struct ErlangConnections(Mutex<Option<mpsc::Sender<Stream>>>);

impl ErlangConnections {
    /// Routes Erlang connections to the returned receiver until it is dropped. Returns `None` if
    /// another node has already claimed them.
    #[cfg(feature = "erlang")]
    pub(crate) fn claim(&self) -> Option<mpsc::Receiver<Stream>> {
        let mut receiver = self.0.lock();
        if receiver.as_ref().is_some_and(|receiver| !receiver.is_closed()) {
            return None;
        }
        let (sender, connections) = mpsc::channel(MAX_PENDING);
        *receiver = Some(sender);
        Some(connections)
    }

    /// The channel to the Erlang node that shares the port, if there is one.
    pub(crate) fn receiver(&self) -> Option<mpsc::Sender<Stream>> {
        self.0.lock().as_ref().filter(|receiver| !receiver.is_closed()).cloned()
    }
}

/// Peeks at the first bytes, without consuming them, to tell whether the peer is an Erlang node.
pub(crate) async fn speaks_erlang(stream: &mut Stream, permit: &OwnedSemaphorePermit) -> bool {
    let deadline = Instant::now() + PREFIX_TIMEOUT;
    // Stop waiting when the listener is out of permits, because the native node then gets the
    // connection and applies its limit on idle connections.
    let can_wait = || Instant::now() < deadline && permit.semaphore().available_permits() > 0;
    let mut first = [0; 5];
    loop {
        match timeout(SILENCE_TIMEOUT, stream.peek(&mut first)).await {
            // The peer is silent, so it is waiting for a greeting.
            Err(_) => return true,
            Ok(Ok(5)) => return first[4] == ERLANG_TERM || first[0] == TLS_HANDSHAKE,
            // `peek` returns the same bytes immediately until more arrive, so sleep to avoid
            // spinning.
            Ok(Ok(1..)) if can_wait() => sleep(PEEK_INTERVAL).await,
            // Leave a closed, failed or stalled connection to the native node, which cleans it up.
            Ok(_) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::Semaphore;

    #[tokio::test]
    async fn an_incomplete_prefix_does_not_hold_the_listeners_last_permit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut idle = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        idle.write_all(&[0]).await.unwrap();
        let stream = listener.accept().await.unwrap().0;
        stream.readable().await.unwrap();
        let mut stream = Stream::Tcp(stream);

        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        assert_eq!(
            timeout(PREFIX_TIMEOUT / 2, speaks_erlang(&mut stream, &permit)).await,
            Ok(false)
        );
    }
}
