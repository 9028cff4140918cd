//! Which addresses a dial uses.
//!
//! A peer may advertise an address at which this node cannot reach it: that of a NAT adapter, or
//! one that its machine has lost. An address that has opened a session is known to work, so it
//! comes first, both for the session's lanes and for the next session. It does not replace the
//! advertised addresses, because it may belong to a load balancer, or go stale.

use alloc::sync::Arc;

use super::{Connections, Origin, Peer, Slot, Stage};
use crate::interface::DialError;
use crate::types::{Address, CloseReason, ConnectionId, NodeSpec, Refusal};

/// The addresses that a new session has shown to work.
pub(super) struct WorkingAddresses {
    /// Where this node dialed the session, unless that is exactly what the peer advertises.
    pub(super) for_lanes: Option<Arc<[Address]>>,
    /// The new value of [`Peer::fallback_addresses`].
    pub(super) for_redials: Option<Arc<[Address]>>,
}

impl Connections {
    /// Records which address has answered a dial.
    pub(crate) fn set_dialed_address(&mut self, id: ConnectionId, address: Address) {
        if let Some(Stage::Handshaking(handshaking)) =
            self.table.get_mut(&id).map(|it| &mut it.stage)
        {
            handshaking.dialed = Some(address);
        }
    }

    /// Evaluates the membership connection `id`, which is about to begin a session with `spec`.
    pub(super) fn working_addresses(
        &self,
        id: ConnectionId,
        origin: Origin,
        spec: &NodeSpec,
    ) -> WorkingAddresses {
        let peer = self.peers.get(spec.id());
        // The addresses of the dial, if they did not come from the peer itself.
        let given: Option<Arc<[Address]>> = match origin {
            Origin::ForContact(contact) => {
                self.contacts.get(&contact).map(|dial| dial.target.addresses.as_slice().into())
            }
            Origin::For(_) => peer.and_then(|peer| peer.moved_to.clone()),
            Origin::Identify(_) | Origin::Accepted => None,
        };
        let is_given = given.is_some();
        let requested = given.or_else(|| peer.map(|peer| peer.addresses()));
        let dialed = match self.table.get(&id).map(|connection| &connection.stage) {
            _ if origin == Origin::Accepted => None,
            Some(Stage::Handshaking(it)) if it.dialed.is_some() => {
                Some(it.dialed.as_slice().into())
            }
            _ => requested.clone(),
        };
        let is_unadvertised =
            |dialed: &Arc<[Address]>| dialed.iter().any(|it| !spec.addresses().contains(it));
        let for_redials = if spec.addresses().is_empty() {
            requested
        } else if is_given {
            // An advertised host name is resolved anew for each dial, in case the peer moves.
            dialed
                .clone()
                .filter(is_unadvertised)
                .filter(|_| requested.is_some_and(|it| is_unadvertised(&it)))
        } else {
            let unmoved = peer.filter(|peer| peer.spec.addresses() == spec.addresses());
            unmoved.and_then(|peer| peer.fallback_addresses.clone())
        };
        let for_lanes = dialed.filter(|dialed| **dialed != *spec.addresses());
        WorkingAddresses { for_lanes, for_redials }
    }
}

impl Peer {
    /// The addresses for a dial of this lane. Those of a session's lanes alternate between the
    /// address that opened it and the advertised ones.
    pub(super) fn addresses_for(&self, slot: Slot) -> Arc<[Address]> {
        let Some(session) = &self.session else { return self.addresses() };
        let failures = session.lane(slot).map_or(0, |lane| lane.failures);
        match &session.opened_at {
            Some(opened_at) if failures.is_multiple_of(2) => opened_at.clone(),
            _ if self.spec.addresses().is_empty() => self.addresses(),
            _ => self.spec.addresses().into(),
        }
    }

    /// The addresses for a dial of the membership connection.
    pub(super) fn addresses(&self) -> Arc<[Address]> {
        // Some other program may now accept connections at the address of the last session.
        let skips_fallback = !self.failures.is_multiple_of(2);
        match (self.spec.addresses(), &self.fallback_addresses) {
            ([], Some(fallback)) => fallback.clone(),
            (advertised, Some(fallback)) if !skips_fallback => {
                fallback.iter().chain(advertised).cloned().collect()
            }
            (advertised, _) => advertised.into(),
        }
    }

    /// Whether a lane whose dial is failing has not been dialed at the advertised addresses yet.
    pub(super) fn has_untried_addresses(&self, slot: Slot) -> bool {
        let session = self.session.as_ref().filter(|session| session.opened_at.is_some());
        let lane = session.and_then(|session| session.lane(slot));
        !slot.is_membership() && lane.is_some_and(|lane| lane.failures == 0)
    }

    /// Stops redialing an unadvertised address once a dial has reached another node.
    pub(super) fn forget_misleading_addresses(&mut self, error: DialError) {
        let is_other_node = matches!(
            error,
            DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer | Refusal::Cluster))
        );
        if is_other_node && !self.spec.addresses().is_empty() {
            self.fallback_addresses = None;
        }
    }

    /// Replaces the spec. If the peer has moved, its earlier addresses no longer count.
    pub(super) fn set_spec(&mut self, spec: &Arc<NodeSpec>) {
        if !spec.addresses().is_empty() && spec.addresses() != self.spec.addresses() {
            self.fallback_addresses = None;
        }
        self.spec = spec.clone();
    }
}
