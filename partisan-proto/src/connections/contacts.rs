//! Dials of *contacts*: nodes to join, of which only addresses may be known.
//!
//! - **State:** for each contact its current dial, its failures, and the node that it has turned out to be.
//! - **Inputs:** the manager's contacts, failed dials, the name in a hello, and new sessions.
//! - **Outputs:** dials and their timers, [`Change::ContactFailed`] and [`Change::ContactReached`].
//! - **Invariant:** a contact has at most one dial, and is redialed until it is reached or dropped.

use alloc::vec::Vec;

use super::dial::{Backoff, counted_failures};
use super::peers::Peers;
use super::session::{NewSession, Session};
use super::table::{Origin, Table};
use crate::interface::{Change, Contact, ContactId, Context, DialError, Notification, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{
    CloseReason, ConnectionId, Duration, Epoch, NodeId, NodeName, NodeSpec, Refusal,
};

/// The contacts that this node is trying to reach.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    dials: OrderedMap<ContactId, ContactDial>,
}

/// The dial state of a contact.
#[derive(Debug)]
pub(crate) struct ContactDial {
    target: Contact,
    dialing: Option<ConnectionId>,
    /// The node that the current dial has reached, once its hello has arrived.
    reached: Option<NodeId>,
    /// The epoch to send in the next hello. Set when the contact has offered a new session that
    /// reuses this epoch.
    last_epoch: Epoch,
    failures: u32,
    /// Whether to open all lanes, and not only the membership connection.
    wants_lanes: bool,
}

impl ContactDial {
    pub(super) const fn new(target: Contact, wants_lanes: bool, failures: u32) -> Self {
        Self { target, dialing: None, reached: None, last_epoch: Epoch(0), failures, wants_lanes }
    }

    pub(super) const fn target(&self) -> &Contact {
        &self.target
    }

    pub(super) const fn last_epoch(&self) -> Epoch {
        self.last_epoch
    }

    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) const fn reached(&self) -> Option<NodeId> {
        self.reached
    }

    pub(super) const fn wants_lanes(&self) -> bool {
        self.wants_lanes
    }

    /// Records which node the dial has reached, unless the contact has another name.
    pub(super) fn on_hello(&mut self, name: &NodeName) -> Result<(), Refusal> {
        if self.target.name.as_ref().is_some_and(|expected| expected != name) {
            return Err(Refusal::UnexpectedPeer);
        }
        self.reached = Some(name.id());
        Ok(())
    }

    /// Handles a contact that has lost its record of the last session and offered the same epoch
    /// again. The next hello reports that epoch, so that the contact picks a later one.
    pub(super) const fn on_epoch_reused(&mut self, epoch: Epoch) {
        self.last_epoch = epoch;
    }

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

    fn is_waiting_at(&self, node: NodeId) -> bool {
        self.reached == Some(node) && self.dialing.is_none()
    }
}

impl Contacts {
    pub(super) fn insert(&mut self, id: ContactId, dial: ContactDial) {
        self.dials.insert(id, dial);
    }

    /// The contact for which a connection was dialed.
    pub(super) fn dialed_by(&mut self, origin: Origin) -> Option<&mut ContactDial> {
        self.dials.get_mut(&origin.contact()?)
    }

    /// Dials a contact, unless it is a connected peer. In that case, returns the peer.
    pub(super) fn dial(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        backoff: &mut Backoff,
        peers: &Peers,
        id: ContactId,
    ) -> Option<NodeId> {
        let dial = self.dials.get_mut(&id).filter(|dial| dial.dialing.is_none())?;

        // A matching address does not prove that the contact is a connected peer: that peer may
        // have died, and another node may have its address. So dial once. If that fails, trust the
        // match, because connections may work only from the peer to this node.
        if dial.target.name.is_some() || dial.failures > 0 {
            for (node, peer) in peers.iter() {
                let is_connected = peer.session().is_some_and(Session::is_live);
                if is_connected && dial.is_for(peer.spec()) && !table.is_suspected(cx, node) {
                    return Some(node);
                }
            }
        }

        match table.dial(cx, Origin::ForContact(id), dial.target.addresses.as_slice().into()) {
            Ok(connection) => dial.dialing = Some(connection),
            Err(error) => self.on_dial_failed(cx, backoff, id, DialError::Open(error)),
        }
        None
    }

    pub(super) fn on_dial_failed(
        &mut self,
        cx: &mut Context<'_>,
        backoff: &mut Backoff,
        id: ContactId,
        error: DialError,
    ) {
        let Some(dial) = self.dials.get_mut(&id) else { return };
        let node = dial.reached.take();
        dial.dialing = None;
        dial.failures = dial.failures.saturating_add(1);

        let failures = dial.failures;
        let contact = dial.target.clone().into();
        cx.notify(Notification::DialFailed { node, error, failures });
        cx.notify(Notification::ContactDialFailed { contact, error, failures });
        cx.change(Change::ContactFailed { contact: id, error });

        backoff.dial_contact_later(cx, id, &dial.target, counted_failures(error, failures));
    }

    /// Cancels the dials of the contacts that refer to the peer of a new session, and treats them
    /// as reached.
    pub(super) fn on_session(&mut self, cx: &mut Context<'_>, table: &mut Table, new: &NewSession) {
        let matching = self.dials.iter().filter(|(_, dial)| dial.is_for(&new.spec));
        let matching: Vec<_> = matching.map(|(contact, dial)| (*contact, dial.dialing)).collect();

        for (contact, dialing) in matching {
            if let Some(id) = dialing.filter(|id| *id != new.connection) {
                table.abort(cx, id, CloseReason::Surplus);
            }
            cx.timers.cancel(Timer::DialContact(contact.0));
            match new.is_on_demand {
                true => self.await_admission(contact, new.instance.node),
                false => self.on_reached(cx, contact, new.instance.node),
            }
        }
    }

    /// Completes a contact that has turned out to be a peer in the overlay.
    pub(super) fn on_reached(&mut self, cx: &mut Context<'_>, contact: ContactId, node: NodeId) {
        self.remove(contact);
        cx.change(Change::ContactReached { contact, node });
    }

    /// Pauses a contact that has turned out to have a session outside the overlay.
    pub(super) fn await_admission(&mut self, contact: ContactId, node: NodeId) {
        if let Some(dial) = self.dials.get_mut(&contact) {
            dial.reached = Some(node);
            dial.dialing = None;
        }
    }

    /// Returns the contacts that have resolved to `node` and wait for admission.
    pub(super) fn waiting_at(&self, node: NodeId) -> Vec<ContactId> {
        let waiting = self.dials.iter().filter(|(_, dial)| dial.is_waiting_at(node));
        waiting.map(|(contact, _)| *contact).collect()
    }

    pub(super) fn has_waiting_at(&self, node: NodeId) -> bool {
        self.dials.values().any(|dial| dial.is_waiting_at(node))
    }

    /// Redials the contacts that waited for the admission of a session that has closed.
    pub(super) fn redial_waiting_at(&mut self, cx: &mut Context<'_>, node: NodeId) {
        for contact in self.waiting_at(node) {
            if let Some(dial) = self.dials.get_mut(&contact) {
                dial.reached = None;
            }
            cx.set_timer(Timer::DialContact(contact.0), Duration::ZERO);
        }
    }

    /// The connections of all dials in progress.
    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.dials.values().filter_map(|dial| dial.dialing)
    }

    /// The connections of the dials in progress that have reached `node`.
    pub(super) fn connections_to(&self, node: NodeId) -> impl Iterator<Item = ConnectionId> {
        self.dials
            .values()
            .filter(move |dial| dial.reached == Some(node))
            .filter_map(|dial| dial.dialing)
    }

    /// Removes a contact with its timer and its dial.
    pub(super) fn cancel(&mut self, cx: &mut Context<'_>, table: &mut Table, id: ContactId) {
        let Some(dial) = self.remove(id) else { return };
        cx.timers.cancel(Timer::DialContact(id.0));
        if let Some(connection) = dial.dialing {
            table.abort(cx, connection, CloseReason::NotWanted);
        }
    }

    pub(super) fn cancel_all(&mut self, cx: &mut Context<'_>, table: &mut Table) {
        while let Some((&contact, _)) = self.dials.first_key_value() {
            self.cancel(cx, table, contact);
        }
    }

    /// Removes a contact. Removing the last one frees the map, whose allocation would otherwise be
    /// a large share of an idle node's memory.
    pub(super) fn remove(&mut self, id: ContactId) -> Option<ContactDial> {
        let dial = self.dials.remove(&id);
        if self.dials.is_empty() {
            self.dials = OrderedMap::new();
        }
        dial
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::fixture::{TIMED_OUT, accepted_session, environment};
    use crate::connections::tests::net::address;
    use crate::interface::testing::id;

    #[test]
    fn a_matching_address_is_trusted_only_after_a_failed_dial() {
        let mut env = environment();
        let cx = &mut env.context();
        let table = &mut Table::default();
        let backoff = &mut Backoff::new(&[0; 32]);
        let mut peers = Peers::default();
        peers.begin_session(cx, table, &accepted_session(1), None);
        let mut contacts = contact_at(1);

        assert_eq!(contacts.dial(cx, table, backoff, &peers, CONTACT_ID), None);
        assert_eq!(contacts.connections().count(), 1);

        contacts.on_dial_failed(cx, backoff, CONTACT_ID, TIMED_OUT);
        assert_eq!(contacts.dial(cx, table, backoff, &peers, CONTACT_ID), Some(id(1)));
    }

    #[test]
    fn a_session_on_demand_makes_a_contact_wait_for_admission() {
        let mut env = environment();
        let mut contacts = contact_at(1);
        let new = NewSession { is_on_demand: true, ..accepted_session(1) };

        contacts.on_session(&mut env.context(), &mut Table::default(), &new);

        assert_eq!(contacts.waiting_at(id(1)), [CONTACT_ID]);
        assert!(env.changes.is_empty());
    }

    const CONTACT_ID: ContactId = ContactId(1);

    fn contact_at(number: usize) -> Contacts {
        let mut contacts = Contacts::default();
        contacts.insert(CONTACT_ID, ContactDial::new(Contact::at(address(number)), true, 0));
        contacts
    }
}
