//! What arrives on a connection: frames, parts of a large message, and its close.

use crate::connections::FlowChange;
use crate::connections::session::close_reason;
use crate::connections::table::Stage;
use crate::connections::{Connections, Slot, Source};
use crate::interface::{Context, DialError, Notification};
use crate::types::{ChannelId, CloseReason, ConnectionId, Misbehaviour, NodeId};
use crate::wire::{ADDRESS_HANDLER_ID, ControlMessage, FlowMessage, Frame, SecretProofs};

impl Connections {
    /// Handles a frame if it concerns the connection itself. Returns any other frame for the node
    /// to dispatch.
    pub(crate) fn on_received(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        frame: Frame,
    ) -> Option<(Source, Frame)> {
        match self.engine.table.stage_mut(id)? {
            Stage::Opening(_) => self.misbehaved(cx, id, Misbehaviour::OutOfTurn),
            Stage::Handshaking(_) => self.on_handshake_frame(cx, id, frame),
            Stage::Open(open) => {
                open.on_received(cx, &self.engine.peers);
                let source =
                    Source { peer: open.peer(), connection: id, channel: open.slot().channel };
                return self.on_session_frame(cx, source, frame);
            }
        }
        None
    }

    fn on_session_frame(
        &mut self,
        cx: &mut Context<'_>,
        source: Source,
        frame: Frame,
    ) -> Option<(Source, Frame)> {
        let id = source.connection;
        match frame {
            Frame::Control(ControlMessage::Ping { id: ping }) => {
                self.engine.table.open_mut(id)?.on_ping(cx, id, ping);
            }
            Frame::Control(ControlMessage::Pong { id: ping }) => self.engine.on_pong(cx, id, ping),
            // Only a driver can check certificates.
            Frame::Control(ControlMessage::Certificate(_)) => {}
            Frame::Control(message) if message.is::<SecretProofs>() => {
                self.on_secret_proofs(cx, id, message);
            }

            // The acceptor considers the connection open once it has sent `Accept`, but the
            // connector may still refuse that `Accept`.
            Frame::Refuse(refuse) if !id.is_dialled() => {
                self.engine.table.counters.refused_by_peer += 1;
                self.engine.abort(cx, id, CloseReason::Refused(refuse.refusal));
            }
            Frame::Hello(_) | Frame::Refuse(_) => {
                self.misbehaved(cx, id, Misbehaviour::HandshakeTwice);
            }
            Frame::Control(message) if message.is_handshake() => {
                self.misbehaved(cx, id, Misbehaviour::HandshakeTwice);
            }
            frame if !is_allowed_on(cx, source.channel, &frame) => {
                self.misbehaved(cx, id, Misbehaviour::WrongChannel);
            }

            Frame::Control(ControlMessage::Goodbye(goodbye)) => {
                let timeout = cx.config.connections.handshake_timeout;
                self.engine.drain_session(cx, source.peer.node, close_reason(goodbye), timeout);
            }
            frame => return Some((source, frame)),
        }
        None
    }

    /// Handles the driver's report that part of a large message has arrived. Reports this progress
    /// to the peer, because the peer receives nothing on that lane while it sends.
    pub(crate) fn on_heard(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Some(open) = self.engine.table.open_mut(id) else { return };
        open.on_received(cx, &self.engine.peers);

        // The report travels on the membership connection, so it names the lane.
        let slot = open.slot();
        if let Some(channel) = cx.config.channels.name(slot.channel)
            && !slot.is_membership()
        {
            let message = FlowMessage::Arriving { channel: channel.clone(), lane: slot.lane };
            self.send_flow_control(cx, slot.node, message);
        }
    }

    /// Sends a flow control message to a peer. It travels on the membership connection,
    /// so it never queues behind application messages.
    /// [`mailbox`](crate::processes::mailbox) decides when a receiver asks a peer to pause.
    pub(crate) fn send_flow_control(
        &self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: FlowMessage,
    ) {
        if let Some(connection) = cx.routes.control_connection(node) {
            cx.send_on(connection, Frame::Control(ControlMessage::Flow(message)));
        }
    }

    /// Handles a flow control message from a peer.
    pub(crate) fn on_flow(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        message: FlowMessage,
    ) -> Option<FlowChange> {
        match message {
            FlowMessage::Arriving { channel, lane } => {
                let channel = cx.config.channels.id(channel.as_str())?;
                let id =
                    self.engine.peers.session(node)?.connection(Slot { node, channel, lane })?;
                self.engine.table.open_mut(id)?.on_arriving(cx.now);
                Some(FlowChange::Arriving(id))
            }
            FlowMessage::Hold(receiver) => {
                cx.routes.hold(node, receiver);
                None
            }
            FlowMessage::Resume(receiver) => {
                cx.routes.resume(node, receiver).then_some(FlowChange::Resumed)
            }
        }
    }

    /// Handles a peer's report that `node` is silent.
    pub(crate) fn on_silence(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.detector.on_silence(cx, &mut self.engine.table, &self.engine.peers, node);
    }

    pub(crate) const fn on_manager_match(&mut self) {
        self.engine.manager_check.on_match();
    }

    /// Closes the session with a peer that runs a different membership manager, and sends it that
    /// reason.
    pub(crate) fn on_manager_mismatch(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.engine.table.counters.misbehaved += 1;
        let misbehaviour = Misbehaviour::OtherManager;
        cx.notify(Notification::PeerMisbehaved { node: Some(node), misbehaviour });
        self.engine.close_with_goodbye(cx, node, CloseReason::OTHER_MANAGER);
    }

    /// A peer broke the protocol: notifies the application and closes the connection.
    pub(crate) fn misbehaved(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        misbehaviour: Misbehaviour,
    ) {
        self.engine.table.counters.misbehaved += 1;
        let node = self.peer_of(id);
        cx.notify(Notification::PeerMisbehaved { node, misbehaviour });
        self.engine.abort(cx, id, CloseReason::Misbehaved(misbehaviour));
    }

    /// Handles the driver's report that a connection has closed.
    pub(crate) fn on_closed(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        reason: CloseReason,
    ) {
        if self.engine.table.stage(id).is_none() {
            return;
        }

        match reason {
            CloseReason::Malformed(_) => self.engine.table.counters.malformed += 1,
            CloseReason::Tls(error) => {
                self.engine.table.counters.tls_failures += 1;
                cx.notify(Notification::EncryptionFailed { node: self.peer_of(id), error });
            }
            _ => {}
        }
        self.engine.on_connection_gone(cx, id, DialError::Closed(reason));
    }
}

/// Whether a frame may travel on a connection. Control messages must use the membership channel, and
/// other frames must not. Address lookups may use either, as may all broadcasts if this node has only
/// one lane.
fn is_allowed_on(cx: &Context<'_>, channel: ChannelId, frame: &Frame) -> bool {
    match frame {
        Frame::Control(_) => channel == ChannelId::MEMBERSHIP,
        _ if channel != ChannelId::MEMBERSHIP => true,
        Frame::Broadcast(message) => {
            message.target_handler() == ADDRESS_HANDLER_ID || cx.routes.has_one_lane()
        }
        _ => false,
    }
}
