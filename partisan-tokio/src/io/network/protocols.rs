//! Tells the two protocols apart that may share a port: that of native nodes, and that of Erlang
//! clusters.
//!
//! One address then serves both. The first bytes of a connection decide. A connection that is silent
//! for 200 ms goes to the Erlang node, because Erlang nodes wait for a greeting. The price is that they
//! connect 200 ms later.

use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::stream::Stream;
use crate::types::sync::Mutex;

/// In both protocols the first byte after the length of a frame tells what follows. Erlang's terms
/// begin with this one, and no first frame of a native node does.
const ERLANG_TERM: u8 = 131;
/// The first byte of a TLS handshake, with which Erlang nodes may begin. No first frame of either
/// protocol is so long that it begins with this byte.
const TLS_HANDSHAKE: u8 = 22;
/// Native nodes speak first. Erlang nodes mostly wait for a greeting.
const SILENCE: Duration = Duration::from_millis(200);
/// How long the first bytes may take once the first of them has arrived.
const FIRST_BYTES: Duration = Duration::from_secs(5);
/// The time between two looks at incomplete first bytes.
const NEXT_LOOK: Duration = Duration::from_millis(10);
/// How many connections may wait for the Erlang node.
const WAITING: usize = 64;

/// Where the connections of Erlang nodes go, if an Erlang node shares the port.
#[derive(Debug, Default)]
pub(crate) struct ErlangConnections(Mutex<Option<mpsc::Sender<Stream>>>);

impl ErlangConnections {
    /// Takes the connections of Erlang nodes from now on, until the receiver is dropped. `None` if
    /// another node takes them.
    pub(crate) fn claim(&self) -> Option<mpsc::Receiver<Stream>> {
        let mut receiver = self.0.lock();
        if receiver.as_ref().is_some_and(|receiver| !receiver.is_closed()) {
            return None;
        }
        let (sender, connections) = mpsc::channel(WAITING);
        *receiver = Some(sender);
        Some(connections)
    }

    /// The way to the Erlang node that shares the port.
    pub(crate) fn receiver(&self) -> Option<mpsc::Sender<Stream>> {
        self.0.lock().as_ref().filter(|receiver| !receiver.is_closed()).cloned()
    }
}

/// Looks at the first bytes without taking them.
pub(crate) async fn speaks_erlang(stream: &mut Stream, place: &OwnedSemaphorePermit) -> bool {
    let deadline = Instant::now() + FIRST_BYTES;
    // When the listener has no room left, the native node takes the connection and bounds the idle ones.
    let can_wait = || Instant::now() < deadline && place.semaphore().available_permits() > 0;
    let mut first = [0; 5];
    loop {
        match timeout(SILENCE, stream.peek(&mut first)).await {
            Err(_) => return true,
            Ok(Ok(5)) => return first[4] == ERLANG_TERM || first[0] == TLS_HANDSHAKE,
            // Looking again returns the same bytes at once until more arrive.
            Ok(Ok(1..)) if can_wait() => sleep(NEXT_LOOK).await,
            // The native node finds out that the connection is broken.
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
    async fn an_incomplete_start_does_not_keep_the_last_place_of_the_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut idle = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        idle.write_all(&[0]).await.unwrap();
        let stream = listener.accept().await.unwrap().0;
        stream.readable().await.unwrap();
        let mut stream = Stream::Tcp(stream);
        let place = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        assert_eq!(timeout(FIRST_BYTES / 2, speaks_erlang(&mut stream, &place)).await, Ok(false));
    }
}
