//! The view of connections and membership that components use to send payloads.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Context, Lane, Parcel};
use crate::types::rtt::Rtt;
use crate::types::{CommandError, ConnectionId, Duration, Member, NodeId, NodeSpec};
use crate::wire::Frame;

/// The default size of a lane's send queue, in bytes. A sender cannot learn that of a relay, so it
/// assumes this one.
pub(crate) const SEND_QUEUE_BYTES: usize = 1 << 20;

/// Sends payload frames, and reports who is connected and who is a member. The node implements it,
/// and component tests mock it.
pub(crate) trait Transport {
    /// Sends a frame with a payload to a connected peer, if it may be sent now. Returns the
    /// connection that the frame takes.
    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        lane: Lane,
        frame: Frame,
    ) -> Result<ConnectionId, CommandError>;

    /// The neighbor through which the membership manager reaches a node, if it knows one.
    fn next_hop(&self, to: NodeId) -> Option<NodeId>;

    /// The node's estimate of the round trip.
    fn rtt(&self) -> Rtt {
        Rtt::default()
    }

    /// The round trip to one connected peer.
    fn round_trip(&self, _node: NodeId) -> Option<Duration> {
        None
    }

    /// The spec of a connected peer.
    fn spec(&self, node: NodeId) -> Option<Arc<NodeSpec>>;

    /// All members.
    fn members(&self) -> Vec<Member>;
}

/// A [`Transport`] that also reaches the nodes that are not connected.
pub(crate) trait RelayTransport {
    /// The transport to the connected peers.
    fn direct(&mut self) -> &mut impl Transport;

    /// Sends a message to the first relay on its path, if it may be sent now.
    fn relay(&mut self, cx: &mut Context<'_>, parcel: Parcel) -> Result<(), CommandError>;
}
