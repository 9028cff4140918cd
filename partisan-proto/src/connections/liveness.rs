//! Failure detection: sends pings, and records pongs and other signs of life. [`keep_alive`]
//! describes the algorithm.
//!
//! [`keep_alive`]: super::keep_alive

use alloc::vec::Vec;

use super::keep_alive::{Due, PongMatch, Watch};
use super::session::Lane;
use super::{Connections, OpenConnection, OverlayState, Slot, Stage, Users};
use crate::interface::{Change, Context, Notification, Timer};
use crate::types::{ChannelName, CloseReason, ConnectionId, Instant, NodeId};
use crate::wire::{ControlMessage, FlowMessage, Frame};

/// With at most this many sessions, a node of a full mesh watches all its peers closely.
const MAX_SESSIONS_TO_WATCH_ALL: usize = 8;
/// With more sessions, it closely watches this many peers in each direction on the ring of
/// identifiers.
const WATCHED_PER_SIDE: usize = 2;

impl Connections {
    /// Decides how closely to watch a peer. In a full mesh both ends get the same result, and every
    /// node has the same number of close watchers. In other overlays all peers watch closely,
    /// because no watcher could notify all other peers of a silent node.
    pub(super) fn watch(&self, cx: &Context<'_>, slot: Slot) -> Watch {
        let me = cx.me.instance.node;
        let connected = || self.peers.iter().filter(|(_, peer)| peer.session.is_some());
        // Counts the connected peers between two nodes on the ring, up to `WATCHED_PER_SIDE`.
        let between = |from: NodeId, to: NodeId| {
            let is_between = |node: NodeId| match from < to {
                true => from < node && node < to,
                false => from < node || node < to,
            };
            connected().filter(|(node, _)| is_between(**node)).take(WATCHED_PER_SIDE).count()
        };
        let node = slot.node;
        if !slot.is_membership() {
            Watch::Lane
        } else if !cx.config.manager.is_full_mesh()
            || connected().take(MAX_SESSIONS_TO_WATCH_ALL + 1).count() <= MAX_SESSIONS_TO_WATCH_ALL
            || between(me, node) < WATCHED_PER_SIDE
            || between(node, me) < WATCHED_PER_SIDE
        {
            Watch::Close
        } else {
            Watch::Loose
        }
    }

    /// Whether a connected peer has not answered a ping, nor sent anything since.
    pub(super) fn is_suspected(&self, cx: &Context<'_>, node: NodeId) -> bool {
        let membership = cx.routes.control_connection(node).and_then(|id| self.open(id));
        membership.is_some_and(|open| open.keep_alive.is_suspected())
    }

    /// Recomputes the closely watched peers of a full mesh after a session has closed, so that the
    /// next peers on the ring are checked without waiting for their long timers.
    pub(super) fn watch_next_peers(&mut self, cx: &mut Context<'_>) {
        if !cx.config.manager.is_full_mesh() || cx.me.stopping {
            return;
        }
        let connected = self.peers.iter().filter(|(_, peer)| peer.session.is_some());
        let mut ring: Vec<NodeId> = connected.map(|(node, _)| *node).collect();
        if ring.len() > MAX_SESSIONS_TO_WATCH_ALL {
            // Start the ring at this node, and keep only its nearest successors and predecessors.
            let before = ring.partition_point(|node| *node < cx.me.instance.node);
            ring.rotate_left(before);
            ring.drain(WATCHED_PER_SIDE..ring.len() - WATCHED_PER_SIDE);
        }
        ring.into_iter().for_each(|node| self.check_soon(cx, node));
    }

    /// A closely watched peer does not answer: asks the other peers to check it as well.
    fn report_silence(&mut self, cx: &mut Context<'_>, silent: NodeId) {
        for node in self.peers.keys().copied().filter(|node| *node != silent) {
            if cx.routes.controls_flow(node) {
                cx.send(node, ControlMessage::Silent { node: silent });
            }
        }
        self.on_silence(cx, silent);
    }

    /// Checks a node that one of its close watchers suspects.
    ///
    /// If a different node was suspected shortly before, checks all peers, because a peer whose
    /// close watchers have all failed would never be reported. That case always produces two
    /// reports: the failed nodes are adjacent on the ring, and the live node at each end reports
    /// two of them.
    pub(crate) fn on_silence(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let config = &cx.config.connections.keep_alive;
        let pings = config.ping_timeout.saturating_mul(config.max_attempts.into());
        let window = config.idle_timeout.saturating_add(pings).saturating_mul(2);
        let before = self.last_silent.replace((node, cx.now));
        if before.is_some_and(|(other, at)| other != node && cx.now.since(at) <= window) {
            let peers: Vec<NodeId> = self.peers.keys().copied().collect();
            peers.into_iter().for_each(|peer| self.check_soon(cx, peer));
        } else {
            self.check_soon(cx, node);
        }
    }

    /// Schedules the next ping to a loosely watched peer with the short idle timeout.
    fn check_soon(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(id) = cx.routes.control_connection(node) else {
            return;
        };
        let config = &cx.config.connections.keep_alive;
        let Some(open) = self.open_mut(id).filter(|_| config.enabled) else {
            return;
        };
        if open.keep_alive.alert() {
            let soon = open.keep_alive.idle_deadline(config).max(cx.now);
            cx.timers.set(Timer::KeepAlive(id), soon);
        }
    }

    /// Answers a ping.
    pub(super) fn on_ping(&mut self, cx: &mut Context<'_>, id: ConnectionId, ping: u64) {
        cx.send_on(id, Frame::Control(ControlMessage::Pong { id: ping }));
        let config = &cx.config.connections.keep_alive;
        if let Some(open) = self.open_mut(id)
            && open.keep_alive.on_ping(config, cx.now)
            && config.enabled
        {
            cx.timers.set(Timer::KeepAlive(id), open.keep_alive.idle_deadline(config));
        }
    }

    fn open_mut(&mut self, id: ConnectionId) -> Option<&mut OpenConnection> {
        match &mut self.table.get_mut(&id)?.stage {
            Stage::Open(open) => Some(open),
            Stage::Opening(_) | Stage::Handshaking(_) => None,
        }
    }

    /// Handles the driver's report that part of a large message has arrived. Reports this progress
    /// to the peer, because the peer receives nothing on that lane while it sends.
    pub(crate) fn on_heard(&mut self, cx: &mut Context<'_>, id: ConnectionId) {
        let Some(open) = self.open_mut(id) else {
            return;
        };
        let was_suspected = open.keep_alive.on_received(cx.now);
        let slot = open.slot;
        let instance = open.peer();
        if was_suspected && !self.is_outside_overlay(slot.node) {
            cx.notify(Notification::PeerTrusted { instance });
        }
        // The report travels on the membership connection, so it names the lane.
        if let Some(channel) = cx.config.channels.name(slot.channel)
            && !slot.is_membership()
        {
            let message = FlowMessage::Arriving { channel: channel.clone(), lane: slot.lane };
            self.send_flow_control(cx, slot.node, message);
        }
    }

    /// The peer reports that it is reading what this node sends on a lane.
    pub(super) fn on_arriving(
        &mut self,
        cx: &Context<'_>,
        node: NodeId,
        channel: &ChannelName,
        lane: u8,
    ) {
        let channel = cx.config.channels.id(channel.as_str());
        let slot = channel.map(|channel| Slot { node, channel, lane });
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        let lane = session.zip(slot).and_then(|(session, slot)| session.lane(slot));
        let connection = lane.and_then(Lane::connection);
        if let Some(open) = connection.and_then(|id| self.open_mut(id)) {
            open.keep_alive.on_received(cx.now);
        }
    }

    /// The keep-alive timer of a connection has fired.
    pub(crate) fn on_keep_alive_timer(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        id: ConnectionId,
    ) {
        if let Some(slot) = self.open(id).map(|open| open.slot).filter(|slot| slot.is_membership())
        {
            self.check_lanes(cx, slot.node);
        }
        if let Some(next) = self.postpone_ping(cx, users, id) {
            return cx.timers.set(Timer::KeepAlive(id), next);
        }
        let Some(open) = self.open(id) else {
            return;
        };
        let slot = open.slot;
        // Traffic on other lanes matters only while a membership ping is unanswered.
        let last_received_on_lanes = match slot.is_membership() && open.keep_alive.is_unanswered() {
            true => self.last_received_on_lanes(slot.node),
            false => Instant::ZERO,
        };
        let watch = self.watch(cx, slot);
        if let Some(open) = self.open_mut(id) {
            open.keep_alive.set_watch(watch);
            let due = open.keep_alive.due(
                &cx.config.connections.keep_alive,
                cx.now,
                last_received_on_lanes,
            );
            self.perform(cx, id, due);
        }
    }

    /// Postpones the ping on an unused session on demand, because nothing depends on its peer.
    /// Returns when to check again, which is soon enough to detect a failure if the session comes
    /// into use.
    fn postpone_ping(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        id: ConnectionId,
    ) -> Option<Instant> {
        let open =
            self.open(id).filter(|it| it.slot.is_membership() && !it.keep_alive.is_unanswered())?;
        let node = open.slot.node;
        let config = &cx.config.connections.keep_alive;
        // Use a copy to compute when a loosely watched peer would be pinged.
        let mut loose = open.keep_alive.clone();
        loose.set_watch(Watch::Loose);
        let ping_at = loose.idle_deadline(config);
        // Wait only if the session has been unused since before the last frame arrived.
        let can_wait = self.is_outside_overlay(node)
            && cx.now < ping_at
            && self.sample(cx, users, node) > cx.now.since(loose.last_received());
        can_wait.then(|| ping_at.min(cx.now + config.idle_timeout))
    }

    /// When anything last arrived from a peer on its connections other than the membership
    /// connection.
    fn last_received_on_lanes(&self, node: NodeId) -> Instant {
        let session = self.peers.get(node).and_then(|peer| peer.session.as_ref());
        let lanes = session.into_iter().flat_map(|session| session.lanes.iter().skip(1));
        let open = lanes.filter_map(|lane| self.open(lane.connection()?));
        open.map(|open| open.keep_alive.last_received()).max().unwrap_or(Instant::ZERO)
    }

    fn perform(&mut self, cx: &mut Context<'_>, id: ConnectionId, due: Due) {
        let (ping, again) = match due {
            Due::Wait(until) => return cx.timers.set(Timer::KeepAlive(id), until),
            Due::Measure(ping, again) | Due::Ping(ping, again) => (ping, again),
            Due::Suspect(ping, again) => {
                // Suspicion is reported only for peers in the overlay.
                if let Some(open) =
                    self.open(id).filter(|open| !self.is_outside_overlay(open.slot.node))
                {
                    let silence = cx.now.since(open.keep_alive.last_received());
                    cx.notify(Notification::PeerSuspected { instance: open.peer(), silence });
                    if open.keep_alive.is_close() && cx.config.manager.is_full_mesh() {
                        self.report_silence(cx, open.slot.node);
                    }
                }
                (ping, again)
            }
            Due::Dead => {
                self.counters.ping_timeouts += 1;
                return self.close(cx, id, CloseReason::PingTimeout);
            }
        };
        self.counters.pings += 1;
        cx.send_on(id, Frame::Control(ControlMessage::Ping { id: ping }));
        cx.timers.set(Timer::KeepAlive(id), again);
    }

    /// Pings a peer to measure the round trip.
    pub(super) fn measure(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(id) = cx.routes.control_connection(node) else {
            return;
        };
        if let Some(open) = self.open_mut(id) {
            let ping = open.keep_alive.measure(cx.now);
            self.counters.pings += 1;
            cx.send_on(id, Frame::Control(ControlMessage::Ping { id: ping }));
        }
    }

    pub(super) fn on_pong(&mut self, cx: &mut Context<'_>, id: ConnectionId, ping: u64) {
        let Some(open) = self.open(id) else { return };
        let slot = open.slot;
        let pong = open.keep_alive.pong(cx.now, ping);
        let config = &cx.config.connections.keep_alive;
        match pong {
            PongMatch::RoundTrip(span) => {
                if config.enabled {
                    // The pong has arrived, so replace the ping timeout with the idle timeout.
                    cx.timers.set(Timer::KeepAlive(id), open.keep_alive.idle_deadline(config));
                }
                let node = slot.node;
                let peer = self.peers.get_mut(node).filter(|_| slot.is_membership());
                if let Some(session) = peer.and_then(|peer| peer.session.as_mut()) {
                    // Use the smaller of the last two samples, because a single slow pong indicates
                    // a pause of either node rather than network latency.
                    let previous = session.round_trip.replace(span);
                    self.rtt.add_sample(span.min(previous.unwrap_or(span)));
                    self.counters.round_trips.add(span);
                    if session.overlay_state == OverlayState::Inside {
                        cx.change(Change::RoundTrip { node, span });
                    }
                }
            }
            PongMatch::Late => {}
            PongMatch::Unsolicited => self.counters.stray_pongs += 1,
        }
    }
}
