//! The task of each listener. It passes new connections to the event loop, or to an Erlang node
//! that shares the port.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Driver;
use super::event_loop::LoopEvent;
use crate::io::network::protocols::speaks_erlang;
use crate::io::network::stream::{Listener, Stream};

/// Accepts connections until the node stops. Each takes a permit of `backlog` until its handshake
/// ends.
pub(super) async fn accept(mut listener: Listener, backlog: Arc<Semaphore>, driver: Arc<Driver>) {
    while let Ok(backlog_permit) = Arc::clone(&backlog).acquire_owned().await {
        let errors = &driver.counters.accept_errors;
        let stream = listener.accept(driver.limits.tcp_timeout, errors).await;
        if let Some(erlang) = driver.erlang.receiver() {
            tokio::spawn(route_by_protocol(stream, backlog_permit, driver.events.clone(), erlang));
        } else if driver.events.send(LoopEvent::Accepted { stream, backlog_permit }).await.is_err()
        {
            return;
        }
    }
}

/// Detects a new connection's protocol, and passes it to the native node or the Erlang node.
async fn route_by_protocol(
    mut stream: Stream,
    backlog_permit: OwnedSemaphorePermit,
    native: mpsc::Sender<LoopEvent>,
    erlang: mpsc::Sender<Stream>,
) {
    // An error means that the node has stopped. Then the connection is closed.
    if speaks_erlang(&mut stream, &backlog_permit).await {
        let _ = erlang.send(stream).await;
    } else {
        let _ = native.send(LoopEvent::Accepted { stream, backlog_permit }).await;
    }
}
