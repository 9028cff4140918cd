//! The lifecycle of a connection: handshake, keep-alive and close.
//!
//! The handshake has three frames: the acceptor's hello (the *greeting*), the connector's hello,
//! and the acceptor's membership state.
//!
//! Messages flow only from the connector to the acceptor. The reverse direction carries just the
//! handshake and keep-alives, because Erlang nodes close the connection on anything else.

use alloc::string::String;
use alloc::vec::Vec;

use crate::erlang::authentication::AuthenticationError;
use crate::erlang::channel::DEFAULT_CHANNEL;
use crate::erlang::interface::Action;
use crate::erlang::message::{self, Incoming};
use crate::erlang::notification::Notification;
use crate::erlang::reference::{name_term, node_name};
use crate::erlang::term::{FORMAT, Term, TermError};
use crate::types::{CloseReason, ConnectionId, DecodeError, Instant, NodeName, OpenError, Refusal};

use super::authenticating::AuthPhase;
use super::dialing::Target;
use super::peers::PingForm;
use super::{Node, Timer};

/// The handshake state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The driver is still opening the connection.
    Opening,
    /// The peer's hello has not arrived yet.
    AwaitingHello,
    /// The peer's membership state has not arrived yet. Only for outbound connections.
    AwaitingState,
    /// The handshake is complete.
    Ready,
}

/// Whether to send the queued frames before closing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    Yes,
    No,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stage: Stage,
    /// The peer's name, once its hello has arrived.
    pub(super) peer: Option<NodeName>,
    /// The dial target. `None` for an inbound connection.
    pub(super) target: Option<Target>,
    pub(super) phase: AuthPhase,
    /// The channel binding, if TLS protects the connection.
    pub(super) binding: Option<[u8; 32]>,
    last_received_at: Instant,
    timer_at: Instant,
}

impl Node {
    /// Registers a connection and sets its handshake deadline. Only a dialed one has a `target`.
    pub(super) fn add_connection(&mut self, connection: ConnectionId, target: Option<Target>) {
        let opening = if target.is_some() { self.config.dial_timeout } else { Default::default() };
        let timer_at = self.now + opening + self.config.handshake_timeout;
        self.timers.set(timer_at, Timer::Connection(connection));

        let stage = if target.is_some() { Stage::Opening } else { Stage::AwaitingHello };
        let last_received_at = self.now;
        let phase = AuthPhase::Start;
        let binding = None;
        let conn =
            Connection { stage, peer: None, target, phase, binding, last_received_at, timer_at };
        self.connections.insert(connection, conn);
    }

    pub(super) fn on_accepted(&mut self, connection: ConnectionId) {
        let accepted = self.connections.keys().filter(|conn| !conn.is_dialled()).count();
        if self.connections.contains_key(&connection) || connection.is_dialled() {
            return;
        }
        if self.stopped || accepted >= self.config.max_connections {
            let reason = if self.stopped { CloseReason::Stopped } else { CloseReason::TooMany };
            self.actions.push(Action::Close { connection, reason, flush: false });
            return;
        }

        self.add_connection(connection, None);
        if !self.challenge(connection) {
            let greeting = Term::tuple([Term::atom("hello"), name_term(self.spec.name())]);
            self.send_on(connection, &greeting);
        }
    }

    pub(super) fn on_encrypted(&mut self, connection: ConnectionId, binding: [u8; 32]) {
        if let Some(conn) = self.connections.get_mut(&connection) {
            conn.binding = Some(binding);
        }
    }

    pub(super) fn on_opened(&mut self, connection: ConnectionId) {
        if let Some(conn) = self.connections.get_mut(&connection)
            && conn.stage == Stage::Opening
        {
            conn.stage = Stage::AwaitingHello;
            conn.last_received_at = self.now;
        }
    }

    pub(super) fn on_open_failed(&mut self, connection: ConnectionId, error: OpenError) {
        if let Some(Target { address, .. }) = self.remove_connection(connection, None) {
            self.notify(Notification::Unreachable { address, error });
        }
    }

    pub(super) fn on_closed(&mut self, connection: ConnectionId, reason: CloseReason) {
        self.remove_connection(connection, Some(reason));
    }

    pub(super) fn close(&mut self, connection: ConnectionId, reason: CloseReason, flush: Flush) {
        if self.connections.contains_key(&connection) {
            let flush = flush == Flush::Yes;
            self.actions.push(Action::Close { connection, reason, flush });
            self.remove_connection(connection, Some(reason));
        }
    }

    /// Removes a connection and updates its peer's state. Returns the dial target, if outbound.
    fn remove_connection(
        &mut self,
        connection: ConnectionId,
        reason: Option<CloseReason>,
    ) -> Option<Target> {
        let conn = self.connections.remove(&connection)?;
        self.timers.cancel(conn.timer_at, Timer::Connection(connection));

        // These reasons mean that this node canceled the dial itself, so they are not failures.
        let is_canceled = matches!(
            reason,
            Some(
                CloseReason::Surplus
                    | CloseReason::Left
                    | CloseReason::Removed
                    | CloseReason::Stopped
            )
        );
        if let (Some(reason), Some(target)) = (reason, &conn.target)
            && conn.stage != Stage::Ready
            && !is_canceled
        {
            self.notify(Notification::DialFailed { address: target.address, reason });
        }

        match &conn.target {
            Some(target) => self.on_dialed_connection_lost(connection, target, conn.stage),
            None => self.on_accepted_connection_lost(connection, conn.peer),
        }
        conn.target
    }

    /// Sends a handshake or keep-alive frame.
    fn send_on(&mut self, connection: ConnectionId, term: &Term) {
        // Only a membership state can exceed the limit, and then peers would reject it as well.
        if let Ok(frame) = message::frame(term, self.config.max_frame) {
            self.actions.push(Action::Send { connection, frame });
        }
    }

    pub(super) fn on_frame(&mut self, connection: ConnectionId, frame: &[u8]) {
        if self.authenticate(connection, frame) {
            return;
        }

        let Some(conn) = self.connections.get_mut(&connection) else {
            return;
        };
        conn.last_received_at = self.now;
        let is_ready = conn.stage == Stage::Ready;
        let node = conn.peer.clone();

        let incoming = Term::decode(frame, self.config.max_frame).map(Incoming::from_term);
        // The hello must carry the name that the peer has authenticated with.
        if let AuthPhase::AwaitingHello(name) = &conn.phase {
            if !matches!(&incoming, Ok(Ok(Incoming::Hello(claimed, _))) if claimed == name) {
                return self.refuse(connection, AuthenticationError::Malformed);
            }
            conn.phase = AuthPhase::Done;
        }

        let not_partisan = DecodeError::NotPartisan.into();
        match incoming {
            Ok(Ok(incoming)) => self.on_incoming(connection, incoming),
            Ok(Err(_)) if !is_ready => self.close(connection, not_partisan, Flush::No),
            Ok(Err(term)) => self.on_unknown(node, "the connection", &term),
            // Stay open: Erlang nodes misencode some long tuples, but later frames are fine.
            Err(error) => self.on_unreadable(connection, frame, error, not_partisan),
        }
    }

    /// Handles an oversized frame, of which only `front` was kept. Closes the connection if
    /// authentication is incomplete or the frame does not begin like a term. Otherwise
    /// `on_unreadable` decides.
    pub(super) fn on_skipped(&mut self, connection: ConnectionId, length: u32, front: &[u8]) {
        let limit = self.max_frame(connection);
        let Some(conn) = self.connections.get_mut(&connection) else {
            return;
        };
        conn.last_received_at = self.now;

        let reason = DecodeError::Oversize { length, limit: limit.try_into().unwrap_or(u32::MAX) };
        if conn.phase == AuthPhase::Done && front.first() == Some(&FORMAT) {
            self.on_unreadable(connection, front, TermError::TooLong { limit }, reason.into());
        } else {
            self.close(connection, reason.into(), Flush::No);
        }
    }

    /// Handles the acceptor's hello on an outbound connection.
    pub(super) fn on_greeting(&mut self, connection: ConnectionId, name: NodeName) {
        let Some(conn) = self.connections.get_mut(&connection) else {
            return;
        };
        let (Stage::AwaitingHello, Some(target)) = (conn.stage, &conn.target) else {
            self.counters.ignored += 1;
            return;
        };
        if let Some(refusal) = target.refusal(self.spec.name(), &name) {
            return self.close(connection, refusal.into(), Flush::No);
        }

        let is_contact = target.name.is_none();
        conn.stage = Stage::AwaitingState;
        conn.peer = Some(name.clone());
        if is_contact && self.peers.get(&name).is_some_and(|peer| peer.up) {
            // The contact node is already connected, so this connection is redundant.
            self.on_contact_connected(connection, &name);
            return self.close(connection, CloseReason::Surplus, Flush::No);
        }

        let me = name_term(self.spec.name());
        let hello = Term::tuple([Term::atom("hello"), me, Term::atom(DEFAULT_CHANNEL)]);
        self.send_on(connection, &hello);
    }

    /// Handles the connector's hello on an inbound connection.
    pub(super) fn on_hello(&mut self, connection: ConnectionId, name: NodeName, channel: String) {
        let Some(conn) = self.connections.get_mut(&connection) else {
            return;
        };
        if conn.target.is_some() || conn.stage != Stage::AwaitingHello {
            self.counters.ignored += 1;
            return;
        }
        if name == *self.spec.name() {
            return self.close(connection, Refusal::SelfConnection.into(), Flush::No);
        }

        conn.stage = Stage::Ready;
        conn.peer = Some(name.clone());
        let (state, should_close) =
            self.with_membership(|membership, cx| membership.state_for(cx, &name));
        let undefined = Term::atom("undefined");
        self.send_on(connection, &Term::tuple([Term::atom("state"), undefined, state]));
        if should_close {
            return self.close(connection, CloseReason::Left, Flush::Yes);
        }
        self.on_peer_connected(connection, name, channel);
    }

    /// Handles the acceptor's membership state, which completes an outbound handshake.
    pub(super) fn on_state(&mut self, connection: ConnectionId, state: &Term) {
        let Some(conn) = self.connections.get(&connection) else {
            return;
        };
        let (Stage::AwaitingState, Some(name)) = (conn.stage, conn.peer.clone()) else {
            self.counters.ignored += 1;
            return;
        };

        let is_contact = conn.target.as_ref().is_some_and(|target| target.join.is_some());
        let (result, changes) = self
            .query_membership(|membership, cx| membership.on_state(cx, &name, state, is_contact));
        match result {
            Ok(is_rust_peer) => {
                if let Some(conn) = self.connections.get_mut(&connection) {
                    conn.stage = Stage::Ready;
                }
                self.on_dialed(connection, &name, is_rust_peer, changes);
            }
            Err(error) => {
                self.notify(Notification::MembershipRefused { node: Some(name), error });
                self.close(connection, CloseReason::OTHER_MANAGER, Flush::No);
            }
        }
    }

    /// Replies to a ping in the same format, because the two ping formats are incompatible.
    pub(super) fn on_ping(
        &mut self,
        connection: ConnectionId,
        sender: Term,
        id: Term,
        time: Option<Term>,
    ) {
        let pong = Term::atom("pong");
        let form = if time.is_some() { PingForm::Timed } else { PingForm::Plain };
        let reply = match time {
            Some(time) => Term::tuple([pong, name_term(self.spec.name()), id, time]),
            None => Term::tuple([pong, sender.clone(), id]),
        };

        let peer = node_name(&sender).and_then(|name| self.peers.get_mut(&name));
        if let Some(peer) = peer {
            peer.pings = Some(form);
        }
        self.send_on(connection, &reply);
    }

    /// Closes idle inbound connections from peers that have not become members. An Erlang node can
    /// lose a join, and cannot retry it while the connection stays open.
    pub(super) fn disconnect_idle_non_members(&mut self) {
        let is_non_member = |(id, conn): (&ConnectionId, &Connection)| {
            let peer = conn.peer.as_ref().and_then(|name| self.peers.get(name));
            let is_non_member = peer.is_some_and(|peer| peer.addresses.is_empty());
            let is_silent = self.now.since(conn.last_received_at) >= self.config.gossip_interval;
            (!id.is_dialled() && is_non_member && is_silent).then_some(*id)
        };
        let non_members: Vec<ConnectionId> =
            self.connections.iter().filter_map(is_non_member).collect();
        for connection in non_members {
            self.close(connection, CloseReason::NotWanted, Flush::Yes);
        }
    }

    /// Enforces the handshake timeout, pings an idle peer, and closes the connection to a dead one.
    pub(super) fn on_connection_timer(&mut self, connection: ConnectionId) {
        let Some(conn) = self.connections.get_mut(&connection) else {
            return;
        };
        if conn.stage != Stage::Ready {
            return self.close(connection, CloseReason::HandshakeTimeout, Flush::No);
        }

        let silence = self.now.since(conn.last_received_at);
        let peer = conn.peer.as_ref().and_then(|name| self.peers.get(name));
        let pings = peer.and_then(|peer| peer.pings);
        if pings.is_some() && silence >= self.config.max_silence {
            return self.close(connection, CloseReason::PingTimeout, Flush::No);
        }

        let is_due = silence >= self.config.ping_after;
        // Once a ping is due, repeat it until the peer replies or `max_silence` is reached.
        let wait =
            if is_due { self.config.ping_after / 2 } else { self.config.ping_after - silence };
        conn.timer_at = self.now + wait;
        self.timers.set(conn.timer_at, Timer::Connection(connection));

        // Only the connector pings, because some Partisan versions reject pings from the acceptor.
        if let Some(form) = pings
            && is_due
            && connection.is_dialled()
        {
            let number = self.next_id();
            let id = self.reference(number).to_term();
            let mut ping = alloc::vec![Term::atom("ping"), name_term(self.spec.name()), id];
            if form == PingForm::Timed {
                let milliseconds = self.now.as_nanos() / 1_000_000;
                ping.push(Term::from(milliseconds));
            }
            self.send_on(connection, &Term::tuple(ping));
        }
    }
}
