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
//! # Failure detection
//!
//! A node pings a peer whose connection has gone quiet, and ends the session after
//! `idle_timeout + max_attempts × ping_timeout` of `connections.keep_alive`. By default, the peer is suspected after
//! 4.5 to 5.25 s of silence. Up and down events for a peer strictly alternate.
//!
//! To save traffic in a full mesh of more than nine nodes, only four of a node's peers, its *watchers*, ping it at this
//! rate. The others ping it less often.
//!
//! | Failure | Detection time with the defaults |
//! |---|---|
//! | A node hangs, loses power or is partitioned | 7.5 s on the side that dialed, 8.25 s on the other |
//! | Nodes go silent in a mesh of more than nine | 10 s on all nodes, because the watchers alert the others |
//! | In such a mesh, one link fails between nodes that do not watch each other | Up to 41 s |
//! | The peer of an unused session on demand goes silent | Up to 41 s, or 8.25 s after a message, call, monitor or link begins to use the session |
//! | One lane of an application channel is stuck | 72 s. The lane is redialed, the session continues, and the node warns. |
//!
//! # Sessions on demand
//!
//! A [session on demand](crate::config::OnDemandConfig) closes after `on_demand.idle` without traffic, and only when
//! both nodes agree, so no message is lost. A monitor, link, call or stream keeps it open. At `on_demand.max_sessions`,
//! each new session must first replace an idle one.
//!
//! A keyed call that must open a session takes 8 to 12 round trips, by the count of its steps in
//! `services/keyed/requests/hedge.rs`. It takes more with TLS, an address lookup or a moving shard.
//!
//! # Distant peers
//!
//! A node has one estimate of the round trip for all peers, from which groups, topics and keyed servers derive their
//! internal timeouts. Each timeout has its own maximum, between 1 and 12 s. Below a round trip of 25 ms, they hardly
//! change.
//!
//! - If half of the nodes are 80 ms away, `subscribe` waits up to 3.9 s for a near node that hangs, instead of 0.7 s.
//!   With longer round trips, that wait can reach 12 s.
//! - A node's first subscription to a topic waits one round trip for the farthest node that uses topics. Its first
//!   publication waits for the farthest connected node too.
//! - A single node that is several times farther away than all others can be skipped, because the timeouts follow the
//!   near ones. `subscribe` may return before that node knows of the subscription. A first publication may miss it if
//!   the two are not directly connected, or are still dialing each other. Its subscribers then get a `Gap`.
//!
//! In an idle mesh, each pair of nodes exchanges about 8 bytes per second, plus the headers of TCP and TLS.
//!
//! # The machines
//!
//! | Machine | Owns | Uses |
//! |---|---|---|
//! | `table/` | Each connection's stage and backpressure | |
//! | `session/` | One session's [channels](crate::channels) and routes, and whether it is in the overlay | The table |
//! | `peers/` | The wanted peers, with their dials and sessions | The table |
//! | `contacts.rs` | The dials of nodes to join | The table; reads the peers |
//! | `handshake/` | One connection's hellos and proofs | Its contact; reads the peers |
//! | `liveness.rs` | Pings and suspicions | The table; reads the peers |
//! | `unconfirmed.rs` | Whether a lane may lose a message if it closes | The table |
//! | `awaited.rs` | The deadlines of the sessions and lanes for which senders wait | |
//! | `on_demand/` | Demands, the session limit, and the close of an idle session | Reads the peers |
//!
//! `Connections` passes each of the node's inputs to the machine that it concerns (`inputs/`).
//! `engine/` has the sequences that involve several machines, such as the end of a session. No machine
//! calls either of the two.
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

mod awaited;
mod contacts;
mod dial;
mod engine;
mod fallback;
mod handshake;
mod info;
mod inputs;
mod keep_alive;
mod liveness;
pub(crate) mod manager_check;
pub(crate) mod merging;
mod on_demand;
mod peers;
pub(crate) mod pending;
mod proof;
pub(crate) mod queue;
pub(crate) mod records;
mod round_trips;
mod session;
pub(crate) mod shares;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod unconfirmed;

// The public documentation lists driver APIs only under `crate::driver`.
#[cfg(feature = "tls")]
#[path = ""]
pub(crate) mod for_drivers {
    pub mod tls;
}
#[cfg(feature = "tls")]
pub(crate) use for_drivers::tls;

#[doc(no_inline)]
pub use crate::interface::{Lanes, PeerRoutes, Routes};
pub use info::{ConnectionInfo, Counters, PeerInfo};
pub use on_demand::OnDemandCounters;
pub(crate) use on_demand::{Need, Users};
pub use round_trips::RoundTrips;

pub(crate) use {
    queue::{FLUSH_DEADLINE, HEARD_EVERY, QueueGauge, QueueLimits},
    records::RecordFrame,
    shares::LaneShares,
};

use self::handshake::DiscoveryFlag;
pub(crate) use self::unconfirmed::is_message_probe;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::engine::Engine;
use self::handshake::Identity;
use self::liveness::FailureDetector;
use self::manager_check::PeerManagers;
use self::peers::Peer;
use self::session::Session;
use crate::channels::LaneId;
use crate::config::Encryption;
use crate::interface::{Context, LaneFault, Room, Share, Timer};
use crate::membership::JoinInfo;
use crate::types::rtt::RttEstimator;
use crate::types::{ChannelId, ConnectionId, Duration, Instance, Instant, NodeId, Seed};
use crate::wire::Frame;

/// All connections of a node.
// The order of the fields in memory matters: most frames need only the engine's table.
#[derive(Debug)]
#[repr(C)]
#[doc(hidden)]
pub struct Connections {
    engine: Engine,
    identity: Identity,
    detector: FailureDetector,
    pub(crate) fallbacks: fallback::Fallbacks,
    pub(crate) rtt: RttEstimator,
}

/// What a flow control message means for the components that send.
pub(crate) enum FlowChange {
    /// A receiver has lifted its backpressure.
    Resumed,
    /// The peer is reading this lane.
    Arriving(ConnectionId),
}

/// One lane of one channel to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    node: NodeId,
    channel: ChannelId,
    lane: u8,
}

impl Slot {
    const fn new(node: NodeId, lane: LaneId) -> Self {
        Self { node, channel: lane.channel, lane: lane.number }
    }

    const fn membership(node: NodeId) -> Self {
        Self { node, channel: ChannelId::MEMBERSHIP, lane: 0 }
    }

    const fn lane_id(self) -> LaneId {
        LaneId { channel: self.channel, number: self.lane }
    }

    fn is_membership(self) -> bool {
        self.channel == ChannelId::MEMBERSHIP
    }

    const fn timer(self) -> Timer {
        Timer::Dial(self.node, self.channel, self.lane)
    }

    /// Whether a dial is scheduled.
    fn is_scheduled(self, cx: &Context<'_>) -> bool {
        cx.timers.due(self.timer()).is_some()
    }

    /// Schedules the next dial with no delay.
    fn schedule_now(self, cx: &mut Context<'_>) {
        cx.set_timer(self.timer(), Duration::ZERO);
    }

    /// Schedules a dial, but keeps the backoff of one that is already scheduled.
    fn ensure_scheduled(self, cx: &mut Context<'_>) {
        if !self.is_scheduled(cx) {
            self.schedule_now(cx);
        }
    }
}

/// Where a frame came from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    /// The peer that sent it, as the handshake proved.
    pub(crate) peer: Instance,
    pub(crate) connection: ConnectionId,
    pub(crate) channel: ChannelId,
}

/// Settings.
impl Connections {
    pub(crate) fn new(seed: &Seed) -> Self {
        let rtt = RttEstimator::default();
        Self {
            engine: Engine::new(seed, rtt.clone()),
            identity: Identity::new(seed),
            detector: FailureDetector::default(),
            fallbacks: Default::default(),
            rtt,
        }
    }

    pub(crate) fn enable_on_demand(&mut self) {
        self.engine.demands = Some(Box::default());
    }

    pub(crate) fn encrypt(&mut self, encryption: Encryption) {
        self.identity.encrypt(encryption);
    }

    pub(crate) fn reseed(&mut self, seed: &Seed) {
        self.identity.reseed(seed);
    }

    pub(crate) fn set_seeds(&mut self, joins: Vec<JoinInfo>) {
        self.identity.departure.set_seeds(joins);
    }

    pub(crate) const fn discovery(&mut self) -> &mut DiscoveryFlag {
        &mut self.identity.discovery
    }

    pub(crate) fn announce_discovery(&mut self, cx: &mut Context<'_>) {
        self.identity.discovery.set(cx, !self.engine.table.is_empty());
    }
}

/// Backpressure, as `table/room.rs` describes it.
impl Connections {
    pub(crate) fn set_room(&mut self, id: ConnectionId, room: Room) -> bool {
        self.engine.table.set_room(id, room)
    }

    pub(crate) fn resume_flush(&mut self, id: ConnectionId) -> bool {
        self.engine.table.resume_flush(id)
    }

    pub(crate) fn set_flushing(&mut self, is_flushing: bool) {
        self.engine.table.set_flushing(is_flushing);
    }

    pub(crate) fn is_congested(&self, id: ConnectionId) -> bool {
        self.engine.table.is_congested(id)
    }

    pub(crate) fn load(&self, id: ConnectionId, share: Share) -> usize {
        self.engine.table.load(id, share)
    }

    pub(crate) fn admit_frame(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: &Frame,
    ) -> bool {
        self.engine.table.admit_frame(cx, id, frame)
    }
}

/// Queries.
impl Connections {
    /// The peer at the other end of an open connection.
    pub(crate) fn peer_of(&self, id: ConnectionId) -> Option<NodeId> {
        self.engine.table.open(id).map(|open| open.slot().node)
    }

    /// The peer and the channel of an open connection.
    pub(crate) fn lane_of(&self, id: ConnectionId) -> Option<(NodeId, ChannelId)> {
        self.engine.table.open(id).map(|open| (open.slot().node, open.slot().channel))
    }

    pub(crate) fn list(&self) -> Vec<ConnectionInfo> {
        self.engine.peers.sessions().flat_map(Session::connection_infos).collect()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<PeerInfo> {
        self.engine.peers.get(node).map(Peer::info)
    }

    /// The latest round trip of the session with a node. Its handshake gives the first one.
    pub(crate) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.engine.peers.session(node).map(|session| session.rtt_sample)
    }

    pub(crate) fn is_outside_overlay(&self, node: NodeId) -> bool {
        self.engine.peers.is_outside_overlay(node)
    }

    pub(crate) fn is_closing(&self, node: NodeId) -> bool {
        self.engine.peers.session(node).is_some_and(Session::is_closing)
    }

    /// How many channels have the same number on `node`, by its session or else its cached
    /// address. A node that is unknown is presumed to have this node's channels.
    pub(crate) fn presumed_common_channels(&self, cx: &Context<'_>, node: NodeId) -> u8 {
        let channels = &cx.config.channels;
        let cached = || {
            let spec = self.engine.demands.as_ref()?.cached_spec(node)?;
            Some(channels.common_with(spec.channels()))
        };
        cx.routes.common_channels(node).or_else(cached).unwrap_or_else(|| channels.count())
    }

    /// The current faults, one for each affected peer.
    pub(crate) fn lane_faults(&self) -> impl Iterator<Item = &LaneFault> {
        self.engine.peers.sessions().filter_map(Session::fault)
    }

    pub(crate) fn peer_managers(&self, now: Instant) -> PeerManagers {
        self.engine.manager_check.peer_managers(&self.engine.peers, now)
    }

    pub(crate) fn counters(&self) -> Counters {
        let on_demand =
            self.engine.demands.as_ref().map(|demands| demands.counters).unwrap_or_default();
        Counters { on_demand, ..self.engine.table.counters.into() }
    }
}
