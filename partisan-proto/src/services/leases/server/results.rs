//! What a lease server does with the results of its rounds.

use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use super::{Claim, LeaseServer, State, Waiter};
use crate::interface::LeaseLoss;
use crate::processes::{ActorContext, Order};
use crate::services::leases::LeaseReply;
use crate::services::leases::clocks::Timestamp;
use crate::services::leases::rounds::{Decision, Kind, Subject};
use crate::services::leases::tally::Outcome;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, ProcessId, ProcessName};

/// How long a candidate tries again while the votes are split, at most.
const SPLIT_VOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest delay between two attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(2);

impl LeaseServer {
    /// Applies the decided rounds, and gives the node the new deadlines of the renewed leases.
    pub(super) fn apply_decisions(&mut self, cx: &mut ActorContext<'_>) {
        let mut renewed: OrderedMap<Instant, Vec<_>> = OrderedMap::new();
        for Decision { kind, round, began, item, outcome } in mem::take(&mut self.rounds.decisions)
        {
            let (Subject { name, process, .. }, caller) = item;
            // A conflict of options may have appeared while the round was in flight. It voids the votes.
            let outcome = self.contradicted_by().map_or(outcome, Outcome::OtherOptions);
            let is_current =
                |claim: &Claim| claim.process.serial == process && round > claim.stale_round;

            match (kind, caller) {
                (Kind::Find, Some(caller)) => caller.reply(cx, &reply_of(outcome)),
                // The claim was withdrawn or replaced while the round was in flight.
                _ if !self.claims.get(&name).is_some_and(is_current) => {}
                (Kind::Acquire, _) => self.on_acquire_result(cx, &name, began, outcome),
                (Kind::Renew, _) => {
                    if self.on_renew_result(cx, &name, began, outcome) {
                        renewed.entry(began.monotonic).or_default().push((process, name));
                    }
                }
                (Kind::Release | Kind::Find, _) => {}
            }
        }

        for (began, leases) in renewed {
            Order::KillAt(self.rounds.options().kill_at(began), leases).give(cx);
        }
    }

    /// Applies the outcome of a renewal. Returns whether the lease was extended.
    fn on_renew_result(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        began: Timestamp,
        outcome: Outcome,
    ) -> bool {
        let Some(claim) = self.claims.get_mut(name) else { return false };
        let State::Holder { renewed } = claim.state else { return false };

        // Votes that arrive after the deadline leave a gap, in which another process may have held the lease.
        let is_in_time =
            self.rounds.clock.now(cx).since(renewed) < self.rounds.options().kill_after();
        match outcome {
            // Renewals overlap, so an older round may be decided after a newer one.
            Outcome::Won if is_in_time && began.monotonic > renewed.monotonic => {
                self.hold(name, began);
                return true;
            }
            // The lease expired unnoticed, because both clocks stopped, as they may in a paused virtual machine.
            Outcome::Taken(other) => {
                self.by_wall_time.remove(&(renewed.wall, name.clone()));
                claim.state = State::Lost { until: cx.now() };
                Order::Kill(claim.process.serial, name.clone(), LeaseLoss::Taken(other)).give(cx);
            }
            _ => {}
        }
        false
    }

    /// Makes the claim a holder from `began` on, and schedules its renewal. Returns the previous state.
    fn hold(&mut self, name: &ProcessName, began: Timestamp) -> Option<State> {
        let claim = self.claims.get_mut(name)?;
        let options = self.rounds.options();
        self.to_renew.remove(&(claim.due, name.clone()));
        claim.due = options.batch_time(began.monotonic + options.min_length() / 4);
        self.to_renew.insert((claim.due, name.clone()));
        if let State::Holder { renewed } = claim.state {
            self.by_wall_time.remove(&(renewed.wall, name.clone()));
        }
        self.by_wall_time.insert((began.wall, name.clone()));
        Some(mem::replace(&mut claim.state, State::Holder { renewed: began }))
    }

    /// Applies the outcome of a candidate's round: grants the lease if it won in time, retries
    /// after a split vote, and otherwise fails all requests that wait for it.
    fn on_acquire_result(
        &mut self,
        cx: &mut ActorContext<'_>,
        name: &ProcessName,
        began: Timestamp,
        outcome: Outcome,
    ) {
        let Some(claim) = self.claims.get(name) else { return };
        let now = cx.now();
        let process = claim.process;
        let monitor = claim.monitor;
        let kill_at = self.rounds.options().kill_at(began.monotonic);

        // The machine may have been suspended while the votes were in flight.
        let is_in_time =
            self.rounds.clock.now(cx).since(began) < self.rounds.options().kill_after();
        let is_local =
            |other: ProcessId| (other.node, other.birth) == (process.node, process.birth);

        // `Some` if a retry may succeed. It says whether the candidate first releases its votes for a rival.
        let yields = match outcome {
            Outcome::Won if is_in_time => {
                Order::KillAt(kill_at, vec![(process.serial, name.clone())]).give(cx);
                if let Some(State::Candidate { callers, .. }) = self.hold(name, began) {
                    self.callers -= callers.len();
                    for Waiter { process: asking, caller, .. } in callers {
                        let reply = self.local_reply(now, name, Some(asking));
                        caller.reply(cx, &reply.unwrap_or(LeaseReply::Unavailable));
                    }
                }
                return;
            }
            Outcome::Split(rival) => Some(rival.is_holder || rival.process < process),
            // An earlier local claim has ended, and this round overtook the release of its votes.
            Outcome::Taken(other) if is_local(other) => Some(false),
            _ => None,
        };

        let round_trip = now.since(began.monotonic);
        if let Some(yields) = yields
            && self.schedule_retry(now, name, round_trip, yields)
        {
            return;
        }

        let reply = match outcome {
            Outcome::Taken(other) if !is_local(other) => LeaseReply::Taken(other),
            Outcome::OtherOptions(voter) => LeaseReply::OtherOptions(voter),
            _ => LeaseReply::Unavailable,
        };
        cx.demonitor(monitor);
        for waiter in self.remove(now, name) {
            waiter.caller.reply(cx, &reply);
        }
    }

    /// Schedules a retry after a split vote. Returns `false` if the candidate has tried for too long.
    ///
    /// A candidate that `yields` releases its votes and backs off longer, so that the one with priority wins.
    fn schedule_retry(
        &mut self,
        now: Instant,
        name: &ProcessName,
        round_trip: Duration,
        yields: bool,
    ) -> bool {
        let length = self.rounds.options().min_length();
        let Some(claim) = self.claims.get_mut(name) else { return false };
        let State::Candidate { since, tries, .. } = &mut claim.state else { return false };
        *tries += 1;
        if *tries > 2 && now.since(*since) >= SPLIT_VOTE_TIMEOUT.min(length / 2) {
            return false;
        }

        let delay = round_trip.max(MIN_BACKOFF * *tries).min(length / 32);
        claim.due = now + delay * if yields { 4 } else { 1 };
        claim.stale_round = self.rounds.last();
        self.to_acquire.insert((claim.due, name.clone()));
        let process = claim.process;
        if yields {
            self.release_votes(now, name, process);
        }
        true
    }
}

/// The reply to [`LeaseCall::Holder`].
const fn reply_of(outcome: Outcome) -> LeaseReply {
    match outcome {
        Outcome::Won => LeaseReply::Free,
        Outcome::Taken(holder) => LeaseReply::Taken(holder),
        Outcome::OtherOptions(node) => LeaseReply::OtherOptions(node),
        Outcome::Split(_) | Outcome::Unavailable => LeaseReply::Unavailable,
    }
}
