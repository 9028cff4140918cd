//! The lifecycle of a session: how it starts, opens its lanes and closes.
//!
//! A session has the channels that both nodes have, each with the smaller of the two parallelism
//! settings. The membership channel has one lane, because control messages need a single order.
//!
//! If a dial races with an existing session, the node pings the peer immediately. So a half-open
//! session, which only one side still has, closes after one ping timeout.
//!
//! After a peer says goodbye, leaves or is removed, this node sends nothing more to it. The
//! connections stay open until the peer closes them or a deadline passes, so that its last messages
//! arrive.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::handshake::Step;
use super::keep_alive::KeepAlive;
use super::lane_faults::LaneTrouble;
use super::{
    Connection, ConnectionInfo, Connections, Lanes, OpenConnection, Origin, OverlayState, Peer,
    PeerRoutes, Slot, Stage,
};
use crate::interface::{self, Action, Change, Context, DialError, Notification, Timer};
use crate::types::{
    Address, ChannelId, Channels, CloseReason, ConnectionId, Duration, Epoch, Incarnation,
    Instance, Instant, Misbehaviour, NodeId, NodeSpec,
};
use crate::wire::{
    ControlMessage, DIALS_ON_DEMAND, DIALS_VOTER, FEATURE_LZ4, Frame, GoodbyeReason, Hello,
    MIN_FRAME_LIMIT,
};

/// How often a lane is reopened at most within the minimum backoff. Without this limit, one that is
/// reset whenever it opens would be redialed in a tight loop. A growing backoff would do harm,
/// because a lane that is reset now and then still carries messages.
const MAX_LANE_REDIALS: u32 = 10;

/// A session with a peer.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) instance: Instance,
    /// This node's incarnation, as the peer knows it.
    pub(super) local_incarnation: Incarnation,
    pub(super) epoch: Epoch,
    /// Whether this side dialed the membership connection. If so, it dials the lanes, too.
    pub(super) is_connector: bool,
    /// Where this side dialed the session, unless that is exactly what the peer advertises.
    pub(super) opened_at: Option<Arc<[Address]>>,
    pub(super) began: Instant,
    pub(super) round_trip: Option<Duration>,
    /// The membership connection first, then every negotiated lane by channel and number.
    pub(super) lanes: Vec<Lane>,
    /// Whether every lane is open.
    was_complete: bool,
    /// `None` while nothing is known to be wrong with the lanes.
    pub(super) trouble: Option<Box<LaneTrouble>>,
    /// Set once the session is closing, usually because the peer said goodbye. This node still
    /// receives what the peer sent earlier, but sends nothing more.
    pub(super) goodbye: Option<CloseReason>,
    pub(super) overlay_state: OverlayState,
    /// Whether this is a session on demand between a lease holder and a voter, which is exempt from
    /// `max_sessions`.
    pub(super) is_for_leases: bool,
}

/// One negotiated lane.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) channel: ChannelId,
    pub(super) number: u8,
    pub(super) state: LaneState,
    pub(super) failures: u32,
    /// When it last opened.
    opened_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaneState {
    Missing,
    Dialing(ConnectionId),
    Open(ConnectionId),
}

impl Session {
    pub(super) fn lane(&self, slot: Slot) -> Option<&Lane> {
        self.lanes.iter().find(|lane| lane.channel == slot.channel && lane.number == slot.lane)
    }

    pub(super) fn lane_mut(&mut self, slot: Slot) -> Option<&mut Lane> {
        let found = |lane: &&mut Lane| lane.channel == slot.channel && lane.number == slot.lane;
        self.lanes.iter_mut().find(found)
    }

    pub(super) fn membership_connection(&self) -> Option<ConnectionId> {
        self.lanes.first().and_then(Lane::connection)
    }

    pub(super) fn is_open(&self, channel: ChannelId) -> bool {
        let of_channel = |lane: &&Lane| lane.channel == channel;
        self.lanes.iter().filter(of_channel).any(|lane| lane.connection().is_some())
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lanes.iter().all(|lane| lane.connection().is_some())
    }
}

impl Lane {
    pub(super) const fn connection(&self) -> Option<ConnectionId> {
        match self.state {
            LaneState::Open(id) => Some(id),
            LaneState::Missing | LaneState::Dialing(_) => None,
        }
    }
}

impl Peer {
    pub(super) fn new(spec: Arc<NodeSpec>, instance: Instance) -> Self {
        Self {
            is_persistent: false,
            is_probed: false,
            wants_lanes: false,
            spec,
            fallback_addresses: None,
            moved_to: None,
            incarnation: instance.incarnation,
            last_epoch: Epoch(0),
            secret: 0,
            session: None,
            dialing: None,
            dial_kind: 0,
            failures: 0,
            brief_sessions: 0,
            last_failure: None,
        }
    }

    pub(super) fn connections(&self, node: NodeId) -> impl Iterator<Item = ConnectionInfo> {
        let lanes = self.session.iter().flat_map(|session| &session.lanes);
        lanes.filter_map(move |lane| {
            let connection = lane.connection()?;
            Some(ConnectionInfo {
                connection,
                peer: node,
                channel: lane.channel,
                lane: lane.number,
            })
        })
    }
}

/// The number of lanes that each channel has with a peer: the smaller of the two configured
/// numbers, and 0 for a channel that the peer does not have.
fn negotiate(ours: &Channels, theirs: &NodeSpec) -> Vec<(ChannelId, u8)> {
    let lanes = |(id, name, options): (ChannelId, &crate::ChannelName, crate::ChannelOptions)| {
        let found = theirs.channels().iter().find(|channel| channel.name == *name);
        let theirs = found.map_or(0, |channel| channel.parallelism);
        // The membership channel always has one lane: its connection is already open.
        let min_lanes = u8::from(id == ChannelId::MEMBERSHIP);
        (id, options.parallelism.min(theirs).max(min_lanes))
    };
    ours.iter().map(lanes).collect()
}

impl Connections {
    /// Starts a session after its membership connection has completed the handshake. `first` is the
    /// connector's hello, and `theirs` is the peer's.
    pub(super) fn begin_session(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        (first, theirs): (&Hello, &Hello),
        spec: Arc<NodeSpec>,
        epoch: Epoch,
    ) {
        let Some(origin) = self.table.get(&id).and_then(Connection::origin) else { return };
        let instance = theirs.instance();
        let node = instance.node;
        self.close_session(cx, node, CloseReason::Replaced);
        let addresses = self.working_addresses(id, origin, &spec);
        let is_outside_overlay = first.dials(DIALS_ON_DEMAND) && self.on_demand.is_some();
        let reached = self.cancel_other_dials(cx, &spec, (id, origin), is_outside_overlay);
        let every_lane = is_outside_overlay || reached.is_some_and(|(_, wants_lanes)| wants_lanes);

        let secret = self.auth(id).map_or(0, |auth| auth.secret);
        let fresh = || Box::new(Peer::new(spec.clone(), instance));
        let peer = self.peers.get_or_insert_with(node, fresh);
        peer.incarnation = instance.incarnation;
        peer.secret = secret;
        peer.dial_kind = 0;
        peer.spec = spec.clone();
        peer.fallback_addresses = addresses.for_redials;
        peer.last_epoch = epoch;
        // A session on demand does not complete a probe, because the manager cannot see it.
        peer.is_probed = peer.is_probed && is_outside_overlay;
        peer.wants_lanes = peer.is_persistent || every_lane;
        let counts = negotiate(&cx.config.channels, &spec);
        let overlay_state =
            if is_outside_overlay { OverlayState::Outside } else { OverlayState::Inside };
        peer.session = Some(Session {
            instance,
            local_incarnation: cx.me.instance.incarnation,
            epoch,
            is_connector: origin != Origin::Accepted,
            opened_at: addresses.for_lanes,
            began: cx.now,
            round_trip: None,
            lanes: lanes(&counts),
            was_complete: false,
            trouble: None,
            goodbye: None,
            overlay_state,
            is_for_leases: first.dials(DIALS_VOTER),
        });
        self.counters.sessions += 1;
        let routes = PeerRoutes {
            instance,
            epoch,
            max_frame: theirs.max_frame.max(MIN_FRAME_LIMIT),
            anchor: id,
            reads_lz4: theirs.features & FEATURE_LZ4 != 0,
            channels: Lanes::none_open(counts.iter().map(|(_, count)| *count)),
        };
        cx.routes.up(routes, theirs.features);
        cx.routes.set_common_channels(node, cx.config.channels.common_with(spec.channels()));
        self.mark_established(cx, id, Slot::membership(node), instance);
        if is_outside_overlay {
            cx.routes.set_overlay(node, false);
            cx.on_demand(interface::Step::Up(interface::Peer { instance, spec, epoch }));
        } else {
            self.departure.last_connected_as = Some(cx.me.instance.incarnation);
            cx.notify(Notification::NodeUp { instance, spec: spec.clone(), epoch });
            cx.change(Change::PeerUp { instance, spec, epoch, contact: reached.map(|(id, _)| id) });
        }
        self.on_lane_opened(cx, Slot::membership(node), id);
        self.dial_missing_lanes(cx, node);
        self.on_session_begun(cx, node);
    }

    /// Adds a lane to its session after the lane's handshake has completed.
    pub(super) fn begin_lane(&mut self, cx: &mut Context<'_>, id: ConnectionId, slot: Slot) {
        let peer = self.peers.get_mut(slot.node);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return;
        };
        let instance = session.instance;
        let existing = session.lane(slot).and_then(Lane::connection);
        if let Some(old) = existing {
            // The dialing side would not dial a lane that it still has, so the old connection must
            // be dead.
            self.close(cx, old, CloseReason::Replaced);
        }
        self.mark_established(cx, id, slot, instance);
        self.on_lane_opened(cx, slot, id);
        self.check_lanes(cx, slot.node);
    }

    fn mark_established(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        slot: Slot,
        from: Instance,
    ) {
        let watch = self.watch(cx, slot);
        let Some(connection) = self.table.get_mut(&id) else {
            return;
        };
        let config = &cx.config.connections.keep_alive;
        let keep_alive = KeepAlive::new(cx.now, id.is_dialled(), watch);
        let first_check = keep_alive.idle_deadline(config);
        let incarnation = from.incarnation;
        if let Stage::Handshaking(handshaking) = &connection.stage {
            self.rtt.add_sample(handshaking.round_trip);
        }
        connection.stage = Stage::Open(OpenConnection { slot, incarnation, keep_alive });
        self.pending.remove(id);
        cx.timers.cancel(Timer::EndHandshake(id));
        if config.enabled {
            cx.timers.set(Timer::KeepAlive(id), first_check);
        }
        self.counters.established += 1;
    }

    fn on_lane_opened(&mut self, cx: &mut Context<'_>, slot: Slot, id: ConnectionId) {
        let Slot { node, channel, lane } = slot;
        let peer = self.peers.get_mut(node);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return;
        };
        let is_first_of_channel = !session.is_open(channel);
        if let Some(lane) = session.lane_mut(slot) {
            lane.state = LaneState::Open(id);
            lane.failures = 0;
            lane.opened_at = cx.now;
        }
        // Reset the channel's load counters, or the new lane would attract all traffic.
        for lane in session.lanes.iter().filter(|lane| lane.channel == channel) {
            let connection = lane.connection().and_then(|id| self.table.get_mut(&id));
            if let Some(connection) = connection {
                connection.sent = 0;
            }
        }
        cx.routes.set_lane(node, channel, lane, Some(id));
        cx.change(Change::LaneOpened { node });
        let is_inside = session.overlay_state == OverlayState::Inside;
        if is_first_of_channel && is_inside {
            cx.notify(Notification::ChannelUp { node, channel });
        }
        if session.is_complete() && !session.was_complete && session.goodbye.is_none() {
            session.was_complete = true;
            if is_inside {
                cx.notify(Notification::FullyConnected { node });
                cx.change(Change::FullyConnected { node });
            }
            // Senders may be waiting for the session's lanes to open.
            if cx.routes.is_paused(node) {
                cx.on_demand(interface::Step::Poll(node));
            }
        }
    }

    /// Handles the close of an established connection.
    pub(super) fn on_lane_closed(
        &mut self,
        cx: &mut Context<'_>,
        connection: ConnectionId,
        slot: Slot,
        reason: CloseReason,
    ) {
        let peer = self.peers.get_mut(slot.node);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return;
        };
        let said_goodbye = session.goodbye;
        // After a goodbye, the session stays open until its other lanes have closed too.
        if slot.is_membership() && said_goodbye.is_none() {
            return self.close_session(cx, slot.node, reason);
        }
        let is_connector = session.is_connector;
        let opened_at = session.lane(slot).map_or(Instant::ZERO, |lane| lane.opened_at);
        mark_lost(cx, session, slot);
        if said_goodbye.is_none() && self.defer_lane_close(cx, slot.node, connection) {
            return;
        }
        cx.change(Change::LaneClosed { node: slot.node, connection });
        match said_goodbye {
            Some(_) => self.close_if_drained(cx, slot.node),
            None if is_connector => {
                let interval = cx.config.connections.retry_least / MAX_LANE_REDIALS;
                cx.set_timer(slot.timer(), interval.saturating_sub(cx.now.since(opened_at)));
            }
            None => {}
        }
    }

    /// Closes a session after its goodbye, once no connection is left that could deliver a message.
    pub(super) fn close_if_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(session) = self.peers.get(node).and_then(|peer| peer.session.as_ref())
            && let Some(reason) = session.goodbye
            && session.lanes.iter().all(|lane| lane.state == LaneState::Missing)
        {
            self.close_session(cx, node, reason);
        }
    }

    /// Closes the session with a node, if there is one, and notifies the other components.
    pub(super) fn close_session(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
    ) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        let Some(mut session) = peer.session.take() else {
            return;
        };
        let flush = reason.is_on_purpose();
        let spec = peer.spec.clone();
        cx.timers.cancel(Timer::EndGoodbye(node));
        for index in 0..session.lanes.len() {
            let lane = &session.lanes[index];
            let slot = Slot { node, channel: lane.channel, lane: lane.number };
            cx.timers.cancel(slot.timer());
            if let LaneState::Open(id) | LaneState::Dialing(id) = lane.state
                && self.remove(cx, id).is_some()
            {
                let reason = if slot.is_membership() { reason } else { CloseReason::SessionOver };
                cx.act(Action::Close { connection: id, reason, flush });
            }
            mark_lost(cx, &mut session, slot);
        }
        cx.routes.down(node);
        let instance = session.instance;
        let epoch = session.epoch;
        let is_agreed = self.on_session_ended(cx, &session);
        // The manager and the application are not notified of sessions outside the overlay.
        if session.overlay_state != OverlayState::Inside {
            let peer = interface::Peer { instance, spec, epoch };
            cx.on_demand(interface::Step::Down(peer, (!is_agreed).then_some(reason)));
            return self.after_session_outside(cx, node);
        }
        self.check_manager(cx, &session, &spec, reason);
        cx.notify(Notification::NodeDown { instance, epoch, reason });
        cx.change(Change::PeerDown { instance, spec, epoch, reason });
        self.after_session(cx, node, &session, reason);
    }

    /// Schedules a redial after a session has closed, or removes the peer if it is not persistent.
    fn after_session(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        session: &Session,
        reason: CloseReason,
    ) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.last_failure = Some(DialError::Closed(reason));
        if !peer.is_persistent {
            self.peers.remove(node);
            cx.routes.forget(node);
            return;
        }
        let config = &cx.config.connections;
        // A long-lived session resets the backoff.
        let lifetime = cx.now.since(session.began);
        if lifetime >= config.max_session_backoff() {
            peer.failures = 0;
        }
        let max_dial_backoff = cx.config.max_dial_backoff();
        let is_brief = lifetime < max_dial_backoff;
        peer.brief_sessions = if is_brief { peer.brief_sessions.saturating_add(1) } else { 0 };
        let (failures, brief_sessions) = (peer.failures, peer.brief_sessions);
        match reason {
            // A new session is starting, so there is nothing to redial.
            CloseReason::Replaced => {}
            // Back off after a deliberate close, and after repeated short sessions, each of which
            // counts as a failed dial. Some peers accept a connection and close it immediately, for
            // example because they run a different membership manager.
            _ if reason.is_on_purpose() || failures > 0 => {
                // Only a series of brief sessions raises the limit that failed dials have.
                let series = config.retry_least.saturating_mul(1 << brief_sessions.min(31));
                let max = series.min(config.max_session_backoff()).max(max_dial_backoff);
                let wait = self.backoff(cx, failures + 1, max);
                cx.set_timer(Slot::membership(node).timer(), wait);
            }
            _ if session.is_connector => self.dial_without_backoff(cx, Slot::membership(node)),
            // The peer dialed the session, so give it time to redial first.
            _ => cx.set_timer(Slot::membership(node).timer(), config.dial_grace),
        }
        if let Some(peer) = self.peers.get_mut(node) {
            peer.failures = peer.failures.saturating_add(1);
        }
    }

    /// Sends a goodbye, and closes the session after its queued frames have been written.
    pub(super) fn close_with_goodbye(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
    ) {
        let goodbye = match reason {
            CloseReason::Left => GoodbyeReason::Left,
            CloseReason::Removed => GoodbyeReason::Removed,
            CloseReason::Stopped => GoodbyeReason::Stopping,
            CloseReason::Requested => GoodbyeReason::Requested,
            CloseReason::OTHER_MANAGER => GoodbyeReason::OtherManager,
            _ => GoodbyeReason::NotWanted,
        };
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        if let Some(connection) = session.and_then(Session::membership_connection) {
            cx.send_on(connection, Frame::Control(ControlMessage::Goodbye(goodbye)));
        }
        self.close_session(cx, node, reason);
    }

    /// Closes the session with a peer that runs a different membership manager, and sends it that
    /// reason.
    pub(crate) fn on_manager_mismatch(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.counters.misbehaved += 1;
        let misbehaviour = Misbehaviour::OtherManager;
        cx.notify(Notification::PeerMisbehaved { node: Some(node), misbehaviour });
        self.close_with_goodbye(cx, node, CloseReason::OTHER_MANAGER);
    }

    /// Handles a peer's graceful close of the session.
    pub(super) fn on_goodbye(&mut self, cx: &mut Context<'_>, node: NodeId, why: GoodbyeReason) {
        let reason = match why {
            GoodbyeReason::Left => CloseReason::Left,
            GoodbyeReason::Removed => CloseReason::Removed,
            GoodbyeReason::Stopping => CloseReason::Stopped,
            GoodbyeReason::Requested => CloseReason::Requested,
            GoodbyeReason::NotWanted => CloseReason::NotWanted,
            GoodbyeReason::OtherManager => CloseReason::OTHER_MANAGER,
        };
        let wait = cx.config.connections.handshake_timeout;
        self.drain_session(cx, node, reason, wait);
    }

    /// Stops sending to a peer, and waits up to `wait` for it to close its connections, because its
    /// earlier messages may still be in flight on any of them.
    pub(super) fn drain_session(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        reason: CloseReason,
        wait: Duration,
    ) {
        let peer = self.peers.get_mut(node);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return;
        };
        session.goodbye = Some(reason);
        let dialing = session.lanes.iter().filter_map(|lane| match lane.state {
            LaneState::Dialing(id) => Some(id),
            LaneState::Open(_) | LaneState::Missing => None,
        });
        let dialing: Vec<_> = dialing.collect();
        cx.routes.down(node);
        cx.set_timer(Timer::EndGoodbye(node), wait);
        for id in dialing {
            if !self.may_be_open_at_peer(id) {
                self.close(cx, id, CloseReason::SessionOver);
            }
        }
    }

    /// Whether a dialed connection only waits for `Accept`. The acceptor considers the lane open
    /// once it has sent `Accept`, so its messages may follow directly behind.
    fn may_be_open_at_peer(&self, id: ConnectionId) -> bool {
        let stage = self.table.get(&id).map(|connection| &connection.stage);
        matches!(stage, Some(Stage::Handshaking(it)) if matches!(it.step, Step::ExpectAccept(..)))
    }

    /// The peer said goodbye, but did not close its connections in time.
    pub(super) fn on_goodbye_timeout(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        if let Some(reason) = session.and_then(|session| session.goodbye) {
            self.close_with_goodbye(cx, node, reason);
        }
    }

    /// Closes all sessions and dials of this incarnation, because this node leaves, was removed or
    /// stops.
    pub(super) fn close_all(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        while let Some((contact, _)) = self.contacts.first_key_value() {
            let contact = *contact;
            self.drop_contact(cx, contact);
        }
        while let Some(id) = self.pending.first() {
            self.close(cx, id, reason);
        }
        let nodes: Vec<_> = self.peers.keys().copied().collect();
        for node in nodes {
            self.remove_peer(cx, node, reason);
        }
        self.fail_demands(cx);
        self.stop_identifying(cx, reason);
        // The only remaining dial timers belong to name claims, whose handshakes were closed above.
        let timers = cx.timers.iter().map(|(_, timer)| timer);
        let claims: Vec<_> = timers.filter(|timer| matches!(timer, Timer::Dial(..))).collect();
        for timer in claims {
            cx.timers.cancel(timer);
        }
    }
}

/// The lanes of a new session, the membership connection first. None is open yet.
fn lanes(counts: &[(ChannelId, u8)]) -> Vec<Lane> {
    let missing = |(channel, count): &(ChannelId, u8)| {
        let channel = *channel;
        let state = LaneState::Missing;
        (0..*count).map(move |number| Lane {
            channel,
            number,
            state,
            failures: 0,
            opened_at: Instant::ZERO,
        })
    };
    // With the exact capacity: `collect` would reserve more.
    let mut lanes = Vec::with_capacity(counts.iter().map(|(_, count)| usize::from(*count)).sum());
    lanes.extend(counts.iter().flat_map(missing));
    lanes
}

/// Marks a lane as not connected. Notifies the application if it was the last open lane of its
/// channel.
fn mark_lost(cx: &mut Context<'_>, session: &mut Session, slot: Slot) {
    let Slot { node, channel, lane: number } = slot;
    let was_open = session.is_open(channel);
    if let Some(lane) = session.lane_mut(slot) {
        lane.state = LaneState::Missing;
    }
    session.was_complete = false;
    cx.routes.set_lane(node, channel, number, None);
    if was_open && !session.is_open(channel) && session.overlay_state == OverlayState::Inside {
        cx.notify(Notification::ChannelDown { node, channel });
    }
}
