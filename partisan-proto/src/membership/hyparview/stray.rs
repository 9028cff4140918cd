//! Strays: nodes of this cluster that answer where another node was expected.
//!
//! Nodes may return at each other's addresses, a seed may come back under a new name, and a node
//! whose clock went back returns with an incarnation below the known one. A dial for the expected
//! node then ends with a refusal, and repeating it does not help. But the refusal shows that a node
//! of this cluster listens there. So this node dials the address once more, for any node, and asks
//! the node that answers for an exchange of neighbors, as it does with a node that had been lost.
//!
//! In a healthy cluster no dial fails, so nothing is sent for this.

use alloc::vec::Vec;

use super::HyParView;
use super::passive::Known;
use super::peers::{Purpose, State};
use crate::interface::{Change, Contact, ContactId, Context, DialError};
use crate::types::{Address, CloseReason, NodeId, Refusal};

/// The addresses that are dialed for any node: the number of each dial, and the node that was
/// expected.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Strays(Vec<(ContactId, NodeId)>);

impl Strays {
    /// The most dials at a time. Further addresses wait until their nodes are tried again.
    const MAX: u32 = 4;
    /// The number of the first dial. The last one has the greatest possible number.
    pub(super) const FIRST: u32 = u32::MAX - Self::MAX + 1;

    /// Whether a contact has the number of such a dial.
    pub(super) const fn is_stray(contact: ContactId) -> bool {
        contact.0 >= Self::FIRST
    }

    /// Takes a number for a new dial. Returns `None` if the node has a dial already, or if no
    /// number is left.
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
    fn end(&mut self, contact: ContactId) -> Option<NodeId> {
        let place = self.0.iter().position(|(number, _)| *number == contact)?;
        Some(self.0.swap_remove(place).1)
    }
}

impl HyParView {
    /// The dial of a known node failed. If another node of the cluster answered, or another
    /// incarnation, dials the address for any node.
    pub(super) fn dial_stray(&mut self, cx: &mut Context<'_>, known: &Known, error: DialError) {
        let DialError::Closed(CloseReason::Refused(refusal)) = error else {
            return;
        };
        let answered = match refusal {
            Refusal::UnexpectedPeer => true,
            // This refusal names the peer's incarnation. A refusal of this node's own incarnation
            // says nothing about other nodes.
            Refusal::StaleIncarnation(latest) => latest == known.incarnation,
            _ => false,
        };
        if answered {
            self.dial_any_node(cx, known.node, known.spec.addresses().to_vec());
        }
    }

    /// If this node has moved and has no neighbor yet, dials its former address for any node.
    pub(super) fn dial_former_address(&mut self, cx: &mut Context<'_>) {
        if let Some(addresses) = self.former.addresses() {
            self.dial_any_node(cx, self.me, addresses.to_vec());
        }
    }

    fn dial_any_node(&mut self, cx: &mut Context<'_>, expected: NodeId, addresses: Vec<Address>) {
        if !cx.me.stopping
            && let Some(contact) = self.strays.begin(expected)
        {
            let target = Contact { name: None, addresses };
            let lanes = false;
            let failures = 0;
            cx.change(Change::DialContact { contact, target, lanes, failures });
        }
    }

    /// There is a session with the node that answers at the address.
    pub(super) fn on_stray_reached(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        let expected = self.strays.end(contact);
        if let Some(expected) = expected.filter(|expected| *expected != node) {
            // The expected node cannot be at the address of another node.
            self.book.forget(expected);
        }
        if let Some(State::Stranger | State::Draining) = self.peers.state(node) {
            self.pursue(cx, node, Purpose::Merge);
        }
    }

    /// No node answers at the address, or none that this node may connect to.
    pub(super) fn on_stray_failed(&mut self, cx: &mut Context<'_>, contact: ContactId) {
        if self.strays.end(contact).is_some() {
            cx.change(Change::DropContact { contact });
        }
    }
}
