//! Decides whether publishers wait for another node, relay to it, or skip it.
//!
//! **A stalled node** is skipped. A node makes progress if its lane accepts bytes, or if one of its
//! forwarders confirms publications. A stall is measured in polls and not in elapsed time, so that
//! a publisher that was itself suspended does not blame its peers.
//!
//! **A node that is not directly connected** gets relayed copies only while its server answers
//! probes, because a relay floods the cluster with each copy for a dead node. After a pause or the end
//! of a session, it gets only a few until it has answered:
//!
//! | [`Flow`] | Begins when | A copy is |
//! |---|---|---|
//! | `Idle` | the node is new, or its session has ended | the first of a flow |
//! | `Unproven` | a copy follows `Idle` or a pause | relayed |
//! | `Held` | a few copies are relayed, and the node has not been heard | delayed |
//! | `Timed` | the server's slow timer fires in `Held` | delayed |
//! | `Proven` | the node is heard during a flow | relayed |
//!
//! In any state, an unanswered [`Probe`] can delay copies too, and skips them once it has timed out. In
//! `Held` its timeout has not begun, unless the session has ended. A delayed copy may move into a
//! [buffer](super::buffers), so that its publisher can go on.
//!
//! A skipped copy still uses up its sequence number, so the subscribers learn how many they missed.

use core::mem;

use super::dialing::Dial;
use super::{CopyWay, WhenFull};
use crate::types::ordered::OrderedMap;
use crate::types::rtt::Rtt;
use crate::types::{CloseReason, ConnectionId, Duration, Instant};

/// How long publications and subscriptions wait for a node that makes no progress. They wait longer
/// if the round trip exceeds 25 ms.
#[doc(alias = "stall timeout")]
pub const NODE_PATIENCE: Duration = Duration::from_millis(700);

/// How often a publisher checks a subscriber's node for progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Forwarders confirm only complete publications, so a large one would look like a stall. The stall
/// timeout grows by one poll for every this many bytes.
pub(super) const BYTES_PER_POLL: usize = 32 << 10;
/// How long to wait for a relayed message: the reply of a disconnected node, or a publication that
/// was overtaken. A copy waits just as long for a dial.
pub(super) const RELAY_TIMEOUT: Duration = Duration::from_millis(300);
/// Replaces [`RELAY_TIMEOUT`] for a node that has a subscriber with [`WhenFull::Wait`].
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(5);
/// A server is probed after this many relayed copies, at most once per [`MIN_PROBE_INTERVAL`].
const RELAYS_PER_PROBE: u32 = 8;
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How many copies are relayed within one [`MIN_PROBE_INTERVAL`], before the node has answered in their flow.
const MAX_UNPROVEN_BURST: u32 = 4;
/// How long after a probe the server expects more relayed copies, and keeps its fast timer running.
const RELAY_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of lanes that are remembered. Each dial makes a new one.
const MAX_LANES: usize = 1 << 8;

/// A publisher's view of the progress of one node.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The stall of each lane. The key `None` stands for waits that only a message from the node
    /// can end.
    stalls: OrderedMap<Option<ConnectionId>, Stall>,
    /// The copies that needed a relay since the node was last heard.
    relayed: u32,
    flow: Flow,
    /// When the last copy needed a relay.
    last_copy_at: Instant,
    probe: Probe,
    /// When its session ended, if it has not been heard since.
    disconnected_at: Option<Instant>,
    /// Whether its last session was merely no longer wanted, which says nothing about the node's health.
    was_dropped: bool,
    pub(super) dial: Dial,
    /// When a copy last gave up its wait for a dial.
    slow_dial_at: Option<Instant>,
}

/// The copies that have needed a relay since the last pause, or since the end of the session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Flow {
    #[default]
    Idle,
    Unproven {
        began_at: Instant,
        relayed: u32,
    },
    /// Silence does not count against the node yet, because it may be alive and have a short stall.
    Held {
        began_at: Instant,
        held_at: Instant,
    },
    Timed {
        held_at: Instant,
    },
    Proven,
}

/// The last probe of the node's server, with the time at which it was requested.
#[derive(Clone, Copy, Debug, Default)]
enum Probe {
    #[default]
    None,
    Unanswered(Instant),
    Answered(Instant),
}

/// What a copy waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Obstacle {
    /// A full lane, and since when it has written nothing.
    pub(super) lane: Option<(ConnectionId, Instant)>,
    /// The size of a publication in flight, which shows no progress until all of it has arrived.
    pub(super) unseen_bytes: usize,
    /// Whether the copy has waited for a poll interval. If not, this poll does not count toward a
    /// stall.
    pub(super) has_waited: bool,
}

/// How long one lane, or the node as a whole, has made no progress.
#[derive(Debug, Default)]
struct Stall {
    /// Since when the lane had written nothing, as of the last poll. A change means progress.
    idle_since: Option<Instant>,
    /// The number of polls that found no progress.
    polls: usize,
    polled_at: Option<Instant>,
}

impl Progress {
    /// Ends all stalls, because a forwarder on the node has confirmed publications.
    pub(super) fn on_confirmed(&mut self) {
        self.stalls.clear();
        self.on_heard();
    }

    /// Records that the node is alive. The stalls of its lanes remain, because it may still not be
    /// reading them.
    pub(super) fn on_heard(&mut self) {
        self.stalls.remove(&None);
        self.relayed = 0;
        self.disconnected_at = None;
        if let Probe::Unanswered(at) = self.probe {
            self.probe = Probe::Answered(at);
        }
        if self.flow != Flow::Idle {
            self.flow = Flow::Proven;
        }
    }

    /// Records that the session has ended. The probe is left to the first copy that needs it,
    /// because a probe for a dead node floods the cluster.
    pub(super) const fn on_disconnected(&mut self, now: Instant, reason: CloseReason) {
        self.disconnected_at = Some(now);
        self.flow = Flow::Idle;
        self.was_dropped = matches!(reason, CloseReason::NotWanted);
    }

    pub(super) fn can_dial(&self) -> bool {
        self.dial == Dial::Possible
    }

    /// Requests a probe, unless one is unanswered.
    pub(super) fn probe(&mut self, now: Instant) {
        if !self.is_probing() {
            self.probe = Probe::Unanswered(now);
        }
    }

    /// Requests a probe if enough copies were relayed since the node was last heard.
    pub(super) fn probe_if_due(&mut self, now: Instant) {
        let is_interval_over = !self.was_probed_within(now, MIN_PROBE_INTERVAL);
        if (self.relayed >= RELAYS_PER_PROBE || self.is_held()) && is_interval_over {
            self.probe(now);
        }
    }

    /// Begins the timeout of a held flow.
    pub(super) fn on_tick(&mut self, now: Instant) {
        if self.awaits_tick()
            && let Flow::Held { held_at, .. } = self.flow
        {
            self.flow = Flow::Timed { held_at };
            self.probe = Probe::Unanswered(now);
        }
    }

    /// Whether a flow is held, and has no timeout yet. After the end of a session, the first copy begins it.
    fn awaits_tick(&self) -> bool {
        self.disconnected_at.is_none() && matches!(self.flow, Flow::Held { .. })
    }

    pub(super) const fn is_probing(&self) -> bool {
        matches!(self.probe, Probe::Unanswered(_))
    }

    fn was_probed_within(&self, now: Instant, span: Duration) -> bool {
        matches!(self.probe, Probe::Unanswered(at) | Probe::Answered(at) if now.since(at) < span)
    }

    /// Whether a probe may soon be due. The server must poll for that, because a publishing driver
    /// does not wake it.
    pub(super) fn is_relaying(&self, now: Instant) -> bool {
        self.was_probed_within(now, RELAY_IDLE_TIMEOUT) || self.may_be_dead(now) || self.is_held()
    }

    pub(super) fn is_held(&self) -> bool {
        self.flow.held_at().is_some()
    }

    /// Whether copies have waited longer for the node's reply than a healthy node needs.
    pub(super) fn is_reply_late(&self, now: Instant, rtt: Rtt) -> bool {
        self.flow.held_at().is_some_and(|at| now.since(at) >= rtt.scale(RELAY_TIMEOUT))
    }

    /// Whether the node has been heard since a copy last had to wait for it.
    pub(super) fn has_replied(&self) -> bool {
        !self.is_probing() && !self.is_held() && self.disconnected_at.is_none()
    }

    /// Whether the node may have died with its session. The group server declares a dead node
    /// within the timeout, so a node that outlasts it is alive and only needs a relay.
    fn may_be_dead(&self, now: Instant) -> bool {
        self.disconnected_at
            .is_some_and(|at| self.is_probing() || now.since(at) < BACKPRESSURE_TIMEOUT)
    }

    /// How long the current probe has been unanswered, or zero if there is none or its timeout has not begun.
    fn silence(&self, now: Instant) -> Duration {
        match self.probe {
            Probe::Unanswered(at) if !self.awaits_tick() => now.since(at),
            _ => Duration::ZERO,
        }
    }

    /// Whether a copy that has waited for a dial since `since` should be relayed instead. Once one
    /// copy has timed out, the following ones are relayed without waiting.
    pub(super) fn check_slow_dial(&mut self, now: Instant, rtt: Rtt, since: Instant) -> bool {
        self.slow_dial_at.take_if(|at| now.since(*at) >= BACKPRESSURE_TIMEOUT);
        if now.since(since) >= rtt.dial(RELAY_TIMEOUT) {
            self.slow_dial_at.get_or_insert(now);
        }
        self.slow_dial_at.is_some()
    }

    /// Counts a copy toward the next probe, if it is relayed.
    pub(super) fn on_copy(&mut self, way: CopyWay) {
        let count = u32::from(way == CopyWay::Relayed);
        self.relayed = self.relayed.saturating_add(count);
        if let Flow::Unproven { relayed, .. } = &mut self.flow {
            *relayed = relayed.saturating_add(count);
        }
    }

    /// Decides whether to relay, delay or skip a copy that has no direct route. `when_full` is
    /// `None` until the node has reported it.
    pub(super) fn relay(&mut self, now: Instant, rtt: Rtt, when_full: Option<WhenFull>) -> CopyWay {
        let way = self.way_by_silence(now, rtt, when_full);
        let pause = now.since(mem::replace(&mut self.last_copy_at, now));
        if self.flow == Flow::Idle || pause >= rtt.scale(RELAY_IDLE_TIMEOUT) {
            self.flow = Flow::Unproven { began_at: now, relayed: 0 };
        }
        if way != CopyWay::Relayed {
            return way;
        }

        if let Flow::Unproven { began_at, relayed } = self.flow {
            let is_burst = now.since(began_at) < MIN_PROBE_INTERVAL;
            let max =
                if is_burst || self.is_probing() { MAX_UNPROVEN_BURST } else { RELAYS_PER_PROBE };
            if relayed >= max {
                self.flow = Flow::Held { began_at, held_at: now };
            }
        }

        match self.flow {
            // The timers of a suspended server do not fire, so nothing would end the wait.
            Flow::Held { began_at, .. }
                if self.awaits_tick() && now.since(began_at) >= BACKPRESSURE_TIMEOUT =>
            {
                CopyWay::Relayed
            }
            Flow::Held { .. } | Flow::Timed { .. } => CopyWay::Later,
            Flow::Idle | Flow::Unproven { .. } | Flow::Proven => CopyWay::Relayed,
        }
    }

    /// Like [`Progress::relay`], but only by how long the node has not answered.
    pub(super) fn way_by_silence(
        &mut self,
        now: Instant,
        rtt: Rtt,
        when_full: Option<WhenFull>,
    ) -> CopyWay {
        if self.may_be_dead(now) {
            self.probe(now);
        } else if self.silence(now) < rtt.scale(NODE_PATIENCE) {
            self.disconnected_at = None;
            return CopyWay::Relayed;
        }
        let timeout = match when_full {
            Some(WhenFull::Wait) => BACKPRESSURE_TIMEOUT,
            // The node had already stalled before its session ended. Do not wait a second time.
            _ if self.stalls.values().any(|stall| stall.polls >= max_stalled_polls(rtt)) => {
                Duration::ZERO
            }
            // The node has as long to answer as any other behind a relay, but publishers stop waiting.
            _ if self.was_dropped
                && (rtt.scale(RELAY_TIMEOUT)..rtt.scale(NODE_PATIENCE))
                    .contains(&self.silence(now)) =>
            {
                return CopyWay::Relayed;
            }
            _ => RELAY_TIMEOUT,
        };
        if self.silence(now) < rtt.scale(timeout) { CopyWay::Later } else { CopyWay::PassedOver }
    }

    /// Polls on behalf of a blocked copy, and returns whether to skip the node. One that has not
    /// reported its overflow policy is never skipped.
    pub(super) fn poll_stall(
        &mut self,
        now: Instant,
        rtt: Rtt,
        when_full: Option<WhenFull>,
        obstacle: Obstacle,
    ) -> bool {
        if when_full != Some(WhenFull::Miss) {
            return false;
        }

        if self.stalls.len() > MAX_LANES {
            self.stalls.clear();
        }
        let (lane, idle_since) = obstacle.lane.unzip();
        let stall = self.stalls.entry(lane).or_default();
        // The lane has written something since the last poll.
        if stall.idle_since != idle_since {
            *stall = Stall { idle_since, polls: 0, polled_at: Some(now) };
        }

        if obstacle.has_waited && stall.polled_at.is_none_or(|at| now.since(at) >= POLL_INTERVAL) {
            stall.polls = stall.polls.saturating_add(1);
            stall.polled_at = Some(now);
        }
        stall.polls >= max_stalled_polls(rtt) + obstacle.unseen_bytes / BYTES_PER_POLL
    }
}

impl Flow {
    /// Since when copies wait for the node to be heard.
    const fn held_at(self) -> Option<Instant> {
        match self {
            Self::Held { held_at, .. } | Self::Timed { held_at } => Some(held_at),
            Self::Idle | Self::Unproven { .. } | Self::Proven => None,
        }
    }
}

/// The stall timeout, in polls. It covers a dial, because the server cannot see one.
fn max_stalled_polls(rtt: Rtt) -> usize {
    (rtt.dial(NODE_PATIENCE).as_millis() / POLL_INTERVAL.as_millis()) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_the_overlay_has_dropped_gets_more_time_than_one_whose_session_broke() {
        for (reason, way) in
            [(CloseReason::Broken, CopyWay::PassedOver), (CloseReason::NotWanted, CopyWay::Relayed)]
        {
            let mut progress = Progress::default();
            progress.on_disconnected(Instant::ZERO, reason);

            let ways = [Duration::ZERO, RELAY_TIMEOUT, NODE_PATIENCE].map(|after| {
                progress.relay(Instant::ZERO + after, Rtt::default(), Some(WhenFull::Miss))
            });
            assert_eq!(ways, [CopyWay::Later, way, CopyWay::PassedOver]);
        }
    }

    /// Offers copies at this interval, and returns how many are relayed before one has to wait.
    fn count_relayed(progress: &mut Progress, from: Instant, interval: Duration) -> usize {
        let is_relayed = |number: &u32| {
            let way =
                progress.relay(from + interval * *number, Rtt::default(), Some(WhenFull::Miss));
            progress.on_copy(way);
            way == CopyWay::Relayed
        };
        (0..100).take_while(is_relayed).count()
    }

    #[test]
    fn only_a_few_copies_of_each_flow_are_relayed_before_the_node_answers() {
        let millisecond = Duration::from_millis(1);
        let mut progress = Progress::default();
        assert_eq!(count_relayed(&mut progress, Instant::ZERO, millisecond), 4);
        progress.probe_if_due(Instant::ZERO);
        assert!(progress.is_probing());
        progress.on_heard();
        assert_eq!(count_relayed(&mut progress, Instant::ZERO + POLL_INTERVAL, millisecond), 100);

        assert_eq!(count_relayed(&mut progress, Instant::from_secs(5), POLL_INTERVAL), 8);
    }

    #[test]
    fn a_held_flow_is_skipped_only_a_whole_timeout_after_the_next_tick() {
        let mut progress = Progress::default();
        count_relayed(&mut progress, Instant::ZERO, Duration::ZERO);
        progress.probe_if_due(Instant::ZERO);

        let first_skipped = (1..30).find(|polls| {
            let now = Instant::ZERO + POLL_INTERVAL * *polls;
            if polls % 9 == 0 {
                progress.on_tick(now);
            }
            progress.relay(now, Rtt::default(), Some(WhenFull::Miss)) != CopyWay::Later
        });
        assert_eq!(first_skipped, Some(9 + 7));
    }

    #[test]
    fn only_a_few_copies_are_relayed_after_a_drop() {
        let mut progress = Progress::default();
        progress.on_disconnected(Instant::ZERO, CloseReason::NotWanted);
        progress.probe(Instant::ZERO);
        assert_eq!(count_relayed(&mut progress, Instant::ZERO + RELAY_TIMEOUT, Duration::ZERO), 4);
    }
}
