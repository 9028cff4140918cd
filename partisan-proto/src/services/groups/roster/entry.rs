//! The entries and events of the roster, and how a node encodes its own entry.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::interface::marked::Mark;
use crate::node::built_in::Tags;
use crate::services::groups::Value;
use crate::types::{
    Address, Bounded, Incarnation, MAX_ADDRESSES, NodeId, NodeName, NodeSpec, ProcessId, Tag,
    write_whole,
};

const EVENT_MARK: Mark = Mark::new(*b"re");

/// A live node, as the roster lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("member", "live node"))]
pub struct RosterEntry {
    name: NodeName,
    incarnation: Incarnation,
    addresses: Vec<Address>,
    tags: Vec<Tag>,
}

/// A change of the roster.
///
/// A removal shows after about 2 s, unless the node has rejoined by then. A node that has left or
/// was removed lists only itself. A departure that this node has missed may read as `Failed` too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RosterEvent {
    /// The node is alive. A node that restarts joins again, after a `Left` or a `Failed`.
    Joined(RosterEntry),
    /// The node has new tags.
    Updated(RosterEntry),
    /// The node has shut down gracefully, has left the cluster or was removed from it.
    Left(RosterEntry),
    /// The node was declared dead, or has restarted without a graceful shutdown. It joins again if it
    /// was only cut off. A node whose departure this node has missed counts as failed too.
    Failed(RosterEntry),
}

/// The presence value with which a node is in the roster. Readers ignore any bytes after the last
/// field, so that later releases can append fields.
#[derive(Serialize, Deserialize)]
struct Card {
    name: NodeName,
    addresses: Bounded<Address, MAX_ADDRESSES>,
    tags: Tags,
}

impl RosterEntry {
    /// The node's identifier.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.name.id()
    }

    /// The node's name.
    #[must_use]
    pub const fn name(&self) -> &NodeName {
        &self.name
    }

    /// The incarnation in which the node started. It differs after each restart.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The addresses that the node advertises. The last ones are missing if the entry would exceed
    /// 4 KiB with them.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// The node's current tags, sorted.
    #[must_use]
    pub fn tags(&self) -> &[Tag] {
        &self.tags
    }

    /// Decodes the value of a node's group server. `None` if it is malformed or names another node.
    pub(super) fn read(server: ProcessId, value: &Value) -> Option<Self> {
        let Card { name, addresses, tags } = postcard::from_bytes(value.as_bytes()).ok()?;
        let entry = Self {
            name,
            incarnation: server.birth,
            addresses: addresses.into(),
            tags: tags.into(),
        };
        (entry.id() == server.node).then_some(entry)
    }

    /// Encodes the value of this node, with as many of its addresses as fit.
    pub(super) fn write(spec: &NodeSpec, tags: &Tags) -> Option<Value> {
        (0..=spec.addresses().len()).rev().find_map(|count| {
            let addresses = Bounded::from_first(spec.addresses()[..count].iter().cloned());
            let card = Card { name: spec.name().clone(), addresses, tags: tags.clone() };
            Value::of_payload(&write_whole(&card).ok()?).ok()
        })
    }
}

impl RosterEvent {
    /// The node that the event is about, with its tags as this reader last saw them if it is gone.
    #[must_use]
    pub const fn entry(&self) -> &RosterEntry {
        let (Self::Joined(entry) | Self::Updated(entry) | Self::Left(entry) | Self::Failed(entry)) =
            self;
        entry
    }

    /// Decodes a message to a follower of the roster. `None` for any other message.
    #[doc(hidden)]
    #[must_use]
    pub fn read(payload: &[u8]) -> Option<Self> {
        EVENT_MARK.read(payload)
    }

    pub(super) fn write(&self) -> Bytes {
        EVENT_MARK.write(self)
    }
}
