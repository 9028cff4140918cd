//! A set of message numbers. It takes memory for each gap, however many numbers follow the gap.
//!
//! The `IntervalSet` of broadcasts is one list, which moves when its lowest gap closes. Here tens of
//! thousands of gaps may close in that order, so the ranges stand in a map.

use crate::types::ordered::OrderedMap;

/// All numbers up to one, and ranges above it.
#[derive(Debug, Default, Hash)]
pub(super) struct Numbers {
    upto: u64,
    /// The first and the last number of each range. A number is missing before each.
    ranges: OrderedMap<u64, u64>,
}

impl Numbers {
    /// The last number before the first gap.
    pub(super) const fn upto(&self) -> u64 {
        self.upto
    }

    pub(super) const fn gaps(&self) -> usize {
        self.ranges.len()
    }

    /// The first and the last number of each range above [`Self::upto`].
    pub(super) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.ranges.iter().map(|(first, last)| (*first, *last))
    }

    /// Removes the lowest of these ranges.
    pub(super) fn take_range(&mut self) -> Option<(u64, u64)> {
        self.ranges.pop_first()
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        number <= self.upto || self.range_of(number).is_some()
    }

    pub(super) fn add(&mut self, number: u64) {
        if number <= self.upto.saturating_add(1) {
            self.add_up_to(number);
        } else if self.range_of(number).is_none() {
            let first = self.range_of(number - 1).unwrap_or(number);
            let last = number.checked_add(1).and_then(|next| self.ranges.remove(&next));
            self.ranges.insert(first, last.unwrap_or(number));
        }
    }

    /// Adds a number and all lower ones.
    pub(super) fn add_up_to(&mut self, number: u64) {
        self.upto = self.upto.max(number);
        while let Some((&first, &last)) = self.ranges.first_key_value()
            && first - 1 <= self.upto
        {
            self.upto = self.upto.max(last);
            self.ranges.pop_first();
        }
    }

    /// The first number of the range that has this one.
    fn range_of(&self, number: u64) -> Option<u64> {
        if self.ranges.is_empty() {
            return None;
        }
        let (first, last) = self.ranges.range(..=number).next_back()?;
        (number <= *last).then_some(*first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_joins_the_ranges_beside_it() {
        let mut numbers = Numbers::default();
        [3, 5, 8, 4, 4].into_iter().for_each(|number| numbers.add(number));
        assert!(numbers.ranges().eq([(3, 5), (8, 8)]));
        numbers.add_up_to(2);
        assert_eq!((numbers.upto(), numbers.gaps()), (5, 1));
    }

    #[test]
    fn the_greatest_number_is_an_ordinary_one() {
        let mut numbers = Numbers::default();
        numbers.add(u64::MAX);
        assert!(numbers.contains(u64::MAX) && !numbers.contains(u64::MAX - 1));
        numbers.add_up_to(u64::MAX - 1);
        numbers.add(u64::MAX);
        assert_eq!((numbers.upto(), numbers.gaps()), (u64::MAX, 0));
    }
}
