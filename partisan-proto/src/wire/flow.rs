//! Flow control: a receiver (a mailbox, or a handler of broadcasts) pauses and resumes its senders.
//! A node also reports that bytes still arrive on a slow lane.

use core::hash::Hasher;

use serde::{Deserialize, Serialize};

use super::{Destination, StableHasher};
use crate::types::{ChannelName, HandlerId};

/// Flow control messages from a node to its senders. A pause does not outlast the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum FlowMessage {
    /// Pause sending to this receiver. It still accepts messages that are already in flight.
    #[doc(alias = "pause")]
    Hold(ReceiverId),
    /// Send to this receiver again.
    Resume(ReceiverId),
    /// A keepalive: the sender of this message is still receiving bytes on this lane. A ping or its
    /// reply may be delayed there behind a large message.
    Arriving {
        /// The channel of the lane.
        channel: ChannelName,
        /// The number of the lane within the channel.
        lane: u8,
    },
}

/// Identifies a receiver within a node: a hash of the destination.
///
/// Two receivers of one node with the same hash would pause each other's senders. With a million
/// mailboxes the chance of that is one in 37 million.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ReceiverId(pub u64);

impl ReceiverId {
    /// The receiver of messages for this destination.
    #[must_use]
    pub fn of(destination: &Destination) -> Self {
        let mut hasher = StableHasher::default();
        match destination {
            Destination::Inbox => hasher.write_u64(0),
            Destination::Name(_) => {
                hasher.write_u64(1);
                hasher.write(destination.as_name().unwrap_or_default().as_bytes());
            }
            Destination::Process(at) => {
                hasher.write_u64(2);
                hasher.write_u64(at.birth.0);
                hasher.write_u64(at.serial.0);
            }
        }
        Self(hasher.finish())
    }

    /// The subscribers to broadcasts with this handler.
    #[must_use]
    pub fn of_handler(handler: HandlerId) -> Self {
        let mut hasher = StableHasher::default();
        hasher.write_u64(3);
        hasher.write_u64(handler.as_u64());
        Self(hasher.finish())
    }
}
