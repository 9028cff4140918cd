//! What a server knows about its node's sessions, and about the shape of the overlay.

use alloc::sync::Arc;

use super::messages::hub_name;
use super::records::Records;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, Duration, Instant, Member, NodeId};

/// The age at which a session with a member counts as [settled](Topology::is_settled).
pub(super) const SETTLE_TIME: Duration = Duration::from_millis(100);
/// How much longer a session with any other peer takes to count as settled.
const MAX_SETTLE_TIME: Duration = Duration::from_secs(6);

/// This node's view of the overlay.
#[derive(Debug, Default)]
pub(super) struct Topology {
    /// The peers, each with the time by which the lanes of its session should be open.
    pub(super) peers: OrderedMap<NodeId, Instant>,
    /// The members, as the manager lists them.
    pub(super) members: Arc<[Member]>,
    /// Whether the membership manager routinely replaces healthy neighbors.
    pub(super) has_neighbor_churn: bool,
    /// Whether the overlay is not a full mesh.
    pub(super) is_partial: bool,
    /// Whether the node is in its first join, so that more peers may be about to connect.
    pub(super) is_joining: bool,
}

impl Topology {
    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    pub(super) const fn is_isolated(&self) -> bool {
        self.peers.is_empty()
    }

    pub(super) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.spec.id() == node)
    }

    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.member(node).is_some()
    }

    /// Whether a session is old enough that its lanes are probably open. An overlay has many short
    /// sessions that never open one, and a relay would flood a message for such a peer.
    pub(super) fn is_settled(&self, now: Instant, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|&settles_at| {
            now >= settles_at + MAX_SETTLE_TIME || (now >= settles_at && self.is_member(node))
        })
    }

    /// Whether a session has ended only because the overlay has replaced a healthy neighbor.
    pub(super) fn is_replacement(&self, reason: CloseReason) -> bool {
        reason == CloseReason::NotWanted && self.has_neighbor_churn
    }

    /// Whether a node is the server of a star, and runs a [hub](super::digests).
    pub(super) fn is_hub(&self, records: &Records, node: NodeId) -> bool {
        self.is_partial && records.announced(node, &hub_name(node)).is_some()
    }

    /// Whether this node is a client that has only hubs for neighbors.
    pub(super) fn has_only_hubs(&self, records: &Records, me: NodeId) -> bool {
        !self.is_isolated()
            && !self.is_hub(records, me)
            && self.peers.keys().all(|node| self.is_hub(records, *node))
    }
}
