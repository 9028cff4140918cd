//! The set of members: a state-based CRDT, keyed by node.
//!
//! A *membership period* lasts from when a node joins a cluster until it leaves or is removed. It
//! can span restarts, and so several incarnations, and is identified by the incarnation in which it
//! began (`joined`). For each node, the set holds two values that only grow:
//!
//! - `removed`: a tombstone for all periods that began in this incarnation or an earlier one.
//! - `presence`: the node's latest incarnation and spec. Presences are ordered by `joined`, then by
//!   incarnation, then by spec.
//!
//! A merge takes the maximum of each value. A node is a member if and only if its period began
//! after its latest removal. A delayed update from a removed period therefore cannot resurrect the
//! node. A node that rejoins does so in a later incarnation, and so becomes a member again. A
//! restart does not change `joined`, so each name has one entry, with the latest address.
//!
//! A presence that a removal covers has no effect, and is dropped. Because presences are ordered by
//! `joined` first, it does not matter when that happens: merging remains commutative, associative
//! and idempotent.
//!
//! Tombstones expire; see [`MemberSet::age`]. Apart from that, a set loses information only through
//! its [`Limits`] and [`MemberSet::forget_member`].

mod hash;
#[cfg(test)]
mod tests;

use core::hash::{Hash, Hasher};

use crate::membership::MembershipCounters;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::planted::Bug;
use crate::types::{Duration, Incarnation, Instant, NodeId, NodeSpec};
use crate::wire::{Digest, Entry, Presence, SummaryEntry};
use hash::entry_hash;

/// The capacity of a set, and how long it keeps tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of members. An entry for one more is rejected.
    pub members: usize,
    /// The maximum number of tombstones of nodes that have not rejoined. The oldest is evicted
    /// first.
    pub removals: usize,
    /// How long a tombstone is included in digests and summaries, from when this node learned of
    /// it.
    pub spread: Duration,
    /// How long a tombstone is kept, from when this node learned of it.
    pub memory: Duration,
}

/// What a merge did to a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The entry had no new information.
    Nothing,
    /// The entry changed, but no node joined or left. For example, it has a new spec, or a later
    /// removal of a node that had already left.
    Grew,
    /// The node became a member, or a member began a later incarnation.
    Joined {
        /// Whether it was a member before.
        again: bool,
    },
    /// The node is no longer a member.
    Left,
}

/// The result of a successful merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merged {
    /// The effect on this set.
    pub effect: Effect,
    /// Whether the sender's entry lacks information that this set has.
    pub behind: bool,
}

/// Why an entry was not merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// The entry is inconsistent; see [`is_sound`].
    Malformed,
    /// A member with a different name has the same node ID. The set keeps that member.
    Collision,
    /// The set has [`Limits::members`] members already.
    Full,
}

/// The membership set.
#[derive(Clone, Debug)]
pub struct MemberSet {
    limits: Limits,
    records: OrderedMap<NodeId, Record>,
    /// The tombstones (records without a presence), ordered by when they were learned.
    removals: OrderedSet<(Instant, NodeId)>,
    members: usize,
    digest: Digest,
    counters: MembershipCounters,
}

/// The state of one node.
#[derive(Clone, Debug)]
struct Record {
    removed: Incarnation,
    presence: Option<Presence>,
    hash: u64,
    /// Whether it is part of the digest.
    counted: bool,
    /// When the current state was learned.
    learned: Instant,
}

impl MemberSet {
    /// Creates an empty set.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            records: OrderedMap::new(),
            removals: OrderedSet::new(),
            members: 0,
            digest: Digest { entries: 0, hash: 0 },
            counters: MembershipCounters::default(),
        }
    }

    /// Merges an entry of another node's set.
    ///
    /// # Errors
    /// [`Rejected`]. The set is unchanged, except that it counts the rejection.
    pub fn merge(&mut self, entry: &Entry, now: Instant) -> Result<Merged, Rejected> {
        if let Err(rejected) = self.check(entry) {
            match rejected {
                Rejected::Malformed => self.counters.malformed += 1,
                Rejected::Collision => self.counters.collisions += 1,
                Rejected::Full => self.counters.refused += 1,
            }
            return Err(rejected);
        }

        let known = self.records.get(&entry.node);
        let removed = known.map_or(Incarnation::NONE, |record| record.removed);
        let present = known.and_then(|record| record.presence.as_ref());
        let overwrites = Bug::MergeIgnoresRemovals.is_planted();
        let merged_removed = if overwrites { entry.removed } else { removed.max(entry.removed) };
        let newest = newest(present, entry.presence.as_ref());
        let merged_presence = newest.filter(|presence| presence.joined > merged_removed);

        // The sender is behind if its own view of the node differs from the merged result.
        let uncovered = |presence: &&Presence| presence.joined > entry.removed;
        let theirs = entry.presence.as_ref().filter(uncovered);
        let behind = entry.removed != merged_removed || theirs != merged_presence;

        let effect = if removed == merged_removed && present == merged_presence {
            Effect::Nothing
        } else {
            effect(present, merged_presence)
        };
        if effect != Effect::Nothing {
            let merged_presence = merged_presence.cloned();
            self.put(entry.node, merged_removed, merged_presence, now);
        }
        Ok(Merged { effect, behind })
    }

    /// Removes a member, up to its latest known incarnation or `seen`, whichever is greater.
    /// Returns whether the node was a member.
    pub fn remove(&mut self, node: NodeId, seen: Incarnation, now: Instant) -> bool {
        let Some(record) = self.records.get(&node) else {
            return false;
        };
        let Some(presence) = &record.presence else {
            return false;
        };
        let removed = presence.incarnation.max(seen);
        self.put(node, removed, None, now);
        true
    }

    /// Expires tombstones. Those older than [`Limits::spread`] leave the digest and the summaries,
    /// but still reject stale updates. Those older than [`Limits::memory`] are dropped. Age is
    /// measured on the local clock, from when this node learned of the removal. Returns the number
    /// of tombstones dropped.
    pub fn age(&mut self, now: Instant) -> usize {
        let before = self.records.len();
        let aged = |learned: Instant, span| now.since(learned) >= span;
        while let Some((learned, node)) = self.removals.first().copied() {
            if !aged(learned, self.limits.memory) {
                break;
            }
            self.forget(node);
        }

        let spread = self.limits.spread;
        // Hashes are combined by XOR, so a second XOR takes an old tombstone out of the digest.
        for (learned, node) in &self.removals {
            if !aged(*learned, spread) {
                break;
            }
            if let Some(record) = self.records.get_mut(node).filter(|record| record.counted) {
                record.counted = false;
                self.digest.entries -= 1;
                self.digest.hash ^= record.hash;
            }
        }

        before - self.records.len()
    }

    /// Drops a member without leaving a tombstone. Returns its entry.
    pub fn forget_member(&mut self, node: NodeId) -> Option<Entry> {
        let entry = self.entry(node).filter(|entry| entry.presence.is_some())?;
        self.take(node);
        Some(entry)
    }

    /// Clears the set, but keeps the counters.
    pub fn clear(&mut self) {
        let counters = self.counters;
        *self = Self::new(self.limits);
        self.counters = counters;
    }

    /// A 16-byte digest of the whole set. Equal sets have equal digests, and different sets almost
    /// never do.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// The digest of a set that contains only the entry of `node`.
    #[must_use]
    pub fn digest_of(&self, node: NodeId) -> Option<Digest> {
        let record = self.records.get(&node)?;
        let hash = record.hash;
        Some(Digest { entries: 1, hash })
    }

    /// The entry of a node, whether it is a member or a tombstone.
    #[must_use]
    pub fn entry(&self, node: NodeId) -> Option<Entry> {
        let record = self.records.get(&node)?;
        Some(record.entry(node))
    }

    /// The latest incarnation and spec of a member, or `None` if the node is not a member.
    #[must_use]
    pub fn presence(&self, node: NodeId) -> Option<&Presence> {
        self.records.get(&node)?.presence.as_ref()
    }

    /// The node's tombstone: membership periods that began in this incarnation or an earlier one
    /// have ended.
    #[must_use]
    pub fn removed(&self, node: NodeId) -> Incarnation {
        let record = self.records.get(&node);
        record.map_or(Incarnation::NONE, |record| record.removed)
    }

    /// The members, ordered by node ID.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Presence)> {
        let present = |(node, record): (&NodeId, _)| Some((*node, Record::presence(record)?));
        self.records.iter().filter_map(present)
    }

    /// How many members there are.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.members
    }

    /// Whether there is no member.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.members == 0
    }

    /// Whether a new member would be refused.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.members >= self.limits.members
    }

    /// All entries, ordered by node ID, including tombstones that are too old for digests.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.records.iter().map(|(node, record)| record.entry(*node))
    }

    /// Summarizes the entries from `first` to `last` that are included in the digest.
    pub fn summary(&self, first: NodeId, last: NodeId) -> impl Iterator<Item = SummaryEntry> {
        let range = (first <= last).then(|| self.records.range(first..=last));
        let counted = range.into_iter().flatten();
        counted.filter(|(_, record)| record.counted).map(|(node, record)| record.summary(*node))
    }

    /// The summary of one node, even if its entry is no longer included in the digest.
    #[must_use]
    pub fn summary_of(&self, node: NodeId) -> Option<SummaryEntry> {
        let record = self.records.get(&node)?;
        Some(record.summary(node))
    }

    /// How many entries were rejected or evicted.
    #[must_use]
    pub const fn counters(&self) -> MembershipCounters {
        self.counters
    }

    fn check(&self, entry: &Entry) -> Result<(), Rejected> {
        let Some(presence) = &entry.presence else {
            return Ok(());
        };
        if !is_sound(entry) {
            return Err(Rejected::Malformed);
        }

        let joined = presence.joined;
        let known = self.records.get(&entry.node);
        match known.and_then(|record| record.presence.as_ref()) {
            Some(present) if present.spec.name() != presence.spec.name() => {
                Err(Rejected::Collision)
            }
            Some(_) => Ok(()),
            None => {
                let removed = known.map_or(Incarnation::NONE, |record| record.removed);
                let joins = joined > removed.max(entry.removed);
                if joins && self.is_full() {
                    return Err(Rejected::Full);
                }
                Ok(())
            }
        }
    }

    fn put(
        &mut self,
        node: NodeId,
        removed: Incarnation,
        presence: Option<Presence>,
        now: Instant,
    ) {
        self.take(node);

        let hash = entry_hash(node, removed, presence.as_ref());
        self.digest.entries += 1;
        self.digest.hash ^= hash;
        match presence {
            Some(_) => self.members += 1,
            None => {
                self.removals.insert((now, node));
            }
        }
        let record = Record { removed, presence, hash, counted: true, learned: now };
        self.records.insert(node, record);

        while self.removals.len() > self.limits.removals {
            if let Some((_, oldest)) = self.removals.first().copied() {
                self.counters.crowded_out += 1;
                self.forget(oldest);
            }
        }
    }

    fn forget(&mut self, node: NodeId) {
        self.take(node);
    }

    /// Removes a node's record, and updates the digest, the member count and the removals.
    fn take(&mut self, node: NodeId) {
        let Some(record) = self.records.remove(&node) else {
            return;
        };

        if record.counted {
            self.digest.entries -= 1;
            self.digest.hash ^= record.hash;
        }
        match record.presence {
            Some(_) => self.members -= 1,
            None => {
                self.removals.remove(&(record.learned, node));
            }
        }
    }
}

/// Two sets are equal if they hold the same entries, regardless of when they learned them.
impl PartialEq for MemberSet {
    fn eq(&self, other: &Self) -> bool {
        self.records.len() == other.records.len() && self.entries().eq(other.entries())
    }
}

impl Eq for MemberSet {}

impl Record {
    const fn presence(&self) -> Option<&Presence> {
        self.presence.as_ref()
    }

    fn entry(&self, node: NodeId) -> Entry {
        Entry { node, removed: self.removed, presence: self.presence.clone() }
    }

    fn summary(&self, node: NodeId) -> SummaryEntry {
        let present = self.presence.as_ref();
        SummaryEntry {
            node,
            hash: self.hash,
            removed: self.removed,
            present: present.map_or(Incarnation::NONE, |presence| presence.incarnation),
        }
    }
}

/// Whether an entry is well formed: its spec belongs to its node, and `joined` is nonzero and not
/// later than the current incarnation.
#[must_use]
#[doc(alias = "is_valid")]
pub fn is_sound(entry: &Entry) -> bool {
    entry.presence.as_ref().is_none_or(|presence| {
        let joined = presence.joined;
        let known = joined != Incarnation::NONE && joined <= presence.incarnation;
        known && presence.spec.id() == entry.node
    })
}

/// The sort key of a presence: `joined`, then the incarnation, then the spec. The spec breaks ties,
/// so that all nodes converge even if a peer forges presences.
pub(super) fn rank(presence: &Presence) -> (Incarnation, Incarnation, &NodeSpec) {
    (presence.joined, presence.incarnation, &presence.spec)
}

fn newest<'a>(one: Option<&'a Presence>, other: Option<&'a Presence>) -> Option<&'a Presence> {
    match (one, other) {
        (Some(one), Some(other)) if rank(one) >= rank(other) => Some(one),
        (Some(one), None) => Some(one),
        (_, other) => other,
    }
}

/// Classifies a change to a record by its presence before and after.
fn effect(before: Option<&Presence>, after: Option<&Presence>) -> Effect {
    match (before, after) {
        (None, Some(_)) => Effect::Joined { again: false },
        (Some(before), Some(after)) if before.incarnation != after.incarnation => {
            Effect::Joined { again: true }
        }
        (Some(_), None) => Effect::Left,
        (None, None) | (Some(_), Some(_)) => Effect::Grew,
    }
}

impl Hash for MemberSet {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.digest.hash);
        state.write_u32(self.digest.entries);
        state.write_usize(self.records.len());
    }
}
