//! The topics that have a subscriber on this node, as numbered changes for the other servers.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::TopicName;
use super::news::Batch;
use crate::types::Serial;

/// A batch ends with the change that takes it beyond this length, in bytes.
const BATCH_BYTES: usize = 32 << 10;

/// The changes that count: one for each topic, and one for each end that a server may not know yet.
/// Servers take them in order, so a subscription and its end never overtake each other.
#[derive(Debug, Default)]
pub(super) struct Interests {
    pub(super) version: u64,
    changes: BTreeMap<u64, (TopicName, Option<Serial>)>,
    /// The numbers of the ends, in ascending order.
    ends: VecDeque<u64>,
}

impl Interests {
    /// Adds a topic. Returns the number of the change.
    pub(super) fn add(&mut self, topic: TopicName, courier: Serial) -> u64 {
        self.version += 1;
        self.changes.insert(self.version, (topic, Some(courier)));
        self.version
    }

    /// Ends the topic that this change has added.
    pub(super) fn remove(&mut self, added: u64) {
        if let Some((topic, _)) = self.changes.remove(&added) {
            self.version += 1;
            self.changes.insert(self.version, (topic, None));
            self.ends.push_back(self.version);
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
        let changes = self.after(after).take_while(move |(number, _)| **number <= last);
        changes.filter_map(|(_, (topic, courier))| courier.map(|_| topic))
    }

    pub(super) fn batch(&self, after: u64) -> Batch {
        let mut batch = Batch { after, last: self.version, has_more: false, changes: Vec::new() };
        let mut bytes = 0;
        for (number, change) in self.after(after) {
            if bytes >= BATCH_BYTES {
                (batch.last, batch.has_more) = (number - 1, true);
                break;
            }
            bytes += change.0.as_str().len() + 2 * size_of::<Serial>();
            batch.changes.push(change.clone());
        }
        batch
    }

    fn after(&self, number: u64) -> impl Iterator<Item = (&u64, &(TopicName, Option<Serial>))> {
        self.changes.range(number.saturating_add(1)..)
    }
}
