//! A copy-on-write ordered map whose clones share memory.
//!
//! A driver gives its senders a clone of the routes on each change. With 10,000 peers, a deep copy
//! would cost more than the join that caused it. The entries are therefore stored in
//! reference-counted chunks, and a change copies only the affected chunk. Not part of the API.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::{self, Debug};

/// The maximum number of entries in one chunk.
const MAX_CHUNK: usize = 128;

/// A map in ascending order of its keys. A clone copies one pointer for about a hundred entries.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    /// Each chunk with its first key. No chunk is empty.
    chunks: Vec<(K, Chunk<K, V>)>,
}

type Chunk<K, V> = Arc<[(K, V)]>;

impl<K, V> SharedMap<K, V> {
    /// Creates an empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { chunks: Vec::new() }
    }

    /// Whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// All entries.
    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.chunks.iter().flat_map(|(_, chunk)| chunk.iter())
    }

    /// All keys.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Copy + Ord, V: Clone> SharedMap<K, V> {
    /// The value of a key.
    #[inline]
    pub fn get(&self, key: K) -> Option<&V> {
        let (_, chunk) = self.chunks.get(self.chunk_of(key))?;
        position(chunk, key).ok().map(|index| &chunk[index].1)
    }

    /// Whether the key has a value.
    pub fn contains(&self, key: K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the value for modification. A shared chunk is copied first, so clones are
    /// unaffected.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let chunk_index = self.chunk_of(key);
        let (_, chunk) = self.chunks.get_mut(chunk_index)?;
        let index = position(chunk, key).ok()?;
        Some(&mut Arc::make_mut(chunk)[index].1)
    }

    /// Inserts a value, replacing the key's previous value.
    pub fn insert(&mut self, key: K, value: V) {
        match self.get_mut(key) {
            Some(known) => *known = value,
            None => self.edit(key, |entries, index| entries.insert(index, (key, value))),
        }
    }

    /// Removes the value of a key, if it has one.
    pub fn remove(&mut self, key: K) {
        if self.contains(key) {
            self.edit(key, |entries, index| _ = entries.remove(index));
        }
    }

    /// The keys whose values differ between the two maps, unsorted. Shared chunks are skipped.
    pub fn changed_keys<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = K> + 'a
    where
        V: PartialEq,
    {
        let changed = self.unshared(before).filter(|(key, value)| before.get(*key) != Some(value));
        let removed = before.unshared(self).filter(|(key, _)| !self.contains(*key));
        changed.chain(removed).map(|(key, _)| *key)
    }

    fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let is_shared = |(first, chunk): &(K, Chunk<K, V>)| {
            let theirs = other.chunks.get(other.chunk_of(*first));
            theirs.is_some_and(|(_, theirs)| Arc::ptr_eq(chunk, theirs))
        };
        self.chunks.iter().filter(move |it| !is_shared(it)).flat_map(|(_, chunk)| chunk.iter())
    }

    /// The index of the chunk in which a key belongs.
    #[inline]
    fn chunk_of(&self, key: K) -> usize {
        match self.chunks.as_slice() {
            [] | [_] => 0,
            [_, later @ ..] => later.partition_point(|(first, _)| *first <= key),
        }
    }

    /// Replaces the chunk of a key by a changed copy. `change` gets the key's position in it.
    fn edit(&mut self, key: K, change: impl FnOnce(&mut Vec<(K, V)>, usize)) {
        let start = self.chunk_of(key);
        // A short chunk absorbs the next one, so that removals do not leave many tiny ones.
        let is_short = self.chunks.get(start).is_some_and(|(_, it)| it.len() < MAX_CHUNK / 4);
        let replaced = start..self.chunks.len().min(start + 1 + usize::from(is_short));
        let old = self.chunks[replaced.clone()].iter();
        let mut entries: Vec<_> = old.flat_map(|(_, chunk)| chunk.iter().cloned()).collect();
        let (Ok(index) | Err(index)) = position(&entries, key);
        change(&mut entries, index);
        let second_half = match entries.len() {
            0..=MAX_CHUNK => Vec::new(),
            len => entries.split_off(len / 2),
        };
        let halves = [entries, second_half].into_iter();
        self.chunks.splice(replaced, halves.filter_map(|it| Some((it.first()?.0, it.into()))));
        self.chunks.shrink_to_fit();
    }
}

fn position<K: Copy + Ord, V>(entries: &[(K, V)], key: K) -> Result<usize, usize> {
    entries.binary_search_by_key(&key, |(other, _)| *other)
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

/// The keys must be distinct.
impl<K: Copy + Ord, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries: Vec<_> = entries.into_iter().collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        Self { chunks: entries.chunks(MAX_CHUNK).map(|it| (it[0].0, it.into())).collect() }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Debug, V: Debug> Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (key, value))).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::{BTreeMap, BTreeSet};

    use super::*;

    /// The map grows to several chunks, and then shrinks.
    #[test]
    fn behaves_like_a_map_and_does_not_affect_its_clones() {
        let mut shared = SharedMap::new();
        let mut model = BTreeMap::new();
        for round in 0..60 {
            let before = (shared.clone(), model.clone());
            for step in 50 * round..50 * (round + 1) {
                // A multiplicative hash scatters the keys.
                let key = (u64::wrapping_mul(step, 0x9e37_79b9_7f4a_7c15) >> 32) % 500;
                if round < 25 && step % 8 != 0 {
                    shared.insert(key, step);
                    model.insert(key, step);
                } else {
                    shared.remove(key);
                    model.remove(&key);
                }
                assert_eq!(shared.get(key + 1), model.get(&(key + 1)));
            }

            for (shared, model) in [(&shared, &model), (&before.0, &before.1)] {
                assert!(shared.iter().map(|(key, value)| (key, value)).eq(model));
            }
            let changed = (0..500).filter(|key| model.get(key) != before.1.get(key));
            assert_eq!(shared.changed_keys(&before.0).collect::<BTreeSet<_>>(), changed.collect());
            assert_eq!(shared, model.clone().into_iter().rev().collect());
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let before: SharedMap<_, _> = (0..10_000).map(|key| (2 * key, ())).collect();
        let mut after = before.clone();
        after.insert(5_001, ());

        // The entries of one full chunk, and the new one.
        assert_eq!(after.unshared(&before).count(), MAX_CHUNK + 1);
    }
}
