//! This node's *interests*: a versioned log of the topics that have a local subscriber.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::messages::{Batch, Policies};
use super::{TopicName, WhenFull};
use crate::types::Serial;
use crate::types::ordered::OrderedMap;

/// A soft limit on the size of a batch, in bytes. The last change may exceed it.
const MAX_BATCH_BYTES: usize = 32 << 10;
/// The same limit for a batch whose changes were sent before, and may still be queued.
const MAX_REPEAT_BYTES: usize = 512;
/// Changes of more than this many bytes are *large*: they are not repeated in a round.
const LARGE_BYTES: usize = 2 << 10;

/// The compacted log. It holds one entry per topic, one for the topic's latest overflow policy, and
/// a tombstone for each removal that some server may not know yet. Servers apply it in order, so a
/// subscription and its removal cannot be reordered.
#[derive(Debug, Default)]
pub(super) struct Interests {
    pub(super) version: u64,
    changes: OrderedMap<u64, (TopicName, Change)>,
    /// The versions of the tombstones, in ascending order.
    tombstones: VecDeque<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Change {
    /// The topic has its first subscriber, and this process forwards its publications.
    Added(Serial),
    Policy(WhenFull),
    /// The tombstone of a topic that has no subscriber left.
    Ended,
}

/// The changes with versions above `after`, up to `last`. Each carries its version, so one
/// broadcast suits receivers at different versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Changes {
    after: u64,
    pub(super) last: u64,
    /// Whether later changes exist that did not fit into the message.
    pub(super) has_more: bool,
    numbered: Vec<(u64, TopicName, Change)>,
}

impl Changes {
    /// Whether a replica at version `known` can apply these changes.
    pub(super) const fn can_apply_to(&self, known: u64) -> bool {
        self.after <= known && known <= self.last
    }

    /// The changes above version `known`, or `None` if they do not continue from there.
    pub(super) fn after(self, known: u64) -> Option<(Batch, Policies)> {
        let is_next = self.can_apply_to(known);
        let Self { last, has_more, numbered, .. } = self;
        let mut changes = Vec::new();
        let mut policies = Vec::new();
        for (_, topic, change) in numbered.into_iter().filter(|(number, ..)| *number > known) {
            match change {
                Change::Added(forwarder) => changes.push((topic, Some(forwarder))),
                Change::Ended => changes.push((topic, None)),
                Change::Policy(when_full) => policies.push((topic, when_full)),
            }
        }
        let batch = Batch { after: known, last, has_more, changes };
        is_next.then_some((batch, policies))
    }

    pub(super) fn is_large(&self) -> bool {
        self.bytes() > LARGE_BYTES
    }

    /// The approximate encoded size, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.numbered.iter().map(|(_, topic, _)| bytes_of(topic)).sum()
    }
}

/// Estimates the encoded size of one change to this topic.
fn bytes_of(topic: &TopicName) -> usize {
    topic.as_wire().len() + 2 * size_of::<Serial>()
}

impl Interests {
    /// Adds a topic. Returns the number of the change.
    pub(super) fn add(&mut self, topic: TopicName, forwarder: Serial) -> u64 {
        self.push(topic, Change::Added(forwarder))
    }

    /// Sets the overflow policy of a topic. Returns the version of the change.
    pub(super) fn set_policy(&mut self, topic: TopicName, when_full: WhenFull) -> u64 {
        self.push(topic, Change::Policy(when_full))
    }

    /// Drops a policy change that a later change supersedes.
    pub(super) fn forget_policy(&mut self, policy_version: Option<u64>) {
        policy_version.and_then(|number| self.changes.remove(&number));
    }

    fn push(&mut self, topic: TopicName, change: Change) -> u64 {
        self.version += 1;
        self.changes.insert(self.version, (topic, change));
        self.version
    }

    /// Replaces the topic that was added at this version with a tombstone.
    pub(super) fn remove(&mut self, added: u64) {
        if let Some((topic, _)) = self.changes.remove(&added) {
            let tombstone = self.push(topic, Change::Ended);
            self.tombstones.push_back(tombstone);
        }
    }

    /// Drops the tombstones up to `known`, a version that all servers have. Returns whether there
    /// were any.
    pub(super) fn prune_tombstones(&mut self, known: u64) -> bool {
        let before = self.tombstones.len();
        while let Some(tombstone) = self.tombstones.front().filter(|tombstone| **tombstone <= known)
        {
            self.changes.remove(tombstone);
            self.tombstones.pop_front();
        }
        self.tombstones.len() < before
    }

    /// The newest tombstone that must be dropped to keep at most `max` of them.
    pub(super) fn excess_tombstone(&self, max: usize) -> Option<u64> {
        self.tombstones.get(self.tombstones.len().checked_sub(max + 1)?).copied()
    }

    /// The topics that were added at versions above `after`, up to `last`.
    pub(super) fn added(&self, after: u64, last: u64) -> impl Iterator<Item = &TopicName> {
        let added = self.between(after, last).filter(|(_, it)| matches!(it, Change::Added(_)));
        added.map(|(topic, _)| topic)
    }

    /// The next changes, as many as fit into a batch.
    pub(super) fn changes(&self, after: u64) -> Changes {
        self.changes_within(after, MAX_BATCH_BYTES)
    }

    /// The first few of the next changes, which are cheap to repeat.
    pub(super) fn first_changes(&self, after: u64) -> Changes {
        self.changes_within(after, MAX_REPEAT_BYTES)
    }

    /// Whether the changes with versions above `after`, up to `last`, are large.
    pub(super) fn is_large(&self, after: u64, last: u64) -> bool {
        let mut bytes = 0;
        self.between(after, last).any(|(topic, _)| {
            bytes += bytes_of(topic);
            bytes > LARGE_BYTES
        })
    }

    /// Whether one batch holds all changes with versions above `after`.
    pub(super) fn fits_batch(&self, after: u64) -> bool {
        let mut bytes = 0;
        self.after(after).all(|(_, (topic, _))| {
            let has_room = bytes < MAX_BATCH_BYTES;
            bytes += bytes_of(topic);
            has_room
        })
    }

    fn changes_within(&self, after: u64, max_bytes: usize) -> Changes {
        let mut next = Changes { after, last: self.version, has_more: false, numbered: Vec::new() };
        let mut bytes = 0;
        for (number, (topic, change)) in self.after(after) {
            if bytes >= max_bytes {
                next.last = number - 1;
                next.has_more = true;
                break;
            }
            bytes += bytes_of(topic);
            next.numbered.push((*number, topic.clone(), *change));
        }
        next
    }

    /// Like [`Interests::changes`], in the form that is sent to a single server.
    #[cfg(test)]
    pub(super) fn batch(&self, after: u64) -> Option<(Batch, Policies)> {
        self.changes(after).after(after)
    }

    fn between(&self, after: u64, last: u64) -> impl Iterator<Item = &(TopicName, Change)> {
        self.after(after).take_while(move |(number, _)| **number <= last).map(|(_, it)| it)
    }

    fn after(&self, number: u64) -> impl Iterator<Item = (&u64, &(TopicName, Change))> {
        self.changes.range(number.saturating_add(1)..)
    }
}
