//! Lists that use little memory while they are short.
//!
//! With a partial view, a node's lists are short; in a full mesh, they are long. A simulation can
//! hold a hundred thousand nodes in one process, so the spare capacity of short lists adds up. A
//! short list therefore grows in small steps and releases unused capacity. A long list grows like
//! any [`Vec`].

use alloc::vec::Vec;

/// A list with fewer items than this is short.
const MAX_SHORT: usize = 32;
/// The number of items by which the capacity of a short list grows.
const GROWTH: usize = 2;

/// Reserves capacity for the next item, if the list is short and full.
pub(crate) fn make_room<T>(items: &mut Vec<T>) {
    if items.len() == items.capacity() && items.len() < MAX_SHORT {
        items.reserve_exact(GROWTH);
    }
}

/// Releases unused capacity. Call it after removing items.
pub(crate) fn give_back<T>(items: &mut Vec<T>) {
    let len = items.len();
    let capacity = items.capacity();
    if len == 0 {
        *items = Vec::new();
    } else if len < MAX_SHORT && capacity > len + 2 * GROWTH {
        items.shrink_to(len + GROWTH);
    } else if capacity / 4 > len {
        items.shrink_to(2 * len);
    }
}

/// A map in one allocation: a list sorted by key, with binary search.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sorted<K, V>(Vec<(K, V)>);

impl<K, V> Default for Sorted<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V> Sorted<K, V> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }
}

impl<K: Copy + Ord, V> Sorted<K, V> {
    fn search(&self, key: K) -> Result<usize, usize> {
        self.0.binary_search_by_key(&key, |(other, _)| *other)
    }

    pub(crate) fn contains(&self, key: K) -> bool {
        self.search(key).is_ok()
    }

    /// The smallest key.
    pub(crate) fn first(&self) -> Option<K> {
        self.0.first().map(|(key, _)| *key)
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        self.search(key).ok().map(|index| &self.0[index].1)
    }

    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        self.search(key).ok().map(|index| &mut self.0[index].1)
    }

    /// Inserts a value, replacing the key's previous value.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.search(key) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.insert_at(index, key, value),
        }
    }

    /// The value of the key. If there is none, inserts the result of `make`.
    pub(crate) fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let index = self.search(key).unwrap_or_else(|index| {
            self.insert_at(index, key, make());
            index
        });
        &mut self.0[index].1
    }

    fn insert_at(&mut self, index: usize, key: K, value: V) {
        make_room(&mut self.0);
        self.0.insert(index, (key, value));
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let index = self.search(key).ok()?;
        let (_, value) = self.0.remove(index);
        give_back(&mut self.0);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use proptest::prelude::*;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Insert(u8),
        Make(u8),
        Remove(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            any::<u8>().prop_map(Step::Insert),
            any::<u8>().prop_map(Step::Make),
            any::<u8>().prop_map(Step::Remove),
        ]
    }

    proptest! {
        /// Compares the map with a `BTreeMap`.
        #[test]
        fn behaves_like_a_map(steps in proptest::collection::vec(step(), 0..400)) {
            let mut sorted = Sorted::new();
            let mut map = BTreeMap::new();
            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Insert(key) => {
                        sorted.insert(key, number);
                        map.insert(key, number);
                    }
                    Step::Make(key) => {
                        let made = *sorted.get_or_insert_with(key, || number);
                        prop_assert_eq!(made, *map.entry(key).or_insert(number));
                    }
                    Step::Remove(key) => prop_assert_eq!(sorted.remove(key), map.remove(&key)),
                }
                prop_assert!(sorted.iter().eq(map.iter()));
                prop_assert!(sorted.keys().eq(map.keys()) && sorted.values().eq(map.values()));
                prop_assert_eq!(sorted.first(), map.keys().next().copied());
                prop_assert_eq!((sorted.len(), sorted.is_empty()), (map.len(), map.is_empty()));
            }
            for key in 0..=u8::MAX {
                prop_assert_eq!(sorted.get(key), map.get(&key));
                prop_assert_eq!(sorted.get_mut(key), map.get_mut(&key));
                prop_assert_eq!(sorted.contains(key), map.contains_key(&key));
            }
        }
    }

    #[test]
    fn a_short_list_has_little_spare_capacity() {
        let mut items = Vec::new();
        for number in 0..MAX_SHORT {
            make_room(&mut items);
            items.push(number);
            assert!(items.capacity() <= items.len() + GROWTH);
        }

        while items.pop().is_some() {
            give_back(&mut items);
            assert!(items.capacity() <= items.len() + 2 * GROWTH);
        }
        assert_eq!(items.capacity(), 0);
    }

    #[test]
    fn a_long_list_releases_memory_as_it_shrinks() {
        let mut items: Vec<_> = (0..1_000).collect();
        while items.len() > MAX_SHORT {
            items.pop();
            give_back(&mut items);
            assert!(items.capacity() / 4 <= items.len());
        }
    }
}
