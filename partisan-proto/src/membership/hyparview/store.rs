//! Persists the views, so that a restarted node can find its cluster without a contact.
//!
//! The contacts of earlier joins are persisted too, because if all nodes have changed address, a
//! host name may be the only way to reach one of them. The snapshot format has no field for an
//! address without a node. A contact is therefore encoded as an entry for this node itself, with
//! incarnation `NONE` and the contact's addresses.

use alloc::vec::Vec;

use super::HyParView;
use super::passive::KnownNode;
use super::peers::Peer;
use crate::interface::{Action, Contact, Context, Me, Snapshot, Timer};
use crate::membership::former::PreviousAddresses;
use crate::types::{Channels, ConfigError, Incarnation, NodeSpec, SnapshotError};
use crate::wire::{Entry, Presence};

impl HyParView {
    /// Restores a snapshot. It lists the former neighbors first, then the passive view, then the
    /// address book. These nodes fill the passive view, and the rest go to the address book.
    pub(super) fn restore(&mut self, me: &Me, mut snapshot: Snapshot) -> Result<(), ConfigError> {
        if snapshot.name != *me.spec.name() {
            let found = snapshot.name.as_str().into();
            return Err(SnapshotError::OtherNode { found }.into());
        }

        self.former = PreviousAddresses::restore(me, &mut snapshot);
        self.period.restore(&snapshot);

        for Entry { node, removed, presence } in snapshot.entries {
            // Entries for the local node hold its own tombstone and its fallback contacts.
            if node == self.me {
                self.period.restore_ended(removed);
                if let Some(contact) = presence.and_then(contact_from) {
                    self.contacts.remember(contact);
                }
                continue;
            }

            if removed != Incarnation::NONE {
                // The timestamp is a placeholder, which `restart_expiry` replaces at the start.
                self.tombstones.record(node, removed, Default::default());
            }

            let Some(Presence { incarnation, spec, .. }) = presence else {
                continue;
            };
            let known = KnownNode { node, incarnation, spec };
            // Skip a corrupt entry.
            if known.spec.id() != node {
                continue;
            }

            self.stored_alone = false;
            if self.passive.len() < self.config.passive_size {
                self.add_to_passive(known);
            } else if !self.tombstones.covers(known.instance()) {
                self.address_book.insert(known);
            }
        }
        Ok(())
    }

    /// Persists changes at most once per `store_interval`. The first neighbor is persisted
    /// immediately, because a new node that crashed would otherwise restart knowing no other node.
    pub(super) fn save_later(&mut self, cx: &mut Context<'_>) {
        let first = self.stored_alone && self.peers.active().next().is_some();
        if self.unsaved && (first || cx.timers.due(Timer::Store).is_none()) {
            self.save(cx);
        }
    }

    /// Persists the state if it has changed, unless `store_interval` is zero.
    pub(super) fn save(&mut self, cx: &mut Context<'_>) {
        let is_disabled = self.config.store_interval.is_zero();
        if !core::mem::take(&mut self.unsaved) || is_disabled {
            return;
        }

        let removals = self.tombstones.iter().filter(|(_, upto)| *upto != Incarnation::NONE);
        let removals = removals.map(|(node, removed)| Entry { node, removed, presence: None });
        let active = self.peers.active().map(Peer::to_known);
        let others = self.passive.iter().chain(self.address_book.iter()).cloned();
        let present = |known: KnownNode| {
            let KnownNode { node, incarnation, spec } = known;
            let presence = Presence { incarnation, joined: incarnation, spec };
            Entry { node, removed: Incarnation::NONE, presence: Some(presence) }
        };
        let mut entries: Vec<Entry> = removals.chain(active.chain(others).map(present)).collect();
        self.stored_alone = entries.iter().all(|entry| entry.presence.is_none());

        // The remaining entries are stored under this node's own ID.
        if self.period.ended() != Incarnation::NONE {
            entries.push(Entry { node: self.me, removed: self.period.ended(), presence: None });
        }
        entries.extend(self.contacts.iter().filter_map(|contact| contact_entry(cx, contact)));
        self.former.store(cx.me, &mut entries);

        let snapshot = Snapshot {
            name: cx.me.spec.name().clone(),
            incarnation: cx.me.instance.incarnation,
            joined: self.period.joined().min(cx.me.instance.incarnation),
            entries,
        };
        cx.act(Action::Persist(snapshot.encode()));
        cx.set_timer(Timer::Store, self.config.store_interval);
    }
}

/// Encodes a contact as a snapshot entry.
fn contact_entry(cx: &Context<'_>, contact: &Contact) -> Option<Entry> {
    let name = cx.me.spec.name().clone();
    let addresses = contact.addresses.clone();
    let spec = NodeSpec::new(name, addresses, &Channels::default(), Vec::new()).ok()?;
    let incarnation = Incarnation::NONE;
    let joined = Incarnation::NONE;
    let presence = Presence { incarnation, joined, spec: spec.into() };
    Some(Entry { node: cx.me.instance.node, removed: Incarnation::NONE, presence: Some(presence) })
}

/// Decodes the contact in a snapshot entry, if the entry holds one.
fn contact_from(presence: Presence) -> Option<Contact> {
    let addresses = presence.spec.addresses();
    let is_contact = presence.incarnation == Incarnation::NONE && !addresses.is_empty();
    is_contact.then(|| Contact { name: None, addresses: addresses.to_vec() })
}
