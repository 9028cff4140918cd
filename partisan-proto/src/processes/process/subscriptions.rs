//! The subscriptions of processes to the nodes that come up and go down.

use alloc::vec::Vec;

use crate::interface::NodeFilter;
use crate::types::ordered::OrderedSet;
use crate::types::{Incarnation, Instance, NodeId, NodeSpec, Serial, Tag};

/// The subscriptions, by process and tag.
#[derive(Debug, Default, Hash)]
pub(super) struct Subscriptions {
    by_owner: OrderedSet<(Serial, Option<Tag>)>,
    /// The sessions that each subscriber already regards as up. It gets a `NodeDown` only for
    /// these, and no further `NodeUp`.
    known: OrderedSet<(Serial, Instance)>,
}

impl Subscriptions {
    /// Adds a subscription. Returns `None` if there are `limit` already, and `Some(false)` if this
    /// one exists.
    pub(super) fn add(&mut self, owner: Serial, filter: &NodeFilter, limit: usize) -> Option<bool> {
        let key = (owner, filter.tag.clone());
        if self.by_owner.contains(&key) {
            return Some(false);
        }
        if self.by_owner.len() >= limit {
            return None;
        }
        self.by_owner.insert(key);
        Some(true)
    }

    pub(super) fn remove(&mut self, owner: Serial, filter: &NodeFilter) {
        self.by_owner.remove(&(owner, filter.tag.clone()));
        if self.of(owner).next().is_none() {
            self.forget(owner);
        }
    }

    /// Removes all subscriptions of a process that has exited.
    pub(super) fn forget(&mut self, owner: Serial) {
        let gone: Vec<_> = self.of(owner).cloned().collect();
        for key in gone {
            self.by_owner.remove(&key);
        }
        let instance = |at| Instance { node: NodeId::from_u64(at), incarnation: Incarnation(at) };
        self.known.remove_range((owner, instance(0))..=(owner, instance(u64::MAX)));
    }

    fn of(&self, owner: Serial) -> impl Iterator<Item = &(Serial, Option<Tag>)> {
        self.by_owner.range((owner, None)..).take_while(move |(other, _)| *other == owner)
    }

    /// Records that a subscriber regards a session as up. Returns whether that is new.
    pub(super) fn mark_known(&mut self, owner: Serial, instance: Instance) -> bool {
        self.known.insert((owner, instance))
    }

    /// Handles a `PeerUp`, which a manager can cause again during a session. Returns the
    /// subscribers to notify: those that do not know of the session yet.
    pub(super) fn up(&mut self, instance: Instance, spec: &NodeSpec) -> Vec<Serial> {
        let mut matching_owners = self.matching_owners(spec);
        matching_owners.retain(|owner| self.known.insert((*owner, instance)));
        matching_owners
    }

    /// Handles the end of a session. Returns the subscribers to notify: those that know of it.
    pub(super) fn down(&mut self, instance: Instance, spec: &NodeSpec) -> Vec<Serial> {
        let mut matching_owners = self.matching_owners(spec);
        matching_owners.retain(|owner| self.known.contains(&(*owner, instance)));
        matching_owners.dedup();
        self.known.retain(|(_, known)| *known != instance);
        matching_owners
    }

    /// Returns the owners of the subscriptions that match a node.
    fn matching_owners(&self, spec: &NodeSpec) -> Vec<Serial> {
        let matching = self.by_owner.iter().filter(|(_, tag)| matches_node(tag.as_ref(), spec));
        matching.map(|(owner, _)| *owner).collect()
    }

    /// The owners of the subscriptions to all nodes.
    pub(super) fn to_all(&self) -> impl Iterator<Item = Serial> {
        self.by_owner.iter().filter(|(_, tag)| tag.is_none()).map(|(owner, _)| *owner)
    }

    pub(super) fn len(&self) -> usize {
        self.by_owner.len()
    }
}

/// Whether a subscription matches a node: one for this tag, or one for all nodes (`None`).
pub(super) fn matches_node(tag: Option<&Tag>, spec: &NodeSpec) -> bool {
    tag.is_none_or(|tag| spec.tags().contains(tag))
}
