//! A linearizability checker for a single register (Herlihy and Wing 1990).

use std::collections::HashSet;

use partisan_proto::Instant;

/// The maximum number of operations in a history.
const MAX_OPERATIONS: usize = 64;

/// A client's access to a register whose initial value is 0.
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
    /// The invocation time.
    #[doc(alias = "invoked")]
    pub asked: Instant,
    /// The response time. A write without a response may take effect at any later time, or never.
    pub answered: Option<Instant>,
    /// The read or write.
    pub access: Access,
}

/// Whether the history is linearizable: some order of the operations explains every response, and
/// each operation takes effect between its invocation and its response. Uses the search of Wing and
/// Gong (1993), and memoizes each pair of linearized operations and register value.
///
/// # Panics
/// If there are more than 64 operations.
#[must_use]
pub fn is_linearizable(history: &[Operation]) -> bool {
    assert!(history.len() <= MAX_OPERATIONS, "at most {MAX_OPERATIONS} operations");
    let answered = history.iter().enumerate().filter(|(_, one)| one.answered.is_some());
    // Every completed operation must be linearized. The others may never have taken effect.
    let needed = answered.fold(0u64, |all, (index, _)| all | 1 << index);

    // Each entry is the bit set of linearized operations, and the register's value after them.
    let mut stack = vec![(0u64, 0u64)];
    let mut visited = HashSet::new();
    while let Some((done, value)) = stack.pop() {
        if done & needed == needed {
            return true;
        }

        let is_left = |index: usize| done >> index & 1 == 0;
        let left = || history.iter().enumerate().filter(|(index, _)| is_left(*index));
        // Real-time order: an operation that completed before another was invoked comes first.
        let first_answer = left().filter_map(|(_, one)| one.answered).min();
        for (index, operation) in left() {
            let after = match operation.access {
                Access::Write(written) => written,
                Access::Read(read) if read == value => value,
                Access::Read(_) => continue,
            };
            let is_late = first_answer.is_some_and(|first| first < operation.asked);
            let next = (done | 1 << index, after);
            if !is_late && visited.insert(next) {
                stack.push(next);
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
    fn a_stale_read_after_a_newer_read_is_not_linearizable() {
        // The numbers are the times of the request and the reply; 0 stands for no reply.
        let write = operation(1, 9, Access::Write(5));
        let new = operation(2, 3, Access::Read(5));
        let old = operation(4, 5, Access::Read(0));
        assert!(is_linearizable(&[write, new]) && is_linearizable(&[write, old]));
        assert!(!is_linearizable(&[write, new, old]));

        let unanswered = operation(1, 0, Access::Write(5));
        assert!(is_linearizable(&[unanswered, old]) && !is_linearizable(&[unanswered, new, old]));
    }

    /// The reference: tries every order of operations, and every choice of writes without effect.
    fn brute_force(history: &[Operation], left: &mut Vec<usize>, value: u64) -> bool {
        if left.iter().all(|index| history[*index].answered.is_none()) {
            return true;
        }
        (0..left.len()).any(|index| {
            let one = history[left[index]];
            let overdue =
                left.iter().any(|o| history[*o].answered.is_some_and(|at| at < one.asked));
            let after = match one.access {
                Access::Write(written) => written,
                Access::Read(read) if read == value => value,
                Access::Read(_) => return false,
            };
            let number = left.remove(index);
            let good = !overdue && brute_force(history, left, after);
            left.insert(index, number);
            good
        })
    }

    #[test]
    fn the_search_agrees_with_brute_force() {
        let mut good = 0;
        for seed in 0..2_000u64 {
            let draw = |index: u64, bound: u64| mix(seed << 8 | index) % bound;
            let operations = (0..5).map(|number| {
                let asked = draw(4 * number, 8);
                let lasts = draw(4 * number + 1, 5);
                let value = draw(4 * number + 2, 3);
                let writes = draw(4 * number + 3, 2) == 0;
                let access = if writes { Access::Write(value) } else { Access::Read(value) };
                operation(asked, if lasts == 0 && writes { 0 } else { asked + lasts + 1 }, access)
            });
            let history: Vec<_> = operations.collect();

            let expected = brute_force(&history, &mut (0..5).collect(), 0);
            assert_eq!(is_linearizable(&history), expected, "{history:?}");
            good += u32::from(expected);
        }

        // Both verdicts must be common, or the comparison would prove little.
        assert!((200..1_800).contains(&good), "{good} of 2000 are linearizable");
    }
}
