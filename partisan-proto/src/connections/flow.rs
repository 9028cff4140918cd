//! Flow control messages between two nodes.
//!
//! [`mailbox`](crate::processes::mailbox) decides when a receiver asks a peer to pause. The request
//! travels on the membership connection, so it never queues behind application messages. The peer
//! records it in its routes.

use super::Connections;
use crate::interface::Context;
use crate::types::NodeId;
use crate::wire::{ControlMessage, FlowMessage, Frame};

impl Connections {
    /// Sends a flow control message to a peer, if the peer supports flow control.
    pub(crate) fn send_flow_control(
        &self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: FlowMessage,
    ) {
        if cx.routes.controls_flow(node)
            && let Some(connection) = cx.routes.control_connection(node)
        {
            cx.send_on(connection, Frame::Control(ControlMessage::Flow(message)));
        }
    }

    /// Handles a flow control message from a peer. Returns whether paused messages may be sent now.
    pub(crate) fn on_flow(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: FlowMessage,
    ) -> bool {
        match message {
            FlowMessage::Arriving { channel, lane } => {
                self.on_arriving(cx, node, &channel, lane);
                false
            }
            FlowMessage::Hold(receiver) => {
                cx.routes.hold(node, receiver);
                false
            }
            FlowMessage::Resume(receiver) => cx.routes.resume(node, receiver),
        }
    }
}
