//! Sessions: how they begin, open their lanes, and end.
//!
//! A session has the channels that both nodes have, each with the smaller parallelism. The
//! membership channel has one lane, since more would need an order between them. The side whose
//! crossing dial is refused pings at once, so a session that only one side believes in ends after
//! one ping timeout.
//!
//! After a goodbye, or news that a peer left or was removed, nothing more is sent to it. Its
//! connections stay open until it closes them or a deadline passes, so that its last messages
//! arrive.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::handshake::Step;
use super::keep_alive::KeepAlive;
use super::{
    Connection, ConnectionInfo, Connections, Lanes, OpenConnection, Origin, Peer, PeerRoutes, Slot,
    Stage, Standing,
};
use crate::interface::{self, Action, Change, Context, DialError, Notification, Timer};
use crate::types::{
    ChannelId, Channels, CloseReason, ConnectionId, Duration, Epoch, Incarnation, Instance,
    Instant, Misbehaviour, NodeId, NodeSpec,
};
use crate::wire::{
    ControlMessage, DIALS_ON_DEMAND, DIALS_VOTER, FEATURE_LZ4, Frame, GoodbyeReason, Hello,
    MIN_FRAME_LIMIT,
};

/// A session with a peer.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) instance: Instance,
    /// This node's incarnation, as the peer knows it.
    pub(super) own: Incarnation,
    pub(super) epoch: Epoch,
    /// Whether this side dialed the membership connection. If so, it dials the lanes, too.
    pub(super) dialled: bool,
    pub(super) began: Instant,
    pub(super) round_trip: Option<Duration>,
    /// The membership connection first, then every negotiated lane by channel and number.
    pub(super) lanes: Vec<Lane>,
    /// Whether every lane is open.
    was_complete: bool,
    /// The peer said goodbye. This node still accepts what the peer sent before, and sends nothing
    /// anymore.
    pub(super) goodbye: Option<CloseReason>,
    pub(super) standing: Standing,
    /// Whether a holder of leases has dialed its voter on demand. No bound counts such a session.
    pub(super) is_for_leases: bool,
}

/// One negotiated lane.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) channel: ChannelId,
    pub(super) number: u8,
    pub(super) state: LaneState,
    pub(super) failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaneState {
    Missing,
    Dialling(ConnectionId),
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
            LaneState::Missing | LaneState::Dialling(_) => None,
        }
    }
}

impl Peer {
    pub(super) fn new(spec: Arc<NodeSpec>, instance: Instance) -> Self {
        Self {
            kept: false,
            probed: false,
            lanes: false,
            spec,
            fallback_addresses: None,
            moved_to: None,
            incarnation: instance.incarnation,
            last_epoch: Epoch(0),
            secret: 0,
            session: None,
            dialling: None,
            dial_kind: 0,
            failures: 0,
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
        let least = u8::from(id == ChannelId::MEMBERSHIP);
        (id, options.parallelism.min(theirs).max(least))
    };
    ours.iter().map(lanes).collect()
}

impl Connections {
    /// The handshake of the membership connection is over: the session begins. `first` is the hello of the
    /// connector.
    pub(super) fn begin_session(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        (first, theirs): (&Hello, &Hello),
        spec: Arc<NodeSpec>,
        epoch: Epoch,
    ) {
        let Some(origin) = self.table.get(&id).and_then(Connection::origin) else {
            return;
        };
        let instance = theirs.instance();
        let node = instance.node;
        self.end_session(cx, node, CloseReason::Replaced);
        let fallback_addresses = self.fallback_addresses(&spec, origin);
        let is_outside = first.dials(DIALS_ON_DEMAND) && self.on_demand.is_some();
        let contact = self.settle_dials(cx, &spec, (id, origin), is_outside);
        let every_lane = is_outside || contact.is_some_and(|(_, lanes)| lanes);
        let contact = contact.map(|(contact, _)| contact);

        let secret = self.shown(id).map_or(0, |shown| shown.secret);
        let fresh = || Box::new(Peer::new(spec.clone(), instance));
        let peer = self.peers.get_or_insert_with(node, fresh);
        (peer.incarnation, peer.secret, peer.dial_kind) = (instance.incarnation, secret, 0);
        (peer.spec, peer.fallback_addresses) = (spec.clone(), fallback_addresses);
        (peer.last_epoch, peer.probed) = (epoch, peer.probed && is_outside);
        peer.lanes = peer.kept || every_lane;
        let dialled = origin != Origin::Accepted;
        let counts = negotiate(&cx.config.channels, &spec);
        peer.session = Some(Session {
            instance,
            own: cx.me.instance.incarnation,
            epoch,
            dialled,
            began: cx.now,
            round_trip: None,
            lanes: lanes(&counts),
            was_complete: false,
            goodbye: None,
            standing: if is_outside { Standing::Outside } else { Standing::Inside },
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
        self.become_open(cx, id, Slot::membership(node), instance);
        if is_outside {
            cx.routes.set_overlay(node, false);
            cx.on_demand(interface::Step::Up(interface::Peer { instance, spec, epoch }));
        } else {
            cx.notify(Notification::NodeUp { instance, spec: spec.clone(), epoch });
            cx.change(Change::PeerUp { instance, spec, epoch, contact });
        }
        self.lane_opened(cx, Slot::membership(node), id);
        self.dial_missing_lanes(cx, node);
        self.on_session_begun(cx, node);
    }

    /// The handshake of a lane is over.
    pub(super) fn begin_lane(&mut self, cx: &mut Context<'_>, id: ConnectionId, slot: Slot) {
        let peer = self.peers.get_mut(slot.node);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return;
        };
        let instance = session.instance;
        let held = session.lane(slot).and_then(Lane::connection);
        if let Some(old) = held {
            // The dialing side would not dial a lane that it still has, so the old connection must
            // be dead.
            self.close(cx, old, CloseReason::Replaced, false);
        }
        self.become_open(cx, id, slot, instance);
        self.lane_opened(cx, slot, id);
    }

    fn become_open(&mut self, cx: &mut Context<'_>, id: ConnectionId, slot: Slot, from: Instance) {
        let watch = self.watch(cx, slot);
        let Some(connection) = self.table.get_mut(&id) else {
            return;
        };
        let config = &cx.config.connections.keep_alive;
        let keep_alive = KeepAlive::new(cx.now, id.is_dialled(), watch);
        let first = keep_alive.quiet_until(config);
        let incarnation = from.incarnation;
        if let Stage::Handshaking(handshaking) = &connection.stage {
            self.rtt.add_sample(handshaking.round_trip);
        }
        connection.stage = Stage::Open(OpenConnection { slot, incarnation, keep_alive });
        self.pending.remove(id);
        cx.timers.cancel(Timer::EndHandshake(id));
        if config.enabled {
            cx.timers.set(Timer::KeepAlive(id), first);
        }
        self.counters.established += 1;
    }

    fn lane_opened(&mut self, cx: &mut Context<'_>, slot: Slot, id: ConnectionId) {
        let Slot { node, channel, lane } = slot;
        let peer = self.peers.get_mut(node);
        let Some(session) = peer.and_then(|peer| peer.session.as_mut()) else {
            return;
        };
        let first = !session.is_open(channel);
        if let Some(lane) = session.lane_mut(slot) {
            (lane.state, lane.failures) = (LaneState::Open(id), 0);
        }
        for lane in session.lanes.iter().filter(|lane| lane.channel == channel) {
            let connection = lane.connection().and_then(|id| self.table.get_mut(&id));
            if let Some(connection) = connection {
                connection.sent = 0;
            }
        }
        cx.routes.set_lane(node, channel, lane, Some(id));
        cx.change(Change::LaneOpened { node });
        let is_inside = session.standing == Standing::Inside;
        if first && is_inside {
            cx.notify(Notification::ChannelUp { node, channel });
        }
        if session.is_complete() && !session.was_complete && session.goodbye.is_none() {
            session.was_complete = true;
            if is_inside {
                cx.notify(Notification::FullyConnected { node });
                cx.change(Change::FullyConnected { node });
            }
            if cx.routes.is_paused(node) {
                cx.on_demand(interface::Step::Poll(node));
            }
        }
    }

    /// An open connection ended.
    pub(super) fn lane_ended(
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
        if slot.is_membership() && said_goodbye.is_none() {
            return self.end_session(cx, slot.node, reason);
        }
        let dialled = session.dialled;
        mark_lost(cx, session, slot);
        if said_goodbye.is_none() && self.ends_with_session(cx, slot.node, connection) {
            return;
        }
        cx.change(Change::LaneClosed { node: slot.node, connection });
        match said_goodbye {
            Some(_) => self.end_if_drained(cx, slot.node),
            None if dialled => self.dial_later(cx, slot, 0),
            None => {}
        }
    }

    /// Ends a session after its goodbye, once no connection can bring another message.
    pub(super) fn end_if_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(session) = self.peers.get(node).and_then(|peer| peer.session.as_ref())
            && let Some(reason) = session.goodbye
            && session.lanes.iter().all(|lane| lane.state == LaneState::Missing)
        {
            self.end_session(cx, node, reason);
        }
    }

    /// Ends the session with a node, if there is one: closes its connections and tells the other
    /// parts.
    pub(super) fn end_session(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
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
            if let LaneState::Open(id) | LaneState::Dialling(id) = lane.state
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
        if session.standing != Standing::Inside {
            let peer = interface::Peer { instance, spec, epoch };
            cx.on_demand(interface::Step::Down(peer, (!is_agreed).then_some(reason)));
            return self.after_session_outside(cx, node);
        }
        cx.notify(Notification::NodeDown { instance, epoch, reason });
        cx.change(Change::PeerDown { instance, spec, epoch, reason });
        self.after_session(cx, node, &session, reason);
    }

    /// Dials the peer again after a session, or forgets it.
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
        if !peer.kept {
            self.peers.remove(node);
            cx.routes.forget(node);
            return;
        }
        let config = &cx.config.connections;
        if cx.now.since(session.began) >= config.retry_most {
            peer.failures = 0;
        }
        let failures = peer.failures;
        match reason {
            CloseReason::Replaced => {}
            // The next dial waits after a session that one side ended on purpose. Repeated short
            // sessions back off: each counts as a failed dial, so the next attempt waits longer.
            // Some peers accept a connection and close it at once, for example because they run
            // another membership manager.
            _ if reason.is_on_purpose() || failures > 0 => {
                self.dial_later(cx, Slot::membership(node), failures + 1);
            }
            _ if session.dialled => self.dial_later(cx, Slot::membership(node), 0),
            // The other side dialed this session, and gets some time to dial again.
            _ => cx.set_timer(Slot::membership(node).timer(), config.dial_grace),
        }
        if let Some(peer) = self.peers.get_mut(node) {
            peer.failures = peer.failures.saturating_add(1);
        }
    }

    /// Tells a peer that the session ends, and closes it after everything queued has been sent.
    pub(super) fn say_goodbye(&mut self, cx: &mut Context<'_>, node: NodeId, reason: CloseReason) {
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
        self.end_session(cx, node, reason);
    }

    /// The peer runs another membership manager. Ends the session and tells the peer why.
    pub(crate) fn has_other_manager(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.counters.misbehaved += 1;
        let misbehaviour = Misbehaviour::OtherManager;
        cx.notify(Notification::PeerMisbehaved { node: Some(node), misbehaviour });
        self.say_goodbye(cx, node, CloseReason::OTHER_MANAGER);
    }

    /// The peer ends the session on purpose.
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
        self.await_end(cx, node, reason, wait);
    }

    /// Sends nothing more to a peer, and waits until it has closed its connections, or until the
    /// time is over. Messages that it sent before may still be on their way on any of them.
    pub(super) fn await_end(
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
        let dialling = session.lanes.iter().filter_map(|lane| match lane.state {
            LaneState::Dialling(id) => Some(id),
            LaneState::Open(_) | LaneState::Missing => None,
        });
        let dialling: Vec<_> = dialling.collect();
        cx.routes.down(node);
        cx.set_timer(Timer::EndGoodbye(node), wait);
        for id in dialling {
            if !self.may_be_open_at_peer(id) {
                self.close(cx, id, CloseReason::SessionOver, false);
            }
        }
    }

    /// Whether a dialed connection lacks only the last step of its handshake. The acceptor opens a
    /// lane first, so its messages may be right behind that step.
    fn may_be_open_at_peer(&self, id: ConnectionId) -> bool {
        let stage = self.table.get(&id).map(|connection| &connection.stage);
        matches!(stage, Some(Stage::Handshaking(it)) if matches!(it.step, Step::ExpectAccept(..)))
    }

    /// The peer said goodbye, but did not close its connections in time.
    pub(super) fn on_goodbye_timeout(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        if let Some(reason) = session.and_then(|session| session.goodbye) {
            self.say_goodbye(cx, node, reason);
        }
    }

    /// This node leaves, was removed, or stops: ends all sessions and dials of this incarnation.
    pub(super) fn end_everything(&mut self, cx: &mut Context<'_>, reason: CloseReason) {
        while let Some((contact, _)) = self.contacts.first_key_value() {
            let contact = *contact;
            self.drop_contact(cx, contact);
        }
        while let Some(id) = self.pending.first() {
            self.close(cx, id, reason, false);
        }
        let nodes: Vec<_> = self.peers.keys().copied().collect();
        for node in nodes {
            self.end_peer(cx, node, reason);
        }
        self.end_demands(cx);
        self.stop_identifying(cx, reason);
        // Only timers of claims are left. The handshakes of their claimants have just ended.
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
        (0..*count).map(move |number| Lane { channel, number, state, failures: 0 })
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
    if was_open && !session.is_open(channel) && session.standing == Standing::Inside {
        cx.notify(Notification::ChannelDown { node, channel });
    }
}
