//! The interface between a node and its membership manager.
//!
//! Each of Partisan's managers is an implementation of [`Membership`]. A manager owns no
//! connections. It reads the node's peers from a [`Context`] and queues [`Change`]s there, which
//! the node then applies.

mod full_mesh;
mod hyparview;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::mem;
use core::net::SocketAddr;

use bytes::Bytes;

use crate::erlang::config::Config;
use crate::erlang::interface::{Answer, CommandError};
use crate::erlang::members::MembershipError;
use crate::erlang::message;
use crate::erlang::notification::Notification;
use crate::erlang::spec::NodeSpec;
use crate::erlang::term::Term;
use crate::types::ordered::OrderedMap;
use crate::types::{CloseReason, ConnectionId, Duration, Instant, NodeName, Random};

use super::connections::Flush;
use super::peers::{Origin, Outgoing};
use super::{Node, Peer, Timer};
pub(super) use full_mesh::FullMesh;
pub(super) use hyparview::HyParView;

/// A membership manager. All nodes of a cluster must use the same kind.
pub(super) trait Membership: Debug + Send + Sync {
    /// The members, including this node, in Erlang term order.
    fn members(&self) -> Vec<&Arc<NodeSpec>>;

    fn is_member(&self, name: &NodeName) -> bool;

    /// Whether the node has a partial view, so that neighbors must relay its messages.
    fn is_partial(&self) -> bool;

    /// Returns the handshake state for an inbound connection from `name`, and whether to close the
    /// connection after sending it.
    fn state_for(&mut self, cx: &mut Context<'_>, name: &NodeName) -> (Term, bool);

    /// Handles the handshake state on an outbound connection. `is_contact` is true if the peer was
    /// dialed for a join. Returns whether the peer is a Rust node.
    fn on_state(
        &mut self,
        cx: &mut Context<'_>,
        name: &NodeName,
        state: &Term,
        is_contact: bool,
    ) -> Result<bool, MembershipError>;

    /// Handles a membership message. `from` is `None` if the sender's hello has not arrived yet.
    fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        from: Option<&NodeName>,
        message: &Term,
    ) -> Result<(), MembershipError>;

    /// Handles the failure of the outbound connection to a node (`is_dialed`), or the loss of its
    /// last inbound connection. The node is redialed unless the manager releases or disconnects it.
    fn on_connection_lost(&mut self, cx: &mut Context<'_>, name: &NodeName, is_dialed: bool);

    /// Runs periodic maintenance. Returns the delay until the next run.
    fn on_interval(&mut self, cx: &mut Context<'_>) -> Duration;

    /// The application wants the node to join a cluster.
    fn on_join_command(&mut self);

    fn leave(&mut self, cx: &mut Context<'_>);

    /// Removes another node from the cluster.
    fn remove(&mut self, cx: &mut Context<'_>, name: &NodeName) -> Result<(), CommandError>;
}

/// The node state that a manager can access, and the changes that it has queued.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) config: &'a Config,
    pub(super) peers: &'a OrderedMap<NodeName, Peer>,
    pub(super) random: &'a mut Random,
    changes: Vec<Change>,
}

/// An action that a manager requests from its node.
#[derive(Debug)]
pub(super) enum Change {
    /// Keep a connection to the node at these addresses.
    Connect(NodeName, Vec<SocketAddr>),
    /// Close the outbound connection to a node after flushing its queued frames.
    Release(NodeName),
    /// Close all connections to a node and from it.
    Disconnect(NodeName, CloseReason),
    /// Close all connections.
    DisconnectAll(CloseReason),
    /// Close the idle inbound connections of nodes that are not members.
    DisconnectIdleNonMembers,
    /// Send a frame to a node if it is connected or being dialed.
    Send(NodeName, Bytes),
    /// Send a frame to all members that are connected.
    SendToAll(Bytes),
    Notify(Notification),
    /// Drop and report an unrecognized message from the given node.
    Unknown(Option<NodeName>, Term),
}

impl Context<'_> {
    pub(super) fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(super) fn notify(&mut self, notification: Notification) {
        self.change(Change::Notify(notification));
    }

    /// Whether the manager has asked the node to stay connected to this peer.
    pub(super) fn is_wanted_peer(&self, name: &NodeName) -> bool {
        self.peers.get(name).is_some_and(|peer| !peer.addresses.is_empty())
    }

    /// Encodes a frame. Returns `None` if it is oversized, since peers would reject it as well.
    pub(super) fn frame(&self, term: &Term) -> Option<Bytes> {
        message::frame(term, self.config.max_frame).ok()
    }
}

impl Node {
    /// Runs an operation on the manager, and returns its changes for the caller to apply.
    pub(super) fn query_membership<T>(
        &mut self,
        operation: impl FnOnce(&mut dyn Membership, &mut Context<'_>) -> T,
    ) -> (T, Vec<Change>) {
        let mut cx = Context {
            now: self.now,
            config: &self.config,
            peers: &self.peers,
            random: &mut self.random,
            changes: Vec::new(),
        };
        let result = operation(&mut *self.membership, &mut cx);
        (result, cx.changes)
    }

    /// Runs an operation on the manager, and applies its changes.
    pub(super) fn with_membership<T>(
        &mut self,
        operation: impl FnOnce(&mut dyn Membership, &mut Context<'_>) -> T,
    ) -> T {
        let (result, changes) = self.query_membership(operation);
        self.apply_changes(changes);
        result
    }

    pub(super) fn apply_changes(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Connect(name, addresses) => {
                    let peer = self.peers.entry(name.clone()).or_default();
                    if mem::replace(&mut peer.addresses, addresses).is_empty() {
                        self.dial_member(&name);
                    }
                    self.update_up(&name);
                }
                Change::Release(name) => self.release(&name),
                Change::Disconnect(name, reason) => self.disconnect(&name, reason),
                Change::DisconnectAll(reason) => self.disconnect_all(reason),
                Change::DisconnectIdleNonMembers => self.disconnect_idle_non_members(),
                Change::Send(name, frame) => self.send_membership_frame(&name, frame),
                Change::SendToAll(frame) => self.send_to_all_members(&frame),
                Change::Notify(notification) => self.notify(notification),
                Change::Unknown(node, message) => self.on_unknown(node, "the membership", &message),
            }
        }
    }

    fn send_membership_frame(&mut self, name: &NodeName, frame: Bytes) {
        if self.transmit(name, frame, Origin::Protocol).is_ok() {
            self.counters.gossip_sent += 1;
        }
    }

    fn send_to_all_members(&mut self, frame: &Bytes) {
        let ready = |(name, peer): (&NodeName, &Peer)| {
            let ready = matches!(peer.outgoing, Outgoing::Ready(_)) && !peer.addresses.is_empty();
            ready.then(|| name.clone())
        };
        let names: Vec<NodeName> = self.peers.iter().filter_map(ready).collect();
        names.iter().for_each(|name| self.send_membership_frame(name, frame.clone()));
    }

    /// Stops dialing a peer, and closes only the outbound connection, after its queued frames.
    fn release(&mut self, name: &NodeName) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        peer.addresses.clear();
        match peer.outgoing {
            Outgoing::Ready(connection) => {
                self.close(connection, CloseReason::NotWanted, Flush::Yes)
            }
            // `on_dialed` closes the connection after it has sent the queued frames.
            Outgoing::Dialing(_) => {}
            Outgoing::DialAt(_) | Outgoing::None => self.remove_peer_if_unused(name),
        }
    }

    /// Stops dialing a peer, and closes the connections in both directions.
    fn disconnect(&mut self, name: &NodeName, reason: CloseReason) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.addresses.clear();
        }
        let of_node = |(id, conn): (&ConnectionId, &super::Connection)| {
            let target = conn.target.as_ref().and_then(|target| target.name.as_ref());
            (conn.peer.as_ref().or(target) == Some(name)).then_some(*id)
        };
        let connections: Vec<_> = self.connections.iter().filter_map(of_node).collect();
        for connection in connections {
            self.close(connection, reason, Flush::Yes);
        }
        self.remove_peer_if_unused(name);
    }

    fn disconnect_all(&mut self, reason: CloseReason) {
        let connections: Vec<ConnectionId> = self.connections.keys().copied().collect();
        for connection in connections {
            self.close(connection, reason, Flush::Yes);
        }
    }

    pub(super) fn on_membership_interval(&mut self) {
        let interval = self.with_membership(|membership, cx| membership.on_interval(cx));
        if !self.stopped {
            self.timers.set(self.now + interval, Timer::Membership);
        }
    }

    /// Passes a received membership message to the manager.
    pub(super) fn on_membership_message(&mut self, from: Option<NodeName>, message: &Term) {
        self.counters.gossip_received += 1;
        let result = self
            .with_membership(|membership, cx| membership.on_message(cx, from.as_ref(), message));
        if let Err(error) = result {
            self.notify(Notification::MembershipRefused { node: from, error });
        }
    }

    pub(super) fn leave(&mut self) {
        self.cancel_joins();
        self.with_membership(|membership, cx| membership.leave(cx));
    }

    pub(super) fn remove(&mut self, name: &NodeName) -> Result<Answer, CommandError> {
        if name == self.spec.name() {
            self.leave();
        } else {
            self.with_membership(|membership, cx| membership.remove(cx, name))?;
        }
        Ok(Answer::Done)
    }

    pub(super) fn stop(&mut self) {
        self.stopped = true;
        self.cancel_joins();
        self.disconnect_all(CloseReason::Stopped);
        self.fail_all_requests();
    }
}
