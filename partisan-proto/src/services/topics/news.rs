//! What servers and couriers tell each other. Variants are appended, and never change.
//!
//! A server sends these only to a server that has answered [`TopicCall::Identify`] or has joined the
//! group of topic servers, and to the couriers that such a server has named.
//!
//! [`TopicCall::Identify`]: super::TopicCall::Identify

use alloc::vec::Vec;
use core::hash::Hasher;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::dialing::Place;
use super::rounds::{LinkDigest, Report, Round};
use super::{TopicName, WhenFull};
use crate::processes::marked::Mark;
use crate::types::{ChannelId, Incarnation, ProcessId, Serial};
use crate::wire::StableHasher;

const MARK: Mark = Mark::new(*b"tn");

/// Servers since 0.1.3 number their links from here on, and earlier ones from 1. So the first message
/// of a server shows whether it reads [`ServerNews::SyncWith`].
pub(super) const FIRST_LINK: u64 = 1 << 32;

/// A server's number for its new links. It grows when the server gives up a link.
#[derive(Debug, Default)]
pub(super) struct LinkNumbers(u64);

impl LinkNumbers {
    pub(super) const fn present(&self) -> u64 {
        FIRST_LINK + 1 + self.0
    }

    pub(super) const fn advance(&mut self) -> u64 {
        self.0 += 1;
        self.present()
    }
}

/// What the subscribers of some topics chose.
pub(super) type Choices = Vec<(TopicName, WhenFull)>;

/// A message to a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ServerNews {
    /// The state of a link, and the next interests of the sender.
    Sync(Link, Option<Batch>),
    /// The sender ends. The tallies are those that the receiver's couriers have not confirmed.
    Goodbye(Link, Vec<(Serial, Stamp)>),
    /// A feed has reached this stamp at a courier.
    Confirmed(TopicName, Stamp),
    /// A courier of the same node has added a subscriber.
    Added(TopicName, Serial),
    /// From a courier of the same node, for operators: its subscribers together have missed this many
    /// publications and had this many gaps.
    Lost { topic: TopicName, missed: u64, gaps: u64 },
    /// The sender wants to know the [previous run](super::restarts) of the receiver's node. A server of
    /// 0.1.2 ignores this.
    AskPreviousRun,
    /// The answer.
    PreviousRun(Incarnation),
    /// As `Sync`, for a server whose number for the link is at least [`FIRST_LINK`].
    SyncWith(Link, Option<Batch>, Details),
    /// A broadcast that stands in for a `SyncWith` on each link.
    Round(Round),
    /// Answers to a round, for its sender or on their way there.
    Report(Report),
    /// A broadcast that stands in for a `Goodbye` without tallies on each of these links.
    Farewell { from: ProcessId, has_published: bool, links: Vec<LinkDigest> },
    /// As `SyncWith`, with the first interests of a node that opens sessions on demand.
    SyncAt(Link, Batch, Details, Place),
}

/// What servers since 0.1.3 add to the state of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Details {
    /// The changes of the batch about what subscribers chose: [`WhenFull::Wait`] if any of them did.
    /// They follow its other changes. A new topic begins with [`WhenFull::Miss`].
    pub(super) choices: Choices,
    /// A hash of the receiver's interests, as the sender knows them.
    #[serde(with = "postcard::fixint::le")]
    pub(super) digest: u64,
}

impl ServerNews {
    pub(super) fn write(&self) -> Bytes {
        MARK.write(self)
    }

    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        MARK.read(payload)
    }
}

/// What one server knows of its link to another. A server that gives the other one up and meets it
/// again takes a greater number, and both begin anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) from: ProcessId,
    /// The sender's number for the link.
    pub(super) number: u64,
    /// The receiver's number for it, or zero if the sender does not know that.
    pub(super) peer_number: u64,
    /// The sender knows the receiver's interests up to this change.
    pub(super) known: Option<u64>,
    /// Whether the sender's node has published anything, to any topic.
    pub(super) has_published: bool,
}

/// The changes of a server's interests that follow `after`, up to `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) after: u64,
    pub(super) last: u64,
    pub(super) has_more: bool,
    /// Each topic with its courier, or with `None` if it has no subscriber any more.
    pub(super) changes: Vec<(TopicName, Option<Serial>)>,
}

/// A message to a courier, other than [publications](super::record). It has no mark, since a courier
/// gets no others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum CourierNews {
    /// A feed has sent as many publications as the number of this stamp says.
    Tally(Stamp),
    /// From its own server: a process subscribes.
    Add(Serial, WhenFull),
    /// From its own server: a subscription has ended.
    Remove(Serial),
    /// From its own server: publications may have been lost.
    Gap,
    /// From its own server: a server is gone.
    Gone(Run),
    /// The courier has confirmed this stamp, which was never sent. A courier of 0.1.2 ignores this.
    NeverSent(Stamp),
}

impl CourierNews {
    pub(super) fn write(&self) -> Bytes {
        postcard::to_allocvec(self).unwrap_or_default().into()
    }
}

/// The place of a publication among those that one node sends to one courier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) run: Run,
    pub(super) way: Way,
    /// Grows when the sender begins to count anew.
    pub(super) feed: u64,
    /// Counts from zero.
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

/// The publications of one node to one courier keep their order if they take the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Way {
    /// The channel, by its number on the publisher's node.
    pub(super) channel: ChannelId,
    /// If true, the driver sends the publications. If false, the server does.
    pub(super) is_direct: bool,
}

/// Whether a payload is a [`ServerNews`], without decoding it.
#[inline]
pub(super) fn is_server_message(payload: &[u8]) -> bool {
    MARK.is_prefix_of(payload)
}
