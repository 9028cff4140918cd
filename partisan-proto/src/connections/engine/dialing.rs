//! Starts the dials of peers, contacts and demands, and passes each failure to the dial's owner.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Engine;
use crate::connections::Slot;
use crate::connections::contacts::ContactDial;
use crate::connections::handshake::claims;
use crate::connections::on_demand::{self, DemandStep, Need, Slots, Users};
use crate::connections::peers::Peer;
use crate::connections::session::Session;
use crate::connections::table::Origin;
use crate::interface::{Contact, ContactId, Context, DialError, Step};
use crate::types::{
    Address, CloseReason, ConnectionId, Duration, Instance, Instant, NodeId, NodeSpec, OpenError,
    ReachError,
};
use crate::wire::{DIALS_ON_DEMAND, DIALS_PREFERRED, DIALS_VOTER, OnDemandMessage};

/// How long a session of an earlier local incarnation stays open before it is closed, because
/// acknowledgments for that incarnation may still be in flight.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(1);

impl Engine {
    /// Handles [`Change::Keep`](crate::interface::Change::Keep).
    pub(crate) fn keep(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &Arc<NodeSpec>,
        is_patient: bool,
    ) {
        let node = instance.node;
        if node == cx.me.instance.node || cx.me.stopping {
            return;
        }

        let is_outdated = self.peers.keep(cx, &mut self.backoff, instance, spec, is_patient);
        if is_outdated && let Some(session) = self.peers.session_mut(node) {
            claims::ping_outdated(cx, &mut self.table, session);
        }

        // A session that began as a probe has only the membership connection.
        self.dial_missing_lanes(cx, node);
    }

    /// Dials every missing session and lane. Also closes the sessions of earlier local
    /// incarnations, because their peers must learn the new one.
    pub(crate) fn verify(&mut self, cx: &mut Context<'_>) {
        let nodes: Vec<_> = self.peers.nodes().collect();
        for node in nodes {
            if let Some(session) = self.peers.live_session(node)
                && session.local_incarnation() < cx.me.instance.incarnation
            {
                self.drain_session(cx, node, CloseReason::Requested, FINAL_ACK_TIMEOUT);
            }
            self.peers.verify(cx, node);
            self.dial_missing_lanes(cx, node);
        }
    }

    /// Dials the slot if it still needs a connection.
    pub(crate) fn dial(&mut self, cx: &mut Context<'_>, slot: Slot) {
        if slot.is_membership() && self.peers.is_outside_overlay(slot.node) {
            // A session on demand already exists, so move it into the overlay instead of dialing.
            self.request_admission(cx, slot.node);
        } else if let Err(error) = self.peers.dial(cx, &mut self.table, slot) {
            self.on_dial_failed(cx, slot, DialError::Open(error));
        }
    }

    pub(crate) fn probe_at(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &Arc<NodeSpec>,
        addresses: &Arc<[Address]>,
    ) {
        if let Err(error) = self.peers.probe_at(cx, &mut self.table, instance, spec, addresses) {
            self.on_dial_failed(cx, Slot::membership(instance.node), DialError::Open(error));
        }
    }

    pub(super) fn dial_missing_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for slot in self.peers.lanes_to_dial(node) {
            // A lane with a pending timer is in backoff, and is dialed when that timer fires.
            if !slot.is_scheduled(cx) {
                self.dial(cx, slot);
            }
        }
    }

    /// Dials the lanes of a session, or asks the peer to dial them if it is the connector.
    pub(crate) fn open_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.peers.want_lanes(node);
        if self.peers.session(node).is_some_and(Session::is_connector) {
            self.dial_missing_lanes(cx, node);
        } else if self.supports_on_demand(cx, node) {
            on_demand::send(cx, node, OnDemandMessage::Lanes);
        }
    }

    /// Handles a dial that failed at any point before its handshake completed.
    pub(super) fn on_dial_failed(&mut self, cx: &mut Context<'_>, slot: Slot, error: DialError) {
        if let Some(demands) = &mut self.demands
            && slot.is_membership()
            && self.peers.get(slot.node).is_some_and(Peer::is_dialed_on_demand)
        {
            self.peers.on_demand_dial_failed(cx, slot.node);
            demands.on_dial_failed(cx, &mut self.backoff, slot.node, error);
        } else {
            self.peers.on_dial_failed(cx, &mut self.backoff, slot, error);
        }
    }

    /// Breaks the tie when both nodes dial at once. Returns `true` if this node has the smaller
    /// identifier and its own dial is already in the handshake.
    pub(crate) fn wins_simultaneous_dial(&self, cx: &Context<'_>, node: NodeId) -> bool {
        let of_peer = self.peers.get(node).and_then(Peer::dialing);
        let mut dials = self.contacts.connections_to(node).chain(of_peer);
        cx.me.instance.node < node && dials.any(|id| self.table.handshake(id).is_some())
    }

    /// Returns the peer of a handshake that awaits admission, unless a session with that peer or a
    /// dial of this node has made it obsolete.
    pub(crate) fn admissible_peer(&self, cx: &Context<'_>, id: ConnectionId) -> Option<NodeId> {
        let handshake = self.table.handshake(id)?;
        let node = handshake.applicant()?;
        let is_obsolete =
            !handshake.is_admissible(&self.peers) || self.wins_simultaneous_dial(cx, node);
        (!is_obsolete && !cx.me.stopping).then_some(node)
    }

    /// Closes a redundant dial: another connection has already reached the node.
    pub(crate) fn close_redundant_dial(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        origin: Origin,
    ) {
        self.table.abort(cx, id, CloseReason::Surplus);
        match origin {
            Origin::ForContact(contact) => {
                match self.contacts.dialed_by(origin).and_then(|dial| dial.reached()) {
                    Some(node) => self.on_contact_connected(cx, contact, node),
                    None => _ = self.contacts.remove(contact),
                }
            }
            Origin::For(slot) => self.peers.on_dial_redundant(slot.node, id),
            Origin::Identify(_) | Origin::Accepted => {}
        }
    }
}

/// Contacts.
impl Engine {
    /// Starts dialing a contact, with a backoff if it has failed before.
    pub(crate) fn add_contact(
        &mut self,
        cx: &mut Context<'_>,
        id: ContactId,
        target: &Contact,
        wants_lanes: bool,
        failures: u32,
    ) {
        self.contacts.insert(id, ContactDial::new(target.clone(), wants_lanes, failures));
        match failures {
            0 => self.dial_contact(cx, id),
            _ => self.backoff.dial_contact_later(cx, id, target, failures),
        }
    }

    pub(crate) fn dial_contact(&mut self, cx: &mut Context<'_>, id: ContactId) {
        let connected = self.contacts.dial(cx, &mut self.table, &mut self.backoff, &self.peers, id);
        if let Some(node) = connected {
            self.on_contact_connected(cx, id, node);
        }
    }

    /// A contact turned out to be a node that is already connected.
    fn on_contact_connected(&mut self, cx: &mut Context<'_>, contact: ContactId, node: NodeId) {
        if self.peers.is_outside_overlay(node) {
            self.contacts.await_admission(contact, node);
            self.request_admission(cx, node);
        } else {
            self.contacts.on_reached(cx, contact, node);
        }
    }
}

/// Demands.
impl Engine {
    /// Advances the demand for a node. Returns when to poll again.
    pub(crate) fn poll_demand(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        match self.demands.as_mut()?.poll(cx, self.peers.get(node), self.rtt.get(), node)? {
            DemandStep::Wait(until) => Some(until),
            DemandStep::OpenLanes { deadline } => {
                self.open_lanes(cx, node);
                Some(deadline)
            }
            DemandStep::Dial { need, is_peer_full, poll_at, retry_at } => {
                let Some(kind) = self.find_slot(cx, users, node, need, is_peer_full) else {
                    return Some(retry_at);
                };

                if let Some(target) = self.demands.as_mut()?.begin_dial(cx, node)
                    && let Err(error) = self.peers.dial_on_demand(cx, &mut self.table, target, kind)
                {
                    self.on_dial_failed(cx, Slot::membership(node), DialError::Open(error));
                }
                Some(poll_at)
            }
        }
    }

    /// Finds a session slot for a dial on demand. Returns the dial's `DIALS_*` flags if it may start.
    fn find_slot(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
        need: Need,
        is_peer_full: bool,
    ) -> Option<u32> {
        let slots = Slots::of(&self.peers, cx.config);
        match need {
            // A preferred session evicts nothing, so its senders relay if either node is full.
            Need::Preferred if is_peer_full || !slots.has_spare() => {
                cx.on_demand(Step::AtCapacity(node));
                None
            }

            // Sessions with voters are exempt from the session limit.
            _ if users.is_voter(node) => Some(DIALS_ON_DEMAND | DIALS_VOTER),
            Need::Preferred => Some(DIALS_ON_DEMAND | DIALS_PREFERRED),
            Need::Required => {
                if slots.can_dial_more() && self.try_free_slot(cx, users) {
                    return Some(DIALS_ON_DEMAND);
                }
                self.demands.as_mut()?.set_reason(node, ReachError::TooManySessions);
                None
            }
        }
    }

    /// Cancels an on-demand dial because the node's address has changed.
    pub(crate) fn abandon_dial(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get(node)
            && peer.is_dialed_on_demand()
            && let Some(id) = peer.dialing()
        {
            self.table.abort(cx, id, CloseReason::Surplus);
            self.on_dial_failed(cx, Slot::membership(node), DialError::Open(OpenError::TimedOut));
        }
    }
}
