//! Closes an idle session on demand by agreement, so that no message is lost or reordered.
//!
//! - **State:** when the session was last used, the current round, and the close in progress.
//! - **Inputs:** samples of the session's activity, the peer's messages and end markers, and polls.
//! - **Outputs:** this node's proposal and end markers, `Drained`, and for each poll a [`CloseStep`].
//! - **Invariant:** a close is agreed only after both nodes have received all end markers of one round.
//!
//! # Protocol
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

use super::send;
use crate::interface::{Change, Context, Gate};
use crate::types::log::debug;
use crate::types::rtt::Rtt;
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
pub(crate) struct Usage {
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
    /// The latest round for which end markers have arrived.
    marker_round: u64,
    marker_count: u16,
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

/// What a close in progress needs next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CloseStep {
    Wait(Instant),
    /// The peer has not agreed in time.
    Cancel,
    /// All end markers have arrived. Send `Drained` if the session is still unused, or else cancel.
    FinalCheck,
    Close(CloseReason),
}

/// Detecting idleness.
impl Usage {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            used_at: now,
            sent: None,
            next_sample: now,
            released_at: None,
            refusals: 0,
            round: 0,
            marker_round: 0,
            marker_count: 0,
            ending: None,
        }
    }

    pub(crate) const fn on_released(&mut self, now: Instant) {
        self.used_at = now;
        self.sent = None;
        self.next_sample = now;
        self.released_at = Some(now);
    }

    pub(crate) const fn next_sample(&self) -> Instant {
        self.next_sample
    }

    /// Whether the session's send count has changed since the last sample.
    pub(crate) fn has_sent(&self, sent: u64) -> bool {
        self.sent.is_some_and(|before| before != sent)
    }

    /// Records a sample, and returns how long the session has been idle.
    pub(crate) fn on_sample(
        &mut self,
        cx: &Context<'_>,
        rtt: Rtt,
        sent: u64,
        is_used: bool,
    ) -> Duration {
        self.sent = Some(sent);
        if is_used {
            self.note_use(cx.now, rtt);
            self.refusals = 0;
            self.next_sample = self.next_sample.min(cx.now + cx.config.on_demand.idle);
        }
        cx.now.since(self.used_at)
    }

    /// Records use by either node. A released session is an ordinary one again after its grace.
    fn note_use(&mut self, now: Instant, rtt: Rtt) {
        self.used_at = now;
        self.released_at.take_if(|at| now.since(*at) >= rtt.dial(RELEASE_GRACE));
    }

    /// Whether the overlay has dropped the session, and it has not come into use since.
    pub(crate) const fn is_released(&self) -> bool {
        self.released_at.is_some()
    }

    /// Schedules the next sample, and returns whether the idle timeout has expired.
    pub(crate) fn check_idle(
        &mut self,
        cx: &Context<'_>,
        idle_time: Duration,
        is_urgent: bool,
    ) -> bool {
        // Each rejected proposal doubles the idle timeout.
        let config = &cx.config.on_demand;
        let idle_timeout = if is_urgent {
            (MIN_IDLE_TIME * (1 << self.refusals)).min(config.idle)
        } else {
            config.idle.saturating_mul(1 << self.refusals)
        };

        // Sample a session in use once per timeout, and an unused one more often.
        let delay = if is_urgent || idle_time.is_zero() {
            idle_timeout
        } else {
            idle_timeout / SAMPLES_PER_IDLE_TIMEOUT
        };
        self.next_sample = cx.now + delay.max(Duration::from_millis(1));
        idle_time >= idle_timeout
    }

    /// How long the session with a node must have been idle to be evicted. A new one gets more
    /// time, because a peer that is still dialing its lanes would reject the close.
    pub(crate) fn min_idle_time(cx: &Context<'_>, rtt: Rtt, node: NodeId) -> Duration {
        if cx.routes.was_full(node) { MIN_IDLE_TIME } else { rtt.dial(MIN_IDLE_TIME) }
    }
}

/// Agreeing on the close.
impl Usage {
    pub(crate) const fn round(&self) -> u64 {
        self.round
    }

    /// Pauses the senders, and sends `Ending` and an end marker on each lane. Returns when to poll.
    pub(crate) fn propose_close(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        lanes: &[ConnectionId],
        is_urgent: bool,
    ) -> Instant {
        self.ending = Some(Ending {
            since: cx.now,
            lanes: None,
            is_drained: false,
            is_peer_drained: false,
            closed: Vec::new(),
        });
        cx.routes.set_gate(node, Some(Gate::Closed));
        debug!(
            cx,
            "closing a session on demand",
            peer = node,
            reason = if is_urgent { "session limit" } else { "idle" }
        );

        let round = self.round;
        send(cx, node, OnDemandMessage::Ending { round, lanes: lanes.len() as u16, is_urgent });
        for lane in lanes {
            cx.send_on(*lane, Frame::end_marker(round));
        }
        cx.now + NEXT_TURN_DELAY
    }

    /// Records that the peer wants the close too, and sends end markers on this many lanes.
    pub(crate) const fn on_ending(&mut self, lanes: u16) {
        if let Some(ending) = &mut self.ending {
            ending.lanes = Some(lanes);
        }
    }

    /// Counts an end marker. It may overtake the `Ending` of its round, which uses another
    /// connection.
    pub(crate) const fn on_end_marker(&mut self, round: u64) {
        if round > self.marker_round {
            self.marker_round = round;
            self.marker_count = 0;
        }
        if round == self.marker_round {
            self.marker_count = self.marker_count.saturating_add(1);
        }
    }

    /// The next step of the close in progress, if there is one.
    pub(crate) fn poll_close(&self, cx: &Context<'_>) -> Option<CloseStep> {
        let ending = self.ending.as_ref()?;
        let timeout = cx.config.on_demand.timeout;

        if ending.is_drained {
            // Wait twice as long as the peer, which sends `Busy` when its own timeout expires.
            let deadline = ending.since + 2 * timeout;
            return Some(match ending.is_peer_drained {
                true => CloseStep::Close(CloseReason::NotWanted),
                false if deadline <= cx.now => CloseStep::Close(CloseReason::PingTimeout),
                false => CloseStep::Wait(deadline),
            });
        }

        let deadline = ending.since + timeout;
        let arrived = if self.marker_round == self.round { self.marker_count } else { 0 };
        Some(if deadline <= cx.now {
            CloseStep::Cancel
        } else if ending.lanes != Some(arrived) {
            // The peer's `Ending` or some of its end markers have not arrived yet.
            CloseStep::Wait(deadline)
        } else if ending.since == cx.now {
            // Give the driver one turn to pause its senders before the final check.
            CloseStep::Wait(cx.now + NEXT_TURN_DELAY)
        } else {
            CloseStep::FinalCheck
        })
    }

    pub(crate) fn send_drained(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if let Some(ending) = &mut self.ending {
            ending.is_drained = true;
            send(cx, node, OnDemandMessage::Drained { round: self.round });
        }
    }

    pub(crate) const fn on_drained(&mut self, round: u64) {
        if round == self.round
            && let Some(ending) = &mut self.ending
        {
            ending.is_peer_drained = true;
        }
    }

    /// Ends a round that either node has rejected. Returns whether that cancels a close in progress.
    pub(crate) fn on_busy(
        &mut self,
        cx: &mut Context<'_>,
        rtt: Rtt,
        node: NodeId,
        round: u64,
    ) -> bool {
        if round != self.round {
            return false;
        }
        self.round += 1;

        let Some(ending) = self.ending.take() else { return false };
        self.note_use(cx.now, rtt);
        self.refusals = (self.refusals + 1).min(MAX_BACKOFF_DOUBLINGS);

        // Report the lane closes that `defer_lane_close` withheld.
        for connection in ending.closed {
            cx.change(Change::LaneClosed { node, connection });
        }
        true
    }

    /// Handles a closed lane. Returns `true` if its session is closing by agreement, in which case
    /// the lane is not reported as lost.
    pub(crate) fn defer_lane_close(&mut self, lane: ConnectionId) -> bool {
        let Some(ending) = &mut self.ending else { return false };
        ending.closed.push(lane);
        true
    }

    pub(crate) const fn is_closing(&self) -> bool {
        self.ending.is_some()
    }

    /// Whether this node has sent `Drained`, so that the peer may already have closed the session.
    pub(crate) fn is_drained(&self) -> bool {
        self.ending.as_ref().is_some_and(|ending| ending.is_drained)
    }

    /// Whether both nodes have sent `Drained`.
    pub(crate) fn is_close_agreed(&self) -> bool {
        self.ending.as_ref().is_some_and(|ending| ending.is_drained && ending.is_peer_drained)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::tests::fixture::environment;
    use crate::interface::testing::id;

    const LANE: ConnectionId = ConnectionId::accepted(1);

    /// Both nodes propose to close a session with one lane, and the driver gets its turn.
    fn propose(cx: &mut Context<'_>, usage: &mut Usage) {
        cx.now = usage.propose_close(cx, id(1), &[LANE], false);
        usage.on_ending(1);
    }

    #[test]
    fn a_close_waits_for_all_markers_and_then_for_both_nodes() {
        let mut env = environment();
        let cx = &mut env.context();
        let mut usage = Usage::new(cx.now);
        propose(cx, &mut usage);
        assert!(matches!(usage.poll_close(cx), Some(CloseStep::Wait(_))));

        usage.on_end_marker(0);
        assert_eq!(usage.poll_close(cx), Some(CloseStep::FinalCheck));

        usage.send_drained(cx, id(1));
        assert!(matches!(usage.poll_close(cx), Some(CloseStep::Wait(_))));

        usage.on_drained(0);
        assert_eq!(usage.poll_close(cx), Some(CloseStep::Close(CloseReason::NotWanted)));
    }

    #[test]
    fn a_marker_of_a_rejected_round_does_not_count() {
        let mut env = environment();
        let cx = &mut env.context();
        let mut usage = Usage::new(cx.now);
        propose(cx, &mut usage);
        assert!(usage.on_busy(cx, Rtt::default(), id(1), 0));

        propose(cx, &mut usage);
        usage.on_end_marker(0);
        assert!(matches!(usage.poll_close(cx), Some(CloseStep::Wait(_))));

        usage.on_end_marker(1);
        assert_eq!(usage.poll_close(cx), Some(CloseStep::FinalCheck));
    }
}
