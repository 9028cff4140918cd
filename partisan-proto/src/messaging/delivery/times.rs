//! The send times of in-flight messages, sorted for the retransmission timer.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::ascending::AscendingMap;
use crate::types::ordered::OrderedSet;
use crate::types::{Duration, Instant};

/// A sorted set of `(send time, sequence number)` pairs.
///
/// Messages are usually acknowledged in the order in which they were sent, so this is optimized for
/// FIFO use. Any other insertion or removal costs a search.
#[derive(Debug, Default)]
pub(super) struct SendTimes {
    queue: AscendingMap<(Instant, u64), ()>,
    /// Entries that were inserted out of order.
    others: OrderedSet<(Instant, u64)>,
}

impl SendTimes {
    pub(super) fn insert(&mut self, at: Instant, number: u64) {
        let key = (at, number);
        match self.queue.can_push(key) {
            true => self.queue.push(key, ()),
            false => _ = self.others.insert(key),
        }
    }

    pub(super) fn remove(&mut self, at: Instant, number: u64) {
        if !self.queue.remove((at, number)) {
            self.others.remove(&(at, number));
        }
    }

    pub(super) fn first(&self) -> Option<Instant> {
        let queued = self.queue.first_key().map(|(at, _)| at);
        let other = self.others.first().map(|(at, _)| *at);
        queued.into_iter().chain(other).min()
    }

    /// Whether this message may be the earliest. False positives are possible, false negatives not.
    pub(super) fn may_be_first(&self, number: u64) -> bool {
        let is_match = |(_, first): (Instant, u64)| first == number;
        self.queue.first_key().is_some_and(is_match)
            || self.others.first().copied().is_some_and(is_match)
    }

    /// The messages that were sent at least `delay` ago, oldest first.
    pub(super) fn due(&self, now: Instant, delay: Duration) -> Vec<u64> {
        let is_due = |(at, _): &(Instant, u64)| *at + delay <= now;
        let queued = self.queue.front(is_due).map(|(key, ())| key);
        let others = self.others.iter().copied().take_while(is_due);
        let mut due: Vec<_> = queued.chain(others).collect();
        due.sort_unstable();
        due.into_iter().map(|(_, number)| number).collect()
    }
}

/// Hashes nothing, because the send times are already hashed as part of the messages.
impl Hash for SendTimes {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn at(second: u64) -> Instant {
        Instant::from_secs(second)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// Compares the results with those of a plain sorted set.
        #[test]
        fn behaves_like_a_sorted_set(
            steps in prop::collection::vec((0..20_u64, 0..6_u64, any::<bool>()), 1..200),
        ) {
            let mut times = SendTimes::default();
            let mut all = BTreeSet::new();
            for (second, number, add) in steps {
                if add && all.insert((at(second), number)) {
                    times.insert(at(second), number);
                } else if !add {
                    all.remove(&(at(second), number));
                    times.remove(at(second), number);
                }
                prop_assert_eq!(times.first(), all.first().map(|(at, _)| *at));
                let due = all.iter().take_while(|(due, _)| *due <= at(7));
                prop_assert_eq!(times.due(at(10), Duration::from_secs(3)), due.map(|(_, it)| *it).collect::<Vec<_>>());
            }
        }
    }
}
