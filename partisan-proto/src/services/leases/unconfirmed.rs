//! Releases of votes that some voter has not acknowledged.
//!
//! A voter that misses a release keeps its vote until it expires. If another voter restarts meanwhile, no
//! candidate can get a quorum for that lease. So the server resends the release when the voter reconnects.

use alloc::vec::Vec;

use super::MAX_LEASES;
use super::rounds::Subject;
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, NodeId};

/// The rounds that released votes and that some voter has not answered, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    rounds: OrderedMap<u64, Round>,
    /// The number of subjects in all rounds. Above [`MAX_LEASES`] the oldest votes are left to expire.
    subjects: usize,
}

#[derive(Debug)]
struct Round {
    /// When the votes have expired anyway.
    until: Instant,
    /// The voters that have not acknowledged the release.
    silent: Vec<NodeId>,
    subjects: Vec<Subject>,
}

impl Unconfirmed {
    /// Tracks the releases of round `number` until all `silent` voters have answered, or the votes
    /// expire at `until`.
    pub(super) fn add(
        &mut self,
        number: u64,
        until: Instant,
        silent: Vec<NodeId>,
        subjects: Vec<Subject>,
    ) {
        if !silent.is_empty() {
            self.subjects += subjects.len();
            self.rounds.insert(number, Round { until, silent, subjects });
        }
    }

    pub(super) fn on_answer(&mut self, number: u64, voter: NodeId) {
        let Some(round) = self.rounds.get_mut(&number) else { return };
        round.silent.retain(|other| *other != voter);
        if round.silent.is_empty() {
            self.remove(number);
        }
    }

    /// Removes and returns the releases that a voter has not acknowledged.
    pub(super) fn take(&mut self, voter: NodeId) -> Vec<Subject> {
        let missed = self.rounds.iter().filter(|(_, round)| round.silent.contains(&voter));
        let numbers: Vec<u64> = missed.map(|(number, _)| *number).collect();
        numbers.into_iter().flat_map(|number| self.remove(number)).collect()
    }

    /// Forgets the releases whose votes have expired anyway, and the oldest ones beyond
    /// [`MAX_LEASES`].
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((&number, round)) = self.rounds.first_key_value()
            && (round.until <= now || self.subjects > MAX_LEASES)
        {
            self.remove(number);
        }
    }

    fn remove(&mut self, number: u64) -> Vec<Subject> {
        let subjects = self.rounds.remove(&number).map(|round| round.subjects).unwrap_or_default();
        self.subjects -= subjects.len();
        subjects
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::types::{ProcessName, Serial};

    #[test]
    fn a_round_is_kept_until_it_is_confirmed_by_all_expires_or_is_evicted() {
        let subject =
            Subject { name: ProcessName::new("a").unwrap(), process: Serial(1), attempt: 1 };
        let [a, b] = [1, 2].map(NodeId::from_u64);
        let at = Instant::from_secs;
        let mut unconfirmed = Unconfirmed::default();

        for number in 1..=3 {
            unconfirmed.add(number, at(number), vec![a, b], vec![subject.clone()]);
            unconfirmed.on_answer(number, a);
        }

        // Round 2 is confirmed by all, and round 1 expires. Only `b` has missed round 3.
        unconfirmed.on_answer(2, b);
        unconfirmed.expire(at(1));
        assert_eq!((unconfirmed.take(a).len(), unconfirmed.take(b).len()), (0, 1));

        // Round 5 fills the limit, which evicts round 4.
        unconfirmed.add(4, at(9), vec![a], vec![subject.clone()]);
        unconfirmed.add(5, at(9), vec![b], vec![subject; MAX_LEASES]);
        unconfirmed.expire(at(1));
        assert_eq!((unconfirmed.take(a).len(), unconfirmed.take(b).len()), (0, MAX_LEASES));
    }
}
