//! Opens a session on demand: address lookups, dials, retries and the deadline.
//!
//! All senders to one node share one [`Demand`]. After it fails, senders fail immediately for a
//! backoff of 1 to 4 s. Later demands for that node give up after one failed dial and an unanswered
//! lookup, so that a dead node does not cost every sender the full timeout.

use alloc::boxed::Box;

use super::{Need, Users, send};
use crate::connections::{Connections, Origin, Peer, Slot};
use crate::interface::{Action, Context, DialError, Gate, Step};
use crate::types::log::debug;
use crate::types::{CloseReason, Duration, Instant, NodeId, OpenError, ReachError, Refusal};
use crate::wire::{DIALS_ON_DEMAND, DIALS_PREFERRED, DIALS_VOTER, OnDemandMessage};

/// The maximum number of pending demands, and also of nodes in backoff.
const MAX_DEMANDS: usize = 4_096;
/// How long senders fail immediately after the first failed demand. It doubles with each of the
/// next two failures.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// How long to wait for the reply to an address lookup of a node that has failed before.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial backoff after a failed dial, which grows by up to 128 times. Also the interval for
/// polling for a free session slot.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A pending request for a session with one node, on which senders wait.
#[derive(Debug)]
pub(super) struct Demand {
    need: Need,
    deadline: Instant,
    next_dial: Instant,
    failures: u32,
    /// Why there is no session yet.
    pub(super) reason: ReachError,
    /// Whether the cached address may be stale, so that a new lookup is needed.
    pub(super) needs_lookup: bool,
    /// Whether the peer was asked to dial the lanes of the present session.
    has_asked_for_lanes: bool,
}

impl Demand {
    pub(super) const fn dial_at(&mut self, at: Instant) {
        self.next_dial = at;
        self.needs_lookup = false;
    }

    pub(super) fn on_session_ended(&mut self, now: Instant, is_agreed: bool) {
        self.has_asked_for_lanes = false;
        self.dial_at(if is_agreed { now } else { now + RETRY_DELAY });
    }
}

impl Connections {
    /// Records a demand for a session with a node, unless one exists or no session is needed.
    pub(crate) fn demand(&mut self, cx: &mut Context<'_>, node: NodeId, need: Need) {
        let Some(state) = &mut self.on_demand else { return };
        if let Some(demand) = state.demands.get_mut(&node) {
            demand.need = demand.need.max(need);
            return;
        }
        // A sender that can relay does not open a session while this node or the peer is full.
        if !cx.routes.awaits_session(node)
            || (need == Need::Preferred && cx.routes.is_at_session_limit(node))
        {
            return;
        }
        state.failed.remove(&node);
        let has_failed = state.addresses.get(node).is_some_and(|entry| entry.has_failed);
        cx.routes.set_gate(node, Some(if has_failed { Gate::Retrying } else { Gate::Closed }));
        if state.demands.len() >= MAX_DEMANDS {
            return cx.on_demand(Step::Failed(node, ReachError::TooManySessions));
        }
        if cx.me.stopping || node == cx.me.instance.node {
            return cx.on_demand(Step::Failed(node, ReachError::NotFound));
        }
        let demand = Demand {
            need,
            deadline: cx.now + cx.config.on_demand.timeout,
            next_dial: cx.now,
            failures: 0,
            reason: ReachError::NotFound,
            needs_lookup: false,
            has_asked_for_lanes: false,
        };
        state.demands.insert(node, demand);
        self.cancel_close(cx, node);
        cx.on_demand(Step::Poll(node));
    }

    /// Completes the demand for a node, so that its senders resume or fail. Returns `true` for the
    /// first failure since the node's last sign of life.
    pub(crate) fn complete_demand(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        failure: Option<ReachError>,
    ) -> bool {
        let Some(state) = &mut self.on_demand else { return false };
        state.demands.remove(&node);
        // A failure is void if a session has opened in the meantime.
        let Some(reason) = failure.filter(|_| cx.routes.session(node).is_none()) else {
            cx.routes.open_gate(node);
            return false;
        };
        state.counters.failed += 1;
        let entry = state.addresses.entry(cx.config, node);
        entry.has_failed = true;
        let failures = &mut entry.failures;
        let is_first_failure = *failures == 0;
        let delay = FAILURE_BACKOFF * (1 << (*failures).min(2));
        // Reaching the local session limit is not the peer's fault, so it does not count.
        *failures = failures.saturating_add((reason != ReachError::TooManySessions).into());
        self.suspend_dials(cx, node, Gate::Failed(reason), delay);
        is_first_failure
    }

    /// Drops the demand for a preferred session for which no slot is free. Returns `false` if a
    /// sender has since made it required, or the session has opened.
    pub(crate) fn abandon_preferred_demand(&mut self, cx: &mut Context<'_>, node: NodeId) -> bool {
        let Some(state) = &mut self.on_demand else { return false };
        let demand = state.demands.get(&node).filter(|it| it.need == Need::Preferred);
        let Some(demand) = demand.filter(|_| cx.routes.session(node).is_none()) else {
            return false;
        };
        let config = &cx.config.on_demand;
        // Back off longer from a peer at its limit, because one that runs 0.1.3 evicts a session on
        // every dial.
        let backoff = match demand.reason {
            ReachError::PeerIsFull => config.idle.max(config.timeout),
            _ => config.timeout,
        };
        state.demands.remove(&node);
        self.suspend_dials(cx, node, Gate::AtCapacity, backoff);
        true
    }

    fn suspend_dials(&mut self, cx: &mut Context<'_>, node: NodeId, gate: Gate, backoff: Duration) {
        let Some(state) = &mut self.on_demand else { return };
        // Bound the table by ending another node's backoff early.
        if state.failed.len() >= MAX_DEMANDS
            && let Some((other, _)) = state.failed.pop_first()
        {
            cx.routes.set_gate(other, None);
            cx.on_demand(Step::Poll(other));
        }
        debug!(
            cx,
            "dial delayed",
            peer = node,
            delay = backoff,
            reason = "no session could be opened"
        );
        state.failed.insert(node, cx.now + backoff);
        cx.routes.set_gate(node, Some(gate));
        cx.on_demand(Step::Poll(node));
    }

    /// Clears a node's backoff if it has expired. Otherwise returns when it expires.
    pub(super) fn poll_backoff(&mut self, cx: &mut Context<'_>, node: NodeId) -> Option<Instant> {
        let failed = &mut self.on_demand.as_mut()?.failed;
        if *failed.get(&node)? <= cx.now {
            failed.remove(&node);
            cx.routes.set_gate(node, None);
        }
        failed.get(&node).copied()
    }

    /// Advances the demand for a node. Returns when to poll again.
    pub(super) fn poll_demand(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let has_session = self.live_session(node).is_some();
        let is_closing = self.is_closing(node);
        let demand = self.on_demand.as_mut()?.demands.get_mut(&node)?;
        let deadline = demand.deadline;
        let reason = demand.reason;
        if is_closing {
            // The close in progress has its own deadline, so restart the demand's.
            demand.deadline = cx.now + cx.config.on_demand.timeout;
            return None;
        }
        // Wait for all lanes to open, but settle for a partial session at the deadline.
        if has_session && (cx.routes.was_full(node) || deadline <= cx.now) {
            cx.on_demand(Step::Opened(node));
            return None;
        }
        if has_session {
            if !core::mem::replace(&mut demand.has_asked_for_lanes, true) {
                self.open_lanes(cx, node);
            }
            return Some(deadline);
        }
        let has_failed = deadline <= cx.now || reason == ReachError::NotEnabled;
        let next = if has_failed { None } else { self.dial_or_look_up(cx, users, node) };
        if next.is_none() {
            let reason = self.on_demand.as_ref()?.demands.get(&node)?.reason;
            cx.on_demand(Step::Failed(node, reason));
        }
        next.map(|next| next.min(deadline))
    }

    /// Dials a node or looks up its address. Returns when to poll again, or `None` if the demand
    /// has failed.
    fn dial_or_look_up(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let peer = self.peers.get(node);
        let is_busy = peer.is_some_and(|peer| peer.dialing.is_some() || peer.session.is_some());
        let is_dialing = peer.is_some_and(|peer| peer.dialing.is_some());
        let state = self.on_demand.as_mut()?;
        let demand = state.demands.get_mut(&node)?;
        let entry = state.addresses.entry(cx.config, node);
        let can_dial = entry.known.as_ref().is_some_and(|(_, spec)| !spec.addresses().is_empty());
        let mut next = demand.deadline;
        // A slow dial also triggers a lookup, because another program may have taken the address
        // and may never reply.
        let is_slow = is_dialing && demand.deadline <= cx.now + cx.config.on_demand.timeout / 2;
        if demand.needs_lookup || is_slow || !can_dial {
            next = state.addresses.look_up(cx, node);
            let entry = state.addresses.entry(cx.config, node);
            // For a node that is probably dead, the demand fails when the lookup times out.
            if entry.failures > 0 || entry.is_dead {
                let rtt = self.rtt.get();
                // A node without an address answers by dialing this one.
                let timeout =
                    if can_dial { rtt.overlay(LOOKUP_TIMEOUT) } else { rtt.dial(LOOKUP_TIMEOUT) };
                let lookup_deadline = entry.last_lookup.map(|at| at + timeout);
                next = next.min(lookup_deadline.filter(|at| *at > cx.now)?);
            }
        }
        if is_busy || !can_dial {
            // Keep polling, because a dial that the manager requested may end without waking this
            // demand.
            return Some(next.min(cx.now + 8 * RETRY_DELAY));
        }
        if demand.next_dial > cx.now {
            return Some(next.min(demand.next_dial));
        }
        let is_voter = users.is_voter(node);
        let is_required = demand.need == Need::Required;
        let purpose = match demand.need {
            _ if is_voter => DIALS_VOTER,
            Need::Preferred => DIALS_PREFERRED,
            Need::Required => 0,
        };
        // A preferred session evicts nothing, so its senders relay if either node is full.
        if demand.need == Need::Preferred
            && (demand.reason == ReachError::PeerIsFull || !self.has_spare_capacity(cx))
        {
            cx.on_demand(Step::AtCapacity(node));
            return Some(cx.now + RETRY_DELAY);
        }
        let must_wait = is_required && !self.can_dial_more(cx);
        // Sessions with voters are exempt from the session limit.
        if !is_voter && (must_wait || !self.try_free_slot(cx, users)) {
            self.on_demand.as_mut()?.demands.get_mut(&node)?.reason = ReachError::TooManySessions;
            return Some(cx.now + RETRY_DELAY);
        }
        self.dial_on_demand(cx, node, DIALS_ON_DEMAND | purpose);
        Some(next.min(cx.now + 8 * RETRY_DELAY))
    }

    /// Dials a node at its cached address. `kind` holds the `DIALS_*` flags for the hello.
    fn dial_on_demand(&mut self, cx: &mut Context<'_>, node: NodeId, kind: u32) {
        let epoch = self.remembered_epoch(node);
        let slot = Slot::membership(node);
        let Some(state) = &mut self.on_demand else { return };
        let known = state.addresses.get(node).and_then(|entry| entry.known.clone());
        let Some(((instance, spec), demand)) = known.zip(state.demands.get_mut(&node)) else {
            return;
        };
        // The demand now waits for this dial, so report a timeout if the deadline passes first.
        if matches!(demand.reason, ReachError::NotFound | ReachError::TooManySessions) {
            demand.reason = ReachError::Open(OpenError::TimedOut);
        }
        // Alternate between the two secrets, because the peer may have either during a rotation.
        let secret = (demand.failures % 2) as u8;
        let fresh = || Box::new(Peer { secret, ..Peer::new(spec.clone(), instance) });
        let peer = self.peers.get_or_insert_with(node, fresh);
        peer.last_epoch = peer.last_epoch.max(epoch);
        cx.learn_name(&spec);
        debug!(cx, "dialing on demand", peer = node);
        let opened = self.open_to(cx, Origin::For(slot), spec.addresses().into());
        self.set_dialing(slot, opened.ok());
        if let Some(peer) = self.peers.get_mut(node) {
            peer.dial_kind = kind;
        }
        if let Err(error) = opened {
            self.on_demand_dial_error(cx, node, DialError::Open(error));
        }
    }

    /// Cancels an on-demand dial because the node's address has changed.
    pub(super) fn abandon_dial(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let peer = self.peers.get(node).filter(|peer| peer.dial_kind != 0);
        let Some(connection) = peer.and_then(|peer| peer.dialing) else { return };
        if self.remove(cx, connection).is_some() {
            cx.act(Action::Close { connection, reason: CloseReason::Surplus, flush: false });
        }
        self.on_demand_dial_error(cx, node, DialError::Open(OpenError::TimedOut));
    }

    /// Handles a failed on-demand dial. The manager is not notified.
    pub(in crate::connections) fn on_demand_dial_error(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        error: DialError,
    ) {
        self.set_dialing(Slot::membership(node), None);
        debug!(cx, "dial failed", peer = node, reason = error);
        // Resume the manager's dial if it wants this peer. Otherwise the entry is no longer needed.
        match self.peers.get_mut(node).filter(|peer| peer.session.is_none()) {
            Some(peer) if peer.is_persistent || peer.is_probed => self.ensure_dial_timer(cx, node),
            Some(_) => {
                self.peers.remove(node);
                cx.routes.forget(node);
            }
            None => {}
        }
        let demand = self.on_demand.as_mut().and_then(|state| state.demands.get_mut(&node));
        let Some(demand) = demand.filter(|it| it.reason != ReachError::NotEnabled) else {
            return cx.on_demand(Step::Poll(node));
        };
        // Back off longer if the peer has left its cluster, because it will not rejoin within
        // milliseconds.
        let has_left = error == DialError::Closed(CloseReason::Refused(Refusal::NotWanted));
        // Each failure quadruples the delay, up to 128 times `RETRY_DELAY`.
        let delay = RETRY_DELAY * (1 << (2 * demand.failures + 6 * u32::from(has_left)).min(7));
        demand.next_dial = cx.now + delay / 2 + self.random.up_to(delay / 2);
        demand.failures += 1;
        demand.reason = reason_of(error);
        demand.needs_lookup = !has_answered(error);
        cx.on_demand(Step::Poll(node));
    }

    /// Records that a dialed node's hello does not offer sessions on demand.
    pub(in crate::connections) fn on_not_enabled(&mut self, node: NodeId) {
        if let Some(demand) = self.on_demand.as_mut().and_then(|it| it.demands.get_mut(&node)) {
            demand.reason = ReachError::NotEnabled;
        }
    }

    /// Dials the lanes of a session, or asks the peer to dial them if it is the connector.
    pub(super) fn open_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        let has_dialed = peer.session.as_ref().is_some_and(|session| session.is_connector);
        peer.wants_lanes = true;
        if has_dialed {
            self.dial_missing_lanes(cx, node);
        } else if self.supports_on_demand(cx, node) {
            send(cx, node, OnDemandMessage::Lanes);
        }
    }
}

/// Whether the error is a refusal by the dialed node itself, which confirms its address.
const fn has_answered(error: DialError) -> bool {
    use Refusal::{AlreadyConnected, NoSession, SimultaneousDial, TooMany};
    matches!(
        error,
        DialError::Closed(CloseReason::Refused(
            AlreadyConnected | NoSession | SimultaneousDial | TooMany
        ))
    )
}

const fn reason_of(error: DialError) -> ReachError {
    match error {
        DialError::Open(error) => ReachError::Open(error),
        DialError::Closed(CloseReason::Refused(Refusal::TooMany)) => ReachError::PeerIsFull,
        DialError::Closed(reason) => ReachError::Closed(reason),
    }
}
