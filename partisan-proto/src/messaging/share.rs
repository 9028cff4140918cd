//! Maps each frame to its traffic class ([`Share`]), which has its own quota in a lane's send
//! queue.
//!
//! The class depends only on the frame, so the node and its driver always agree.

use super::delivery::is_relayed_probe;
use crate::interface::Share;
use crate::interface::declaration::{is_between_servers, is_control_handler};
use crate::types::HandlerId;
use crate::wire::{Destination, Frame, ProcessMessage};

impl Share {
    /// The traffic class of a frame with a payload.
    #[inline]
    #[must_use]
    pub fn of(frame: &Frame) -> Self {
        match frame {
            Frame::App { destination, payload } => Self::of_message(destination, payload),
            Frame::Request { .. } | Frame::Reply { .. } => Self::Calls,
            Frame::Reliable { .. } | Frame::Newest { .. } => Self::Acknowledged,
            Frame::Broadcast(message) => Self::of_broadcast(message.handler, message.hops),
            Frame::Relayed { header, payload } => match header.hops {
                // Acknowledgments and control traffic of services must not queue behind user data.
                _ if header.cargo.acknowledges() => Self::Library,
                _ if is_between_servers(&header.destination, payload) => Self::Library,
                // A probe must get into a queue that the messages before it have filled.
                _ if is_relayed_probe(&header.destination, payload) => Self::Library,
                // On its first hop a message is this node's own. Later it is forwarded for another.
                ..=1 => Self::Relayed,
                _ => Self::Forwarded,
            },
            Frame::Signal(signal) if matches!(**signal, ProcessMessage::Abandon { .. }) => {
                Self::Calls
            }
            Frame::Signal(_) => Self::Signals,
            Frame::Hello(_) | Frame::Control(_) | Frame::Refuse(_) => Self::Library,
        }
    }

    /// The traffic class of a plain message.
    #[inline]
    #[must_use]
    pub fn of_message(destination: &Destination, payload: &[u8]) -> Self {
        if is_between_servers(destination, payload) { Self::Library } else { Self::Messages }
    }

    /// The traffic class of a broadcast that arrives with this number of hops.
    pub(crate) fn of_broadcast(handler: HandlerId, hops: u8) -> Self {
        match hops {
            _ if is_control_handler(handler) => Self::Library,
            ..=1 => Self::Broadcasts,
            _ => Self::Forwarded,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::groups::{GROUP_HANDLER, GROUP_SERVER, NEWS_HANDLER};
    use crate::types::HandlerName;

    #[test]
    fn group_control_traffic_uses_the_library_share() {
        for name in [GROUP_HANDLER, NEWS_HANDLER] {
            let handler = HandlerId::of(&HandlerName::new(name).unwrap());
            assert_eq!(Share::of_broadcast(handler, 2), Share::Library);
        }
        let share = |name| Share::of_message(&Destination::name(name).unwrap(), b"news");
        assert_eq!([GROUP_SERVER, "groups"].map(share), [Share::Library, Share::Messages]);
    }
}
