//! Plumtree's control messages: IHAVE, GRAFT, PRUNE, heartbeats and anti-entropy.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::{Bounded, MAX_KEY};
use crate::types::{HandlerId, Instance, MessageId};

/// The maximum number of heartbeats in one message.
pub(crate) const MAX_HEARTBEATS: usize = 256;
/// The maximum number of entries in one IHAVE or GRAFT. With keys of maximum length, they fill
/// about half a control frame.
pub(crate) const MAX_ANNOUNCED: usize = 128;
/// The maximum number of message IDs in one [`PlumtreeMessage::NotFound`].
pub(crate) const MAX_NOT_FOUND: usize = 1024;
/// The maximum number of ranges in one [`Holdings`].
pub(crate) const MAX_HOLDINGS: usize = 1024;

/// The messages that maintain broadcast trees: see `messaging::broadcast`. The broadcast messages
/// themselves travel in frames of their own ([`BroadcastMessage`](super::BroadcastMessage)).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum PlumtreeMessage {
    /// Heartbeats of the roots of some trees. Nodes flood them: the first copy to arrive shows the
    /// fastest path from the root.
    Heartbeats(Bounded<Heartbeat, MAX_HEARTBEATS>),
    /// Makes the link lazy in this tree, so that the receiver sends IHAVEs instead of payloads (the
    /// paper's `PRUNE`).
    Prune(TreeId),
    /// Announces messages that the sender has (the paper's `IHAVE`).
    IHave(Bounded<Announcement, MAX_ANNOUNCED>),
    /// Requests missing messages, and makes the link eager (the paper's `GRAFT`).
    Graft(Box<Graft>),
    /// The sender no longer has these messages.
    NotFound(Bounded<MessageId, MAX_NOT_FOUND>),
    /// Anti-entropy: the ranges of messages in the sender's cache. A long list takes several
    /// frames.
    Holdings(Holdings),
    /// Tells a neighbor that the cluster uses broadcasts, so that it activates Plumtree. Sent to
    /// neighbors that get no other Plumtree message.
    Awake,
}

/// A broadcast tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum TreeId {
    /// The tree for the messages of all senders that have no tree of their own.
    Shared,
    /// The tree of one sender.
    Own(Instance),
}

/// See [`PlumtreeMessage::Heartbeats`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Heartbeat {
    /// The root that sent the heartbeat.
    pub root: Instance,
    /// Whether the heartbeat is for the root's own tree. Otherwise it is for the shared tree.
    pub own: bool,
    /// The heartbeat's sequence number, which increases for each root.
    pub number: u64,
    /// The sender's distance from the root, in hops; 255 means 255 or more.
    pub hops: u8,
    /// Whether the receiver is the sender's parent in the tree.
    pub parent: bool,
}

/// One entry of an IHAVE message.
#[doc(alias = "IHAVE")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Announcement {
    /// The identifier of the message.
    pub id: MessageId,
    /// The hop count that the message would have if the sender pushed it to the receiver.
    pub hops: u8,
    /// Whether the message travels along its origin's per-sender tree instead of the shared tree.
    pub own: bool,
    /// The message's handler and key, if the application stores the message.
    pub subject: Option<Box<Subject>>,
}

impl Announcement {
    /// The hop count that says that a requested payload is on its way. Regular IHAVEs have at least one hop.
    pub(crate) const IN_TRANSIT: u8 = 0;
}

/// The handler and key that identify a message in an application's store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Subject {
    /// The handler.
    pub handler: HandlerId,
    /// The key.
    pub key: Bounded<u8, MAX_KEY>,
}

/// See [`PlumtreeMessage::Graft`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Graft {
    /// The tree in which this link becomes eager. `None` leaves the link unchanged.
    pub tree: Option<TreeId>,
    /// The messages that the sender wants.
    pub wanted: Bounded<Wanted, MAX_ANNOUNCED>,
}

/// One message that the sender of a [`Graft`] wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Wanted {
    /// The identifier of the message.
    pub id: MessageId,
    /// The handler's key for the message, as it was announced.
    pub subject: Option<Box<Subject>>,
}

/// A digest of a node's cache, for anti-entropy. See [`PlumtreeMessage::Holdings`].
#[doc(alias = "digest")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Holdings {
    /// Whether the receiver should reply with its own ranges.
    pub answer: bool,
    /// The messages, as ranges of sequence numbers per origin.
    pub ranges: Bounded<Range, MAX_HOLDINGS>,
}

/// A range of messages of one origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct Range {
    /// The origin.
    pub origin: Instance,
    /// The sequence number of the first message.
    pub first: u64,
    /// The sequence number of the last message, inclusive.
    pub last: u64,
}
