//! Closes an idle session on demand by agreement, so that no message is lost or reordered.
//!
//! 1. A node pauses its senders, proposes the close with [`OnDemandMessage::Ending`], and sends an
//!    end marker on each lane.
//! 2. The peer either does the same, or rejects the proposal with `Busy`.
//! 3. A node that has received all markers and still does not need the session sends `Drained`.
//! 4. The session closes when both nodes have sent `Drained`.
//!
//! A node pauses its senders *before* its final check that the session is unused. So a concurrent
//! message, call or monitor either precedes the markers and is seen by the check, or waits for the
//! next session. Until a node has sent `Drained`, it cancels the close with `Busy` as soon as a
//! sender starts to wait. Each `Busy` starts a new *round*, so that stale messages are ignored.
//!
//! To detect idleness, the node samples the session's send counters, because a multithreaded driver
//! sends without involving the node.

use alloc::vec::Vec;

use super::{OverlayState, Users, has_users, send};
use crate::connections::Connections;
use crate::connections::session::{Lane, LaneState};
use crate::interface::{Change, Context, Gate, Step};
use crate::types::log::debug;
use crate::types::{CloseReason, ConnectionId, Duration, Instant, NodeId};
use crate::wire::{Frame, OnDemandMessage};

/// The minimum idle time before a session can be evicted, and the idle timeout of a session that
/// the overlay has released. It gives the senders that waited for a new session time to start.
const MIN_IDLE_TIME: Duration = Duration::from_millis(50);
/// Use within this time after the overlay has released a session does not keep it open. Services greet
/// each new neighbor, and those calls may still be in flight when it turns out to be none.
const RELEASE_GRACE: Duration = Duration::from_secs(1);
/// How often the node samples an unused session within `on_demand.idle`.
const SAMPLES_PER_IDLE_TIMEOUT: u32 = 4;
const MAX_BACKOFF_DOUBLINGS: u32 = 8;
/// The smallest delay. With zero, the timer would fire before the driver has paused its senders.
const NEXT_TURN_DELAY: Duration = Duration::from_nanos(1);

/// The idle tracking and close state of a session outside the overlay.
#[derive(Debug)]
pub(super) struct Usage {
    /// When a sample last showed that the session was in use.
    used_at: Instant,
    /// The session's send count at the last sample, or `None` before the first.
    sent: Option<u64>,
    next_sample: Instant,
    /// When the overlay dropped the session, unless it has been used after [`RELEASE_GRACE`].
    released_at: Option<Instant>,
    /// How many close proposals have failed since the last use. Each doubles the delay before the
    /// next, because the peer needs the session and will propose the close itself when it is done.
    refusals: u32,
    round: u64,
    /// The latest round for which end markers have arrived, and their count.
    markers: (u64, u16),
    ending: Option<Ending>,
}

/// A close in progress, for which this node has paused its senders.
#[derive(Debug)]
struct Ending {
    since: Instant,
    /// How many markers the peer sends. `None` until it has agreed.
    lanes: Option<u16>,
    is_drained: bool,
    is_peer_drained: bool,
    /// The lanes that closed after this node sent `Drained`, probably because the peer has closed
    /// the session.
    closed: Vec<ConnectionId>,
}

impl Usage {
    pub(super) const fn new(now: Instant) -> Self {
        let used_at = now;
        let next_sample = now;
        Self {
            used_at,
            sent: None,
            next_sample,
            released_at: None,
            refusals: 0,
            round: 0,
            markers: (0, 0),
            ending: None,
        }
    }

    pub(super) const fn on_released(&mut self, now: Instant) {
        self.used_at = now;
        self.sent = None;
        self.next_sample = now;
        self.released_at = Some(now);
    }

    /// Records use by either node. A released session is an ordinary one again once `grace` has passed.
    fn note_use(&mut self, now: Instant, grace: Duration) {
        self.used_at = now;
        self.released_at.take_if(|at| now.since(*at) >= grace);
    }

    /// Whether both nodes have sent `Drained`.
    pub(super) fn is_close_agreed(&self) -> bool {
        self.ending.as_ref().is_some_and(|ending| ending.is_drained && ending.is_peer_drained)
    }
}

impl Connections {
    /// Advances a close in progress, or samples the session and proposes a close if it is idle.
    /// Returns when to poll again.
    pub(super) fn poll_usage(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        // Sessions in the overlay never close for being idle.
        self.overlay_state(node).filter(|overlay_state| *overlay_state != OverlayState::Inside)?;
        if let Some(next) = self.poll_ending(cx, users, node) {
            return Some(next);
        }
        let next_sample = self.usage_of(node)?.next_sample;
        if next_sample > cx.now {
            return Some(next_sample);
        }
        let config = &cx.config.on_demand;
        let idle_time = self.sample(cx, users, node);
        let is_over_limit = self.peers.len() > config.max_sessions
            && self.live_session(node).is_some_and(|session| !session.is_for_leases)
            && self.bounded_sessions() > config.max_sessions;
        let entry = self.usage_of(node)?;
        let is_urgent = entry.released_at.is_some() || is_over_limit;
        // Each rejected proposal doubles the idle timeout.
        let idle_timeout = if is_urgent {
            (MIN_IDLE_TIME * (1 << entry.refusals)).min(config.idle)
        } else {
            config.idle.saturating_mul(1 << entry.refusals)
        };
        // Sample a session in use once per timeout, and an unused one more often.
        let delay = if is_urgent || idle_time.is_zero() {
            idle_timeout
        } else {
            idle_timeout / SAMPLES_PER_IDLE_TIMEOUT
        };
        entry.next_sample = cx.now + delay.max(Duration::from_millis(1));
        if idle_time < idle_timeout {
            return Some(entry.next_sample);
        }
        self.propose_close(cx, node, is_urgent);
        Some(cx.now + NEXT_TURN_DELAY)
    }

    /// Proposes to close the longest idle sessions, until `count` sessions are closing.
    pub(super) fn evict(&mut self, cx: &mut Context<'_>, users: &impl Users, count: usize) {
        let Some(state) = &self.on_demand else { return };
        let is_bounded = |node: &NodeId| {
            self.live_session(*node)
                .is_some_and(|it| it.overlay_state != OverlayState::Inside && !it.is_for_leases)
        };
        let mut nodes: Vec<NodeId> = state.usages.keys().copied().filter(is_bounded).collect();
        let already_closing = nodes.extract_if(.., |node| self.is_closing(*node)).count();
        let rtt = self.rtt.get();
        let idle_time = nodes.into_iter().map(|node| (self.sample(cx, users, node), node));
        // Give a new session more time, because a peer that is still dialing its lanes would reject
        // the close.
        let min_idle_time =
            |node| if cx.routes.was_full(node) { MIN_IDLE_TIME } else { rtt.dial(MIN_IDLE_TIME) };
        let mut idle: Vec<_> =
            idle_time.filter(|(idle_time, node)| *idle_time >= min_idle_time(*node)).collect();
        idle.sort_unstable();
        for (_, node) in idle.into_iter().rev().take(count.saturating_sub(already_closing)) {
            let is_urgent = true;
            self.propose_close(cx, node, is_urgent);
            cx.on_demand(Step::Poll(node));
        }
    }

    /// Samples a session's activity, and returns how long it has been idle.
    pub(in crate::connections) fn sample(
        &mut self,
        cx: &Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Duration {
        // A multithreaded driver also sends without the node, so add both counters.
        let frames_sent_on = |id| {
            let by_driver = cx.receivers.as_ref().map_or(0, |driver| driver.frames_sent(id));
            by_driver.wrapping_add(self.table.get(&id).map_or(0, |lane| lane.sent.into()))
        };
        let sent = self.open_lanes_of(node).map(frames_sent_on).fold(0, u64::wrapping_add);
        let Some(entry) = self.usage_of(node) else { return Duration::ZERO };
        let has_sent = entry.sent.replace(sent).is_some_and(|before| before != sent);
        let is_used = has_sent || self.is_needed(cx, users, node);
        let grace = self.rtt.get().dial(RELEASE_GRACE);
        let Some(entry) = self.usage_of(node) else { return Duration::ZERO };
        if is_used {
            entry.note_use(cx.now, grace);
            entry.refusals = 0;
            entry.next_sample = entry.next_sample.min(cx.now + cx.config.on_demand.idle);
        }
        cx.now.since(entry.used_at)
    }

    fn is_needed(&self, cx: &Context<'_>, users: &impl Users, node: NodeId) -> bool {
        let is_opening = |lane: &Lane| matches!(lane.state, LaneState::Dialing(_));
        self.live_session(node).is_none_or(|it| {
            it.overlay_state != OverlayState::Outside || it.lanes.iter().any(is_opening)
        }) || self.on_demand.as_ref().is_some_and(|state| state.demands.contains_key(&node))
            || self.open_lanes_of(node).any(|lane| self.is_congested(lane))
            || has_users(cx, users, node)
    }

    /// Pauses the senders, and sends `Ending` and an end marker on each lane.
    fn propose_close(&mut self, cx: &mut Context<'_>, node: NodeId, is_urgent: bool) {
        let lanes: Vec<ConnectionId> = self.open_lanes_of(node).collect();
        let Some(entry) = self.usage_of(node) else { return };
        let round = entry.round;
        let since = cx.now;
        let closed = Vec::new();
        entry.ending =
            Some(Ending { since, lanes: None, is_drained: false, is_peer_drained: false, closed });
        cx.routes.set_gate(node, Some(Gate::Closed));
        debug!(
            cx,
            "closing a session on demand",
            peer = node,
            reason = if is_urgent { "session limit" } else { "idle" }
        );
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
        // Ignore a proposal from an earlier round.
        if self.usage_of(node).is_none_or(|entry| entry.round != round) {
            return;
        }
        // Unless both nodes have proposed at once, reject the close or agree to it.
        if !self.is_closing(node) {
            let is_idle = is_urgent || self.sample(cx, users, node) >= cx.config.on_demand.idle / 2;
            if !is_idle || self.is_needed(cx, users, node) {
                send(cx, node, OnDemandMessage::Busy { round });
                return self.on_busy(cx, node, round);
            }
            self.propose_close(cx, node, is_urgent);
        }
        if let Some(ending) = self.ending_of(node) {
            ending.lanes = Some(lanes);
        }
    }

    /// Counts an end marker. It may overtake the `Ending` of its round, which uses another
    /// connection.
    pub(crate) fn on_end_marker(&mut self, cx: &mut Context<'_>, node: NodeId, round: u64) {
        let Some(state) = &mut self.on_demand else { return };
        // The marker may even overtake `Released`, so the entry may not exist yet.
        let entry = state.usages.entry(node).or_insert_with(|| Usage::new(cx.now));
        match entry.markers {
            (known, count) if known == round => entry.markers = (round, count.saturating_add(1)),
            (known, _) if known < round => entry.markers = (round, 1),
            _ => {}
        }
        cx.on_demand(Step::Poll(node));
    }

    pub(super) fn on_drained(&mut self, node: NodeId, round: u64) {
        let entry = self.usage_of(node).filter(|entry| entry.round == round);
        if let Some(ending) = entry.and_then(|entry| entry.ending.as_mut()) {
            ending.is_peer_drained = true;
        }
    }

    /// Advances a close in progress. Returns when to poll again, or `None` if there is none or it
    /// has completed or been canceled.
    fn poll_ending(
        &mut self,
        cx: &mut Context<'_>,
        users: &impl Users,
        node: NodeId,
    ) -> Option<Instant> {
        let Usage { round, markers, ending: Some(ending), .. } = self.usage_of(node)? else {
            return None;
        };
        let round = *round;
        let timeout = cx.config.on_demand.timeout;
        let (marker_round, marker_count) = *markers;
        let arrived = if marker_round == round { marker_count } else { 0 };
        if !ending.is_drained {
            if ending.since + timeout <= cx.now {
                self.cancel_close(cx, node);
                return None;
            } else if ending.lanes != Some(arrived) {
                // The peer's `Ending` or some of its end markers have not arrived yet.
                return Some(ending.since + timeout);
            } else if ending.since == cx.now {
                // Give the driver one turn to pause its senders before the final check.
                return Some(cx.now + NEXT_TURN_DELAY);
            } else if self.is_needed(cx, users, node) {
                self.cancel_close(cx, node);
                return None;
            }
            self.ending_of(node)?.is_drained = true;
            send(cx, node, OnDemandMessage::Drained { round });
        }
        let ending = self.ending_of(node)?;
        // Wait twice as long as the peer, which sends `Busy` when its own timeout expires.
        let latest = ending.since + 2 * timeout;
        match ending.is_peer_drained {
            true => self.close_session(cx, node, CloseReason::NotWanted),
            false if latest <= cx.now => self.close_session(cx, node, CloseReason::PingTimeout),
            false => return Some(latest),
        }
        None
    }

    /// Cancels a close in progress, unless this node has already sent `Drained`.
    pub(super) fn cancel_close(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let entry =
            self.usage_of(node).filter(|it| it.ending.as_ref().is_some_and(|it| !it.is_drained));
        if let Some(round) = entry.map(|entry| entry.round) {
            send(cx, node, OnDemandMessage::Busy { round });
            self.on_busy(cx, node, round);
        }
    }

    /// Resumes a session after either node has rejected its close.
    pub(super) fn on_busy(&mut self, cx: &mut Context<'_>, node: NodeId, round: u64) {
        let grace = self.rtt.get().dial(RELEASE_GRACE);
        let Some(entry) = self.usage_of(node).filter(|entry| entry.round == round) else { return };
        entry.round += 1;
        let Some(ending) = entry.ending.take() else { return };
        entry.note_use(cx.now, grace);
        entry.refusals = (entry.refusals + 1).min(MAX_BACKOFF_DOUBLINGS);
        // Report the lane closes that `defer_lane_close` withheld.
        for connection in ending.closed {
            cx.change(Change::LaneClosed { node, connection });
        }
        self.dial_missing_lanes(cx, node);
        self.ensure_dial_timer(cx, node);
        // Resume the senders, unless a pending demand will do that when it completes.
        if self.on_demand.as_ref().is_some_and(|state| !state.demands.contains_key(&node)) {
            cx.routes.set_gate(node, None);
            // The lanes of a new session may still be opening.
            let must_wait = cx.routes.awaits_session(node);
            cx.on_demand(if must_wait { Step::Wanted(node) } else { Step::Opened(node) });
        }
        cx.on_demand(Step::Poll(node));
    }

    /// Handles a closed lane. Returns `true` if its session is closing by agreement, in which case
    /// the lane is not reported as lost.
    pub(in crate::connections) fn defer_lane_close(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        lane: ConnectionId,
    ) -> bool {
        self.cancel_close(cx, node);
        self.ending_of(node).map(|ending| ending.closed.push(lane)).is_some()
    }

    /// Whether this node has paused its senders in order to close the session.
    pub(crate) fn is_closing(&self, node: NodeId) -> bool {
        let entry = self.on_demand.as_ref().and_then(|state| state.usages.get(&node));
        entry.is_some_and(|entry| entry.ending.is_some())
    }

    /// Whether this node has sent `Drained`, so that the peer may already have closed the session.
    pub(in crate::connections) fn is_drained(&self, node: NodeId) -> bool {
        let entry = self.on_demand.as_ref().and_then(|state| state.usages.get(&node));
        entry.and_then(|entry| entry.ending.as_ref()).is_some_and(|ending| ending.is_drained)
    }

    /// The current round of close proposals for the session with a node.
    pub(super) fn round(&mut self, node: NodeId) -> u64 {
        self.usage_of(node).map_or(0, |entry| entry.round)
    }

    fn usage_of(&mut self, node: NodeId) -> Option<&mut Usage> {
        self.on_demand.as_mut()?.usages.get_mut(&node)
    }

    fn ending_of(&mut self, node: NodeId) -> Option<&mut Ending> {
        self.usage_of(node)?.ending.as_mut()
    }

    /// The open connections of a session, without the membership connection.
    fn open_lanes_of(&self, node: NodeId) -> impl Iterator<Item = ConnectionId> {
        let lanes = self.live_session(node).into_iter().flat_map(|it| it.lanes.iter().skip(1));
        lanes.filter_map(Lane::connection)
    }
}
