//! A second acceptor for the HTTP port, on the runtime that called `serve_http`.
//!
//! An application may serve HTTP from another runtime so that `/live` and `/metrics` answer while
//! the node's runtime hangs. So both runtimes accept from the same socket. The node's alone suffices
//! once the caller's has ended or is not running.

use std::panic::catch_unwind;
use std::sync::Arc;
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;

use super::{Site, accept};
use crate::io::NodeRuntime;
use crate::types::sync::Mutex;

/// Dropping this closes its socket at once, even if the caller's runtime is not running.
pub(super) struct Standby {
    listener: Arc<Mutex<Option<TcpListener>>>,
    task: AbortHandle,
}

impl Standby {
    /// Returns `None` unless the caller has a runtime of its own, with timers and sockets.
    pub(super) fn start(listener: &TcpListener, site: &Arc<Site>) -> Option<Self> {
        let caller = site.node.driver.runtime.of_caller().filter(|_| NodeRuntime::has_timers())?;
        let socket = SockRef::from(listener).try_clone().ok()?;
        socket.set_nonblocking(true).ok()?;
        let listener = catch_unwind(|| TcpListener::from_std(socket.into())).ok()?.ok()?;

        let listener = Arc::new(Mutex::new(Some(listener)));
        let shared = Arc::clone(&listener);
        let poll_accept = move |cx: &mut Context<'_>| match &*shared.lock() {
            Some(listener) => listener.poll_accept(cx),
            None => Poll::Pending,
        };
        let task = caller.spawn(accept(poll_accept, Arc::clone(site))).abort_handle();
        Some(Self { listener, task })
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.task.abort();
        self.listener.lock().take();
    }
}
