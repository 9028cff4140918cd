//! The messages that extend the frozen [`GroupNews`](super::GroupNews), and their capability
//! negotiation.
//!
//! A server *announces* a capability by registering a reserved cluster name. The name contains the
//! node's identifier, so no other node competes for it. It travels in the same record as the node's
//! members, so a server that knows a member also knows the capabilities of its node.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::roll_call::ShortId;
use super::{Place, RecordChange, RecordPart, RecordState, ServerRun, Value};
use crate::interface::declaration::services::groups::{OFFER, SERVER_MARK as MARK};
use crate::processes::behaviour::Never;
use crate::processes::description::{Meaning, MessageKind};
use crate::types::{NodeId, ProcessId, ProcessName, Serial};

const OFFERS_PREFIX: &str = "partisan.offers.";
const VALUES_PREFIX: &str = "partisan.values.";
const FORWARDER_PREFIX: &str = "partisan.courier.";
const EXPIRY_NAME: &str = "partisan.expired";
const ROUTER_SUFFIX: &str = ".router";
const HUB_SUFFIX: &str = ".hub";
const GOSSIP_SUFFIX: &str = ".all";

/// A message to a group server. Variants are appended, and never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MemberMessage {
    /// These two are never sent. They keep the indexes of the later variants.
    Unused0(Never),
    Unused1(Never),
    /// A message for the members on the receiver's node that have room for it.
    Offer {
        group: ProcessName,
        reply_to: ProcessId,
        payload: Vec<u8>,
    },
    /// A local forwarder has started.
    ForwarderStarted(ProcessName, Serial),
    /// The compact form of a comparison, for servers that know the same set of servers. This and
    /// the following variants only reach servers that announce [`gossip_name`].
    Heartbeats {
        /// A hash of the set of servers that the sender knows.
        roster: u64,
        /// The heartbeat and the version of each server, sorted by node.
        numbers: Vec<(u64, u64)>,
        /// If false, the receiver answers with its own heartbeats.
        is_answer: bool,
    },
    /// The sender wants the values of these nodes.
    AskValuesOf(Vec<(NodeId, ValuesRequest)>),
    /// The answer, which covers only the nodes for which the sender has newer values. If there are none, it
    /// lists the first node of the request without values.
    ValuesOf(Vec<NodeValues>),
    /// A broadcast of the sender's values.
    NewValues(NodeValues),
    /// A broadcast that demands a higher heartbeat from the server with this state.
    Challenge(RecordState),
    /// A broadcast that asks the sender's first `responders` ring successors for an invitation.
    Search {
        state: RecordState,
        responders: u8,
    },
    /// A client's own state. It only reaches servers that announce [`hub_name`].
    AskDigest(RecordState),
    /// The answer: the hub's own state, and a hash of all records unless a heartbeat is overdue.
    Digest {
        state: RecordState,
        digest: Option<u64>,
    },
    /// The nodes that have a witness, in a [roll call](super::roll_call).
    Present {
        ticks_left: u8,
        names: Vec<ShortId>,
    },
    /// The sender is catching up, and wants to keep dead nodes out of its roster.
    AskDeparted,
    /// The answer: the last states of the nodes that have recently departed.
    Departed(Vec<RecordState>),
}

/// The values of one node that were set after `asked.after`, up to the change `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeValues {
    pub(super) node: NodeId,
    pub(super) asked: ValuesRequest,
    pub(super) last: u64,
    /// Each value with its number.
    pub(super) values: Vec<(u64, MemberValue)>,
}

/// A request about the values of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ValuesRequest {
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

impl MemberMessage {
    pub(super) fn write(&self) -> Bytes {
        MARK.write(self)
    }

    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        MARK.read(payload)
    }
}

impl RecordPart {
    /// The version in its [`expiry_entry`], or zero without one.
    pub(super) fn expired_version(&self) -> u64 {
        self.changes.first().filter(|(version, _)| *version == 0).map_or(0, |(_, it)| it.process.0)
    }
}

/// The first entry of a part that omits expired tombstones, with the version of the newest one. It is numbered zero,
/// which no change is.
pub(super) fn expiry_entry(expired_version: u64) -> (u64, RecordChange) {
    (0, RecordChange { place: name(EXPIRY_NAME), process: Serial(expired_version), joined: false })
}

/// The message of the application in a [`MemberMessage::Offer`].
pub(in crate::services) fn meaning(payload: &[u8]) -> Option<Meaning<'_>> {
    let (variant, group, _, message) = MARK.read::<(u8, &str, ProcessId, &[u8])>(payload)?;
    (variant == OFFER).then(|| Meaning::new(MessageKind::Message, message).about(group))
}

/// Whether a cluster name has the form of a capability announcement.
pub(super) fn is_announcement(name: &str) -> bool {
    let prefixes = [OFFERS_PREFIX, VALUES_PREFIX, FORWARDER_PREFIX];
    let node = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)?.get(..16));
    node.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Announces that the node's server accepts [`MemberMessage::Offer`].
pub(super) fn offers_name(node: NodeId) -> Place {
    name(&format!("{OFFERS_PREFIX}{node}"))
}

/// Announces that the node's server gossips the values of other nodes, and reads every
/// [`MemberMessage`]. This name is always the first change of the record.
pub(super) fn gossip_name(node: NodeId) -> Place {
    name(&format!("{OFFERS_PREFIX}{node}{GOSSIP_SUFFIX}"))
}

/// Whether a place looks like a [`gossip_name`].
pub(super) fn is_gossip_name(place: &Place) -> bool {
    let Place::Name(name) = place else { return false };
    name.as_str().starts_with(OFFERS_PREFIX) && name.as_str().ends_with(GOSSIP_SUFFIX)
}

/// Announces that the node is a server of a star, and answers [`MemberMessage::AskDigest`].
pub(super) fn hub_name(node: NodeId) -> Place {
    name(&format!("{OFFERS_PREFIX}{node}{HUB_SUFFIX}"))
}

/// Announces a router of keyed servers. It has a prefix that all servers reserve.
pub(super) fn router_name(router: ProcessId) -> Place {
    name(&format!("{OFFERS_PREFIX}{}.{}{ROUTER_SUFFIX}", router.node, router.serial.0))
}

/// Whether a cluster name looks like a [`router_name`].
pub(super) fn is_router_name(name: &ProcessName) -> bool {
    name.as_str().ends_with(ROUTER_SUFFIX) && is_announcement(name.as_str())
}

/// Announces that the node's members have values. The server registers the name again for each new
/// value.
pub(super) fn values_name(node: NodeId) -> Place {
    name(&format!("{VALUES_PREFIX}{node}"))
}

/// Announces the forwarder of a group on a node.
pub(super) fn forwarder_name(node: NodeId, group: GroupDigest) -> Place {
    name(&format!("{FORWARDER_PREFIX}{node}.{:032x}", group.0))
}

/// A hash of a group's name, which itself may be too long to embed in another name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupDigest(u128);

impl GroupDigest {
    pub(super) fn of(group: &ProcessName) -> Self {
        let digest = Sha256::digest(group.as_str());
        Self(digest.iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte)))
    }

    /// The group of a [`forwarder_name`] of this node. `None` for any other name.
    pub(super) fn of_forwarder(node: NodeId, name: &ProcessName) -> Option<Self> {
        let (_, digits) = name.as_str().strip_prefix(FORWARDER_PREFIX)?.split_once('.')?;
        let digest = Self(u128::from_str_radix(digits, 16).ok()?);
        (forwarder_name(node, digest) == Place::Name(name.clone())).then_some(digest)
    }
}

fn name(text: &str) -> Place {
    Place::Name(ProcessName::new(text).expect("a short name without white space is valid"))
}
