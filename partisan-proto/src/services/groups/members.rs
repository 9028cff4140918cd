//! The requests about members, their values and their followers, and the replies.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Choice, GROUP_NAMES, GroupCounts, Recipient};
use crate::interface::marked::Mark;
use crate::processes::behaviour::{Never, Protocol};
use crate::types::{
    Bounded, NodeId, NotWritten, ProcessId, ProcessName, ReadError, read_whole, without_trailer,
    write_checked,
};

/// The maximum length of the value of a member, in bytes.
pub const MAX_VALUE: usize = 4 << 10;

/// The maximum length of the values of all members on one node together, in bytes.
pub const MAX_VALUE_BYTES: usize = 64 << 20;

/// The first byte of a [`MemberCall`]. No [`GroupCall`](super::GroupCall) begins with it.
const CALL_MARK: u8 = 0x40;
const CHANGE_MARK: Mark = Mark::new(*b"gm");

/// The presence and multicast protocol of a [`GroupServer`](super::GroupServer): see
/// [`GroupServer::members_on`](super::GroupServer::members_on).
#[derive(Clone, Copy, Debug)]
pub enum MemberProtocol {}

impl Protocol for MemberProtocol {
    type Call = MemberCall;
    type Reply = MemberReply;
    type Cast = Never;

    fn __is_of_library() -> bool {
        true
    }
}

/// A [`MemberRequest`] with a tag byte that distinguishes it from a [`GroupCall`](super::GroupCall).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCall(u8, MemberRequest);

impl MemberCall {
    pub(super) fn read(call: &[u8]) -> Option<MemberRequest> {
        let Self(mark, request) = read_whole(call).ok()?;
        (mark == CALL_MARK).then_some(request)
    }
}

impl From<MemberRequest> for MemberCall {
    fn from(request: MemberRequest) -> Self {
        Self(CALL_MARK, request)
    }
}

/// A request about the members of a group, to the server of the same node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberRequest {
    /// Add a process of this node with a value, or change its value if it is a member.
    Join(ProcessName, ProcessId, Value),
    /// Send a process of this node a [`MemberChange`] for each current member, and then one for
    /// each change. This ends with the process.
    Follow(ProcessName, ProcessId),
    /// Send no more changes to a process.
    Unfollow(ProcessName, ProcessId),
    /// Get the number of members.
    Count(ProcessName),
    /// Get the member after this one, round-robin. Local members are preferred if there are any,
    /// and then those on nodes that are not suspected.
    Pick(ProcessName, Option<ProcessId>),
    /// Get the value of a member.
    Value(ProcessName, ProcessId),
    /// Get all members that have a value.
    Values(ProcessName),
    /// Get the processes to which a message for all members goes. Each gets it unchanged.
    Recipients(ProcessName),
    /// Get the recipients of an offer: a message that skips members with a full mailbox. See
    /// [`SendOutcome`](super::SendOutcome).
    OfferRecipients(ProcessName),
    /// Get the numbers of groups, members and followers.
    Counts,
    /// Like `Recipients` or `OfferRecipients`, without the nodes that may be dead. The reply waits
    /// up to 300 ms for a node whose session has ended.
    Reachable {
        /// The group.
        group: ProcessName,
        /// Whether the message skips members with a full mailbox.
        is_offer: bool,
    },
    /// Check whether a process is a member. The reply is `Count(1)` or `Count(0)`.
    IsMember(ProcessName, ProcessId),
    /// Get all members, to pick one of those that are not known to be down.
    #[doc(hidden)]
    Candidates(ProcessName),
    /// Get the member that a call to any member tries next. The reply is `Picked` or `Drawn`,
    /// and waits while the group is empty.
    #[doc(hidden)]
    Choose(Choice),
    /// Like `Pick` after no member, but the first picks of this node take turns.
    #[doc(hidden)]
    FirstPick(ProcessName),
}

impl MemberRequest {
    /// Escapes the group in an application's request, so that it cannot collide with a reserved
    /// name.
    pub(super) fn into_wire(mut self) -> Self {
        match &mut self {
            Self::Join(group, ..)
            | Self::Follow(group, _)
            | Self::Unfollow(group, _)
            | Self::Count(group)
            | Self::Pick(group, _)
            | Self::Value(group, _)
            | Self::Values(group)
            | Self::Recipients(group)
            | Self::Reachable { group, .. }
            | Self::IsMember(group, _)
            | Self::Candidates(group)
            | Self::OfferRecipients(group) => *group = GROUP_NAMES.to_wire(group),
            // A turn is escaped where it is taken, because it may bypass the server's mailbox.
            Self::Counts | Self::Choose(_) | Self::FirstPick(_) => {}
        }
        self
    }
}

/// The reply to a [`MemberRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberReply {
    /// The request was carried out.
    Done,
    /// The process runs on another node: ask the server there.
    NotHere,
    /// The node has [`MAX_JOINED`](super::MAX_JOINED) entries in groups, or as many followers.
    Full,
    /// The values of the members on this node would exceed [`MAX_VALUE_BYTES`].
    ValuesFull,
    /// A number of members.
    Count(usize),
    /// A member, unless the group is empty.
    Picked(Option<ProcessId>),
    /// The value, if the process is a member and has one.
    Value(Option<Value>),
    /// Members with their values, in the order of their identifiers.
    Values(Vec<(ProcessId, Value)>),
    /// The processes to send to.
    Recipients(Vec<Recipient>),
    /// The numbers of groups, members and followers.
    Counts(GroupCounts),
    /// The reply to [`MemberRequest::Reachable`].
    Reachable {
        /// The processes to send to.
        recipients: Vec<Recipient>,
        /// The nodes that have members and were skipped because they may be dead.
        silent: Vec<NodeId>,
    },
    /// The members, each with whether its node may be down.
    #[doc(hidden)]
    Candidates(Vec<(ProcessId, bool)>),
    /// Two members, of which a balanced call takes one. They are equal if there is no second one.
    #[doc(hidden)]
    Drawn([ProcessId; 2]),
}

/// The value of a member: at most [`MAX_VALUE`] bytes in the postcard format. Values are equal if those bytes
/// are, whatever their [trailers](crate::types::write_checked).
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
#[doc(alias("presence", "metadata"))]
pub struct Value(Bounded<u8, MAX_VALUE>);

/// Why a [`Value`] could not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The value has this many bytes, more than [`MAX_VALUE`].
    #[error("the value has {0} bytes; the limit is {MAX_VALUE}: store a key to it instead")]
    TooLong(usize),
    /// The value does not serialize.
    #[error("the value is not written: {}", NotWritten(.0))]
    Encode(postcard::Error),
}

impl Value {
    /// Serializes a value.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn new(value: &(impl Serialize + ?Sized)) -> Result<Self, ValueError> {
        Self::of_payload(&write_checked(value).map_err(ValueError::Encode)?)
    }

    pub(super) fn of_payload(payload: &[u8]) -> Result<Self, ValueError> {
        let bytes = if payload.len() > MAX_VALUE { without_trailer(payload) } else { payload };
        if bytes.len() > MAX_VALUE {
            return Err(ValueError::TooLong(bytes.len()));
        }
        Ok(Self(Bounded::from_first(bytes.iter().copied())))
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// If it was written as another type.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, ReadError> {
        Ok(read_whole(&self.0)?)
    }

    /// Whether followers must hear of this value after `old`. Equal bytes with another fingerprint correct the type.
    pub(super) fn is_change_from(&self, old: Option<&Self>) -> bool {
        let has_trailer = |value: &Self| value.len() > value.len_without_trailer();
        old.is_none_or(|old| {
            self != old || (has_trailer(self) && has_trailer(old) && self.0 != old.0)
        })
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The length that counts toward [`MAX_VALUE_BYTES`](super::MAX_VALUE_BYTES).
    pub(super) fn len_without_trailer(&self) -> usize {
        without_trailer(&self.0).len()
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        without_trailer(&self.0) == without_trailer(&other.0)
    }
}

/// A presence update for the follower of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias = "presence diff")]
pub enum MemberChange {
    /// The process is a member. The value of a member on another node may follow as `Changed`.
    Joined(ProcessId, Option<Value>),
    /// The member has a new value.
    Changed(ProcessId, Value),
    /// The process is no longer a member.
    Left(ProcessId),
}

impl MemberChange {
    /// Decodes a message to a follower, with the name of the group. `None` for any other message.
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<(ProcessName, Self)> {
        CHANGE_MARK.read(payload)
    }

    pub(super) fn write(&self, group: &ProcessName) -> Bytes {
        CHANGE_MARK.write(&(GROUP_NAMES.to_application(group), self))
    }
}
