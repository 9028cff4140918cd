//! The votes of one node: which process may hold which lease, and until when.

use serde::{Deserialize, Serialize};

use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessId, ProcessName};

/// The maximum number of outstanding votes of a voter: enough for 64 nodes at their limit of leases.
pub const MAX_VOTES: usize = 1 << 22;

/// The votes of one node. They are kept in memory only. A restarted node may have voted before its
/// restart, so it gives no votes until all that it may have given have expired.
#[derive(Debug)]
pub(super) struct Votes {
    length: Duration,
    /// When this voter begins to vote.
    starts_at: Instant,
    /// The time at which expired votes are removed next.
    next_sweep: Instant,
    given: OrderedMap<ProcessName, Vote>,
    /// Holders whose renewal was refused because a candidate had the vote. The holder gets the vote when the
    /// candidate releases it. Otherwise a series of candidates could starve the holder until it is killed.
    next: OrderedMap<ProcessName, Vote>,
    /// The maximum number of entries in `given`.
    max: usize,
}

#[derive(Clone, Copy, Debug)]
struct Vote {
    owner: Owner,
    until: Instant,
}

/// A process that has a vote, or asks for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) process: ProcessId,
    /// The last attempt in which it asked.
    pub(super) attempt: u64,
    /// Whether it has asked as the holder of the lease.
    pub(super) is_holder: bool,
}

/// What a voter says about one lease. The encoding is a part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    /// The vote is given, or is free.
    Yes,
    /// Another process has the vote.
    Taken(Owner),
    /// The voter has just started, has given [`MAX_VOTES`], or did not answer.
    Unavailable,
    /// The voter's options conflict with those of the requester.
    OtherOptions,
}

impl Votes {
    /// Creates a voter that refuses all requests before `starts_at`.
    pub(super) fn new(starts_at: Instant, length: Duration, max: usize) -> Self {
        Self {
            length,
            starts_at,
            next_sweep: starts_at,
            given: OrderedMap::new(),
            next: OrderedMap::new(),
            max,
        }
    }

    /// When this voter begins to vote.
    pub(super) const fn starts_at(&self) -> Instant {
        self.starts_at
    }

    /// Gives a vote for the length of a lease, or renews it.
    pub(super) fn ask(&mut self, now: Instant, name: &ProcessName, mut owner: Owner) -> Verdict {
        if now < self.starts_at {
            return Verdict::Unavailable;
        }

        if now >= self.next_sweep {
            self.next_sweep = now + self.length;
            self.given.retain(|_, vote| now < vote.until);
            self.next.retain(|_, vote| now < vote.until);
        }

        let until = now + self.length;
        match self.owner(now, name) {
            Some(other) if other.process != owner.process => {
                if owner.is_holder && !other.is_holder {
                    self.next.insert(name.clone(), Vote { owner, until });
                }
                return Verdict::Taken(other);
            }
            // A delayed request must not lower the attempt. The release of that old attempt would free a vote
            // on which a newer one relies.
            Some(before) if before.attempt > owner.attempt => owner = before,
            None if self.given.len() >= self.max && !self.given.contains_key(name) => {
                return Verdict::Unavailable;
            }
            _ => {}
        }

        self.given.insert(name.clone(), Vote { owner, until });
        Verdict::Yes
    }

    /// The process that has the vote for a name.
    pub(super) fn owner(&self, now: Instant, name: &ProcessName) -> Option<Owner> {
        self.given.get(name).filter(|vote| now < vote.until).map(|vote| vote.owner)
    }

    /// Frees a vote, unless it was given for a later attempt.
    pub(super) fn release(&mut self, name: &ProcessName, process: ProcessId, attempt: u64) {
        let is_released =
            |vote: &Vote| vote.owner.process == process && vote.owner.attempt <= attempt;
        if self.next.get(name).is_some_and(is_released) {
            self.next.remove(name);
        }
        if self.given.get(name).is_some_and(is_released) {
            match self.next.remove(name) {
                Some(next) => self.given.insert(name.clone(), next),
                None => self.given.remove(name),
            };
        }
    }
}
