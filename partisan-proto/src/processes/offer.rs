//! Messages that go into a mailbox at once, or not at all.

use bytes::Bytes;

use crate::types::{ChannelId, NodeId, Serial};

/// A message that an actor passes on to a process of its node: see
/// [`ActorContext::offering`](super::ActorContext::offering).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Offer {
    /// The receiver.
    pub to: Serial,
    /// The node that the receiver sees as the sender.
    pub from: NodeId,
    /// The channel that the receiver sees.
    pub channel: ChannelId,
    /// The content.
    pub payload: Bytes,
}

impl Offer {
    pub(crate) const fn new(to: Serial, from: NodeId, channel: ChannelId, payload: Bytes) -> Self {
        Self { to, from, channel, payload }
    }
}
