//! The topics that have a subscriber on this node, as numbered changes for the other servers.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::news::{Batch, Choices};
use super::{TopicName, WhenFull};
use crate::types::Serial;

/// A batch ends with the change that takes it beyond this length, in bytes.
const BATCH_BYTES: usize = 32 << 10;

/// The changes that count: one for each topic, one for the choice of its subscribers, and one for each
/// end that a server may not know yet. Servers take them in order, so a subscription and its end never
/// overtake each other.
#[derive(Debug, Default)]
pub(super) struct Interests {
    pub(super) version: u64,
    changes: BTreeMap<u64, (TopicName, Change)>,
    /// The numbers of the ends, in ascending order.
    ends: VecDeque<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Change {
    Added(Serial),
    Chosen(WhenFull),
    Ended,
}

/// The changes that follow `after`, up to `last`. Each has its number, so they serve every server that
/// knows some of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Changes {
    after: u64,
    pub(super) last: u64,
    pub(super) has_more: bool,
    numbered: Vec<(u64, TopicName, Change)>,
}

impl Changes {
    /// False if they leave a gap to a change, or end before it.
    pub(super) const fn follow(&self, known: u64) -> bool {
        self.after <= known && known <= self.last
    }

    /// Those that follow a change.
    pub(super) fn after(self, known: u64) -> Option<(Batch, Choices)> {
        let (is_next, Self { last, has_more, numbered, .. }) = (self.follow(known), self);
        let (mut changes, mut choices) = (Vec::new(), Vec::new());
        for (_, topic, change) in numbered.into_iter().filter(|(number, ..)| *number > known) {
            match change {
                Change::Added(courier) => changes.push((topic, Some(courier))),
                Change::Ended => changes.push((topic, None)),
                Change::Chosen(when_full) => choices.push((topic, when_full)),
            }
        }
        let batch = Batch { after: known, last, has_more, changes };
        is_next.then_some((batch, choices))
    }

    /// About their length in a message.
    pub(super) fn bytes(&self) -> usize {
        self.numbered.iter().map(|(_, topic, _)| bytes_of(topic)).sum()
    }
}

fn bytes_of(topic: &TopicName) -> usize {
    topic.as_str().len() + 2 * size_of::<Serial>()
}

impl Interests {
    /// Adds a topic. Returns the number of the change.
    pub(super) fn add(&mut self, topic: TopicName, courier: Serial) -> u64 {
        self.push(topic, Change::Added(courier))
    }

    /// Notes what the subscribers of a topic chose. Returns the number of the change.
    pub(super) fn choose(&mut self, topic: TopicName, when_full: WhenFull) -> u64 {
        self.push(topic, Change::Chosen(when_full))
    }

    /// Forgets a choice that a later change makes void.
    pub(super) fn forget_choice(&mut self, chosen: Option<u64>) {
        chosen.and_then(|number| self.changes.remove(&number));
    }

    fn push(&mut self, topic: TopicName, change: Change) -> u64 {
        self.version += 1;
        self.changes.insert(self.version, (topic, change));
        self.version
    }

    /// Ends the topic that this change has added.
    pub(super) fn remove(&mut self, added: u64) {
        if let Some((topic, _)) = self.changes.remove(&added) {
            let end = self.push(topic, Change::Ended);
            self.ends.push_back(end);
        }
    }

    /// Forgets the ends up to a change that all servers know. Returns whether there were any.
    pub(super) fn forget_ends(&mut self, known: u64) -> bool {
        let before = self.ends.len();
        while let Some(end) = self.ends.front().filter(|end| **end <= known) {
            self.changes.remove(end);
            self.ends.pop_front();
        }
        self.ends.len() < before
    }

    /// The newest end that must be forgotten to keep at most `max` of them.
    pub(super) fn excess_end(&self, max: usize) -> Option<u64> {
        self.ends.get(self.ends.len().checked_sub(max + 1)?).copied()
    }

    /// The topics that were added after one change, up to another.
    pub(super) fn added(&self, after: u64, last: u64) -> impl Iterator<Item = &TopicName> {
        let added = self.between(after, last).filter(|(_, it)| matches!(it, Change::Added(_)));
        added.map(|(topic, _)| topic)
    }

    /// The next changes, as many as fit into a batch.
    pub(super) fn changes(&self, after: u64) -> Changes {
        let mut next = Changes { after, last: self.version, has_more: false, numbered: Vec::new() };
        let mut bytes = 0;
        for (number, (topic, change)) in self.after(after) {
            if bytes >= BATCH_BYTES {
                (next.last, next.has_more) = (number - 1, true);
                break;
            }
            bytes += bytes_of(topic);
            next.numbered.push((*number, topic.clone(), *change));
        }
        next
    }

    pub(super) fn batch(&self, after: u64) -> Option<(Batch, Choices)> {
        self.changes(after).after(after)
    }

    fn between(&self, after: u64, last: u64) -> impl Iterator<Item = &(TopicName, Change)> {
        self.after(after).take_while(move |(number, _)| **number <= last).map(|(_, it)| it)
    }

    fn after(&self, number: u64) -> impl Iterator<Item = (&u64, &(TopicName, Change))> {
        self.changes.range(number.saturating_add(1)..)
    }
}
