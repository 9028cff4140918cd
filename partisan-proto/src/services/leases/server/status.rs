//! Whether a lease server can do its work, and what it tells its node and the operator about that.

use alloc::string::ToString;
use core::mem;

use super::{LeaseServer, State};
use crate::interface::{LeaseLoss, LeaseStatus};
use crate::processes::overview::{self, Overview, Voter};
use crate::processes::{ActorContext, Condition, Order, VoterRoute};
use crate::services::leases::dissent::Dissent;
use crate::services::leases::missing::missing_voters;
use crate::types::{Instant, NodeId};

impl LeaseServer {
    /// Compares options with the peers. Kills all holders if they contradict this node.
    pub(super) fn compare_options(&mut self, cx: &mut ActorContext<'_>) {
        let rounds = &mut self.rounds;
        rounds.peers.run(cx);
        if mem::take(&mut rounds.peers.has_step_ended) && rounds.options().previous.is_some() {
            self.fences.sync(cx.now(), cx.now());
        }
        if !rounds.dissent.update(cx.now(), &mut rounds.peers) {
            return;
        }
        for (name, claim) in self.claims.iter_mut() {
            if let State::Holder { renewed } = claim.state {
                self.by_wall_time.remove(&(renewed.wall, name.clone()));
                claim.state =
                    State::Lost { until: renewed.steady + rounds.options().working_time() };
                Order::Kill(claim.process.serial, name.clone(), LeaseLoss::OtherOptions).give(cx);
            }
        }
    }

    /// A node that contradicts this one.
    pub(super) fn contradicted_by(&self) -> Option<NodeId> {
        self.rounds.dissent.contradiction.as_ref().map(|it| it.node)
    }

    /// Tells the node of a new condition. Returns when time alone may change it.
    pub(super) fn report_condition(&mut self, cx: &mut ActorContext<'_>) -> Option<Instant> {
        let now = cx.now();
        let peers = &self.rounds.peers;
        let begin = self.rounds.votes.begin();
        self.has_met_voters =
            self.has_met_voters || (peers.name.is_some() && missing_voters(peers).is_none());
        // Until a voter has told otherwise, a change of the voters may count on this node.
        let is_counted = now < begin && peers.is_counted != Some(false);
        let votes_from = (peers.options.is_voter(peers.me) || is_counted).then_some(begin);
        let voters = peers.quorum.nodes().to_vec();
        let condition = Condition { votes_from, status: self.status(now), voters };
        if self.reported.as_ref() != Some(&condition) {
            Order::Condition(condition.clone()).give(cx);
            self.reported = Some(condition);
        }
        let overdue = self.fences.overdue_at(&peers.options);
        let times = [Some(begin), self.rounds.dissent.ends_at, peers.compare.at, overdue];
        times.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// The most serious problem of this node, if it has any.
    fn status(&self, now: Instant) -> LeaseStatus {
        let peers = &self.rounds.peers;
        let highest = &self.fences.highest;
        let Dissent { difference, contradiction, .. } = &self.rounds.dissent;
        let options = &peers.options;
        let is_voter = peers.options.is_voter(peers.me);
        let is_confirmed = peers.quorum.is_met(|node| peers.agrees(node));
        let is_starting = now < self.rounds.votes.begin();
        let unconfirmed = difference.as_ref().filter(|_| !is_confirmed);
        if let Some(it) = contradiction.as_ref().or(unconfirmed) {
            LeaseStatus::OtherOptions(it.text.clone())
        } else if let Some(error) = highest.store_error() {
            LeaseStatus::NotStored(error.into())
        } else if is_starting && (is_voter || peers.is_counted == Some(true)) {
            LeaseStatus::Waiting(options.start_wait())
        } else if !self.has_met_voters
            && let Some(voters) = missing_voters(peers)
        {
            LeaseStatus::MissingVoters(voters)
        } else if !is_starting && !is_confirmed {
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

    pub(super) fn add_to(&self, now: Instant, overview: &mut Overview) {
        let peers = &self.rounds.peers;
        let describe = |&node: &NodeId| {
            let is_connected = node == peers.me || peers.route(node) != VoterRoute::Unreachable;
            Voter { node, is_connected }
        };
        let is_ready = now >= self.rounds.votes.begin() && self.fences.highest.get().is_some();
        let holders = self.claims.values().filter(|it| matches!(it.state, State::Holder { .. }));
        overview.leases = Some(overview::Leases {
            voters: peers.options.voters().iter().map(describe).collect(),
            is_starting: peers.options.is_voter(peers.me) && !is_ready,
            held: holders.count(),
            waiting: self.callers,
        });
        let status = self.status(now);
        overview.problems.extend((status != LeaseStatus::Working).then(|| status.to_string()));
    }
}
