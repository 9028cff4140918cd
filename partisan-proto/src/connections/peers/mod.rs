//! The peers of a node: which ones it wants, and when and where it dials them.
//!
//! - **State:** for each peer what the manager wants, its addresses (`addresses.rs`), its current dial
//!   and failures (`dialing.rs`), and its [`Session`].
//! - **Inputs:** the manager's requests, dial timers, failed dials, and the start and end of sessions.
//! - **Outputs:** dials, their timers, and reports of failed dials.
//! - **Invariant:** a peer has at most one session, and at most one dial of its membership connection.
//!   Its state is removed once it has neither and the manager does not want it.

mod addresses;
mod dialing;

use alloc::boxed::Box;
use alloc::sync::Arc;

use self::addresses::WorkingAddresses;
use super::contacts::ContactDial;
use super::on_demand::Usage;
use super::session::{NewSession, Session};
use super::table::Table;
use super::{PeerInfo, Slot};
use crate::interface::{Context, DialError};
use crate::types::compact::Sorted;
use crate::types::{
    Address, CloseReason, ConnectionId, Epoch, Incarnation, Instance, NodeId, NodeSpec,
};

/// The nodes that this node is connected to, or wants to connect to.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: Sorted<NodeId, Box<Peer>>,
}

/// The state of one peer.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Whether the manager wants a persistent session with the peer.
    is_persistent: bool,
    /// Whether the peer is being probed: dialed once, for the membership connection only.
    is_probed: bool,
    /// Whether to open all lanes, and not only the membership connection.
    wants_lanes: bool,
    spec: Arc<NodeSpec>,
    /// Addresses that have led to the peer, although its spec lacks them.
    fallback_addresses: Option<Arc<[Address]>>,
    /// The addresses of the current dial, if the peer has moved from its known addresses.
    moved_to: Option<Arc<[Address]>>,
    incarnation: Incarnation,
    last_epoch: Epoch,
    /// The index of the secret that the peer probably has: 0 for the current one, 1 for the
    /// previous one. Without TLS, a connector can prove only one secret per dial.
    secret: u8,
    session: Option<Session>,
    /// The dial of the membership connection, if one is in progress.
    dialing: Option<ConnectionId>,
    /// The `DIALS_*` flags for that dial's hello if it is on demand, or 0 if the manager requested
    /// it.
    dial_kind: u32,
    failures: u32,
    /// How many sessions in a row have closed soon after they had opened.
    brief_sessions: u8,
    last_failure: Option<DialError>,
}

impl Peer {
    fn new(spec: Arc<NodeSpec>, instance: Instance) -> Self {
        Self {
            is_persistent: false,
            is_probed: false,
            wants_lanes: false,
            spec,
            fallback_addresses: None,
            moved_to: None,
            incarnation: instance.incarnation,
            last_epoch: Epoch(0),
            secret: 0,
            session: None,
            dialing: None,
            dial_kind: 0,
            failures: 0,
            brief_sessions: 0,
            last_failure: None,
        }
    }

    pub(crate) const fn spec(&self) -> &Arc<NodeSpec> {
        &self.spec
    }

    pub(crate) const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) const fn last_epoch(&self) -> Epoch {
        self.last_epoch
    }

    pub(crate) const fn secret(&self) -> u8 {
        self.secret
    }

    pub(crate) const fn dialing(&self) -> Option<ConnectionId> {
        self.dialing
    }

    pub(crate) const fn dial_kind(&self) -> u32 {
        self.dial_kind
    }

    pub(crate) const fn is_persistent(&self) -> bool {
        self.is_persistent
    }

    pub(crate) const fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// Whether the manager wants a session with the peer.
    pub(crate) const fn is_wanted(&self) -> bool {
        self.is_persistent || self.is_probed
    }

    pub(crate) const fn is_dialed_on_demand(&self) -> bool {
        self.dial_kind != 0
    }

    pub(crate) fn info(&self) -> PeerInfo {
        PeerInfo {
            spec: self.spec.clone(),
            incarnation: self.incarnation,
            epoch: self.session().map(Session::epoch),
            round_trip: self.session().and_then(Session::round_trip),
            last_failure: self.last_failure,
            failures: self.failures,
        }
    }
}

impl Peers {
    pub(crate) const fn len(&self) -> usize {
        self.peers.len()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.peers.get(node).map(Box::as_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().map(|(node, peer)| (*node, &**peer))
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// All sessions, by ascending identifier of the peer.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.peers.values().filter_map(|peer| peer.session())
    }

    pub(crate) fn session(&self, node: NodeId) -> Option<&Session> {
        self.peers.get(node)?.session()
    }

    pub(crate) fn session_mut(&mut self, node: NodeId) -> Option<&mut Session> {
        self.peers.get_mut(node)?.session.as_mut()
    }

    /// The session with a node, unless it is draining.
    pub(crate) fn live_session(&self, node: NodeId) -> Option<&Session> {
        self.session(node).filter(|session| session.is_live())
    }

    /// Like [`Peers::live_session`], and also returns the peer's spec.
    pub(crate) fn live_session_mut(
        &mut self,
        node: NodeId,
    ) -> Option<(&mut Session, &Arc<NodeSpec>)> {
        let peer = self.peers.get_mut(node)?;
        let session = peer.session.as_mut().filter(|session| session.is_live())?;
        Some((session, &peer.spec))
    }

    pub(crate) fn usage_mut(&mut self, node: NodeId) -> Option<&mut Usage> {
        self.session_mut(node)?.usage_mut()
    }

    /// Whether there is a session with a node that the manager does not know of.
    pub(crate) fn is_outside_overlay(&self, node: NodeId) -> bool {
        self.session(node).is_some_and(|session| !session.is_in_overlay())
    }

    /// The epoch of the last session with a node, or 0 if the node is unknown.
    pub(crate) fn last_epoch(&self, node: NodeId) -> Epoch {
        self.get(node).map_or(Epoch(0), Peer::last_epoch)
    }

    fn entry(&mut self, instance: Instance, spec: &Arc<NodeSpec>) -> &mut Peer {
        self.peers.get_or_insert_with(instance.node, || Box::new(Peer::new(spec.clone(), instance)))
    }

    /// Removes the state of a peer that has neither a session nor a dial.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if self.peers.remove(node).is_some() {
            cx.routes.forget(node);
            Slot::membership(node).end_wait(cx);
        }
    }

    /// Stores a new session, and cancels any other dial to its peer. `contact` is the contact for
    /// which the session was dialed.
    pub(crate) fn begin_session(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        new: &NewSession,
        contact: Option<&ContactDial>,
    ) {
        let node = new.instance.node;
        let addresses = WorkingAddresses::of(new, self.get(node), contact.map(ContactDial::target));
        let peer = self.entry(new.instance, &new.spec);

        cx.timers.cancel(Slot::membership(node).timer());
        if let Some(id) = peer.dialing.take().filter(|id| *id != new.connection) {
            table.abort(cx, id, CloseReason::Surplus);
        }
        peer.dial_kind = 0;

        peer.incarnation = new.instance.incarnation;
        peer.secret = new.secret;
        peer.spec = new.spec.clone();
        peer.fallback_addresses = addresses.for_redials;
        peer.last_epoch = new.epoch;

        // A session on demand does not complete a probe, because the manager cannot see it.
        peer.is_probed &= new.is_on_demand;
        peer.wants_lanes =
            peer.is_persistent || new.is_on_demand || contact.is_some_and(ContactDial::wants_lanes);
        peer.session = Some(Session::begin(cx, new, addresses.for_lanes));
    }

    /// Removes the session with a node, and returns it with the peer's spec.
    pub(crate) fn take_session(&mut self, node: NodeId) -> Option<(Session, Arc<NodeSpec>)> {
        let peer = self.peers.get_mut(node)?;
        Some((peer.session.take()?, peer.spec.clone()))
    }

    /// Reports a lane that has been missing for too long, and forgets a fault that is over.
    pub(crate) fn check_lanes(&mut self, cx: &mut Context<'_>, table: &Table, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(node)
            && let Some(session) = peer.session.as_mut().filter(|session| session.is_live())
            && let Some((channel, error)) =
                session.poll_faults(cx, peer.wants_lanes, peer.last_failure)
        {
            session.report_fault(cx, table, &peer.spec, channel, error);
        }
    }
}
