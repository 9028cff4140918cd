//! The contacts of earlier joins, which a node dials as a fallback when it can reach no other node.
//!
//! - **State:** the most recent contacts, and whether they are being dialed.
//! - **Inputs:** joins and their cancellation, and the manager's decision to start or stop dialing.
//! - **Outputs:** dials by address.
//! - **Invariant:** the IDs of these dials lie in a range of their own.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::anonymous_dial::AnonymousDials;
use crate::interface::{Change, Contact, ContactId, Context};
use crate::types::compact::make_room;
use crate::types::{Address, NodeId};

/// The maximum number of contacts kept as a fallback for when no other node is reachable.
const MAX_CONTACTS: usize = 8;
/// The first `ContactId` for dials of fallback contacts. The range is far above the IDs of joins,
/// and just below those of [`AnonymousDials`].
const FIRST_FALLBACK_ID: u32 = AnonymousDials::FIRST - MAX_CONTACTS as u32;

/// The contacts of earlier joins, oldest first.
#[derive(Debug, Default)]
pub(super) struct FallbackContacts {
    contacts: Vec<Contact>,
    is_dialing: bool,
}

impl FallbackContacts {
    /// Whether this ID belongs to a dial of a fallback contact.
    pub(super) const fn is_fallback(contact: ContactId) -> bool {
        contact.0 >= FIRST_FALLBACK_ID && !AnonymousDials::is_anonymous(contact)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Contact> {
        self.contacts.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contacts.is_empty()
    }

    /// Keeps a contact as a fallback, evicting the oldest one if there are too many.
    pub(super) fn remember(&mut self, contact: Contact) {
        self.contacts.retain(|other| *other != contact);
        if self.contacts.len() == MAX_CONTACTS {
            self.contacts.remove(0);
        }
        make_room(&mut self.contacts);
        self.contacts.push(contact);
    }

    /// Removes the fallback contacts with this address, and returns whether there were any.
    pub(super) fn remove_address(&mut self, cx: &mut Context<'_>, address: &Address) -> bool {
        let count = self.contacts.len();
        self.contacts.retain(|contact| !contact.addresses.contains(address));
        if self.contacts.len() == count {
            return false;
        }

        // The dials are numbered by position, so those of the other contacts start anew.
        if self.is_dialing {
            self.stop_dialing(cx);
            self.dial(cx);
        }
        true
    }

    /// Removes the contacts that name this node.
    pub(super) fn remove_named(&mut self, node: NodeId) {
        self.contacts.retain(|contact| contact.name.as_ref().is_none_or(|name| name.id() != node));
    }

    pub(super) fn clear(&mut self) {
        self.contacts.clear();
    }

    /// Removes and returns all contacts. Their dials continue.
    pub(super) fn take(&mut self) -> Vec<Contact> {
        core::mem::take(&mut self.contacts)
    }

    /// Undoes [`FallbackContacts::take`].
    pub(super) fn put_back(&mut self, contacts: Vec<Contact>) {
        self.contacts = contacts;
    }

    /// Dials all contacts, unless they are being dialed already.
    pub(super) fn dial(&mut self, cx: &mut Context<'_>) {
        if self.is_dialing {
            return;
        }

        self.is_dialing = !self.contacts.is_empty();
        for (contact, target) in (FIRST_FALLBACK_ID..).map(ContactId).zip(self.contacts.clone()) {
            cx.change(Change::DialContact { contact, target, lanes: false, failures: 0 });
        }
    }

    pub(super) fn stop_dialing(&mut self, cx: &mut Context<'_>) {
        if core::mem::take(&mut self.is_dialing) {
            for contact in (FIRST_FALLBACK_ID..).map(ContactId).take(MAX_CONTACTS) {
                cx.change(Change::DropContact { contact });
            }
        }
    }
}

impl Hash for FallbackContacts {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.is_dialing, self.contacts.len()).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{environment, spec};
    use super::*;

    #[test]
    fn the_most_recent_contacts_are_dialed_once_within_their_range_of_ids() {
        let mut env = environment();
        let mut contacts = FallbackContacts::default();
        (0..=MAX_CONTACTS).for_each(|number| contacts.remember(Contact::from(&*spec(number))));
        contacts.dial(&mut env.context());
        contacts.dial(&mut env.context());

        assert_eq!(env.changes.len(), MAX_CONTACTS);
        // Contact 0, the oldest, was evicted.
        for (number, change) in (1..).zip(env.changes) {
            let Change::DialContact { contact, target, .. } = change else { panic!("not a dial") };
            assert!(FallbackContacts::is_fallback(contact));
            assert_eq!(target, Contact::from(&*spec(number)));
        }
    }
}
