//! Dialing: which peers and contacts this node dials, and when it retries.
//!
//! The manager requests one of three kinds of dial:
//!
//! - A *persistent* peer ([`Change::Keep`]) gets all lanes, and is redialed whenever a dial fails
//!   or the session closes.
//! - A *probe* ([`Change::Probe`]) opens only the membership connection, and is not retried. A
//!   partial view uses probes to find candidates and measure latency without opening every lane.
//! - A *contact* ([`Change::DialContact`]) is a node to join, of which only addresses may be known.
//!   It is redialed until it is reached or the manager drops it.
//!
//! Retries use exponential backoff with jitter. A short-lived session counts as a failed dial,
//! because some peers accept a connection and close it immediately, for example if they run a
//! different manager. The handshake cannot compare managers, because applications may supply their
//! own.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::handshake_steps::claims::is_claim_timer;
use super::session::{LaneState, Session};
use super::{Connection, Connections, Origin, OverlayState, Peer, Slot};
use crate::interface::{
    Action, Change, Contact, ContactId, Context, DialError, Notification, Timer,
};
use crate::types::log::debug;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{
    Address, CloseReason, ConnectionId, Duration, Epoch, Instance, NodeId, NodeSpec, OpenError,
    Refusal,
};

/// How long a session of an earlier local incarnation stays open before it is closed, because
/// acknowledgments for that incarnation may still be in flight.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The dial state of a contact: a node to join, of which only addresses may be known.
#[derive(Debug)]
pub(super) struct ContactDial {
    pub(super) target: Contact,
    pub(super) dialing: Option<ConnectionId>,
    /// The node that the current dial has reached, once its hello has arrived.
    pub(super) reached: Option<NodeId>,
    /// The epoch to send in the next hello. Set when the contact has offered a new session that
    /// reuses this epoch.
    pub(super) last_epoch: Epoch,
    pub(super) failures: u32,
    /// Whether to open all lanes, and not only the membership connection.
    wants_lanes: bool,
}

impl Connections {
    /// Handles [`Change::Keep`]: maintains a persistent session with this peer. With `patient`, the
    /// first dial is delayed so that the peer can dial first.
    pub(super) fn keep(
        &mut self,
        cx: &mut Context<'_>,
        instance: Instance,
        spec: &Arc<NodeSpec>,
        patient: bool,
    ) {
        let node = instance.node;
        if node == cx.me.instance.node || cx.me.stopping {
            return;
        }
        let fresh = || Box::new(Peer::new(spec.clone(), instance));
        let peer = self.peers.get_or_insert_with(node, fresh);
        let newer = instance.incarnation > peer.incarnation;
        if newer || (instance.incarnation == peer.incarnation && peer.session.is_none()) {
            peer.incarnation = instance.incarnation;
            peer.set_spec(spec);
        }
        if newer {
            peer.failures = 0;
        }
        let outdated = newer && peer.session.is_some();
        let was_persistent = peer.is_persistent && !newer;
        peer.is_persistent = true;
        peer.is_probed = false;
        peer.wants_lanes = true;
        cx.routes.await_peer(node);
        let needs_session =
            peer.session.as_ref().is_none_or(|it| it.overlay_state != OverlayState::Inside);
        let needs_dial = needs_session && peer.dialing.is_none();
        // A peer that was already persistent keeps its scheduled dial, and thus its backoff.
        if needs_dial
            && !(was_persistent && cx.timers.due(Slot::membership(node).timer()).is_some())
        {
            let config = &cx.config.connections;
            let wait = match patient {
                true => config.dial_grace.saturating_add(self.random.up_to(config.retry_least)),
                false => Duration::ZERO,
            };
            if patient {
                debug!(
                    cx,
                    "dial delayed",
                    peer = node,
                    delay = wait,
                    reason = "the peer dials first"
                );
            }
            cx.set_timer(Slot::membership(node).timer(), wait);
        }
        if outdated {
            self.check_outdated(cx, node);
        }
        // A session that began as a probe has only the membership connection.
        self.dial_missing_lanes(cx, node);
    }

    /// Handles [`Change::Probe`]: dials the peer once, for the membership connection only.
    pub(super) fn probe(&mut self, cx: &mut Context<'_>, instance: Instance, spec: &Arc<NodeSpec>) {
        let node = instance.node;
        if node == cx.me.instance.node || cx.me.stopping {
            return;
        }
        let fresh = || Box::new(Peer::new(spec.clone(), instance));
        let peer = self.peers.get_or_insert_with(node, fresh);
        let inside =
            peer.session.as_ref().filter(|session| session.overlay_state == OverlayState::Inside);
        let has_session = inside.is_some();
        // The peer is already connected, so the probe succeeds without a dial.
        if let Some(session) = inside.filter(|session| session.goodbye.is_none()) {
            let instance = session.instance;
            let epoch = session.epoch;
            let spec = peer.spec.clone();
            return cx.change(Change::PeerUp { instance, spec, epoch, contact: None });
        }
        if peer.session.is_none() && instance.incarnation >= peer.incarnation {
            peer.incarnation = instance.incarnation;
            peer.set_spec(spec);
        }
        peer.is_probed = true;
        if !has_session && peer.dialing.is_none() {
            cx.set_timer(Slot::membership(node).timer(), Duration::ZERO);
        }
    }

    /// Handles [`Change::Release`]: the manager no longer needs this peer.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let connected = peer.session.is_some();
        match reason {
            // If the session can continue on demand, it only leaves the overlay.
            CloseReason::NotWanted if self.release_from_overlay(cx, node) => {}
            // The peer knows that it has left or was removed, or will learn it. Wait for its last
            // messages and its goodbye.
            CloseReason::Left | CloseReason::Removed if connected => {
                self.stop_dialing(cx, node);
                let wait = cx.config.connections.handshake_timeout;
                self.drain_session(cx, node, reason, wait);
            }
            _ => self.remove_peer(cx, node, reason),
        }
    }

    /// Closes the session with a peer, cancels all dials to it, and removes its state.
    pub(super) fn remove_peer(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        self.stop_dialing(cx, node);
        self.close_with_goodbye(cx, node, reason);
        if self.peers.remove(node).is_some() {
            cx.routes.forget(node);
        }
    }

    fn stop_dialing(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.is_persistent = false;
        peer.is_probed = false;
        peer.wants_lanes = false;
        let dialing = peer.dialing.take();
        cx.timers.cancel(Slot::membership(node).timer());
        if let Some(connection) = dialing
            && self.remove(cx, connection).is_some()
        {
            let reason = CloseReason::NotWanted;
            cx.act(Action::Close { connection, reason, flush: false });
        }
    }

    /// Handles [`Change::Verify`]: dials every missing session and lane. Also closes the sessions
    /// of earlier local incarnations, because their peers must learn the new one.
    pub(super) fn verify(&mut self, cx: &mut Context<'_>) {
        let nodes: Vec<_> = self.peers.keys().copied().collect();
        for node in nodes {
            let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
            let earlier =
                |session: &Session| session.local_incarnation < cx.me.instance.incarnation;
            if session.is_some_and(|session| session.goodbye.is_none() && earlier(session)) {
                self.drain_session(cx, node, CloseReason::Requested, FINAL_ACK_TIMEOUT);
            }
            let Some(peer) = self.peers.get(node) else {
                continue;
            };
            let idle = peer.session.is_none() && peer.dialing.is_none();
            if peer.is_persistent && idle && cx.timers.due(Slot::membership(node).timer()).is_none()
            {
                cx.set_timer(Slot::membership(node).timer(), Duration::ZERO);
            }
            self.dial_missing_lanes(cx, node);
        }
    }

    /// Dials every missing lane that is not being dialed yet.
    pub(super) fn dial_missing_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        let wanted = self.peers.get(node).is_some_and(|peer| peer.wants_lanes);
        let Some(session) = session.filter(|session| session.is_connector && wanted) else {
            return;
        };
        let missing = session.lanes.iter().filter(|lane| lane.state == LaneState::Missing);
        let slots = missing.map(|lane| Slot { node, channel: lane.channel, lane: lane.number });
        let slots: Vec<_> = slots.collect();
        for slot in slots {
            // A lane with a pending timer is in backoff, and is dialed when that timer fires.
            if cx.timers.due(slot.timer()).is_none() {
                self.dial(cx, slot);
            }
        }
    }

    /// Dials the slot if it still needs a connection. Also handles the timers of name claims, which
    /// reuse dial timers.
    pub(super) fn dial(&mut self, cx: &mut Context<'_>, slot: Slot) {
        if is_claim_timer(slot) {
            return self.on_claim_timer(cx, slot);
        }
        // A session on demand already exists, so move it into the overlay instead of dialing.
        if slot.is_membership() && self.is_outside_overlay(slot.node) {
            return self.request_admission(cx, slot.node);
        }
        let Some(peer) = self.peers.get(slot.node).filter(|_| !self.is_closing(slot.node)) else {
            return;
        };
        // Without a session only the membership connection is dialed. Within a session only the
        // other lanes are, and only by the connector.
        let can_dial = match &peer.session {
            None => {
                slot.is_membership()
                    && (peer.is_persistent || peer.is_probed)
                    && peer.dialing.is_none()
            }
            Some(session) => {
                let lane = session.lane(slot);
                let missing = lane.is_some_and(|lane| lane.state == LaneState::Missing);
                let usable = session.is_connector && session.goodbye.is_none() && peer.wants_lanes;
                missing && usable && !slot.is_membership()
            }
        };
        if !can_dial || cx.me.stopping {
            return;
        }
        match self.open_to(cx, Origin::For(slot), peer.addresses_for(slot)) {
            Ok(id) => self.set_dialing(slot, Some(id)),
            Err(error) => self.on_dial_failed(cx, slot, DialError::Open(error)),
        }
    }

    pub(super) fn set_dialing(&mut self, slot: Slot, id: Option<ConnectionId>) {
        let Some(peer) = self.peers.get_mut(slot.node) else {
            return;
        };
        peer.moved_to = None;
        if slot.is_membership() {
            peer.dialing = id;
            peer.dial_kind = 0;
        } else if let Some(lane) = peer.session.as_mut().and_then(|session| session.lane_mut(slot))
        {
            lane.state = id.map_or(LaneState::Missing, LaneState::Dialing);
        }
    }

    pub(super) fn open_to(
        &mut self,
        cx: &mut Context<'_>,
        origin: Origin,
        addresses: Arc<[Address]>,
    ) -> Result<ConnectionId, OpenError> {
        if addresses.is_empty() {
            return Err(OpenError::NoAddress);
        }
        if self.table.len() >= cx.config.connections.max_connections {
            return Err(OpenError::System);
        }
        let id = ConnectionId::dialled(self.dialled);
        self.dialled += 1;
        self.counters.dialled += 1;
        self.table.insert(id, Connection::opening(origin));
        let timeout = cx.config.connections.dial_timeout;
        cx.act(Action::Open { connection: id, addresses, timeout });
        Ok(id)
    }

    /// Handles a dial that failed at any point before its handshake completed.
    pub(super) fn on_dial_failed(&mut self, cx: &mut Context<'_>, slot: Slot, error: DialError) {
        // A nonzero `dial_kind` marks a dial on demand, which has its own retry logic.
        if slot.is_membership() && self.peers.get(slot.node).is_some_and(|it| it.dial_kind != 0) {
            return self.on_demand_dial_error(cx, slot.node, error);
        }
        self.set_dialing(slot, None);
        let Some(peer) = self.peers.get_mut(slot.node) else {
            return;
        };
        peer.last_failure = Some(error);
        if error == DialError::Closed(CloseReason::Refused(Refusal::Secret)) {
            // During a secret rotation the peer may have the other secret, so try that one next.
            peer.secret ^= 1;
        }
        if error == DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer))
            && peer.session.is_none()
        {
            cx.change(Change::WrongPeer { expected: slot.node, addresses: peer.addresses() });
        }
        peer.forget_misleading_addresses(error);
        let has_alternative = peer.has_untried_addresses(slot);
        let failures = match peer.session.as_mut().and_then(|session| session.lane_mut(slot)) {
            Some(lane) => &mut lane.failures,
            None => &mut peer.failures,
        };
        *failures = failures.saturating_add(1);
        let failures = *failures;
        // Behind a load balancer, the session's address normally leads to another node next time.
        if has_alternative {
            return self.dial_without_backoff(cx, slot);
        }
        let is_persistent = peer.is_persistent;
        cx.notify(Notification::DialFailed { node: Some(slot.node), error, failures });
        let in_session = peer.session.is_some();
        // Only persistent peers are redialed, so a failed probe removes the peer.
        if slot.is_membership() && !is_persistent && !in_session {
            let node = slot.node;
            if self.peers.remove(node).is_some_and(|peer| peer.is_probed) {
                cx.change(Change::ProbeFailed { node, error });
            }
            return cx.routes.forget(node);
        }
        // Retry the membership connection while there is no session, and a lane while there is one.
        if (slot.is_membership() && is_persistent && !in_session)
            || (!slot.is_membership() && in_session)
        {
            self.dial_later(cx, slot, counted_failures(error, failures));
        }
    }

    /// Schedules the next dial with no delay.
    pub(super) fn dial_without_backoff(&mut self, cx: &mut Context<'_>, slot: Slot) {
        let failures = 0;
        self.dial_later(cx, slot, failures);
    }

    /// Schedules the next dial: immediately if `failures` is 0, otherwise after a backoff.
    pub(super) fn dial_later(&mut self, cx: &mut Context<'_>, slot: Slot, failures: u32) {
        let wait = self.backoff(cx, failures, cx.config.max_dial_backoff());
        if failures > 0 {
            debug!(
                cx,
                "dial delayed",
                peer = slot.node,
                channel = slot.channel.0,
                delay = wait,
                failures = failures,
                reason = "backoff"
            );
        }
        cx.set_timer(slot.timer(), wait);
    }

    /// Returns the capped exponential backoff. Jitter scales it to between 50% and 100%, so that
    /// nodes that lost the same peer do not all redial it at the same moment.
    pub(super) fn backoff(&mut self, cx: &Context<'_>, failures: u32, max: Duration) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else {
            return Duration::ZERO;
        };
        let config = &cx.config.connections;
        let doublings = if Bug::NoBackOff.is_planted() { 0 } else { doublings };
        let factor = 1u32.checked_shl(doublings).unwrap_or(u32::MAX);
        let max_delay = config.retry_least.saturating_mul(factor).min(max);
        max_delay / 2 + self.random.up_to(max_delay / 2)
    }

    /// Handles [`Change::DialContact`]: starts dialing a contact, with a backoff if it has failed
    /// before.
    pub(super) fn add_contact(
        &mut self,
        cx: &mut Context<'_>,
        id: ContactId,
        target: &Contact,
        (wants_lanes, failures): (bool, u32),
    ) {
        let target = target.clone();
        let dialing = None;
        let reached = None;
        let last_epoch = Epoch(0);
        let dial = ContactDial { target, dialing, reached, last_epoch, failures, wants_lanes };
        self.contacts.insert(id, dial);
        match failures {
            0 => self.dial_contact(cx, id),
            failures => self.dial_contact_later(cx, id, failures),
        }
    }

    pub(super) fn dial_contact(&mut self, cx: &mut Context<'_>, id: ContactId) {
        let Some(dial) = self.contacts.get(&id).filter(|dial| dial.dialing.is_none()) else {
            return;
        };
        // A matching address does not prove that the contact is a connected peer: that peer may
        // have died, and another node may have its address. So dial once. If that fails, trust the
        // match, because connections may work only from the peer to this node.
        let can_trust_match = dial.target.name.is_some() || dial.failures > 0;
        let connected = self.peers.iter().filter(|_| can_trust_match).find(|(node, peer)| {
            let present = peer.session.as_ref().is_some_and(|session| session.goodbye.is_none());
            present && dial.is_for(&peer.spec) && !self.is_suspected(cx, **node)
        });
        if let Some((node, _)) = connected {
            return self.on_contact_reached(cx, id, *node);
        }
        let addresses = dial.target.addresses.as_slice().into();
        let opened = self.open_to(cx, Origin::ForContact(id), addresses);
        match (opened, self.contacts.get_mut(&id)) {
            (Ok(connection), Some(dial)) => dial.dialing = Some(connection),
            (Ok(_), None) => {}
            (Err(error), _) => self.on_contact_dial_failed(cx, id, DialError::Open(error)),
        }
    }

    pub(super) fn on_contact_dial_failed(
        &mut self,
        cx: &mut Context<'_>,
        id: ContactId,
        error: DialError,
    ) {
        let Some(dial) = self.contacts.get_mut(&id) else {
            return;
        };
        let node = dial.reached.take();
        dial.dialing = None;
        dial.failures = dial.failures.saturating_add(1);
        let failures = dial.failures;
        cx.notify(Notification::DialFailed { node, error, failures });
        let contact = dial.target.clone().into();
        cx.notify(Notification::ContactDialFailed { contact, error, failures });
        cx.change(Change::ContactFailed { contact: id, error });
        self.dial_contact_later(cx, id, counted_failures(error, failures));
    }

    fn dial_contact_later(&mut self, cx: &mut Context<'_>, id: ContactId, failures: u32) {
        let wait = self.backoff(cx, failures, cx.config.max_dial_backoff());
        if let Some(dial) = self.contacts.get(&id) {
            debug!(
                cx,
                "dial delayed",
                contact = *dial.target.addresses,
                delay = wait,
                failures = failures,
                reason = "backoff"
            );
        }
        cx.set_timer(Timer::DialContact(id.0), wait);
    }

    /// Removes a contact. Removing the last one frees the map, whose allocation would otherwise be
    /// a large share of an idle node's memory.
    pub(super) fn remove_contact(&mut self, id: ContactId) -> Option<ContactDial> {
        let dial = self.contacts.remove(&id);
        if self.contacts.is_empty() {
            self.contacts = OrderedMap::new();
        }
        dial
    }

    /// A contact turned out to be a node that is already connected.
    pub(super) fn on_contact_already_connected(&mut self, cx: &mut Context<'_>, id: ContactId) {
        match self.contacts.get(&id).and_then(|dial| dial.reached) {
            Some(node) => self.on_contact_reached(cx, id, node),
            None => _ = self.remove_contact(id),
        }
    }

    fn on_contact_reached(&mut self, cx: &mut Context<'_>, contact: ContactId, node: NodeId) {
        if self.is_outside_overlay(node) {
            return self.request_admission_for(cx, contact, node);
        }
        self.remove_contact(contact);
        cx.change(Change::ContactReached { contact, node });
    }

    pub(super) fn drop_contact(&mut self, cx: &mut Context<'_>, id: ContactId) {
        let Some(dial) = self.remove_contact(id) else {
            return;
        };
        cx.timers.cancel(Timer::DialContact(id.0));
        if let Some(connection) = dial.dialing
            && self.remove(cx, connection).is_some()
        {
            let reason = CloseReason::NotWanted;
            cx.act(Action::Close { connection, reason, flush: false });
        }
    }

    /// Cancels all other dials to a node, because its session is starting on the connection
    /// `winner`. Returns the contact that `winner` was dialed for, and whether to open all lanes.
    pub(super) fn cancel_other_dials(
        &mut self,
        cx: &mut Context<'_>,
        spec: &NodeSpec,
        (winner, origin): (ConnectionId, Origin),
        is_outside_overlay: bool,
    ) -> Option<(ContactId, bool)> {
        let node = spec.id();
        cx.timers.cancel(Slot::membership(node).timer());
        let peer_dial = self.peers.get_mut(node).and_then(|peer| peer.dialing.take());
        let reached_contact = match origin {
            Origin::ForContact(contact) => {
                self.remove_contact(contact).map(|dial| (contact, dial.wants_lanes))
            }
            Origin::For(_) | Origin::Identify(_) | Origin::Accepted => None,
        };
        // Other contacts may refer to the same node. Close their dials, and treat them as reached.
        let others = self.contacts.iter().filter(|(_, dial)| dial.is_for(spec));
        let others: Vec<_> = others.map(|(contact, dial)| (*contact, dial.dialing)).collect();
        let dials = others.iter().filter_map(|(_, dial)| *dial).chain(peer_dial);
        for id in dials.filter(|id| *id != winner) {
            if self.remove(cx, id).is_some() {
                let reason = CloseReason::Surplus;
                cx.act(Action::Close { connection: id, reason, flush: false });
            }
        }
        for (contact, _) in others {
            cx.timers.cancel(Timer::DialContact(contact.0));
            match is_outside_overlay {
                true => self.request_admission_for(cx, contact, node),
                false => self.on_contact_reached(cx, contact, node),
            }
        }
        reached_contact
    }
}

impl ContactDial {
    /// Whether this dial targets the given node, as far as is known before its hello arrives. All
    /// addresses must match, because several nodes may advertise the same loopback address.
    fn is_for(&self, spec: &NodeSpec) -> bool {
        let Contact { name, addresses } = &self.target;
        let addresses_match = || {
            let is_advertised = |address| spec.addresses().contains(address);
            !addresses.is_empty() && addresses.iter().all(is_advertised)
        };
        let is_match = name.as_ref().map_or_else(addresses_match, |name| name == spec.name());
        is_match || self.reached == Some(spec.id())
    }
}

/// Returns the failure count that determines the backoff. A first refusal for a stale or removed
/// incarnation causes no backoff, because this node then takes a newer incarnation and the next
/// dial will probably succeed. Later refusals count, because the new incarnation did not help.
const fn counted_failures(error: DialError, failures: u32) -> u32 {
    let outdated = matches!(
        error,
        DialError::Closed(CloseReason::Refused(Refusal::StaleIncarnation(_) | Refusal::Removed(_)))
    );
    if outdated && failures == 1 { 0 } else { failures }
}
