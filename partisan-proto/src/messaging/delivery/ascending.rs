//! A map for keys that are added in ascending order, and mostly removed in the same order.
//!
//! It is one queue, so an entry needs no allocation, and the first and the last one need no search.

use alloc::collections::VecDeque;
use core::hash::{Hash, Hasher};

/// For how many entries a map keeps memory when it becomes empty.
const KEPT_CAPACITY: usize = 64;

/// A map whose new keys are greater than all that it has.
#[derive(Debug)]
pub(super) struct AscendingMap<K, V> {
    /// A removed entry stays for a while, without its value. The two at the ends have theirs.
    entries: VecDeque<(K, Option<V>)>,
    /// How many entries have no value. They are at most half of all.
    removed: usize,
}

impl<K: Copy + Ord, V> AscendingMap<K, V> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn first_key(&self) -> Option<K> {
        self.entries.front().map(|(key, _)| *key)
    }

    /// Whether a key is great enough for [`Self::push`].
    pub(super) fn can_push(&self, key: K) -> bool {
        self.entries.back().is_none_or(|(last, _)| *last < key)
    }

    #[inline]
    pub(super) fn push(&mut self, key: K, value: V) {
        debug_assert!(self.can_push(key));
        self.entries.push_back((key, Some(value)));
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.entries[self.place(key)?].1.as_ref()
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let place = self.place(key)?;
        self.entries[place].1.as_mut()
    }

    /// Returns whether the key had a value.
    pub(super) fn remove(&mut self, key: K) -> bool {
        if self.first_key() == Some(key) {
            self.entries.pop_front();
        } else {
            let value = self.place(key).map(|place| &mut self.entries[place].1);
            let Some(value @ Some(_)) = value else { return false };
            *value = None;
            self.removed += 1;
        }
        if self.removed > 0 {
            self.drop_removed();
        }
        // Nearly all memory is unused.
        if self.entries.capacity() > KEPT_CAPACITY.max(64 * self.entries.len()) {
            self.entries.shrink_to(KEPT_CAPACITY.max(2 * self.entries.len()));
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
    fn place(&self, key: K) -> Option<usize> {
        if self.entries.back()?.0 == key {
            Some(self.entries.len() - 1)
        } else if self.first_key() == Some(key) {
            Some(0)
        } else {
            self.search(key)
        }
    }

    /// Not inlined, so that the search for one of the ends is.
    #[inline(never)]
    fn search(&self, key: K) -> Option<usize> {
        self.entries.binary_search_by_key(&key, |(key, _)| *key).ok()
    }

    /// Drops the removed entries at the ends, and all if they are more than half.
    fn drop_removed(&mut self) {
        while let Some((_, None)) = self.entries.front() {
            self.entries.pop_front();
            self.removed -= 1;
        }
        while let Some((_, None)) = self.entries.back() {
            self.entries.pop_back();
            self.removed -= 1;
        }
        if self.removed > self.entries.len() / 2 {
            self.entries.retain(|(_, value)| value.is_some());
            self.removed = 0;
        }
    }
}

fn present<K: Copy, V>((key, value): &(K, Option<V>)) -> Option<(K, &V)> {
    Some((*key, value.as_ref()?))
}

impl<K, V> Default for AscendingMap<K, V> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), removed: 0 }
    }
}

/// Removed entries do not count.
impl<K: Copy + Ord + Hash, V: Hash> Hash for AscendingMap<K, V> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_usize(self.entries.len() - self.removed);
        self.iter().for_each(|entry| entry.hash(hasher));
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::types::Random;

    #[test]
    fn it_has_the_entries_that_an_ordinary_map_has() {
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
            assert!(map.removed <= map.entries.len() / 2);
            assert_eq!(map.first_key(), model.keys().next().copied());
            let range = |keys| model.range(keys).map(|(key, value)| (*key, value));
            assert!(map.between(key - 1, key + 9).eq(range(key - 1..=key + 9)));
            assert!(map.front(|other| *other <= key).eq(range(0..=key)));
        }
    }

    #[test]
    fn an_entry_that_stays_does_not_keep_the_memory_of_all_that_go() {
        let mut map = AscendingMap::default();
        (0..10_000).for_each(|key| map.push(key, ()));
        (1..10_000).for_each(|key| _ = map.remove(key));
        assert_eq!(map.first_key(), Some(0));
        assert!(map.entries.len() <= 2 && map.entries.capacity() <= 2 * KEPT_CAPACITY);
    }
}
