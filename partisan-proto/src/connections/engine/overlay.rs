//! Moves a session into and out of the overlay without reconnecting.
//!
//! A manager sees the same events as it would without sessions on demand:
//!
//! - When it wants a peer that has a session on demand, this node sends an admission request
//!   (`Knock`). The peer replies `Admitted` or `Refused`, and both managers get the changes of a
//!   handshake.
//! - When it releases a peer, this node sends `Released`, and both managers get the changes of a
//!   goodbye. The connections stay open, so monitors, calls and messages are unaffected.
//!
//! The two nodes must converge on whether their session is in the overlay. Simultaneous requests or
//! a faulty peer can cause any message in any state, so every conflict resolves to "outside". A
//! node always sends `Released` when it takes a session out of the overlay, and it does so on any
//! sign that the peer considers the session to be outside.

use super::Engine;
use crate::connections::peers::Peer;
use crate::connections::session::OverlayState;
use crate::connections::{Slot, on_demand};
use crate::interface::{Change, ContactId, Context, DialError, Notification};
use crate::types::{CloseReason, ConnectionId, Incarnation, NodeId, Refusal};
use crate::wire::{FEATURE_ON_DEMAND, OnDemandMessage};

impl Engine {
    /// Whether both nodes of a session have enabled sessions on demand.
    pub(crate) fn supports_on_demand(&self, cx: &Context<'_>, node: NodeId) -> bool {
        self.demands.is_some() && cx.routes.has_feature(node, FEATURE_ON_DEMAND)
    }

    /// Asks the peer's manager to admit a session into the overlay, if the local manager wants that
    /// peer. Does nothing while a close can no longer be canceled.
    pub(super) fn request_admission(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get(node) else { return };
        let has_contact = self.contacts.has_waiting_at(node);
        if !peer.is_wanted() && !has_contact {
            return;
        }

        // As in a handshake, a join through a contact reports no known incarnation.
        let known = (!has_contact).then_some(peer.incarnation());
        self.cancel_close(cx, node);
        if let Some((session, _)) = self.peers.live_session_mut(node) {
            session.request_admission(cx, known);
        }
    }

    pub(crate) fn on_admission_request(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        known: Option<Incarnation>,
    ) {
        // The request shows that the peer considers the session to be outside the overlay.
        self.leave_overlay(cx, node);
        self.cancel_close(cx, node);
        if let Some((session, spec)) = self.peers.live_session_mut(node) {
            session.on_admission_request(cx, spec, known);
        }
    }

    /// Handles the local manager's decision on an admission request within a session. Ignores
    /// connections that are still in their handshake.
    pub(crate) fn on_admission_decision(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        refusal: Option<Refusal>,
    ) {
        let Some(node) = self.table.open(id).map(|open| open.slot().node) else { return };
        let Some((session, _)) = self.peers.live_session_mut(node) else { return };
        if session.overlay_state() != OverlayState::AwaitingManager {
            return;
        }

        if let Some(refusal) = refusal {
            session.stay_outside();
            self.table.counters.refused += 1;
            cx.notify(Notification::PeerRefused { node: Some(node), refusal });
            on_demand::send(cx, node, OnDemandMessage::Refused(refusal));
            Slot::membership(node).ensure_scheduled(cx);
        } else {
            on_demand::send(cx, node, OnDemandMessage::Admitted);
            self.enter_overlay(cx, node, None);
        }
    }

    /// Handles the peer's admission of a session into the overlay.
    pub(crate) fn on_admitted(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let contact = self.contacts.waiting_at(node).pop();
        let is_wanted = contact.is_some() || self.peers.get(node).is_some_and(Peer::is_wanted);
        let Some((session, _)) = self.peers.live_session_mut(node) else { return };

        match session.overlay_state() {
            OverlayState::Inside => {}
            OverlayState::AwaitingPeer if is_wanted && !session.is_closing() => {
                self.enter_overlay(cx, node, contact)
            }
            // This node did not ask, or no longer wants the peer. Make both sides agree on "outside".
            _ => {
                session.stay_outside();
                on_demand::send(cx, node, OnDemandMessage::Released);
            }
        }
    }

    pub(crate) fn on_admission_refused(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        refusal: Refusal,
    ) {
        let Some((session, _)) = self.peers.live_session_mut(node) else { return };
        match session.overlay_state() {
            OverlayState::AwaitingPeer => session.stay_outside(),
            OverlayState::Outside | OverlayState::AwaitingManager => {}
            // Both nodes requested admission at once, and this node has admitted the peer's
            // request.
            OverlayState::Inside if refusal == Refusal::SimultaneousDial => return,
            OverlayState::Inside => return self.leave_overlay(cx, node),
        }
        self.table.counters.refused_by_peer += 1;

        let contacts = self.contacts.waiting_at(node);
        match refusal {
            Refusal::StaleIncarnation(_) | Refusal::Removed(_) | Refusal::DuplicateName => {
                cx.change(Change::Outdated { refusal });
            }
            // A peer may report only that its own incarnations have left the cluster.
            Refusal::NotMember(upto)
                if upto <= session.instance().incarnation && contacts.is_empty() =>
            {
                cx.change(Change::NotMember { node, upto });
            }
            _ => {}
        }

        // From here on, handle the refusal like a failed dial.
        let error = DialError::Closed(CloseReason::Refused(refusal));
        for contact in contacts {
            self.contacts.on_dial_failed(cx, &mut self.backoff, contact, error);
        }
        self.peers.on_admission_refused(cx, &mut self.backoff, node, error);
    }

    /// Moves a session into the overlay. The manager sees it as dialed for `contact`, and any other
    /// contacts that wait for it count as reached.
    fn enter_overlay(&mut self, cx: &mut Context<'_>, node: NodeId, contact: Option<ContactId>) {
        if let Some(contact) = contact {
            self.contacts.remove(contact);
        }
        for other in self.contacts.waiting_at(node) {
            self.contacts.on_reached(cx, other, node);
        }

        self.peers.on_entered_overlay(cx, node);
        if let Some(demands) = &mut self.demands {
            demands.on_entered_overlay();
        }

        let wants_lanes =
            contact.is_some() || self.peers.get(node).is_some_and(Peer::is_persistent);
        let Some((session, spec)) = self.peers.live_session_mut(node) else { return };
        session.enter_overlay(cx, spec, contact);
        if wants_lanes && !session.is_complete() {
            self.open_lanes(cx, node);
        }
    }

    /// Releases a peer that the manager no longer needs. Returns `false` if its session cannot
    /// continue on demand and must close.
    pub(crate) fn release_from_overlay(&mut self, cx: &mut Context<'_>, node: NodeId) -> bool {
        let Some(peer) = self.peers.get(node) else { return false };

        // A dial on demand must survive the release too.
        let can_continue = self.supports_on_demand(cx, node) || peer.is_dialed_on_demand();
        if can_continue {
            self.peers.release(cx, node);
            self.leave_overlay(cx, node);
        }
        can_continue
    }

    /// Takes a session out of the overlay, if it is inside. Both managers see a disconnect, while
    /// the other components keep using the session.
    pub(crate) fn leave_overlay(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some((session, spec)) = self.peers.live_session_mut(node) else { return };
        if !session.is_in_overlay() {
            return;
        }
        let stay = session.age(cx.now);
        session.leave_overlay(cx, spec);

        self.manager_check.on_peer_unwanted();
        if let Some(demands) = &mut self.demands {
            demands.counters.released += 1;
        }
        self.peers.on_left_overlay(cx, &mut self.backoff, node, stay);
    }
}
