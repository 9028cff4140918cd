//! The topics that have a subscriber on this node, as numbered changes for the other servers.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::news::Batch;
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

#[derive(Clone, Copy, Debug)]
enum Change {
    Added(Serial),
    Chosen(WhenFull),
    Ended,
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

    /// Forgets the ends up to a change that all servers know.
    pub(super) fn forget_ends(&mut self, known: u64) {
        while let Some(end) = self.ends.front().filter(|end| **end <= known) {
            self.changes.remove(end);
            self.ends.pop_front();
        }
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

    /// The choices that belong to a batch.
    pub(super) fn choices(&self, batch: &Batch) -> Vec<(TopicName, WhenFull)> {
        let choice = |(topic, change): &(TopicName, Change)| match change {
            Change::Chosen(when_full) => Some((topic.clone(), *when_full)),
            Change::Added(_) | Change::Ended => None,
        };
        self.between(batch.after, batch.last).filter_map(choice).collect()
    }

    pub(super) fn batch(&self, after: u64) -> Batch {
        let mut batch = Batch { after, last: self.version, has_more: false, changes: Vec::new() };
        let mut bytes = 0;
        for (number, (topic, change)) in self.after(after) {
            if bytes >= BATCH_BYTES {
                (batch.last, batch.has_more) = (number - 1, true);
                break;
            }
            bytes += topic.as_str().len() + 2 * size_of::<Serial>();
            match change {
                Change::Added(courier) => batch.changes.push((topic.clone(), Some(*courier))),
                Change::Ended => batch.changes.push((topic.clone(), None)),
                Change::Chosen(_) => {}
            }
        }
        batch
    }

    fn between(&self, after: u64, last: u64) -> impl Iterator<Item = &(TopicName, Change)> {
        self.after(after).take_while(move |(number, _)| **number <= last).map(|(_, it)| it)
    }

    fn after(&self, number: u64) -> impl Iterator<Item = (&u64, &(TopicName, Change))> {
        self.changes.range(number.saturating_add(1)..)
    }
}
