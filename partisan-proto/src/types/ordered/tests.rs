//! Compares the map and the set with those of the standard library.

use super::*;
use alloc::collections::BTreeMap;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Insert(u16),
    Entry(u16),
    Remove(u16),
    PopFirst,
    PopLast,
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
        1 => Just(Step::PopLast),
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

fn compare(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let mut map = OrderedMap::new();
    let mut model = BTreeMap::new();
    for (number, step) in steps.into_iter().enumerate() {
        match step {
            Step::Insert(key) => {
                prop_assert_eq!(map.insert(key, number), model.insert(key, number));
            }
            Step::Entry(key) => {
                *map.entry(key).and_modify(|value| *value += 2).or_default() += 1;
                *model.entry(key).and_modify(|value| *value += 2).or_default() += 1;
            }
            Step::Remove(key) => prop_assert_eq!(map.remove(&key), model.remove(&key)),
            Step::PopFirst => prop_assert_eq!(map.pop_first(), model.pop_first()),
            Step::PopLast => prop_assert_eq!(map.pop_last(), model.pop_last()),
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
                map.range_mut((start, end)).for_each(|(_, value)| *value += 1);
                if !is_reversed(&(start, end)) {
                    model.range_mut((start, end)).for_each(|(_, value)| *value += 1);
                }
            }
        }
        check(&map);
        prop_assert!(map.iter().eq(model.iter()));
        prop_assert!(map.iter().size_hint().0 <= map.len());
        prop_assert_eq!(map.get(&7), model.get(&7));
    }
    prop_assert!(map.iter_mut().eq(model.iter_mut()));
    prop_assert!(map.into_iter().eq(model));
    Ok(())
}

proptest! {
    #[test]
    fn behaves_like_the_standard_map(steps in proptest::collection::vec(step(), 0..150)) {
        compare(steps)?;
    }

    #[test]
    #[ignore = "long tier"]
    fn behaves_like_the_standard_map_with_many_chunks(
        steps in proptest::collection::vec(step(), 0..1000),
    ) {
        compare(steps)?;
    }

    #[test]
    fn sets_combine_like_the_standard_sets(
        mut one in proptest::collection::btree_set(0..200_u16, 0..100),
        mut other in proptest::collection::btree_set(0..200_u16, 0..100),
    ) {
        let mut first = OrderedSet::from_iter(one.clone());
        let mut second = OrderedSet::from_iter(other.clone());
        prop_assert!(first.union(&second).eq(one.union(&other)));
        prop_assert!(first.difference(&second).eq(one.difference(&other)));
        first.append(&mut second);
        one.append(&mut other);
        prop_assert!(first.iter().eq(&one) && second.is_empty());
    }
}

#[test]
fn ascending_keys_fill_their_chunks() {
    let map: OrderedMap<usize, ()> = (0..10 * MAX_CHUNK).map(|key| (key, ())).collect();
    assert_eq!(map.chunks.len(), 10);
}

#[test]
fn a_map_that_shrinks_has_few_chunks() {
    let mut map: OrderedMap<usize, ()> = (0..100 * MAX_CHUNK).map(|key| (key, ())).collect();
    // One key of each chunk remains.
    for key in (0..100 * MAX_CHUNK).filter(|key| key % MAX_CHUNK > 0) {
        map.remove(&key);
    }

    assert_eq!(map.len(), 100);
    assert!(map.chunks.len() <= 2 * 100 / (MAX_CHUNK / 2) + 2, "{}", map.chunks.len());
}
