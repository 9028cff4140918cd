//! The votes of one node: which silo may serve which slot, and until when.

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::{Duration, Instant, ProcessId};

/// A shard of the identifier space. One node at a time serves a slot.
pub type Slot = u16;

/// The number of slots.
pub const SLOTS: Slot = 64;

/// The reason why a vote is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// Another silo holds the vote.
    Held(ProcessId),
    /// The node started less than one lease duration ago, and may have forgotten earlier votes.
    Young,
}

/// The votes of one node, which are stored only in memory. A node may have voted before it
/// restarted, so it grants no votes until all such votes must have expired.
#[derive(Debug)]
pub struct Votes {
    lease: Duration,
    begin: Instant,
    grants: OrderedMap<Slot, Grant>,
}

/// A granted vote.
#[derive(Debug)]
struct Grant {
    holder: ProcessId,
    attempt: u64,
    until: Instant,
}

impl Votes {
    /// Creates the votes of a node that starts at `now`. A vote is valid for `lease`, which must be
    /// the same on all nodes.
    #[must_use]
    pub const fn new(lease: Duration, now: Instant) -> Self {
        Self { lease, begin: now, grants: OrderedMap::new() }
    }

    /// Grants the vote for a slot to `holder` for one lease duration, unless another silo holds it.
    /// `attempt` is the number of the holder's attempt.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn ask(
        &mut self,
        now: Instant,
        slot: Slot,
        (holder, attempt): (ProcessId, u64),
    ) -> Result<(), Denied> {
        if now < self.begin + self.lease {
            return Err(Denied::Young);
        }
        match self.grants.get(&slot) {
            Some(grant) if grant.holder != holder && now < grant.until => {
                Err(Denied::Held(grant.holder))
            }
            _ => {
                self.grants.insert(slot, Grant { holder, attempt, until: now + self.lease });
                Ok(())
            }
        }
    }

    /// Releases a vote. It has no effect unless the vote belongs to the same attempt, so a delayed
    /// release cannot cancel a later grant.
    #[doc(alias = "release")]
    pub fn give_back(&mut self, slot: Slot, (holder, attempt): (ProcessId, u64)) {
        let same = |grant: &Grant| (grant.holder, grant.attempt) == (holder, attempt);
        if self.grants.get(&slot).is_some_and(same) {
            self.grants.remove(&slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partisan_proto::types::Serial;
    use partisan_proto::{Incarnation, NodeId};

    const LEASE: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn holder(number: u64) -> ProcessId {
        let node = NodeId::from_u64(number);
        ProcessId { node, birth: Incarnation(1), serial: Serial(1) }
    }

    #[test]
    fn a_vote_belongs_to_one_holder_until_it_expires() {
        // A lease lasts 10 s, so the renewal at 25 s holds slot 1 until 35 s.
        let mut votes = Votes::new(LEASE, at(0));
        assert_eq!(votes.ask(at(20), 1, (holder(1), 1)), Ok(()));
        assert_eq!(votes.ask(at(25), 1, (holder(1), 1)), Ok(()), "the holder may renew it");
        assert_eq!(votes.ask(at(34), 1, (holder(2), 1)), Err(Denied::Held(holder(1))));
        assert_eq!(votes.ask(at(34), 2, (holder(2), 1)), Ok(()), "each slot has its own vote");
        assert_eq!(votes.ask(at(35), 1, (holder(2), 1)), Ok(()));
    }

    #[test]
    fn a_release_frees_only_the_vote_of_the_same_attempt() {
        let mut votes = Votes::new(LEASE, at(0));
        assert_eq!(votes.ask(at(20), 1, (holder(1), 7)), Ok(()));

        // An earlier attempt of the holder, and the same attempt number of another holder.
        votes.give_back(1, (holder(1), 6));
        votes.give_back(1, (holder(2), 7));
        assert_eq!(votes.ask(at(20), 1, (holder(2), 1)), Err(Denied::Held(holder(1))));

        votes.give_back(1, (holder(1), 7));
        assert_eq!(votes.ask(at(20), 1, (holder(2), 1)), Ok(()));
    }

    #[test]
    fn a_restarted_node_gives_no_votes_for_the_length_of_a_lease() {
        let mut votes = Votes::new(LEASE, at(5));
        assert_eq!(votes.ask(at(14), 1, (holder(1), 1)), Err(Denied::Young));
        assert_eq!(votes.ask(at(15), 1, (holder(1), 1)), Ok(()));
    }
}
