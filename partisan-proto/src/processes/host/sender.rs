//! Decides which messages may wait in the queue of a member that is about to connect.

use crate::interface::declaration::{is_between_servers, is_publication};
pub use crate::interface::sender::Sender;
use crate::interface::{Routes, Send};
use crate::processes::envelope::as_cast;
use crate::types::Serial;

impl Sender {
    /// Whether the node may queue this message. A driver that finds no session on its fast path
    /// then passes the message to the node instead of refusing it.
    #[must_use]
    #[doc(hidden)]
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
