//! How the longest lists of a large cluster grow.

/// Adds an item and returns its index. A full list grows by a quarter, since doubling would waste
/// much of the memory of a large cluster.
pub(crate) fn push<T>(items: &mut Vec<T>, item: T) -> usize {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len() / 4 + 16);
    }
    items.push(item);
    items.len() - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_at_most_a_quarter_in_reserve() {
        let mut items = Vec::new();
        for number in 0..10_000 {
            assert_eq!(push(&mut items, number), number);
            assert!(items.capacity() <= number + number / 4 + 16);
        }
    }
}
