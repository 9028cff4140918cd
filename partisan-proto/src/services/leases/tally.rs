//! Counts what the voters say about one lease.

use alloc::vec::Vec;

use super::options::VoterSet;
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
        self.0.push((voter, verdict));
    }

    /// The result, once it is certain. Of the voters without a verdict, only those in `asked` may still answer.
    pub(super) fn outcome(&self, peers: &Peers, asked: &[NodeId]) -> Option<Outcome> {
        let verdict = |voter| self.0.iter().find(|(it, _)| *it == voter).map(|(_, it)| *it);
        let is_yes = |voter| verdict(voter) == Some(Verdict::Yes);
        if peers.quorum.is_met(is_yes) {
            return Some(Outcome::Won);
        }
        let owner = |voter| match verdict(voter) {
            Some(Verdict::Taken(owner)) => Some(owner),
            _ => None,
        };
        let rivals = || self.0.iter().filter_map(|(voter, _)| owner(*voter));
        let has_vote = |rival: Owner, voter| owner(voter).filter(|it| it.process == rival.process);
        // Votes of different attempts prove nothing: the candidate may have released one before it got
        // the other.
        let has_won = |rival: &Owner| {
            let is_same = |it: Owner| rival.is_holder || it.attempt == rival.attempt;
            elects(peers, *rival, |voter| has_vote(*rival, voter).is_some_and(is_same))
        };
        if let Some(holder) = rivals().find(has_won) {
            return Some(Outcome::Taken(holder.process));
        }
        let is_open = |voter| asked.contains(&voter) && verdict(voter).is_none();
        // Wait while an outstanding verdict can still elect this candidate or a rival.
        let leads = |rival| elects(peers, rival, |it| has_vote(rival, it).is_some());
        let may_win =
            |rival| elects(peers, rival, |it| has_vote(rival, it).is_some() || is_open(it));
        let can_win = peers.quorum.is_met(|voter| is_yes(voter) || is_open(voter));
        if !rivals().any(leads) && (can_win || rivals().any(may_win)) {
            return None;
        }
        // Nobody wins this round. It is a split vote if a quorum is able to vote at all.
        let can_vote = |voter| is_yes(voter) || owner(voter).is_some() || is_open(voter);
        let best = rivals().min_by_key(|rival| (!rival.is_holder, rival.process));
        let differs = self.0.iter().rfind(|(_, verdict)| *verdict == Verdict::OtherOptions);
        Some(match (best.filter(|_| peers.quorum.is_met(can_vote)), differs) {
            (Some(best), _) => Outcome::Split(best),
            (None, Some((voter, _))) => Outcome::OtherOptions(*voter),
            (None, None) => Outcome::Unavailable,
        })
    }
}

/// Whether these votes are enough for a process. A node that has not begun a change needs only the previous voters.
fn elects(peers: &Peers, rival: Owner, has: impl Fn(NodeId) -> bool) -> bool {
    let theirs = peers.options_of(rival.process.node);
    let is_behind = |set: &&VoterSet| theirs.is_none_or(|options| options.current == **set);
    let previous = peers.options.previous.as_ref().filter(is_behind);
    peers.quorum.is_met(&has) || previous.is_some_and(|set| is_majority(&set.voters, &has))
}
