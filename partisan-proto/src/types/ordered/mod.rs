//! A sorted map and set that compile to less machine code than `BTreeMap` and `BTreeSet`.
//!
//! The three crates instantiate maps for about a hundred key and value types, so they use these
//! unless a public signature requires the standard ones. This module is not part of the API: add
//! methods as the crates need them.
//!
//! The entries are stored in sorted chunks of at most `MAX_CHUNK`. A lookup does a binary search
//! over the chunks, and then one within a chunk. An insertion moves the entries of at most one
//! chunk.
//!
//! Splitting or merging chunks also shifts the `Vec` headers of all later chunks. Up to 100,000
//! entries that is negligible, and the map is about as fast as a `BTreeMap`. With a million, random
//! inserts and removals take twice as long, and `pop_first` six times as long.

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

/// The maximum number of entries in one chunk.
const MAX_CHUNK: usize = 32;

/// A map in ascending order of its keys.
#[derive(Clone)]
pub struct OrderedMap<K, V> {
    /// Sorted. Only the first chunk may be empty, and only if it is the only one.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The position of an entry, or the position at which it would be inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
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
        self.chunks.first()?.first().map(|(key, value)| (key, value))
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (self.len > 0).then(|| self.remove_at(Position { chunk: 0, entry: 0 }))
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
        let Position { chunk, entry } = self.end();
        Some(self.remove_at(Position { chunk, entry: entry.checked_sub(1)? }))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.len = 0;
        for chunk in &mut self.chunks {
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len += chunk.len();
        }
        self.merge_chunks();
    }

    /// The position after the last entry.
    fn end(&self) -> Position {
        let chunk = self.chunks.len().saturating_sub(1);
        Position { chunk, entry: self.chunks.last().map_or(0, Vec::len) }
    }

    fn remove_at(&mut self, at: Position) -> (K, V) {
        self.len -= 1;
        let chunk = &mut self.chunks[at.chunk];
        let removed = chunk.remove(at.entry);
        if chunk.len() < MAX_CHUNK / 4 {
            self.merge_with_neighbor(at.chunk);
        }
        removed
    }

    /// Merges a short chunk with one of its neighbors, if [`can_merge`] allows it.
    fn merge_with_neighbor(&mut self, chunk: usize) {
        let is_merged = chunk > 0 && self.merge_with_next(chunk - 1);
        if !is_merged {
            self.merge_with_next(chunk);
        }
    }

    /// Merges a chunk with the next one, if [`can_merge`] allows it. Returns whether it did.
    fn merge_with_next(&mut self, chunk: usize) -> bool {
        match &mut self.chunks[chunk..] {
            [lower, upper, ..] if can_merge(lower, upper) => lower.append(upper),
            _ => return false,
        }
        self.chunks.remove(chunk + 1);
        true
    }

    /// Inserts an entry at the vacant position that [`Self::find`] returned.
    fn insert_at(&mut self, mut at: Position, key: K, value: V) -> &mut V {
        self.len += 1;
        if self.chunks.is_empty() {
            // Allocate for one entry only, because the maps of many processes and topics never
            // grow.
            self.chunks.reserve_exact(1);
            self.chunks.push(Vec::with_capacity(1));
        }
        if self.chunks[at.chunk].len() == MAX_CHUNK {
            // When appending, start a new chunk, so that ascending keys leave full chunks behind.
            let is_last = at == Position { chunk: self.chunks.len() - 1, entry: MAX_CHUNK };
            let lower_len = if is_last { MAX_CHUNK } else { MAX_CHUNK / 2 };
            let mut upper = self.chunks[at.chunk].split_off(lower_len);
            upper.reserve_exact(lower_len);
            self.chunks.insert(at.chunk + 1, upper);
            if at.entry >= lower_len {
                at = Position { chunk: at.chunk + 1, entry: at.entry - lower_len };
            }
        }
        let chunk = &mut self.chunks[at.chunk];
        chunk.insert(at.entry, (key, value));
        &mut chunk[at.entry].1
    }

    /// Merges all neighboring chunks that are small enough, after a bulk removal.
    fn merge_chunks(&mut self) {
        self.chunks.dedup_by(|upper, lower| {
            let should_merge = can_merge(lower, upper);
            if should_merge {
                lower.append(upper);
            }
            should_merge
        });
    }

    /// The entries from `start` (inclusive) to `end` (exclusive).
    fn between(&self, start: Position, end: Position) -> Iter<'_, K, V> {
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

    fn between_mut(&mut self, start: Position, end: Position) -> IterMut<'_, K, V> {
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

/// Whether two neighboring chunks should be merged. Unless one is empty, the result must be at most
/// half full, because it would otherwise soon be split again.
fn can_merge<T>(lower: &[T], upper: &[T]) -> bool {
    lower.is_empty() || upper.is_empty() || lower.len() + upper.len() <= MAX_CHUNK / 2
}

impl<K: Ord, V> OrderedMap<K, V> {
    /// Returns the position of the key, or `Err` with the position at which to insert it.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        if self.len == 0 {
            return Err(Position { chunk: 0, entry: 0 });
        }

        let begins_before = |chunk: &Vec<(K, V)>| match chunk.first() {
            Some((first, _)) => first.borrow() <= key,
            None => true,
        };
        // Check both ends first, because keys are often ascending sequence numbers or times.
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
            Ok(entry) => Ok(Position { chunk, entry }),
            Err(entry) => Err(Position { chunk, entry }),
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

    /// Inserts a value, and returns the key's previous value.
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
        self.merge_chunks();
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        let at = self.find(&key);
        Entry { map: self, at, key }
    }

    /// The entries with a key in `range`. A range that ends before it begins has none.
    #[inline]
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        // The exit of each process searches a dozen maps, most of which are empty.
        if self.len == 0 {
            return Iter { front: [].iter(), chunks: [].iter(), back: [].iter() };
        }
        let (start, end) = self.range_positions(range.start_bound(), range.end_bound());
        self.between(start, end)
    }

    pub fn range_mut(&mut self, range: impl RangeBounds<K>) -> IterMut<'_, K, V> {
        let (start, end) = self.range_positions(range.start_bound(), range.end_bound());
        self.between_mut(start, end)
    }

    /// The position of a range's first entry, and the position after its last one.
    fn range_positions<Q: Ord + ?Sized>(
        &self,
        start: Bound<&Q>,
        end: Bound<&Q>,
    ) -> (Position, Position)
    where
        K: Borrow<Q>,
    {
        let after = |key| match self.find(key) {
            Ok(Position { chunk, entry }) => Position { chunk, entry: entry + 1 },
            Err(at) => at,
        };
        let before = |key| {
            let (Ok(at) | Err(at)) = self.find(key);
            at
        };

        let start = match start {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Position { chunk: 0, entry: 0 },
        };
        let end = match end {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        (start, end)
    }
}

/// An occupied or vacant entry of the map.
#[derive(Debug)]
pub struct Entry<'a, K, V> {
    map: &'a mut OrderedMap<K, V>,
    at: Result<Position, Position>,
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
