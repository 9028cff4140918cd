//! What the connections do when their tasks are dropped with the runtime, as when `main` returns.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Connection, Driver};
use crate::types::sync::Mutex;

/// Sockets that stay open until the last connection's task is gone, because all those tasks share this.
pub(crate) type LastSockets = Mutex<Vec<Box<dyn Any + Send>>>;

/// Whether a task that is being dropped should still write what its socket takes.
pub(super) fn writes_at_exit(driver: &Driver) -> bool {
    driver.machine.writes_at_exit()
        && !driver.shutdown.is_aborted.load(Ordering::Acquire)
        && !std::thread::panicking()
}

/// A connection's stream. If that of a membership connection is dropped while in use, it closes only after the lanes
/// have written. Otherwise the peer would end the session, and not read them.
pub(super) struct Socket<'a, S: Send + 'static> {
    stream: Option<S>,
    connection: &'a Connection,
    driver: &'a Driver,
    last: Arc<LastSockets>,
}

impl<'a, S: Send + 'static> Socket<'a, S> {
    pub(super) fn new(stream: S, connection: &'a Connection, driver: &'a Driver) -> Self {
        let mut shared = driver.shutdown.last_sockets.lock();
        let last = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&last);
        Self { stream: Some(stream), connection, driver, last }
    }

    pub(super) fn stream(&mut self) -> &mut S {
        self.stream.as_mut().expect("only `into_stream` and `drop` take the stream")
    }

    pub(super) fn into_stream(mut self) -> S {
        self.stream.take().expect("only `into_stream` and `drop` take the stream")
    }
}

impl<S: Send + 'static> Drop for Socket<'_, S> {
    fn drop(&mut self) {
        if let Some(stream) = self.stream.take()
            && self.connection.is_membership()
            && writes_at_exit(self.driver)
        {
            self.last.lock().push(Box::new(stream));
        }
    }
}
