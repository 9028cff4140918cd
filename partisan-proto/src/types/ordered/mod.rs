//! A map and a set in ascending order of their keys.
//!
//! They do what `BTreeMap` and `BTreeSet` do, with a fraction of the machine code for each type of
//! key and value. The three libraries have some hundred such types, so they use these unless a public
//! signature names the standard ones. Not part of the API: add a method when the libraries need it.
//!
//! The entries stand in sorted lists of at most `MAX_CHUNK`. A search halves first the lists, then
//! the entries of one. An insertion moves the entries of one list at most.
//!
//! A split or a join also moves the handles of the later lists. Up to 100,000 entries that is negligible,
//! and the map is about as fast as a `BTreeMap`. With a million, random inserts and removals take twice as
//! long, and `pop_first` six times.

mod iter;
mod set;
#[cfg(test)]
mod tests;

pub use iter::{IntoIter, Iter, IterMut, Keys};
pub use set::OrderedSet;

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::fmt::{self, Debug};
use core::hash::{Hash, Hasher};
use core::ops::{Bound, Index, RangeBounds};

/// The most entries in one chunk.
const MAX_CHUNK: usize = 32;

/// A map in ascending order of its keys.
#[derive(Clone)]
pub struct OrderedMap<K, V> {
    /// Sorted. Only the first chunk may be empty, and only if it is the only one.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// Where an entry is, or belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    chunk: usize,
    entry: usize,
}

impl<K, V> OrderedMap<K, V> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        let (front, chunks) = match self.chunks.split_first() {
            Some((first, others)) => (first.iter(), others.iter()),
            None => ([].iter(), [].iter()),
        };
        Iter { front, chunks, back: [].iter() }
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut { front: [].iter_mut(), chunks: self.chunks.iter_mut(), back: [].iter_mut() }
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (self.len > 0).then(|| self.remove_at(Place { chunk: 0, entry: 0 }))
    }

    /// Removes the first entry if its key satisfies `is_due`.
    pub fn pop_first_if(&mut self, is_due: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        let (key, _) = self.first_key_value()?;
        if is_due(key) { self.pop_first() } else { None }
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let Place { chunk, entry } = self.end();
        Some(self.remove_at(Place { chunk, entry: entry.checked_sub(1)? }))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.len = 0;
        for chunk in &mut self.chunks {
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len += chunk.len();
        }
        self.join_chunks();
    }

    /// The place behind the last entry.
    fn end(&self) -> Place {
        let chunk = self.chunks.len().saturating_sub(1);
        Place { chunk, entry: self.chunks.last().map_or(0, Vec::len) }
    }

    fn remove_at(&mut self, at: Place) -> (K, V) {
        self.len -= 1;
        let chunk = &mut self.chunks[at.chunk];
        let removed = chunk.remove(at.entry);
        if chunk.len() < MAX_CHUNK / 4 {
            self.join_neighbor(at.chunk);
        }
        removed
    }

    /// Joins a short chunk with one of its neighbors, if the two fit into one.
    fn join_neighbor(&mut self, chunk: usize) {
        let is_joined = chunk > 0 && self.join(chunk - 1);
        if !is_joined {
            self.join(chunk);
        }
    }

    /// Joins a chunk with the next one, if the two fit into one. Returns whether they did.
    fn join(&mut self, chunk: usize) -> bool {
        match &mut self.chunks[chunk..] {
            [lower, upper, ..] if fit(lower, upper) => lower.append(upper),
            _ => return false,
        }
        self.chunks.remove(chunk + 1);
        true
    }

    /// Inserts an entry where [`Self::find`] did not find it.
    fn insert_at(&mut self, mut at: Place, key: K, value: V) -> &mut V {
        self.len += 1;
        if self.chunks.is_empty() {
            // Each process and each topic has maps that never get a second entry.
            self.chunks.reserve_exact(1);
            self.chunks.push(Vec::with_capacity(1));
        }
        if self.chunks[at.chunk].len() == MAX_CHUNK {
            // Keys often ascend. Then the chunks stay full.
            let is_last = at == Place { chunk: self.chunks.len() - 1, entry: MAX_CHUNK };
            let kept = if is_last { MAX_CHUNK } else { MAX_CHUNK / 2 };
            let mut upper = self.chunks[at.chunk].split_off(kept);
            upper.reserve_exact(kept);
            self.chunks.insert(at.chunk + 1, upper);
            if at.entry >= kept {
                at = Place { chunk: at.chunk + 1, entry: at.entry - kept };
            }
        }
        let chunk = &mut self.chunks[at.chunk];
        chunk.insert(at.entry, (key, value));
        &mut chunk[at.entry].1
    }

    /// Joins neighboring chunks that fit into one, after many entries were removed.
    fn join_chunks(&mut self) {
        self.chunks.dedup_by(|upper, lower| {
            let fit = fit(lower, upper);
            if fit {
                lower.append(upper);
            }
            fit
        });
    }

    /// The entries from `start` to `end`, without that at `end`.
    fn between(&self, start: Place, end: Place) -> Iter<'_, K, V> {
        let mut front = [].iter();
        let mut chunks = [].iter();
        let mut back = [].iter();
        if start < end {
            if start.chunk == end.chunk {
                front = self.chunks[start.chunk][start.entry..end.entry].iter();
            } else {
                front = self.chunks[start.chunk][start.entry..].iter();
                chunks = self.chunks[start.chunk + 1..end.chunk].iter();
                back = self.chunks[end.chunk][..end.entry].iter();
            }
        }
        Iter { front, chunks, back }
    }

    fn between_mut(&mut self, start: Place, end: Place) -> IterMut<'_, K, V> {
        let all = if start < end { &mut self.chunks[start.chunk..=end.chunk] } else { &mut [] };
        let (front, chunks, back): (&mut [_], &mut [_], &mut [_]) = match all {
            [] => (&mut [], &mut [], &mut []),
            [only] => (&mut only[start.entry..end.entry], &mut [], &mut []),
            [first, middle @ .., last] => {
                (&mut first[start.entry..], middle, &mut last[..end.entry])
            }
        };
        IterMut { front: front.iter_mut(), chunks: chunks.iter_mut(), back: back.iter_mut() }
    }
}

/// Whether two neighboring chunks should be one. That is at most half full, or it would be split
/// again soon.
fn fit<T>(lower: &[T], upper: &[T]) -> bool {
    lower.is_empty() || upper.is_empty() || lower.len() + upper.len() <= MAX_CHUNK / 2
}

impl<K: Ord, V> OrderedMap<K, V> {
    /// Where the key is, or else belongs.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        let begins_before = |chunk: &Vec<(K, V)>| match chunk.first() {
            Some((first, _)) => first.borrow() <= key,
            None => true,
        };
        // Keys often ascend, as numbers and times do. Then most searches end at one of the ends.
        let chunk = match self.chunks.as_slice() {
            [] | [_] => 0,
            [_, second, ..] if !begins_before(second) => 0,
            [others @ .., last] if begins_before(last) => others.len(),
            [_, middle @ .., _] => middle.partition_point(begins_before),
        };
        let entries = self.chunks.get(chunk).map_or(&[][..], Vec::as_slice);
        let found = match entries {
            [(first, _), ..] if first.borrow() == key => Ok(0),
            [.., (last, _)] if last.borrow() < key => Err(entries.len()),
            [others @ .., (last, _)] if last.borrow() == key => Ok(others.len()),
            _ => entries.binary_search_by(|(other, _)| other.borrow().cmp(key)),
        };
        match found {
            Ok(entry) => Ok(Place { chunk, entry }),
            Err(entry) => Err(Place { chunk, entry }),
        }
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(&self.chunks[at.chunk][at.entry].1)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        let (key, value) = &self.chunks[at.chunk][at.entry];
        Some((key, value))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(&mut self.chunks[at.chunk][at.entry].1)
    }

    /// Inserts a value, and returns the value that the key had.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(at) => {
                let old = &mut self.chunks[at.chunk][at.entry].1;
                Some(core::mem::replace(old, value))
            }
            Err(at) => {
                self.insert_at(at, key, value);
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(self.remove_at(at).1)
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(self.remove_at(at))
    }

    /// Removes all entries with a key below `first`.
    pub fn remove_below(&mut self, first: &K) {
        let (Ok(at) | Err(at)) = self.find(first);
        let removed = self.chunks.drain(..at.chunk).map(|chunk| chunk.len()).sum::<usize>();
        if let Some(chunk) = self.chunks.first_mut() {
            chunk.drain(..at.entry);
        }
        self.len -= removed + at.entry;
        self.join_chunks();
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        let at = self.find(&key);
        Entry { map: self, at, key }
    }

    /// The entries with a key in `range`. A range that ends before it begins has none.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let (start, end) = self.places(range.start_bound(), range.end_bound());
        self.between(start, end)
    }

    pub fn range_mut(&mut self, range: impl RangeBounds<K>) -> IterMut<'_, K, V> {
        let (start, end) = self.places(range.start_bound(), range.end_bound());
        self.between_mut(start, end)
    }

    /// The place of the first entry of a range, and the place behind its last one.
    fn places<Q: Ord + ?Sized>(&self, start: Bound<&Q>, end: Bound<&Q>) -> (Place, Place)
    where
        K: Borrow<Q>,
    {
        let behind = |key| match self.find(key) {
            Ok(Place { chunk, entry }) => Place { chunk, entry: entry + 1 },
            Err(at) => at,
        };
        let before = |key| {
            let (Ok(at) | Err(at)) = self.find(key);
            at
        };
        let start = match start {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => behind(key),
            Bound::Unbounded => Place { chunk: 0, entry: 0 },
        };
        let end = match end {
            Bound::Included(key) => behind(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        (start, end)
    }
}

/// A key, with or without a value.
#[derive(Debug)]
pub struct Entry<'a, K, V> {
    map: &'a mut OrderedMap<K, V>,
    at: Result<Place, Place>,
    key: K,
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Ok(at) = self.at {
            change(&mut self.map.chunks[at.chunk][at.entry].1);
        }
        self
    }

    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        match self.at {
            Ok(at) => &mut self.map.chunks[at.chunk][at.entry].1,
            Err(at) => self.map.insert_at(at, self.key, make()),
        }
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Debug, V: Debug> Debug for OrderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for OrderedMap<K, V> {}

impl<K: Hash, V: Hash> Hash for OrderedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<K: Ord, V> Extend<(K, V)> for OrderedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for OrderedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for OrderedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter { front: Vec::new().into_iter(), chunks: self.chunks.into_iter() }
    }
}

impl<'a, K, V> IntoIterator for &'a OrderedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut OrderedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for OrderedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has the key")
    }
}
