//! Enforces `max_sessions`, the limit on sessions on demand.
//!
//! At the limit, a *required* session evicts the session that has been idle longest. A *preferred*
//! session, which a publisher requests, evicts nothing, and the publisher relays instead. A
//! publisher cycles through all its subscribers, so it would always evict the session that it needs
//! next.
//!
//! An eviction takes one round trip. An incoming handshake waits for it in a backlog, because a
//! redial would take three more round trips, and another peer could take the free slot meanwhile.

use super::opening::RETRY_DELAY;
use super::{OverlayState, Users};
use crate::connections::{Connections, Peer};
use crate::interface::{Context, Step};
use crate::types::{ConnectionId, Incarnation, Instant, NodeId, ReachError, Refusal};
use crate::wire::{DIALS_ON_DEMAND, DIALS_PREFERRED};

/// The maximum number of handshakes in the backlog. Further peers are refused, and redial.
const MAX_BACKLOG: usize = 32;

/// The handshake of an authenticated peer that waits for a free session slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct BacklogEntry {
    node: NodeId,
    connection: ConnectionId,
    /// The incarnation in this node's hello.
    local_incarnation: Incarnation,
    deadline: Instant,
}

impl Connections {
    /// Admits or refuses a peer's request for a session on demand, or adds it to the backlog.
    pub(crate) fn on_demand_request(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        connection: ConnectionId,
        is_for_leases: bool,
        can_relay: bool,
    ) {
        let Some(state) = self.on_demand.as_ref().filter(|state| !state.has_left) else {
            return self.refuse(cx, connection, Refusal::NotWanted);
        };
        let backlog_len = state.backlog.len();
        let is_admitted = match can_relay {
            // Sessions for leases are exempt from the limit.
            _ if is_for_leases => true,
            // The peer can relay instead, so no session is evicted for it.
            true => self.has_spare_capacity(cx),
            // A required session may evict another, but must not overtake the backlog.
            false => backlog_len == 0 && self.try_free_slot(cx, users),
        };
        if is_admitted {
            self.admit(cx, connection);
        } else if !can_relay
            && backlog_len < MAX_BACKLOG
            && self.required_dials() < cx.config.on_demand.max_sessions
            && let Some(node) = self.admissible_peer(cx, connection)
            && let Some(state) = &mut self.on_demand
        {
            // Wait long enough for newly opened sessions to finish their first exchange, after
            // which they can be evicted.
            let deadline =
                cx.now + self.rtt.get().dial(RETRY_DELAY).min(cx.config.on_demand.timeout / 2);
            let local_incarnation = cx.me.instance.incarnation;
            state.backlog.push(BacklogEntry { node, connection, local_incarnation, deadline });
            cx.on_demand(Step::Poll(node));
        } else {
            self.refuse_as_full(cx, connection);
        }
    }

    /// Admits or refuses the first handshake in the backlog, if it comes from `node`. Returns when
    /// to poll again.
    pub(super) fn poll_backlog(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let first = *self.on_demand.as_ref()?.backlog.first().filter(|it| it.node == node)?;
        let is_valid = first.local_incarnation == cx.me.instance.incarnation
            && self.admissible_peer(cx, first.connection).is_some()
            && self.on_demand.as_ref().is_some_and(|state| !state.has_left);
        if !is_valid {
            // The peer dials again if it still needs a session.
            self.refuse(cx, first.connection, Refusal::NoSession);
        } else if self.try_free_slot(cx, users) {
            self.admit(cx, first.connection);
        } else if cx.now < first.deadline {
            return Some(cx.now + RETRY_DELAY);
        } else {
            self.refuse_as_full(cx, first.connection);
        }
        let backlog = &mut self.on_demand.as_mut()?.backlog;
        backlog.remove(0);
        cx.on_demand(Step::Poll(backlog.first()?.node));
        None
    }

    fn refuse_as_full(&mut self, cx: &mut Context<'_>, connection: ConnectionId) {
        self.on_demand.iter_mut().for_each(|state| state.counters.refused += 1);
        self.refuse(cx, connection, Refusal::TooMany);
    }

    /// Exempts a session that carries lease messages from the limit, if either node is a voter.
    /// Lease servers that are not voters exchange only introductions.
    pub(crate) fn on_lease_traffic(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        node: NodeId,
        is_answer: bool,
    ) {
        let peer = self.on_demand.as_ref().and_then(|_| self.peers.get_mut(node));
        if let Some(session) = peer.and_then(|peer| peer.session.as_mut()) {
            // Replies do not count, because a node that holds no leases also replies to a voter's
            // introduction, but never sends it a request.
            session.is_for_leases |=
                users.is_voter(node) || (!is_answer && users.is_voter(cx.me.instance.node));
        }
    }

    /// How many sessions and dials count toward `max_sessions`.
    pub(super) fn bounded_sessions(&self) -> usize {
        let counts = |peer: &Peer| match &peer.session {
            Some(session) => {
                session.overlay_state != OverlayState::Inside && !session.is_for_leases
            }
            None => peer.dial_kind & !DIALS_PREFERRED == DIALS_ON_DEMAND,
        };
        self.peers.values().filter(|peer| counts(peer)).count()
    }

    /// Whether one more required session may be dialed. Dials cannot be evicted, so nodes that
    /// filled all their slots with dials would deadlock in each other's backlogs.
    pub(super) fn can_dial_more(&self, cx: &Context<'_>) -> bool {
        let max_dials = cx.config.on_demand.max_dials();
        self.peers.len() < max_dials || self.required_dials() < max_dials
    }

    fn required_dials(&self) -> usize {
        let is_dialed = |peer: &Peer| peer.session.is_none() && peer.dial_kind == DIALS_ON_DEMAND;
        self.peers.values().filter(|peer| is_dialed(peer)).count()
    }

    /// Whether a slot is free for a preferred session. A quarter of the slots is reserved for
    /// required sessions, because a busy publisher's sessions are never idle enough to evict.
    pub(super) fn has_spare_capacity(&self, cx: &Context<'_>) -> bool {
        let max = cx.config.on_demand.max_sessions;
        self.bounded_sessions() < max - max.div_ceil(4)
    }

    /// Returns whether a session slot is free. If none is, starts to evict idle sessions.
    pub(super) fn try_free_slot(&mut self, cx: &mut Context<'_>, users: &impl Users) -> bool {
        let max = cx.config.on_demand.max_sessions;
        // Check `peers.len()` first, because it is a cheap upper bound on the session count.
        if self.peers.len() < max || self.bounded_sessions() < max {
            return true;
        }
        let Some(state) = self.on_demand.as_mut().filter(|it| it.next_eviction <= cx.now) else {
            return false;
        };
        state.next_eviction = cx.now + RETRY_DELAY;
        // Evict enough sessions to free a slot for every waiting demand and handshake.
        let waiting = state.demands.values().filter(|it| it.reason == ReachError::TooManySessions);
        let wanted = (waiting.count() + state.backlog.len()).max(1);
        self.evict(cx, users, self.bounded_sessions() + wanted - max);
        false
    }
}
