//! Recovery when a dial reaches a different node of this cluster than expected.
//!
//! Nodes may restart at each other's addresses, a seed node may come back under a new name, and a
//! node whose clock was set back restarts with a lower incarnation than its peers know. A dial for
//! the expected node is then rejected, and retrying does not help. However, the rejection shows
//! that some node of this cluster listens at that address.
//!
//! This node therefore makes one *anonymous dial* to the address, which accepts any node. It sends
//! the node that responds a merge request, as it would after a network partition.
//!
//! This causes no traffic in a healthy cluster, where no dial fails.
//!
//! - **State:** the pending dials.
//! - **Inputs:** rejected dials, this node's previous addresses, and the result of each dial.
//! - **Outputs:** dials by address, and which node was expected there.
//! - **Invariant:** at most four dials are pending, and at most one for each expected node.

use alloc::vec::Vec;

use super::passive::KnownNode;
use crate::interface::{Change, Contact, ContactId, Context, DialError};
use crate::types::{Address, CloseReason, NodeId, Refusal};

/// The pending anonymous dials: the ID of each, and the node that was expected at its address.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct AnonymousDials(Vec<(ContactId, NodeId)>);

impl AnonymousDials {
    /// The maximum number of concurrent dials. Other addresses wait until their nodes are retried.
    const MAX: u32 = 4;
    /// The first ID of the range reserved for anonymous dials, which extends to `u32::MAX`.
    pub(super) const FIRST: u32 = u32::MAX - Self::MAX + 1;

    /// Whether this ID belongs to an anonymous dial.
    pub(super) const fn is_anonymous(contact: ContactId) -> bool {
        contact.0 >= Self::FIRST
    }

    /// Allocates an ID for a new dial. Returns `None` if a dial for `expected` is already pending,
    /// or if all IDs are in use.
    fn begin(&mut self, expected: NodeId) -> Option<ContactId> {
        if self.0.iter().any(|(_, other)| *other == expected) {
            return None;
        }
        let mut numbers = (Self::FIRST..=u32::MAX).map(ContactId);
        let free = numbers.find(|number| self.0.iter().all(|(taken, _)| taken != number))?;
        self.0.push((free, expected));
        Some(free)
    }

    /// Ends a dial, and returns the node that was expected.
    pub(super) fn end(&mut self, contact: ContactId) -> Option<NodeId> {
        let index = self.0.iter().position(|(number, _)| *number == contact)?;
        let (_, expected) = self.0.swap_remove(index);
        Some(expected)
    }

    /// Follows up a failed dial with an anonymous one, if the rejection shows that another node of
    /// the cluster or another incarnation listens at the address.
    pub(super) fn on_probe_failed(
        &mut self,
        cx: &mut Context<'_>,
        known: &KnownNode,
        error: DialError,
    ) {
        let DialError::Closed(CloseReason::Refused(refusal)) = error else {
            return;
        };

        let is_other_node_listening = match refusal {
            Refusal::UnexpectedPeer => true,
            // Match only a rejection of the incarnation that this node expected of the peer. A
            // rejection of this node's own incarnation says nothing about who listens there.
            Refusal::StaleIncarnation(latest) => latest == known.incarnation,
            _ => false,
        };
        if is_other_node_listening {
            self.dial(cx, known.node, known.spec.addresses());
        }
    }

    /// Dials any node at the addresses that `expected` used to have.
    pub(super) fn dial(&mut self, cx: &mut Context<'_>, expected: NodeId, addresses: &[Address]) {
        if !cx.me.stopping
            && let Some(contact) = self.begin(expected)
        {
            let target = Contact { name: None, addresses: addresses.to_vec() };
            cx.change(Change::DialContact { contact, target, lanes: false, failures: 0 });
        }
    }

    /// Handles a failed anonymous dial, which is not retried.
    pub(super) fn on_failed(&mut self, cx: &mut Context<'_>, contact: ContactId) {
        if self.end(contact).is_some() {
            cx.change(Change::DropContact { contact });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{environment, id, known};
    use super::*;

    #[test]
    fn an_address_with_an_unexpected_node_has_one_dial_at_a_time() {
        let mut env = environment();
        let mut dials = AnonymousDials::default();
        let error = DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer));
        dials.on_probe_failed(&mut env.context(), &known(7), error);
        dials.on_probe_failed(&mut env.context(), &known(7), error);

        assert_eq!(env.changes.len(), 1);
        assert_eq!(dials.end(ContactId(AnonymousDials::FIRST)), Some(id(7)));
    }
}
