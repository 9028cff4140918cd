//! Forgotten members. Their addresses are still dialed, since they may be alive behind a broken
//! network.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::membership::pluggable::member_set::{is_sound, rank};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instance, Instant, NodeId, NodeSpec};
use crate::wire::{Entry, Presence};

/// At least this many forgotten members are remembered and dialed without end. One that answers
/// tells of all nodes on its side of a partition.
const MIN_KEPT: usize = 16;
/// The longest wait between two dials within the time for which removals are remembered.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The longest wait between two dials after that.
const MAX_LATE_PAUSE: Duration = Duration::from_secs(3600);

/// The forgotten members.
#[derive(Clone, Debug, Default)]
pub(super) struct Forgotten(OrderedMap<NodeId, Lost>);

#[derive(Clone, Debug)]
struct Lost {
    /// The last known entry.
    entry: Entry,
    /// What a peer says of it, if that differs. Its clock may have gone back, and it may have moved.
    told: Option<Presence>,
    /// Whether the last dial was to where it was known to be. The next one is to where it is said to
    /// be.
    tried_known: bool,
    /// When a peer last counted it as a member, or when it was forgotten.
    heard: Instant,
    tried: Instant,
}

impl Forgotten {
    /// Remembers a forgotten member. If there are more than `max_len`, the one is dropped that no
    /// peer has named for the longest time.
    pub(super) fn add(&mut self, entry: Entry, now: Instant, max_len: usize) {
        let lost = Lost { entry, told: None, tried_known: false, heard: now, tried: now };
        self.0.insert(lost.entry.node, lost);
        while self.0.len() > max_len {
            let oldest = self.0.iter().min_by_key(|(_, lost)| lost.heard);
            let Some(oldest) = oldest.map(|(node, _)| *node) else { return };
            self.0.remove(&oldest);
        }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Entry> {
        self.0.get(&node).map(|lost| &lost.entry)
    }

    /// The node is a member again, or its stay is over.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().map(|lost| &lost.entry)
    }

    /// Whether an entry says nothing new of a forgotten member. The peer that sent it may not have
    /// forgotten a dead member yet.
    pub(super) fn covers(&self, entry: &Entry) -> bool {
        let known = self.get(entry.node).and_then(|known| known.presence.as_ref());
        known.is_some_and(|known| {
            let newer = entry.presence.as_ref().is_some_and(|told| rank(told) > rank(known));
            entry.removed < known.joined && !newer
        })
    }

    /// A peer says where a forgotten member is.
    pub(super) fn told(&mut self, entry: &Entry) {
        if let Some(lost) = self.0.get_mut(&entry.node) {
            let differs = |told: &&Presence| lost.entry.presence.as_ref() != Some(*told);
            lost.told =
                entry.presence.as_ref().filter(differs).filter(|_| is_sound(entry)).cloned();
        }
    }

    /// A peer counts a forgotten member as a member. Returns the member if it should be dialed now,
    /// that is, if it was not dialed within [`MAX_PAUSE`].
    pub(super) fn heard(
        &mut self,
        node: NodeId,
        now: Instant,
    ) -> Option<(Instance, Arc<NodeSpec>)> {
        let lost = self.0.get_mut(&node)?;
        lost.heard = now;
        if now.since(lost.tried) < MAX_PAUSE {
            return None;
        }
        lost.try_at(now)
    }

    /// The next member to dial, among those for which `sought` is true. The pauses grow with the
    /// time since a peer last counted it as a member.
    pub(super) fn next(
        &mut self,
        now: Instant,
        memory: Duration,
        sought: impl Fn(&NodeSpec) -> bool,
    ) -> Option<(Instance, Arc<NodeSpec>)> {
        let due = |lost: &&mut Lost| {
            let presence = lost.entry.presence.as_ref();
            presence.is_some_and(|presence| sought(&presence.spec)) && lost.is_due(now, memory)
        };
        let next = self.0.values_mut().filter(due).min_by_key(|lost| lost.tried)?;
        next.try_at(now)
    }

    /// Drops the members that no peer has named within `memory`, but keeps at least [`MIN_KEPT`].
    /// Returns whether any was dropped.
    pub(super) fn age(&mut self, now: Instant, memory: Duration) -> bool {
        let old = self.0.iter().filter(|(_, lost)| now.since(lost.heard) >= memory);
        let mut old: Vec<_> = old.map(|(node, lost)| (lost.heard, *node)).collect();
        old.sort_unstable();
        old.truncate(self.0.len().saturating_sub(MIN_KEPT));
        for (_, node) in &old {
            self.0.remove(node);
        }
        !old.is_empty()
    }
}

impl Lost {
    fn is_due(&self, now: Instant, memory: Duration) -> bool {
        let age = now.since(self.heard);
        let pause = if age < memory { MAX_PAUSE } else { MAX_LATE_PAUSE };
        now.since(self.tried) >= (age / 64).min(pause)
    }

    fn try_at(&mut self, now: Instant) -> Option<(Instance, Arc<NodeSpec>)> {
        self.tried = now;
        let told = self.told.as_ref().filter(|_| self.tried_known);
        self.tried_known = told.is_none();
        let presence = told.or(self.entry.presence.as_ref())?;
        let node = self.entry.node;
        let incarnation = presence.incarnation;
        Some((Instance { node, incarnation }, presence.spec.clone()))
    }
}

impl Hash for Forgotten {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for (node, lost) in &self.0 {
            let told = lost.told.as_ref().map(|told| told.incarnation);
            (node, lost.heard, lost.tried, told, lost.tried_known).hash(state);
        }
    }
}
