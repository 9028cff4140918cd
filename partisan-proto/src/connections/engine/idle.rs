//! Tells the [`Usage`] of a session on demand whether the session is needed, and carries out its steps.

use alloc::vec::Vec;

use super::Engine;
use crate::connections::Slot;
use crate::connections::on_demand::{self, CloseStep, Slots, Usage, Users, has_users};
use crate::connections::session::{OverlayState, Session};
use crate::interface::{Context, Step};
use crate::types::{ConnectionId, Duration, Instant, NodeId};
use crate::wire::OnDemandMessage;

impl Engine {
    /// Advances a close in progress, or samples the session and proposes a close if it is idle.
    /// Returns when to poll again.
    pub(crate) fn poll_usage(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        // Sessions in the overlay never close for being idle.
        if self.peers.live_session(node)?.is_in_overlay() {
            return None;
        }
        if let Some(next) = self.poll_close(cx, users, node) {
            return Some(next);
        }

        let session = self.peers.session(node)?;
        let next_sample = session.usage()?.next_sample();
        if next_sample > cx.now {
            return Some(next_sample);
        }

        let is_over_limit =
            session.is_bounded() && Slots::of(&self.peers, cx.config).is_over_limit();
        let idle_time = self.sample(cx, users, node);
        let usage = self.peers.usage_mut(node)?;
        let is_urgent = usage.is_released() || is_over_limit;
        match usage.check_idle(cx, idle_time, is_urgent) {
            true => self.propose_close(cx, node, is_urgent),
            false => Some(usage.next_sample()),
        }
    }

    /// Advances a close in progress. Returns when to poll again, or `None` if there is none or it
    /// has completed or been canceled.
    fn poll_close(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        match self.peers.session(node)?.usage()?.poll_close(cx)? {
            CloseStep::Wait(until) => return Some(until),
            CloseStep::FinalCheck if !self.is_needed(cx, users, node) => {
                // The peer may have sent its `Drained` already.
                self.peers.usage_mut(node)?.send_drained(cx, node);
                return self.poll_close(cx, users, node);
            }
            CloseStep::FinalCheck | CloseStep::Cancel => self.cancel_close(cx, node),
            CloseStep::Close(reason) => self.close_session(cx, node, reason),
        }
        None
    }

    /// Returns whether a session slot is free. If none is, starts to evict idle sessions.
    pub(crate) fn try_free_slot(&mut self, cx: &mut Context<'_>, users: &impl Users) -> bool {
        let slots = Slots::of(&self.peers, cx.config);
        if slots.has_free() {
            return true;
        }

        if let Some(demands) = &self.demands
            && let Some(count) = self.limit.begin_eviction(cx.now, slots, demands)
        {
            self.evict(cx, users, count);
        }
        false
    }

    /// Proposes to close the longest idle sessions, until `count` sessions are closing.
    fn evict(&mut self, cx: &mut Context<'_>, users: &impl Users, count: usize) {
        let bounded =
            || self.peers.sessions().filter(|session| session.is_live() && session.is_bounded());
        let already_closing = bounded().filter(|session| session.is_closing()).count();
        let candidates: Vec<_> =
            bounded().filter(|session| !session.is_closing()).map(Session::node).collect();

        let mut idle = Vec::new();
        for node in candidates {
            let idle_time = self.sample(cx, users, node);
            if idle_time >= Usage::min_idle_time(cx, self.rtt.get(), node) {
                idle.push((idle_time, node));
            }
        }
        idle.sort_unstable();

        for (_, node) in idle.into_iter().rev().take(count.saturating_sub(already_closing)) {
            let is_urgent = true;
            self.propose_close(cx, node, is_urgent);
            cx.on_demand(Step::Poll(node));
        }
    }

    /// Postpones the ping on the membership connection of an unused session on demand, because
    /// nothing depends on its peer. Returns when to check again.
    pub(crate) fn postpone_ping(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        node: NodeId,
        id: ConnectionId,
    ) -> Option<Instant> {
        if !self.peers.is_outside_overlay(node) {
            return None;
        }
        let open = self.table.open(id)?;
        let next_check = open.postponed_check(cx)?;

        // Wait only if the session has been unused since before the last frame arrived.
        let silence = open.silence(cx.now);
        (self.sample(cx, users, node) > silence).then_some(next_check)
    }

    /// Samples a session's activity, and returns how long it has been idle.
    fn sample(&mut self, cx: &Context<'_>, users: &impl Users, node: NodeId) -> Duration {
        // A multithreaded driver also sends without the node, so add both counters.
        let frames_sent_on = |id| {
            let by_driver = cx.receivers.as_ref().map_or(0, |driver| driver.frames_sent(id));
            by_driver.wrapping_add(self.table.sent(id).into())
        };
        let lanes = self.peers.live_session(node).into_iter().flat_map(Session::open_lanes);
        let sent = lanes.map(frames_sent_on).fold(0, u64::wrapping_add);

        let usage = self.peers.session(node).and_then(Session::usage);
        let is_used =
            usage.is_some_and(|usage| usage.has_sent(sent) || self.is_needed(cx, users, node));
        let Some(usage) = self.peers.usage_mut(node) else { return Duration::ZERO };
        usage.on_sample(cx, self.rtt.get(), sent, is_used)
    }

    fn is_needed(&self, cx: &Context<'_>, users: &impl Users, node: NodeId) -> bool {
        let Some(session) = self.peers.live_session(node) else { return true };
        session.overlay_state() != OverlayState::Outside
            || session.dialing_lanes().next().is_some()
            || self.demands.as_ref().is_some_and(|demands| demands.contains(node))
            || session.open_lanes().any(|lane| self.table.is_congested(lane))
            || has_users(cx, users, node)
    }

    /// Starts to close a session. Returns when to poll again.
    fn propose_close(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        is_urgent: bool,
    ) -> Option<Instant> {
        let session = self.peers.session_mut(node)?;
        let lanes: Vec<_> = session.open_lanes().collect();
        Some(session.usage_mut()?.propose_close(cx, node, &lanes, is_urgent))
    }

    /// Handles the peer's proposal to close the session.
    pub(crate) fn on_ending(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
        round: u64,
        lanes: u16,
        is_urgent: bool,
    ) {
        // Ignore a proposal from an earlier round.
        let Some(usage) = self.peers.usage_mut(node).filter(|usage| usage.round() == round) else {
            return;
        };

        // Unless both nodes have proposed at once, reject the close or agree to it.
        if !usage.is_closing() {
            let is_idle = is_urgent || self.sample(cx, users, node) >= cx.config.on_demand.idle / 2;
            if !is_idle || self.is_needed(cx, users, node) {
                on_demand::send(cx, node, OnDemandMessage::Busy { round });
                return self.on_busy(cx, node, round);
            }
            self.propose_close(cx, node, is_urgent);
        }

        if let Some(usage) = self.peers.usage_mut(node) {
            usage.on_ending(lanes);
        }
    }

    /// Cancels a close in progress, unless this node has already sent `Drained`.
    pub(crate) fn cancel_close(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(usage) = self.peers.usage_mut(node)
            && usage.is_closing()
            && !usage.is_drained()
        {
            let round = usage.round();
            on_demand::send(cx, node, OnDemandMessage::Busy { round });
            self.on_busy(cx, node, round);
        }
    }

    /// Resumes a session after either node has rejected its close.
    pub(crate) fn on_busy(&mut self, cx: &mut Context<'_>, node: NodeId, round: u64) {
        let Some(usage) = self.peers.usage_mut(node) else { return };
        if !usage.on_busy(cx, self.rtt.get(), node, round) {
            return;
        }

        // The close has blocked dials and admission requests.
        self.dial_missing_lanes(cx, node);
        Slot::membership(node).ensure_scheduled(cx);

        // Resume the senders, unless a pending demand will do that when it completes.
        if self.demands.as_ref().is_some_and(|demands| !demands.contains(node)) {
            cx.routes.set_gate(node, None);
            // The lanes of a new session may still be opening.
            let must_wait = cx.routes.awaits_session(node);
            cx.on_demand(if must_wait { Step::Wanted(node) } else { Step::Opened(node) });
        }
        cx.on_demand(Step::Poll(node));
    }
}
