//! Counts what the voters say about one lease.

use alloc::vec::Vec;

use super::votes::{Owner, Verdict};
use crate::types::{NodeId, ProcessId};

/// The verdicts about one lease in one round.
#[derive(Debug, Default)]
pub(super) struct Tally {
    yes: usize,
    /// The owners of the votes that are taken, once for each vote.
    rivals: Vec<Owner>,
    unavailable: usize,
    /// A voter that has other options.
    differs: Option<NodeId>,
}

/// The result of a round for one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// More than half of the votes were given, or are free.
    Won,
    /// Another process holds the lease.
    Taken(ProcessId),
    /// No process has won, because several have votes. This one has the best claim: it is a holder, or has
    /// the smallest identifier.
    Split(Owner),
    /// Too few voters can vote.
    Unavailable,
    /// Too few voters can vote, and this one has other options.
    OtherOptions(NodeId),
}

impl Tally {
    pub(super) fn count(&mut self, voter: NodeId, verdict: Verdict) {
        match verdict {
            Verdict::Yes => self.yes += 1,
            Verdict::Taken(owner) => self.rivals.push(owner),
            Verdict::Unavailable => self.unavailable += 1,
            Verdict::OtherOptions => {
                self.unavailable += 1;
                self.differs = Some(voter);
            }
        }
    }

    /// The result, once it is certain. If `is_over`, the missing voters will not answer.
    pub(super) fn outcome(&self, voters: usize, is_over: bool) -> Option<Outcome> {
        let needed = voters / 2 + 1;
        if self.yes >= needed {
            return Some(Outcome::Won);
        }
        let of = |rival: Owner| self.rivals.iter().filter(move |it| it.process == rival.process);
        // Votes of different attempts prove nothing: the candidate may have given back one before it got
        // the other.
        let has_won = |rival: &&Owner| {
            let same = of(**rival).filter(|it| rival.is_holder || it.attempt == rival.attempt);
            same.count() >= needed
        };
        if let Some(holder) = self.rivals.iter().find(has_won) {
            return Some(Outcome::Taken(holder.process));
        }
        let answered = self.yes + self.rivals.len();
        let open = if is_over { 0 } else { voters.saturating_sub(answered + self.unavailable) };
        let leading = self.rivals.iter().map(|rival| of(*rival).count()).max().unwrap_or(0);
        if leading < needed && leading.max(self.yes) + open >= needed {
            return None;
        }
        let best = self.rivals.iter().min_by_key(|rival| (!rival.is_holder, rival.process));
        Some(match (best.filter(|_| answered + open >= needed), self.differs) {
            (Some(best), _) => Outcome::Split(*best),
            (None, Some(voter)) => Outcome::OtherOptions(voter),
            (None, None) => Outcome::Unavailable,
        })
    }
}
