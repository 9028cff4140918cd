//! Interval sets of sequence numbers (Erlang's `partisan_interval_sets`).
//!
//! Consecutive numbers take one range, however many there are, and each gap adds another range. The
//! ranges are stored in a deque, because new numbers arrive at the high end and gaps close at the
//! low end.

use alloc::collections::VecDeque;

/// A set of numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ranges {
    /// Inclusive and ascending, with at least one missing number between neighbors.
    ranges: VecDeque<(u64, u64)>,
}

impl Ranges {
    /// The empty set.
    pub(crate) const EMPTY: Self = Self { ranges: VecDeque::new() };

    /// Whether the number is in the set.
    pub(crate) fn contains(&self, number: u64) -> bool {
        self.ranges.get(self.search(number)).is_some_and(|(first, _)| *first <= number)
    }

    /// The index of the first range that does not end before `number`.
    fn search(&self, number: u64) -> usize {
        // Fast path: most lookups are for the highest numbers.
        match self.ranges.back() {
            Some((_, last)) if *last < number => self.ranges.len(),
            Some((first, _)) if *first <= number => self.ranges.len() - 1,
            _ => self.ranges.partition_point(|(_, last)| *last < number),
        }
    }

    /// Adds a number. Returns whether it is new.
    pub(crate) fn insert(&mut self, number: u64) -> bool {
        let is_new = !self.contains(number);
        if is_new {
            self.insert_range(number, number);
        }
        is_new
    }

    /// Adds all numbers in `first..=last`, which must not be empty.
    pub(crate) fn insert_range(&mut self, first: u64, mut last: u64) {
        // Most sets never have a second range.
        if self.ranges.capacity() == 0 {
            self.ranges.reserve_exact(1);
        }
        let touches = |range: &(u64, u64), last: u64| range.0 <= last.saturating_add(1);
        let index = self.search(first.saturating_sub(1));
        let Some(&(begin, end)) = self.ranges.get(index).filter(|range| touches(range, last))
        else {
            return self.ranges.insert(index, (first, last));
        };
        last = last.max(end);
        while let Some(&(_, end)) = self.ranges.get(index + 1).filter(|next| touches(next, last)) {
            last = last.max(end);
            self.ranges.remove(index + 1);
        }
        self.ranges[index] = (first.min(begin), last);
    }

    /// Removes all numbers in `first..=last`.
    pub(crate) fn remove_range(&mut self, first: u64, last: u64) {
        let index = self.search(first);
        while let Some(&(begin, end)) = self.ranges.get(index).filter(|range| range.0 <= last) {
            self.ranges.remove(index);
            if last < end {
                self.ranges.insert(index, (last + 1, end));
            }
            if begin < first {
                self.ranges.insert(index, (begin, first - 1));
                return self.remove_range(first, last);
            }
        }
    }

    /// Removes all numbers that `other` has.
    pub(crate) fn remove_all(&mut self, other: &Self) {
        other.iter().for_each(|(first, last)| self.remove_range(first, last));
    }

    /// Removes the lowest numbers as long as `other` has them. Returns the lowest that remains.
    pub(crate) fn skip_all_in(&mut self, other: &Self) -> Option<u64> {
        while let Some((first, last)) = self.ranges.front_mut() {
            if let Some(missing) = other.missing(*first, *last).next() {
                *first = missing;
                return Some(missing);
            }
            self.ranges.pop_front();
        }
        None
    }

    /// The lowest number of the set that is at least `number`.
    pub(crate) fn first_from(&self, number: u64) -> Option<u64> {
        self.ranges.get(self.search(number)).map(|(first, _)| number.max(*first))
    }

    /// The first and the last number of each range, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.ranges.iter().copied()
    }

    /// Removes the lowest range.
    pub(crate) fn pop_first(&mut self) -> Option<(u64, u64)> {
        self.ranges.pop_front()
    }

    /// Removes the highest range.
    pub(crate) fn pop_last(&mut self) -> Option<(u64, u64)> {
        self.ranges.pop_back()
    }

    /// Whether the set has no number.
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// How many numbers the set has, at most `u64::MAX`.
    pub(crate) fn count(&self) -> u64 {
        self.iter()
            .map(|(first, last)| (last - first).saturating_add(1))
            .fold(0, u64::saturating_add)
    }

    /// The highest number in the set.
    pub(crate) fn last(&self) -> Option<u64> {
        self.ranges.back().map(|(_, last)| *last)
    }

    /// The cumulative high-water mark: the greatest `n` such that the set has all of `1..=n`, or 0.
    pub(crate) fn upto(&self) -> u64 {
        self.ranges.front().filter(|(first, _)| *first <= 1).map_or(0, |(_, last)| *last)
    }

    /// The number of ranges above [`Self::upto`]. A gap precedes each.
    pub(crate) fn gaps(&self) -> usize {
        self.len() - usize::from(self.ranges.front().is_some_and(|(first, _)| *first <= 1))
    }

    /// Fills the gap between the two lowest ranges. Returns its first and last number.
    pub(crate) fn fill_lowest_gap(&mut self) -> Option<(u64, u64)> {
        let first = self.ranges.get(1)?.0;
        let last = self.ranges[0].1;
        self.insert_range(last, first);
        Some((last + 1, first - 1))
    }

    /// How many numbers from `first` to `last` are not in the set.
    pub(crate) fn count_missing(&self, first: u64, last: u64) -> u64 {
        if first > last {
            return 0;
        }
        let within = |(begin, end): &(u64, u64)| {
            let begin = *begin.max(&first);
            let end = *end.min(&last);
            if begin > end { 0 } else { (end - begin).saturating_add(1) }
        };
        let overlapping = self.ranges.range(self.search(first)..).take_while(|it| it.0 <= last);
        let present = overlapping.map(within);
        (last - first).saturating_add(1) - present.fold(0, u64::saturating_add)
    }

    /// The numbers from `first` to `last` that are not in the set, ascending.
    pub(crate) fn missing(&self, first: u64, last: u64) -> impl Iterator<Item = u64> {
        let mut next = (first <= last).then_some(first);
        let mut index = self.search(first);
        core::iter::from_fn(move || {
            let mut number = next?;
            while let Some((begin, end)) = self.ranges.get(index)
                && *begin <= number
            {
                index += 1;
                number = end.checked_add(1)?;
            }
            next = number.checked_add(1);
            (number <= last).then_some(number)
        })
    }
}

impl FromIterator<(u64, u64)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> Self {
        let mut set = Self::EMPTY;
        ranges.into_iter().for_each(|(first, last)| set.insert_range(first, last));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn set(numbers: impl IntoIterator<Item = u64>) -> Ranges {
        let mut set = Ranges::default();
        numbers.into_iter().for_each(|number| _ = set.insert(number));
        set
    }

    #[test]
    fn consecutive_numbers_form_one_range() {
        // `len` counts ranges, not numbers.
        assert_eq!(set(1..=1_000).len(), 1);
        assert_eq!(set((1..=1_000).rev()).len(), 1);
        assert_eq!(set((1..=999).step_by(2)).len(), 500);
    }

    #[test]
    fn the_lowest_and_highest_numbers_work() {
        let ends = set([u64::MAX, 0, u64::MAX - 1]);
        assert_eq!(ends.len(), 2);
        assert_eq!(ends.missing(u64::MAX - 2, u64::MAX).collect::<Vec<_>>(), [u64::MAX - 2]);
        assert!(ends.contains(u64::MAX) && ends.contains(0) && !ends.contains(1));
        assert_eq!(set([]).missing(u64::MAX, u64::MAX).count(), 1);
        assert_eq!(set([]).missing(2, 1).count(), 0);
    }

    #[test]
    fn gaps_are_counted_from_number_one() {
        let mut numbers = set([3, 5, 8, 4, 4]);
        assert_eq!((numbers.upto(), numbers.gaps()), (0, 2));
        numbers.insert_range(1, 2);
        assert_eq!((numbers.upto(), numbers.gaps()), (5, 1));
        numbers.insert_range(0, u64::MAX);
        assert_eq!((numbers.upto(), numbers.gaps()), (u64::MAX, 0));
    }

    #[test]
    fn the_lowest_gap_is_filled_first() {
        let mut numbers = set([1, 5, 9]);
        numbers.fill_lowest_gap();
        assert_eq!(numbers, set([1, 2, 3, 4, 5, 9]));
        numbers.fill_lowest_gap();
        numbers.fill_lowest_gap();
        assert_eq!(numbers, set(1..=9));
    }

    proptest! {
        #[test]
        fn removing_a_range_leaves_all_other_numbers(
            numbers in proptest::collection::btree_set(0..40u64, 0..30),
            first in 0..45u64,
            len in 0..45u64,
        ) {
            let mut ranges = set(numbers.clone());
            ranges.remove_range(first, first + len);
            prop_assert_eq!(ranges.first_from(first), numbers.range(first + len + 1..).next().copied());
            let is_kept = |number: &u64| !(first..=first + len).contains(number);
            prop_assert_eq!(ranges, set(numbers.into_iter().filter(is_kept)));
        }

        #[test]
        fn missing_numbers_can_be_counted(
            numbers in proptest::collection::btree_set(0..40u64, 0..30),
            first in 0..45u64,
            last in 0..45u64,
        ) {
            let set = set(numbers);
            let missing = set.missing(first, last).count() as u64;
            prop_assert_eq!(set.count_missing(first, last), missing);
        }

        #[test]
        fn inserting_the_ranges_of_a_set_forms_the_union(
            one in proptest::collection::vec(0..60u64, 0..30),
            other in proptest::collection::vec(0..60u64, 0..30),
        ) {
            let mut both = set(one.clone());
            set(other.clone()).iter().for_each(|(first, last)| both.insert_range(first, last));
            prop_assert_eq!(both, set(one.into_iter().chain(other)));
        }

        /// Compares the ranges with a `BTreeSet`.
        #[test]
        fn behaves_like_a_set(steps in proptest::collection::vec((0..40u64, 0..12u8), 0..80)) {
            let mut ranges = Ranges::default();
            let mut naive = BTreeSet::<u64>::new();
            for (number, operation) in steps {
                if operation == 0 {
                    ranges.fill_lowest_gap();
                    let gap = naive.iter().zip(naive.iter().skip(1)).find(|(a, b)| *a + 1 < **b);
                    if let Some((a, b)) = gap.map(|(a, b)| (*a, *b)) {
                        naive.extend(a..b);
                    }
                } else {
                    prop_assert_eq!(ranges.insert(number), naive.insert(number));
                }
                let gaps = naive.iter().zip(naive.iter().skip(1)).filter(|(a, b)| *a + 1 < **b);
                let expected = if naive.is_empty() { 0 } else { gaps.count() + 1 };
                prop_assert_eq!(ranges.len(), expected);
                prop_assert!((0..41).all(|n| ranges.contains(n) == naive.contains(&n)));
                let missing: Vec<_> = (3..=35).filter(|n| !naive.contains(n)).collect();
                prop_assert_eq!(ranges.missing(3, 35).collect::<Vec<_>>(), missing);
            }
        }
    }
}
