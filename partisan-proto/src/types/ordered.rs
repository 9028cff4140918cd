//! A map and a set in ascending order of their keys.
//!
//! They do what `BTreeMap` and `BTreeSet` do, with a fraction of the machine code for each type of
//! key and value. The core has about a hundred such types: with the standard library's map, half of
//! the code generated for it was maps, and compiling it took a quarter longer.
//!
//! The entries stand in sorted lists of at most [`MAX_CHUNK`]. A search halves first the lists, then
//! the entries of one. An insertion moves the entries of one list at most.

use alloc::vec::{self, Vec};
use core::borrow::Borrow;
use core::fmt::{self, Debug};
use core::hash::{Hash, Hasher};
use core::iter::Flatten;
use core::ops::{Bound, RangeBounds};
use core::slice;

/// The most entries in one chunk.
const MAX_CHUNK: usize = 32;

/// A map in ascending order of its keys.
#[derive(Clone)]
pub(crate) struct OrderedMap<K, V> {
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
    pub(crate) const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        let (front, chunks) = match self.chunks.split_first() {
            Some((first, others)) => (first.iter(), others.iter()),
            None => ([].iter(), [].iter()),
        };
        Iter { front, chunks, back: [].iter() }
    }

    pub(crate) fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (&K, &mut V)> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub(crate) fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    pub(crate) fn into_keys(self) -> impl DoubleEndedIterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub(crate) fn into_values(self) -> impl DoubleEndedIterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        (self.len > 0).then(|| self.remove_at(Place { chunk: 0, entry: 0 }))
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.len = 0;
        for chunk in &mut self.chunks {
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len += chunk.len();
        }
        self.join_chunks();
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
        let (mut front, mut chunks, mut back) = ([].iter(), [].iter(), [].iter());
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

    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(&self.chunks[at.chunk][at.entry].1)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(&mut self.chunks[at.chunk][at.entry].1)
    }

    /// Inserts a value, and returns the value that the key had.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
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

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key).ok()?;
        Some(self.remove_at(at).1)
    }

    /// Removes all entries with a key below `first`.
    pub(crate) fn remove_below(&mut self, first: &K) {
        let (Ok(at) | Err(at)) = self.find(first);
        let removed = self.chunks.drain(..at.chunk).map(|chunk| chunk.len()).sum::<usize>();
        if let Some(chunk) = self.chunks.first_mut() {
            chunk.drain(..at.entry);
        }
        self.len -= removed + at.entry;
        self.join_chunks();
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        let at = self.find(&key);
        Entry { map: self, at, key }
    }

    /// The entries with a key in `range`. A range that ends before it begins has none.
    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> Iter<'_, K, V> {
        let behind = |key| match self.find(key) {
            Ok(Place { chunk, entry }) => Place { chunk, entry: entry + 1 },
            Err(at) => at,
        };
        let before = |key| {
            let (Ok(at) | Err(at)) = self.find(key);
            at
        };
        let start = match range.start_bound() {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => behind(key),
            Bound::Unbounded => Place { chunk: 0, entry: 0 },
        };
        let end = match range.end_bound() {
            Bound::Included(key) => behind(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => {
                let chunk = self.chunks.len().saturating_sub(1);
                Place { chunk, entry: self.chunks.last().map_or(0, Vec::len) }
            }
        };
        self.between(start, end)
    }
}

/// A key, with or without a value.
pub(crate) struct Entry<'a, K, V> {
    map: &'a mut OrderedMap<K, V>,
    at: Result<Place, Place>,
    key: K,
}

impl<'a, K, V> Entry<'a, K, V> {
    pub(crate) fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        match self.at {
            Ok(at) => &mut self.map.chunks[at.chunk][at.entry].1,
            Err(at) => self.map.insert_at(at, self.key, make()),
        }
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// Entries in ascending order.
pub(crate) struct Iter<'a, K, V> {
    front: slice::Iter<'a, (K, V)>,
    /// Between those of `front` and `back`.
    chunks: slice::Iter<'a, Vec<(K, V)>>,
    back: slice::Iter<'a, (K, V)>,
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        let Self { front, chunks, back } = self;
        Self { front: front.clone(), chunks: chunks.clone(), back: back.clone() }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.front.next() {
                return Some((key, value));
            }
            match self.chunks.next() {
                Some(chunk) => self.front = chunk.iter(),
                None => return self.back.next().map(|(key, value)| (key, value)),
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.front.len() + self.chunks.len() + self.back.len(), None)
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.back.next_back() {
                return Some((key, value));
            }
            match self.chunks.next_back() {
                Some(chunk) => self.back = chunk.iter(),
                None => return self.front.next_back().map(|(key, value)| (key, value)),
            }
        }
    }
}

/// Keys in ascending order.
pub(crate) struct Keys<'a, K, V>(Iter<'a, K, V>);

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<'a, K, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, _)| key)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<K, V> DoubleEndedIterator for Keys<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|(key, _)| key)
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
    type IntoIter = Flatten<vec::IntoIter<Vec<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.chunks.into_iter().flatten()
    }
}

impl<'a, K, V> IntoIterator for &'a OrderedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// A set in ascending order.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct OrderedSet<K>(OrderedMap<K, ()>);

impl<K> OrderedSet<K> {
    pub(crate) const fn new() -> Self {
        Self(OrderedMap::new())
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn iter(&self) -> Keys<'_, K, ()> {
        self.0.keys()
    }

    pub(crate) fn first(&self) -> Option<&K> {
        self.iter().next()
    }

    pub(crate) fn pop_first(&mut self) -> Option<K> {
        self.0.pop_first().map(|(key, ())| key)
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        self.0.retain(|key, ()| keep(key));
    }
}

impl<K: Ord> OrderedSet<K> {
    pub(crate) fn contains<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        !self.is_empty() && self.0.contains_key(key)
    }

    /// Whether the key is new.
    pub(crate) fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ()).is_none()
    }

    /// Whether the key was there.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        !self.is_empty() && self.0.remove(key).is_some()
    }

    /// Removes all keys below `first`.
    pub(crate) fn remove_below(&mut self, first: &K) {
        self.0.remove_below(first);
    }

    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> Keys<'_, K, ()> {
        Keys(self.0.range(range))
    }
}

impl<K> Default for OrderedSet<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Debug> Debug for OrderedSet<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl<K: Ord> Extend<K> for OrderedSet<K> {
    fn extend<I: IntoIterator<Item = K>>(&mut self, keys: I) {
        self.0.extend(keys.into_iter().map(|key| (key, ())));
    }
}

impl<K: Ord> FromIterator<K> for OrderedSet<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut set = Self::new();
        set.extend(keys);
        set
    }
}

impl<K> IntoIterator for OrderedSet<K> {
    type Item = K;
    type IntoIter =
        core::iter::Map<<OrderedMap<K, ()> as IntoIterator>::IntoIter, fn((K, ())) -> K>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter().map(|(key, ())| key)
    }
}

impl<'a, K> IntoIterator for &'a OrderedSet<K> {
    type Item = &'a K;
    type IntoIter = Keys<'a, K, ()>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u16),
        Entry(u16),
        Remove(u16),
        PopFirst,
        RemoveBelow(u16),
        Keep(u16),
        Range(Bound<u16>, Bound<u16>),
    }

    fn step() -> impl Strategy<Value = Step> {
        let key = || 0..400_u16;
        let bound = || {
            prop_oneof![
                key().prop_map(Bound::Included),
                key().prop_map(Bound::Excluded),
                Just(Bound::Unbounded)
            ]
        };
        prop_oneof![
            12 => key().prop_map(Step::Insert),
            4 => key().prop_map(Step::Entry),
            8 => key().prop_map(Step::Remove),
            2 => Just(Step::PopFirst),
            1 => key().prop_map(|key| Step::RemoveBelow(key / 8)),
            1 => (2..9_u16).prop_map(Step::Keep),
            4 => (bound(), bound()).prop_map(|(start, end)| Step::Range(start, end)),
        ]
    }

    /// `BTreeMap::range` panics for these.
    fn is_reversed(range: &(Bound<u16>, Bound<u16>)) -> bool {
        use Bound::{Excluded, Included};
        match *range {
            (Excluded(start), Excluded(end)) => start >= end,
            (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start > end,
            _ => false,
        }
    }

    fn check(map: &OrderedMap<u16, usize>) {
        let filled = |chunk: &Vec<_>| (1..=MAX_CHUNK).contains(&chunk.len());
        assert!(map.chunks.len() == 1 || map.chunks.iter().all(filled));
        assert_eq!(map.len(), map.chunks.iter().map(Vec::len).sum::<usize>());
    }

    proptest! {
        #[test]
        fn behaves_like_the_standard_map(steps in proptest::collection::vec(step(), 0..1000)) {
            let (mut map, mut model) = (OrderedMap::new(), BTreeMap::new());
            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Insert(key) => {
                        prop_assert_eq!(map.insert(key, number), model.insert(key, number));
                    }
                    Step::Entry(key) => {
                        *map.entry(key).or_default() += 1;
                        *model.entry(key).or_default() += 1;
                    }
                    Step::Remove(key) => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    Step::PopFirst => prop_assert_eq!(map.pop_first(), model.pop_first()),
                    Step::RemoveBelow(first) => {
                        map.remove_below(&first);
                        model = model.split_off(&first);
                    }
                    Step::Keep(part) => {
                        map.retain(|key, _| key % part == 0);
                        model.retain(|key, _| key % part == 0);
                    }
                    Step::Range(start, end) => {
                        let found: Vec<_> = map.range((start, end)).collect();
                        let mut backwards: Vec<_> = map.range((start, end)).rev().collect();
                        backwards.reverse();
                        prop_assert_eq!(&found, &backwards);
                        let expected: Vec<_> = match is_reversed(&(start, end)) {
                            true => Vec::new(),
                            false => model.range((start, end)).collect(),
                        };
                        prop_assert_eq!(found, expected);
                    }
                }
                check(&map);
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.iter().size_hint().0 <= map.len());
                prop_assert_eq!(map.get(&7), model.get(&7));
            }
        }
    }

    #[test]
    fn ascending_keys_fill_their_chunks() {
        let set: OrderedSet<usize> = (0..10 * MAX_CHUNK).collect();
        assert_eq!(set.0.chunks.len(), 10);
    }

    #[test]
    fn a_map_that_shrinks_has_few_chunks() {
        let mut map: OrderedMap<usize, ()> = (0..100 * MAX_CHUNK).map(|key| (key, ())).collect();
        for key in (0..100 * MAX_CHUNK).filter(|key| key % MAX_CHUNK > 0) {
            map.remove(&key);
        }
        assert_eq!(map.len(), 100);
        assert!(map.chunks.len() <= 2 * 100 / (MAX_CHUNK / 2) + 2, "{}", map.chunks.len());
    }
}
