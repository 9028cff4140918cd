//! The task of each listener. It passes new connections to the event loop, or to an Erlang node that
//! shares the port.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Driver;
use super::event_loop::LoopEvent;
use crate::io::network::protocols::speaks_erlang;
use crate::io::network::stream::{Listener, Stream};

/// Accepts connections until the node stops. Each takes a permit of `backlog` until its handshake
/// ends.
pub(super) async fn accept(mut listener: Listener, backlog: Arc<Semaphore>, driver: Arc<Driver>) {
    while let Ok(place) = Arc::clone(&backlog).acquire_owned().await {
        let errors = &driver.counters.accept_errors;
        let stream = listener.accept(driver.limits.tcp_timeout, errors).await;
        if let Some(erlang) = driver.erlang.receiver() {
            tokio::spawn(sort(stream, place, driver.events.clone(), erlang));
        } else if driver.events.send(LoopEvent::Accepted { stream, place }).await.is_err() {
            return;
        }
    }
}

/// Gives a new connection to the node whose protocol it speaks.
async fn sort(
    mut stream: Stream,
    place: OwnedSemaphorePermit,
    native: mpsc::Sender<LoopEvent>,
    erlang: mpsc::Sender<Stream>,
) {
    // An error means that the node has stopped. Then the connection is closed.
    if speaks_erlang(&mut stream, &place).await {
        let _ = erlang.send(stream).await;
    } else {
        let _ = native.send(LoopEvent::Accepted { stream, place }).await;
    }
}
