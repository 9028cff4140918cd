//! Chooses the path of an outgoing message, and keeps it from overtaking earlier operations.

use crate::interface::ProcessAct;
use crate::types::{ChannelId, Channels, CommandError, NodeId};
use crate::wire::Destination;

/// The path that an outgoing plain message takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendPath {
    /// Into a mailbox of this node.
    Local,
    /// On a lane to the peer, or by relay if there is none and the sender allows that.
    Lane,
    /// Through the node, which keeps the newest message of a monotonic channel.
    Monotonic,
}

impl SendPath {
    /// The path of a message from the node `me` to the node `to`.
    ///
    /// # Errors
    /// [`CommandError::UnknownChannel`] or [`CommandError::ReservedChannel`].
    #[inline]
    pub fn of(
        me: NodeId,
        to: NodeId,
        channel: ChannelId,
        channels: &Channels,
    ) -> Result<Self, CommandError> {
        match channels.options(channel) {
            None if channel.foreign_number().is_none() => {
                Err(CommandError::UnknownChannel(channel.0))
            }
            Some(_) if channel == ChannelId::MEMBERSHIP => Err(CommandError::ReservedChannel),
            _ if to == me => Ok(Self::Local),
            Some(options) if options.monotonic => Ok(Self::Monotonic),
            None if channels.is_monotonic(channel.resolve(channels.count())) => Ok(Self::Monotonic),
            _ => Ok(Self::Lane),
        }
    }
}

/// An ordering barrier: which senders must stay off the fast path until the event loop has handled
/// a process's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// Only the process or handle that issued the operation.
    Sender,
    /// All senders of the node. An application may set a monitor with one handle and send with
    /// another.
    Node,
}

impl Fence {
    /// The fence that an operation needs, or `None` if no other process can observe when the event
    /// loop handles it.
    #[must_use]
    pub const fn of(act: &ProcessAct) -> Option<Self> {
        match act {
            ProcessAct::Monitor { .. }
            | ProcessAct::Link(_)
            | ProcessAct::Unlink(_)
            | ProcessAct::Exit { .. } => Some(Self::Node),
            ProcessAct::Call { .. } | ProcessAct::Reply { .. } => Some(Self::Sender),
            _ => None,
        }
    }

    /// Whether a fence blocks messages to this destination. The inbox belongs to no process, so its
    /// messages are not ordered relative to signals and calls.
    #[inline]
    #[must_use]
    pub const fn stops(destination: &Destination) -> bool {
        !matches!(destination, Destination::Inbox)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ChannelName, ChannelOptions, Incarnation, ProcessId, Serial};

    #[test]
    fn the_channel_and_target_select_the_send_path() {
        let monotonic = ChannelOptions { monotonic: true, ..ChannelOptions::default() };
        let channels = Channels::new([(ChannelName::new("news").unwrap(), monotonic)]).unwrap();
        let me = NodeId::from_u64(1);
        let peer = NodeId::from_u64(2);
        let path = |to, channel| SendPath::of(me, to, channel, &channels);

        assert_eq!(path(peer, ChannelId::DEFAULT), Ok(SendPath::Lane));
        assert_eq!(path(peer, ChannelId(2)), Ok(SendPath::Monotonic));
        assert_eq!(path(me, ChannelId(2)), Ok(SendPath::Local));
        assert_eq!(path(me, ChannelId::MEMBERSHIP), Err(CommandError::ReservedChannel));
        assert_eq!(path(me, ChannelId(3)), Err(CommandError::UnknownChannel(3)));
    }

    #[test]
    fn a_link_fences_all_senders_except_messages_to_the_inbox() {
        let node = NodeId::from_u64(2);
        let birth = Incarnation(1);
        let serial = Serial(1);
        let link = ProcessAct::Link(ProcessId { node, birth, serial });
        assert_eq!(Fence::of(&link), Some(Fence::Node));
        assert!(Fence::stops(&Destination::name("server").unwrap()));
        assert!(!Fence::stops(&Destination::Inbox));
    }
}
