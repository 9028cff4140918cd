//! Per-peer state: the inbound and outbound connections, and the frames queued during a dial.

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
use super::connections::Flush;
use super::membership::Change;

/// The ping format that a peer uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PingForm {
    /// Without a timestamp: Partisan 5.0.0 to 5.0.2.
    Plain,
    /// With a timestamp: Partisan 5.0.3, and Rust peers.
    Timed,
}

/// The state of the outbound connection, which carries this node's messages to the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Outgoing {
    /// There is no connection, and no dial is scheduled.
    #[default]
    None,
    /// A redial is scheduled for this time.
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
    /// The inbound connections from this peer, with their channel names.
    pub(super) incoming: OrderedMap<ConnectionId, String>,
    /// Whether the peer is connected in both directions, as last reported to the application.
    pub(super) up: bool,
    /// Failed dials in a row.
    pub(super) failures: u32,
    pub(super) congested: bool,
    /// Frames for a connection that is being dialed.
    pub(super) waiting: Vec<Bytes>,
    pub(super) pings: Option<PingForm>,
    /// Whether the peer runs this library rather than Erlang's Partisan.
    pub(super) is_rust_peer: bool,
}

impl Peer {
    /// Whether a frame can be sent, now or once the connection is open.
    pub(super) const fn can_send(&self) -> bool {
        matches!(self.outgoing, Outgoing::Ready(_) | Outgoing::Dialing(_))
    }
}

/// The source of an outgoing message, which decides whether backpressure applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Application traffic. Sending fails with `Busy` while the connection is congested.
    Application,
    /// Protocol traffic or a reply, which is sent even if the connection is congested.
    Protocol,
}

impl Node {
    /// Registers an inbound connection that has completed its handshake.
    pub(super) fn on_peer_connected(
        &mut self,
        connection: ConnectionId,
        name: NodeName,
        channel: String,
    ) {
        let peer = self.peers.entry(name.clone()).or_default();
        peer.incoming.insert(connection, channel);
        if !matches!(peer.outgoing, Outgoing::Ready(_) | Outgoing::Dialing(_)) {
            // The peer is evidently alive, so skip the rest of the redial backoff.
            self.dial_member(&name);
        }
        self.update_up(&name);
    }

    /// Handles a completed outbound handshake. `changes` resulted from the peer's membership state.
    pub(super) fn on_dialed(
        &mut self,
        connection: ConnectionId,
        name: &NodeName,
        is_rust_peer: bool,
        changes: Vec<Change>,
    ) {
        let peer = self.peers.entry(name.clone()).or_default();
        peer.is_rust_peer = is_rust_peer;
        if is_rust_peer {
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
            self.close(previous, crate::types::CloseReason::Surplus, Flush::Yes);
        }

        self.on_contact_connected(connection, name);
        self.apply_changes(changes);
        self.update_up(name);
        if self.peers.get(name).is_some_and(|peer| peer.addresses.is_empty()) {
            // The connection was opened only to send the queued frames.
            self.close(connection, crate::types::CloseReason::NotWanted, Flush::Yes);
        }
    }

    pub(super) fn on_accepted_connection_lost(
        &mut self,
        connection: ConnectionId,
        name: Option<NodeName>,
    ) {
        let Some(name) = name else { return };
        let Some(peer) = self.peers.get_mut(&name) else { return };

        let channel = peer.incoming.remove(&connection);
        let was_last = peer.incoming.is_empty();
        if was_last {
            self.drop_all_monitors(&name);
        } else if let Some(channel) = channel
            && !peer.is_rust_peer
        {
            // Rust peers are exempt: their second connection is only a short-lived duplicate.
            self.on_channel_lost(&name, &channel);
        }

        self.update_up(&name);
        if was_last {
            let is_dialed = false;
            self.with_membership(|membership, cx| {
                membership.on_connection_lost(cx, &name, is_dialed)
            });
        }
        self.remove_peer_if_unused(&name);
    }

    /// Recomputes whether a peer is up, and emits `NodeUp` or `NodeDown` if that has changed.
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

    /// Removes the state of a peer that is neither a member nor connected.
    pub(super) fn remove_peer_if_unused(&mut self, name: &NodeName) {
        let is_unused = self.peers.get(name).is_some_and(|peer| {
            let dialed = matches!(peer.outgoing, Outgoing::Ready(_) | Outgoing::Dialing(_));
            peer.addresses.is_empty() && peer.incoming.is_empty() && !dialed
        });
        if is_unused {
            self.peers.remove(name);
        }
    }

    pub(super) fn on_congestion(&mut self, connection: ConnectionId, congested: bool) {
        let uses_connection = |peer: &&mut _| matches!(peer, Peer { outgoing, .. } if *outgoing == Outgoing::Ready(connection));
        if let Some(peer) = self.peers.values_mut().find(uses_connection) {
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
            // A local sender holds up no other, so it waits as long as the mailbox takes anything.
            let max_batch = 1;
            if origin == Origin::Application
                && let Some(pause) = self.pause_for(&to, &content, max_batch)
            {
                self.pause = Some(pause);
                return Err(CommandError::Busy(node.clone()));
            }
            self.local.push_back((to, content));
            return Ok(());
        }
        let frame = message::frame(&message::forward(&to, content)?, self.config.max_frame)?;
        self.transmit(node, frame, origin)
    }

    /// Sends a frame, or queues it while the peer is being dialed.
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
