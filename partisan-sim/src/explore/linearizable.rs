//! Whether a store did what one register would have done: linearizability (Herlihy and Wing 1990).

use std::collections::HashSet;

use partisan_proto::Instant;

/// The greatest number of operations in a history.
const MAX_OPERATIONS: usize = 64;

/// What a client did with a register that first holds 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// It wrote this value.
    Write(u64),
    /// It read this value.
    Read(u64),
}

/// An operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    /// When the client asked.
    pub asked: Instant,
    /// When it got the answer. A write without an answer may have an effect at any later time, or
    /// none.
    pub answered: Option<Instant>,
    /// What it did.
    pub access: Access,
}

/// Whether the operations have an order that explains every answer, in which each operation takes
/// effect between its question and its answer. Searches the orders as Wing and Gong (1993) do, and
/// tries no combination of operations and value twice.
///
/// # Panics
/// If there are more than 64 operations.
#[must_use]
pub fn is_linearizable(history: &[Operation]) -> bool {
    assert!(history.len() <= MAX_OPERATIONS, "at most {MAX_OPERATIONS} operations");
    let answered = history.iter().enumerate().filter(|(_, one)| one.answered.is_some());
    let needed = answered.fold(0u64, |all, (place, _)| all | 1 << place);
    let mut waiting = vec![(0u64, 0u64)];
    let mut seen = HashSet::new();
    while let Some((done, value)) = waiting.pop() {
        if done & needed == needed {
            return true;
        }
        let is_left = |place: usize| done >> place & 1 == 0;
        let left = || history.iter().enumerate().filter(|(place, _)| is_left(*place));
        // An operation that was answered before another was asked comes first.
        let first_answer = left().filter_map(|(_, one)| one.answered).min();
        for (place, operation) in left() {
            let after = match operation.access {
                Access::Write(written) => written,
                Access::Read(read) if read == value => value,
                Access::Read(_) => continue,
            };
            let is_late = first_answer.is_some_and(|first| first < operation.asked);
            let next = (done | 1 << place, after);
            if !is_late && seen.insert(next) {
                waiting.push(next);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::draw::mix;

    fn operation(asked: u64, answered: u64, access: Access) -> Operation {
        let answered = (answered > 0).then(|| Instant::from_secs(answered));
        Operation { asked: Instant::from_secs(asked), answered, access }
    }

    #[test]
    fn a_value_that_was_read_does_not_vanish() {
        let write = operation(1, 9, Access::Write(5));
        let new = operation(2, 3, Access::Read(5));
        let old = operation(4, 5, Access::Read(0));
        assert!(is_linearizable(&[write, new]) && is_linearizable(&[write, old]));
        assert!(!is_linearizable(&[write, new, old]));
        let unanswered = operation(1, 0, Access::Write(5));
        assert!(is_linearizable(&[unanswered, old]) && !is_linearizable(&[unanswered, new, old]));
    }

    /// Tries every order of the operations, and every choice of writes that had no effect.
    fn by_force(history: &[Operation], left: &mut Vec<usize>, value: u64) -> bool {
        if left.iter().all(|place| history[*place].answered.is_none()) {
            return true;
        }
        (0..left.len()).any(|place| {
            let one = history[left[place]];
            let overdue =
                left.iter().any(|o| history[*o].answered.is_some_and(|at| at < one.asked));
            let after = match one.access {
                Access::Write(written) => written,
                Access::Read(read) if read == value => value,
                Access::Read(_) => return false,
            };
            let number = left.remove(place);
            let good = !overdue && by_force(history, left, after);
            left.insert(place, number);
            good
        })
    }

    #[test]
    fn the_search_agrees_with_every_order_tried() {
        let mut good = 0;
        for seed in 0..2_000u64 {
            let draw = |place: u64, bound: u64| mix(seed << 8 | place) % bound;
            let operations = (0..5).map(|number| {
                let asked = draw(4 * number, 8);
                let lasts = draw(4 * number + 1, 5);
                let value = draw(4 * number + 2, 3);
                let writes = draw(4 * number + 3, 2) == 0;
                let access = if writes { Access::Write(value) } else { Access::Read(value) };
                operation(asked, if lasts == 0 && writes { 0 } else { asked + lasts + 1 }, access)
            });
            let history: Vec<_> = operations.collect();
            let expected = by_force(&history, &mut (0..5).collect(), 0);
            assert_eq!(is_linearizable(&history), expected, "{history:?}");
            good += u32::from(expected);
        }
        assert!((200..1_800).contains(&good), "{good} of 2000 are linearizable");
    }
}
