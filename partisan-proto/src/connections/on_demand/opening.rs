//! Opens a session on demand: address lookups, dials, retries and the deadline.
//!
//! - **State:** a [`Demand`] for each node on which senders wait, the backoffs, and the address book.
//! - **Inputs:** senders' needs, addresses, failed dials, the start and end of sessions, and polls.
//! - **Outputs:** the gates at which senders wait, lookups, and for each poll a [`DemandStep`].
//! - **Invariant:** a demand succeeds or fails by its deadline, which only a close in progress extends.
//!
//! All senders to one node share one [`Demand`]. After it fails, senders fail immediately for a
//! backoff of 1 to 4 s. Later demands for that node give up after one failed dial and an unanswered
//! lookup, so that a dead node does not cost every sender the full timeout.

use alloc::sync::Arc;

use super::addresses::Addresses;
use super::{Need, OnDemandCounters};
use crate::config::Config;
use crate::connections::dial::Backoff;
use crate::connections::peers::Peer;
use crate::connections::session::{NewSession, Session};
use crate::interface::{self, Context, DialError, Gate, Step, Timer};
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{
    CloseReason, Duration, Epoch, Instance, Instant, NodeId, NodeSpec, OpenError, ReachError,
    Refusal,
};
use crate::wire::AddressAnnouncement;

/// The maximum number of pending demands, and also of nodes in backoff.
const MAX_DEMANDS: usize = 4_096;
/// How long senders fail immediately after the first failed demand. It doubles with each of the
/// next two failures.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// How long to wait for the reply to an address lookup of a node that has failed before.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial backoff after a failed dial, which grows by up to 128 times. Also the interval for
/// polling for a free session slot.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The sessions for which this node's senders wait.
#[derive(Debug, Default)]
pub(crate) struct Demands {
    addresses: Addresses,
    demands: OrderedMap<NodeId, Demand>,
    /// The nodes in backoff, with its expiry. Until then, senders fail or relay immediately.
    failed: OrderedMap<NodeId, Instant>,
    /// This node has left its cluster, and has had no peer since.
    has_left: bool,
    pub(crate) counters: OnDemandCounters,
}

/// A pending request for a session with one node, on which senders wait.
#[derive(Debug)]
struct Demand {
    need: Need,
    deadline: Instant,
    next_dial: Instant,
    failures: u32,
    /// Why there is no session yet.
    reason: ReachError,
    /// Whether the cached address may be stale, so that a new lookup is needed.
    needs_lookup: bool,
    /// Whether the peer was asked to dial the lanes of the present session.
    has_asked_for_lanes: bool,
}

impl Demand {
    const fn dial_at(&mut self, at: Instant) {
        self.next_dial = at;
        self.needs_lookup = false;
    }

    fn on_session_ended(&mut self, now: Instant, is_agreed: bool) {
        self.has_asked_for_lanes = false;
        self.dial_at(if is_agreed { now } else { now + RETRY_DELAY });
    }
}

/// What a pending demand needs next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DemandStep {
    Wait(Instant),
    /// The session exists, but its lanes must be opened.
    OpenLanes {
        deadline: Instant,
    },
    /// A dial is due. Poll at `poll_at` after it, or at `retry_at` if no session slot is free.
    Dial {
        need: Need,
        is_peer_full: bool,
        poll_at: Instant,
        retry_at: Instant,
    },
}

/// A node to dial, as the address book knows it.
pub(crate) struct DialTarget {
    pub(crate) instance: Instance,
    pub(crate) spec: Arc<NodeSpec>,
    pub(crate) last_epoch: Epoch,
    /// The index of the secret to prove.
    pub(crate) secret: u8,
}

/// The start and end of a demand.
impl Demands {
    /// Records a demand, unless one exists or no session is needed. Returns whether it is new.
    pub(crate) fn insert(&mut self, cx: &mut Context<'_>, node: NodeId, need: Need) -> bool {
        if let Some(demand) = self.demands.get_mut(&node) {
            demand.need = demand.need.max(need);
            return false;
        }
        // A sender that can relay does not open a session while this node or the peer is full.
        if !cx.routes.awaits_session(node)
            || (need == Need::Preferred && cx.routes.is_at_session_limit(node))
        {
            return false;
        }

        self.failed.remove(&node);
        let has_failed = self.addresses.get(node).is_some_and(|entry| entry.has_failed);
        cx.routes.set_gate(node, Some(if has_failed { Gate::Retrying } else { Gate::Closed }));

        if self.demands.len() >= MAX_DEMANDS {
            cx.on_demand(Step::Failed(node, ReachError::TooManySessions));
            return false;
        }
        if cx.me.stopping || node == cx.me.instance.node {
            cx.on_demand(Step::Failed(node, ReachError::NotFound));
            return false;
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
        self.demands.insert(node, demand);
        true
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.demands.contains_key(&node)
    }

    /// Completes the demand for a node, so that its senders resume or fail. Returns `true` for the
    /// first failure since the node's last sign of life.
    pub(crate) fn complete(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        failure: Option<ReachError>,
    ) -> bool {
        self.demands.remove(&node);
        // A failure is void if a session has opened in the meantime.
        let (Some(reason), None) = (failure, cx.routes.session(node)) else {
            cx.routes.open_gate(node);
            return false;
        };

        self.counters.failed += 1;
        let entry = self.addresses.entry(cx.config, node);
        entry.has_failed = true;
        let is_first_failure = entry.failures == 0;
        let delay = FAILURE_BACKOFF * (1 << entry.failures.min(2));
        // Reaching the local session limit is not the peer's fault, so it does not count.
        if reason != ReachError::TooManySessions {
            entry.failures = entry.failures.saturating_add(1);
        }

        self.suspend_dials(cx, node, Gate::Failed(reason), delay);
        is_first_failure
    }

    /// Drops the demand for a preferred session for which no slot is free. Returns `false` if a
    /// sender has since made it required, or the session has opened.
    pub(crate) fn abandon_preferred(&mut self, cx: &mut Context<'_>, node: NodeId) -> bool {
        let Some(demand) = self.demands.get(&node) else { return false };
        if demand.need != Need::Preferred || cx.routes.session(node).is_some() {
            return false;
        }

        // Back off longer from a peer at its limit, because its sessions must become idle first.
        let config = &cx.config.on_demand;
        let backoff = match demand.reason {
            ReachError::PeerIsFull => config.idle.max(config.timeout),
            _ => config.timeout,
        };
        self.demands.remove(&node);
        self.suspend_dials(cx, node, Gate::AtCapacity, backoff);
        true
    }

    /// Suspends dials to a node for `backoff`, during which its senders find `gate`.
    fn suspend_dials(&mut self, cx: &mut Context<'_>, node: NodeId, gate: Gate, backoff: Duration) {
        // Bound the table by ending another node's backoff early.
        if self.failed.len() >= MAX_DEMANDS
            && let Some((other, _)) = self.failed.pop_first()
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
        self.failed.insert(node, cx.now + backoff);
        cx.routes.set_gate(node, Some(gate));
        cx.on_demand(Step::Poll(node));
    }

    /// Fails all demands and clears the address book, because this node has left its cluster or is
    /// stopping.
    pub(crate) fn fail_all(&mut self, cx: &mut Context<'_>) {
        self.addresses = Addresses::default();
        self.has_left = true;
        cx.timers.cancel(Timer::Addresses);
        cx.timers.cancel(Timer::WantSessions);

        self.failed.keys().for_each(|node| cx.on_demand(Step::Poll(*node)));
        while let Some((node, _)) = self.demands.pop_first() {
            cx.on_demand(Step::Failed(node, ReachError::NotFound));
        }
    }

    pub(crate) const fn has_left(&self) -> bool {
        self.has_left
    }

    /// A session in the overlay means that this node is in a cluster again.
    pub(crate) const fn on_entered_overlay(&mut self) {
        self.has_left = false;
    }

    /// Records a new session, whether inside or outside the overlay.
    pub(crate) fn on_session_begun(&mut self, cx: &mut Context<'_>, new: NewSession) {
        let NewSession { instance, spec, epoch, is_on_demand, .. } = new;
        self.addresses.on_session(cx.config, interface::Peer { instance, spec, epoch });
        if self.failed.remove(&instance.node).is_some() {
            cx.routes.set_gate(instance.node, None);
        }

        match is_on_demand {
            true => self.counters.opened += 1,
            false => self.on_entered_overlay(),
        }
        cx.on_demand(Step::Poll(instance.node));
    }

    /// Records a closed session, whether inside or outside the overlay.
    pub(crate) fn on_session_ended(
        &mut self,
        cx: &mut Context<'_>,
        session: &Session,
        is_agreed: bool,
    ) {
        let node = session.node();
        match self.demands.get_mut(&node) {
            Some(demand) => demand.on_session_ended(cx.now, is_agreed),
            None if cx.routes.is_paused(node) => cx.routes.set_gate(node, None),
            None => {}
        }

        self.counters.idle += u64::from(is_agreed);
        self.counters.lost += u64::from(!is_agreed && !session.is_in_overlay());
        cx.on_demand(Step::Poll(node));
    }
}

/// Polls and dials.
impl Demands {
    /// Clears a node's backoff if it has expired. Otherwise returns when it expires.
    pub(crate) fn poll_backoff(&mut self, cx: &mut Context<'_>, node: NodeId) -> Option<Instant> {
        if *self.failed.get(&node)? <= cx.now {
            self.failed.remove(&node);
            cx.routes.set_gate(node, None);
        }
        self.failed.get(&node).copied()
    }

    /// Advances the demand for a node. Returns `None` if it needs no further poll.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        peer: Option<&Peer>,
        rtt: Rtt,
        node: NodeId,
    ) -> Option<DemandStep> {
        let demand = self.demands.get_mut(&node)?;
        let Demand { deadline, reason, .. } = *demand;
        let session = peer.and_then(Peer::session);

        // A close in progress has its own deadline, so restart the demand's.
        if session.is_some_and(Session::is_closing) {
            demand.deadline = cx.now + cx.config.on_demand.timeout;
            return None;
        }

        // Wait for all lanes to open, but settle for a partial session at the deadline.
        if session.is_some_and(Session::is_live) {
            if cx.routes.was_full(node) || deadline <= cx.now {
                cx.on_demand(Step::Opened(node));
                return None;
            }
            return match core::mem::replace(&mut demand.has_asked_for_lanes, true) {
                true => Some(DemandStep::Wait(deadline)),
                false => Some(DemandStep::OpenLanes { deadline }),
            };
        }

        let has_failed = deadline <= cx.now || reason == ReachError::NotEnabled;
        let step = if has_failed { None } else { self.dial_or_look_up(cx, peer, rtt, node) };
        if step.is_none() {
            cx.on_demand(Step::Failed(node, reason));
        }
        step
    }

    /// Looks up a node's address if necessary, and decides whether a dial is due. Returns `None` if
    /// the demand has failed.
    fn dial_or_look_up(
        &mut self,
        cx: &mut Context<'_>,
        peer: Option<&Peer>,
        rtt: Rtt,
        node: NodeId,
    ) -> Option<DemandStep> {
        let demand = self.demands.get(&node)?;
        let entry = self.addresses.entry(cx.config, node);
        let can_dial = entry.known.as_ref().is_some_and(|(_, spec)| !spec.addresses().is_empty());
        let is_dialing = peer.and_then(Peer::dialing).is_some();
        let mut next = demand.deadline;

        // A slow dial also triggers a lookup, because another program may have taken the address
        // and may never reply.
        let is_slow = is_dialing && demand.deadline <= cx.now + cx.config.on_demand.timeout / 2;
        if demand.needs_lookup || is_slow || !can_dial {
            next = next.min(self.addresses.look_up(cx, node));

            // For a node that is probably dead, the demand fails when the lookup times out.
            let entry = self.addresses.entry(cx.config, node);
            if entry.failures > 0 || entry.is_dead {
                // A node without an address answers by dialing this one.
                let timeout =
                    if can_dial { rtt.overlay(LOOKUP_TIMEOUT) } else { rtt.dial(LOOKUP_TIMEOUT) };
                let lookup_deadline = entry.last_lookup? + timeout;
                if lookup_deadline <= cx.now {
                    return None;
                }
                next = next.min(lookup_deadline);
            }
        }

        // Keep polling, because a dial that the manager requested may end without waking this
        // demand.
        let poll_at = next.min(cx.now + 8 * RETRY_DELAY);
        if is_dialing || peer.and_then(Peer::session).is_some() || !can_dial {
            return Some(DemandStep::Wait(poll_at));
        }
        if demand.next_dial > cx.now {
            return Some(DemandStep::Wait(next.min(demand.next_dial)));
        }

        let is_peer_full = demand.reason == ReachError::PeerIsFull;
        let retry_at = demand.deadline.min(cx.now + RETRY_DELAY);
        Some(DemandStep::Dial { need: demand.need, is_peer_full, poll_at, retry_at })
    }

    /// Records that a node is about to be dialed, and returns its cached address.
    pub(crate) fn begin_dial(&mut self, cx: &Context<'_>, node: NodeId) -> Option<DialTarget> {
        let (instance, spec) = self.addresses.get(node)?.known.clone()?;
        let demand = self.demands.get_mut(&node)?;
        cx.learn_name(&spec);
        debug!(cx, "dialing on demand", peer = node);

        // The demand now waits for this dial, so report a timeout if the deadline passes first.
        if matches!(demand.reason, ReachError::NotFound | ReachError::TooManySessions) {
            demand.reason = ReachError::Open(OpenError::TimedOut);
        }

        // Alternate between the two secrets, because the peer may have either during a rotation.
        let secret = (demand.failures % 2) as u8;
        Some(DialTarget { instance, spec, last_epoch: self.last_epoch(node), secret })
    }

    /// Handles a failed on-demand dial. The manager is not notified.
    pub(crate) fn on_dial_failed(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        node: NodeId,
        error: DialError,
    ) {
        debug!(cx, "dial failed", peer = node, reason = error);

        if let Some(demand) = self.demands.get_mut(&node)
            && demand.reason != ReachError::NotEnabled
        {
            // Each failure quadruples the delay, up to 128 times `RETRY_DELAY`. Back off longer if
            // the peer has left its cluster, because it will not rejoin within milliseconds.
            let has_left = error == DialError::Closed(CloseReason::Refused(Refusal::NotWanted));
            let doublings = (2 * demand.failures + 6 * u32::from(has_left)).min(7);
            demand.next_dial = cx.now + backoff.jitter(RETRY_DELAY * (1 << doublings));

            demand.failures += 1;
            demand.reason = reason_of(error);
            demand.needs_lookup = !has_answered(error);
        }
        cx.on_demand(Step::Poll(node));
    }

    /// Records why a demand has no session yet.
    pub(crate) fn set_reason(&mut self, node: NodeId, reason: ReachError) {
        if let Some(demand) = self.demands.get_mut(&node) {
            demand.reason = reason;
        }
    }

    /// How many demands wait for a free session slot.
    pub(crate) fn waiting_for_slots(&self) -> usize {
        self.demands.values().filter(|demand| demand.reason == ReachError::TooManySessions).count()
    }
}

/// What is known of other nodes.
impl Demands {
    pub(crate) fn cached_spec(&self, node: NodeId) -> Option<&NodeSpec> {
        let (_, spec) = self.addresses.get(node)?.known.as_ref()?;
        Some(spec)
    }

    /// Returns the cached epoch of the last session with a node, which outlives its `Peer` entry.
    pub(crate) fn last_epoch(&self, node: NodeId) -> Epoch {
        self.addresses.get(node).and_then(|entry| entry.epoch).unwrap_or(Epoch(0))
    }

    /// Stores a node's address, and returns whether the entry changed. An older incarnation
    /// replaces a newer one only if sessions with the newer one have failed to open.
    pub(crate) fn cache_address(
        &mut self,
        config: &Config,
        instance: Instance,
        spec: &Arc<NodeSpec>,
    ) -> bool {
        if spec.id() != instance.node {
            return false;
        }

        let entry = self.addresses.entry(config, instance.node);
        let is_new = entry.known.as_ref().is_none_or(|(known, _)| {
            *known < instance || (*known > instance && entry.failures > 0)
        });
        if is_new {
            entry.known = Some((instance, spec.clone()));
        }
        is_new
    }

    pub(crate) fn on_lookups(&mut self, cx: &mut Context<'_>, from: NodeId, sought: &[NodeId]) {
        self.addresses.on_lookups(cx, from, sought);
    }

    /// Broadcasts the pending lookups and this node's address. `broadcast` returns whether it
    /// succeeded.
    pub(crate) fn broadcast_address(
        &mut self,
        cx: &mut Context<'_>,
        broadcast: impl FnOnce(&mut Context<'_>, &AddressAnnouncement) -> bool,
    ) {
        let Some(announcement) = self.addresses.announcement(cx) else { return };
        if broadcast(cx, &announcement) {
            self.counters.broadcasts += 1;
            self.addresses.on_announced(cx.now, &announcement);
        }
        self.addresses.schedule_rest(cx, |node| self.demands.contains_key(node));
    }

    /// Makes senders wait only briefly for a node that the directory has declared dead. They still
    /// get one lookup and one dial, because the node may have restarted.
    pub(crate) fn on_declared_dead(&mut self, cx: &mut Context<'_>, dead: Instance) {
        let entry = self.addresses.entry(cx.config, dead.node);
        // The report is stale if a newer incarnation is known.
        if entry.known.as_ref().is_some_and(|(known, _)| *known > dead) {
            return;
        }

        entry.is_dead = true;
        if let Some(demand) = self.demands.get_mut(&dead.node) {
            demand.needs_lookup = true;
            cx.on_demand(Step::Poll(dead.node));
        }
    }

    /// Resets the failure state and backoff of a node that has shown that it is alive.
    pub(crate) fn on_sign_of_life(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.addresses.on_sign_of_life(cx.config, node);

        // Keep the backoff for a peer at its session limit, because each further dial would make it
        // evict a session.
        if cx.routes.is_at_session_limit(node) {
            return;
        }

        // End the backoff now, or else let a pending demand dial immediately.
        if let Some(until) = self.failed.get_mut(&node) {
            *until = cx.now;
        } else if let Some(demand) = self.demands.get_mut(&node) {
            demand.dial_at(cx.now);
        } else {
            return;
        }
        cx.on_demand(Step::Poll(node));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::fixture::{dialable, environment};
    use crate::interface::Environment;
    use crate::interface::testing::{id, instance};

    fn demand_for_node_1() -> (Environment, Demands) {
        let mut env = environment();
        env.routes.enable_on_demand(false);
        let mut demands = Demands::default();
        assert!(demands.insert(&mut env.context(), id(1), Need::Required));
        (env, demands)
    }

    #[test]
    fn a_demand_waits_for_an_address_then_dials_until_its_deadline() {
        let (mut env, mut demands) = demand_for_node_1();
        let cx = &mut env.context();
        let rtt = Rtt::default();
        assert!(matches!(demands.poll(cx, None, rtt, id(1)), Some(DemandStep::Wait(_))));

        demands.cache_address(cx.config, instance(1), &dialable(1));
        assert!(matches!(demands.poll(cx, None, rtt, id(1)), Some(DemandStep::Dial { .. })));

        cx.now = demands.demands.get(&id(1)).unwrap().deadline;
        assert_eq!(demands.poll(cx, None, rtt, id(1)), None);
    }

    #[test]
    fn a_sign_of_life_ends_the_backoff_of_a_failed_demand() {
        let (mut env, mut demands) = demand_for_node_1();
        let cx = &mut env.context();
        demands.complete(cx, id(1), Some(ReachError::NotFound));
        assert_eq!(demands.poll_backoff(cx, id(1)), Some(cx.now + FAILURE_BACKOFF));
        assert!(!demands.insert(cx, id(1), Need::Required));

        demands.on_sign_of_life(cx, id(1));
        assert_eq!(demands.poll_backoff(cx, id(1)), None);
        assert!(demands.insert(cx, id(1), Need::Required));
    }
}
