//! Dialing: which nodes and contacts this node dials, when, and when it tries again.
//!
//! Repeated short sessions back off. Some peers accept a connection and close it at once, for
//! example because they run another manager. Each such close counts as a failed dial. The handshake
//! does not compare managers, since applications bring their own.
//!
//! A *probe* is a session that is not meant to last: the membership channel alone, not dialed
//! again. With probes, a partial view finds candidates and measures links without opening every
//! lane.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::handshake_steps::claims::is_claim;
use super::session::{LaneState, Session};
use super::{Connection, Connections, Origin, Peer, Slot, Standing};
use crate::interface::{
    Action, Change, Contact, ContactId, Context, DialError, Notification, Timer,
};
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::{
    Address, CloseReason, ConnectionId, Duration, Epoch, Instance, NodeId, NodeSpec, OpenError,
    Refusal,
};

/// How long a session of an earlier incarnation stays open after its end is decided: the
/// acknowledgements for that incarnation may be on their way.
const LAST_ACKNOWLEDGEMENTS: Duration = Duration::from_secs(1);

/// The dialing of a contact: a node of which only addresses are known.
#[derive(Debug)]
pub(super) struct ContactDial {
    pub(super) target: Contact,
    pub(super) dialling: Option<ConnectionId>,
    /// The node that answered the present dial, once its hello has arrived.
    pub(super) reached: Option<NodeId>,
    /// The last epoch of the node that answered. Set when the node offered a new session with that
    /// same epoch.
    pub(super) last_epoch: Epoch,
    pub(super) failures: u32,
    /// Whether all lanes are wanted at once.
    lanes: bool,
}

impl Connections {
    /// The manager wants a lasting session with this peer.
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
            (peer.incarnation, peer.spec) = (instance.incarnation, spec.clone());
        }
        if newer {
            peer.failures = 0;
        }
        let outdated = newer && peer.session.is_some();
        let known = peer.kept && !newer;
        (peer.kept, peer.probed, peer.lanes) = (true, false, true);
        cx.routes.await_peer(node);
        let is_unknown = peer.session.as_ref().is_none_or(|it| it.standing != Standing::Inside);
        let idle = is_unknown && peer.dialling.is_none();
        if idle && !(known && cx.timers.due(Slot::membership(node).timer()).is_some()) {
            let config = &cx.config.connections;
            let wait = match patient {
                true => config.dial_grace.saturating_add(self.random.up_to(config.retry_least)),
                false => Duration::ZERO,
            };
            cx.set_timer(Slot::membership(node).timer(), wait);
        }
        if outdated {
            self.check_outdated(cx, node);
        }
        // A session that began as a probe has only the membership connection.
        self.dial_missing_lanes(cx, node);
    }

    /// The manager wants one short session with this peer.
    pub(super) fn probe(&mut self, cx: &mut Context<'_>, instance: Instance, spec: &Arc<NodeSpec>) {
        let node = instance.node;
        if node == cx.me.instance.node || cx.me.stopping {
            return;
        }
        let fresh = || Box::new(Peer::new(spec.clone(), instance));
        let peer = self.peers.get_or_insert_with(node, fresh);
        let inside = peer.session.as_ref().filter(|session| session.standing == Standing::Inside);
        let has_session = inside.is_some();
        if let Some(session) = inside.filter(|session| session.goodbye.is_none()) {
            let instance = session.instance;
            let epoch = session.epoch;
            let spec = peer.spec.clone();
            return cx.change(Change::PeerUp { instance, spec, epoch, contact: None });
        }
        if peer.session.is_none() && instance.incarnation >= peer.incarnation {
            (peer.incarnation, peer.spec) = (instance.incarnation, spec.clone());
        }
        peer.probed = true;
        if !has_session && peer.dialling.is_none() {
            cx.set_timer(Slot::membership(node).timer(), Duration::ZERO);
        }
    }

    /// The manager does not need this peer anymore.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let connected = peer.session.is_some();
        match reason {
            CloseReason::NotWanted if self.release_from_overlay(cx, node) => {}
            // The peer knows this or will learn it. It sends its last messages and then says
            // goodbye itself.
            CloseReason::Left | CloseReason::Removed if connected => {
                self.stop_dialling(cx, node);
                let wait = cx.config.connections.handshake_timeout;
                self.await_end(cx, node, reason, wait);
            }
            _ => self.end_peer(cx, node, reason),
        }
    }

    /// Ends the session and all dials with a peer, and forgets it.
    pub(super) fn end_peer(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        self.stop_dialling(cx, node);
        self.say_goodbye(cx, node, reason);
        if self.peers.remove(node).is_some() {
            cx.routes.forget(node);
        }
    }

    fn stop_dialling(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        (peer.kept, peer.probed, peer.lanes) = (false, false, false);
        let dialling = peer.dialling.take();
        cx.timers.cancel(Slot::membership(node).timer());
        if let Some(connection) = dialling
            && self.remove(cx, connection).is_some()
        {
            let reason = CloseReason::NotWanted;
            cx.act(Action::Close { connection, reason, flush: false });
        }
    }

    /// Dials everything that should be connected and is not. Ends the sessions that began in an
    /// earlier incarnation of this node, since their peers must get to know the new one.
    pub(super) fn verify(&mut self, cx: &mut Context<'_>) {
        let nodes: Vec<_> = self.peers.keys().copied().collect();
        for node in nodes {
            let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
            let earlier = |session: &Session| session.own < cx.me.instance.incarnation;
            if session.is_some_and(|session| session.goodbye.is_none() && earlier(session)) {
                self.await_end(cx, node, CloseReason::Requested, LAST_ACKNOWLEDGEMENTS);
            }
            let Some(peer) = self.peers.get(node) else {
                continue;
            };
            let idle = peer.session.is_none() && peer.dialling.is_none();
            if peer.kept && idle && cx.timers.due(Slot::membership(node).timer()).is_none() {
                cx.set_timer(Slot::membership(node).timer(), Duration::ZERO);
            }
            self.dial_missing_lanes(cx, node);
        }
    }

    /// Dials every missing lane that is not being dialed yet.
    pub(super) fn dial_missing_lanes(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        let wanted = self.peers.get(node).is_some_and(|peer| peer.lanes);
        let Some(session) = session.filter(|session| session.dialled && wanted) else {
            return;
        };
        let missing = session.lanes.iter().filter(|lane| lane.state == LaneState::Missing);
        let slots = missing.map(|lane| Slot { node, channel: lane.channel, lane: lane.number });
        let slots: Vec<_> = slots.collect();
        for slot in slots {
            if cx.timers.due(slot.timer()).is_none() {
                self.dial(cx, slot);
            }
        }
    }

    /// The timer of a dial has fired.
    pub(super) fn dial(&mut self, cx: &mut Context<'_>, slot: Slot) {
        if is_claim(slot) {
            return self.on_claim_timer(cx, slot);
        }
        if slot.is_membership() && self.is_outside(slot.node) {
            return self.knock(cx, slot.node);
        }
        let Some(peer) = self.peers.get(slot.node).filter(|_| !self.is_ending(slot.node)) else {
            return;
        };
        let free = match &peer.session {
            None => slot.is_membership() && (peer.kept || peer.probed) && peer.dialling.is_none(),
            Some(session) => {
                let lane = session.lane(slot);
                let missing = lane.is_some_and(|lane| lane.state == LaneState::Missing);
                let usable = session.dialled && session.goodbye.is_none() && peer.lanes;
                missing && usable && !slot.is_membership()
            }
        };
        if !free || cx.me.stopping {
            return;
        }
        match self.open_to(cx, Origin::For(slot), peer.addresses()) {
            Ok(id) => self.set_dialling(slot, Some(id)),
            Err(error) => self.dial_failed(cx, slot, DialError::Open(error)),
        }
    }

    pub(super) fn set_dialling(&mut self, slot: Slot, id: Option<ConnectionId>) {
        let Some(peer) = self.peers.get_mut(slot.node) else {
            return;
        };
        peer.moved_to = None;
        if slot.is_membership() {
            (peer.dialling, peer.dial_kind) = (id, 0);
        } else if let Some(lane) = peer.session.as_mut().and_then(|session| session.lane_mut(slot))
        {
            lane.state = id.map_or(LaneState::Missing, LaneState::Dialling);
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

    /// A dial of a peer failed, at any point until the end of the handshake.
    pub(super) fn dial_failed(&mut self, cx: &mut Context<'_>, slot: Slot, error: DialError) {
        if slot.is_membership() && self.peers.get(slot.node).is_some_and(|it| it.dial_kind != 0) {
            return self.on_demand_dial_failed(cx, slot.node, error);
        }
        self.set_dialling(slot, None);
        let Some(peer) = self.peers.get_mut(slot.node) else {
            return;
        };
        peer.last_failure = Some(error);
        if error == DialError::Closed(CloseReason::Refused(Refusal::Secret)) {
            // It may have the other one.
            peer.secret ^= 1;
        }
        if error == DialError::Closed(CloseReason::Refused(Refusal::UnexpectedPeer))
            && peer.session.is_none()
        {
            cx.change(Change::WrongPeer { expected: slot.node, addresses: peer.addresses() });
        }
        let failures = match peer.session.as_mut().and_then(|session| session.lane_mut(slot)) {
            Some(lane) => &mut lane.failures,
            None => &mut peer.failures,
        };
        *failures = failures.saturating_add(1);
        let failures = *failures;
        let kept = peer.kept;
        cx.notify(Notification::DialFailed { node: Some(slot.node), error, failures });
        let in_session = peer.session.is_some();
        if slot.is_membership() && !kept && !in_session {
            let node = slot.node;
            if self.peers.remove(node).is_some_and(|peer| peer.probed) {
                cx.change(Change::ProbeFailed { node, error });
            }
            return cx.routes.forget(node);
        }
        if (slot.is_membership() && kept && !in_session) || (!slot.is_membership() && in_session) {
            self.dial_later(cx, slot, counted_failures(error, failures));
        }
    }

    /// Sets the timer of the next dial. It fires at once after no failure, and later the more
    /// failures there were.
    pub(super) fn dial_later(&mut self, cx: &mut Context<'_>, slot: Slot, failures: u32) {
        let wait = self.backoff(cx, failures);
        cx.set_timer(slot.timer(), wait);
    }

    /// Exponential back-off with an upper limit. The wait is random between half of the value and
    /// all of it, so that the nodes that lost the same peer do not all dial it at the same moment.
    fn backoff(&mut self, cx: &Context<'_>, failures: u32) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else {
            return Duration::ZERO;
        };
        let config = &cx.config.connections;
        let doublings = if Bug::NoBackOff.is_planted() { 0 } else { doublings };
        let factor = 1u32.checked_shl(doublings).unwrap_or(u32::MAX);
        let most = config.retry_least.saturating_mul(factor).min(config.retry_most);
        most / 2 + self.random.up_to(most / 2)
    }

    /// The manager wants to reach the node at an address.
    pub(super) fn add_contact(
        &mut self,
        cx: &mut Context<'_>,
        id: ContactId,
        target: &Contact,
        (lanes, failures): (bool, u32),
    ) {
        let target = target.clone();
        let dialling = None;
        let reached = None;
        let last_epoch = Epoch(0);
        let dial = ContactDial { target, dialling, reached, last_epoch, failures, lanes };
        self.contacts.insert(id, dial);
        match failures {
            0 => self.dial_contact(cx, id),
            failures => self.dial_contact_later(cx, id, failures),
        }
    }

    pub(super) fn dial_contact(&mut self, cx: &mut Context<'_>, id: ContactId) {
        let Some(dial) = self.contacts.get(&id).filter(|dial| dial.dialling.is_none()) else {
            return;
        };
        // A connected peer may have died, and another node may have its address. Only a dial can
        // tell. If it fails, perhaps only the peer can dial this node.
        let is_sure = dial.target.name.is_some() || dial.failures > 0;
        let connected = self.peers.iter().filter(|_| is_sure).find(|(node, peer)| {
            let present = peer.session.as_ref().is_some_and(|session| session.goodbye.is_none());
            present && dial.is_for(&peer.spec) && !self.is_suspected(cx, **node)
        });
        if let Some((node, _)) = connected {
            return self.on_contact_met(cx, id, *node);
        }
        let addresses = dial.target.addresses.as_slice().into();
        let opened = self.open_to(cx, Origin::ForContact(id), addresses);
        match (opened, self.contacts.get_mut(&id)) {
            (Ok(connection), Some(dial)) => dial.dialling = Some(connection),
            (Ok(_), None) => {}
            (Err(error), _) => self.contact_failed(cx, id, DialError::Open(error)),
        }
    }

    pub(super) fn contact_failed(&mut self, cx: &mut Context<'_>, id: ContactId, error: DialError) {
        let Some(dial) = self.contacts.get_mut(&id) else {
            return;
        };
        let node = dial.reached.take();
        dial.dialling = None;
        dial.failures = dial.failures.saturating_add(1);
        let failures = dial.failures;
        cx.notify(Notification::DialFailed { node, error, failures });
        let contact = dial.target.clone().into();
        cx.notify(Notification::ContactDialFailed { contact, error, failures });
        cx.change(Change::ContactFailed { contact: id, error });
        self.dial_contact_later(cx, id, counted_failures(error, failures));
    }

    fn dial_contact_later(&mut self, cx: &mut Context<'_>, id: ContactId, failures: u32) {
        let wait = self.backoff(cx, failures);
        cx.set_timer(Timer::DialContact(id.0), wait);
    }

    /// Forgets a contact. After the last one it frees the memory of the map, which would be a large
    /// part of an idle node's memory.
    pub(super) fn forget_contact(&mut self, id: ContactId) -> Option<ContactDial> {
        let dial = self.contacts.remove(&id);
        if self.contacts.is_empty() {
            self.contacts = OrderedMap::new();
        }
        dial
    }

    /// A contact turned out to be a node that is already connected.
    pub(super) fn contact_reached(&mut self, cx: &mut Context<'_>, id: ContactId) {
        match self.contacts.get(&id).and_then(|dial| dial.reached) {
            Some(node) => self.on_contact_met(cx, id, node),
            None => _ = self.forget_contact(id),
        }
    }

    fn on_contact_met(&mut self, cx: &mut Context<'_>, contact: ContactId, node: NodeId) {
        if self.is_outside(node) {
            return self.knock_for(cx, contact, node);
        }
        self.forget_contact(contact);
        cx.change(Change::ContactReached { contact, node });
    }

    pub(super) fn drop_contact(&mut self, cx: &mut Context<'_>, id: ContactId) {
        let Some(dial) = self.forget_contact(id) else {
            return;
        };
        cx.timers.cancel(Timer::DialContact(id.0));
        if let Some(connection) = dial.dialling
            && self.remove(cx, connection).is_some()
        {
            let reason = CloseReason::NotWanted;
            cx.act(Action::Close { connection, reason, flush: false });
        }
    }

    /// Where to dial a node whose spec has no address: at the addresses that were dialed for this
    /// session, or at those known before.
    pub(super) fn fallback_addresses(
        &self,
        spec: &NodeSpec,
        origin: Origin,
    ) -> Option<Arc<[Address]>> {
        if !spec.addresses().is_empty() {
            return None;
        }
        match origin {
            Origin::ForContact(id) => {
                Some(self.contacts.get(&id)?.target.addresses.as_slice().into())
            }
            Origin::For(_) => {
                let peer = self.peers.get(spec.id())?;
                Some(peer.moved_to.clone().unwrap_or_else(|| peer.addresses()))
            }
            Origin::Identify(_) | Origin::Accepted => Some(self.peers.get(spec.id())?.addresses()),
        }
    }

    /// A session with this node begins on connection `kept`: closes all other dials of the node.
    /// Returns the contact that `kept` was dialed for, and whether all its lanes are wanted.
    pub(super) fn settle_dials(
        &mut self,
        cx: &mut Context<'_>,
        spec: &NodeSpec,
        (kept, origin): (ConnectionId, Origin),
        is_outside: bool,
    ) -> Option<(ContactId, bool)> {
        let node = spec.id();
        cx.timers.cancel(Slot::membership(node).timer());
        let of_peer = self.peers.get_mut(node).and_then(|peer| peer.dialling.take());
        let own = match origin {
            Origin::ForContact(contact) => {
                self.forget_contact(contact).map(|dial| (contact, dial.lanes))
            }
            Origin::For(_) | Origin::Identify(_) | Origin::Accepted => None,
        };
        let others = self.contacts.iter().filter(|(_, dial)| dial.is_for(spec));
        let others: Vec<_> = others.map(|(contact, dial)| (*contact, dial.dialling)).collect();
        let dials = others.iter().filter_map(|(_, dial)| *dial).chain(of_peer);
        for id in dials.filter(|id| *id != kept) {
            if self.remove(cx, id).is_some() {
                let reason = CloseReason::Surplus;
                cx.act(Action::Close { connection: id, reason, flush: false });
            }
        }
        for (contact, _) in others {
            cx.timers.cancel(Timer::DialContact(contact.0));
            match is_outside {
                true => self.knock_for(cx, contact, node),
                false => self.on_contact_met(cx, contact, node),
            }
        }
        own
    }
}

impl Peer {
    fn addresses(&self) -> Arc<[Address]> {
        match (self.spec.addresses(), &self.fallback_addresses) {
            ([], Some(fallback_addresses)) => fallback_addresses.clone(),
            (told, _) => told.into(),
        }
    }
}

impl ContactDial {
    /// Whether this dial is for the given node, as far as can be known before the node answers. All
    /// addresses must match, not only one: several nodes may announce the same loopback address.
    fn is_for(&self, spec: &NodeSpec) -> bool {
        let Contact { name, addresses } = &self.target;
        let here = || {
            let told = |address| spec.addresses().contains(address);
            !addresses.is_empty() && addresses.iter().all(told)
        };
        let named = name.as_ref().map_or_else(here, |name| name == spec.name());
        named || self.reached == Some(spec.id())
    }
}

/// The number of failures that determines the wait before the next dial. A refusal that makes this
/// node take a later incarnation does not count the first time, since the next dial will probably
/// succeed. It counts from the second time on, since the new incarnation did not help.
const fn counted_failures(error: DialError, failures: u32) -> u32 {
    let outdated = matches!(
        error,
        DialError::Closed(CloseReason::Refused(Refusal::StaleIncarnation(_) | Refusal::Removed(_)))
    );
    if outdated && failures == 1 { 0 } else { failures }
}
