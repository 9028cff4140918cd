//! Messages and signals that must not overtake the calls that wait for their lane.
//!
//! What one process does to another takes effect in order, and a node does not know which process sends a
//! message. So such a frame *follows*: it joins the backlog, and leaves in the order of its arrival. If it
//! waited until the backlog is empty, busy callers would starve it.
//!
//! The servers of the library keep their order among themselves, and pass all frames of the application.

use core::hash::{Hash, Hasher};

use super::backlog::{CallMessage, HEADER, Outgoing};
use super::pace::PROBER;
use super::{CallDriver, CallRoute, CallTable, Calls};
use crate::interface::Share;
use crate::interface::declaration::{is_between_servers, is_control_request, is_control_server};
use crate::types::{Incarnation, ReplyTo, RequestId, Serial};
use crate::wire::{Destination, Frame, ProcessMessage, ServerAt};

/// A `Node` takes no more messages or signals for a lane while so many bytes of their share follow calls.
const FOLLOWER_BYTES_MAX: usize = 256 << 10;

/// A frame that waits behind calls.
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

/// What a request is for, as far as it shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It is for the server of a service.
    Service,
    /// It looks like a question of the library. A payload of the application may look the same.
    Question,
    Other,
}

impl Purpose {
    #[inline]
    pub(super) fn of(to: &ServerAt, payload: &[u8]) -> Self {
        match to {
            ServerAt::Name(name) if is_control_server(name.as_str()) => Self::Service,
            ServerAt::Function(name) if name.is_reserved() => Self::Question,
            ServerAt::Function(_) => Self::Other,
            _ if is_control_request(payload) => Self::Question,
            _ => Self::Other,
        }
    }

    /// Whether the request and its answer pass the frames of the application. `party` is the caller or the
    /// server, whichever lives on this node. The calls that a router of keys passes on do not.
    #[inline]
    pub(super) fn is_of_library<C>(self, table: &CallTable<C>, party: Option<Serial>) -> bool {
        let is_known = || party.is_some_and(|party| table.library.contains(&party));
        self == Self::Service || self == Self::Question && is_known()
    }
}

/// The bytes with which a frame counts while it follows calls. For drivers.
#[must_use]
#[cfg_attr(not(api_check), doc(hidden))]
pub fn follower_bytes(frame: &Frame) -> usize {
    HEADER + frame.payload_frame_len()
}

impl<D: CallDriver> Calls<D> {
    /// Keeps a frame that is no part of a call, if it must not overtake what waits for its connection.
    /// Otherwise returns it, and the driver sends it.
    ///
    /// [`Calls::flush`] passes a kept frame to [`CallDriver::send`]. The driver bounds the kept frames: it
    /// counts their `follower_bytes` as if they were in the queue of the connection.
    pub fn follow(&mut self, route: CallRoute, frame: Frame) -> Option<Frame> {
        let now = self.0.now();
        let mut table = self.0.table();
        let load = table.backlog.load(route);
        let (share, must_wait) = match &frame {
            Frame::App { destination, payload } if is_between_servers(destination, payload) => {
                (Share::Library, load.of_library > 0)
            }
            // The inbox belongs to no process, and acknowledged messages have no order with calls.
            Frame::App { destination: Destination::Inbox, .. } => {
                (Share::Messages, load.followers > 0)
            }
            Frame::Reliable { .. } => (Share::Acknowledged, load.followers > 0),
            Frame::App { .. } => (Share::Messages, load.followers + load.for_processes > 0),
            Frame::Signal(signal) if !matches!(**signal, ProcessMessage::Abandon { .. }) => {
                (Share::Signals, load.followers + load.for_processes > 0)
            }
            _ => return Some(frame),
        };
        if !must_wait {
            return Some(frame);
        }
        let request = RequestId { owner: PROBER, number: 0 };
        let address = ReplyTo { node: route.peer, birth: Incarnation::NONE, request };
        let mut outgoing =
            Outgoing::exempt(address, CallMessage::Follower(Follower { frame, share }));
        outgoing.wait.is_of_library = share == Share::Library;
        table.defer(now, route, outgoing);
        drop(table);
        self.0.on_blocked(route);
        None
    }

    /// Sends the frames that follow calls, without those calls. The driver calls this before the goodbye
    /// of its node: the senders were told that these frames are queued.
    pub fn flush_followers(&mut self) {
        let followers = self.0.table().backlog.take_followers();
        for (route, frame) in followers {
            // This fails when the connection has closed.
            _ = self.0.send(route, frame);
        }
    }
}

impl<C> CallTable<C> {
    /// Notes that a process is a server of the library or its helper, until it ends. For drivers.
    pub fn add_library_process(&mut self, process: Serial) {
        self.library.insert(process);
    }

    /// Whether more frames of this share may follow the calls on a route.
    pub(crate) fn has_room_behind(&self, route: CallRoute, share: Share) -> bool {
        self.backlog.follower_bytes(route, share) < FOLLOWER_BYTES_MAX
    }
}
