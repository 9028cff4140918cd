//! A listening socket of the HTTP server, which two runtimes may share.
//!
//! An application may serve HTTP from another runtime so that `/live` and `/metrics` answer while
//! the node's runtime hangs. But the caller's runtime may stop running at any moment, which would
//! strand its connections. So it hands each one to the node's runtime, and serves only those that
//! are left waiting.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::MAX_CONNECTIONS;
use crate::types::sync::Mutex;

/// How long a connection waits for the node's runtime before the caller's serves it.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(100);

type Accepted = io::Result<(TcpStream, SocketAddr)>;

/// The runtime on which an acceptor runs.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Node,
    Caller,
}

#[derive(Debug)]
pub(super) struct Port {
    /// `None` once the port is closed.
    sockets: Mutex<Option<Sockets>>,
    handed_over: Notify,
}

/// No code of the application runs under the lock.
impl RefUnwindSafe for Port {}

#[derive(Debug)]
struct Sockets {
    on_node: TcpListener,
    on_caller: Option<TcpListener>,
    waiting: VecDeque<Waiting>,
}

/// A connection that the caller's runtime has accepted, and that belongs to no runtime yet.
#[derive(Debug)]
struct Waiting {
    stream: std::net::TcpStream,
    from: SocketAddr,
    deadline: Instant,
}

/// Dropping this closes the port at once, even if neither runtime is running.
#[derive(Debug)]
pub(super) struct CloseOnDrop(pub(super) Arc<Port>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.sockets.lock().take();
    }
}

/// Registers the same socket with the current runtime. Returns `None` if that has no sockets.
pub(super) fn duplicate(listener: &TcpListener) -> Option<TcpListener> {
    let socket = SockRef::from(listener).try_clone().ok()?;
    socket.set_nonblocking(true).ok()?;
    catch_unwind(|| TcpListener::from_std(socket.into())).ok()?.ok()
}

impl Port {
    pub(super) fn new(on_node: TcpListener, on_caller: Option<TcpListener>) -> Self {
        let sockets = Sockets { on_node, on_caller, waiting: VecDeque::new() };
        Self { sockets: Mutex::new(Some(sockets)), handed_over: Notify::new() }
    }

    /// Returns the next connection that `side` should serve. This is cancel safe.
    pub(super) async fn accept(&self, side: Side) -> Accepted {
        match side {
            Side::Node => self.accept_on_node().await,
            Side::Caller => self.accept_on_caller().await,
        }
    }

    async fn accept_on_node(&self) -> Accepted {
        loop {
            if let Some(accepted) = self.take_waiting(|_| true) {
                return accepted;
            }
            tokio::select! {
                biased;
                () = self.handed_over.notified() => {}
                accepted = poll_fn(|cx| self.poll_accept(Side::Node, cx)) => return accepted,
            }
        }
    }

    async fn accept_on_caller(&self) -> Accepted {
        loop {
            let now = Instant::now();
            if let Some(accepted) = self.take_waiting(|waiting| waiting.deadline <= now) {
                return accepted;
            }
            let deadline = self.next_deadline();
            tokio::select! {
                biased;
                () = sleep_until(deadline.unwrap_or(now)), if deadline.is_some() => {}
                accepted = poll_fn(|cx| self.poll_accept(Side::Caller, cx)) => {
                    let (stream, from) = accepted?;
                    self.hand_over(stream.into_std()?, from);
                }
            }
        }
    }

    fn poll_accept(&self, side: Side, cx: &mut Context<'_>) -> Poll<Accepted> {
        let sockets = self.sockets.lock();
        let listener = sockets.as_ref().and_then(|sockets| match side {
            Side::Node => Some(&sockets.on_node),
            // With a full queue, the next deadline wakes the task.
            Side::Caller if sockets.waiting.len() >= MAX_CONNECTIONS => None,
            Side::Caller => sockets.on_caller.as_ref(),
        });
        listener.map_or(Poll::Pending, |listener| listener.poll_accept(cx))
    }

    fn hand_over(&self, stream: std::net::TcpStream, from: SocketAddr) {
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        if let Some(sockets) = self.sockets.lock().as_mut() {
            sockets.waiting.push_back(Waiting { stream, from, deadline });
        }
        self.handed_over.notify_one();
    }

    fn next_deadline(&self) -> Option<Instant> {
        Some(self.sockets.lock().as_ref()?.waiting.front()?.deadline)
    }

    /// Moves the oldest waiting connection to the current runtime, if `is_due` accepts it.
    fn take_waiting(&self, is_due: impl Fn(&Waiting) -> bool) -> Option<Accepted> {
        let mut sockets = self.sockets.lock();
        let waiting = &mut sockets.as_mut()?.waiting;
        waiting.front().filter(|oldest| is_due(oldest))?;
        let Waiting { stream, from, .. } = waiting.pop_front()?;
        Some(TcpStream::from_std(stream).map(|stream| (stream, from)))
    }
}
