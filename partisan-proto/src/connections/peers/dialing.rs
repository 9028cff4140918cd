//! When a peer is dialed and redialed. [`dial`](crate::connections::dial) describes the kinds of dial.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Peer, Peers};
use crate::channels::Input;
use crate::connections::Slot;
use crate::connections::dial::{Backoff, counted_failures};
use crate::connections::handshake::Handshake;
use crate::connections::on_demand::DialTarget;
use crate::connections::session::Session;
use crate::connections::table::{Origin, Table};
use crate::interface::{self, Change, Context, DialError, Notification};
use crate::types::{
    Address, CloseReason, ConnectionId, Duration, Instance, NodeId, NodeSpec, OpenError, Refusal,
};

/// What the manager wants.
impl Peers {
    /// Makes a peer persistent. With `is_patient`, the first dial is delayed so that the peer can
    /// dial first. Returns `true` if this reveals that its session is with an older incarnation.
    pub(crate) fn keep(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        instance: Instance,
        spec: &Arc<NodeSpec>,
        is_patient: bool,
    ) -> bool {
        let peer = self.entry(instance, spec);
        let is_newer = instance.incarnation > peer.incarnation;
        if is_newer || (instance.incarnation == peer.incarnation && peer.session.is_none()) {
            peer.incarnation = instance.incarnation;
            peer.set_spec(spec);
        }
        if is_newer {
            peer.failures = 0;
        }

        let was_persistent = peer.is_persistent && !is_newer;
        peer.is_persistent = true;
        peer.is_probed = false;
        let wanted_lanes = core::mem::replace(&mut peer.wants_lanes, true);
        let is_new = cx.routes.await_peer(instance.node);

        let slot = Slot::membership(instance.node);
        match &peer.session {
            None if is_new || is_newer => slot.begin_wait(cx),
            // The session began as a probe, which dials no lanes.
            Some(session) if !wanted_lanes && session.is_live() => session.await_lanes(cx),
            _ => {}
        }

        // A peer that was already persistent keeps its scheduled dial, and thus its backoff.
        if peer.needs_dial() && !(was_persistent && slot.is_scheduled(cx)) {
            match is_patient {
                true => backoff.dial_after_grace(cx, instance.node),
                false => slot.schedule_now(cx),
            }
        }
        is_newer && peer.session.is_some()
    }

    /// Handles [`Change::Probe`]: dials the peer once, for the membership connection only.
    pub(crate) fn probe(&mut self, cx: &mut Context<'_>, instance: Instance, spec: &Arc<NodeSpec>) {
        if instance.node == cx.me.instance.node || cx.me.stopping {
            return;
        }
        let peer = self.entry(instance, spec);

        // The peer is already connected, so the probe succeeds without a dial.
        if let Some(session) = &peer.session
            && session.is_in_overlay()
            && session.is_live()
        {
            let interface::Peer { instance, spec, epoch } = session.peer(&peer.spec);
            return cx.change(Change::PeerUp { instance, spec, epoch, contact: None });
        }

        if peer.session.is_none() && instance.incarnation >= peer.incarnation {
            peer.incarnation = instance.incarnation;
            peer.set_spec(spec);
        }
        peer.is_probed = true;
        if peer.needs_dial() {
            Slot::membership(instance.node).schedule_now(cx);
        }
    }

    /// Schedules a dial of a persistent peer that has neither a session nor a dial.
    pub(crate) fn verify(&self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.get(node) else { return };
        if peer.is_persistent && peer.session.is_none() && peer.dialing.is_none() {
            Slot::membership(node).ensure_scheduled(cx);
        }
    }

    pub(crate) fn want_lanes(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.wants_lanes = true;
        }
    }

    /// Records that the manager no longer wants a peer. Its session or dial in progress continues.
    pub(crate) fn release(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.is_persistent = false;
        peer.is_probed = false;
        cx.timers.cancel(Slot::membership(node).timer());
    }

    /// Releases a peer, cancels the dial of its membership connection, and opens no more lanes.
    pub(crate) fn stop_dialing(&mut self, cx: &mut Context<'_>, table: &mut Table, node: NodeId) {
        self.release(cx, node);
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.wants_lanes = false;
        if let Some(id) = peer.dialing.take() {
            table.abort(cx, id, CloseReason::NotWanted);
        }
    }
}

/// Dials. The caller handles an [`OpenError`] as a failed dial.
impl Peers {
    /// Dials the slot if it still needs a connection.
    pub(crate) fn dial(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        slot: Slot,
    ) -> Result<(), OpenError> {
        let Some(peer) = self.peers.get_mut(slot.node) else { return Ok(()) };
        let can_dial = match &peer.session {
            None => slot.is_membership() && peer.is_wanted() && peer.dialing.is_none(),
            Some(session) => peer.wants_lanes && session.can_dial(slot),
        };

        if can_dial && !cx.me.stopping {
            let id = table.dial(cx, Origin::For(slot), peer.addresses_for(slot))?;
            peer.set_dialing(slot, Some(id));
            if let Some(session) = &mut peer.session {
                session.update_lanes(cx, Input::Dialing { lane: slot.lane_id(), connection: id });
            }
        }
        Ok(())
    }

    /// The missing lanes to a peer, if this node is the one to dial them.
    pub(crate) fn lanes_to_dial(&self, node: NodeId) -> Vec<Slot> {
        match self.get(node) {
            Some(Peer { wants_lanes: true, session: Some(session), .. })
                if session.is_connector() =>
            {
                session.missing_lanes().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Dials a peer once at these addresses. Later dials use its known addresses again, so that an
    /// impostor with its name cannot redirect them.
    pub(crate) fn probe_at(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        instance: Instance,
        spec: &Arc<NodeSpec>,
        addresses: &Arc<[Address]>,
    ) -> Result<(), OpenError> {
        if instance.node == cx.me.instance.node || cx.me.stopping {
            return Ok(());
        }
        let peer = self.entry(instance, spec);
        let handshake = peer.dialing.and_then(|id| table.handshake(id));
        if peer.session.is_some() || handshake.is_some_and(Handshake::is_answered) {
            return Ok(());
        }

        peer.is_probed = true;
        if peer.spec.addresses().is_empty() {
            peer.fallback_addresses = Some(addresses.clone());
        }

        // Replace a dial in progress, which has got no hello from the old addresses.
        let slot = Slot::membership(instance.node);
        if let Some(id) = peer.dialing.take() {
            table.abort(cx, id, CloseReason::Surplus);
        }
        cx.timers.cancel(slot.timer());

        let id = table.dial(cx, Origin::For(slot), addresses.clone())?;
        peer.set_dialing(slot, Some(id));
        peer.moved_to = Some(addresses.clone());
        Ok(())
    }

    /// Dials a node at its cached address. `kind` holds the `DIALS_*` flags for the hello.
    pub(crate) fn dial_on_demand(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        target: DialTarget,
        kind: u32,
    ) -> Result<(), OpenError> {
        let DialTarget { instance, spec, last_epoch, secret } = target;
        let fresh = || Box::new(Peer { secret, ..Peer::new(spec.clone(), instance) });
        let peer = self.peers.get_or_insert_with(instance.node, fresh);
        peer.last_epoch = peer.last_epoch.max(last_epoch);

        let slot = Slot::membership(instance.node);
        let dial = table.dial(cx, Origin::For(slot), spec.addresses().into());
        peer.set_dialing(slot, dial.ok());
        peer.dial_kind = kind;
        dial.map(drop)
    }
}

/// Retries.
impl Peers {
    /// Handles a dial that failed at any point before its handshake completed.
    pub(crate) fn on_dial_failed(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        slot: Slot,
        error: DialError,
    ) {
        let node = slot.node;
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.set_dialing(slot, None);
        peer.last_failure = Some(error);

        match error {
            // During a secret rotation the peer may have the other secret, so try that one next.
            DialError::Closed(CloseReason::Refused(Refusal::Secret)) => peer.secret ^= 1,
            DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer))
                if peer.session.is_none() =>
            {
                cx.change(Change::WrongPeer { expected: node, addresses: peer.addresses() });
            }
            _ => {}
        }
        peer.forget_misleading_addresses(error);

        // Behind a load balancer, the session's address normally leads to another node next time.
        let has_alternative = peer.has_untried_addresses(slot);
        let lane_failures =
            peer.session.as_mut().and_then(|session| session.on_dial_failed(cx, slot));
        let failures = lane_failures.unwrap_or_else(|| peer.count_failure());
        if has_alternative {
            return slot.schedule_now(cx);
        }

        slot.end_wait_after(cx, error, failures);
        cx.notify(Notification::DialFailed { node: Some(node), error, failures });
        match (slot.is_membership(), &peer.session) {
            // Only persistent peers are redialed, so a failed probe removes the peer.
            (true, None) if !peer.is_persistent => {
                if peer.is_probed {
                    cx.change(Change::ProbeFailed { node, error });
                }
                self.remove(cx, node);
            }
            // Retry the membership connection while there is no session, and a lane while there is one.
            (true, None) | (false, Some(_)) => {
                backoff.dial_later(cx, slot, counted_failures(error, failures))
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    /// Resumes the manager's dial after one on demand has failed, or removes an unwanted peer.
    pub(crate) fn on_demand_dial_failed(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.set_dialing(Slot::membership(node), None);
        match peer.session {
            Some(_) => {}
            None if peer.is_wanted() => Slot::membership(node).ensure_scheduled(cx),
            None => self.remove(cx, node),
        }
    }

    /// Forgets a dial that was redundant, which does not count as a failure.
    pub(crate) fn on_dial_redundant(&mut self, node: NodeId, id: ConnectionId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.dialing.take_if(|dial| *dial == id);
        }
    }

    /// Schedules a redial after a session has closed, or removes the peer if it is not persistent.
    pub(crate) fn after_session(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        session: &Session,
        reason: CloseReason,
    ) {
        let node = session.node();
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.last_failure = Some(DialError::Closed(reason));
        if !peer.is_persistent {
            return self.remove(cx, node);
        }

        // A long-lived session resets the backoff.
        let config = &cx.config.connections;
        let lifetime = session.age(cx.now);
        if lifetime >= config.max_session_backoff() {
            peer.failures = 0;
        }
        let max_dial_backoff = cx.config.max_dial_backoff();
        let is_brief = lifetime < max_dial_backoff;
        peer.brief_sessions = if is_brief { peer.brief_sessions.saturating_add(1) } else { 0 };

        let slot = Slot::membership(node);
        match reason {
            // A new session is starting, so there is nothing to redial.
            CloseReason::Replaced => {}
            // Back off after a deliberate close, and after repeated short sessions, each of which
            // counts as a failed dial. Some peers accept a connection and close it immediately, for
            // example because they run a different membership manager.
            _ if reason.is_on_purpose() || peer.failures > 0 => {
                // Only a series of brief sessions raises the limit that failed dials have.
                let series = config.retry_least.saturating_mul(1 << peer.brief_sessions.min(31));
                let max = series.min(config.max_session_backoff()).max(max_dial_backoff);
                let delay = backoff.delay(cx, peer.failures + 1, max);
                cx.set_timer(slot.timer(), delay);
            }
            _ if session.is_connector() => slot.schedule_now(cx),
            // The peer dialed the session, so give it time to redial first.
            _ => cx.set_timer(slot.timer(), config.dial_grace),
        }
        peer.count_failure();
    }

    /// Resumes the manager's pending dials after a session outside the overlay has closed.
    pub(crate) fn after_session_outside(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        node: NodeId,
    ) {
        let slot = Slot::membership(node);
        match self.get(node) {
            Some(peer) if peer.is_probed => slot.schedule_now(cx),
            Some(peer) if peer.is_persistent => backoff.dial_later(cx, slot, peer.failures),
            _ => self.remove(cx, node),
        }
    }

    /// Handles a peer's refusal to admit a session into the overlay like a failed dial.
    pub(crate) fn on_admission_refused(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        node: NodeId,
        error: DialError,
    ) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.is_wanted()) else { return };
        peer.last_failure = Some(error);
        peer.is_probed = false;
        let failures = peer.count_failure();

        cx.notify(Notification::DialFailed { node: Some(node), error, failures });
        match peer.is_persistent {
            true => backoff.dial_later(cx, Slot::membership(node), failures),
            false => cx.change(Change::ProbeFailed { node, error }),
        }
    }

    /// Ends the probe and the retries of a peer whose session has entered the overlay.
    pub(crate) fn on_entered_overlay(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.is_probed = false;
        cx.timers.cancel(Slot::membership(node).timer());
    }

    /// Schedules a retry for a persistent peer whose session has left the overlay after `stay`.
    pub(crate) fn on_left_overlay(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        node: NodeId,
        stay: Duration,
    ) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.is_persistent) else { return };

        // A short stay in the overlay counts as a failed dial. A long one resets the backoff.
        if stay >= cx.config.connections.max_session_backoff() {
            peer.failures = 0;
        }
        backoff.dial_later(cx, Slot::membership(node), peer.count_failure());
    }
}

impl Peer {
    /// Whether the peer has neither a session in the overlay nor a dial in progress.
    fn needs_dial(&self) -> bool {
        self.dialing.is_none() && !self.session().is_some_and(Session::is_in_overlay)
    }

    fn set_dialing(&mut self, slot: Slot, id: Option<ConnectionId>) {
        self.moved_to = None;
        if slot.is_membership() {
            self.dialing = id;
            self.dial_kind = 0;
        }
    }

    const fn count_failure(&mut self) -> u32 {
        self.failures = self.failures.saturating_add(1);
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::fixture::{TIMED_OUT, dialable, environment};
    use crate::interface::Action;
    use crate::interface::testing::{id, instance};

    #[test]
    fn a_persistent_peer_has_one_dial_and_keeps_its_backoff() {
        let mut env = environment();
        let cx = &mut env.context();
        let table = &mut Table::default();
        let backoff = &mut Backoff::new(&[0; 32]);
        let mut peers = Peers::default();
        let slot = Slot::membership(id(1));

        peers.keep(cx, backoff, instance(1), &dialable(1), false);
        peers.dial(cx, table, slot).unwrap();
        peers.dial(cx, table, slot).unwrap();
        assert!(matches!(cx.actions[..], [Action::Open { .. }]));

        peers.on_dial_failed(cx, backoff, slot, TIMED_OUT);
        peers.keep(cx, backoff, instance(1), &dialable(1), false);
        assert!(cx.timers.due(slot.timer()).unwrap() > cx.now);
    }

    #[test]
    fn a_failed_probe_is_reported_and_forgotten() {
        let mut env = environment();
        let cx = &mut env.context();
        let mut peers = Peers::default();

        peers.probe(cx, instance(1), &dialable(1));
        peers.on_dial_failed(cx, &mut Backoff::new(&[0; 32]), Slot::membership(id(1)), TIMED_OUT);

        assert_eq!(env.changes, [Change::ProbeFailed { node: id(1), error: TIMED_OUT }]);
        assert!(peers.get(id(1)).is_none());
    }
}
