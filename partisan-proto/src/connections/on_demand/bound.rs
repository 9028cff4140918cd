//! The bound on sessions on demand: `max_sessions`.
//!
//! At the bound, a required session evicts the longest idle one. A publisher cycles through all its
//! subscribers, so it would always evict the session that it needs next. It relays instead.
//!
//! An eviction takes a round trip. A peer's handshake waits for it in a backlog, because a new dial would
//! take three more, and by then another peer could have taken the room.

use super::opening::RETRY;
use super::{Standing, Users};
use crate::connections::{Connections, Peer};
use crate::interface::{Context, Step};
use crate::types::{ConnectionId, Incarnation, Instant, NodeId, ReachError, Refusal};
use crate::wire::{DIALS_ON_DEMAND, DIALS_PREFERRED};

/// The maximum number of handshakes that wait for room. Further peers are refused, and dial again.
const MAX_BACKLOG: usize = 32;

/// The handshake of an authenticated peer that waits for room.
#[derive(Clone, Copy, Debug)]
pub(super) struct Applicant {
    node: NodeId,
    connection: ConnectionId,
    /// The incarnation in this node's hello.
    own: Incarnation,
    deadline: Instant,
}

impl Connections {
    /// Decides on the request of a peer, or queues it until there is room.
    pub(crate) fn on_demand_knock(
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
        let ahead = state.backlog.len();
        let is_admitted = match can_relay {
            _ if is_for_leases => true,
            true => self.has_spare_room(cx),
            false => ahead == 0 && self.make_room(cx, users),
        };
        if is_admitted {
            self.admit(cx, connection);
        } else if !can_relay
            && ahead < MAX_BACKLOG
            && self.required_dials() < cx.config.on_demand.max_sessions
            && let Some(node) = self.admissible_peer(cx, connection)
            && let Some(state) = &mut self.on_demand
        {
            // Sessions that have just begun can be evicted once they have carried their first exchange.
            let deadline = cx.now + self.rtt.get().dial(RETRY).min(cx.config.on_demand.timeout / 2);
            let own = cx.me.instance.incarnation;
            state.backlog.push(Applicant { node, connection, own, deadline });
            cx.on_demand(Step::Poll(node));
        } else {
            self.refuse_as_full(cx, connection);
        }
    }

    /// Admits or refuses the first handshake of the backlog, if it is this node's. Returns when to
    /// look again.
    pub(super) fn poll_backlog(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let first = *self.on_demand.as_ref()?.backlog.first().filter(|it| it.node == node)?;
        let is_valid = first.own == cx.me.instance.incarnation
            && self.admissible_peer(cx, first.connection).is_some()
            && self.on_demand.as_ref().is_some_and(|state| !state.has_left);
        if !is_valid {
            // The peer dials again if it still needs a session.
            self.refuse(cx, first.connection, Refusal::NoSession);
        } else if self.make_room(cx, users) {
            self.admit(cx, first.connection);
        } else if cx.now < first.deadline {
            return Some(cx.now + RETRY);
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

    /// Exempts a session that carries lease messages from the bound, if either node is a voter. Other
    /// lease servers only introduce themselves to each other.
    pub(crate) fn on_votes(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        node: NodeId,
        is_answer: bool,
    ) {
        let peer = self.on_demand.as_ref().and_then(|_| self.peers.get_mut(node));
        if let Some(session) = peer.and_then(|peer| peer.session.as_mut()) {
            // A node without leases answers a voter's introduction too, but never asks it anything.
            session.is_for_leases |=
                users.is_voter(node) || (!is_answer && users.is_voter(cx.me.instance.node));
        }
    }

    /// How many sessions and dials count toward `max_sessions`.
    pub(super) fn bounded_sessions(&self) -> usize {
        let counts = |peer: &Peer| match &peer.session {
            Some(session) => session.standing != Standing::Inside && !session.is_for_leases,
            None => peer.dial_kind & !DIALS_PREFERRED == DIALS_ON_DEMAND,
        };
        self.peers.values().filter(|peer| counts(peer)).count()
    }

    /// Whether one more required session may be dialed. Dials cannot be evicted, so nodes that used all
    /// their room for them would deadlock in each other's backlogs.
    pub(super) fn can_dial_more(&self, cx: &Context<'_>) -> bool {
        let max_dials = cx.config.on_demand.max_sessions.max(2) - 1;
        self.peers.len() < max_dials || self.required_dials() < max_dials
    }

    fn required_dials(&self) -> usize {
        let is_dialed = |peer: &Peer| peer.session.is_none() && peer.dial_kind == DIALS_ON_DEMAND;
        self.peers.values().filter(|peer| is_dialed(peer)).count()
    }

    /// Whether there is room for a preferred session. A quarter is reserved for required ones,
    /// because they could not evict the sessions of a busy publisher.
    pub(super) fn has_spare_room(&self, cx: &Context<'_>) -> bool {
        let max = cx.config.on_demand.max_sessions;
        self.bounded_sessions() < max - max.div_ceil(4)
    }

    /// Whether there is room for one more session. If not, idle ones begin to end.
    pub(super) fn make_room(&mut self, cx: &mut Context<'_>, users: &impl Users) -> bool {
        let max = cx.config.on_demand.max_sessions;
        if self.peers.len() < max || self.bounded_sessions() < max {
            return true;
        }
        let Some(state) = self.on_demand.as_mut().filter(|it| it.next_eviction <= cx.now) else {
            return false;
        };
        state.next_eviction = cx.now + RETRY;
        let waiting = state.demands.values().filter(|it| it.reason == ReachError::TooManySessions);
        let wanted = (waiting.count() + state.backlog.len()).max(1);
        self.evict(cx, users, self.bounded_sessions() + wanted - max);
        false
    }
}
