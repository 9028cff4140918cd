//! The [`Engine`] connects the machines that the life of a session involves: it passes one's decision
//! to the next. This file has the start and end of sessions and lanes.

mod dialing;
mod idle;
mod overlay;

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Slot;
use super::contacts::Contacts;
use super::dial::Backoff;
use super::handshake::{Handshake, claims};
use super::keep_alive::PongMatch;
use super::liveness::{OpenConnection, check_before_release};
use super::manager_check::ManagerCheck;
use super::on_demand::{Demands, SessionLimit, Usage};
use super::peers::Peers;
use super::session::NewSession;
use super::table::{Origin, Stage, Table};
use super::unconfirmed;
use crate::channels::Input;
use crate::interface::{Action, Change, Context, DialError, Notification, Step, Timer};
use crate::types::rtt::RttEstimator;
use crate::types::{CloseReason, ConnectionId, Duration, Incarnation, NodeId, Seed};

/// The machines behind a node's sessions.
// The order of the fields in memory matters: most frames need only the table.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Engine {
    pub(super) table: Table,
    pub(super) peers: Peers,
    pub(super) contacts: Contacts,
    backoff: Backoff,
    /// `None` if sessions on demand are disabled.
    pub(super) demands: Option<Box<Demands>>,
    pub(super) limit: SessionLimit,
    pub(super) manager_check: ManagerCheck,
    rtt: RttEstimator,
}

impl Engine {
    pub(crate) fn new(seed: &Seed, rtt: RttEstimator) -> Self {
        Self {
            table: Table::default(),
            peers: Peers::default(),
            contacts: Contacts::default(),
            backoff: Backoff::new(seed),
            demands: None,
            limit: SessionLimit::default(),
            manager_check: ManagerCheck::default(),
            rtt,
        }
    }

    /// Starts a session, which replaces any other session with that node and all dials to it.
    pub(crate) fn begin_session(&mut self, cx: &mut Context<'_>, new: NewSession) {
        let node = new.instance.node;
        let slot = Slot::membership(node);
        self.close_session(cx, node, CloseReason::Replaced);

        // The contact that was dialed is reported with the session, unlike others for the same node.
        let dial = new.origin.contact().and_then(|contact| self.contacts.remove(contact));
        let contact = if dial.is_some() { new.origin.contact() } else { None };
        self.contacts.on_session(cx, &mut self.table, &new);
        self.peers.begin_session(cx, &mut self.table, &new, dial.as_ref());
        self.table.counters.sessions += 1;

        self.establish(cx, new.connection, slot, new.instance.incarnation);
        if let Some(session) = self.peers.session_mut(node) {
            session.announce(cx, &new.spec, contact);
            session.on_lane_opened(cx, &mut self.table, slot, new.connection);
            session.await_lanes(cx);
        }
        self.dial_missing_lanes(cx, node);

        if let Some(demands) = &mut self.demands {
            demands.on_session_begun(cx, new);
            self.request_admission(cx, node);
        }
    }

    /// Adds a lane to its session after the lane's handshake has completed.
    pub(crate) fn begin_lane(&mut self, cx: &mut Context<'_>, id: ConnectionId, slot: Slot) {
        let Some(session) = self.peers.session(slot.node) else { return };
        let incarnation = session.instance().incarnation;

        // The dialing side would not dial a lane that it still has, so an old connection is dead.
        if let Some(old) = session.connection(slot) {
            self.abort(cx, old, CloseReason::Replaced);
        }

        self.establish(cx, id, slot, incarnation);
        if let Some(session) = self.peers.session_mut(slot.node) {
            session.on_lane_opened(cx, &mut self.table, slot, id);
        }
        self.peers.check_lanes(cx, &self.table, slot.node);
    }

    /// Marks a connection as open after its handshake, whose round trip becomes an RTT sample.
    fn establish(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        slot: Slot,
        incarnation: Incarnation,
    ) {
        if let Some(handshake) = self.table.handshake(id) {
            self.rtt.add_sample(handshake.round_trip());
            if let Some(session) = self.peers.session_mut(slot.node) {
                session.rtt_sample = handshake.round_trip();
            }
        }
        let open = OpenConnection::new(cx, &self.peers, id, slot, incarnation);
        self.table.establish(cx, id, open);
    }

    pub(crate) fn on_pong(&mut self, cx: &mut Context<'_>, id: ConnectionId, ping: u64) {
        let Some(open) = self.table.open_mut(id) else { return };
        let slot = open.slot();
        match open.on_pong(cx, id, ping) {
            PongMatch::RoundTrip(span) if slot.is_membership() => {
                let Some(session) = self.peers.session_mut(slot.node) else { return };
                self.rtt.add_sample(session.on_round_trip(cx, span));
                self.table.counters.round_trips.add(span);
            }
            PongMatch::RoundTrip(_) | PongMatch::Late => {}
            PongMatch::Unsolicited => self.table.counters.stray_pongs += 1,
        }
    }

    /// Closes a connection from this side, without waiting for its queued frames to be written.
    pub(crate) fn abort(&mut self, cx: &mut Context<'_>, id: ConnectionId, reason: CloseReason) {
        if self.table.stage(id).is_some() {
            cx.act(Action::Close { connection: id, reason, flush: false });
            self.on_connection_gone(cx, id, DialError::Closed(reason));
        }
    }

    /// Removes a closed connection, and updates the session or dial that it belonged to.
    pub(crate) fn on_connection_gone(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        error: DialError,
    ) {
        let reason = match error {
            DialError::Closed(reason) => reason,
            DialError::Open(_) => CloseReason::Broken,
        };
        let origin = match self.table.remove(cx, id) {
            Some(Stage::Opening(origin)) => origin,
            Some(Stage::Handshaking(handshake)) => handshake.origin(),
            Some(Stage::Open(open)) => return self.on_lane_closed(cx, id, &open, reason),
            None => return,
        };

        match origin {
            Origin::Accepted | Origin::Identify(_) => {}
            Origin::For(slot) => {
                self.on_dial_failed(cx, slot, error);
                self.close_if_drained(cx, slot.node);
                self.peers.check_lanes(cx, &self.table, slot.node);
            }
            Origin::ForContact(contact) => {
                self.contacts.on_dial_failed(cx, &mut self.backoff, contact, error)
            }
        }
    }

    /// Handles the close of an established connection.
    fn on_lane_closed(
        &mut self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        open: &OpenConnection,
        reason: CloseReason,
    ) {
        let slot = open.slot();
        let node = slot.node;

        // After a goodbye, the session stays open until all its lanes have closed.
        if let Some(session) = self.peers.session_mut(node)
            && !session.is_live()
        {
            session.update_lanes(cx, Input::Closed { connection });
            cx.change(Change::LaneClosed { node, connection });
            let is_graceful = true;
            unconfirmed::record_doubt(cx, connection, open, is_graceful);
            return self.close_if_drained(cx, node);
        }
        if slot.is_membership() {
            return self.close_session(cx, node, reason);
        }

        let Some((session, spec)) = self.peers.live_session_mut(node) else { return };
        if open.has_timed_out(cx, reason) {
            session.on_lane_timeout(cx, &self.table, spec, slot.channel);
        }
        let redial_at = session.update_lanes(cx, Input::Closed { connection });

        // The lane is lost, unless the session's close can no longer be canceled.
        self.cancel_close(cx, node);
        let Some(session) = self.peers.session_mut(node) else { return };
        if let Some(usage) = session.usage_mut()
            && usage.defer_lane_close(connection)
        {
            return;
        }
        cx.change(Change::LaneClosed { node, connection });
        unconfirmed::report_close(cx, connection, open, reason);
        slot.begin_wait(cx);
        if let Some(at) = redial_at {
            cx.timers.set(slot.timer(), at);
        }
    }

    /// Stops sending to a peer, and waits up to `timeout` for it to close its connections, because
    /// its earlier messages may still be in flight on any of them.
    pub(crate) fn drain_session(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
        timeout: Duration,
    ) {
        let Some(session) = self.peers.session_mut(node) else { return };
        session.drain(cx, reason, timeout);
        // The driver may have forgotten a lane by the time that it reports its close.
        for lane in session.open_lanes() {
            if let Some(open) = self.table.open_mut(lane) {
                open.unconfirmed.ask_driver(cx, lane);
            }
        }

        let dials: Vec<_> = session.dialing_lanes().collect();
        for id in dials {
            if !self.table.handshake(id).is_some_and(Handshake::may_be_open_at_peer) {
                self.abort(cx, id, CloseReason::SessionOver);
            }
        }
    }

    /// Closes a session after its goodbye, once no connection is left that could deliver a message.
    fn close_if_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(session) = self.peers.session(node)
            && let Some(reason) = session.goodbye()
            && !session.has_connections()
        {
            self.close_session(cx, node, reason);
        }
    }

    /// Closes a session whose peer has restarted, and redials at once to reach the new incarnation.
    pub(crate) fn close_if_outdated(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get(node)
            && claims::is_outdated_and_silent(peer)
        {
            let is_persistent = peer.is_persistent();
            self.close_session(cx, node, CloseReason::PingTimeout);
            if is_persistent {
                Slot::membership(node).schedule_now(cx);
            }
        }
    }

    /// Sends a goodbye, and closes the session after its queued frames have been written.
    pub(crate) fn close_with_goodbye(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
    ) {
        if let Some(session) = self.peers.session(node) {
            session.send_goodbye(cx, reason);
            self.close_session(cx, node, reason);
        }
    }

    /// Closes the session with a node, if there is one, and notifies the other components.
    pub(crate) fn close_session(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
    ) {
        let Some((mut session, spec)) = self.peers.take_session(node) else { return };
        session.close(cx, &mut self.table, reason);

        let is_agreed = session.usage().is_some_and(Usage::is_close_agreed);
        if let Some(demands) = &mut self.demands {
            demands.on_session_ended(cx, &session, is_agreed);
        }

        // The manager and the application are not notified of sessions outside the overlay.
        if !session.is_in_overlay() {
            cx.on_demand(Step::Down(session.peer(&spec), (!is_agreed).then_some(reason)));
            self.contacts.redial_waiting_at(cx, node);
            return self.peers.after_session_outside(cx, &mut self.backoff, node);
        }

        let instance = session.instance();
        let epoch = session.epoch();
        self.manager_check.on_session_closed(cx, &session, &spec, reason);
        cx.notify(Notification::NodeDown { instance, epoch, reason });
        cx.change(Change::PeerDown { instance, spec, epoch, reason });
        self.peers.after_session(cx, &mut self.backoff, &session, reason);
    }

    /// Handles [`Change::Release`]: the manager no longer needs this peer.
    pub(crate) fn release(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let is_connected = peer.session().is_some();
        if reason == CloseReason::NotWanted && !self.peers.is_outside_overlay(node) {
            check_before_release(cx, &self.table, self.rtt.get(), node);
        }

        match reason {
            // If the session can continue on demand, it only leaves the overlay.
            CloseReason::NotWanted if self.release_from_overlay(cx, node) => {}
            // The peer knows that it has left or was removed, or will learn it. Wait for its last
            // messages and its goodbye.
            CloseReason::Left | CloseReason::Removed if is_connected => {
                self.peers.stop_dialing(cx, &mut self.table, node);
                let timeout = cx.config.connections.handshake_timeout;
                self.drain_session(cx, node, reason, timeout);
            }
            _ => self.remove_peer(cx, node, reason),
        }
    }

    /// Closes the session with a peer, cancels all dials to it, and removes its state.
    fn remove_peer(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
        self.peers.stop_dialing(cx, &mut self.table, node);
        self.close_with_goodbye(cx, node, reason);
        self.peers.remove(cx, node);
    }

    /// Closes all sessions and dials of this incarnation, because this node leaves, was removed or
    /// stops.
    pub(crate) fn close_all(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        self.contacts.cancel_all(cx, &mut self.table);
        self.table.abort_pending(cx, reason);

        let nodes: Vec<_> = self.peers.nodes().collect();
        for node in nodes {
            self.remove_peer(cx, node, reason);
        }
        if let Some(demands) = &mut self.demands {
            demands.fail_all(cx);
        }
        self.table.abort_identifying(cx, reason);

        // The only remaining dial timers belong to name claims, whose handshakes were closed above.
        let timers = cx.timers.iter().map(|(_, timer)| timer);
        let claims: Vec<_> = timers.filter(|timer| matches!(timer, Timer::Dial(..))).collect();
        for timer in claims {
            cx.timers.cancel(timer);
        }
    }
}
