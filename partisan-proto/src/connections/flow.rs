//! The messages of flow control between two nodes.
//!
//! [`mailbox`](crate::processes::mailbox) decides when a receiver asks a peer to wait. The request
//! travels on the membership connection, where it never waits behind messages of applications. The
//! peer notes it in its routes.

use super::Connections;
use crate::interface::Context;
use crate::types::NodeId;
use crate::wire::{ControlMessage, FlowMessage, Frame};

impl Connections {
    /// The driver reports that a receiver of this node is full, or has room again: tells the peer.
    pub(crate) fn tell_flow(&self, cx: &mut Context<'_>, node: NodeId, message: FlowMessage) {
        if cx.routes.controls_flow(node)
            && let Some(connection) = cx.routes.control_connection(node)
        {
            cx.send_on(connection, Frame::Control(ControlMessage::Flow(message)));
        }
    }

    /// A peer reports that one of its receivers is full, or has room again. Returns whether
    /// messages that were held back may be sent now.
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
