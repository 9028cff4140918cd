//! Connections: their handshake, keep-alive and end.
//!
//! Messages travel from the side that dialed to the side that accepted. The other direction carries
//! only the greeting, the membership and keep-alives, or Erlang nodes close the connection.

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

use super::authenticating::Phase;
use super::dialing::Target;
use super::peers::PingForm;
use super::{Node, Timer};

/// How far the handshake of a connection is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The driver opens the connection.
    Opening,
    /// The peer has not said its name yet.
    Nameless,
    /// The peer has not sent its membership yet. Only for connections that this node dialed.
    Stateless,
    /// The handshake is complete.
    Ready,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stage: Stage,
    /// The node at the other end, once it has said its name.
    pub(super) peer: Option<NodeName>,
    /// What the node dialed. `None` for a connection that the peer dialed.
    pub(super) target: Option<Target>,
    pub(super) phase: Phase,
    /// The channel binding, if TLS protects the connection.
    pub(super) binding: Option<[u8; 32]>,
    heard_at: Instant,
    timer_at: Instant,
}

impl Node {
    pub(super) fn add_connection(&mut self, connection: ConnectionId, target: Option<Target>) {
        let opening = if target.is_some() { self.config.dial_timeout } else { Default::default() };
        let timer_at = self.now + opening + self.config.handshake_timeout;
        self.timers.set(timer_at, Timer::Connection(connection));
        let stage = if target.is_some() { Stage::Opening } else { Stage::Nameless };
        let heard_at = self.now;
        let phase = Phase::Start;
        let binding = None;
        let known = Connection { stage, peer: None, target, phase, binding, heard_at, timer_at };
        self.connections.insert(connection, known);
    }

    pub(super) fn on_accepted(&mut self, connection: ConnectionId) {
        let accepted = self.connections.keys().filter(|known| !known.is_dialled()).count();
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
        if let Some(known) = self.connections.get_mut(&connection) {
            known.binding = Some(binding);
        }
    }

    pub(super) fn on_opened(&mut self, connection: ConnectionId) {
        if let Some(known) = self.connections.get_mut(&connection)
            && known.stage == Stage::Opening
        {
            known.stage = Stage::Nameless;
            known.heard_at = self.now;
        }
    }

    pub(super) fn on_open_failed(&mut self, connection: ConnectionId, error: OpenError) {
        if let Some(Target { address, .. }) = self.forget_connection(connection, None) {
            self.notify(Notification::Unreachable { address, error });
        }
    }

    pub(super) fn on_closed(&mut self, connection: ConnectionId, reason: CloseReason) {
        self.forget_connection(connection, Some(reason));
    }

    pub(super) fn close(&mut self, connection: ConnectionId, reason: CloseReason, flush: bool) {
        if self.connections.contains_key(&connection) {
            self.actions.push(Action::Close { connection, reason, flush });
            self.forget_connection(connection, Some(reason));
        }
    }

    /// Removes a connection, and does what follows from its end. Returns what it was dialed for.
    fn forget_connection(
        &mut self,
        connection: ConnectionId,
        reason: Option<CloseReason>,
    ) -> Option<Target> {
        let known = self.connections.remove(&connection)?;
        self.timers.cancel(known.timer_at, Timer::Connection(connection));
        // With these reasons, this node itself gives up a dial that it does not need any longer.
        let is_needless = matches!(
            reason,
            Some(
                CloseReason::Surplus
                    | CloseReason::Left
                    | CloseReason::Removed
                    | CloseReason::Stopped
            )
        );
        if let (Some(reason), Some(target)) = (reason, &known.target)
            && known.stage != Stage::Ready
            && !is_needless
        {
            self.notify(Notification::DialFailed { address: target.address, reason });
        }
        match &known.target {
            Some(target) => self.on_dialed_connection_lost(connection, target, known.stage),
            None => self.on_accepted_connection_lost(connection, known.peer),
        }
        known.target
    }

    /// Sends a frame of the handshake or keep-alive.
    fn send_on(&mut self, connection: ConnectionId, term: &Term) {
        // These frames are small, except for a membership that is too long for the others, too.
        if let Ok(frame) = message::frame(term, self.config.max_frame) {
            self.actions.push(Action::Send { connection, frame });
        }
    }

    pub(super) fn on_frame(&mut self, connection: ConnectionId, frame: &[u8]) {
        if self.authenticate(connection, frame) {
            return;
        }
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        known.heard_at = self.now;
        let is_ready = known.stage == Stage::Ready;
        let node = known.peer.clone();
        let incoming = Term::decode(frame, self.config.max_frame).map(Incoming::from_term);
        if let Phase::Named(name) = &known.phase {
            if !matches!(&incoming, Ok(Ok(Incoming::Hello(said, _))) if said == name) {
                return self.refuse(connection, AuthenticationError::Malformed);
            }
            known.phase = Phase::Over;
        }
        let foreign = DecodeError::NotPartisan.into();
        match incoming {
            Ok(Ok(incoming)) => self.on_incoming(connection, incoming),
            Ok(Err(_)) if !is_ready => self.close(connection, foreign, false),
            Ok(Err(term)) => self.on_unknown(node, "the connection", &term),
            // Erlang nodes write some long tuples wrong. The frames behind them are sound.
            Err(error) => self.on_unreadable(connection, frame, error, foreign),
        }
    }

    pub(super) fn on_skipped(&mut self, connection: ConnectionId, length: u32, front: &[u8]) {
        let limit = self.max_frame(connection);
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        known.heard_at = self.now;
        let reason = DecodeError::Oversize { length, limit: limit.try_into().unwrap_or(u32::MAX) };
        if known.phase == Phase::Over && front.first() == Some(&FORMAT) {
            self.on_unreadable(connection, front, TermError::TooLong { limit }, reason.into());
        } else {
            self.close(connection, reason.into(), false);
        }
    }

    /// The acceptor of a connection that this node dialed says its name.
    pub(super) fn on_greeting(&mut self, connection: ConnectionId, name: NodeName) {
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        let (Stage::Nameless, Some(target)) = (known.stage, &known.target) else {
            self.counters.ignored += 1;
            return;
        };
        if let Some(refusal) = target.refusal(self.spec.name(), &name) {
            return self.close(connection, refusal.into(), false);
        }
        let is_contact = target.name.is_none();
        known.stage = Stage::Stateless;
        known.peer = Some(name.clone());
        if is_contact && self.peers.get(&name).is_some_and(|peer| peer.up) {
            self.on_contact_answered(connection, &name);
            return self.close(connection, CloseReason::Surplus, false);
        }
        let me = name_term(self.spec.name());
        self.send_on(
            connection,
            &Term::tuple([Term::atom("hello"), me, Term::atom(DEFAULT_CHANNEL)]),
        );
    }

    /// The peer that dialed this node says its name.
    pub(super) fn on_hello(&mut self, connection: ConnectionId, name: NodeName, channel: String) {
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        if known.target.is_some() || known.stage != Stage::Nameless {
            self.counters.ignored += 1;
            return;
        }
        if name == *self.spec.name() {
            return self.close(connection, Refusal::SelfConnection.into(), false);
        }
        known.stage = Stage::Ready;
        known.peer = Some(name.clone());
        let (state, is_all) = self.consult(|membership, cx| membership.state_for(cx, &name));
        let undefined = Term::atom("undefined");
        self.send_on(connection, &Term::tuple([Term::atom("state"), undefined, state]));
        if is_all {
            return self.close(connection, CloseReason::Left, true);
        }
        self.on_peer_connected(connection, name, channel);
    }

    /// The acceptor of a connection that this node dialed sends its membership.
    pub(super) fn on_state(&mut self, connection: ConnectionId, state: &Term) {
        let Some(known) = self.connections.get(&connection) else {
            return;
        };
        let (Stage::Stateless, Some(name)) = (known.stage, known.peer.clone()) else {
            self.counters.ignored += 1;
            return;
        };
        let is_contact = known.target.as_ref().is_some_and(|target| target.join.is_some());
        let (result, changes) =
            self.consider(|membership, cx| membership.on_state(cx, &name, state, is_contact));
        match result {
            Ok(is_kin) => {
                if let Some(known) = self.connections.get_mut(&connection) {
                    known.stage = Stage::Ready;
                }
                self.on_dialed(connection, &name, is_kin, changes);
            }
            Err(error) => {
                self.notify(Notification::MembershipRefused { node: Some(name), error });
                self.close(connection, CloseReason::OTHER_MANAGER, false);
            }
        }
    }

    /// Answers a ping in the form in which it came: the two forms exclude each other.
    pub(super) fn on_ping(
        &mut self,
        connection: ConnectionId,
        sender: Term,
        id: Term,
        time: Option<Term>,
    ) {
        let pong = Term::atom("pong");
        let form = if time.is_some() { PingForm::Timed } else { PingForm::Plain };
        let answer = match time {
            Some(time) => Term::tuple([pong, name_term(self.spec.name()), id, time]),
            None => Term::tuple([pong, sender.clone(), id]),
        };
        let peer = node_name(&sender).and_then(|name| self.peers.get_mut(&name));
        if let Some(peer) = peer {
            peer.pings = Some(form);
        }
        self.send_on(connection, &answer);
    }

    /// Closes the connections of peers that dialed this node and have not made it a member of their
    /// cluster since. Erlang nodes may lose a join, and cannot repeat it while they are connected.
    pub(super) fn disconnect_strangers(&mut self) {
        let is_stranger = |(id, known): (&ConnectionId, &Connection)| {
            let peer = known.peer.as_ref().and_then(|name| self.peers.get(name));
            let is_stranger = peer.is_some_and(|peer| peer.addresses.is_empty());
            let is_silent = self.now.since(known.heard_at) >= self.config.gossip_interval;
            (!id.is_dialled() && is_stranger && is_silent).then_some(*id)
        };
        let strangers: Vec<ConnectionId> =
            self.connections.iter().filter_map(is_stranger).collect();
        for connection in strangers {
            self.close(connection, CloseReason::NotWanted, true);
        }
    }

    /// Pings a silent peer, or gives it up.
    pub(super) fn on_silence(&mut self, connection: ConnectionId) {
        let Some(known) = self.connections.get_mut(&connection) else {
            return;
        };
        if known.stage != Stage::Ready {
            return self.close(connection, CloseReason::HandshakeTimeout, false);
        }
        let silence = self.now.since(known.heard_at);
        let peer = known.peer.as_ref().and_then(|name| self.peers.get(name));
        let pings = peer.and_then(|peer| peer.pings);
        if pings.is_some() && silence >= self.config.max_silence {
            return self.close(connection, CloseReason::PingTimeout, false);
        }
        let due = silence >= self.config.ping_after;
        // Once a ping is due, it is repeated until the peer answers or is given up.
        let wait = if due { self.config.ping_after / 2 } else { self.config.ping_after - silence };
        known.timer_at = self.now + wait;
        self.timers.set(known.timer_at, Timer::Connection(connection));
        // Some versions understand no pings from the side that accepted.
        if let Some(form) = pings.filter(|_| due && connection.is_dialled()) {
            let number = self.next_number();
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
