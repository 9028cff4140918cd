//! The expiry deadlines of the messages to one node.
//!
//! Most messages have the same timeout, so they expire in sequence order. Only a message that
//! expires before one with a lower sequence number needs an entry here.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::types::Instant;
use crate::types::ordered::OrderedSet;

/// A message's deadline and sequence number.
pub(super) type Expiry = (Instant, u64);

#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// The latest expiry of all messages so far.
    latest: Instant,
    /// The messages whose deadline was earlier than `latest` when they were added.
    early: OrderedSet<Expiry>,
}

impl Expiries {
    /// Adds a message. Its sequence number must be higher than all others.
    pub(super) fn add(&mut self, (at, number): Expiry) {
        if at < self.latest {
            self.early.insert((at, number));
        } else {
            self.latest = at;
        }
    }

    pub(super) fn remove(&mut self, expiry: Expiry) {
        self.early.remove(&expiry);
    }

    /// The next expiry. `oldest` is the expiry of the message with the lowest sequence number.
    pub(super) fn next(&self, oldest: Option<Expiry>) -> Option<Expiry> {
        let oldest = oldest?;
        Some(self.early.first().map_or(oldest, |early| oldest.min(*early)))
    }

    /// The expired messages, sorted by deadline. `all` must be in sequence order.
    pub(super) fn due(&self, now: Instant, all: impl Iterator<Item = Expiry>) -> Vec<u64> {
        let is_due = |(at, _): &Expiry| *at <= now;
        let early = self.early.iter().copied().take_while(is_due);
        let mut due: Vec<_> = all.take_while(is_due).chain(early).collect();
        due.sort_unstable();
        due.dedup();
        due.into_iter().map(|(_, number)| number).collect()
    }
}

/// Hashes nothing, because the deadlines are already hashed as part of the messages.
impl Hash for Expiries {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    proptest! {
        /// Compares the results with those of a full scan.
        #[test]
        fn expiries_match_a_full_scan(
            steps in prop::collection::vec((0..20_u64, any::<Option<Index>>()), 1..100),
        ) {
            let mut expiries = Expiries::default();
            let mut all = Vec::new();
            for (number, (keep, removed)) in (0..).zip(steps) {
                let expiry = (Instant::from_secs(number + keep), number);
                expiries.add(expiry);
                all.push(expiry);
                if let Some(removed) = removed {
                    expiries.remove(all.remove(removed.index(all.len())));
                }
                let mut sorted = all.clone();
                sorted.sort_unstable();
                prop_assert_eq!(expiries.next(all.first().copied()), sorted.first().copied());
                let now = Instant::from_secs(number + 5);
                let due = sorted.iter().filter(|(at, _)| *at <= now).map(|(_, number)| *number);
                prop_assert_eq!(expiries.due(now, all.iter().copied()), due.collect::<Vec<_>>());
            }
        }
    }
}
