//! The changes of groups that some local processes have not been told yet.
//!
//! Telling each of many processes about each of many changes takes seconds. So a change is logged once, and the
//! *readers* of its group take turns to catch up, over as many steps of the server as that needs.

use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use crate::types::ordered::OrderedMap;
use crate::types::{ProcessName, Serial};

/// The server yields once it has passed on this many changes. A reader's turn is never split.
pub(super) const MAX_PER_STEP: usize = 1 << 12;

/// A group, and a process of this node that is told about it.
pub(super) type Reader = (ProcessName, Serial);

#[derive(Debug)]
pub(super) struct ChangeLog<T> {
    /// The number of the last change that each reader knows.
    readers: OrderedMap<Reader, u64>,
    groups: OrderedMap<ProcessName, Backlog<T>>,
    /// The group of the last turn. Groups take turns too, so that a large one delays no other.
    last_group: Option<ProcessName>,
    last_number: u64,
}

/// The numbered changes of one group, and the current pass over its readers.
#[derive(Debug)]
struct Backlog<T> {
    changes: Vec<(u64, T)>,
    /// The last reader of this pass, and how many changes all readers will know at its end.
    pass: Option<(Serial, usize)>,
}

impl<T> ChangeLog<T> {
    pub(super) fn reader_count(&self) -> usize {
        self.readers.len()
    }

    pub(super) fn has_reader(&self, reader: &Reader) -> bool {
        self.readers.contains_key(reader)
    }

    pub(super) const fn has_backlog(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Adds a reader of all later changes.
    pub(super) fn add_reader(&mut self, reader: Reader) {
        self.readers.entry(reader).or_insert(self.last_number);
    }

    pub(super) fn remove_reader(&mut self, reader: &Reader) {
        self.readers.remove(reader);
    }

    /// Logs a change, if its group has a reader.
    pub(super) fn push(&mut self, group: &ProcessName, change: impl FnOnce() -> T) {
        if self.reader_after(group, None).is_some() {
            self.last_number += 1;
            let empty = || Backlog { changes: Vec::new(), pass: None };
            self.groups
                .entry(group.clone())
                .or_insert_with(empty)
                .changes
                .push((self.last_number, change()));
        }
    }

    /// The reader whose turn it is. It must [read](Self::read) before the next call.
    pub(super) fn next_turn(&mut self) -> Option<Reader> {
        loop {
            let after = self.last_group.take().map_or(Unbounded, Excluded);
            let (group, backlog) =
                self.groups.range((after, Unbounded)).chain(self.groups.iter()).next()?;
            let known = backlog.pass.map_or(backlog.changes.len(), |(_, known)| known);
            let next = self.reader_after(group, backlog.pass.map(|(last, _)| last));

            let group = self.last_group.insert(group.clone());
            let backlog = self.groups.get_mut(group)?;
            backlog.pass = next.map(|serial| (serial, known));
            if let Some(serial) = next {
                return Some((group.clone(), serial));
            }
            backlog.changes.drain(..known);
            if backlog.changes.is_empty() {
                self.groups.remove(group);
            }
        }
    }

    /// Takes the changes that a reader does not know yet.
    pub(super) fn read(&mut self, reader: &Reader) -> impl ExactSizeIterator<Item = &T> {
        let (group, _) = reader;
        let known = self
            .readers
            .get_mut(reader)
            .map_or(u64::MAX, |it| core::mem::replace(it, self.last_number));
        let changes = self.groups.get(group).map_or(&[][..], |backlog| &backlog.changes);
        changes[changes.partition_point(|(number, _)| *number <= known)..]
            .iter()
            .map(|(_, change)| change)
    }

    fn reader_after(&self, group: &ProcessName, last: Option<Serial>) -> Option<Serial> {
        let first = last.map_or(Some(0), |last| last.0.checked_add(1))?;
        let ((other, serial), _) = self.readers.range((group.clone(), Serial(first))..).next()?;
        (other == group).then_some(*serial)
    }
}

impl<T> Default for ChangeLog<T> {
    fn default() -> Self {
        Self {
            readers: OrderedMap::new(),
            groups: OrderedMap::new(),
            last_group: None,
            last_number: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::processes::testing::name;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn each_reader_gets_each_later_change_once(steps in prop::collection::vec((0..8, 0..2_usize, 0..4_u64), 0..80)) {
            let mut log = ChangeLog::default();
            let mut unread = OrderedMap::<Reader, Vec<usize>>::new();
            for (change, (kind, group, serial)) in steps.into_iter().chain([(7, 0, 0); 20]).enumerate() {
                let reader = (name(["a", "b"][group]), Serial(serial));
                match kind {
                    0 => {
                        log.remove_reader(&reader);
                        unread.remove(&reader);
                    }
                    1 | 2 => {
                        log.add_reader(reader.clone());
                        unread.entry(reader).or_default();
                    }
                    3 | 4 => {
                        log.push(&reader.0, || change);
                        unread.iter_mut().filter(|(it, _)| it.0 == reader.0).for_each(|(_, it)| it.push(change));
                    }
                    _ => if let Some(reader) = log.next_turn() {
                        prop_assert!(log.read(&reader).copied().eq(unread.get_mut(&reader).unwrap().drain(..)));
                    },
                }
            }
            prop_assert!(!log.has_backlog() && unread.values().all(Vec::is_empty));
        }
    }
}
