//! What discovery knows about one contact.

use core::net::IpAddr;

use crate::interface::Contact;
use crate::types::{Host, Instant, NodeId};

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) contact: Contact,
    pub(super) state: State,
    /// Separate from `state`, because a contact stays known while it is rechecked.
    pub(super) recheck: Recheck,
    /// The last node that left the cluster while this contact led to it.
    pub(super) left: Option<NodeId>,
    /// How many rechecks in a row have reached the same node.
    pub(super) repeats: u8,
    /// Whether the contact has ever led to a node.
    pub(super) was_known: bool,
    /// Whether its node was a member at the last comparison.
    pub(super) is_member: bool,
    /// Whether its node has failed, stopped or left since their last session began.
    pub(super) is_gone: bool,
    /// False if its node had said, by the last comparison, that it runs no discovery.
    pub(super) has_discovery: bool,
}

impl Entry {
    pub(super) const fn new(contact: Contact) -> Self {
        Self {
            contact,
            state: State::NEW,
            recheck: Recheck::No,
            left: None,
            repeats: 0,
            was_known: false,
            is_member: false,
            is_gone: false,
            has_discovery: true,
        }
    }

    /// The other node that this contact leads to, unless that has left.
    pub(super) const fn node(&self) -> Option<NodeId> {
        match self.state {
            State::Node { id, .. } => Some(id),
            _ => None,
        }
    }

    /// How many joins have failed, or `None` for a known contact.
    pub(super) const fn failures(&self) -> Option<u32> {
        match self.state {
            State::Unknown { failures, .. } | State::Joining { failures } => Some(failures),
            _ => None,
        }
    }

    pub(super) const fn is_known(&self) -> bool {
        self.failures().is_none()
    }

    pub(super) const fn due_at(&self) -> Option<Instant> {
        match (self.state, self.recheck) {
            (State::Joining { .. }, _) | (_, Recheck::Running) => None,
            (State::Unknown { from, .. }, _) | (_, Recheck::At(from)) => Some(from),
            (_, Recheck::Displaced) => Some(Instant::ZERO),
            (_, Recheck::No) => None,
        }
    }

    pub(super) fn family(&self) -> Family {
        match self.contact.addresses.first().map(|address| &address.host) {
            Some(Host::Ip(IpAddr::V4(_))) => Family::Ipv4,
            Some(Host::Ip(IpAddr::V6(_))) => Family::Ipv6,
            Some(Host::Name(_)) | None => Family::Name,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The contact still has to be joined, at `from` or later.
    Unknown {
        failures: u32,
        from: Instant,
    },
    Joining {
        failures: u32,
    },
    ThisNode,
    /// The contact is the node `id`, which was last seen as a member or joined at `seen`.
    Node {
        id: NodeId,
        seen: Instant,
    },
    /// The contact is a node that left or was removed. If this node saw it go, it has an `id`, and
    /// has to rejoin by itself. Otherwise it has said so, which it does only until it restarts.
    Left {
        id: Option<NodeId>,
    },
}

impl State {
    pub(super) const NEW: Self = Self::Unknown { failures: 0, from: Instant::ZERO };
}

/// Whether a known contact is to be joined again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recheck {
    No,
    /// At this time, because no member advertises the contact, or its node may have restarted.
    At(Instant),
    /// Now, because another node has answered in place of the contact's member.
    Displaced,
    Running,
}

/// The kind of a contact's first address. A provider may list each node once for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    Ipv4,
    Ipv6,
    Name,
}
