//! The inputs of [`Connections`], each of which goes to the machine that it concerns. This file has
//! the changes, timers and commands.

mod frames;
mod handshakes;
mod on_demand;
mod secrets;

use super::handshake::claims::{CLAIMS_LANE, OUTDATED_LANE};
use super::liveness::{self, OpenConnection};
use super::on_demand::Users;
use super::session::Session;
use super::{Connections, Slot, awaited};
use crate::interface::{Change, ContactId, Context, Timer};
use crate::types::{ChannelId, CloseReason, CommandError, ConnectionId, NodeId};

impl Connections {
    pub(crate) fn on_change(&mut self, cx: &mut Context<'_>, change: &Change) {
        let engine = &mut self.engine;
        match change {
            Change::Admit { connection } => {
                engine.on_admission_decision(cx, *connection, None);
                self.admit(cx, *connection);
            }
            Change::TurnAway { connection, refusal } => {
                engine.on_admission_decision(cx, *connection, Some(*refusal));
                self.refuse(cx, *connection, *refusal);
            }

            Change::Keep { instance, spec, patient } => engine.keep(cx, *instance, spec, *patient),
            Change::Probe { instance, spec } => engine.peers.probe(cx, *instance, spec),
            Change::ProbeAt { instance, spec, addresses } => {
                engine.probe_at(cx, *instance, spec, addresses);
            }
            Change::Identify { former, addresses } => engine.table.identify(cx, *former, addresses),
            Change::Release { node, reason } => engine.release(cx, *node, *reason),
            Change::Verify => engine.verify(cx),
            Change::DialContact { contact, target, lanes, failures } => {
                engine.add_contact(cx, *contact, target, *lanes, *failures);
            }
            Change::DropContact { contact } => {
                engine.contacts.cancel(cx, &mut engine.table, *contact);
            }

            Change::Measure { node } => liveness::measure(cx, &mut engine.table, *node),
            Change::PeerUp { instance, .. } => {
                self.fallbacks.on_session(cx, instance.node);
                self.identity.discovery.on_peer_up(cx, instance.node)
            }
            Change::PeerDown { .. } => {
                liveness::watch_next_peers(cx, &mut engine.table, &engine.peers);
            }

            Change::Reborn { reason } => engine.close_all(cx, *reason),
            Change::RemovedWhileDown => self.identity.departure.on_removed_while_down(),
            Change::Stopping => engine.close_all(cx, CloseReason::Stopped),

            // These changes concern other components.
            Change::Knock { .. }
            | Change::WrongPeer { .. }
            | Change::Identified { .. }
            | Change::HeardOf { .. }
            | Change::Flushing
            | Change::Partitioned
            | Change::LaneOpened { .. }
            | Change::LaneClosed { .. }
            | Change::MessagesInDoubt { .. }
            | Change::Relay(_)
            | Change::Relayed { .. }
            | Change::RelayTooLarge { .. }
            | Change::RelayAstray { .. }
            | Change::ProcessEnded { .. }
            | Change::FullyConnected { .. }
            | Change::ContactFailed { .. }
            | Change::ContactReached { .. }
            | Change::ProbeFailed { .. }
            | Change::RoundTrip { .. }
            | Change::NeighborUp { .. }
            | Change::NeighborDown { .. }
            | Change::NeighborSwapped { .. }
            | Change::NotMember { .. }
            | Change::Outdated { .. }
            | Change::OnDemand(_)
            | Change::MembersChanged => {}
        }
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        let engine = &mut self.engine;
        match timer {
            Timer::EndHandshake(id) => {
                engine.table.counters.handshake_timeouts += 1;
                engine.abort(cx, id, CloseReason::HandshakeTimeout);
            }

            Timer::Dial(node, ChannelId::MEMBERSHIP, CLAIMS_LANE) => self.decide_claims(cx, node),
            Timer::Dial(node, ChannelId::MEMBERSHIP, OUTDATED_LANE..) => {
                engine.close_if_outdated(cx, node);
            }
            Timer::Dial(node, channel, lane) => engine.dial(cx, Slot { node, channel, lane }),
            Timer::DialContact(number) => engine.dial_contact(cx, ContactId(number)),
            Timer::Secrets => self.on_secrets_timer(cx),
            Timer::EndWait => awaited::on_timer(cx),

            // The peer has not closed its connections in time after a goodbye.
            Timer::EndGoodbye(node) => {
                if let Some(reason) = engine.peers.session(node).and_then(Session::goodbye) {
                    engine.close_with_goodbye(cx, node, reason);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn on_keep_alive_timer(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        id: ConnectionId,
    ) {
        let engine = &mut self.engine;
        let Some(slot) = engine.table.open(id).map(OpenConnection::slot) else { return };
        if slot.is_membership() {
            engine.peers.check_lanes(cx, &engine.table, slot.node);
            if let Some(next) = engine.postpone_ping(cx, users, slot.node, id) {
                return cx.timers.set(Timer::KeepAlive(id), next);
            }
        }

        if let Some(reason) = self.detector.on_timer(cx, &mut engine.table, &engine.peers, id) {
            engine.abort(cx, id, reason);
        }
        self.probe_messages(cx, id);
    }

    /// Makes senders wait for the session with a peer that is being probed.
    pub(crate) fn await_probe(&self, cx: &mut Context<'_>, node: NodeId) {
        if self.engine.peers.get(node).is_some_and(|peer| peer.session().is_none()) {
            Slot::membership(node).begin_wait(cx);
        }
    }

    /// Stops senders from waiting for the session with a node, and for its lanes.
    pub(crate) fn end_waits(&self, cx: &mut Context<'_>, node: NodeId) {
        awaited::end_all(cx, node);
    }

    /// Closes all connections to a node at the request of the application.
    pub(crate) fn disconnect(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
    ) -> Result<(), CommandError> {
        cx.routes.reachable(node)?;
        self.engine.close_with_goodbye(cx, node, CloseReason::Requested);
        Ok(())
    }
}
