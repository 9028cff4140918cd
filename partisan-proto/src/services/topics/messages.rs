//! The messages between servers and forwarders. Variants are only ever appended.
//!
//! A server's *interests* are the versioned log of the topics that have a subscriber on its node.
//! Two servers replicate them over a *link*. A *forwarder* delivers one topic to its local
//! subscribers, and a *feed* is the numbered sequence of publications to it on one path.
//!
//! A server sends these only to a server that has answered [`TopicCall::Identify`] or has joined
//! the group of topic servers, and to the forwarders that such a server has named.
//!
//! [`TopicCall::Identify`]: super::TopicCall::Identify

use alloc::vec::Vec;
use core::hash::Hasher;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::dialing::NodeAddress;
use super::rounds::{LinkDigest, Report, Round};
use super::{TopicName, WhenFull};
use crate::interface::declaration::services::topics::SERVER_MARK as MARK;
use crate::types::{ChannelId, Incarnation, ProcessId, Serial};
use crate::wire::StableHasher;

/// Servers count their epochs from here. One of the last release ends its patterns beside a lower epoch.
pub(super) const FIRST_EPOCH: u64 = 1 << 33;

/// The epoch for a server's new links. It grows whenever the server drops or resets a link.
#[derive(Debug, Default)]
pub(super) struct Epochs(u64);

impl Epochs {
    pub(super) const fn current(&self) -> u64 {
        FIRST_EPOCH + 1 + self.0
    }

    pub(super) const fn advance(&mut self) -> u64 {
        self.0 += 1;
        self.current()
    }
}

/// The overflow policies of some topics.
pub(super) type Policies = Vec<(TopicName, WhenFull)>;

/// A message to a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ServerMessage {
    /// The state of a link, and the next interests of the sender.
    Sync(Link, Option<Batch>),
    /// The sender is shutting down. Carries the watermarks that the receiver's forwarders have not
    /// confirmed.
    Goodbye(Link, Vec<(Serial, Stamp)>),
    /// A feed has reached this stamp at a forwarder.
    Confirmed(TopicName, Stamp),
    /// A forwarder of the same node has added a subscriber.
    Added(TopicName, Serial),
    /// Statistics from a local forwarder: the missed publications and the gaps of all its
    /// subscribers.
    Lost { topic: TopicName, missed: u64, gaps: u64 },
    /// The sender wants to know the [previous run](super::restarts) of the receiver's node.
    AskPreviousRun,
    /// The answer to `AskPreviousRun`.
    PreviousRun(Incarnation),
    /// `Sync` with details, for a server whose epoch the sender knows.
    SyncWith(Link, Option<Batch>, Details),
    /// A broadcast that replaces a `SyncWith` on each link.
    Round(Round),
    /// Answers to a round, for its sender or on their way there.
    Report(Report),
    /// A broadcast that replaces a `Goodbye` without watermarks on each of these links.
    GoodbyeToAll { from: ProcessId, has_published: bool, links: Vec<LinkDigest> },
    /// `SyncWith` and the sender's address. A node that opens sessions on demand uses this for its
    /// first batch.
    SyncAt(Link, Batch, Details, NodeAddress),
}

/// What [`ServerMessage::SyncWith`] adds to the state of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Details {
    /// The policy changes in the batch, which apply after its other changes. A topic starts with
    /// [`WhenFull::Miss`], and has [`WhenFull::Wait`] while any of its subscribers does.
    pub(super) policies: Policies,
    /// A hash of the receiver's interests, as the sender knows them.
    #[serde(with = "postcard::fixint::le")]
    pub(super) digest: u64,
}

impl ServerMessage {
    pub(super) fn write(&self) -> Bytes {
        MARK.write(self)
    }

    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        MARK.read(payload)
    }
}

/// One server's view of its link to another. A server that has declared the other dead and meets it
/// again takes a higher epoch, which makes both sides start over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) from: ProcessId,
    /// The sender's epoch.
    pub(super) epoch: u64,
    /// The receiver's epoch, or zero if the sender does not know it.
    pub(super) peer_epoch: u64,
    /// The version of the receiver's interests that the sender has.
    pub(super) known: Option<u64>,
    /// Whether the sender's node may have published to a topic of the receiver before it knew of the
    /// subscription. In a goodbye, any publication counts.
    pub(super) has_published: bool,
}

/// The changes of a server's interests that follow `after`, up to `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) after: u64,
    pub(super) last: u64,
    /// Whether later changes exist that did not fit into this batch.
    pub(super) has_more: bool,
    /// Each topic with its forwarder, or with `None` if it has no subscriber any more.
    pub(super) changes: Vec<(TopicName, Option<Serial>)>,
}

/// A message to a forwarder, other than [publications](super::record). It has no mark, since a
/// forwarder gets no others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ForwarderMessage {
    /// The next stamp of a feed. Its number is the count of publications sent so far.
    Watermark(Stamp),
    /// From its own server: a process subscribes.
    Add(Serial, WhenFull),
    /// From its own server: a subscription has ended.
    Remove(Serial),
    /// From its own server: publications may have been lost.
    Gap,
    /// From its own server: a server is gone.
    Gone(Run),
    /// The forwarder has confirmed this stamp, which was never sent.
    NeverSent(Stamp),
}

impl ForwarderMessage {
    pub(super) fn write(&self) -> Bytes {
        postcard::to_allocvec(self).unwrap_or_default().into()
    }
}

/// The position of a publication among those that one server sends to one forwarder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) run: Run,
    pub(super) path: FeedPath,
    /// Identifies the feed. It grows when the sender restarts its sequence numbers.
    pub(super) feed: u64,
    /// The sequence number, which starts at zero.
    pub(super) number: u64,
}

/// Identifies one run of a server in few bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Run(#[serde(with = "postcard::fixint::le")] pub(super) u64);

impl Run {
    pub(super) fn of(ProcessId { node, birth, serial }: ProcessId) -> Self {
        let mut hasher = StableHasher::default();
        [node.as_u64(), birth.0, serial.0].into_iter().for_each(|part| hasher.write_u64(part));
        Self(hasher.finish())
    }
}

/// The path of a feed. Publications from one node to one forwarder are FIFO only within one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FeedPath {
    /// The channel, by its number on the publisher's node.
    pub(super) channel: ChannelId,
    /// If true, the driver sends the publications. If false, the server does.
    pub(super) is_direct: bool,
}
