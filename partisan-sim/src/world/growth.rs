//! A memory-saving growth policy for the largest vectors of a simulation.

/// Adds an item and returns its index. A full list grows by a quarter, because doubling would waste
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
    fn spare_capacity_is_at_most_a_quarter() {
        let mut items = Vec::new();
        for number in 0..10_000 {
            assert_eq!(push(&mut items, number), number);
            assert!(items.capacity() <= number + number / 4 + 16);
        }
    }
}
