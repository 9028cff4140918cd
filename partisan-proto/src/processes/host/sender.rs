//! Decides which messages may wait in the queue of a member that is about to connect.

use crate::interface::declaration::{is_between_servers, is_publication};
use crate::interface::{Routes, Send};
use crate::processes::envelope::as_cast;
use crate::types::Serial;

/// Who sends a message with [`Node::send_from`](crate::Node::send_from). That decides whether the
/// message waits for a member that is about to connect, and who learns of its loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Sender {
    /// An actor of the application. It gets no result, so its messages are queued.
    Actor(Serial),
    /// A process that gets the result. Its messages are queued only behind its own monitor or link
    /// to that node, because it may rely on that signal instead.
    Process(Serial),
    /// Code outside any process, which gets no result. Its messages are queued.
    Task,
    /// A server of the library, which has its own retries. Only the casts that it forwards are queued.
    Library,
    /// Like `Process`, for a sender that can wait. After [`QueueFull`](crate::CommandError::QueueFull),
    /// it sends again after each step of the node, until it gets another result than `QueueFull` or
    /// `LaneDown`. If that is an error, or if it gives up, it calls
    /// [`Node::on_send_abandoned`](crate::Node::on_send_abandoned).
    WaitingProcess(Serial),
    /// Nobody who could wait: a timer, or an actor that has crashed. The message passes backpressure, up
    /// to 32 MiB for one receiver and 256 MiB for all remote ones. Beyond that it gets `QueueFull`.
    Detached,
}

impl Sender {
    /// Whether the node may queue this message. A driver that finds no session on its fast path
    /// then passes the message to the node instead of refusing it.
    #[must_use]
    pub fn may_queue(self, routes: &Routes, send: &Send) -> bool {
        let Send { to, relay, destination, payload, .. } = send;
        let is_of_library = || {
            is_between_servers(destination, payload)
                || is_publication(payload)
                || (self == Self::Library && as_cast(payload).is_none())
        };
        routes.is_connecting(*to) && !routes.awaits_session(*to) && !relay && !is_of_library()
    }

    /// The process that may await a reply to this message until one of its monitors or links fires.
    pub(crate) fn watcher(self, send: &Send) -> Option<Serial> {
        match self {
            Self::Process(process) | Self::WaitingProcess(process) => Some(process),
            Self::Actor(actor) if as_cast(&send.payload).is_none() => Some(actor),
            _ => None,
        }
    }
}
