//! Enforces `max_sessions`, the limit on sessions on demand.
//!
//! - **State:** the backlog of incoming handshakes, and the time of the next eviction. The slots in
//!   use are counted from the peers.
//! - **Inputs:** requests for a session slot.
//! - **Outputs:** whether a slot is free, and how many sessions to evict.
//! - **Invariant:** the backlog is FIFO, and bounded in length and time.
//!
//! At the limit, a *required* session evicts the session that has been idle longest. A *preferred*
//! session, which a publisher requests, evicts nothing, and the publisher relays instead. A
//! publisher cycles through all its subscribers, so it would always evict the session that it needs
//! next.
//!
//! An eviction takes one round trip. An incoming handshake waits for it in a backlog, because a
//! redial would take three more round trips, and another peer could take the free slot meanwhile.

use alloc::vec::Vec;

use super::{Demands, RETRY_DELAY};
use crate::config::{Config, OnDemandConfig};
use crate::connections::peers::{Peer, Peers};
use crate::interface::{Context, Step};
use crate::types::rtt::Rtt;
use crate::types::{ConnectionId, Incarnation, Instant, NodeId};
use crate::wire::{DIALS_ON_DEMAND, DIALS_PREFERRED};

/// The maximum number of handshakes in the backlog. Further peers are refused, and redial.
const MAX_BACKLOG: usize = 32;

/// The handshakes that wait for a session slot, and the pace of evictions.
#[derive(Debug, Default)]
pub(crate) struct SessionLimit {
    /// Oldest first.
    backlog: Vec<BacklogEntry>,
    /// The earliest time for the next search for idle sessions.
    next_eviction: Instant,
}

/// The handshake of an authenticated peer that waits for a free session slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogEntry {
    pub(crate) node: NodeId,
    pub(crate) connection: ConnectionId,
    /// The incarnation in this node's hello.
    pub(crate) local_incarnation: Incarnation,
    pub(crate) deadline: Instant,
}

impl SessionLimit {
    /// Adds a handshake to the backlog. Returns `false` if that is full, or if all slots are taken
    /// by dials, which cannot be evicted.
    pub(crate) fn enqueue(
        &mut self,
        cx: &mut Context<'_>,
        slots: Slots<'_>,
        rtt: Rtt,
        node: NodeId,
        connection: ConnectionId,
    ) -> bool {
        if self.backlog.len() >= MAX_BACKLOG || slots.required_dials() >= slots.config.max_sessions
        {
            return false;
        }

        // Wait long enough for newly opened sessions to finish their first exchange, after which
        // they can be evicted.
        let deadline = cx.now + rtt.dial(RETRY_DELAY).min(cx.config.on_demand.timeout / 2);
        let local_incarnation = cx.me.instance.incarnation;
        self.backlog.push(BacklogEntry { node, connection, local_incarnation, deadline });
        cx.on_demand(Step::Poll(node));
        true
    }

    pub(crate) fn first(&self) -> Option<BacklogEntry> {
        self.backlog.first().copied()
    }

    /// Removes the first handshake, and wakes the next.
    pub(crate) fn dequeue(&mut self, cx: &mut Context<'_>) {
        self.backlog.remove(0);
        if let Some(next) = self.first() {
            cx.on_demand(Step::Poll(next.node));
        }
    }

    /// With no slot free, returns how many sessions must close so that every waiting demand and
    /// handshake gets one. Returns `None` if the last eviction is too recent.
    pub(crate) fn begin_eviction(
        &mut self,
        now: Instant,
        slots: Slots<'_>,
        demands: &Demands,
    ) -> Option<usize> {
        if now < self.next_eviction {
            return None;
        }
        self.next_eviction = now + RETRY_DELAY;

        let wanted = (demands.waiting_for_slots() + self.backlog.len()).max(1);
        Some(slots.used() + wanted - slots.config.max_sessions)
    }
}

/// Counts the session slots that are in use. The number of peers serves as a cheap upper bound.
#[derive(Clone, Copy)]
pub(crate) struct Slots<'a> {
    peers: &'a Peers,
    config: &'a OnDemandConfig,
}

impl<'a> Slots<'a> {
    pub(crate) const fn of(peers: &'a Peers, config: &'a Config) -> Self {
        Self { peers, config: &config.on_demand }
    }

    pub(crate) fn has_free(self) -> bool {
        let max = self.config.max_sessions;
        self.peers.len() < max || self.used() < max
    }

    /// Whether a slot is free for a preferred session. A quarter of the slots is reserved for
    /// required sessions, because a busy publisher's sessions are never idle enough to evict.
    pub(crate) fn has_spare(self) -> bool {
        let max = self.config.max_sessions;
        self.used() < max - max.div_ceil(4)
    }

    pub(crate) fn is_over_limit(self) -> bool {
        let max = self.config.max_sessions;
        self.peers.len() > max && self.used() > max
    }

    /// Whether one more required session may be dialed. Dials cannot be evicted, so nodes that
    /// filled all their slots with dials would deadlock in each other's backlogs.
    pub(crate) fn can_dial_more(self) -> bool {
        let max_dials = self.config.max_dials();
        self.peers.len() < max_dials || self.required_dials() < max_dials
    }

    /// How many sessions and dials count toward `max_sessions`.
    fn used(self) -> usize {
        let counts = |peer: &Peer| match peer.session() {
            Some(session) => session.is_bounded(),
            None => peer.dial_kind() & !DIALS_PREFERRED == DIALS_ON_DEMAND,
        };
        self.peers.iter().filter(|(_, peer)| counts(peer)).count()
    }

    fn required_dials(self) -> usize {
        let is_dialed =
            |peer: &Peer| peer.session().is_none() && peer.dial_kind() == DIALS_ON_DEMAND;
        self.peers.iter().filter(|(_, peer)| is_dialed(peer)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::session::NewSession;
    use crate::connections::table::Table;
    use crate::connections::tests::fixture::{accepted_session, environment};
    use crate::interface::testing::id;

    #[test]
    fn a_full_node_evicts_one_session_for_each_waiting_handshake() {
        let mut env = environment();
        env.config.on_demand.max_sessions = 4;
        let cx = &mut env.context();
        let mut peers = Peers::default();
        for number in 1..=4 {
            assert!(Slots::of(&peers, cx.config).has_free());
            let new = NewSession { is_on_demand: true, ..accepted_session(number) };
            peers.begin_session(cx, &mut Table::default(), &new, None);
        }
        let slots = Slots::of(&peers, cx.config);
        assert!(!slots.has_free());

        let mut limit = SessionLimit::default();
        for number in [5, 6] {
            let connection = ConnectionId::accepted(number as u64);
            assert!(limit.enqueue(cx, slots, Rtt::default(), id(number), connection));
        }

        let demands = Demands::default();
        assert_eq!(limit.begin_eviction(cx.now, slots, &demands), Some(2));
        assert_eq!(limit.begin_eviction(cx.now, slots, &demands), None, "evictions are paced");
    }
}
