//! Keeps messages and signals in FIFO order with the calls that are queued for their lane.
//!
//! What one process sends to another must take effect in order, and a node does not know which
//! process has sent a message. So a message or signal for a lane with queued calls becomes a
//! *follower*: it joins the backlog, and leaves in arrival order. If it waited for an empty backlog
//! instead, busy callers could starve it.
//!
//! Frames of library servers stay in order among themselves, and overtake all application frames.

use core::hash::{Hash, Hasher};

use super::backlog::{FRAME_OVERHEAD, Outgoing};
use super::{CallDriver, CallRoute, CallTable, Calls};
use crate::connections::is_message_probe;
use crate::interface::Share;
use crate::interface::declaration::{is_between_servers, is_control_request, is_control_server};
use crate::messaging::delivery::is_probe;
use crate::types::Serial;
use crate::wire::{Destination, Frame, ProcessMessage, ServerAt};

/// A `Node` accepts no more messages or signals for a lane while this many bytes of the same
/// traffic class ([`Share`]) are queued behind calls.
const MAX_FOLLOWER_BYTES: usize = 256 << 10;

/// A message or signal that is queued behind calls.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) frame: Frame,
    pub(super) share: Share,
}

impl Hash for Follower {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.share, self.frame.payload_frame_len()).hash(state);
    }
}

/// Classifies a request by its address and payload, to give library traffic priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The request is for the server of a library service.
    Service,
    /// The request looks like a library query, but an application payload may look the same.
    Query,
    Other,
}

impl Purpose {
    #[inline]
    pub(super) fn of(to: &ServerAt, payload: &[u8]) -> Self {
        match to {
            ServerAt::Name(name) if is_control_server(name.as_str()) => Self::Service,
            ServerAt::Function(name) if name.is_reserved() => Self::Query,
            ServerAt::Function(_) => Self::Other,
            _ if is_control_request(payload) => Self::Query,
            _ => Self::Other,
        }
    }

    /// Whether the request and its reply overtake application frames. `party` is the caller or the
    /// server, whichever is local. The calls that a keyed router forwards get no priority.
    #[inline]
    pub(super) fn is_of_library<C>(self, table: &CallTable<C>, party: Option<Serial>) -> bool {
        let is_known = || party.is_some_and(|party| table.of_library.contains(&party));
        self == Self::Service || self == Self::Query && is_known()
    }
}

/// The bytes that a frame counts toward the queue limit while it is queued behind calls. For
/// drivers.
#[must_use]
#[doc(hidden)]
pub fn follower_bytes(frame: &Frame) -> usize {
    FRAME_OVERHEAD + frame.payload_frame_len()
}

impl<D: CallDriver> Calls<D> {
    /// Queues a message or signal if it must not overtake the frames in the backlog of its
    /// connection. Otherwise returns the frame, and the driver sends it.
    ///
    /// [`Calls::flush`] passes a queued frame to [`CallDriver::send`]. The driver must bound these
    /// frames, by counting their `follower_bytes` toward the send queue of the connection.
    #[doc(alias = "queue_behind_calls")]
    pub fn follow(&mut self, route: CallRoute, frame: Frame) -> Option<Frame> {
        let now = self.0.now();
        let mut table = self.0.table();
        let load = table.backlog.load(route);

        let (share, must_wait) = match &frame {
            Frame::App { destination, payload } if is_between_servers(destination, payload) => {
                (Share::Library, load.of_library > 0)
            }
            // These need not wait for calls: the inbox belongs to no process, and acknowledged
            // messages and their probes are not ordered with calls.
            Frame::App { destination: Destination::Inbox, .. } => {
                (Share::Messages, load.followers > 0)
            }
            Frame::Reliable { .. } => (Share::Acknowledged, load.followers > 0),
            Frame::Signal(signal) if is_probe(signal) || is_message_probe(signal) => {
                (Share::Signals, load.followers > 0)
            }
            Frame::App { .. } => (Share::Messages, load.followers + load.for_processes > 0),
            Frame::Signal(signal) if !matches!(**signal, ProcessMessage::Abandon { .. }) => {
                // `for_processes` omits the replies to node handles, but those can monitor too.
                let is_for_handle = matches!(**signal,
                    ProcessMessage::Down { monitor, .. } if monitor.owner == Serial::NODE);
                let replies = if is_for_handle { load.replies } else { 0 };
                (Share::Signals, load.followers + load.for_processes + replies > 0)
            }
            _ => return Some(frame),
        };
        if !must_wait {
            return Some(frame);
        }

        let outgoing = Outgoing::follower(route.peer, Follower { frame, share });
        table.defer(now, route, outgoing);
        drop(table);
        self.0.on_blocked(route);
        None
    }

    /// Sends the messages and signals that are queued behind calls, but not those calls. The driver
    /// calls this before its node sends the goodbye, because the senders were already told that
    /// these frames are queued.
    pub fn flush_followers(&mut self) {
        let followers = self.0.table().backlog.take_followers();
        for (route, frame) in followers {
            // This fails when the connection has closed.
            _ = self.0.send(route, frame);
        }
    }
}

impl<C> CallTable<C> {
    /// Marks a process as a library server or one of its helpers, until it exits. For drivers.
    pub fn add_library_process(&mut self, process: Serial) {
        self.of_library.insert(process);
    }

    /// Whether more frames of this traffic class may be queued behind the calls on a route.
    pub(crate) fn can_queue_follower(&self, route: CallRoute, share: Share) -> bool {
        self.backlog.follower_bytes(route, share) < MAX_FOLLOWER_BYTES
    }
}
