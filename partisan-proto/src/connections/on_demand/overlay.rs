//! How a session moves into and out of the overlay.
//!
//! A manager sees what it would see without sessions on demand. When it wants a peer that has such a
//! session, the two managers get the changes of a handshake. When it drops a peer, both get the changes of a
//! goodbye. The connections stay, and with them all monitors, calls and messages.
//!
//! The two nodes must not disagree for long on whether their session is in the overlay. Crossing knocks
//! and a faulty peer can cause any message in any state, so the rule is that doubt leads outside: a node
//! that leaves the overlay always says so, and it leaves on each sign that its peer is outside.

use alloc::vec::Vec;

use super::ending::Use;
use super::{Users, has_users, send};
use crate::connections::session::Session;
use crate::connections::{Connections, Slot};
use crate::interface::{self, Change, ContactId, Context, DialError, Notification, Step};
use crate::types::{ChannelId, CloseReason, ConnectionId, Duration, Incarnation, NodeId, Refusal};
use crate::wire::{FEATURE_ON_DEMAND, OnDemandMessage};

/// Whether a session is part of the overlay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::connections) enum Standing {
    Inside,
    Outside,
    /// The peer's manager decides.
    Asking,
    /// This node's manager decides.
    Asked,
}

impl Connections {
    /// Whether there is a session with a node that the manager does not know of.
    pub(crate) fn is_outside(&self, node: NodeId) -> bool {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        session.is_some_and(|session| session.standing != Standing::Inside)
    }

    /// Whether both nodes of a session have sessions on demand.
    pub(super) fn shares_sessions(&self, cx: &Context<'_>, node: NodeId) -> bool {
        self.on_demand.is_some() && cx.routes.has_feature(node, FEATURE_ON_DEMAND)
    }

    /// Asks the peer's manager for a session outside the overlay, if this node's manager wants it. That
    /// waits while the session ends.
    pub(in crate::connections) fn knock(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let has_contact = !self.contacts_at(node).is_empty();
        let peer = self.peers.get(node).filter(|peer| peer.kept || peer.probed || has_contact);
        let Some(known) = peer.map(|peer| (!has_contact).then_some(peer.incarnation)) else {
            return;
        };
        self.cancel_end(cx, node);
        if self.standing(node) == Some(Standing::Outside) && !self.is_ending(node) {
            self.set_standing(node, Standing::Asking);
            cx.timers.cancel(Slot::membership(node).timer());
            send(cx, node, OnDemandMessage::Knock { known });
        }
    }

    /// A contact of the manager has turned out to be a node with a session outside the overlay.
    pub(in crate::connections) fn knock_for(
        &mut self,
        cx: &mut Context<'_>,
        contact: ContactId,
        node: NodeId,
    ) {
        if let Some(dial) = self.contacts.get_mut(&contact) {
            (dial.reached, dial.dialling) = (Some(node), None);
        }
        self.knock(cx, node);
    }

    pub(super) fn on_knock(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        known: Option<Incarnation>,
    ) {
        self.leave_overlay(cx, node);
        self.cancel_end(cx, node);
        match self.standing(node) {
            Some(Standing::Asking) if cx.me.instance.node < node => {
                send(cx, node, OnDemandMessage::Refused(Refusal::SimultaneousDial));
            }
            Some(Standing::Outside | Standing::Asking) if !self.is_ending(node) => {
                let (Some(peer), Some(connection)) =
                    (self.session_peer(node), cx.routes.control_connection(node))
                else {
                    return;
                };
                self.set_standing(node, Standing::Asked);
                let interface::Peer { instance, spec, .. } = peer;
                cx.change(Change::Knock { connection, instance, spec, known });
            }
            _ => {}
        }
    }

    /// Handles the manager's answer to a knock within a session. Ignores a connection in its handshake.
    pub(in crate::connections) fn answer_knock(
        &mut self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        refusal: Option<Refusal>,
    ) {
        let Some(node) = self.peer_of(connection) else { return };
        match refusal {
            _ if self.standing(node) != Some(Standing::Asked) => {}
            None => {
                send(cx, node, OnDemandMessage::Admitted);
                self.enter_overlay(cx, node, false);
            }
            Some(refusal) => {
                self.set_standing(node, Standing::Outside);
                self.counters.refused += 1;
                cx.notify(Notification::PeerRefused { node: Some(node), refusal });
                send(cx, node, OnDemandMessage::Refused(refusal));
                self.dial_unless_due(cx, node);
            }
        }
    }

    pub(super) fn on_admitted(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if !self.is_outside(node) {
            return;
        }
        let is_wanted = self.peers.get(node).is_some_and(|peer| peer.kept || peer.probed);
        let has_asked = self.standing(node) == Some(Standing::Asking);
        if has_asked && (is_wanted || !self.contacts_at(node).is_empty()) && !self.is_ending(node) {
            return self.enter_overlay(cx, node, true);
        }
        self.set_standing(node, Standing::Outside);
        send(cx, node, OnDemandMessage::Released);
    }

    pub(super) fn on_knock_refused(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        refusal: Refusal,
    ) {
        match self.standing(node) {
            Some(Standing::Asking) => self.set_standing(node, Standing::Outside),
            Some(Standing::Outside | Standing::Asked) => {}
            // The peer's own knock has crossed this node's, and was admitted.
            Some(Standing::Inside) if refusal == Refusal::SimultaneousDial => return,
            Some(Standing::Inside) => return self.leave_overlay(cx, node),
            None => return,
        }
        self.counters.refused_by_peer += 1;
        let theirs = self.live_session(node).map(|session| session.instance.incarnation);
        match refusal {
            Refusal::StaleIncarnation(_) | Refusal::Removed(_) | Refusal::DuplicateName => {
                cx.change(Change::Outdated { refusal });
            }
            Refusal::NotMember(upto)
                if Some(upto) <= theirs && self.contacts_at(node).is_empty() =>
            {
                cx.change(Change::NotMember { node, upto });
            }
            _ => {}
        }
        let error = DialError::Closed(CloseReason::Refused(refusal));
        for contact in self.contacts_at(node) {
            self.contact_failed(cx, contact, error);
        }
        let Some(peer) = self.peers.get_mut(node).filter(|it| it.kept || it.probed) else { return };
        (peer.last_failure, peer.failures) = (Some(error), peer.failures.saturating_add(1));
        let failures = peer.failures;
        cx.notify(Notification::DialFailed { node: Some(node), error, failures });
        if core::mem::take(&mut peer.probed) && !peer.kept {
            cx.change(Change::ProbeFailed { node, error });
        } else {
            self.dial_later(cx, Slot::membership(node), failures);
        }
    }

    /// Tells the manager of a session. It `is_own` if this node has asked for that.
    fn enter_overlay(&mut self, cx: &mut Context<'_>, node: NodeId, is_own: bool) {
        let Some(interface::Peer { instance, spec, epoch }) = self.session_peer(node) else {
            return;
        };
        let mut contacts = self.contacts_at(node);
        let contact = if is_own { contacts.pop() } else { None };
        contact.into_iter().for_each(|contact| _ = self.forget_contact(contact));
        for contact in contacts {
            self.forget_contact(contact);
            cx.change(Change::ContactReached { contact, node });
        }
        self.set_standing(node, Standing::Inside);
        self.on_demand.iter_mut().for_each(|state| state.has_left = false);
        cx.timers.cancel(Slot::membership(node).timer());
        cx.routes.set_overlay(node, true);
        cx.notify(Notification::NodeUp { instance, spec: spec.clone(), epoch });
        cx.change(Change::PeerUp { instance, spec, epoch, contact });
        let Some(peer) = self.peers.get_mut(node) else { return };
        peer.probed = false;
        let Some(session) = &mut peer.session else { return };
        session.began = cx.now;
        open_channels(session)
            .for_each(|channel| cx.notify(Notification::ChannelUp { node, channel }));
        if session.is_complete() {
            cx.notify(Notification::FullyConnected { node });
            cx.change(Change::FullyConnected { node });
        } else if peer.kept || contact.is_some() {
            self.open_lanes(cx, node);
        }
    }

    /// The manager does not need a peer. Returns `false` if the session must end with that.
    pub(in crate::connections) fn release_from_overlay(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) -> bool {
        let can_go_on = self.shares_sessions(cx, node);
        let peer = self.peers.get_mut(node).filter(|peer| can_go_on || peer.dial_kind != 0);
        let Some(peer) = peer else { return false };
        (peer.kept, peer.probed) = (false, false);
        cx.timers.cancel(Slot::membership(node).timer());
        self.leave_overlay(cx, node);
        true
    }

    /// Drops a peer from the overlay if its session can go on, and nothing needs it. A needed session
    /// would stay anyway, and would count toward `max_sessions` at the peer.
    pub(crate) fn release_unless_used(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) {
        if self.shares_sessions(cx, node) && !has_users(cx, users, node) {
            self.release_from_overlay(cx, node);
        }
    }

    /// Tells the manager and the peer that a session has ended, while it goes on for all other parts. Does
    /// nothing if the session is outside the overlay.
    pub(super) fn leave_overlay(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = self.live_session(node).filter(|it| it.standing == Standing::Inside);
        let (Some(session), Some(peer)) = (session, self.session_peer(node)) else { return };
        send(cx, node, OnDemandMessage::Released);
        open_channels(session)
            .for_each(|channel| cx.notify(Notification::ChannelDown { node, channel }));
        let has_lasted = cx.now.since(session.began) >= cx.config.connections.retry_most;
        let instance = peer.instance;
        let epoch = peer.epoch;
        let reason = CloseReason::NotWanted;
        cx.notify(Notification::NodeDown { instance, epoch, reason });
        self.set_standing(node, Standing::Outside);
        cx.routes.set_overlay(node, false);
        cx.on_demand(Step::Released(peer));
        if let Some(state) = &mut self.on_demand {
            state.counters.released += 1;
            state.uses.entry(node).or_insert_with(|| Use::new(cx.now)).on_released(cx.now);
        }
        cx.on_demand(Step::Poll(node));
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.kept) {
            peer.failures = if has_lasted { 1 } else { peer.failures.saturating_add(1) };
            let failures = peer.failures;
            self.dial_later(cx, Slot::membership(node), failures);
        }
    }

    /// A session outside the overlay has ended: dials what the manager has waited for.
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
            Some(peer) if peer.kept || peer.probed => {
                let failures = if peer.probed { 0 } else { peer.failures };
                self.dial_later(cx, Slot::membership(node), failures);
            }
            _ => {
                self.peers.remove(node);
                cx.routes.forget(node);
            }
        }
    }

    /// Lets the manager's dial or knock go on, which a session on demand or its dial has held up.
    pub(super) fn dial_unless_due(&self, cx: &mut Context<'_>, node: NodeId) {
        let timer = Slot::membership(node).timer();
        if cx.timers.due(timer).is_none() {
            cx.set_timer(timer, Duration::ZERO);
        }
    }

    /// The contacts that wait for a knock at a node.
    fn contacts_at(&self, node: NodeId) -> Vec<ContactId> {
        let at = self
            .contacts
            .iter()
            .filter(|(_, it)| it.reached == Some(node) && it.dialling.is_none());
        at.map(|(contact, _)| *contact).collect()
    }

    pub(super) fn session_peer(&self, node: NodeId) -> Option<interface::Peer> {
        let spec = self.peers.get(node)?.spec.clone();
        let session = self.live_session(node)?;
        Some(interface::Peer { instance: session.instance, spec, epoch: session.epoch })
    }

    pub(in crate::connections) fn standing(&self, node: NodeId) -> Option<Standing> {
        self.live_session(node).map(|session| session.standing)
    }

    fn set_standing(&mut self, node: NodeId, standing: Standing) {
        if let Some(session) = self.peers.get_mut(node).and_then(|peer| peer.session.as_mut()) {
            session.standing = standing;
        }
    }
}

fn open_channels(session: &Session) -> impl Iterator<Item = ChannelId> {
    let first_lanes = session.lanes.iter().filter(|lane| lane.number == 0);
    first_lanes.map(|lane| lane.channel).filter(|channel| session.is_open(*channel))
}
