//! Which addresses a dial uses.
//!
//! A peer may advertise an address at which this node cannot reach it: that of a NAT adapter, or
//! one that its machine has lost. An address that has opened a session is known to work, so it
//! comes first, both for the session's lanes and for the next session. It does not replace the
//! advertised addresses, because it may belong to a load balancer, or go stale.

use alloc::sync::Arc;

use super::Peer;
use crate::connections::Slot;
use crate::connections::session::NewSession;
use crate::connections::table::Origin;
use crate::interface::{Contact, DialError};
use crate::types::{Address, CloseReason, NodeSpec, Refusal};

/// The addresses that a new session has shown to work.
pub(super) struct WorkingAddresses {
    /// Where this node dialed the session, unless that is exactly what the peer advertises.
    pub(super) for_lanes: Option<Arc<[Address]>>,
    /// The new value of [`Peer::fallback_addresses`].
    pub(super) for_redials: Option<Arc<[Address]>>,
}

impl WorkingAddresses {
    /// Evaluates the dial of a new session. `peer` is the state from before that session.
    pub(super) fn of(new: &NewSession, peer: Option<&Peer>, contact: Option<&Contact>) -> Self {
        let advertised = new.spec.addresses();

        // The addresses of the dial, if they did not come from the peer itself.
        let given: Option<Arc<[Address]>> = match new.origin {
            Origin::ForContact(_) => contact.map(|contact| contact.addresses.as_slice().into()),
            Origin::For(_) => peer.and_then(|peer| peer.moved_to.clone()),
            Origin::Identify(_) | Origin::Accepted => None,
        };
        let is_given = given.is_some();
        let requested = given.or_else(|| peer.map(Peer::addresses));
        let dialed = match new.origin {
            Origin::Accepted => None,
            _ if new.dialed.is_some() => Some(new.dialed.as_slice().into()),
            _ => requested.clone(),
        };

        let has_unadvertised =
            |addresses: &[Address]| addresses.iter().any(|address| !advertised.contains(address));
        let for_redials = if advertised.is_empty() {
            requested
        } else if !is_given {
            let unmoved = peer.filter(|peer| peer.spec.addresses() == advertised);
            unmoved.and_then(|peer| peer.fallback_addresses.clone())
        } else if requested.as_deref().is_some_and(has_unadvertised) {
            dialed.clone().filter(|dialed| has_unadvertised(dialed))
        } else {
            // An advertised host name is resolved anew for each dial, in case the peer moves.
            None
        };

        let for_lanes = dialed.filter(|dialed| **dialed != *advertised);
        Self { for_lanes, for_redials }
    }
}

impl Peer {
    /// The addresses for a dial of this lane. Those of a session's lanes alternate between the
    /// address that opened it and the advertised ones.
    pub(super) fn addresses_for(&self, slot: Slot) -> Arc<[Address]> {
        let Some(session) = &self.session else { return self.addresses() };
        let failures = session.lane_failures(slot).unwrap_or(0);
        match session.opened_at() {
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
        let Some(session) = &self.session else { return false };
        !slot.is_membership()
            && session.opened_at().is_some()
            && session.lane_failures(slot) == Some(0)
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
