//! What group servers tell each other besides [`GroupNews`](super::GroupNews), and the names by
//! which they announce that they understand it.
//!
//! An announcement is a cluster name that contains the identifier of its node, so no other node
//! competes for it. It is a part of the same record as the members of that node: a server that
//! knows a member also knows what its node understands. Nodes of 0.1.1 pass it on like
//! any name, and announce nothing.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Place, RecordState, ServerRun, Value};
use crate::processes::description::{Meaning, MessageKind};
use crate::processes::marked::Mark;
use crate::types::{NodeId, ProcessId, ProcessName, Serial};

const MARK: Mark = Mark::new(*b"gn");
/// The index of [`MemberNews::Offer`], which follows the mark on the wire.
const OFFER: u8 = 2;
const OFFERS_PREFIX: &str = "partisan.offers.";
const VALUES_PREFIX: &str = "partisan.values.";
const COURIER_PREFIX: &str = "partisan.courier.";
const PASSES_ON_SUFFIX: &str = ".all";

/// A message to a group server. Variants are appended, and never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MemberNews {
    /// The sender wants the values of the receiver's members.
    AskValues(ValuesAsked),
    /// The answer: the values that were set after `asked.after`, up to the change `last`.
    Values { asked: ValuesAsked, last: u64, values: Vec<MemberValue> },
    /// A message for the members on the receiver's node that have room for it.
    Offer { group: ProcessName, reply_to: ProcessId, payload: Vec<u8> },
    /// A courier of the same node runs.
    CourierStarted(ProcessName, Serial),
    /// The short form of a comparison, between servers that know the same servers. This and the following
    /// messages go only to servers with a [`passes_on_name`], or to the handler that only those have.
    Beats {
        /// Stands for the servers that the sender knows.
        roster: u64,
        /// The beat and the version of each, in the order of their nodes.
        numbers: Vec<(u64, u64)>,
        is_answer: bool,
    },
    /// The sender wants the values of these nodes.
    AskValuesOf(Vec<(NodeId, ValuesAsked)>),
    /// The answer, for those of them of which the sender has more.
    ValuesOf(Vec<NodeValues>),
    /// A broadcast of the sender's values.
    NewValues(NodeValues),
    /// A broadcast: this server must show that it lives.
    Doubt(RecordState),
    /// A broadcast: so many servers should offer the sender a comparison.
    Seek { state: RecordState, greeters: u8 },
}

/// The values of one node that were set after `asked.after`, up to the change `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeValues {
    pub(super) node: NodeId,
    pub(super) asked: ValuesAsked,
    pub(super) last: u64,
    /// Each value with its number. That is zero in the answer of a server of 0.1.2.
    pub(super) values: Vec<(u64, MemberValue)>,
}

/// A question about the values of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ValuesAsked {
    /// The server whose record the numbers refer to.
    pub(super) server: ServerRun,
    /// The sender knows the members up to this change.
    pub(super) known: u64,
    /// The sender knows the values up to this change.
    pub(super) after: u64,
}

/// The value of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberValue {
    pub(super) group: ProcessName,
    pub(super) process: Serial,
    /// The change by which the member joined.
    pub(super) joined: u64,
    pub(super) value: Value,
}

impl NodeValues {
    /// The answer for a server of 0.1.2.
    pub(super) fn without_numbers(self) -> MemberNews {
        let values = self.values.into_iter().map(|(_, value)| value).collect();
        MemberNews::Values { asked: self.asked, last: self.last, values }
    }
}

impl MemberNews {
    pub(super) fn write(&self) -> Bytes {
        MARK.write(self)
    }

    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        MARK.read(payload)
    }
}

/// Whether a payload is a [`MemberNews::Offer`], without decoding it.
pub(super) fn is_offer(payload: &[u8]) -> bool {
    matches!(MARK.split(payload), Some((OFFER, _)))
}

/// The message of the application in a [`MemberNews::Offer`].
pub(super) fn meaning(payload: &[u8]) -> Option<Meaning<'_>> {
    let (variant, group, _, message) = MARK.read::<(u8, &str, ProcessId, &[u8])>(payload)?;
    (variant == OFFER).then(|| Meaning::new(MessageKind::Message, message).about(group))
}

/// Whether a cluster name begins as an announcement of any node does.
pub(super) fn is_announcement(name: &str) -> bool {
    let prefixes = [OFFERS_PREFIX, VALUES_PREFIX, COURIER_PREFIX];
    let node = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)?.get(..16));
    node.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// The server of this node takes [`MemberNews::Offer`].
pub(super) fn offers_name(node: NodeId) -> Place {
    name(&format!("{OFFERS_PREFIX}{node}"))
}

/// The server of this node passes on the values of others, and takes all [`MemberNews`]. This name is the
/// first change of its record.
pub(super) fn passes_on_name(node: NodeId) -> Place {
    name(&format!("{OFFERS_PREFIX}{node}{PASSES_ON_SUFFIX}"))
}

/// Whether a place looks like a [`passes_on_name`].
pub(super) fn is_passes_on_name(place: &Place) -> bool {
    let Place::Name(name) = place else { return false };
    name.as_str().starts_with(OFFERS_PREFIX) && name.as_str().ends_with(PASSES_ON_SUFFIX)
}

/// Members of this node have values. Its server takes the name anew with each new value.
pub(super) fn values_name(node: NodeId) -> Place {
    name(&format!("{VALUES_PREFIX}{node}"))
}

/// The holder passes messages on to the members of a group on this node.
pub(super) fn courier_name(node: NodeId, group: GroupDigest) -> Place {
    name(&format!("{COURIER_PREFIX}{node}.{:032x}", group.0))
}

/// Stands for the name of a group, which may be too long to be a part of another name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupDigest(u128);

impl GroupDigest {
    pub(super) fn of(group: &ProcessName) -> Self {
        let digest = Sha256::digest(group.as_str());
        Self(digest.iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte)))
    }

    /// The group of a [`courier_name`] of this node. `None` for any other name.
    pub(super) fn of_courier(node: NodeId, name: &ProcessName) -> Option<Self> {
        let (_, digits) = name.as_str().strip_prefix(COURIER_PREFIX)?.split_once('.')?;
        let digest = Self(u128::from_str_radix(digits, 16).ok()?);
        (courier_name(node, digest) == Place::Name(name.clone())).then_some(digest)
    }
}

fn name(text: &str) -> Place {
    Place::Name(ProcessName::new(text).expect("a short name without white space is valid"))
}
