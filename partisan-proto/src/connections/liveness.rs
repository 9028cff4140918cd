//! Failure detection. [`keep_alive`](super::keep_alive) describes the algorithm.
//!
//! - **State:** the [`KeepAlive`] of each open connection, and the node that was last found silent.
//! - **Inputs:** pings, pongs, other signs of life, keep-alive timers, and peers' reports of silence.
//! - **Outputs:** pings, pongs, suspicions, reports of silence, and the verdict that a connection is dead.
//! - **Invariant:** only this node's own unanswered pings lead to that verdict, never a report.

use alloc::vec::Vec;

use super::Slot;
use super::keep_alive::{Due, KeepAlive, PongMatch, Watch};
use super::peers::Peers;
use super::session::Session;
use super::table::Table;
use super::unconfirmed::Unconfirmed;
use crate::channels::LaneId;
use crate::interface::{Context, Notification, Step, Timer};
use crate::types::rtt::Rtt;
use crate::types::{CloseReason, ConnectionId, Duration, Incarnation, Instance, Instant, NodeId};
use crate::wire::{ControlMessage, Frame};

/// With at most this many sessions, a node of a full mesh watches all its peers closely.
const MAX_SESSIONS_TO_WATCH_ALL: usize = 8;
/// With more sessions, it closely watches this many peers in each direction on the ring of
/// identifiers.
const WATCHED_PER_SIDE: usize = 2;
/// How long the pong to a measurement may take on a fast network.
const MIN_PONG_TIMEOUT: Duration = Duration::from_millis(100);

/// A connection that is part of a session.
#[derive(Debug)]
pub(crate) struct OpenConnection {
    // The fields of a `Slot`, whose padding would leave no room for `unconfirmed`.
    node: NodeId,
    lane: LaneId,
    /// The incarnation of the peer.
    incarnation: Incarnation,
    keep_alive: KeepAlive,
    pub(super) unconfirmed: Unconfirmed,
}

impl OpenConnection {
    pub(super) fn new(
        cx: &Context<'_>,
        peers: &Peers,
        id: ConnectionId,
        slot: Slot,
        incarnation: Incarnation,
    ) -> Self {
        let keep_alive = KeepAlive::new(cx.now, id.is_dialled(), watch(cx, peers, slot));
        let unconfirmed = Unconfirmed::default();
        Self { node: slot.node, lane: slot.lane_id(), incarnation, keep_alive, unconfirmed }
    }

    pub(super) const fn slot(&self) -> Slot {
        Slot::new(self.node, self.lane)
    }

    pub(super) const fn peer(&self) -> Instance {
        Instance { node: self.node, incarnation: self.incarnation }
    }

    pub(super) const fn is_suspected(&self) -> bool {
        self.keep_alive.is_suspected()
    }

    /// Whether a connection that has just closed timed out at either end. If only this node's data
    /// is lost, only the peer notices the silence, and closes it.
    pub(super) fn has_timed_out(&self, cx: &Context<'_>, reason: CloseReason) -> bool {
        reason == CloseReason::PingTimeout
            || self.keep_alive.is_unheard(&cx.config.connections.keep_alive, cx.now)
    }

    pub(super) fn set_idle_timer(&self, cx: &mut Context<'_>, id: ConnectionId) {
        let config = &cx.config.connections.keep_alive;
        if config.enabled {
            cx.timers.set(Timer::KeepAlive(id), self.keep_alive.idle_deadline(config));
        }
    }

    /// Records that data has arrived, which ends a suspicion.
    #[inline]
    pub(super) fn on_received(&mut self, cx: &mut Context<'_>, peers: &Peers) {
        let was_suspected = self.keep_alive.on_received(cx.now);
        if was_suspected && !peers.is_outside_overlay(self.node) {
            cx.notify(Notification::PeerTrusted { instance: self.peer() });
        }
    }

    /// The peer reports that it is reading what this node sends on a lane.
    pub(super) const fn on_arriving(&mut self, now: Instant) {
        self.keep_alive.on_received(now);
    }

    pub(super) fn on_ping(&mut self, cx: &mut Context<'_>, id: ConnectionId, ping: u64) {
        cx.send_on(id, Frame::Control(ControlMessage::Pong { id: ping }));
        if self.keep_alive.on_ping(&cx.config.connections.keep_alive, cx.now) {
            self.set_idle_timer(cx, id);
        }
    }

    pub(super) fn on_pong(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        ping: u64,
    ) -> PongMatch {
        let pong = self.keep_alive.pong(cx.now, ping);
        if let PongMatch::RoundTrip(_) = pong {
            // The pong has arrived, so replace the ping timeout with the idle timeout.
            self.set_idle_timer(cx, id);
        }
        pong
    }

    /// The time since data last arrived.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.since(self.keep_alive.last_received())
    }

    /// Returns until when the keep-alive may wait if nothing depends on the peer. That is soon
    /// enough to detect a failure if the session comes into use.
    pub(super) fn postponed_check(&self, cx: &Context<'_>) -> Option<Instant> {
        if self.keep_alive.is_unanswered() {
            return None;
        }

        // Use a copy to compute when a loosely watched peer would be pinged.
        let config = &cx.config.connections.keep_alive;
        let mut loose = self.keep_alive.clone();
        loose.set_watch(Watch::Loose);
        let ping_at = loose.idle_deadline(config);
        (cx.now < ping_at).then(|| ping_at.min(cx.now + config.idle_timeout))
    }
}

/// Runs the keep-alive of all connections, and shares suspicions within a full mesh.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    /// The node that was last found or reported silent, and when.
    last_silent: Option<(NodeId, Instant)>,
}

impl FailureDetector {
    /// Handles the keep-alive timer of a connection. Returns the reason to close it, if it is dead.
    pub(super) fn on_timer(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        peers: &Peers,
        id: ConnectionId,
    ) -> Option<CloseReason> {
        // Traffic on other lanes matters only while a membership ping is unanswered.
        let open = table.open(id)?;
        let slot = open.slot();
        let mut last_received_on_lanes = Instant::ZERO;
        if slot.is_membership()
            && open.keep_alive.is_unanswered()
            && let Some(session) = peers.session(slot.node)
        {
            for lane in session.open_lanes().filter_map(|lane| table.open(lane)) {
                last_received_on_lanes =
                    last_received_on_lanes.max(lane.keep_alive.last_received());
            }
        }

        let keep_alive = &mut table.open_mut(id)?.keep_alive;
        keep_alive.set_watch(watch(cx, peers, slot));
        let due = keep_alive.due(&cx.config.connections.keep_alive, cx.now, last_received_on_lanes);
        if let Due::Suspect(..) = due {
            self.suspect(cx, table, peers, id);
        }

        match due {
            Due::Wait(until) => cx.timers.set(Timer::KeepAlive(id), until),
            Due::Measure(ping, until) | Due::Ping(ping, until) | Due::Suspect(ping, until) => {
                send_ping(cx, table, id, ping);
                cx.timers.set(Timer::KeepAlive(id), until);
            }
            Due::Dead => {
                table.counters.ping_timeouts += 1;
                return Some(CloseReason::PingTimeout);
            }
        }
        None
    }

    /// Reports a suspicion, if the peer is in the overlay.
    fn suspect(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        peers: &Peers,
        id: ConnectionId,
    ) {
        let Some(open) = table.open(id) else { return };
        let silent = open.node;
        if peers.is_outside_overlay(silent) {
            return;
        }
        let silence = open.silence(cx.now);
        cx.notify(Notification::PeerSuspected { instance: open.peer(), silence });
        cx.on_demand(Step::Silent(silent));

        // A close watcher asks the other peers to check the node as well.
        if open.keep_alive.is_close() && cx.config.manager.is_full_mesh() {
            for node in peers.nodes() {
                if node != silent && cx.routes.has_session(node) {
                    cx.send(node, ControlMessage::Silent { node: silent });
                }
            }
            self.on_silence(cx, table, peers, silent);
        }
    }

    /// Checks a node that one of its close watchers suspects.
    ///
    /// If a different node was suspected shortly before, checks all peers, because a peer whose
    /// close watchers have all failed would never be reported. That case always produces two
    /// reports: the failed nodes are adjacent on the ring, and the live node at each end reports
    /// two of them.
    pub(super) fn on_silence(
        &mut self,
        cx: &mut Context<'_>,
        table: &mut Table,
        peers: &Peers,
        node: NodeId,
    ) {
        let config = &cx.config.connections.keep_alive;
        let pings = config.ping_timeout.saturating_mul(config.max_attempts.into());
        let window = config.idle_timeout.saturating_add(pings).saturating_mul(2);

        let before = self.last_silent.replace((node, cx.now));
        if before.is_some_and(|(other, at)| other != node && cx.now.since(at) <= window) {
            peers.nodes().for_each(|peer| check_soon(cx, table, peer));
        } else {
            check_soon(cx, table, node);
        }
    }
}

/// Decides how closely to watch a peer. In a full mesh both ends get the same result, and every
/// node has the same number of close watchers. In other overlays all peers watch closely,
/// because no watcher could notify all other peers of a silent node.
fn watch(cx: &Context<'_>, peers: &Peers, slot: Slot) -> Watch {
    let me = cx.me.instance.node;
    let connected = || peers.sessions().map(Session::node);
    // Counts the connected peers between two nodes on the ring, up to `WATCHED_PER_SIDE`.
    let between = |from: NodeId, to: NodeId| {
        let is_between = |node: NodeId| match from < to {
            true => from < node && node < to,
            false => from < node || node < to,
        };
        connected().filter(|node| is_between(*node)).take(WATCHED_PER_SIDE).count()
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

/// Recomputes the closely watched peers of a full mesh after a session has closed, so that the
/// next peers on the ring are checked without waiting for their long timers.
pub(super) fn watch_next_peers(cx: &mut Context<'_>, table: &mut Table, peers: &Peers) {
    if !cx.config.manager.is_full_mesh() || cx.me.stopping {
        return;
    }

    let mut ring: Vec<NodeId> = peers.sessions().map(Session::node).collect();
    if ring.len() > MAX_SESSIONS_TO_WATCH_ALL {
        // Start the ring at this node, and keep only its nearest successors and predecessors.
        let before = ring.partition_point(|node| *node < cx.me.instance.node);
        ring.rotate_left(before);
        ring.drain(WATCHED_PER_SIDE..ring.len() - WATCHED_PER_SIDE);
    }
    ring.into_iter().for_each(|node| check_soon(cx, table, node));
}

/// Schedules the next ping to a loosely watched peer with the short idle timeout.
fn check_soon(cx: &mut Context<'_>, table: &mut Table, node: NodeId) {
    let config = &cx.config.connections.keep_alive;
    if config.enabled
        && let Some(id) = cx.routes.control_connection(node)
        && let Some(open) = table.open_mut(id)
        && open.keep_alive.alert()
    {
        let soon = open.keep_alive.idle_deadline(config).max(cx.now);
        cx.timers.set(Timer::KeepAlive(id), soon);
    }
}

/// Reports a peer as silent if it owes a pong when the manager releases it. No keep-alive would notice that later.
pub(super) fn check_before_release(cx: &mut Context<'_>, table: &Table, rtt: Rtt, node: NodeId) {
    if let Some(id) = cx.routes.control_connection(node)
        && let Some(OpenConnection { keep_alive, .. }) = table.open(id)
        && keep_alive.is_overdue(cx.now, rtt.exchange(MIN_PONG_TIMEOUT))
        && !keep_alive.is_suspected()
    {
        cx.on_demand(Step::Silent(node));
    }
}

/// Pings a peer to measure the round trip.
pub(super) fn measure(cx: &mut Context<'_>, table: &mut Table, node: NodeId) {
    if let Some(id) = cx.routes.control_connection(node)
        && let Some(open) = table.open_mut(id)
    {
        let ping = open.keep_alive.measure(cx.now);
        send_ping(cx, table, id, ping);
    }
}

fn send_ping(cx: &mut Context<'_>, table: &mut Table, id: ConnectionId, ping: u64) {
    table.counters.pings += 1;
    cx.send_on(id, Frame::Control(ControlMessage::Ping { id: ping }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::fixture::{accepted_session, environment, take_notifications};
    use crate::interface::testing::id;

    #[test]
    fn a_silent_peer_is_suspected_once_and_declared_dead_after_all_pings() {
        let mut env = environment();
        let table = &mut Table::default();
        let peers = Peers::default();
        let connection = ConnectionId::accepted(1);
        let cx = &mut env.context();
        let open =
            OpenConnection::new(cx, &peers, connection, Slot::membership(id(1)), Incarnation(1));
        table.accept(cx, connection, None);
        table.establish(cx, connection, open);

        let mut detector = FailureDetector::default();
        let attempts = env.config.connections.keep_alive.max_attempts;
        for pings in 0..=attempts {
            env.now = env.timers.due(Timer::KeepAlive(connection)).unwrap();
            let verdict = detector.on_timer(&mut env.context(), table, &peers, connection);
            assert_eq!(verdict, (pings == attempts).then_some(CloseReason::PingTimeout));
        }

        assert!(matches!(take_notifications(&mut env)[..], [Notification::PeerSuspected { .. }]));
    }

    #[test]
    fn a_node_of_a_large_mesh_watches_four_peers_closely() {
        let mut env = environment();
        let cx = &mut env.context();
        let mut peers = Peers::default();
        for number in 1..=20 {
            peers.begin_session(cx, &mut Table::default(), &accepted_session(number), None);
        }

        let watches = peers.nodes().map(|node| watch(cx, &peers, Slot::membership(node)));
        assert_eq!(watches.filter(|watch| *watch == Watch::Close).count(), 4);
    }
}
