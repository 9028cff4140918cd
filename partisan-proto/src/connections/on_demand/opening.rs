//! The wait for a session on demand: its dials and its deadline.
//!
//! All senders share one wait. After a failure they fail at once for 1 to 4 s. Later waits for that node
//! end with their first failed dial, so a dead node does not cost each sender the whole timeout.

use alloc::boxed::Box;

use super::{Need, Users, send};
use crate::connections::{Connections, Origin, Peer, Slot};
use crate::interface::{Action, Context, DialError, Gate, Step};
use crate::types::{CloseReason, Duration, Instant, NodeId, OpenError, ReachError, Refusal};
use crate::wire::{DIALS_ON_DEMAND, DIALS_PREFERRED, DIALS_VOTER, OnDemandMessage};

/// The most nodes for which senders wait, and the most whose failure the node remembers.
const MAX_DEMANDS: usize = 4_096;
/// How long senders fail at once after a first failure. It doubles with the next two.
const FAILURE_TIME: Duration = Duration::from_secs(1);
/// How long a wait for a node that has failed before outlasts the last question for it.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// The pause after a first failed dial, and between two looks for room. The first grows up to 128 times this.
pub(super) const RETRY: Duration = Duration::from_millis(20);

/// The wait for one session.
#[derive(Debug)]
pub(super) struct Demand {
    need: Need,
    deadline: Instant,
    next_dial: Instant,
    failures: u32,
    /// Why there is no session yet.
    pub(super) reason: ReachError,
    /// Whether the known address has led to no such node.
    pub(super) doubts_address: bool,
    /// Whether the peer was asked to dial the lanes of the present session.
    has_asked_for_lanes: bool,
}

impl Demand {
    pub(super) const fn dial_at(&mut self, at: Instant) {
        (self.next_dial, self.doubts_address) = (at, false);
    }

    pub(super) fn on_session_ended(&mut self, now: Instant, is_agreed: bool) {
        self.has_asked_for_lanes = false;
        self.dial_at(if is_agreed { now } else { now + RETRY });
    }
}

impl Connections {
    /// Begins the wait for a session with a node, unless it has begun or is needless.
    pub(crate) fn demand(&mut self, cx: &mut Context<'_>, node: NodeId, need: Need) {
        let Some(state) = &mut self.on_demand else { return };
        if let Some(demand) = state.demands.get_mut(&node) {
            demand.need = demand.need.max(need);
            return;
        }
        if !cx.routes.awaits_session(node)
            || (need == Need::Preferred && cx.routes.is_crowded(node))
        {
            return;
        }
        state.failed.remove(&node);
        cx.routes.set_gate(node, Some(Gate::Closed));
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
            doubts_address: false,
            has_asked_for_lanes: false,
        };
        state.demands.insert(node, demand);
        self.cancel_end(cx, node);
        cx.on_demand(Step::Poll(node));
    }

    /// Ends the wait for a node, and lets the senders go on or fail. Returns whether a failure is news.
    pub(crate) fn end_wait(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        failure: Option<ReachError>,
    ) -> bool {
        let Some(state) = &mut self.on_demand else { return false };
        state.demands.remove(&node);
        let Some(reason) = failure.filter(|_| cx.routes.session(node).is_none()) else {
            cx.routes.open_gate(node);
            return false;
        };
        state.counters.failed += 1;
        let failures = &mut state.addresses.entry(cx.config, node).failures;
        let is_news = *failures == 0;
        let pause = FAILURE_TIME * (1 << (*failures).min(2));
        *failures = failures.saturating_add((reason != ReachError::TooManySessions).into());
        self.suspend_dials(cx, node, Gate::Failed(reason), pause);
        is_news
    }

    /// Ends the wait for a session that has no room. Returns `false` if a sender requires it by now.
    pub(crate) fn end_crowded_wait(&mut self, cx: &mut Context<'_>, node: NodeId) -> bool {
        let Some(state) = &mut self.on_demand else { return false };
        let demand = state.demands.get(&node).filter(|it| it.need == Need::Preferred);
        let Some(demand) = demand.filter(|_| cx.routes.session(node).is_none()) else {
            return false;
        };
        let config = &cx.config.on_demand;
        // Each further dial would make a full peer of 0.1.3 evict a session.
        let backoff = match demand.reason {
            ReachError::PeerIsFull => config.idle.max(config.timeout),
            _ => config.timeout,
        };
        state.demands.remove(&node);
        self.suspend_dials(cx, node, Gate::Crowded, backoff);
        true
    }

    fn suspend_dials(&mut self, cx: &mut Context<'_>, node: NodeId, gate: Gate, backoff: Duration) {
        let Some(state) = &mut self.on_demand else { return };
        if state.failed.len() >= MAX_DEMANDS
            && let Some((other, _)) = state.failed.pop_first()
        {
            cx.routes.set_gate(other, None);
            cx.on_demand(Step::Poll(other));
        }
        state.failed.insert(node, cx.now + backoff);
        cx.routes.set_gate(node, Some(gate));
        cx.on_demand(Step::Poll(node));
    }

    /// Lets senders wait again after a failure. Returns when that is due.
    pub(super) fn poll_failure(&mut self, cx: &mut Context<'_>, node: NodeId) -> Option<Instant> {
        let failed = &mut self.on_demand.as_mut()?.failed;
        if *failed.get(&node)? <= cx.now {
            failed.remove(&node);
            cx.routes.set_gate(node, None);
        }
        failed.get(&node).copied()
    }

    /// Takes the next step toward a session. Returns when the one after it is due.
    pub(super) fn poll_demand(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let has_session = self.live_session(node).is_some();
        let is_ending = self.is_ending(node);
        let demand = self.on_demand.as_mut()?.demands.get_mut(&node)?;
        let deadline = demand.deadline;
        let reason = demand.reason;
        if is_ending {
            // The end has its own deadline.
            demand.deadline = cx.now + cx.config.on_demand.timeout;
            return None;
        }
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
        let is_over = deadline <= cx.now || reason == ReachError::NotEnabled;
        let next = if is_over { None } else { self.seek(cx, users, node) };
        if next.is_none() {
            let reason = self.on_demand.as_ref()?.demands.get(&node)?.reason;
            cx.on_demand(Step::Failed(node, reason));
        }
        next.map(|next| next.min(deadline))
    }

    /// Dials a node, or asks for its address. Returns when to look again, or `None` to give up.
    fn seek(&mut self, cx: &mut Context<'_>, users: &impl Users, node: NodeId) -> Option<Instant> {
        let peer = self.peers.get(node);
        let is_busy = peer.is_some_and(|peer| peer.dialling.is_some() || peer.session.is_some());
        let is_dialing = peer.is_some_and(|peer| peer.dialling.is_some());
        let state = self.on_demand.as_mut()?;
        let demand = state.demands.get_mut(&node)?;
        let entry = state.addresses.entry(cx.config, node);
        let can_dial = entry.known.as_ref().is_some_and(|(_, spec)| !spec.addresses().is_empty());
        let mut next = demand.deadline;
        // Another program may have the address now, and stay silent.
        let is_slow = is_dialing && demand.deadline <= cx.now + cx.config.on_demand.timeout / 2;
        if demand.doubts_address || is_slow || !can_dial {
            next = state.addresses.ask(cx, node);
            let entry = state.addresses.entry(cx.config, node);
            if entry.failures > 0 || entry.is_dead {
                let rtt = self.rtt.get();
                // A node without an address answers by dialing this one.
                let timeout =
                    if can_dial { rtt.overlay(ANSWER_TIME) } else { rtt.dial(ANSWER_TIME) };
                let answered = entry.asked_at.map(|at| at + timeout);
                next = next.min(answered.filter(|at| *at > cx.now)?);
            }
        }
        if is_busy || !can_dial {
            // A dial of the manager may end without news.
            return Some(next.min(cx.now + 8 * RETRY));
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
        if demand.need == Need::Preferred
            && (demand.reason == ReachError::PeerIsFull || !self.has_spare_room(cx))
        {
            cx.on_demand(Step::Crowded(node));
            return Some(cx.now + RETRY);
        }
        let must_wait = is_required && !self.can_dial_more(cx);
        if !is_voter && (must_wait || !self.make_room(cx, users)) {
            self.on_demand.as_mut()?.demands.get_mut(&node)?.reason = ReachError::TooManySessions;
            return Some(cx.now + RETRY);
        }
        self.dial_on_demand(cx, node, DIALS_ON_DEMAND | purpose);
        Some(next.min(cx.now + 8 * RETRY))
    }

    /// `kind` holds the bits for the hello.
    fn dial_on_demand(&mut self, cx: &mut Context<'_>, node: NodeId, kind: u32) {
        let epoch = self.remembered_epoch(node);
        let slot = Slot::membership(node);
        let Some(state) = &mut self.on_demand else { return };
        let known = state.addresses.get(node).and_then(|entry| entry.known.clone());
        let Some(((instance, spec), demand)) = known.zip(state.demands.get_mut(&node)) else {
            return;
        };
        if matches!(demand.reason, ReachError::NotFound | ReachError::TooManySessions) {
            demand.reason = ReachError::Open(OpenError::TimedOut);
        }
        // The node may have either of two secrets.
        let secret = (demand.failures % 2) as u8;
        let fresh = || Box::new(Peer { secret, ..Peer::new(spec.clone(), instance) });
        let peer = self.peers.get_or_insert_with(node, fresh);
        peer.last_epoch = peer.last_epoch.max(epoch);
        let opened = self.open_to(cx, Origin::For(slot), spec.addresses().into());
        self.set_dialling(slot, opened.ok());
        if let Some(peer) = self.peers.get_mut(node) {
            peer.dial_kind = kind;
        }
        if let Err(error) = opened {
            self.on_demand_dial_failed(cx, node, DialError::Open(error));
        }
    }

    /// Gives up a dial on demand, since its node has another address now.
    pub(super) fn abandon_dial(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let peer = self.peers.get(node).filter(|peer| peer.dial_kind != 0);
        let Some(connection) = peer.and_then(|peer| peer.dialling) else { return };
        if self.remove(cx, connection).is_some() {
            cx.act(Action::Close { connection, reason: CloseReason::Surplus, flush: false });
        }
        self.on_demand_dial_failed(cx, node, DialError::Open(OpenError::TimedOut));
    }

    /// A dial on demand has failed. The manager learns nothing of it.
    pub(in crate::connections) fn on_demand_dial_failed(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        error: DialError,
    ) {
        self.set_dialling(Slot::membership(node), None);
        match self.peers.get_mut(node).filter(|peer| peer.session.is_none()) {
            Some(peer) if peer.kept || peer.probed => self.dial_unless_due(cx, node),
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
        // A node that has left its cluster does not change its mind within milliseconds.
        let has_left = error == DialError::Closed(CloseReason::Refused(Refusal::NotWanted));
        let pause = RETRY * (1 << (2 * demand.failures + 6 * u32::from(has_left)).min(7));
        demand.next_dial = cx.now + pause / 2 + self.random.up_to(pause / 2);
        demand.failures += 1;
        demand.reason = reason_of(error);
        demand.doubts_address = !has_answered(error);
        cx.on_demand(Step::Poll(node));
    }

    /// The hello of a dialed node shows that it takes no session on demand.
    pub(in crate::connections) fn on_not_enabled(&mut self, node: NodeId) {
        if let Some(demand) = self.on_demand.as_mut().and_then(|it| it.demands.get_mut(&node)) {
            demand.reason = ReachError::NotEnabled;
        }
    }

    /// Dials the lanes of a session, or asks the peer for that.
    pub(super) fn open_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        let has_dialed = peer.session.as_ref().is_some_and(|session| session.dialled);
        peer.lanes = true;
        if has_dialed {
            self.dial_missing_lanes(cx, node);
        } else if self.shares_sessions(cx, node) {
            send(cx, node, OnDemandMessage::Lanes);
        }
    }
}

/// Whether the dialed node itself has ended the attempt, so that its address is right.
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
