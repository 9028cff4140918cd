//! One exchange of four nodes, as each of them sees it.

use alloc::vec::Vec;
use core::hash::Hash;

use crate::config::Criterion;
use crate::interface::{Change, Context, Timer};
use crate::membership::hyparview::HyParView;
use crate::membership::hyparview::passive::Known;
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

/// The role of this node in an exchange. The old neighbor needs none, since it does its part in one
/// step.
#[derive(Clone, Debug, Hash)]
enum Role {
    Initiator { old: NodeId, candidate: NodeId, phase: Phase },
    Candidate { initiator: NodeId, fourth: NodeId },
    Fourth { candidate: NodeId, old: Known, costs: (Costs, u32), asked: bool },
}

/// The progress of the initiator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The candidate was asked.
    Asked,
    /// The old neighbor has replaced this node with another one. Here it stays a neighbor until the
    /// candidate accepts.
    Released,
    /// The session with the old neighbor ended before the candidate accepted. The place is kept.
    Vacant,
}

impl HyParView {
    /// Whether a neighbor takes part in the current exchange, and must not be dropped.
    pub(in crate::membership::hyparview) fn is_committed(&self, node: NodeId) -> bool {
        self.exchanges.current.as_ref().is_some_and(|exchange| match exchange.role {
            Role::Initiator { old, .. } => old == node,
            Role::Candidate { fourth, .. } => fourth == node,
            Role::Fourth { candidate, .. } => candidate == node,
        })
    }

    /// How many places in the active view are kept for the candidate of an exchange.
    pub(in crate::membership::hyparview) fn places_for_candidate(&self) -> usize {
        let role = self.exchanges.current.as_ref().map(|exchange| &exchange.role);
        usize::from(matches!(role, Some(Role::Initiator { phase: Phase::Vacant, .. })))
    }

    /// Whether a neighbor has dropped this node as part of an exchange.
    pub(in crate::membership::hyparview) fn has_released(&self, node: NodeId) -> bool {
        let role = self.exchanges.current.as_ref().map(|exchange| &exchange.role);
        matches!(role, Some(Role::Initiator { old, phase: Phase::Released, .. }) if *old == node)
    }

    /// Forgets the current exchange, because this node becomes another incarnation or stops.
    pub(in crate::membership::hyparview) fn forget_rounds(&mut self, cx: &mut Context<'_>) {
        self.conclude(cx);
        self.exchanges.awaited.clear();
        self.exchanges.questions.clear();
    }

    fn begin(&mut self, cx: &mut Context<'_>, round: Round, role: Role) {
        let timeout = self.config.xbot.as_ref().map_or(self.config.answer_timeout, |xbot| {
            // The later a node was asked, the earlier it gives up.
            match role {
                Role::Initiator { .. } => xbot.round_timeout,
                Role::Candidate { .. } => xbot.round_timeout / 4 * 3,
                Role::Fourth { .. } => xbot.round_timeout / 2,
            }
        });
        cx.set_timer(Timer::EndRound, timeout);
        self.exchanges.current = Some(Exchange { round, role });
    }

    fn conclude(&mut self, cx: &mut Context<'_>) -> Option<Exchange> {
        cx.timers.cancel(Timer::EndRound);
        self.exchanges.current.take()
    }

    /// Whether this node can take part in an exchange now.
    fn is_open(&self, cx: &Context<'_>) -> bool {
        self.config.xbot.is_some() && self.exchanges.current.is_none() && !cx.me.stopping
    }

    /// Whether a peer is connected, is no neighbor, and has no open request.
    fn is_idle(&self, node: NodeId) -> bool {
        matches!(self.peers.state(node), Some(State::Stranger | State::Draining))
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

    /// The initiator: the cost of the link to a connected candidate is known.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, candidate: NodeId) {
        if !self.is_idle(candidate) {
            return;
        }
        let full = self.peers.get(candidate).is_some_and(|peer| !self.has_room(&peer.spec));
        let old = self.most_expensive(cx, &[]).filter(|_| full && self.is_open(cx));
        let introduction = old.and_then(|old| self.peers.get(old)).map(Peer::introduction);
        let costs = old.and_then(|old| self.cost(cx, old)).zip(self.cost(cx, candidate));
        let gain = costs.filter(|(old, new)| self.would_gain(*old, *new));
        let (Some((old_cost, new_cost)), Some(old), Some(peer)) =
            (gain, introduction, self.peers.get_mut(candidate))
        else {
            return self.drain(cx, candidate);
        };
        peer.state = State::Asked(Purpose::Candidate);
        let seen = peer.seen;
        self.exchanges.number = self.exchanges.number.wrapping_add(1);
        let round = Round { initiator: cx.me.instance, number: self.exchanges.number };
        let role = Role::Initiator { old: old.spec.id(), candidate, phase: Phase::Asked };
        let costs = Some(Costs { old: old_cost, new: new_cost });
        let optimize = Optimize { round, seen, old, costs };
        send(cx, candidate, HyParViewMessage::Optimize(optimize.into()));
        self.begin(cx, round, role);
        // The deadline of the exchange also limits the wait for the answer.
        cx.timers.cancel(Timer::Peer(candidate));
    }

    /// The candidate: the initiator asks for an exchange.
    fn on_optimize(&mut self, cx: &mut Context<'_>, initiator: NodeId, optimize: Optimize) {
        let Optimize { round, seen, old, costs } = optimize;
        let old = Known::from(old);
        let fits = self
            .peers
            .get(initiator)
            .is_some_and(|peer| peer.sent == seen && peer.instance() == round.initiator);
        let named =
            [self.me, initiator].contains(&old.node) || self.report_if_removed(cx, initiator, &old);
        let costs = costs.filter(|_| fits && !named && self.is_open(cx));
        let costs = costs.filter(|_| self.is_idle(initiator));
        let Some(costs) = costs else {
            return self.answer_initiator(cx, initiator, round, (false, false));
        };
        if self.peers.get(initiator).is_some_and(|peer| self.has_room(&peer.spec)) {
            self.answer_initiator(cx, initiator, round, (true, true));
            return self.activate(cx, initiator);
        }
        let fourth = self.most_expensive(cx, &[old.node]);
        let Some((fourth, cost)) = fourth.and_then(|node| Some((node, self.cost(cx, node)?)))
        else {
            return self.answer_initiator(cx, initiator, round, (false, false));
        };
        let replace = Replace { round, old: old.introduction(), costs: Some((costs, cost)) };
        send(cx, fourth, HyParViewMessage::Replace(replace.into()));
        self.begin(cx, round, Role::Candidate { initiator, fourth });
        // The session lasts as long as the exchange.
        cx.timers.cancel(Timer::Peer(initiator));
    }

    fn answer_initiator(
        &mut self,
        cx: &mut Context<'_>,
        initiator: NodeId,
        round: Round,
        (accepted, had_room): (bool, bool),
    ) {
        let seen = self.peers.get(initiator).map_or(0, |peer| peer.seen);
        let verdict = Verdict { round, seen, accepted, had_room };
        send(cx, initiator, HyParViewMessage::Optimized(verdict.into()));
    }

    /// The candidate refuses, after it has asked the fourth.
    fn refuse_initiator(&mut self, cx: &mut Context<'_>, initiator: NodeId, round: Round) {
        self.answer_initiator(cx, initiator, round, (false, false));
        if self.is_idle(initiator) {
            cx.set_timer(Timer::Peer(initiator), self.config.answer_timeout);
        }
    }

    /// The fourth: the candidate asks it to take the old neighbor instead.
    fn on_replace(&mut self, cx: &mut Context<'_>, candidate: NodeId, replace: Replace) {
        let Replace { round, old, costs } = replace;
        let old = Known::from(old);
        let own = [self.me, candidate];
        let named = own.contains(&old.node)
            || own.contains(&round.initiator.node)
            || round.initiator.node == old.node
            || self.report_if_removed(cx, candidate, &old);
        let free =
            matches!(self.peers.state(old.node), None | Some(State::Stranger | State::Draining));
        let costs = costs.filter(|_| free && !named && self.is_open(cx));
        let costs = costs.filter(|_| {
            let active = |peer: &Peer| peer.state == State::Active && !self.is_reserved(peer);
            self.peers.get(candidate).is_some_and(active)
        });
        let Some(costs) = costs else {
            return send(cx, candidate, HyParViewMessage::NotReplaced { round });
        };
        let known = self.cost(cx, old.node).is_some();
        if known && !self.agrees(cx, candidate, old.node, costs) {
            return send(cx, candidate, HyParViewMessage::NotReplaced { round });
        }
        let sought = old.clone();
        self.begin(cx, round, Role::Fourth { candidate, old, costs, asked: false });
        self.evaluate(cx, sought, Purpose::Exchange);
    }

    /// Whether the exchange saves enough at the fourth: for its own link, or for both links
    /// together, as configured.
    fn agrees(
        &self,
        cx: &Context<'_>,
        candidate: NodeId,
        old: NodeId,
        (costs, told): (Costs, u32),
    ) -> bool {
        let own = self.cost(cx, candidate);
        let new = self.cost(cx, old);
        let Some(new) = new else {
            return false;
        };
        match self.config.xbot.as_ref().map(|xbot| xbot.criterion) {
            Some(Criterion::Each) => own.is_some_and(|own| self.is_worth(own.into(), new.into())),
            Some(Criterion::Sum) => {
                let before = u64::from(costs.old) + u64::from(own.unwrap_or(told));
                self.is_worth(before, u64::from(costs.new) + u64::from(new))
            }
            None => false,
        }
    }

    /// The application told the fourth the cost of the link to the old neighbor.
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
            match self.agrees(cx, candidate, node, costs) {
                true => self.seek(cx, old, Purpose::Exchange),
                false => self.give_up(cx),
            }
        }
    }

    /// The fourth: there is a session with the old neighbor, and the cost of that link is known.
    pub(super) fn switch(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let leisure = self.is_idle(node);
        let (candidate, round, costs) = match &self.exchanges.current {
            Some(Exchange {
                round,
                role: Role::Fourth { candidate, old, costs, asked: false },
            }) if old.node == node => (*candidate, *round, *costs),
            _ if leisure => return self.drain(cx, node),
            _ => return,
        };
        let introduction = self.peers.get(candidate).map(Peer::introduction);
        let agreed = leisure && self.agrees(cx, candidate, node, costs);
        let (Some(introduction), Some(peer)) =
            (introduction.filter(|_| agreed), self.peers.get_mut(node))
        else {
            return self.give_up(cx);
        };
        peer.state = State::Asked(Purpose::Exchange);
        let switch = Switch { round, seen: peer.seen, candidate: introduction };
        send(cx, node, HyParViewMessage::Switch(switch.into()));
        cx.timers.cancel(Timer::Peer(node));
        if let Some(Exchange { role: Role::Fourth { asked, .. }, .. }) = &mut self.exchanges.current
        {
            *asked = true;
        }
    }

    /// The old neighbor: the fourth asks it to replace the initiator.
    fn on_switch(&mut self, cx: &mut Context<'_>, fourth: NodeId, switch: Switch) {
        let Switch { round, seen, .. } = switch;
        let initiator = round.initiator.node;
        let own = self.peers.get(initiator);
        let asker = self.peers.get(fourth);
        let accepted = self.is_open(cx)
            && self.is_idle(fourth)
            && asker.is_some_and(|peer| peer.sent == seen)
            && own.is_some_and(|peer| {
                let active = peer.state == State::Active && !self.is_reserved(peer);
                active && peer.instance() == round.initiator
            });
        let seen = asker.map_or(0, |peer| peer.seen);
        let verdict = Verdict { round, seen, accepted, had_room: false };
        if accepted {
            self.send_exchanged(cx, initiator, round);
        }
        send(cx, fourth, HyParViewMessage::Switched(verdict.into()));
        if accepted {
            self.swap(cx, initiator, fourth, self.config.draining);
        }
    }

    /// The fourth: the old neighbor answers.
    fn on_switched(&mut self, cx: &mut Context<'_>, node: NodeId, verdict: Verdict) {
        let candidate = match &self.exchanges.current {
            Some(Exchange { round, role: Role::Fourth { candidate, old, asked: true, .. } })
                if *round == verdict.round && old.node == node =>
            {
                *candidate
            }
            _ => return,
        };
        if self.is_agreed(cx, node, verdict, Purpose::Exchange) {
            self.send_exchanged(cx, candidate, verdict.round);
            self.swap(cx, candidate, node, self.config.draining);
        }
    }

    /// Whether a node that was asked for `purpose` accepts, which completes this node's part. A
    /// refusal ends the exchange. An answer that crossed a disconnect does not count.
    fn is_agreed(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        verdict: Verdict,
        purpose: Purpose,
    ) -> bool {
        let valid = |peer: &Peer| peer.sent == verdict.seen && peer.state == State::Asked(purpose);
        if !self.peers.get(node).is_some_and(valid) {
            return false;
        }
        if verdict.accepted {
            self.conclude(cx);
        } else {
            self.drain(cx, node);
            self.give_up(cx);
        }
        verdict.accepted
    }

    /// The candidate: the fourth refuses.
    fn on_not_replaced(&mut self, cx: &mut Context<'_>, node: NodeId, said: Round) {
        if let Some(Exchange { round, role: Role::Candidate { fourth, .. } }) =
            self.exchanges.current
            && round == said
            && fourth == node
        {
            self.give_up(cx);
        }
    }

    /// A neighbor disconnects because of an exchange. Returns whether this node takes part in that
    /// exchange.
    pub(in crate::membership::hyparview) fn on_exchanged(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        said: Round,
    ) -> bool {
        let Some(exchange) = self.exchanges.current.as_mut().filter(|known| known.round == said)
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
                self.conclude(cx);
                self.answer_initiator(cx, initiator, said, (true, false));
                self.swap(cx, from, initiator, self.config.draining.saturating_mul(2));
                true
            }
            _ => false,
        }
    }

    /// The initiator: the candidate answers.
    fn on_optimized(&mut self, cx: &mut Context<'_>, node: NodeId, verdict: Verdict) {
        let old = match self.exchanges.current {
            Some(Exchange { round, role: Role::Initiator { old, candidate, .. } })
                if round == verdict.round && candidate == node =>
            {
                old
            }
            _ => return,
        };
        if !self.is_agreed(cx, node, verdict, Purpose::Candidate) {
            return;
        }
        if !self.peers.is_active(old) {
            return self.activate(cx, node);
        }
        if verdict.had_room {
            self.send_disconnect(cx, old, DisconnectReason::Evicted, Vec::new());
        }
        // The old neighbor has disconnected too, or its message is still in flight.
        self.swap(cx, old, node, self.config.draining.saturating_mul(2));
    }

    /// [`Timer::EndRound`]: the exchange has taken too long.
    pub(in crate::membership::hyparview) fn end_round(&mut self, cx: &mut Context<'_>) {
        self.give_up(cx);
    }

    /// Ends the current exchange. Tells the nodes that wait for this one, and withdraws what it
    /// asked for. A place that becomes free is filled like any other.
    fn give_up(&mut self, cx: &mut Context<'_>) {
        let Some(Exchange { round, role }) = self.conclude(cx) else {
            return;
        };
        match role {
            Role::Initiator { old, candidate, phase } => {
                self.withdraw_from(cx, candidate);
                if phase == Phase::Released && self.peers.is_active(old) {
                    self.deactivate(cx, old);
                    cx.set_timer(Timer::Peer(old), self.config.draining.saturating_mul(2));
                }
                if phase != Phase::Asked {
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

    /// Withdraws from a node that was dialed or asked for an exchange.
    fn withdraw_from(&mut self, cx: &mut Context<'_>, node: NodeId) {
        match self.peers.state(node) {
            Some(State::Asked(Purpose::Candidate | Purpose::Exchange)) => {
                self.drop_neighbor(cx, node, DisconnectReason::Withdrawn, Vec::new());
            }
            Some(State::Dialled(Purpose::Candidate | Purpose::Exchange)) => {
                self.peers.remove(node);
                cx.timers.cancel(Timer::Peer(node));
                cx.change(Change::Release { node, reason: CloseReason::NotWanted });
            }
            Some(State::Stranger) => self.drain(cx, node),
            _ => {}
        }
    }

    /// A node was lost, or withdrew. That ends the exchange if the node takes part in it, unless it
    /// is the old neighbor and has done its part.
    pub(in crate::membership::hyparview) fn on_lost_in_round(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) {
        let Some(exchange) = &mut self.exchanges.current else {
            return;
        };
        let over = match &mut exchange.role {
            Role::Initiator { old, phase: phase @ Phase::Released, .. } if *old == node => {
                *phase = Phase::Vacant;
                false
            }
            Role::Initiator { old, candidate, phase } => {
                *candidate == node || (*old == node && *phase == Phase::Asked)
            }
            Role::Candidate { initiator, fourth } => *initiator == node || *fourth == node,
            Role::Fourth { candidate, old, .. } => *candidate == node || old.node == node,
        };
        if over {
            self.give_up(cx);
        }
    }

    /// Tells a neighbor that another node takes its place in an exchange.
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
