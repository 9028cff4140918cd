//! Peers: the connections in both directions, and the frames that wait for one.

use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::net::SocketAddr;

use bytes::Bytes;

use crate::erlang::interface::{Action, CommandError};
use crate::erlang::message;
use crate::erlang::notification::Notification;
use crate::erlang::reference::RefKind;
use crate::erlang::term::Term;
use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, Instant, NodeName};

use super::Node;
use super::membership::Change;

/// How a peer writes its keep-alives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PingForm {
    /// Without the time: 5.0.0 to 5.0.2.
    Plain,
    /// With the time: 5.0.3, and nodes of this library.
    Timed,
}

/// The connection that carries the messages of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Outgoing {
    /// There is none. The node dials at that moment, if at all.
    #[default]
    None,
    DialAt(Instant),
    Dialing(ConnectionId),
    Ready(ConnectionId),
}

/// A member, or another node that is connected.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Where the node listens. Empty if it is not a member.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) outgoing: Outgoing,
    /// The connections that the node dialed, with the names of their channels.
    pub(super) incoming: OrderedMap<ConnectionId, String>,
    /// Whether messages can travel in both directions. The application was told.
    pub(super) up: bool,
    /// Failed dials in a row.
    pub(super) failures: u32,
    pub(super) congested: bool,
    /// Frames for a connection that is being dialed.
    pub(super) waiting: Vec<Bytes>,
    pub(super) pings: Option<PingForm>,
    /// Whether it is a node of this library.
    pub(super) is_kin: bool,
}

impl Peer {
    /// Whether a frame can be sent, now or once the connection is open.
    pub(super) const fn takes_frames(&self) -> bool {
        matches!(self.outgoing, Outgoing::Ready(_) | Outgoing::Dialing(_))
    }
}

/// Whose message it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A request of the application. It fails when the peer reads too slowly.
    Application,
    /// The node itself, or an answer that somebody waits for.
    Protocol,
}

impl Node {
    /// A peer dialed this node and said its name.
    pub(super) fn on_peer_connected(
        &mut self,
        connection: ConnectionId,
        name: NodeName,
        channel: String,
    ) {
        let peer = self.peers.entry(name.clone()).or_default();
        peer.incoming.insert(connection, channel);
        if !matches!(peer.outgoing, Outgoing::Ready(_) | Outgoing::Dialing(_)) {
            // It lives, so there is no reason to wait for the next attempt.
            self.dial_member(&name);
        }
        self.update_up(&name);
    }

    /// A connection to a node is ready. The changes follow from what that node told.
    pub(super) fn on_dialed(
        &mut self,
        connection: ConnectionId,
        name: &NodeName,
        is_kin: bool,
        changes: Vec<Change>,
    ) {
        let peer = self.peers.entry(name.clone()).or_default();
        peer.is_kin = is_kin;
        if is_kin {
            peer.pings = Some(PingForm::Timed);
        }
        peer.failures = 0;
        peer.congested = false;
        let previous = mem::replace(&mut peer.outgoing, Outgoing::Ready(connection));
        for frame in mem::take(&mut peer.waiting) {
            self.actions.push(Action::Send { connection, frame });
        }
        if let Outgoing::Ready(previous) | Outgoing::Dialing(previous) = previous
            && previous != connection
        {
            self.close(previous, crate::types::CloseReason::Surplus, true);
        }
        self.on_contact_answered(connection, name);
        self.make(changes);
        self.update_up(name);
        if self.peers.get(name).is_some_and(|peer| peer.addresses.is_empty()) {
            // It was opened for the frames that waited.
            self.close(connection, crate::types::CloseReason::NotWanted, true);
        }
    }

    pub(super) fn on_accepted_connection_lost(
        &mut self,
        connection: ConnectionId,
        name: Option<NodeName>,
    ) {
        let Some((name, peer)) = name.and_then(|name| {
            let peer = self.peers.get_mut(&name)?;
            Some((name, peer))
        }) else {
            return;
        };
        let channel = peer.incoming.remove(&connection);
        let was_last = peer.incoming.is_empty();
        if was_last {
            self.forget_monitors(&name);
        } else if let Some(channel) = channel.filter(|_| !peer.is_kin) {
            // A node of this library has a second connection only until it sees that it is needless.
            self.on_channel_lost(&name, &channel);
        }
        self.update_up(&name);
        if was_last {
            self.consult(|membership, cx| membership.on_connection_lost(cx, &name, false));
        }
        self.forget_stranger(&name);
    }

    /// Tells the application when messages can travel, and when they cannot any longer.
    pub(super) fn update_up(&mut self, name: &NodeName) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let up = matches!(peer.outgoing, Outgoing::Ready(_))
            && !peer.incoming.is_empty()
            && self.membership.is_member(name);
        if up == mem::replace(&mut peer.up, up) {
            return;
        }
        if up {
            self.notify(Notification::NodeUp(name.clone()));
            self.on_contact_up(name);
        } else {
            self.notify(Notification::NodeDown(name.clone()));
            self.fail_requests(name);
        }
    }

    /// Forgets a node that is neither a member nor connected.
    pub(super) fn forget_stranger(&mut self, name: &NodeName) {
        let forgotten = self.peers.get(name).is_some_and(|peer| {
            let dialed = matches!(peer.outgoing, Outgoing::Ready(_) | Outgoing::Dialing(_));
            peer.addresses.is_empty() && peer.incoming.is_empty() && !dialed
        });
        if forgotten {
            self.peers.remove(name);
        }
    }

    pub(super) fn on_congestion(&mut self, connection: ConnectionId, congested: bool) {
        let carries = |peer: &&mut _| matches!(peer, Peer { outgoing, .. } if *outgoing == Outgoing::Ready(connection));
        if let Some(peer) = self.peers.values_mut().find(carries) {
            peer.congested = congested;
        }
    }

    /// Sends a message to a process of any node, this one included.
    pub(super) fn send_to(
        &mut self,
        node: &NodeName,
        to: RefKind,
        content: Term,
        origin: Origin,
    ) -> Result<(), CommandError> {
        if node == self.spec.name() {
            self.local.push_back((to, content));
            return Ok(());
        }
        let frame = message::frame(&message::forward(&to, content)?, self.config.max_frame)?;
        self.transmit(node, frame, origin)
    }

    /// Sends a frame, or keeps it while the connection is being dialed.
    pub(super) fn transmit(
        &mut self,
        node: &NodeName,
        frame: Bytes,
        origin: Origin,
    ) -> Result<(), CommandError> {
        let busy = || CommandError::Busy(node.clone());
        let peer = self.peers.get_mut(node);
        let peer = peer.ok_or_else(|| CommandError::NotConnected(node.clone()))?;
        match peer.outgoing {
            Outgoing::Ready(_) if peer.congested && origin == Origin::Application => Err(busy()),
            Outgoing::Ready(connection) => {
                self.actions.push(Action::Send { connection, frame });
                Ok(())
            }
            Outgoing::Dialing(_) => {
                let waiting: usize = peer.waiting.iter().map(Bytes::len).sum();
                if waiting + frame.len() > self.config.max_waiting {
                    return Err(busy());
                }
                peer.waiting.push(frame);
                Ok(())
            }
            Outgoing::None | Outgoing::DialAt(_) => Err(CommandError::NotConnected(node.clone())),
        }
    }
}
