//! The health of a lease server, as reported to its node and to the operator.

use alloc::string::ToString;
use core::mem;

use super::{LeaseServer, State};
use crate::interface::{LeaseLoss, LeaseStatus};
use crate::processes::overview::{self, Overview, Voter};
use crate::processes::{ActorContext, Condition, Order};
use crate::services::leases::conflicts::Conflicts;
use crate::services::leases::missing::missing_voters;
use crate::types::{Instant, NodeId};

impl LeaseServer {
    /// Compares options with the peers. Kills all holders if they contradict this node.
    pub(super) fn compare_options(&mut self, cx: &mut ActorContext<'_>) {
        let rounds = &mut self.rounds;
        if mem::take(&mut rounds.peers.needs_token_sync) && rounds.options().previous.is_some() {
            self.fences.sync(cx.now(), cx.now());
        }

        let is_newly_contradicted = rounds.conflicts.update(cx.now(), &mut rounds.peers);
        if !is_newly_contradicted {
            return;
        }

        for (name, claim) in self.claims.iter_mut() {
            if let State::Holder { renewed } = claim.state {
                self.by_wall_time.remove(&(renewed.wall, name.clone()));
                claim.state =
                    State::Lost { until: renewed.monotonic + rounds.options().working_time() };
                Order::Kill(claim.process.serial, name.clone(), LeaseLoss::OtherOptions).give(cx);
            }
        }
    }

    /// A peer whose conflicting options could elect a second holder, if there is one.
    pub(super) fn contradicted_by(&self) -> Option<NodeId> {
        self.rounds.conflicts.contradiction.as_ref().map(|conflict| conflict.node)
    }

    /// Reports the server's health to the node if it has changed. Returns when to check it again.
    pub(super) fn report_condition(&mut self, cx: &mut ActorContext<'_>) -> Option<Instant> {
        let now = cx.now();
        let peers = &self.rounds.peers;
        let voting_starts = self.rounds.votes.starts_at();
        self.has_met_voters =
            self.has_met_voters || (peers.name.is_some() && missing_voters(peers).is_none());

        // A reconfiguration that this node does not know of may have made it a voter. Assume so during the
        // startup wait, unless a voter has said otherwise.
        let may_be_voter = now < voting_starts && peers.is_counted != Some(false);
        let votes_from =
            (peers.options.is_voter(peers.me) || may_be_voter).then_some(voting_starts);
        let voters = peers.quorum.nodes().to_vec();
        let condition = Condition { votes_from, status: self.status(now), voters };

        if self.reported.as_ref() != Some(&condition) {
            Order::Condition(condition.clone()).give(cx);
            self.reported = Some(condition);
        }

        let overdue = self.fences.overdue_at(&peers.options);
        let times = [Some(voting_starts), self.rounds.conflicts.ends_at, overdue];
        times.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// The most serious problem of this node, if it has any.
    fn status(&self, now: Instant) -> LeaseStatus {
        let peers = &self.rounds.peers;
        let highest = &self.fences.highest;
        let Conflicts { difference, contradiction, .. } = &self.rounds.conflicts;
        let options = &peers.options;
        let is_voter = peers.options.is_voter(peers.me);
        let has_quorum = peers.quorum.is_met(|node| peers.agrees(node));
        let is_starting = now < self.rounds.votes.starts_at();
        // A peer with other options is harmless while a quorum agrees with this node.
        let blocking_difference = difference.as_ref().filter(|_| !has_quorum);

        if let Some(conflict) = contradiction.as_ref().or(blocking_difference) {
            LeaseStatus::OtherOptions(conflict.text.clone())
        } else if let Some(error) = highest.store_error() {
            LeaseStatus::NotStored(error.into())
        } else if is_starting && (is_voter || peers.is_counted == Some(true)) {
            LeaseStatus::Waiting(options.start_wait())
        } else if !self.has_met_voters
            && let Some(voters) = missing_voters(peers)
        {
            LeaseStatus::MissingVoters(voters)
        } else if !is_starting && !has_quorum {
            LeaseStatus::NoMajority
        } else if is_voter && highest.get().is_none() {
            LeaseStatus::NoNumber
        } else if !is_starting && self.fences.overdue_at(options).is_some_and(|at| at <= now) {
            LeaseStatus::NoFences
        } else if let Some(difference) = difference {
            LeaseStatus::Stray(difference.text.clone())
        } else {
            LeaseStatus::Working
        }
    }

    /// Adds the voters, the numbers of held and requested leases, and any problem to the node's
    /// overview.
    pub(super) fn add_to(&self, now: Instant, overview: &mut Overview) {
        let peers = &self.rounds.peers;
        let describe = |&node: &NodeId| {
            let is_connected = node == peers.me || peers.is_connected(node);
            Voter { node, is_connected }
        };
        let is_ready = now >= self.rounds.votes.starts_at() && self.fences.highest.get().is_some();
        let holders =
            self.claims.values().filter(|claim| matches!(claim.state, State::Holder { .. }));
        overview.leases = Some(overview::Leases {
            voters: peers.options.voters().iter().map(describe).collect(),
            is_starting: peers.options.is_voter(peers.me) && !is_ready,
            held: holders.count(),
            waiting: self.callers,
        });
        let status = self.status(now);
        if status != LeaseStatus::Working {
            overview.problems.push(status.to_string());
        }
    }
}
