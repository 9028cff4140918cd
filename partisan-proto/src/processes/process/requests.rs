//! What the library's code in a process asks of its own node.
//!
//! A request travels like a [notice](crate::wire::ProcessNotice), as an exit signal to a reserved local name. It never
//! waits in the actor's output, and every driver performs it before the later effects of the same step.

use serde::{Deserialize, Serialize};

use super::{ActorContext, Processes};
use crate::interface::{Context, Lane, ProcessAct, Transport};
use crate::types::{ChannelId, NodeId, ProcessId, Serial, Target};
use crate::wire::{ProcessAt, ProcessMessage, ProcessNotice, TargetAt, write_notice};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    /// The process has dropped a cast that came from this node, on the channel with this number.
    DroppedCast(NodeId, u8),
    /// A message of the process cannot be sent to this address. The node's own process stands for an unknown sender.
    Unsendable(NodeId, TargetAt),
    /// The process supervises this remote one, and is about to link to it.
    Supervise(ProcessId),
}

impl NodeRequest {
    /// The operation that carries this request to the node `me`.
    pub(crate) fn into_act(self, me: NodeId) -> ProcessAct {
        let (name, reason) = write_notice(&self);
        ProcessAct::Exit { target: Target::Name(me, name), reason }
    }
}

/// The operation by which the node `me` learns that a handle cannot send a cast to `target`.
#[doc(hidden)]
#[must_use]
pub fn on_unsendable_cast(me: NodeId, target: &Target) -> ProcessAct {
    NodeRequest::Unsendable(target.node(), TargetAt::of(target)).into_act(me)
}

impl ActorContext<'_> {
    pub(crate) fn request(&mut self, request: NodeRequest) {
        self.act(request.into_act(self.me().node));
    }

    /// Links a supervisor to its child on another node. A broken lane spares that link, on both nodes.
    pub(crate) fn link_to_remote_child(&mut self, child: ProcessId) {
        self.request(NodeRequest::Supervise(child));
        self.link(child);
    }
}

impl Processes {
    pub(super) fn on_request(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        process: Serial,
        request: NodeRequest,
    ) {
        match request {
            NodeRequest::DroppedCast(from, channel) => {
                self.on_dropped_cast(cx, transport, process, (from, ChannelId(channel)));
            }
            NodeRequest::Unsendable(node, address) => {
                let sender = (process != Serial::NODE).then_some(process);
                self.fail_monitors_of(cx, transport, (node, address), sender);
            }
            NodeRequest::Supervise(child) => self.monitors.spare_link(process, child),
        }
    }

    /// Handles the notice of a peer about its process `from`.
    pub(super) fn on_notice(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        from: ProcessId,
        notice: ProcessNotice,
    ) {
        match notice {
            ProcessNotice::DroppedCast(address) => {
                let sender = None;
                self.fail_monitors_of(cx, transport, (from.node, address), sender);
            }
            ProcessNotice::Supervises(child) => {
                if let Some(child) = self.registry.resolve(&TargetAt::Process(child))
                    && self.monitors.is_linked(child, from)
                {
                    self.monitors.spare_link(child, from);
                }
            }
        }
    }

    /// Sends a `Link`. For that of a supervisor, the peer then learns that a broken lane spares it.
    pub(super) fn send_link(
        &mut self,
        cx: &mut Context<'_>,
        (node, lane): (NodeId, Lane),
        from: ProcessAt,
        to: ProcessAt,
    ) {
        self.signal(cx, node, lane, ProcessMessage::Link { from, to });
        if self.monitors.is_link_spared(from.serial, to.on(node)) {
            self.signal(cx, node, lane, ProcessNotice::Supervises(to).into_signal(from));
        }
    }
}
