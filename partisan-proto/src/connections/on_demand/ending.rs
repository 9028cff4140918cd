//! The end of an idle session, by the agreement of [`OnDemandMessage::Ending`].
//!
//! A node pauses its senders first, and checks afterwards that nothing needs the session. So a message, a call
//! or a monitor either comes before the markers and is seen, or waits for the next session. Until a node has
//! sent `Drained` it can still refuse, and does so for each sender that begins to wait.
//!
//! The node samples how much a session has sent, since a driver with threads sends without it.

use alloc::vec::Vec;

use super::{Standing, Users, has_users, send};
use crate::connections::Connections;
use crate::connections::session::{Lane, LaneState};
use crate::interface::{Change, Context, Gate, Step};
use crate::types::{CloseReason, ConnectionId, Duration, Instant, NodeId};
use crate::wire::{Frame, OnDemandMessage};

/// A session that has been unused for this time may end to make room, and one that the overlay has dropped
/// does. The senders that waited for a new session have begun by then.
const QUIET_MIN: Duration = Duration::from_millis(50);
/// How often the node samples an unused session within `on_demand.idle`.
const SAMPLES: u32 = 4;
const DOUBLINGS_MAX: u32 = 8;
/// A timer that is due at once would fire before the driver has paused its senders.
const NEXT_TURN: Duration = Duration::from_nanos(1);

/// How a session outside the overlay is used.
#[derive(Debug)]
pub(super) struct Use {
    /// When a sample last showed that the session was in use.
    used_at: Instant,
    /// What the session had sent then. `None` before the first sample.
    sent: Option<u64>,
    next_sample: Instant,
    /// The overlay has dropped the session, and it has not been used since.
    is_spare: bool,
    /// How many proposals have failed since the last use. Each doubles the wait for the next: the peer needs the
    /// session, and proposes itself when that is over.
    refusals: u32,
    round: u64,
    /// The latest round of which markers have arrived, and how many.
    markers: (u64, u16),
    ending: Option<Ending>,
}

/// A round in which this node has paused its senders.
#[derive(Debug)]
struct Ending {
    since: Instant,
    /// How many markers the peer sends. `None` until it has agreed.
    lanes: Option<u16>,
    is_drained: bool,
    is_peer_drained: bool,
    /// The lanes that have closed after this node was drained. The peer has probably closed the session.
    closed: Vec<ConnectionId>,
}

impl Use {
    pub(super) const fn new(now: Instant) -> Self {
        let used_at = now;
        let next_sample = now;
        Self {
            used_at,
            sent: None,
            next_sample,
            is_spare: false,
            refusals: 0,
            round: 0,
            markers: (0, 0),
            ending: None,
        }
    }

    pub(super) const fn on_released(&mut self, now: Instant) {
        (self.used_at, self.sent, self.next_sample, self.is_spare) = (now, None, now, true);
    }

    /// Whether both sides have agreed on the end.
    pub(super) fn is_over(&self) -> bool {
        self.ending.as_ref().is_some_and(|ending| ending.is_drained && ending.is_peer_drained)
    }
}

impl Connections {
    /// Samples a session, begins its end, or continues that. Returns when the next step is due.
    pub(super) fn poll_use(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        self.standing(node).filter(|standing| *standing != Standing::Inside)?;
        if let Some(next) = self.poll_ending(cx, users, node) {
            return Some(next);
        }
        let next_sample = self.use_of(node)?.next_sample;
        if next_sample > cx.now {
            return Some(next_sample);
        }
        let config = &cx.config.on_demand;
        let quiet = self.sample(cx, users, node);
        let is_crowded = self.peers.len() > config.max_sessions
            && self.live_session(node).is_some_and(|session| !session.is_for_leases)
            && self.bounded_sessions() > config.max_sessions;
        let entry = self.use_of(node)?;
        let is_urgent = entry.is_spare || is_crowded;
        let idle = if is_urgent {
            (QUIET_MIN * (1 << entry.refusals)).min(config.idle)
        } else {
            config.idle.saturating_mul(1 << entry.refusals)
        };
        let pause = if is_urgent || quiet.is_zero() { idle } else { idle / SAMPLES };
        entry.next_sample = cx.now + pause.max(Duration::from_millis(1));
        if quiet < idle {
            return Some(entry.next_sample);
        }
        self.propose_end(cx, node, is_urgent);
        Some(cx.now + NEXT_TURN)
    }

    /// Proposes to end so many sessions, less those that end already: the longest idle ones.
    pub(super) fn evict(&mut self, cx: &mut Context<'_>, users: &impl Users, count: usize) {
        let Some(state) = &self.on_demand else { return };
        let is_bounded = |node: &NodeId| {
            self.live_session(*node)
                .is_some_and(|it| it.standing != Standing::Inside && !it.is_for_leases)
        };
        let mut nodes: Vec<NodeId> = state.uses.keys().copied().filter(is_bounded).collect();
        let ending = nodes.extract_if(.., |node| self.is_ending(*node)).count();
        let rtt = self.rtt.get();
        let quiet = nodes.into_iter().map(|node| (self.sample(cx, users, node), node));
        // A peer that is still dialing its lanes would refuse the end.
        let min_quiet =
            |node| if cx.routes.was_full(node) { QUIET_MIN } else { rtt.dial(QUIET_MIN) };
        let mut idle: Vec<_> = quiet.filter(|(quiet, node)| *quiet >= min_quiet(*node)).collect();
        idle.sort_unstable();
        for (_, node) in idle.into_iter().rev().take(count.saturating_sub(ending)) {
            self.propose_end(cx, node, true);
            cx.on_demand(Step::Poll(node));
        }
    }

    /// Returns for how long a session has been unused.
    pub(in crate::connections) fn sample(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Duration {
        let of_lane = |id| {
            let of_driver = cx.receivers.as_ref().map_or(0, |driver| driver.frames_sent(id));
            of_driver.wrapping_add(self.table.get(&id).map_or(0, |lane| lane.sent.into()))
        };
        let sent = self.open_lanes_of(node).map(of_lane).fold(0, u64::wrapping_add);
        let Some(entry) = self.use_of(node) else { return Duration::ZERO };
        let has_sent = entry.sent.replace(sent).is_some_and(|before| before != sent);
        let is_used = has_sent || self.is_needed(cx, users, node);
        let Some(entry) = self.use_of(node) else { return Duration::ZERO };
        if is_used {
            (entry.used_at, entry.is_spare, entry.refusals) = (cx.now, false, 0);
            entry.next_sample = entry.next_sample.min(cx.now + cx.config.on_demand.idle);
        }
        cx.now.since(entry.used_at)
    }

    fn is_needed(&self, cx: &Context<'_>, users: &impl Users, node: NodeId) -> bool {
        let is_opening = |lane: &Lane| matches!(lane.state, LaneState::Dialling(_));
        self.live_session(node)
            .is_none_or(|it| it.standing != Standing::Outside || it.lanes.iter().any(is_opening))
            || self.on_demand.as_ref().is_some_and(|state| state.demands.contains_key(&node))
            || self.open_lanes_of(node).any(|lane| self.is_congested(lane))
            || has_users(cx, users, node)
    }

    /// Pauses the senders, and tells the peer.
    fn propose_end(&mut self, cx: &mut Context<'_>, node: NodeId, is_urgent: bool) {
        let lanes: Vec<ConnectionId> = self.open_lanes_of(node).collect();
        let Some(entry) = self.use_of(node) else { return };
        let round = entry.round;
        let since = cx.now;
        let closed = Vec::new();
        entry.ending =
            Some(Ending { since, lanes: None, is_drained: false, is_peer_drained: false, closed });
        cx.routes.set_gate(node, Some(Gate::Closed));
        send(cx, node, OnDemandMessage::Ending { round, lanes: lanes.len() as u16, is_urgent });
        lanes.into_iter().for_each(|lane| cx.send_on(lane, Frame::end_marker(round)));
    }

    pub(super) fn on_ending(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
        (round, lanes, is_urgent): (u64, u16, bool),
    ) {
        if self.use_of(node).is_none_or(|entry| entry.round != round) {
            return;
        }
        if !self.is_ending(node) {
            let is_idle = is_urgent || self.sample(cx, users, node) >= cx.config.on_demand.idle / 2;
            if !is_idle || self.is_needed(cx, users, node) {
                send(cx, node, OnDemandMessage::Busy { round });
                return self.on_busy(cx, node, round);
            }
            self.propose_end(cx, node, is_urgent);
        }
        if let Some(ending) = self.ending_of(node) {
            ending.lanes = Some(lanes);
        }
    }

    /// A marker has arrived on a lane. It may come before the proposal of its round.
    pub(crate) fn on_end_marker(&mut self, cx: &mut Context<'_>, node: NodeId, round: u64) {
        let Some(state) = &mut self.on_demand else { return };
        // It may even come before the news that the session has left the overlay.
        let entry = state.uses.entry(node).or_insert_with(|| Use::new(cx.now));
        match entry.markers {
            (known, count) if known == round => entry.markers.1 = count.saturating_add(1),
            (known, _) if known < round => entry.markers = (round, 1),
            _ => {}
        }
        cx.on_demand(Step::Poll(node));
    }

    pub(super) fn on_drained(&mut self, node: NodeId, round: u64) {
        let entry = self.use_of(node).filter(|entry| entry.round == round);
        if let Some(ending) = entry.and_then(|entry| entry.ending.as_mut()) {
            ending.is_peer_drained = true;
        }
    }

    /// Continues an end. Returns when to look again, or `None` if the session does not end any longer.
    fn poll_ending(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let Use { round, markers, ending: Some(ending), .. } = self.use_of(node)? else {
            return None;
        };
        let round = *round;
        let timeout = cx.config.on_demand.timeout;
        let arrived = if markers.0 == round { markers.1 } else { 0 };
        if !ending.is_drained {
            if ending.since + timeout <= cx.now {
                self.cancel_end(cx, node);
                return None;
            } else if ending.lanes != Some(arrived) {
                return Some(ending.since + timeout);
            } else if ending.since == cx.now {
                return Some(cx.now + NEXT_TURN);
            } else if self.is_needed(cx, users, node) {
                self.cancel_end(cx, node);
                return None;
            }
            self.ending_of(node)?.is_drained = true;
            send(cx, node, OnDemandMessage::Drained { round });
        }
        let ending = self.ending_of(node)?;
        // The peer gives up sooner, and says so.
        let latest = ending.since + 2 * timeout;
        match ending.is_peer_drained {
            true => self.end_session(cx, node, CloseReason::NotWanted),
            false if latest <= cx.now => self.end_session(cx, node, CloseReason::PingTimeout),
            false => return Some(latest),
        }
        None
    }

    /// Lets a session go on that has begun to end, unless that is too late.
    pub(super) fn cancel_end(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let entry =
            self.use_of(node).filter(|it| it.ending.as_ref().is_some_and(|it| !it.is_drained));
        if let Some(round) = entry.map(|entry| entry.round) {
            send(cx, node, OnDemandMessage::Busy { round });
            self.on_busy(cx, node, round);
        }
    }

    /// Either side has refused the end.
    pub(super) fn on_busy(&mut self, cx: &mut Context<'_>, node: NodeId, round: u64) {
        let Some(entry) = self.use_of(node).filter(|entry| entry.round == round) else { return };
        entry.round += 1;
        let Some(ending) = entry.ending.take() else { return };
        (entry.used_at, entry.is_spare) = (cx.now, false);
        entry.refusals = (entry.refusals + 1).min(DOUBLINGS_MAX);
        for connection in ending.closed {
            cx.change(Change::LaneClosed { node, connection });
        }
        self.dial_missing_lanes(cx, node);
        self.dial_unless_due(cx, node);
        if self.on_demand.as_ref().is_some_and(|state| !state.demands.contains_key(&node)) {
            cx.routes.set_gate(node, None);
            // The lanes of a new session may still be opening.
            let must_wait = cx.routes.awaits_session(node);
            cx.on_demand(if must_wait { Step::Wanted(node) } else { Step::Opened(node) });
        }
        cx.on_demand(Step::Poll(node));
    }

    /// A lane has closed. Returns whether that is a part of the end of its session.
    pub(in crate::connections) fn ends_with_session(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        lane: ConnectionId,
    ) -> bool {
        self.cancel_end(cx, node);
        self.ending_of(node).map(|ending| ending.closed.push(lane)).is_some()
    }

    /// Whether this node has paused its senders for the end of a session.
    pub(crate) fn is_ending(&self, node: NodeId) -> bool {
        let entry = self.on_demand.as_ref().and_then(|state| state.uses.get(&node));
        entry.is_some_and(|entry| entry.ending.is_some())
    }

    /// Whether the peer may have closed a session by agreement, of which this node has yet to learn.
    pub(in crate::connections) fn is_drained(&self, node: NodeId) -> bool {
        let entry = self.on_demand.as_ref().and_then(|state| state.uses.get(&node));
        entry.and_then(|entry| entry.ending.as_ref()).is_some_and(|ending| ending.is_drained)
    }

    /// The present round of proposals to end the session with a node.
    pub(super) fn round(&mut self, node: NodeId) -> u64 {
        self.use_of(node).map_or(0, |entry| entry.round)
    }

    fn use_of(&mut self, node: NodeId) -> Option<&mut Use> {
        self.on_demand.as_mut()?.uses.get_mut(&node)
    }

    fn ending_of(&mut self, node: NodeId) -> Option<&mut Ending> {
        self.use_of(node)?.ending.as_mut()
    }

    /// The open connections of a session, without the membership connection.
    fn open_lanes_of(&self, node: NodeId) -> impl Iterator<Item = ConnectionId> {
        let lanes = self.live_session(node).into_iter().flat_map(|it| it.lanes.iter().skip(1));
        lanes.filter_map(Lane::connection)
    }
}
