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

use alloc::vec::Vec;

use super::ending::Usage;
use super::{Users, has_users, send};
use crate::connections::session::Session;
use crate::connections::{Connections, Slot};
use crate::interface::{self, Change, ContactId, Context, DialError, Notification, Step};
use crate::types::{ChannelId, CloseReason, ConnectionId, Duration, Incarnation, NodeId, Refusal};
use crate::wire::{FEATURE_ON_DEMAND, OnDemandMessage};

/// Whether a session is part of the overlay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::connections) enum OverlayState {
    Inside,
    Outside,
    /// This node has requested admission, and waits for the peer's manager.
    AwaitingPeer,
    /// The peer has requested admission, and waits for this node's manager.
    AwaitingManager,
}

impl Connections {
    /// Whether there is a session with a node that the manager does not know of.
    pub(crate) fn is_outside_overlay(&self, node: NodeId) -> bool {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        session.is_some_and(|session| session.overlay_state != OverlayState::Inside)
    }

    /// Whether both nodes of a session have enabled sessions on demand.
    pub(super) fn supports_on_demand(&self, cx: &Context<'_>, node: NodeId) -> bool {
        self.on_demand.is_some() && cx.routes.has_feature(node, FEATURE_ON_DEMAND)
    }

    /// Asks the peer's manager to admit a session into the overlay, if the local manager wants that
    /// peer. Does nothing while a close can no longer be canceled.
    pub(in crate::connections) fn request_admission(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let has_contact = !self.contacts_at(node).is_empty();
        let peer =
            self.peers.get(node).filter(|peer| peer.is_persistent || peer.is_probed || has_contact);
        // As in a handshake, a join through a contact reports no known incarnation.
        let Some(known) = peer.map(|peer| (!has_contact).then_some(peer.incarnation)) else {
            return;
        };
        self.cancel_close(cx, node);
        if self.overlay_state(node) == Some(OverlayState::Outside) && !self.is_closing(node) {
            self.set_overlay_state(node, OverlayState::AwaitingPeer);
            cx.timers.cancel(Slot::membership(node).timer());
            send(cx, node, OnDemandMessage::Knock { known });
        }
    }

    /// Requests admission for a contact that has turned out to have a session outside the overlay.
    pub(in crate::connections) fn request_admission_for(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        if let Some(dial) = self.contacts.get_mut(&contact) {
            dial.reached = Some(node);
            dial.dialing = None;
        }
        self.request_admission(cx, node);
    }

    pub(super) fn on_admission_request(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        known: Option<Incarnation>,
    ) {
        // The request shows that the peer considers the session to be outside the overlay.
        self.leave_overlay(cx, node);
        self.cancel_close(cx, node);
        match self.overlay_state(node) {
            // Both nodes requested admission at once, and the smaller identifier wins.
            Some(OverlayState::AwaitingPeer) if cx.me.instance.node < node => {
                send(cx, node, OnDemandMessage::Refused(Refusal::SimultaneousDial));
            }
            Some(OverlayState::Outside | OverlayState::AwaitingPeer) if !self.is_closing(node) => {
                let (Some(peer), Some(connection)) =
                    (self.session_peer(node), cx.routes.control_connection(node))
                else {
                    return;
                };
                self.set_overlay_state(node, OverlayState::AwaitingManager);
                let interface::Peer { instance, spec, .. } = peer;
                cx.change(Change::Knock { connection, instance, spec, known });
            }
            _ => {}
        }
    }

    /// Handles the local manager's decision on an admission request within a session. Ignores
    /// connections that are still in their handshake.
    pub(in crate::connections) fn on_admission_decision(
        &mut self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        refusal: Option<Refusal>,
    ) {
        let Some(node) = self.peer_of(connection) else { return };
        match refusal {
            _ if self.overlay_state(node) != Some(OverlayState::AwaitingManager) => {}
            None => {
                send(cx, node, OnDemandMessage::Admitted);
                let is_local_request = false;
                self.enter_overlay(cx, node, is_local_request);
            }
            Some(refusal) => {
                self.set_overlay_state(node, OverlayState::Outside);
                self.counters.refused += 1;
                cx.notify(Notification::PeerRefused { node: Some(node), refusal });
                send(cx, node, OnDemandMessage::Refused(refusal));
                self.ensure_dial_timer(cx, node);
            }
        }
    }

    pub(super) fn on_admitted(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.is_outside_overlay(node) {
            return;
        }
        let is_wanted =
            self.peers.get(node).is_some_and(|peer| peer.is_persistent || peer.is_probed);
        let has_asked = self.overlay_state(node) == Some(OverlayState::AwaitingPeer);
        if has_asked && (is_wanted || !self.contacts_at(node).is_empty()) && !self.is_closing(node)
        {
            let is_local_request = true;
            return self.enter_overlay(cx, node, is_local_request);
        }
        // This node did not ask, or no longer wants the peer. Make both sides agree on "outside".
        self.set_overlay_state(node, OverlayState::Outside);
        send(cx, node, OnDemandMessage::Released);
    }

    pub(super) fn on_admission_refused(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        refusal: Refusal,
    ) {
        match self.overlay_state(node) {
            Some(OverlayState::AwaitingPeer) => self.set_overlay_state(node, OverlayState::Outside),
            Some(OverlayState::Outside | OverlayState::AwaitingManager) => {}
            // Both nodes requested admission at once, and this node has admitted the peer's
            // request.
            Some(OverlayState::Inside) if refusal == Refusal::SimultaneousDial => return,
            Some(OverlayState::Inside) => return self.leave_overlay(cx, node),
            None => return,
        }
        self.counters.refused_by_peer += 1;
        let peer_incarnation = self.live_session(node).map(|session| session.instance.incarnation);
        match refusal {
            Refusal::StaleIncarnation(_) | Refusal::Removed(_) | Refusal::DuplicateName => {
                cx.change(Change::Outdated { refusal });
            }
            // A peer may report only that its own incarnations have left the cluster.
            Refusal::NotMember(upto)
                if Some(upto) <= peer_incarnation && self.contacts_at(node).is_empty() =>
            {
                cx.change(Change::NotMember { node, upto });
            }
            _ => {}
        }
        // From here on, handle the refusal like a failed dial.
        let error = DialError::Closed(CloseReason::Refused(refusal));
        for contact in self.contacts_at(node) {
            self.on_contact_dial_failed(cx, contact, error);
        }
        let Some(peer) = self.peers.get_mut(node).filter(|it| it.is_persistent || it.is_probed)
        else {
            return;
        };
        peer.last_failure = Some(error);
        peer.failures = peer.failures.saturating_add(1);
        let failures = peer.failures;
        cx.notify(Notification::DialFailed { node: Some(node), error, failures });
        if core::mem::take(&mut peer.is_probed) && !peer.is_persistent {
            cx.change(Change::ProbeFailed { node, error });
        } else {
            self.dial_later(cx, Slot::membership(node), failures);
        }
    }

    /// Moves a session into the overlay, and notifies the manager. `is_local_request` is true if
    /// this node requested the admission.
    fn enter_overlay(&mut self, cx: &mut Context<'_>, node: NodeId, is_local_request: bool) {
        let Some(interface::Peer { instance, spec, epoch }) = self.session_peer(node) else {
            return;
        };
        let mut contacts = self.contacts_at(node);
        // One contact is reported with `PeerUp`, as if it was dialed. The rest count as reached.
        let contact = if is_local_request { contacts.pop() } else { None };
        contact.into_iter().for_each(|contact| _ = self.remove_contact(contact));
        for contact in contacts {
            self.remove_contact(contact);
            cx.change(Change::ContactReached { contact, node });
        }
        self.set_overlay_state(node, OverlayState::Inside);
        self.on_demand.iter_mut().for_each(|state| state.has_left = false);
        cx.timers.cancel(Slot::membership(node).timer());
        cx.routes.set_overlay(node, true);
        cx.notify(Notification::NodeUp { instance, spec: spec.clone(), epoch });
        cx.change(Change::PeerUp { instance, spec, epoch, contact });
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.is_probed = false;
        let Some(session) = &mut peer.session else { return };
        session.began = cx.now;
        open_channels(session)
            .for_each(|channel| cx.notify(Notification::ChannelUp { node, channel }));
        if session.is_complete() {
            cx.notify(Notification::FullyConnected { node });
            cx.change(Change::FullyConnected { node });
        } else if peer.is_persistent || contact.is_some() {
            self.open_lanes(cx, node);
        }
    }

    /// Releases a peer that the manager no longer needs. Returns `false` if its session cannot
    /// continue on demand and must close.
    pub(in crate::connections) fn release_from_overlay(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) -> bool {
        let supports_on_demand = self.supports_on_demand(cx, node);
        // A nonzero `dial_kind` marks a dial on demand, which must survive the release.
        let peer =
            self.peers.get_mut(node).filter(|peer| supports_on_demand || peer.dial_kind != 0);
        let Some(peer) = peer else { return false };
        peer.is_persistent = false;
        peer.is_probed = false;
        cx.timers.cancel(Slot::membership(node).timer());
        self.leave_overlay(cx, node);
        true
    }

    /// Releases a peer from the overlay if its session can continue on demand and is unused. A
    /// session in use would stay open anyway, and would count toward the peer's `max_sessions`.
    pub(crate) fn release_unless_used(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) {
        if self.supports_on_demand(cx, node) && !has_users(cx, users, node) {
            self.release_from_overlay(cx, node);
        }
    }

    /// Takes a session out of the overlay, if it is inside. Both managers see a disconnect, while
    /// the other components keep using the session.
    pub(super) fn leave_overlay(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = self.live_session(node).filter(|it| it.overlay_state == OverlayState::Inside);
        let (Some(session), Some(peer)) = (session, self.session_peer(node)) else { return };
        send(cx, node, OnDemandMessage::Released);
        open_channels(session)
            .for_each(|channel| cx.notify(Notification::ChannelDown { node, channel }));
        let has_lasted = cx.now.since(session.began) >= cx.config.connections.max_session_backoff();
        let instance = peer.instance;
        let epoch = peer.epoch;
        let reason = CloseReason::NotWanted;
        cx.notify(Notification::NodeDown { instance, epoch, reason });
        self.on_peer_unwanted();
        self.set_overlay_state(node, OverlayState::Outside);
        cx.routes.set_overlay(node, false);
        cx.on_demand(Step::Released(peer));
        if let Some(state) = &mut self.on_demand {
            state.counters.released += 1;
            state.usages.entry(node).or_insert_with(|| Usage::new(cx.now)).on_released(cx.now);
        }
        cx.on_demand(Step::Poll(node));
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.is_persistent) {
            // A short stay in the overlay counts as a failed dial. A long one resets the backoff.
            peer.failures = if has_lasted { 1 } else { peer.failures.saturating_add(1) };
            let failures = peer.failures;
            self.dial_later(cx, Slot::membership(node), failures);
        }
    }

    /// Resumes the manager's pending dials after a session outside the overlay has closed.
    pub(in crate::connections) fn after_session_outside(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) {
        for contact in self.contacts_at(node) {
            self.contacts.get_mut(&contact).into_iter().for_each(|dial| dial.reached = None);
            cx.set_timer(interface::Timer::DialContact(contact.0), Duration::ZERO);
        }
        match self.peers.get(node) {
            Some(peer) if peer.is_persistent || peer.is_probed => {
                let failures = if peer.is_probed { 0 } else { peer.failures };
                self.dial_later(cx, Slot::membership(node), failures);
            }
            _ => {
                self.peers.remove(node);
                cx.routes.forget(node);
            }
        }
    }

    /// Resumes the manager's dial or admission request, which a session or dial on demand has
    /// blocked.
    pub(super) fn ensure_dial_timer(&self, cx: &mut Context<'_>, node: NodeId) {
        let timer = Slot::membership(node).timer();
        if cx.timers.due(timer).is_none() {
            cx.set_timer(timer, Duration::ZERO);
        }
    }

    /// Returns the contacts that have resolved to `node` and wait for admission.
    fn contacts_at(&self, node: NodeId) -> Vec<ContactId> {
        let at =
            self.contacts.iter().filter(|(_, it)| it.reached == Some(node) && it.dialing.is_none());
        at.map(|(contact, _)| *contact).collect()
    }

    pub(super) fn session_peer(&self, node: NodeId) -> Option<interface::Peer> {
        let spec = self.peers.get(node)?.spec.clone();
        let session = self.live_session(node)?;
        Some(interface::Peer { instance: session.instance, spec, epoch: session.epoch })
    }

    pub(in crate::connections) fn overlay_state(&self, node: NodeId) -> Option<OverlayState> {
        self.live_session(node).map(|session| session.overlay_state)
    }

    fn set_overlay_state(&mut self, node: NodeId, overlay_state: OverlayState) {
        if let Some(session) = self.peers.get_mut(node).and_then(|peer| peer.session.as_mut()) {
            session.overlay_state = overlay_state;
        }
    }
}

fn open_channels(session: &Session) -> impl Iterator<Item = ChannelId> {
    let first_lanes = session.lanes.iter().filter(|lane| lane.number == 0);
    first_lanes.map(|lane| lane.channel).filter(|channel| session.is_open(*channel))
}
