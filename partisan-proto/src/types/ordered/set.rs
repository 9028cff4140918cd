//! The set: a map without values.

use core::borrow::Borrow;
use core::fmt::{self, Debug};
use core::ops::RangeBounds;

use super::{IntoIter, Keys, OrderedMap};

/// A set in ascending order.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct OrderedSet<K>(OrderedMap<K, ()>);

impl<K> OrderedSet<K> {
    pub const fn new() -> Self {
        Self(OrderedMap::new())
    }

    pub const fn len(&self) -> usize {
        self.0.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn iter(&self) -> Keys<'_, K, ()> {
        self.0.keys()
    }

    pub fn first(&self) -> Option<&K> {
        self.0.first_key_value().map(|(key, ())| key)
    }

    pub fn pop_first(&mut self) -> Option<K> {
        self.0.pop_first().map(|(key, ())| key)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        self.0.retain(|key, ()| keep(key));
    }
}

impl<K: Ord> OrderedSet<K> {
    pub fn contains<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        !self.is_empty() && self.0.contains_key(key)
    }

    /// Inserts a key, and returns whether it is new.
    pub fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ()).is_none()
    }

    /// Removes a key, and returns whether it was present.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        !self.is_empty() && self.0.remove(key).is_some()
    }

    /// Moves all keys of `other` into this set.
    pub fn append(&mut self, other: &mut Self) {
        if self.len() < other.len() {
            core::mem::swap(self, other);
        }
        self.extend(core::mem::take(other));
    }

    /// The keys that `other` does not have.
    pub fn difference(&self, other: &Self) -> impl Iterator<Item = &K> {
        self.iter().filter(|key| !other.contains(key))
    }

    /// The keys of either set, in ascending order and without duplicates.
    pub fn union<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a K> {
        let mut ours = self.iter().peekable();
        let mut theirs = other.iter().peekable();
        core::iter::from_fn(move || {
            let min = *ours.peek().into_iter().chain(theirs.peek()).min()?;
            ours.next_if_eq(&min);
            theirs.next_if_eq(&min);
            Some(min)
        })
    }

    /// Removes all keys below `first`.
    pub fn remove_below(&mut self, first: &K) {
        self.0.remove_below(first);
    }

    /// Takes time in proportion to the keys that it removes.
    pub fn remove_range(&mut self, range: impl RangeBounds<K>)
    where
        K: Copy,
    {
        let bounds = (range.start_bound(), range.end_bound());
        while let Some(&key) = self.range(bounds).next() {
            self.remove(&key);
        }
    }

    pub fn range(&self, range: impl RangeBounds<K>) -> Keys<'_, K, ()> {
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
    type IntoIter = core::iter::Map<IntoIter<K, ()>, fn((K, ())) -> K>;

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
