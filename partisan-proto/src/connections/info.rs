//! Information about connections, for applications and tools.

use alloc::sync::Arc;

use super::OnDemandCounters;
use super::round_trips::RoundTrips;
use crate::interface::DialError;
use crate::interface::call_counters::CallCounters;
use crate::membership::MembershipCounters;
use crate::messaging::broadcast::BroadcastCounters;
use crate::messaging::delivery::DeliveryCounters;
use crate::messaging::relay::RelayCounters;
use crate::types::{ChannelId, ConnectionId, Duration, Epoch, Incarnation, NodeId, NodeSpec};

/// An open connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The connection's identifier.
    pub connection: ConnectionId,
    /// The node at the other end.
    pub peer: NodeId,
    /// The channel of the connection.
    pub channel: ChannelId,
    /// The number of the lane within the channel.
    pub lane: u8,
}

/// The state of the connection to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's spec, as last known.
    pub spec: Arc<NodeSpec>,
    /// The newest known incarnation of the peer.
    pub incarnation: Incarnation,
    /// The epoch of the session, if there is one.
    pub epoch: Option<Epoch>,
    /// The last keep-alive round trip on the membership channel.
    pub round_trip: Option<Duration>,
    /// Why the last dial or session ended.
    pub last_failure: Option<DialError>,
    /// Dials that failed since the last session.
    pub failures: u32,
}

/// A node's cumulative counters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Counters {
    /// Connections that this node dialed.
    pub dialled: u64,
    /// Connections accepted.
    pub accepted: u64,
    /// Dials that failed before the connection was open.
    pub open_failed: u64,
    /// Finished handshakes, both dialed and accepted.
    pub established: u64,
    /// Handshakes that took too long.
    pub handshake_timeouts: u64,
    /// Handshakes that this node refused.
    pub refused: u64,
    /// Handshakes that the peer refused.
    pub refused_by_peer: u64,
    /// Accepted connections that were closed at once because there were too many.
    pub too_many: u64,
    /// Connections closed because of bytes that could not be decoded.
    pub malformed: u64,
    /// Connections closed because the peer broke the protocol.
    pub misbehaved: u64,
    /// Connections that upgraded to TLS.
    pub encrypted: u64,
    /// Connections closed because the TLS handshake failed or data was altered in transit.
    pub tls_failures: u64,
    /// Connections closed because the peer was silent.
    pub ping_timeouts: u64,
    /// Pings sent.
    pub pings: u64,
    /// Pongs that matched no ping of this node.
    pub stray_pongs: u64,
    /// Sessions established.
    pub sessions: u64,
    /// Round trips to connected peers.
    pub round_trips: RoundTrips,
    /// Counters of the membership manager.
    pub membership: MembershipCounters,
    /// Counters of relayed messages.
    pub relay: RelayCounters,
    /// Injected partitions that this node did not join because it was part of too many.
    pub partitions_refused: u64,
    /// Processes that this node killed because they lost a lease.
    pub leases_lost: u64,
    /// Counters of broadcasts.
    pub broadcast: BroadcastCounters,
    /// Counters of calls.
    pub calls: CallCounters,
    /// Counters of reliable messages.
    pub delivery: DeliveryCounters,
    /// Counters of sessions on demand.
    pub on_demand: OnDemandCounters,
}

/// The part of [`Counters`] that the connections themselves count.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) dialled: u64,
    pub(super) accepted: u64,
    pub(super) open_failed: u64,
    pub(super) established: u64,
    pub(super) handshake_timeouts: u64,
    pub(super) refused: u64,
    pub(super) refused_by_peer: u64,
    pub(super) too_many: u64,
    pub(super) malformed: u64,
    pub(super) misbehaved: u64,
    pub(super) encrypted: u64,
    pub(super) tls_failures: u64,
    pub(super) ping_timeouts: u64,
    pub(super) pings: u64,
    pub(super) stray_pongs: u64,
    pub(super) sessions: u64,
    pub(super) round_trips: RoundTrips,
}

impl From<Counts> for Counters {
    fn from(counts: Counts) -> Self {
        Self {
            dialled: counts.dialled,
            accepted: counts.accepted,
            open_failed: counts.open_failed,
            established: counts.established,
            handshake_timeouts: counts.handshake_timeouts,
            refused: counts.refused,
            refused_by_peer: counts.refused_by_peer,
            too_many: counts.too_many,
            malformed: counts.malformed,
            misbehaved: counts.misbehaved,
            encrypted: counts.encrypted,
            tls_failures: counts.tls_failures,
            ping_timeouts: counts.ping_timeouts,
            pings: counts.pings,
            stray_pongs: counts.stray_pongs,
            sessions: counts.sessions,
            round_trips: counts.round_trips,
            ..Self::default()
        }
    }
}
