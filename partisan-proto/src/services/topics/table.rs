//! A map from topic names with stable indexes, so that a publisher can cache its lookup.

use alloc::vec::Vec;

use super::TopicName;
use crate::types::ordered::OrderedMap;

/// Each value keeps its index until it is removed.
#[derive(Debug, Default)]
pub(super) struct Table<T> {
    indexes: OrderedMap<TopicName, usize>,
    slots: Vec<Option<(TopicName, T)>>,
    free: Vec<usize>,
}

impl<T: Default> Table<T> {
    pub(super) fn len(&self) -> usize {
        self.indexes.len()
    }

    pub(super) fn get(&self, topic: &TopicName) -> Option<&T> {
        self.slots[*self.indexes.get(topic)?].as_ref().map(|(_, value)| value)
    }

    pub(super) fn get_mut(&mut self, topic: &TopicName) -> Option<&mut T> {
        self.find(topic, &mut 0)
    }

    /// Finds a topic, trying the cached `index` first. Updates the index if it is stale.
    #[inline]
    pub(super) fn find(&mut self, topic: &TopicName, index: &mut usize) -> Option<&mut T> {
        if !matches!(self.slots.get(*index), Some(Some((other, _))) if other == topic) {
            *index = *self.indexes.get(topic)?;
        }
        self.slots[*index].as_mut().map(|(_, value)| value)
    }

    pub(super) fn get_or_default(&mut self, topic: TopicName) -> &mut T {
        let next = || self.free.pop().unwrap_or(self.slots.len());
        let index = *self.indexes.entry(topic.clone()).or_insert_with(next);
        self.slots.resize_with(self.slots.len().max(index + 1), || None);
        &mut self.slots[index].get_or_insert_with(|| (topic, T::default())).1
    }

    pub(super) fn remove(&mut self, topic: &TopicName) {
        if let Some(index) = self.indexes.remove(topic) {
            self.slots[index] = None;
            self.free.push(index);
        }
        if self.indexes.is_empty() {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cached_index_that_another_topic_has_reused_is_corrected() {
        let [a, b, c] = ["a", "b", "c"].map(|name| TopicName::new(name).unwrap());
        let mut table = Table::default();
        let mut index = 9;
        *table.get_or_default(a.clone()) = 1;
        *table.get_or_default(b.clone()) = 2;
        assert_eq!((table.find(&a, &mut index), index), (Some(&mut 1), 0));

        // `c` takes over index 0, which is still cached for `a`.
        table.remove(&a);
        *table.get_or_default(c) = 3;
        assert_eq!(table.find(&a, &mut index), None);

        *table.get_or_default(a.clone()) = 4;
        assert_eq!((table.find(&a, &mut index), index), (Some(&mut 4), 2));
        assert_eq!((table.get(&b), table.len()), (Some(&2), 3));
    }
}
