//! A map for keys that are added in ascending order, and mostly removed in the same order.
//!
//! It is a single deque, so entries need no allocation of their own, and the first and last entry
//! are found in constant time.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

/// The capacity below which the map does not shrink.
const MIN_CAPACITY: usize = 64;

/// A map in which each inserted key must be greater than all existing keys.
#[derive(Debug)]
pub(super) struct AscendingMap<K, V> {
    /// A removed entry leaves a tombstone (`None`). The first and last entry are never tombstones.
    entries: VecDeque<(K, Option<V>)>,
    /// The number of tombstones, at most half of all entries.
    tombstones: usize,
}

impl<K: Copy + Ord, V> AscendingMap<K, V> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.tombstones
    }

    pub(super) fn first_key(&self) -> Option<K> {
        self.entries.front().map(|(key, _)| *key)
    }

    /// Whether `key` is greater than all existing keys, as [`Self::push`] requires.
    pub(super) fn can_push(&self, key: K) -> bool {
        self.entries.back().is_none_or(|(last, _)| *last < key)
    }

    #[inline]
    pub(super) fn push(&mut self, key: K, value: V) {
        debug_assert!(self.can_push(key));
        self.entries.push_back((key, Some(value)));
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.entries[self.index(key)?].1.as_ref()
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let index = self.index(key)?;
        self.entries[index].1.as_mut()
    }

    /// Returns whether the key had a value.
    pub(super) fn remove(&mut self, key: K) -> bool {
        if self.first_key() == Some(key) {
            self.entries.pop_front();
        } else {
            let value = self.index(key).map(|index| &mut self.entries[index].1);
            let Some(value @ Some(_)) = value else { return false };
            *value = None;
            self.tombstones += 1;
        }

        if self.tombstones > 0 {
            self.drop_tombstones();
        }

        // Release memory once nearly all of the capacity is unused.
        if self.entries.capacity() > MIN_CAPACITY.max(64 * self.entries.len()) {
            self.entries.shrink_to(MIN_CAPACITY.max(2 * self.entries.len()));
        }
        true
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.entries.iter().filter_map(present)
    }

    /// The entries up to the first key that is not `within`.
    pub(super) fn front(&self, within: impl Fn(&K) -> bool) -> impl Iterator<Item = (K, &V)> {
        self.entries.iter().take_while(move |(key, _)| within(key)).filter_map(present)
    }

    /// The entries from `first` to `last`, including both.
    pub(super) fn between(&self, first: K, last: K) -> impl Iterator<Item = (K, &V)> {
        let start = self.entries.partition_point(|(key, _)| *key < first);
        self.entries.range(start..).take_while(move |(key, _)| *key <= last).filter_map(present)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.entries.iter_mut().filter_map(|(key, value)| Some((*key, value.as_mut()?)))
    }

    pub(super) fn into_values(self) -> impl Iterator<Item = V> {
        self.entries.into_iter().filter_map(|(_, value)| value)
    }

    #[inline]
    fn index(&self, key: K) -> Option<usize> {
        if self.entries.back()?.0 == key {
            Some(self.entries.len() - 1)
        } else if self.first_key() == Some(key) {
            Some(0)
        } else {
            self.search(key)
        }
    }

    /// Never inlined, which keeps the fast path for the first and last entry small enough to
    /// inline.
    #[inline(never)]
    fn search(&self, key: K) -> Option<usize> {
        self.entries.binary_search_by_key(&key, |(key, _)| *key).ok()
    }

    /// Drops the tombstones at both ends, and compacts the map if more than half are tombstones.
    fn drop_tombstones(&mut self) {
        while let Some((_, None)) = self.entries.front() {
            self.entries.pop_front();
            self.tombstones -= 1;
        }
        while let Some((_, None)) = self.entries.back() {
            self.entries.pop_back();
            self.tombstones -= 1;
        }
        if self.tombstones > self.entries.len() / 2 {
            self.entries.retain(|(_, value)| value.is_some());
            self.tombstones = 0;
        }
    }
}

fn present<K: Copy, V>((key, value): &(K, Option<V>)) -> Option<(K, &V)> {
    Some((*key, value.as_ref()?))
}

impl<K, V> Default for AscendingMap<K, V> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), tombstones: 0 }
    }
}

/// Tombstones do not affect the hash.
impl<K: Copy + Ord + Hash, V: Hash> Hash for AscendingMap<K, V> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_usize(self.entries.len() - self.tombstones);
        self.iter().for_each(|entry| entry.hash(hasher));
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::types::Random;

    #[test]
    fn behaves_like_a_btree_map() {
        let mut random = Random::fork(&[1; 32], "steps");
        let mut map = AscendingMap::default();
        let mut model = BTreeMap::new();

        for step in 40..3_000 {
            let key = step - random.below(40);
            if random.below(4) == 0 {
                map.push(step, !step);
                model.insert(step, !step);
            }

            assert_eq!(map.get(key), model.get(&key));
            assert_eq!(map.remove(key), model.remove(&key).is_some());
            assert!(map.tombstones <= map.entries.len() / 2);
            assert_eq!(map.first_key(), model.keys().next().copied());
            let range = |keys| model.range(keys).map(|(key, value)| (*key, value));
            assert!(map.between(key - 1, key + 9).eq(range(key - 1..=key + 9)));
            assert!(map.front(|other| *other <= key).eq(range(0..=key)));
        }
    }

    #[test]
    fn a_long_lived_entry_does_not_pin_the_memory_of_removed_ones() {
        let mut map = AscendingMap::default();
        (0..10_000).for_each(|key| map.push(key, ()));

        (1..10_000).for_each(|key| _ = map.remove(key));
        assert_eq!(map.first_key(), Some(0));
        assert!(map.entries.len() <= 2 && map.entries.capacity() <= 2 * MIN_CAPACITY);
    }
}
