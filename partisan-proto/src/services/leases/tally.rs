//! Counts what the voters say about one lease.

use alloc::vec::Vec;

use super::peers::Peers;
use super::quorum::is_majority;
use super::votes::{Owner, Verdict};
use crate::types::{NodeId, ProcessId};

/// The verdicts about one lease in one round.
#[derive(Debug, Default)]
pub(super) struct Tally(Vec<(NodeId, Verdict)>);

/// The result of a round for one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Enough votes were given, or are free.
    Won,
    /// Another process holds the lease.
    Taken(ProcessId),
    /// A split vote: several processes have votes, and none has a quorum. Names the rival with priority, which
    /// is a holder if there is one, and otherwise the process with the smallest identifier.
    Split(Owner),
    /// Too few voters can vote.
    Unavailable,
    /// Too few voters can vote, and this one has other options.
    OtherOptions(NodeId),
}

impl Tally {
    pub(super) fn count(&mut self, voter: NodeId, verdict: Verdict) {
        self.0.push((voter, verdict));
    }

    /// The result, once it is certain. Of the voters without a verdict, only those in `asked` may still answer.
    pub(super) fn outcome(&self, peers: &Peers, asked: &[NodeId]) -> Option<Outcome> {
        let is_yes = |voter| self.verdict(voter) == Some(Verdict::Yes);
        if peers.quorum.is_met(is_yes) {
            return Some(Outcome::Won);
        }
        if let Some(holder) = self.rivals().find(|rival| self.is_elected(peers, *rival)) {
            return Some(Outcome::Taken(holder.process));
        }

        // Wait while an outstanding verdict can still elect this candidate or a rival.
        let is_pending = |voter| asked.contains(&voter) && self.verdict(voter).is_none();
        let votes_for = |rival: Owner, voter| {
            self.owner(voter).is_some_and(|owner| owner.process == rival.process)
        };
        let has_quorum = |rival| is_quorum_for(peers, rival, |voter| votes_for(rival, voter));
        let may_get_quorum = |rival| {
            is_quorum_for(peers, rival, |voter| votes_for(rival, voter) || is_pending(voter))
        };
        let can_win = peers.quorum.is_met(|voter| is_yes(voter) || is_pending(voter));
        if !self.rivals().any(has_quorum) && (can_win || self.rivals().any(may_get_quorum)) {
            return None;
        }

        // Nobody wins this round. It is a split vote if a quorum is able to vote at all.
        let can_vote = |voter| is_yes(voter) || self.owner(voter).is_some() || is_pending(voter);
        let best_rival = self.rivals().min_by_key(|rival| (!rival.is_holder, rival.process));
        if let Some(rival) = best_rival
            && peers.quorum.is_met(can_vote)
        {
            return Some(Outcome::Split(rival));
        }
        let conflict = self.0.iter().rfind(|(_, verdict)| *verdict == Verdict::OtherOptions);
        Some(conflict.map_or(Outcome::Unavailable, |(voter, _)| Outcome::OtherOptions(*voter)))
    }

    fn verdict(&self, voter: NodeId) -> Option<Verdict> {
        self.0.iter().find(|(other, _)| *other == voter).map(|(_, verdict)| *verdict)
    }

    /// The rival that has this voter's vote, if any.
    fn owner(&self, voter: NodeId) -> Option<Owner> {
        match self.verdict(voter)? {
            Verdict::Taken(owner) => Some(owner),
            _ => None,
        }
    }

    /// The other processes that have votes, once per vote.
    fn rivals(&self) -> impl Iterator<Item = Owner> {
        self.0.iter().filter_map(|(voter, _)| self.owner(*voter))
    }

    /// Whether the verdicts prove that a rival holds the lease.
    fn is_elected(&self, peers: &Peers, rival: Owner) -> bool {
        // A candidate's votes from different attempts prove nothing, because it may have released one before
        // it got the other.
        let counts = |vote: Owner| {
            vote.process == rival.process && (rival.is_holder || vote.attempt == rival.attempt)
        };
        is_quorum_for(peers, rival, |voter| self.owner(voter).is_some_and(counts))
    }
}

/// Whether the voters that satisfy `has_voted` can elect `rival`. During a reconfiguration, the rival's node may
/// still have the old options. A majority of the old voters is then enough.
fn is_quorum_for(peers: &Peers, rival: Owner, has_voted: impl Fn(NodeId) -> bool) -> bool {
    if peers.quorum.is_met(&has_voted) {
        return true;
    }
    let Some(old_set) = &peers.options.previous else { return false };
    let rival_options = peers.options_of(rival.process.node);
    let may_use_old_set = rival_options.is_none_or(|options| options.current == *old_set);
    may_use_old_set && is_majority(&old_set.voters, has_voted)
}
