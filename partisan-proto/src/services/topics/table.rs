//! A map by the names of topics, in which a publisher finds its topic again without a search.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::TopicName;

/// Each value keeps its place until it is removed.
#[derive(Debug, Default)]
pub(super) struct Table<T> {
    places: BTreeMap<TopicName, usize>,
    slots: Vec<Option<(TopicName, T)>>,
    free: Vec<usize>,
}

impl<T: Default> Table<T> {
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn get(&self, topic: &TopicName) -> Option<&T> {
        self.slots[*self.places.get(topic)?].as_ref().map(|(_, value)| value)
    }

    pub(super) fn get_mut(&mut self, topic: &TopicName) -> Option<&mut T> {
        self.find(topic, &mut 0)
    }

    /// Looks at `place` first, and corrects it.
    #[inline]
    pub(super) fn find(&mut self, topic: &TopicName, place: &mut usize) -> Option<&mut T> {
        if !matches!(self.slots.get(*place), Some(Some((other, _))) if other == topic) {
            *place = *self.places.get(topic)?;
        }
        self.slots[*place].as_mut().map(|(_, value)| value)
    }

    pub(super) fn get_or_default(&mut self, topic: TopicName) -> &mut T {
        let next = || self.free.pop().unwrap_or(self.slots.len());
        let place = *self.places.entry(topic.clone()).or_insert_with(next);
        self.slots.resize_with(self.slots.len().max(place + 1), || None);
        &mut self.slots[place].get_or_insert_with(|| (topic, T::default())).1
    }

    pub(super) fn remove(&mut self, topic: &TopicName) {
        if let Some(place) = self.places.remove(topic) {
            self.slots[place] = None;
            self.free.push(place);
        }
        if self.places.is_empty() {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_another_topic_has_taken_is_corrected() {
        let [a, b, c] = ["a", "b", "c"].map(|name| TopicName::new(name).unwrap());
        let (mut table, mut place) = (Table::default(), 9);
        *table.get_or_default(a.clone()) = 1;
        *table.get_or_default(b.clone()) = 2;
        assert_eq!((table.find(&a, &mut place), place), (Some(&mut 1), 0));
        table.remove(&a);
        *table.get_or_default(c) = 3;
        assert_eq!(table.find(&a, &mut place), None);
        *table.get_or_default(a.clone()) = 4;
        assert_eq!((table.find(&a, &mut place), place), (Some(&mut 4), 2));
        assert_eq!((table.get(&b), table.len()), (Some(&2), 3));
    }
}
