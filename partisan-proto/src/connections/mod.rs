//! The connections of a node: handshakes, sessions, lanes, keep-alive and dialing.
//!
//! # Sessions
//!
//! Two connected nodes have a *session*, which is numbered by an *epoch*. It has one connection for
//! each lane of each channel that both nodes have. The connection of the `membership` channel is
//! the *membership connection*. The session starts when that connection completes its handshake,
//! and ends when it closes. All control messages travel on it in FIFO order, so a component with
//! per-session state only has to watch for the end of the session.
//!
//! Other lanes may close and reopen within a session. The node that dialed the membership
//! connection also dials them, first at the address that opened the session.
//!
//! # Simultaneous dials
//!
//! When both nodes dial at once, the dial of the node with the smaller identifier wins. A hello
//! carries the last epoch that its sender shared with the peer. From it, the peer can tell a dial
//! that raced with the current session from a redial after the sender lost that session.
//!
//! # Differences from Erlang's Partisan
//!
//! This module is modeled on `partisan_peer_connections`, `partisan_peer_service_client` and
//! `_server`, with two differences:
//!
//! - One connection carries both directions. With one connection per direction, the two nodes could
//!   disagree forever on whether they are connected.
//! - A peer counts as connected only after its handshake.
//!
//! Because a session lasts exactly as long as its membership connection, monitors, acknowledgments
//! and calls never have to resynchronize within a session. The tradeoff is that a reset of that
//! connection also closes the other lanes.

mod addresses;
mod departure;
mod dial;
mod flow;
mod handshake;
mod handshake_steps;
mod info;
mod keep_alive;
mod lane_faults;
mod liveness;
pub(crate) mod manager_check;
mod moved;
mod on_demand;
mod pending;
mod proof;
mod queue;
mod records;
mod room;
mod round_trips;
mod session;
mod shares;
mod table;
#[cfg(test)]
pub(crate) mod tests;

// The public documentation lists driver APIs only under `crate::driver`.
#[cfg(feature = "tls")]
#[path = ""]
mod for_drivers {
    pub mod tls;
}
#[cfg(feature = "tls")]
#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use for_drivers::tls;

#[doc(no_inline)]
pub use crate::interface::{Lanes, PeerRoutes, Routes};
pub use info::{ConnectionInfo, Counters, PeerInfo};
pub use on_demand::OnDemandCounters;
pub(crate) use on_demand::{Need, Users};
pub use round_trips::RoundTrips;

#[deprecated(note = "moved to `driver`")]
#[doc(hidden)]
pub use {
    pending::{Overflow, Pending},
    queue::{FLUSH_DEADLINE, HEARD_EVERY, QueueGauge, QueueLimits},
    records::RecordFrame,
    shares::LaneShares,
};

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use self::dial::ContactDial;
use self::handshake::Step;
use self::info::Counts;
use self::keep_alive::KeepAlive;
use self::on_demand::{OnDemand, OverlayState};
use self::proof::AuthState;
use self::session::Session;
use self::table::Table;
use crate::config::Encryption;
use crate::interface::{Action, Change, ContactId, Context, DialError, Notification, Timer};
use crate::types::compact::Sorted;
use crate::types::ordered::OrderedMap;
use crate::types::planted::Bug;
use crate::types::rtt::RttEstimator;
use crate::types::{
    Address, ChannelId, CloseReason, CommandError, ConnectionId, Duration, Epoch, Incarnation,
    Instance, Instant, Misbehaviour, NodeId, NodeSpec, Nonces, OpenError, Random, Seed,
};
use crate::wire::{ADDRESS_HANDLER_ID, ControlMessage, Frame};

/// All connections of a node.
// The order of the fields in memory matters: most frames need only the table.
#[derive(Debug)]
#[repr(C)]
#[cfg_attr(not(api_check), doc(hidden))]
pub struct Connections {
    table: Table,
    peers: Sorted<NodeId, Box<Peer>>,
    /// The accepted connections that are in their handshake.
    pending: Pending<ConnectionId>,
    /// The dials with [`Origin::Identify`]. May include some that have already closed.
    identifying: Vec<ConnectionId>,
    random: Random,
    /// How many connections this node has dialed. The next one gets this number.
    dialled: u64,
    nonces: Nonces,
    contacts: OrderedMap<ContactId, ContactDial>,
    counters: Counts,
    /// The TLS settings, or `None` if the driver does not support TLS.
    encryption: Option<Arc<Encryption>>,
    /// The node that was last found or reported silent, and when.
    last_silent: Option<(NodeId, Instant)>,
    /// How many bytes the current flush has sent, or `None` outside a flush.
    flushed: Option<u32>,
    /// `None` if sessions on demand are disabled.
    on_demand: Option<Box<OnDemand>>,
    departure: departure::Departure,
    manager_check: manager_check::ManagerCheck,
    pub(crate) rtt: RttEstimator,
}

/// One lane of one channel to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    node: NodeId,
    channel: ChannelId,
    lane: u8,
}

impl Slot {
    const fn membership(node: NodeId) -> Self {
        Self { node, channel: ChannelId::MEMBERSHIP, lane: 0 }
    }

    fn is_membership(self) -> bool {
        self.channel == ChannelId::MEMBERSHIP
    }

    const fn timer(self) -> Timer {
        Timer::Dial(self.node, self.channel, self.lane)
    }
}

#[derive(Debug)]
struct Connection {
    stage: Stage,
    /// A bit for each traffic class ([`Share`](crate::interface::Share)) that the driver has
    /// reported as full.
    full: u8,
    /// A bit for each traffic class whose flush is paused.
    paused: u8,
    /// The quota of one traffic class in KiB, or 0 if the driver does not report it.
    share_kib: u16,
    /// Application messages sent on this lane since a lane of its channel last opened.
    sent: u32,
}

// A connection and its identifier fit into one cache line.
const _: () = assert!(size_of::<Connection>() <= 56);

impl Connection {
    const fn opening(origin: Origin) -> Self {
        Self { stage: Stage::Opening(origin), full: 0, paused: 0, share_kib: 0, sent: 0 }
    }

    fn handshaking(origin: Origin, step: Step) -> Self {
        let stage = Stage::Handshaking(Box::new(Handshaking::new(origin, step)));
        Self { stage, full: 0, paused: 0, share_kib: 0, sent: 0 }
    }

    /// Why the connection was opened; `None` once it is part of a session.
    const fn origin(&self) -> Option<Origin> {
        match &self.stage {
            Stage::Opening(origin) => Some(*origin),
            Stage::Handshaking(handshaking) => Some(handshaking.origin),
            Stage::Open(_) => None,
        }
    }
}

/// Why a connection was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Accepted,
    For(Slot),
    ForContact(ContactId),
    /// To learn which node now listens at the former addresses of the given node.
    Identify(NodeId),
}

#[derive(Debug)]
enum Stage {
    /// The driver is opening the connection.
    Opening(Origin),
    /// The connection is in its handshake.
    Handshaking(Box<Handshaking>),
    /// The connection is part of a session.
    Open(OpenConnection),
}

#[derive(Debug)]
struct Handshaking {
    origin: Origin,
    step: Step,
    auth: AuthState,
    /// When this node sent its hello, until the peer responds.
    hello_sent_at: Option<Instant>,
    /// The hello's round-trip time. It is used as a sample only once the peer is authenticated.
    round_trip: Duration,
    /// The address that answered this node's dial, if the driver has reported it.
    dialed: Option<Address>,
}

impl Handshaking {
    fn new(origin: Origin, step: Step) -> Self {
        Self {
            origin,
            step,
            auth: AuthState::default(),
            hello_sent_at: None,
            round_trip: Duration::ZERO,
            dialed: None,
        }
    }
}

#[derive(Debug)]
struct OpenConnection {
    slot: Slot,
    /// The incarnation of the peer.
    incarnation: Incarnation,
    keep_alive: KeepAlive,
}

impl OpenConnection {
    const fn peer(&self) -> Instance {
        Instance { node: self.slot.node, incarnation: self.incarnation }
    }
}

/// The state of a peer that this node is connected to, or wants to connect to.
#[derive(Debug)]
struct Peer {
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

/// Where a frame came from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    /// The peer that sent it, as the handshake proved.
    pub(crate) peer: Instance,
    pub(crate) connection: ConnectionId,
    pub(crate) channel: ChannelId,
}

impl Connections {
    pub(crate) fn new(seed: &Seed) -> Self {
        Self {
            random: Random::fork(seed, "connections"),
            nonces: Nonces::new(seed),
            dialled: 0,
            table: Table::default(),
            pending: Pending::default(),
            identifying: Vec::new(),
            peers: Sorted::new(),
            contacts: OrderedMap::new(),
            counters: Counts::default(),
            encryption: None,
            last_silent: None,
            flushed: None,
            on_demand: None,
            departure: Default::default(),
            manager_check: Default::default(),
            rtt: RttEstimator::default(),
        }
    }

    pub(crate) fn encrypt(&mut self, encryption: Encryption) {
        self.encryption = Some(Arc::new(encryption));
    }

    /// Mixes fresh randomness into the nonces, so that they do not repeat after a virtual machine
    /// is restored from a snapshot.
    pub(crate) fn reseed(&mut self, seed: &Seed) {
        self.nonces.mix(seed);
    }

    pub(crate) fn on_accepted(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        from: Option<IpAddr>,
    ) {
        let limits = &cx.config.connections;
        self.counters.accepted += 1;
        if cx.me.stopping || self.table.len() >= limits.max_connections {
            self.counters.too_many += u64::from(!cx.me.stopping);
            let reason = CloseReason::TooMany;
            return cx.act(Action::Close { connection: id, reason, flush: false });
        }
        if id.is_dialled() || self.table.contains_key(&id) {
            // The driver has passed an invalid or duplicate identifier, which is a bug in the
            // driver.
            return;
        }
        let max = limits.max_pending;
        let timeout = limits.handshake_timeout;
        self.table.insert(id, Connection::handshaking(Origin::Accepted, Step::ExpectFirstHello));
        cx.set_timer(Timer::EndHandshake(id), timeout);
        // Too many handshakes are pending, so evict one, which may be this connection.
        if let Some(overflow) = self.pending.admit(cx.now, id, from, max, timeout / 2) {
            self.counters.too_many += 1;
            if overflow.is_news {
                cx.notify(Notification::TooManyPending { source: overflow.source });
            }
            self.close(cx, overflow.close, CloseReason::TooMany);
        }
    }

    pub(crate) fn open_failed(&mut self, cx: &mut Context<'_>, id: ConnectionId, error: OpenError) {
        if let Some(Stage::Opening(_)) = self.table.get(&id).map(|connection| &connection.stage) {
            self.counters.open_failed += 1;
            self.on_connection_gone(cx, id, DialError::Open(error));
        }
    }

    /// Handles a frame if it concerns the connection itself. Returns any other frame for the node
    /// to dispatch.
    pub(crate) fn on_received(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: Frame,
    ) -> Option<(Source, Frame)> {
        match &mut self.table.get_mut(&id)?.stage {
            Stage::Opening(_) => self.misbehaved(cx, id, Misbehaviour::OutOfTurn),
            Stage::Handshaking(handshaking) => {
                if let Some(sent_at) = handshaking.hello_sent_at.take() {
                    // With TLS, the interval also includes the round trip of the TLS handshake.
                    let round_trips = if handshaking.auth.binding.is_some() { 2 } else { 1 };
                    handshaking.round_trip = cx.now.since(sent_at) / round_trips;
                }
                self.pending.on_heard(id);
                self.on_handshake_frame(cx, id, frame);
            }
            Stage::Open(open) => {
                let was_suspected = open.keep_alive.on_received(cx.now);
                let slot = open.slot;
                let peer = open.peer();
                if was_suspected && !self.is_outside_overlay(peer.node) {
                    cx.notify(Notification::PeerTrusted { instance: peer });
                }
                return self.on_session_frame(cx, id, (slot, peer), frame);
            }
        }
        None
    }

    /// Handles a frame that is about the connection itself, and returns any other.
    fn on_session_frame(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        (slot, peer): (Slot, Instance),
        frame: Frame,
    ) -> Option<(Source, Frame)> {
        match frame {
            Frame::Control(ControlMessage::Ping { id: ping }) => self.on_ping(cx, id, ping),
            Frame::Control(ControlMessage::Pong { id: ping }) => self.on_pong(cx, id, ping),
            // Only a driver can check certificates.
            Frame::Control(ControlMessage::Certificate(_)) => {}
            // The acceptor considers the connection open once it has sent `Accept`, but the
            // connector may still refuse that `Accept`.
            Frame::Refuse(refuse) if !id.is_dialled() => {
                self.counters.refused_by_peer += 1;
                self.close(cx, id, CloseReason::Refused(refuse.refusal));
            }
            Frame::Hello(_) | Frame::Refuse(_) => {
                self.misbehaved(cx, id, Misbehaviour::HandshakeTwice);
            }
            Frame::Control(message) if message.is_handshake() => {
                self.misbehaved(cx, id, Misbehaviour::HandshakeTwice);
            }
            frame if !is_allowed_on(cx, slot, &frame) => {
                self.misbehaved(cx, id, Misbehaviour::WrongChannel);
            }
            Frame::Control(ControlMessage::Goodbye(reason)) => {
                self.on_goodbye(cx, slot.node, reason);
            }
            frame => return Some((Source { peer, connection: id, channel: slot.channel }, frame)),
        }
        None
    }

    fn open(&self, id: ConnectionId) -> Option<&OpenConnection> {
        match &self.table.get(&id)?.stage {
            Stage::Open(open) => Some(open),
            Stage::Opening(_) | Stage::Handshaking(_) => None,
        }
    }

    /// Handles the driver's report that a connection has closed.
    pub(crate) fn on_closed(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        reason: CloseReason,
    ) {
        if self.table.contains_key(&id) {
            self.counters.malformed += u64::from(matches!(reason, CloseReason::Malformed(_)));
            if let CloseReason::Tls(error) = reason {
                self.counters.tls_failures += 1;
                cx.notify(Notification::EncryptionFailed { node: self.peer_of(id), error });
            }
            self.on_connection_gone(cx, id, DialError::Closed(reason));
        }
    }

    /// Closes a connection from this side, without waiting for its queued frames to be written.
    fn close(&mut self, cx: &mut Context<'_>, id: ConnectionId, reason: CloseReason) {
        let flush = false;
        self.close_with(cx, id, reason, flush);
    }

    /// Closes a connection from this side, after its queued frames have been written.
    fn flush_and_close(&mut self, cx: &mut Context<'_>, id: ConnectionId, reason: CloseReason) {
        let flush = true;
        self.close_with(cx, id, reason, flush);
    }

    fn close_with(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        reason: CloseReason,
        flush: bool,
    ) {
        if self.table.contains_key(&id) {
            cx.act(Action::Close { connection: id, reason, flush });
            self.on_connection_gone(cx, id, DialError::Closed(reason));
        }
    }

    /// Removes a closed connection, and updates the session or dial that it belonged to.
    fn on_connection_gone(&mut self, cx: &mut Context<'_>, id: ConnectionId, error: DialError) {
        let Some(connection) = self.remove(cx, id) else {
            return;
        };
        let reason = match error {
            DialError::Closed(reason) => reason,
            DialError::Open(_) => CloseReason::Broken,
        };
        let origin = match connection.stage {
            Stage::Open(open) => {
                self.check_timeout(cx, &open, reason);
                return self.on_lane_closed(cx, id, open.slot, reason);
            }
            Stage::Opening(origin) => origin,
            Stage::Handshaking(handshaking) => handshaking.origin,
        };
        match origin {
            Origin::Accepted | Origin::Identify(_) => {}
            Origin::For(slot) => {
                self.on_dial_failed(cx, slot, error);
                self.close_if_drained(cx, slot.node);
                self.check_lanes(cx, slot.node);
            }
            Origin::ForContact(contact) => self.on_contact_dial_failed(cx, contact, error),
        }
    }

    /// Removes a connection and its timer, without updating its session or dial.
    fn remove(&mut self, cx: &mut Context<'_>, id: ConnectionId) -> Option<Connection> {
        let connection = self.table.remove(&id)?;
        self.pending.remove(id);
        let timer = match connection.stage {
            Stage::Open(_) => Timer::KeepAlive(id),
            Stage::Opening(_) | Stage::Handshaking(_) => Timer::EndHandshake(id),
        };
        if !Bug::KeepsTimers.is_planted() {
            cx.timers.cancel(timer);
        }
        Some(connection)
    }

    /// A peer broke the protocol: notifies the application and closes the connection.
    pub(crate) fn misbehaved(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        misbehaviour: Misbehaviour,
    ) {
        self.counters.misbehaved += 1;
        let node = self.open(id).map(|open| open.slot.node);
        cx.notify(Notification::PeerMisbehaved { node, misbehaviour });
        self.close(cx, id, CloseReason::Misbehaved(misbehaviour));
    }

    /// The peer at the other end of an open connection.
    pub(crate) fn peer_of(&self, id: ConnectionId) -> Option<NodeId> {
        self.open(id).map(|open| open.slot.node)
    }

    /// The peer and the channel of an open connection.
    pub(crate) fn lane_of(&self, id: ConnectionId) -> Option<(NodeId, ChannelId)> {
        self.open(id).map(|open| (open.slot.node, open.slot.channel))
    }

    /// Closes all connections to a node at the request of the application.
    pub(crate) fn disconnect(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) -> Result<(), CommandError> {
        cx.routes.reachable(node)?;
        self.close_with_goodbye(cx, node, CloseReason::Requested);
        Ok(())
    }

    pub(crate) fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::Admit { connection } => {
                self.on_admission_decision(cx, *connection, None);
                self.admit(cx, *connection);
            }
            Change::TurnAway { connection, refusal } => {
                self.on_admission_decision(cx, *connection, Some(*refusal));
                self.refuse(cx, *connection, *refusal);
            }
            Change::Keep { instance, spec, patient } => self.keep(cx, *instance, spec, *patient),
            Change::Probe { instance, spec } => self.probe(cx, *instance, spec),
            Change::Measure { node } => self.measure(cx, *node),
            Change::Release { node, reason } => self.release(cx, *node, *reason),
            Change::Verify => self.verify(cx),
            Change::DialContact { contact, target, lanes, failures } => {
                self.add_contact(cx, *contact, target, (*lanes, *failures));
            }
            Change::DropContact { contact } => self.drop_contact(cx, *contact),
            Change::Reborn { reason } => self.close_all(cx, *reason),
            Change::RemovedWhileDown => self.departure.last_connected_as = None,
            Change::Stopping => self.close_all(cx, CloseReason::Stopped),
            Change::Identify { former, addresses } => self.identify(cx, *former, addresses),
            Change::ProbeAt { instance, spec, addresses } => {
                self.probe_at(cx, (*instance, spec), addresses);
            }
            Change::PeerDown { .. } => self.watch_next_peers(cx),
            // These changes concern other components.
            Change::Knock { .. }
            | Change::PeerUp { .. }
            | Change::WrongPeer { .. }
            | Change::Identified { .. }
            | Change::HeardOf { .. }
            | Change::Flushing
            | Change::Partitioned
            | Change::LaneOpened { .. }
            | Change::LaneClosed { .. }
            | Change::Relay(_)
            | Change::Relayed { .. }
            | Change::RelayTooLarge { .. }
            | Change::ProcessEnded { .. }
            | Change::FullyConnected { .. }
            | Change::ContactFailed { .. }
            | Change::ContactReached { .. }
            | Change::ProbeFailed { .. }
            | Change::RoundTrip { .. }
            | Change::NeighborUp { .. }
            | Change::NeighborDown { .. }
            | Change::NeighborSwapped { .. }
            | Change::NotMember { .. }
            | Change::Outdated { .. }
            | Change::OnDemand(_)
            | Change::MembersChanged => {}
        }
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::EndHandshake(id) => {
                self.counters.handshake_timeouts += 1;
                self.close(cx, id, CloseReason::HandshakeTimeout);
            }
            Timer::Dial(node, channel, lane) => self.dial(cx, Slot { node, channel, lane }),
            Timer::DialContact(number) => self.dial_contact(cx, ContactId(number)),
            Timer::EndGoodbye(node) => self.on_goodbye_timeout(cx, node),
            _ => {}
        }
    }

    pub(crate) fn list(&self) -> Vec<ConnectionInfo> {
        self.peers.iter().flat_map(|(node, peer)| peer.connections(*node)).collect()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<PeerInfo> {
        let peer = self.peers.get(node)?;
        Some(PeerInfo {
            spec: peer.spec.clone(),
            incarnation: peer.incarnation,
            epoch: peer.session.as_ref().map(|session| session.epoch),
            round_trip: peer.session.as_ref().and_then(|session| session.round_trip),
            last_failure: peer.last_failure,
            failures: peer.failures,
        })
    }

    pub(crate) fn counters(&self) -> Counters {
        let on_demand = self.on_demand.as_ref().map(|state| state.counters).unwrap_or_default();
        Counters { on_demand, ..self.counters.into() }
    }
}

/// Whether a frame may travel on a connection. Control messages must use the membership channel, and
/// other frames must not. Address lookups may use either, as may all broadcasts if this node has only
/// one lane.
fn is_allowed_on(cx: &Context<'_>, slot: Slot, frame: &Frame) -> bool {
    match frame {
        Frame::Control(_) => slot.is_membership(),
        _ if !slot.is_membership() => true,
        Frame::Broadcast(message) => {
            message.target_handler() == ADDRESS_HANDLER_ID || cx.routes.has_one_lane()
        }
        _ => false,
    }
}
