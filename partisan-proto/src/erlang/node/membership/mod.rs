//! The members of the cluster: what a node asks its membership, and what follows from the answers.
//!
//! Each manager of Partisan is another [`Membership`]. It has no connections. It sees those of the
//! node in its [`Context`], and leaves [`Change`]s there, which the node makes.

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

use super::peers::{Origin, Outgoing};
use super::{Node, Peer, Timer};
pub(super) use full_mesh::FullMesh;
pub(super) use hyparview::HyParView;

/// The questions of a node. All nodes of a cluster need the same kind of membership.
pub(super) trait Membership: Debug + Send + Sync {
    /// The members, this node included, in Erlang's order.
    fn members(&self) -> Vec<&Arc<NodeSpec>>;

    fn is_member(&self, name: &NodeName) -> bool;

    /// Whether a node is connected to some members only, so that these pass on messages for it.
    fn is_partial(&self) -> bool;

    /// What to tell a node that dialed this one, and whether that is all that it needs. Then the
    /// connection is closed.
    fn state_for(&mut self, cx: &mut Context<'_>, name: &NodeName) -> (Term, bool);

    /// A node that this one dialed tells its state. A contact was dialed to join its cluster.
    /// Returns whether it is a node of this library.
    fn on_state(
        &mut self,
        cx: &mut Context<'_>,
        name: &NodeName,
        state: &Term,
        is_contact: bool,
    ) -> Result<bool, MembershipError>;

    /// A message about the membership arrived. Its sender may not have said its name yet.
    fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        from: Option<&NodeName>,
        message: &Term,
    ) -> Result<(), MembershipError>;

    /// The connection to a node was lost or could not be opened, or its last connection to this one
    /// was lost. If it is still to be kept after the changes, it is dialed again.
    fn on_connection_lost(&mut self, cx: &mut Context<'_>, name: &NodeName, is_dialed: bool);

    /// Does what is due. Returns the time until the next time.
    fn on_interval(&mut self, cx: &mut Context<'_>) -> Duration;

    /// The application wants the node to join a cluster.
    fn on_join_command(&mut self);

    fn leave(&mut self, cx: &mut Context<'_>);

    /// Removes another node from the cluster.
    fn remove(&mut self, cx: &mut Context<'_>, name: &NodeName) -> Result<(), CommandError>;
}

/// What a membership sees of its node.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) config: &'a Config,
    pub(super) peers: &'a OrderedMap<NodeName, Peer>,
    pub(super) random: &'a mut Random,
    changes: Vec<Change>,
}

/// What a membership wants of its node.
#[derive(Debug)]
pub(super) enum Change {
    /// Keep a connection to the node at these addresses.
    Connect(NodeName, Vec<SocketAddr>),
    /// Close the connection to a node, once it has carried what waits for it.
    Release(NodeName),
    /// Close all connections to a node and from it.
    Disconnect(NodeName, CloseReason),
    /// Close all connections.
    DisconnectAll(CloseReason),
    /// Close the connections of nodes that are not members and have been silent for long.
    DisconnectStrangers,
    /// Send a frame to a node if it is connected or being dialed.
    Tell(NodeName, Bytes),
    /// Send a frame to all members that are connected.
    TellAll(Bytes),
    Notify(Notification),
    /// Drop a message of this node that makes no sense.
    Unknown(Option<NodeName>, Term),
}

impl Context<'_> {
    pub(super) fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(super) fn notify(&mut self, notification: Notification) {
        self.change(Change::Notify(notification));
    }

    /// Whether the node keeps a connection to this one for the membership.
    pub(super) fn is_kept(&self, name: &NodeName) -> bool {
        self.peers.get(name).is_some_and(|peer| !peer.addresses.is_empty())
    }

    /// Writes a frame. A membership that is too long for one is too long for the others, too.
    pub(super) fn frame(&self, term: &Term) -> Option<Bytes> {
        message::frame(term, self.config.max_frame).ok()
    }
}

impl Node {
    /// Asks the membership. The caller makes the changes.
    pub(super) fn consider<T>(
        &mut self,
        question: impl FnOnce(&mut dyn Membership, &mut Context<'_>) -> T,
    ) -> (T, Vec<Change>) {
        let mut cx = Context {
            now: self.now,
            config: &self.config,
            peers: &self.peers,
            random: &mut self.random,
            changes: Vec::new(),
        };
        let answer = question(&mut *self.membership, &mut cx);
        (answer, cx.changes)
    }

    /// Asks the membership, and makes the changes that follow.
    pub(super) fn consult<T>(
        &mut self,
        question: impl FnOnce(&mut dyn Membership, &mut Context<'_>) -> T,
    ) -> T {
        let (answer, changes) = self.consider(question);
        self.make(changes);
        answer
    }

    pub(super) fn make(&mut self, changes: Vec<Change>) {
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
                Change::DisconnectStrangers => self.disconnect_strangers(),
                Change::Tell(name, frame) => self.tell(&name, frame),
                Change::TellAll(frame) => self.tell_all(&frame),
                Change::Notify(notification) => self.notify(notification),
                Change::Unknown(node, message) => self.on_unknown(node, "the membership", &message),
            }
        }
    }

    fn tell(&mut self, name: &NodeName, frame: Bytes) {
        if self.transmit(name, frame, Origin::Protocol).is_ok() {
            self.counters.gossip_sent += 1;
        }
    }

    fn tell_all(&mut self, frame: &Bytes) {
        let ready = |(name, peer): (&NodeName, &Peer)| {
            let ready = matches!(peer.outgoing, Outgoing::Ready(_)) && !peer.addresses.is_empty();
            ready.then(|| name.clone())
        };
        let names: Vec<NodeName> = self.peers.iter().filter_map(ready).collect();
        names.iter().for_each(|name| self.tell(name, frame.clone()));
    }

    fn release(&mut self, name: &NodeName) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        peer.addresses.clear();
        match peer.outgoing {
            Outgoing::Ready(connection) => self.close(connection, CloseReason::NotWanted, true),
            // It is closed when it has been opened and used.
            Outgoing::Dialing(_) => {}
            Outgoing::DialAt(_) | Outgoing::None => self.forget_stranger(name),
        }
    }

    fn disconnect(&mut self, name: &NodeName, reason: CloseReason) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.addresses.clear();
        }
        let of_node = |(id, known): (&ConnectionId, &super::Connection)| {
            let target = known.target.as_ref().and_then(|target| target.name.as_ref());
            (known.peer.as_ref().or(target) == Some(name)).then_some(*id)
        };
        let connections: Vec<_> = self.connections.iter().filter_map(of_node).collect();
        for connection in connections {
            self.close(connection, reason, true);
        }
        self.forget_stranger(name);
    }

    fn disconnect_all(&mut self, reason: CloseReason) {
        let connections: Vec<ConnectionId> = self.connections.keys().copied().collect();
        for connection in connections {
            self.close(connection, reason, true);
        }
    }

    pub(super) fn on_membership_interval(&mut self) {
        let interval = self.consult(|membership, cx| membership.on_interval(cx));
        if !self.stopped {
            self.timers.set(self.now + interval, Timer::Membership);
        }
    }

    /// A message about the membership arrived.
    pub(super) fn on_membership_message(&mut self, from: Option<NodeName>, message: &Term) {
        self.counters.gossip_received += 1;
        let result =
            self.consult(|membership, cx| membership.on_message(cx, from.as_ref(), message));
        if let Err(error) = result {
            self.notify(Notification::MembershipRefused { node: from, error });
        }
    }

    pub(super) fn leave(&mut self) {
        self.end_joins();
        self.consult(|membership, cx| membership.leave(cx));
    }

    pub(super) fn remove(&mut self, name: &NodeName) -> Result<Answer, CommandError> {
        if name == self.spec.name() {
            self.leave();
        } else {
            self.consult(|membership, cx| membership.remove(cx, name))?;
        }
        Ok(Answer::Done)
    }

    pub(super) fn stop(&mut self) {
        self.stopped = true;
        self.end_joins();
        self.disconnect_all(CloseReason::Stopped);
        self.fail_all_requests();
    }
}
