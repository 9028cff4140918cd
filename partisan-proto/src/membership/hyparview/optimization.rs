//! Connects X-BOT to the views: the machine in `xbot` decides, and these handlers apply its steps.

use alloc::vec::Vec;

use super::HyParView;
use super::peers::{Purpose, State};
use super::xbot::Step;
use crate::interface::{Change, Context, Timer};
use crate::types::{CloseReason, NodeId};
use crate::wire::DisconnectReason;

impl HyParView {
    /// Handles [`Timer::Optimize`]: evaluates a few passive nodes as cheaper neighbors.
    pub(super) fn optimize(&mut self, cx: &mut Context<'_>) {
        self.xbot.set_timer(cx, &mut self.random);
        for known in self.xbot.begin_round(cx, &self.peers, &self.passive, &mut self.random) {
            let step = self.xbot.evaluate(cx, known, Purpose::Candidate);
            self.apply_xbot_step(cx, step);
        }
    }

    /// Tells X-BOT that a node has failed, has withdrawn, or is no longer a neighbor.
    pub(super) fn on_exchange_peer_lost(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let step = self.xbot.on_peer_lost(cx, &self.peers, node);
        self.apply_xbot_step(cx, step);
    }

    /// Aborts the exchange if a peer's `Neighbor` request has crossed this node's X-BOT request,
    /// which the peer will reject.
    pub(super) fn abort_crossed_exchange(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(State::Requested(Purpose::Candidate | Purpose::Exchange)) =
            self.peers.state(node)
        {
            self.peers.drain(cx, node);
            self.on_exchange_peer_lost(cx, node);
        }
    }

    pub(super) fn apply_xbot_step(&mut self, cx: &mut Context<'_>, step: Option<Step>) {
        let Some(step) = step else { return };
        // A peer that has sent `Disconnect` normally closes the session, so this node waits longer.
        let long_drain = self.config.draining.saturating_mul(2);

        match step {
            Step::Connect(known, purpose) => self.connect_for(cx, known, purpose),
            Step::Add(node) => self.activate(cx, node),
            Step::SwapDropped { old, new } => self.swap(cx, old, new, self.config.draining),
            Step::SwapDeparted { old, new } => self.swap(cx, old, new, long_drain),
            Step::EvictAndSwap { old, new } => {
                self.send_disconnect(cx, old, DisconnectReason::Evicted, Vec::new());
                self.swap(cx, old, new, long_drain);
            }
            Step::Withdraw(node) => self.withdraw_from(cx, node),
            Step::Repair { candidate, departed } => {
                self.withdraw_from(cx, candidate);
                if let Some(old) = departed
                    && self.peers.is_active(old)
                {
                    self.deactivate(cx, old);
                    cx.set_timer(Timer::Peer(old), long_drain);
                }
                self.restart_search(cx);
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
            Some(State::Idle) => self.peers.drain(cx, node),
            _ => {}
        }
    }
}
