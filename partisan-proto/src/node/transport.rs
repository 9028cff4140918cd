//! Gives the components that send payloads access to connections and members.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::connections::Connections;
use crate::interface::declaration::is_unreported_message;
use crate::interface::oversize::fit;
use crate::interface::{Context, Lane, Parcel, RelayTransport, Send, Share, Transport};
use crate::membership::Manager;
use crate::messaging::relay::Relay;
use crate::types::rtt::Rtt;
use crate::types::{CommandError, ConnectionId, Duration, Member, NodeId, NodeSpec};
use crate::wire::Frame;

/// The node's [`Transport`]: its connections and its membership manager.
pub(super) struct NodeTransport<'a> {
    pub(super) connections: &'a mut Connections,
    pub(super) manager: &'a mut dyn Manager,
}

impl NodeTransport<'_> {
    /// Sends a message that the node has already accepted, so it bypasses backpressure from the lane
    /// and the receiver. Returns `false` if there is no lane for it.
    pub(super) fn send_accepted(&mut self, cx: &mut Context<'_>, send: &Send) -> bool {
        let Send { to, channel, key, destination, payload, relay } = send.clone();
        let is_unreported = is_unreported_message(&destination, &payload, relay);
        let frame = fit(cx.routes, to, Frame::App { destination, payload });
        let Ok(lane) = cx.routes.lane(to, channel, key, frame.payload_frame_len(), |_| 0) else {
            return false;
        };

        cx.send_on(lane, frame);
        if is_unreported {
            self.connections.on_message_sent(lane);
        }
        true
    }
}

impl Transport for NodeTransport<'_> {
    fn transmit(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        Lane { channel, key }: Lane,
        frame: Frame,
    ) -> Result<ConnectionId, CommandError> {
        let frame = fit(cx.routes, to, frame);
        let load = |connection| self.connections.load(connection, Share::of(&frame));
        let connection = cx.routes.lane(to, channel, key, frame.payload_frame_len(), load)?;
        if cx.routes.holds(to, &frame) || !self.connections.admit_frame(cx, connection, &frame) {
            return Err(CommandError::QueueFull(to));
        }
        cx.send_on(connection, frame);
        Ok(connection)
    }

    fn rtt(&self) -> Rtt {
        self.connections.rtt.get()
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.connections.round_trip(node)
    }

    fn next_hop(&self, to: NodeId) -> Option<NodeId> {
        self.manager.next_hop(to)
    }

    fn spec(&self, node: NodeId) -> Option<Arc<NodeSpec>> {
        self.connections.peer(node).map(|peer| peer.spec)
    }

    fn members(&self) -> Vec<Member> {
        self.manager.members()
    }
}

/// The node's [`RelayTransport`].
pub(super) struct NodeRelayTransport<'a, 'b> {
    pub(super) direct: &'a mut NodeTransport<'b>,
    pub(super) relay: &'a mut Relay,
}

impl RelayTransport for NodeRelayTransport<'_, '_> {
    fn direct(&mut self) -> &mut impl Transport {
        self.direct
    }

    fn relay(&mut self, cx: &mut Context<'_>, parcel: Parcel) -> Result<(), CommandError> {
        self.relay.send(cx, self.direct, parcel).map(drop)
    }
}
