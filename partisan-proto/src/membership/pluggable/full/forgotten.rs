//! Forgotten members. This node keeps dialing their addresses, because they may be alive on the
//! other side of a network partition.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::hash::{Hash, Hasher};

use crate::membership::pluggable::member_set::{is_sound, rank};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{Entry, Presence};

/// This many forgotten members never expire, and are dialed indefinitely. Reaching one of them is
/// enough to discover all nodes on its side of a partition. As many more are kept if contacts have led to them.
const MIN_KEPT: usize = 16;
/// The maximum interval between dials of a member that was last listed within `removal_memory`, or to which a
/// contact has led.
const MAX_DIAL_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum interval between dials of a member that was last listed before that time.
const MAX_LATE_DIAL_INTERVAL: Duration = Duration::from_secs(3600);

/// The forgotten members.
#[derive(Clone, Debug, Default)]
pub(super) struct Forgotten {
    members: OrderedMap<NodeId, ForgottenMember>,
    /// The current and forgotten members to which a contact has led. Joins have built the cluster, so a partition
    /// usually separates some node from one of its contacts.
    contacts: OrderedSet<NodeId>,
}

#[derive(Clone, Debug)]
struct ForgottenMember {
    /// The last known entry.
    entry: Entry,
    /// The presence that a peer reports, if it differs from `entry`. The member's clock may have
    /// gone backward, and its address may have changed.
    reported: Option<Presence>,
    /// Whether the last dial used the address in `entry`. Dials alternate between that address and
    /// the one in `reported`.
    dialed_known_address: bool,
    /// When a peer last listed it as a member, or else when it was forgotten.
    last_listed: Instant,
    last_dialed: Instant,
}

impl Forgotten {
    /// Adds a forgotten member. Beyond `max_len`, evicts the one that peers listed least recently.
    pub(super) fn add(&mut self, entry: Entry, now: Instant, max_len: usize) {
        let member = ForgottenMember {
            entry,
            reported: None,
            dialed_known_address: false,
            last_listed: now,
            last_dialed: now,
        };
        self.members.insert(member.entry.node, member);

        while self.members.len() > max_len {
            let oldest = self.members.iter().min_by_key(|(_, member)| member.last_listed);
            let Some(oldest) = oldest.map(|(node, _)| *node) else { return };
            self.members.remove(&oldest);
        }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Entry> {
        self.members.get(&node).map(|member| &member.entry)
    }

    /// Removes a node that has become a member again, or was removed from the cluster.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.members.remove(&node);
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn add_contact(&mut self, node: NodeId) {
        self.contacts.insert(node);
    }

    pub(super) fn remove_contact(&mut self, node: NodeId) {
        self.contacts.remove(&node);
    }

    /// Drops the contacts that are neither forgotten nor accepted by `is_known`.
    pub(super) fn retain_contacts(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.contacts.retain(|node| is_known(*node) || self.members.contains_key(node));
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.members.values().map(|member| &member.entry)
    }

    /// Whether an entry has no new information about a forgotten member. Its sender may simply not
    /// have forgotten the dead member yet.
    pub(super) fn covers(&self, entry: &Entry) -> bool {
        let known = self.get(entry.node).and_then(|known| known.presence.as_ref());
        known.is_some_and(|known| {
            let newer =
                entry.presence.as_ref().is_some_and(|reported| rank(reported) > rank(known));
            entry.removed < known.joined && !newer
        })
    }

    /// Records the presence that a peer reports for a forgotten member.
    pub(super) fn on_reported(&mut self, entry: &Entry) {
        if let Some(member) = self.members.get_mut(&entry.node) {
            let differs = |reported: &&Presence| member.entry.presence.as_ref() != Some(*reported);
            member.reported =
                entry.presence.as_ref().filter(differs).filter(|_| is_sound(entry)).cloned();
        }
    }

    /// Records that a peer still lists a forgotten member. Returns the member to dial, unless it
    /// was dialed within [`MAX_DIAL_INTERVAL`].
    pub(super) fn on_listed(
        &mut self,
        node: NodeId,
        now: Instant,
    ) -> Option<(Instance, Arc<NodeSpec>)> {
        let member = self.members.get_mut(&node)?;
        member.last_listed = now;
        if now.since(member.last_dialed) < MAX_DIAL_INTERVAL {
            return None;
        }
        member.record_dial(now)
    }

    /// The [kept contacts](Self::kept_contacts) that are due, among those that `should_dial` accepts.
    pub(super) fn contacts_to_dial(
        &mut self,
        now: Instant,
        should_dial: impl Fn(&NodeSpec) -> bool,
    ) -> Vec<(Instance, Arc<NodeSpec>)> {
        let dials = self.kept_contacts().into_iter().filter_map(|node| {
            let member = self.members.get_mut(&node)?;
            let is_due = should_dial(&member.entry.presence.as_ref()?.spec)
                && now.since(member.last_dialed) >= MAX_DIAL_INTERVAL;
            if is_due { member.record_dial(now) } else { None }
        });
        dials.collect()
    }

    /// The most recently listed of the forgotten members to which contacts have led. Their number is bounded,
    /// because with discovery these can be all members that have ever died.
    fn kept_contacts(&self) -> Vec<NodeId> {
        let listed = |node: &NodeId| Some((Reverse(self.members.get(node)?.last_listed), *node));
        let mut contacts: Vec<_> = self.contacts.iter().filter_map(listed).collect();
        contacts.sort_unstable();
        contacts.into_iter().take(MIN_KEPT).map(|(_, node)| node).collect()
    }

    /// The next member to dial, among those that `should_dial` accepts. The interval between dials
    /// grows with the time since a peer last listed the member.
    pub(super) fn next_to_dial(
        &mut self,
        now: Instant,
        removal_memory: Duration,
        should_dial: impl Fn(&NodeSpec) -> bool,
    ) -> Option<(Instance, Arc<NodeSpec>)> {
        let due = |member: &&mut ForgottenMember| {
            let presence = member.entry.presence.as_ref();
            presence.is_some_and(|presence| should_dial(&presence.spec))
                && member.is_due(now, removal_memory)
        };
        let next = self.members.values_mut().filter(due).min_by_key(|member| member.last_dialed)?;
        next.record_dial(now)
    }

    /// Drops the members that no peer has listed within `removal_memory`, but keeps at least
    /// [`MIN_KEPT`], and the [kept contacts](Self::kept_contacts). Returns whether any was dropped.
    pub(super) fn expire(&mut self, now: Instant, removal_memory: Duration) -> bool {
        let old = self
            .members
            .iter()
            .filter(|(_, member)| now.since(member.last_listed) >= removal_memory);
        let mut old: Vec<_> = old.map(|(node, member)| (member.last_listed, *node)).collect();
        old.sort_unstable();
        old.truncate(self.members.len().saturating_sub(MIN_KEPT));
        let kept_contacts = self.kept_contacts();
        old.retain(|(_, node)| !kept_contacts.contains(node));
        for (_, node) in &old {
            self.members.remove(node);
        }
        !old.is_empty()
    }
}

impl ForgottenMember {
    fn is_due(&self, now: Instant, removal_memory: Duration) -> bool {
        let age = now.since(self.last_listed);
        let max_interval =
            if age < removal_memory { MAX_DIAL_INTERVAL } else { MAX_LATE_DIAL_INTERVAL };
        now.since(self.last_dialed) >= (age / 64).min(max_interval)
    }

    fn record_dial(&mut self, now: Instant) -> Option<(Instance, Arc<NodeSpec>)> {
        self.last_dialed = now;
        let reported = self.reported.as_ref().filter(|_| self.dialed_known_address);
        self.dialed_known_address = reported.is_none();
        let presence = reported.or(self.entry.presence.as_ref())?;
        let node = self.entry.node;
        let incarnation = presence.incarnation;
        Some((Instance { node, incarnation }, presence.spec.clone()))
    }
}

impl Hash for Forgotten {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.contacts.iter().for_each(|node| node.hash(state));
        for (node, member) in &self.members {
            let reported = member.reported.as_ref().map(|reported| reported.incarnation);
            (node, member.last_listed, member.last_dialed, reported, member.dialed_known_address)
                .hash(state);
        }
    }
}
