//! The state machine of one X-BOT exchange, for each of the four roles.

use alloc::vec::Vec;
use core::hash::Hash;

use crate::config::Criterion;
use crate::interface::{Change, Context, Timer};
use crate::membership::hyparview::HyParView;
use crate::membership::hyparview::passive::KnownNode;
use crate::membership::hyparview::peers::{Peer, Purpose, State};
use crate::types::{Bounded, CloseReason, NodeId};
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
    Fourth { candidate: NodeId, old: KnownNode, costs: (Costs, u32), switch_sent: bool },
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

impl HyParView {
    /// Whether a neighbor is part of the current exchange, and therefore must not be evicted.
    pub(in crate::membership::hyparview) fn is_committed(&self, node: NodeId) -> bool {
        self.exchanges.current.as_ref().is_some_and(|exchange| match exchange.role {
            Role::Initiator { old, .. } => old == node,
            Role::Candidate { fourth, .. } => fourth == node,
            Role::Fourth { candidate, .. } => candidate == node,
        })
    }

    /// How many slots of the active view are held for the candidate of an exchange: 0 or 1.
    pub(in crate::membership::hyparview) fn slots_for_candidate(&self) -> usize {
        let role = self.exchanges.current.as_ref().map(|exchange| &exchange.role);
        usize::from(matches!(role, Some(Role::Initiator { phase: Phase::Vacant, .. })))
    }

    /// Whether a neighbor has dropped this node as part of an exchange.
    pub(in crate::membership::hyparview) fn has_released(&self, node: NodeId) -> bool {
        let role = self.exchanges.current.as_ref().map(|exchange| &exchange.role);
        matches!(role, Some(Role::Initiator { old, phase: Phase::Released, .. }) if *old == node)
    }

    /// Discards all pending exchange state, because this node is changing incarnation or stopping.
    pub(in crate::membership::hyparview) fn reset_exchanges(&mut self, cx: &mut Context<'_>) {
        self.take_exchange(cx);
        self.exchanges.measuring.clear();
        self.exchanges.cost_queries.clear();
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
        self.exchanges.current = Some(Exchange { round, role });
    }

    fn take_exchange(&mut self, cx: &mut Context<'_>) -> Option<Exchange> {
        cx.timers.cancel(Timer::EndRound);
        self.exchanges.current.take()
    }

    /// Whether this node can take part in an exchange now.
    fn can_start_exchange(&self, cx: &Context<'_>) -> bool {
        self.config.xbot.is_some() && self.exchanges.current.is_none() && !cx.me.stopping
    }

    /// Whether a peer is connected, is not a neighbor, and has no pending request.
    fn is_idle(&self, node: NodeId) -> bool {
        matches!(self.peers.state(node), Some(State::Idle | State::Draining))
    }

    pub(in crate::membership::hyparview) fn on_exchange(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        message: HyParViewMessage,
    ) {
        match message {
            HyParViewMessage::Optimize(optimize) => self.on_optimize(cx, from, *optimize),
            HyParViewMessage::Optimized(verdict) => self.on_optimized(cx, from, *verdict),
            HyParViewMessage::Replace(replace) => self.on_replace(cx, from, *replace),
            HyParViewMessage::NotReplaced { round } => self.on_not_replaced(cx, from, round),
            HyParViewMessage::Switch(switch) => self.on_switch(cx, from, *switch),
            HyParViewMessage::Switched(verdict) => self.on_switched(cx, from, *verdict),
            // Not part of an exchange.
            _ => {}
        }
    }

    /// As the initiator, sends `Optimize` to a connected candidate if its link is cheap enough.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, candidate: NodeId) {
        if !self.is_idle(candidate) {
            return;
        }
        // An exchange is needed only if there is no free slot. It replaces the costliest neighbor.
        let lacks_slot =
            self.peers.get(candidate).is_some_and(|peer| !self.has_free_slot(&peer.spec));
        let old =
            self.most_expensive(cx, &[]).filter(|_| lacks_slot && self.can_start_exchange(cx));
        let introduction = old.and_then(|old| self.peers.get(old)).map(Peer::introduction);
        let costs = old.and_then(|old| self.cost(cx, old)).zip(self.cost(cx, candidate));
        let gain = costs.filter(|(old, new)| self.would_gain(*old, *new));
        let (Some((old_cost, new_cost)), Some(old), Some(peer)) =
            (gain, introduction, self.peers.get_mut(candidate))
        else {
            return self.drain(cx, candidate);
        };
        peer.state = State::Requested(Purpose::Candidate);
        let seen = peer.seen;
        self.exchanges.number = self.exchanges.number.wrapping_add(1);
        let round = Round { initiator: cx.me.instance, number: self.exchanges.number };
        let role = Role::Initiator { old: old.spec.id(), candidate, phase: Phase::Requested };
        let costs = Some(Costs { old: old_cost, new: new_cost });
        let optimize = Optimize { round, seen, old, costs };
        send(cx, candidate, HyParViewMessage::Optimize(optimize.into()));
        self.begin_exchange(cx, round, role);
        // The exchange's timeout replaces the per-peer timeout.
        cx.timers.cancel(Timer::Peer(candidate));
    }

    /// As the candidate, handles the initiator's `Optimize` request.
    fn on_optimize(&mut self, cx: &mut Context<'_>, initiator: NodeId, optimize: Optimize) {
        let Optimize { round, seen, old, costs } = optimize;
        let old = KnownNode::from(old);
        // The request is stale if it crossed a `Disconnect`, or names another incarnation.
        let is_current = self
            .peers
            .get(initiator)
            .is_some_and(|peer| peer.sent == seen && peer.instance() == round.initiator);
        // The old neighbor must be a third node, and not a removed one.
        let is_invalid_request =
            [self.me, initiator].contains(&old.node) || self.report_if_removed(cx, initiator, &old);
        let costs =
            costs.filter(|_| is_current && !is_invalid_request && self.can_start_exchange(cx));
        let costs = costs.filter(|_| self.is_idle(initiator));
        let Some(costs) = costs else {
            return self.answer_initiator(cx, initiator, round, OptimizeReply::Rejected);
        };
        if self.peers.get(initiator).is_some_and(|peer| self.has_free_slot(&peer.spec)) {
            self.answer_initiator(cx, initiator, round, OptimizeReply::AcceptedIntoFreeSlot);
            return self.activate(cx, initiator);
        }
        // There is no free slot, so ask the most expensive neighbor to act as the fourth node.
        let fourth = self.most_expensive(cx, &[old.node]);
        let Some((fourth, cost)) = fourth.and_then(|node| Some((node, self.cost(cx, node)?)))
        else {
            return self.answer_initiator(cx, initiator, round, OptimizeReply::Rejected);
        };
        let replace = Replace { round, old: old.introduction(), costs: Some((costs, cost)) };
        send(cx, fourth, HyParViewMessage::Replace(replace.into()));
        self.begin_exchange(cx, round, Role::Candidate { initiator, fourth });
        // Keep the session with the initiator open until the exchange ends.
        cx.timers.cancel(Timer::Peer(initiator));
    }

    fn answer_initiator(
        &mut self,
        cx: &mut Context<'_>,
        initiator: NodeId,
        round: Round,
        reply: OptimizeReply,
    ) {
        let accepted = reply != OptimizeReply::Rejected;
        let had_room = reply == OptimizeReply::AcceptedIntoFreeSlot;
        let seen = self.peers.get(initiator).map_or(0, |peer| peer.seen);
        let verdict = Verdict { round, seen, accepted, had_room };
        send(cx, initiator, HyParViewMessage::Optimized(verdict.into()));
    }

    /// As the candidate, rejects the initiator after `Replace` has been sent to the fourth node.
    fn refuse_initiator(&mut self, cx: &mut Context<'_>, initiator: NodeId, round: Round) {
        self.answer_initiator(cx, initiator, round, OptimizeReply::Rejected);
        if self.is_idle(initiator) {
            cx.set_timer(Timer::Peer(initiator), self.config.answer_timeout);
        }
    }

    /// As the fourth node, handles the candidate's request to link to the old neighbor instead.
    fn on_replace(&mut self, cx: &mut Context<'_>, candidate: NodeId, replace: Replace) {
        let Replace { round, old, costs } = replace;
        let old = KnownNode::from(old);
        // The four roles must be four different nodes, and the old neighbor not a removed one.
        let link_ends = [self.me, candidate];
        let is_invalid_request = link_ends.contains(&old.node)
            || link_ends.contains(&round.initiator.node)
            || round.initiator.node == old.node
            || self.report_if_removed(cx, candidate, &old);
        let is_old_available =
            matches!(self.peers.state(old.node), None | Some(State::Idle | State::Draining));
        let costs = costs
            .filter(|_| is_old_available && !is_invalid_request && self.can_start_exchange(cx));
        let costs = costs.filter(|_| {
            let active = |peer: &Peer| peer.state == State::Active && !self.is_reserved(peer);
            self.peers.get(candidate).is_some_and(active)
        });
        let Some(costs) = costs else {
            return send(cx, candidate, HyParViewMessage::NotReplaced { round });
        };
        // A cached cost allows a rejection without dialing the old neighbor.
        let is_cost_known = self.cost(cx, old.node).is_some();
        if is_cost_known && !self.is_saving_sufficient(cx, candidate, old.node, costs) {
            return send(cx, candidate, HyParViewMessage::NotReplaced { round });
        }
        let target = old.clone();
        self.begin_exchange(cx, round, Role::Fourth { candidate, old, costs, switch_sent: false });
        self.evaluate(cx, target, Purpose::Exchange);
    }

    /// As the fourth node, decides whether the exchange saves enough: on its own link or on both
    /// links together, depending on the [`Criterion`].
    fn is_saving_sufficient(
        &self,
        cx: &Context<'_>,
        candidate: NodeId,
        old: NodeId,
        (costs, reported_cost): (Costs, u32),
    ) -> bool {
        let current = self.cost(cx, candidate);
        let new = self.cost(cx, old);
        let Some(new) = new else {
            return false;
        };
        match self.config.xbot.as_ref().map(|xbot| xbot.criterion) {
            Some(Criterion::Each) => {
                current.is_some_and(|current| self.is_worth_exchange(current.into(), new.into()))
            }
            Some(Criterion::Sum) => {
                let before = u64::from(costs.old) + u64::from(current.unwrap_or(reported_cost));
                self.is_worth_exchange(before, u64::from(costs.new) + u64::from(new))
            }
            None => false,
        }
    }

    /// As the fourth node, dials the old neighbor or aborts, based on the application's cost.
    pub(super) fn connect_old(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(Exchange { role: Role::Fourth { candidate, old, costs, .. }, .. }) =
            &self.exchanges.current
        else {
            return;
        };
        let candidate = *candidate;
        let old = old.clone();
        let costs = *costs;
        if old.node == node {
            match self.is_saving_sufficient(cx, candidate, node, costs) {
                true => self.connect_for(cx, old, Purpose::Exchange),
                false => self.abort_exchange(cx),
            }
        }
    }

    /// As the fourth node, sends `Switch` to the connected old neighbor if the saving suffices.
    pub(super) fn switch(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let is_idle = self.is_idle(node);
        let (candidate, round, costs) = match &self.exchanges.current {
            Some(Exchange {
                round,
                role: Role::Fourth { candidate, old, costs, switch_sent: false },
            }) if old.node == node => (*candidate, *round, *costs),
            // No exchange is waiting for this node anymore, so close an unused session.
            _ if is_idle => return self.drain(cx, node),
            _ => return,
        };
        let introduction = self.peers.get(candidate).map(Peer::introduction);
        let agreed = is_idle && self.is_saving_sufficient(cx, candidate, node, costs);
        let (Some(introduction), Some(peer)) =
            (introduction.filter(|_| agreed), self.peers.get_mut(node))
        else {
            return self.abort_exchange(cx);
        };
        peer.state = State::Requested(Purpose::Exchange);
        let switch = Switch { round, seen: peer.seen, candidate: introduction };
        send(cx, node, HyParViewMessage::Switch(switch.into()));
        // The exchange's timeout replaces the per-peer timeout.
        cx.timers.cancel(Timer::Peer(node));
        if let Some(Exchange { role: Role::Fourth { switch_sent, .. }, .. }) =
            &mut self.exchanges.current
        {
            *switch_sent = true;
        }
    }

    /// As the old neighbor, handles the fourth node's request to replace the initiator with it.
    fn on_switch(&mut self, cx: &mut Context<'_>, fourth: NodeId, switch: Switch) {
        let Switch { round, seen, .. } = switch;
        let initiator = round.initiator.node;
        let initiator_peer = self.peers.get(initiator);
        let requester = self.peers.get(fourth);
        // Accept only if the request crossed no `Disconnect`, and the initiator is still a neighbor
        // outside the reserved slots.
        let accepted = self.can_start_exchange(cx)
            && self.is_idle(fourth)
            && requester.is_some_and(|peer| peer.sent == seen)
            && initiator_peer.is_some_and(|peer| {
                let active = peer.state == State::Active && !self.is_reserved(peer);
                active && peer.instance() == round.initiator
            });
        let seen = requester.map_or(0, |peer| peer.seen);
        let verdict = Verdict { round, seen, accepted, had_room: false };
        if accepted {
            self.send_exchanged(cx, initiator, round);
        }
        send(cx, fourth, HyParViewMessage::Switched(verdict.into()));
        if accepted {
            self.swap(cx, initiator, fourth, self.config.draining);
        }
    }

    /// As the fourth node, handles the old neighbor's reply to `Switch`.
    fn on_switched(&mut self, cx: &mut Context<'_>, node: NodeId, verdict: Verdict) {
        let candidate = match &self.exchanges.current {
            Some(Exchange {
                round,
                role: Role::Fourth { candidate, old, switch_sent: true, .. },
            }) if *round == verdict.round && old.node == node => *candidate,
            _ => return,
        };
        if self.on_verdict(cx, node, verdict, Purpose::Exchange) {
            self.send_exchanged(cx, candidate, verdict.round);
            self.swap(cx, candidate, node, self.config.draining);
        }
    }

    /// Applies the reply to a request sent for `purpose`, and returns whether it is an acceptance.
    /// An acceptance completes this node's part, and a rejection aborts the exchange. A reply that
    /// crossed a `Disconnect` from this node is ignored.
    fn on_verdict(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        verdict: Verdict,
        purpose: Purpose,
    ) -> bool {
        let valid =
            |peer: &Peer| peer.sent == verdict.seen && peer.state == State::Requested(purpose);
        if !self.peers.get(node).is_some_and(valid) {
            return false;
        }
        if verdict.accepted {
            self.take_exchange(cx);
        } else {
            self.drain(cx, node);
            self.abort_exchange(cx);
        }
        verdict.accepted
    }

    /// As the candidate, handles the fourth node's rejection of `Replace`.
    fn on_not_replaced(&mut self, cx: &mut Context<'_>, node: NodeId, received_round: Round) {
        if let Some(Exchange { round, role: Role::Candidate { fourth, .. } }) =
            self.exchanges.current
            && round == received_round
            && fourth == node
        {
            self.abort_exchange(cx);
        }
    }

    /// Handles a `Disconnect` that a neighbor sent as a step of an exchange. Returns whether it
    /// advanced the current exchange; if not, the caller treats it as an ordinary disconnect.
    pub(in crate::membership::hyparview) fn on_exchanged(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        received_round: Round,
    ) -> bool {
        let Some(exchange) =
            self.exchanges.current.as_mut().filter(|known| known.round == received_round)
        else {
            return false;
        };
        match &mut exchange.role {
            Role::Initiator { old, phase, .. } if *old == from => {
                *phase = Phase::Released;
                true
            }
            Role::Candidate { initiator, fourth } if *fourth == from => {
                let initiator = *initiator;
                if !self.is_idle(initiator) {
                    return false;
                }
                self.take_exchange(cx);
                self.answer_initiator(cx, initiator, received_round, OptimizeReply::AcceptedBySwap);
                self.swap(cx, from, initiator, self.config.draining.saturating_mul(2));
                true
            }
            _ => false,
        }
    }

    /// As the initiator, handles the candidate's reply to `Optimize`.
    fn on_optimized(&mut self, cx: &mut Context<'_>, node: NodeId, verdict: Verdict) {
        let old = match self.exchanges.current {
            Some(Exchange { round, role: Role::Initiator { old, candidate, .. } })
                if round == verdict.round && candidate == node =>
            {
                old
            }
            _ => return,
        };
        if !self.on_verdict(cx, node, verdict, Purpose::Candidate) {
            return;
        }
        // The old neighbor is already gone, so the candidate takes its free slot.
        if !self.peers.is_active(old) {
            return self.activate(cx, node);
        }
        // Without a fourth node, the old neighbor knows nothing of the exchange yet.
        if verdict.had_room {
            self.send_disconnect(cx, old, DisconnectReason::Evicted, Vec::new());
        }
        // A `Disconnect` has been sent by one side or the other, but may still be in flight.
        self.swap(cx, old, node, self.config.draining.saturating_mul(2));
    }

    /// Handles [`Timer::EndRound`]: the exchange has timed out.
    pub(in crate::membership::hyparview) fn on_exchange_timeout(&mut self, cx: &mut Context<'_>) {
        self.abort_exchange(cx);
    }

    /// Aborts the current exchange: rejects the request that this node received, and withdraws the
    /// one that it sent. The normal repair fills any slot that becomes free.
    fn abort_exchange(&mut self, cx: &mut Context<'_>) {
        let Some(Exchange { round, role }) = self.take_exchange(cx) else {
            return;
        };
        match role {
            Role::Initiator { old, candidate, phase } => {
                self.withdraw_from(cx, candidate);
                // The old neighbor has already dropped this node, so end the link here too.
                if phase == Phase::Released && self.peers.is_active(old) {
                    self.deactivate(cx, old);
                    cx.set_timer(Timer::Peer(old), self.config.draining.saturating_mul(2));
                }
                if phase != Phase::Requested {
                    self.restart_search(cx);
                }
            }
            Role::Candidate { initiator, .. } => self.refuse_initiator(cx, initiator, round),
            Role::Fourth { candidate, old, .. } => {
                send(cx, candidate, HyParViewMessage::NotReplaced { round });
                self.withdraw_from(cx, old.node);
            }
        }
    }

    /// Cancels the dial or request to `node` that belongs to an exchange.
    fn withdraw_from(&mut self, cx: &mut Context<'_>, node: NodeId) {
        match self.peers.state(node) {
            Some(State::Requested(Purpose::Candidate | Purpose::Exchange)) => {
                self.drop_neighbor(cx, node, DisconnectReason::Withdrawn, Vec::new());
            }
            Some(State::Dialing(Purpose::Candidate | Purpose::Exchange)) => {
                self.peers.remove(node);
                cx.timers.cancel(Timer::Peer(node));
                cx.change(Change::Release { node, reason: CloseReason::NotWanted });
            }
            Some(State::Idle) => self.drain(cx, node),
            _ => {}
        }
    }

    /// Handles a node that failed or withdrew. Aborts the current exchange if the node is part of
    /// it, unless it is the old neighbor and has already switched.
    pub(in crate::membership::hyparview) fn on_exchange_peer_lost(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) {
        let Some(exchange) = &mut self.exchanges.current else {
            return;
        };
        let must_abort = match &mut exchange.role {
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
        if must_abort {
            self.abort_exchange(cx);
        }
    }

    /// Sends `Disconnect` to the neighbor that is being replaced in this exchange.
    fn send_exchanged(&mut self, cx: &mut Context<'_>, node: NodeId, round: Round) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.sent = peer.sent.wrapping_add(1);
            let end =
                NeighborEnd { why: DisconnectReason::Exchanged(round), hints: Bounded::default() };
            send(cx, node, HyParViewMessage::Disconnect(end.into()));
        }
    }
}

fn send(cx: &mut Context<'_>, to: NodeId, message: HyParViewMessage) {
    cx.send(to, ControlMessage::HyParView(message));
}
