//! Storing the views, so that a restarted node finds its cluster without a contact.
//!
//! The contacts of earlier joins are stored too: when all nodes have moved, a host name may be the
//! only address that still leads to one of them. The format has no place for addresses without a
//! node. So a contact is stored as an entry of this node itself, with incarnation `NONE` and the
//! contact's addresses. Earlier releases skip entries of the node itself.

use alloc::vec::Vec;

use super::HyParView;
use super::passive::Known;
use super::peers::Peer;
use crate::interface::{Action, Contact, Context, Me, Snapshot, Timer};
use crate::membership::former::Former;
use crate::types::{Channels, ConfigError, Incarnation, NodeSpec, SnapshotError};
use crate::wire::{Entry, Presence};

impl HyParView {
    /// Restores the stored state: former neighbors first, then the passive view, then the address
    /// book.
    pub(super) fn restore(&mut self, me: &Me, mut snapshot: Snapshot) -> Result<(), ConfigError> {
        if snapshot.name != *me.spec.name() {
            let found = snapshot.name.as_str().into();
            return Err(SnapshotError::OtherNode { found }.into());
        }
        self.former = Former::restore(me, &mut snapshot);
        self.stored = snapshot.incarnation;
        self.joined = snapshot.joined;
        for Entry { node, removed, presence } in snapshot.entries {
            if node == self.me {
                self.ended = self.ended.max(removed);
                if let Some(contact) = presence.and_then(contact_from) {
                    self.remember_contact(contact);
                }
                continue;
            }
            if removed != Incarnation::NONE {
                self.removals.note(node, removed, Default::default());
            }
            let Some(Presence { incarnation, spec, .. }) = presence else {
                continue;
            };
            let known = Known { node, incarnation, spec };
            if known.spec.id() != node {
                continue;
            }
            self.stored_alone = false;
            if self.passive.len() < self.config.passive_size {
                self.reserve(known);
            } else if !self.removals.covers(known.instance()) {
                self.book.remember(known);
            }
        }
        Ok(())
    }

    /// Stores changes, at most once per `store_interval`. The first neighbor is stored at once;
    /// otherwise a newcomer that crashes soon would restart without knowing any node.
    pub(super) fn save_later(&mut self, cx: &mut Context<'_>) {
        let first = self.stored_alone && self.peers.active().next().is_some();
        if self.unsaved && (first || cx.timers.due(Timer::Store).is_none()) {
            self.save(cx);
        }
    }

    /// Stores the state if it has changed.
    pub(super) fn save(&mut self, cx: &mut Context<'_>) {
        let never = self.config.store_interval.is_zero();
        if !core::mem::take(&mut self.unsaved) || never {
            return;
        }
        let removals = self.removals.iter().filter(|(_, upto)| *upto != Incarnation::NONE);
        let removals = removals.map(|(node, removed)| Entry { node, removed, presence: None });
        let active = self.peers.active().map(|peer: &Peer| Known::from(peer.introduction()));
        let others = self.passive.iter().chain(self.book.iter()).cloned();
        let present = |known: Known| {
            let Known { node, incarnation, spec } = known;
            let presence = Presence { incarnation, joined: incarnation, spec };
            Entry { node, removed: Incarnation::NONE, presence: Some(presence) }
        };
        let mut entries: Vec<Entry> = removals.chain(active.chain(others).map(present)).collect();
        self.stored_alone = entries.iter().all(|entry| entry.presence.is_none());
        if self.ended != Incarnation::NONE {
            entries.push(Entry { node: self.me, removed: self.ended, presence: None });
        }
        entries.extend(self.contacts.iter().filter_map(|contact| contact_entry(cx, contact)));
        self.former.store(cx.me, &mut entries);
        let snapshot = Snapshot {
            name: cx.me.spec.name().clone(),
            incarnation: cx.me.instance.incarnation,
            joined: self.joined.min(cx.me.instance.incarnation),
            entries,
        };
        cx.act(Action::Persist(snapshot.encode()));
        cx.set_timer(Timer::Store, self.config.store_interval);
    }
}

/// The entry that stores a contact.
fn contact_entry(cx: &Context<'_>, contact: &Contact) -> Option<Entry> {
    let name = cx.me.spec.name().clone();
    let addresses = contact.addresses.clone();
    let spec = NodeSpec::new(name, addresses, &Channels::default(), Vec::new()).ok()?;
    let incarnation = Incarnation::NONE;
    let joined = Incarnation::NONE;
    let presence = Presence { incarnation, joined, spec: spec.into() };
    Some(Entry { node: cx.me.instance.node, removed: Incarnation::NONE, presence: Some(presence) })
}

/// The contact that an entry stores, if it does.
fn contact_from(presence: Presence) -> Option<Contact> {
    let addresses = presence.spec.addresses();
    let is_contact = presence.incarnation == Incarnation::NONE && !addresses.is_empty();
    is_contact.then(|| Contact { name: None, addresses: addresses.to_vec() })
}
