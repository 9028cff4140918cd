//! One X-BOT exchange, for each of the four roles. The handlers are in the order of the messages.

use super::oracle::ReportedCosts;
use super::{Step, XBot, has_free_slot};
use crate::interface::{Context, Timer};
use crate::membership::hyparview::passive::KnownNode;
use crate::membership::hyparview::peers::{Peer, Peers, Purpose, State};
use crate::membership::hyparview::tombstones::Tombstones;
use crate::types::{Bounded, NodeId};
use crate::wire::{
    ControlMessage, Costs, DisconnectReason, HyParViewMessage, NeighborEnd, Optimize, Replace,
    Round, Switch, Verdict,
};

/// An exchange that this node takes part in.
#[derive(Clone, Debug, Hash)]
pub(super) struct Exchange {
    round: Round,
    role: Role,
}

/// This node's role in an exchange. The old neighbor has no variant, because it completes its part
/// in a single step and keeps no state.
#[derive(Clone, Debug, Hash)]
enum Role {
    Initiator { old: NodeId, candidate: NodeId, phase: Phase },
    Candidate { initiator: NodeId, fourth: NodeId },
    Fourth { candidate: NodeId, old: KnownNode, costs: ReportedCosts, switch_sent: bool },
}

/// The progress of the initiator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// `Optimize` has been sent to the candidate.
    Requested,
    /// The old neighbor has replaced this node. It stays in this node's active view until the
    /// candidate accepts.
    Released,
    /// The old neighbor's session closed before the candidate accepted. Its slot is being held.
    Vacant,
}

/// The candidate's reply to an `Optimize` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OptimizeReply {
    Rejected,
    /// The candidate had a free slot, so no fourth node was involved.
    AcceptedIntoFreeSlot,
    /// The initiator takes the slot of the fourth node.
    AcceptedBySwap,
}

impl XBot {
    /// Whether a neighbor is part of the current exchange, and therefore must not be evicted.
    pub(crate) fn is_committed(&self, node: NodeId) -> bool {
        self.current.as_ref().is_some_and(|exchange| match exchange.role {
            Role::Initiator { old, .. } => old == node,
            Role::Candidate { fourth, .. } => fourth == node,
            Role::Fourth { candidate, .. } => candidate == node,
        })
    }

    /// How many slots of the active view are held for the candidate of an exchange: 0 or 1.
    pub(crate) fn slots_for_candidate(&self) -> usize {
        let role = self.current.as_ref().map(|exchange| &exchange.role);
        usize::from(matches!(role, Some(Role::Initiator { phase: Phase::Vacant, .. })))
    }

    /// Whether a neighbor has dropped this node as part of an exchange.
    pub(crate) fn has_released(&self, node: NodeId) -> bool {
        let role = self.current.as_ref().map(|exchange| &exchange.role);
        matches!(role, Some(Role::Initiator { old, phase: Phase::Released, .. }) if *old == node)
    }

    fn begin_exchange(&mut self, cx: &mut Context<'_>, round: Round, role: Role) {
        let timeout = self.config.xbot.as_ref().map_or(self.config.answer_timeout, |xbot| {
            // Nodes further down the chain of requests time out earlier.
            match role {
                Role::Initiator { .. } => xbot.round_timeout,
                Role::Candidate { .. } => xbot.round_timeout / 4 * 3,
                Role::Fourth { .. } => xbot.round_timeout / 2,
            }
        });
        cx.set_timer(Timer::EndRound, timeout);
        self.current = Some(Exchange { round, role });
    }

    pub(super) fn take_exchange(&mut self, cx: &mut Context<'_>) -> Option<Exchange> {
        cx.timers.cancel(Timer::EndRound);
        self.current.take()
    }

    /// Whether this node can take part in an exchange now.
    fn can_start_exchange(&self, cx: &Context<'_>) -> bool {
        self.config.xbot.is_some() && self.current.is_none() && !cx.me.stopping
    }

    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        tombstones: &Tombstones,
        from: NodeId,
        message: HyParViewMessage,
    ) -> Option<Step> {
        match message {
            HyParViewMessage::Optimize(optimize) => {
                self.on_optimize(cx, peers, tombstones, from, *optimize)
            }
            HyParViewMessage::Replace(replace) => {
                self.on_replace(cx, peers, tombstones, from, *replace)
            }
            HyParViewMessage::Switch(switch) => self.on_switch(cx, peers, from, *switch),
            HyParViewMessage::Switched(verdict) => self.on_switched(cx, peers, from, *verdict),
            HyParViewMessage::NotReplaced { round } => self.on_not_replaced(cx, peers, from, round),
            HyParViewMessage::Optimized(verdict) => self.on_optimized(cx, peers, from, *verdict),
            // Not part of an exchange.
            _ => None,
        }
    }

    /// As the initiator, sends `Optimize` to a connected candidate if its link is cheap enough.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, peers: &mut Peers, candidate: NodeId) {
        let Some(peer) = peers.get(candidate).filter(|peer| peer.is_idle()) else { return };

        // An exchange is needed only if there is no free slot. It replaces the costliest neighbor.
        if self.can_start_exchange(cx)
            && !has_free_slot(peers, &peer.spec)
            && let Some(oracle) = &self.oracle
            && let Some(worst) = oracle.most_expensive(cx.now, peers, None)
            && let Some(cost) = oracle.cost(cx.now, candidate)
            && oracle.would_gain(worst.cost, cost)
        {
            self.number = self.number.wrapping_add(1);
            let round = Round { initiator: cx.me.instance, number: self.number };
            let old = worst.peer.introduction();
            let role = Role::Initiator { old: old.spec.id(), candidate, phase: Phase::Requested };
            let costs = Some(Costs { old: worst.cost, new: cost });
            let optimize = Optimize { round, seen: peer.seen, old, costs };

            send(cx, candidate, HyParViewMessage::Optimize(optimize.into()));
            self.begin_exchange(cx, round, role);
            await_verdict(cx, peers, candidate, Purpose::Candidate);
        } else {
            peers.drain(cx, candidate);
        }
    }

    /// As the candidate, handles the initiator's `Optimize` request.
    fn on_optimize(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        tombstones: &Tombstones,
        initiator: NodeId,
        optimize: Optimize,
    ) -> Option<Step> {
        let Optimize { round, seen, old, costs } = optimize;
        let old = KnownNode::from(old);
        let reject = |cx: &mut Context<'_>| {
            answer_initiator(cx, peers, initiator, round, OptimizeReply::Rejected);
            None
        };

        // The old neighbor must be a third node, and not a removed one.
        if [cx.me.instance.node, initiator].contains(&old.node)
            || tombstones.report_if_removed(cx, initiator, &old)
        {
            return reject(cx);
        }
        let Some(costs) = costs else { return reject(cx) };
        let Some(peer) = peers.get(initiator) else { return reject(cx) };

        // The request is stale if it crossed a `Disconnect`, or names another incarnation.
        let is_stale = peer.sent != seen || peer.instance() != round.initiator;
        if is_stale || !peer.is_idle() || !self.can_start_exchange(cx) {
            return reject(cx);
        }

        if has_free_slot(peers, &peer.spec) {
            answer_initiator(cx, peers, initiator, round, OptimizeReply::AcceptedIntoFreeSlot);
            return Some(Step::Add(initiator));
        }

        // There is no free slot, so ask the most expensive neighbor to act as the fourth node.
        let Some(worst) = self.oracle.as_ref()?.most_expensive(cx.now, peers, Some(old.node))
        else {
            return reject(cx);
        };
        let fourth = worst.peer.node;
        let replace = Replace { round, old: old.introduction(), costs: Some((costs, worst.cost)) };
        send(cx, fourth, HyParViewMessage::Replace(replace.into()));
        self.begin_exchange(cx, round, Role::Candidate { initiator, fourth });

        // Keep the session with the initiator open until the exchange ends.
        cx.timers.cancel(Timer::Peer(initiator));
        None
    }

    /// As the fourth node, handles the candidate's request to link to the old neighbor instead.
    fn on_replace(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        tombstones: &Tombstones,
        candidate: NodeId,
        replace: Replace,
    ) -> Option<Step> {
        let Replace { round, old, costs } = replace;
        let old = KnownNode::from(old);
        let reject = |cx: &mut Context<'_>| {
            send(cx, candidate, HyParViewMessage::NotReplaced { round });
            None
        };

        // The four roles must be four different nodes, and the old neighbor not a removed one.
        let link_ends = [cx.me.instance.node, candidate];
        let is_invalid_request = link_ends.contains(&old.node)
            || link_ends.contains(&round.initiator.node)
            || round.initiator.node == old.node
            || tombstones.report_if_removed(cx, candidate, &old);
        let can_swap = peers.is_available(old.node) && can_give_up(peers, candidate);
        if is_invalid_request || !can_swap || !self.can_start_exchange(cx) {
            return reject(cx);
        }
        let Some((of_initiator, of_candidate)) = costs else { return reject(cx) };
        let costs = ReportedCosts { of_initiator, of_candidate };

        // A cached cost allows a rejection without dialing the old neighbor.
        let oracle = self.oracle.as_ref()?;
        let is_cost_known = oracle.cost(cx.now, old.node).is_some();
        if is_cost_known && !oracle.is_saving_sufficient(cx.now, candidate, old.node, costs) {
            return reject(cx);
        }

        let role = Role::Fourth { candidate, old: old.clone(), costs, switch_sent: false };
        self.begin_exchange(cx, round, role);
        self.evaluate(cx, old, Purpose::Exchange)
    }

    /// As the fourth node, dials the old neighbor or aborts, based on the application's cost.
    pub(super) fn connect_old(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        node: NodeId,
    ) -> Option<Step> {
        let Role::Fourth { candidate, old, costs, .. } = &self.current.as_ref()?.role else {
            return None;
        };
        if old.node != node {
            return None;
        }

        match self.oracle.as_ref()?.is_saving_sufficient(cx.now, *candidate, node, *costs) {
            true => Some(Step::Connect(old.clone(), Purpose::Exchange)),
            false => self.abort(cx, peers),
        }
    }

    /// As the fourth node, sends `Switch` to the connected old neighbor if the saving suffices.
    pub(super) fn switch(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        node: NodeId,
    ) -> Option<Step> {
        if let Some(Exchange { round, role }) = &mut self.current
            && let Role::Fourth { candidate, old, costs, switch_sent } = role
            && old.node == node
            && !*switch_sent
        {
            let (Some(candidate), Some(old)) = (peers.get(*candidate), peers.get(node)) else {
                return self.abort(cx, peers);
            };
            let oracle = self.oracle.as_ref()?;
            if !old.is_idle() || !oracle.is_saving_sufficient(cx.now, candidate.node, node, *costs)
            {
                return self.abort(cx, peers);
            }

            let switch =
                Switch { round: *round, seen: old.seen, candidate: candidate.introduction() };
            send(cx, node, HyParViewMessage::Switch(switch.into()));
            *switch_sent = true;
            await_verdict(cx, peers, node, Purpose::Exchange);
        } else if peers.is_idle(node) {
            // No exchange is waiting for this node anymore, so close the unused session.
            peers.drain(cx, node);
        }
        None
    }

    /// As the old neighbor, handles the fourth node's request to replace the initiator with it.
    fn on_switch(
        &self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        fourth: NodeId,
        switch: Switch,
    ) -> Option<Step> {
        let round = switch.round;
        let initiator = round.initiator.node;
        let requester = peers.get(fourth);

        // Accept only if the request crossed no `Disconnect`, and the initiator is still a neighbor
        // outside the reserved slots.
        let accepted = self.can_start_exchange(cx)
            && requester.is_some_and(|peer| peer.is_idle() && peer.sent == switch.seen)
            && peers.get(initiator).is_some_and(|peer| peer.instance() == round.initiator)
            && can_give_up(peers, initiator);
        let seen = requester.map_or(0, |peer| peer.seen);
        let verdict = Verdict { round, seen, accepted, had_room: false };

        if accepted {
            send_exchanged(cx, peers, initiator, round);
        }
        send(cx, fourth, HyParViewMessage::Switched(verdict.into()));
        accepted.then_some(Step::SwapDropped { old: initiator, new: fourth })
    }

    /// As the fourth node, handles the old neighbor's reply to `Switch`.
    fn on_switched(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        from: NodeId,
        verdict: Verdict,
    ) -> Option<Step> {
        let Role::Fourth { candidate, ref old, switch_sent, .. } = *self.role_in(verdict.round)?
        else {
            return None;
        };
        if !switch_sent || old.node != from || !is_awaited(peers, from, verdict, Purpose::Exchange)
        {
            return None;
        }

        if !verdict.accepted {
            peers.drain(cx, from);
            return self.abort(cx, peers);
        }

        self.take_exchange(cx);
        send_exchanged(cx, peers, candidate, verdict.round);
        Some(Step::SwapDropped { old: candidate, new: from })
    }

    /// As the candidate, handles the fourth node's rejection of `Replace`.
    fn on_not_replaced(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        from: NodeId,
        round: Round,
    ) -> Option<Step> {
        match *self.role_in(round)? {
            Role::Candidate { fourth, .. } if fourth == from => self.abort(cx, peers),
            _ => None,
        }
    }

    /// Whether a neighbor's `Disconnect` advances the current exchange. If not, it is an ordinary one.
    pub(crate) fn expects_disconnect(&self, peers: &Peers, from: NodeId, round: Round) -> bool {
        match self.role_in(round) {
            Some(&Role::Initiator { old, .. }) => old == from,
            Some(&Role::Candidate { initiator, fourth }) => {
                fourth == from && peers.is_idle(initiator)
            }
            Some(Role::Fourth { .. }) | None => false,
        }
    }

    /// Handles a `Disconnect` for which [`XBot::expects_disconnect`] holds.
    pub(crate) fn on_expected_disconnect(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
    ) -> Option<Step> {
        let exchange = self.current.as_mut()?;
        let round = exchange.round;

        match exchange.role {
            Role::Initiator { ref mut phase, .. } => {
                *phase = Phase::Released;
                None
            }
            Role::Candidate { initiator, fourth } => {
                self.take_exchange(cx);
                answer_initiator(cx, peers, initiator, round, OptimizeReply::AcceptedBySwap);
                Some(Step::SwapDeparted { old: fourth, new: initiator })
            }
            Role::Fourth { .. } => None,
        }
    }

    /// As the initiator, handles the candidate's reply to `Optimize`.
    fn on_optimized(
        &mut self,
        cx: &mut Context<'_>,
        peers: &mut Peers,
        from: NodeId,
        verdict: Verdict,
    ) -> Option<Step> {
        let Role::Initiator { old, candidate, .. } = *self.role_in(verdict.round)? else {
            return None;
        };
        if candidate != from || !is_awaited(peers, from, verdict, Purpose::Candidate) {
            return None;
        }

        if !verdict.accepted {
            peers.drain(cx, from);
            return self.abort(cx, peers);
        }

        self.take_exchange(cx);
        if !peers.is_active(old) {
            // The old neighbor is already gone, so the candidate takes its free slot.
            Some(Step::Add(candidate))
        } else if verdict.had_room {
            // Without a fourth node, the old neighbor knows nothing of the exchange yet.
            Some(Step::EvictAndSwap { old, new: candidate })
        } else {
            Some(Step::SwapDeparted { old, new: candidate })
        }
    }

    /// This node's role, if `round` is the current exchange.
    fn role_in(&self, round: Round) -> Option<&Role> {
        let exchange = self.current.as_ref()?;
        (exchange.round == round).then_some(&exchange.role)
    }

    /// Aborts the current exchange: rejects the request that this node received, and withdraws the
    /// one that it sent. The normal repair fills any slot that becomes free.
    pub(crate) fn abort(&mut self, cx: &mut Context<'_>, peers: &Peers) -> Option<Step> {
        let Exchange { round, role } = self.take_exchange(cx)?;
        match role {
            Role::Initiator { old, candidate, phase } => Some(match phase {
                Phase::Requested => Step::Withdraw(candidate),
                Phase::Released => Step::Repair { candidate, departed: Some(old) },
                Phase::Vacant => Step::Repair { candidate, departed: None },
            }),
            Role::Candidate { initiator, .. } => {
                answer_initiator(cx, peers, initiator, round, OptimizeReply::Rejected);
                if peers.is_idle(initiator) {
                    cx.set_timer(Timer::Peer(initiator), self.config.answer_timeout);
                }
                None
            }
            Role::Fourth { candidate, old, .. } => {
                send(cx, candidate, HyParViewMessage::NotReplaced { round });
                Some(Step::Withdraw(old.node))
            }
        }
    }

    /// Handles a node that failed or withdrew. Aborts the current exchange if the node is part of
    /// it, unless it is the old neighbor and has already switched.
    pub(crate) fn on_peer_lost(
        &mut self,
        cx: &mut Context<'_>,
        peers: &Peers,
        node: NodeId,
    ) -> Option<Step> {
        let must_abort = match &mut self.current.as_mut()?.role {
            // The old neighbor has already switched. Hold its slot for the candidate.
            Role::Initiator { old, phase: phase @ Phase::Released, .. } if *old == node => {
                *phase = Phase::Vacant;
                false
            }
            Role::Initiator { old, candidate, phase } => {
                *candidate == node || (*old == node && *phase == Phase::Requested)
            }
            Role::Candidate { initiator, fourth } => *initiator == node || *fourth == node,
            Role::Fourth { candidate, old, .. } => *candidate == node || old.node == node,
        };

        if must_abort { self.abort(cx, peers) } else { None }
    }
}

/// Whether a node is a neighbor outside the reserved slots.
fn can_give_up(peers: &Peers, node: NodeId) -> bool {
    peers.get(node).is_some_and(|peer| peer.state == State::Active && !peers.is_reserved(peer))
}

/// Marks a request as pending. The exchange's timeout replaces the per-peer timeout.
fn await_verdict(cx: &mut Context<'_>, peers: &mut Peers, node: NodeId, purpose: Purpose) {
    if let Some(peer) = peers.get_mut(node) {
        peer.state = State::Requested(purpose);
        cx.timers.cancel(Timer::Peer(node));
    }
}

/// Whether a verdict replies to a pending request, and has crossed no `Disconnect` from this node.
fn is_awaited(peers: &Peers, from: NodeId, verdict: Verdict, purpose: Purpose) -> bool {
    let valid = |peer: &Peer| peer.sent == verdict.seen && peer.state == State::Requested(purpose);
    peers.get(from).is_some_and(valid)
}

fn answer_initiator(
    cx: &mut Context<'_>,
    peers: &Peers,
    initiator: NodeId,
    round: Round,
    reply: OptimizeReply,
) {
    let accepted = reply != OptimizeReply::Rejected;
    let had_room = reply == OptimizeReply::AcceptedIntoFreeSlot;
    let seen = peers.get(initiator).map_or(0, |peer| peer.seen);
    let verdict = Verdict { round, seen, accepted, had_room };
    send(cx, initiator, HyParViewMessage::Optimized(verdict.into()));
}

/// Sends `Disconnect` to the neighbor that is being replaced in this exchange.
fn send_exchanged(cx: &mut Context<'_>, peers: &mut Peers, node: NodeId, round: Round) {
    if let Some(peer) = peers.get_mut(node) {
        peer.sent = peer.sent.wrapping_add(1);
        let end =
            NeighborEnd { why: DisconnectReason::Exchanged(round), hints: Bounded::default() };
        send(cx, node, HyParViewMessage::Disconnect(end.into()));
    }
}

fn send(cx: &mut Context<'_>, to: NodeId, message: HyParViewMessage) {
    cx.send(to, ControlMessage::HyParView(message));
}
