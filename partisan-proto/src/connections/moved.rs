//! Dials for nodes whose address has changed. An *identify* dial learns which node listens at an
//! address, and a probe can reach a peer at an address other than its known one.
//!
//! An identify dial only reads the hello and does not join, because a join would merge clusters
//! that share an address range. A node that has moved also identifies its own former addresses,
//! because two nodes that swap addresses would otherwise dial only themselves.
//!
//! A node connects to the peer that it has identified if that peer is a member. Under HyParView and
//! SCAMP it also connects to unknown nodes. A client of the client-server manager looks only for
//! servers, and the static manager only for its listed peers. A node that has left its cluster does
//! not rejoin this way.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::handshake::{Step, check_hello};
use super::{Connections, Origin, Peer, Slot, Stage};
use crate::interface::{Action, Change, Context, DialError};
use crate::types::{Address, CloseReason, ConnectionId, Instance, NodeId, NodeSpec};
use crate::wire::Frame;

impl Connections {
    /// Dials the old addresses of `former`, to learn from the hello which node listens there now.
    pub(super) fn identify(
        &mut self,
        cx: &mut Context<'_>,
        former: NodeId,
        addresses: &Arc<[Address]>,
    ) {
        if !cx.me.stopping {
            // A failure needs no report, because the manager retries while it needs the result.
            let dial = self.open_to(cx, Origin::Identify(former), addresses.clone());
            self.identifying.retain(|id| self.table.contains_key(id));
            self.identifying.extend(dial);
        }
    }

    /// Cancels all identify dials. They belong to no peer or contact, so no other cleanup covers
    /// them.
    pub(super) fn stop_identifying(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        for connection in core::mem::take(&mut self.identifying) {
            if self.remove(cx, connection).is_some() {
                cx.act(Action::Close { connection, reason, flush: false });
            }
        }
    }

    /// Handles the first frame on an identify dial, and closes the connection.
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
        self.close(cx, id, CloseReason::NotWanted);
    }

    /// Dials a peer once at these addresses. Later dials use its known addresses again, so that an
    /// impostor with its name cannot redirect them.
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
        peer.is_probed = true;
        if peer.spec.addresses().is_empty() {
            peer.fallback_addresses = Some(addresses.clone());
        }
        // Replace a dial in progress, which has got no hello from the old addresses.
        if let Some(connection) = peer.dialing.take()
            && self.remove(cx, connection).is_some()
        {
            cx.act(Action::Close { connection, reason: CloseReason::Surplus, flush: false });
        }
        let slot = Slot::membership(node);
        cx.timers.cancel(slot.timer());
        match self.open_to(cx, Origin::For(slot), addresses.clone()) {
            Ok(id) => {
                self.set_dialing(slot, Some(id));
                if let Some(peer) = self.peers.get_mut(node) {
                    peer.moved_to = Some(addresses.clone());
                }
            }
            Err(error) => self.on_dial_failed(cx, slot, DialError::Open(error)),
        }
    }

    /// Whether the current dial has received the peer's hello.
    fn has_answered(&self, node: NodeId) -> bool {
        let dial = self.peers.get(node).and_then(|peer| self.table.get(&peer.dialing?));
        dial.is_some_and(|dial| match &dial.stage {
            Stage::Handshaking(handshaking) => !matches!(handshaking.step, Step::ExpectHello(_)),
            Stage::Opening(_) | Stage::Open(_) => false,
        })
    }
}
