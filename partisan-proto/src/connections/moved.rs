//! Dials for nodes that have moved: asks which node listens at an address, and dials a peer at
//! another address than its known one.
//!
//! The node only reads the hello there, and does not join: a join would merge clusters that share a
//! range of addresses. After a move it also asks at its own former addresses, since two nodes that
//! swap addresses dial only themselves.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::handshake::{Step, check_hello};
use super::{Connections, Origin, Peer, Slot, Stage};
use crate::interface::{Action, Change, Context, DialError};
use crate::types::{Address, CloseReason, ConnectionId, Instance, NodeId, NodeSpec};
use crate::wire::Frame;

impl Connections {
    /// Dials the addresses that `former` had, for the hello of any node.
    pub(super) fn identify(
        &mut self,
        cx: &mut Context<'_>,
        former: NodeId,
        addresses: &Arc<[Address]>,
    ) {
        if !cx.me.stopping {
            // A failure needs no report: the manager asks again as long as it has a reason.
            let dial = self.open_to(cx, Origin::Identify(former), addresses.clone());
            self.identifying.retain(|id| self.table.contains_key(id));
            self.identifying.extend(dial);
        }
    }

    /// Cancels such dials. No peer or contact owns them, so nothing else does.
    pub(super) fn stop_identifying(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        for connection in core::mem::take(&mut self.identifying) {
            if self.remove(cx, connection).is_some() {
                cx.act(Action::Close { connection, reason, flush: false });
            }
        }
    }

    /// The first frame has arrived on such a connection, which ends with it.
    pub(super) fn on_identified(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        former: NodeId,
        frame: Frame,
    ) {
        if let Frame::Hello(theirs) = frame
            && check_hello(cx.me, cx.config, &theirs).is_ok()
        {
            cx.change(Change::Identified { former, name: Box::new(theirs.name) });
        }
        self.close(cx, id, CloseReason::NotWanted, false);
    }

    /// Dials a peer once at these addresses. Later dials go to its known addresses again, so that a
    /// node that only claims its name cannot lead them astray.
    pub(super) fn probe_at(
        &mut self,
        cx: &mut Context<'_>,
        (instance, spec): (Instance, &Arc<NodeSpec>),
        addresses: &Arc<[Address]>,
    ) {
        let node = instance.node;
        if node == cx.me.instance.node || cx.me.stopping || self.has_answered(node) {
            return;
        }
        let fresh = || Box::new(Peer::new(spec.clone(), instance));
        let peer = self.peers.get_or_insert_with(node, fresh);
        if peer.session.is_some() {
            return;
        }
        peer.probed = true;
        if peer.spec.addresses().is_empty() {
            peer.fallback_addresses = Some(addresses.clone());
        }
        if let Some(connection) = peer.dialling.take()
            && self.remove(cx, connection).is_some()
        {
            cx.act(Action::Close { connection, reason: CloseReason::Surplus, flush: false });
        }
        let slot = Slot::membership(node);
        cx.timers.cancel(slot.timer());
        match self.open_to(cx, Origin::For(slot), addresses.clone()) {
            Ok(id) => {
                self.set_dialling(slot, Some(id));
                if let Some(peer) = self.peers.get_mut(node) {
                    peer.moved_to = Some(addresses.clone());
                }
            }
            Err(error) => self.dial_failed(cx, slot, DialError::Open(error)),
        }
    }

    /// Whether the peer itself has answered the present dial.
    fn has_answered(&self, node: NodeId) -> bool {
        let dial = self.peers.get(node).and_then(|peer| self.table.get(&peer.dialling?));
        dial.is_some_and(|dial| match &dial.stage {
            Stage::Handshaking(handshaking) => !matches!(handshaking.step, Step::ExpectHello(_)),
            Stage::Opening(_) | Stage::Open(_) => false,
        })
    }
}
