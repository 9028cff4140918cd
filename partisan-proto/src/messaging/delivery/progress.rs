//! Tells a message that is still in its lane's backlog from one that was dropped.
//!
//! A copy behind its own original only doubles the backlog. So a message that has timed out is not
//! retransmitted while its lane makes progress, and the peer has not read past it:
//!
//! - A lane *makes progress* if the peer has recently acknowledged one of its messages, or reported
//!   that data is arriving on it.
//! - After half of the timeout, a *probe* follows the message. Its confirmation proves that the
//!   peer has read everything before it, so a dropped message is retransmitted on a busy lane too.
//!
//! A probe is the `Down` of a monitor that does not exist. Every node confirms it, it
//! keeps its order with messages, unlike a ping, and interposers do not see it, unlike a call.
//! Relayed messages have [probes of their own](super::relay_path).

use alloc::boxed::Box;

use crate::config::DeliveryConfig;
use crate::types::ordered::OrderedMap;
use crate::types::{ConnectionId, Duration, ExitReason, Instant, MonitorId, Serial};
use crate::wire::{Frame, ProcessMessage};

/// The owner of a probe's monitor, and the receiver of a relayed probe. No process has this number.
pub(super) const PROBE_OWNER: Serial = Serial(u64::MAX);
/// A lane has stalled after this long without progress. A peer that reads reports it twice a second.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The progress of the lanes to one peer.
#[derive(Debug, Default, Hash)]
pub(super) struct Progress {
    lanes: OrderedMap<ConnectionId, LaneProgress>,
    polled_at: Instant,
    /// Whether the last poll has deferred a retransmission.
    has_deferred: bool,
}

#[derive(Debug, Default, Hash)]
struct LaneProgress {
    advanced_at: Instant,
    /// The peer has read all that was sent before this time.
    read_before: Instant,
    /// When the unconfirmed probe was sent.
    probed_at: Option<Instant>,
}

impl Progress {
    pub(super) fn on_advance(&mut self, lane: ConnectionId, now: Instant) {
        self.lanes.entry(lane).or_default().advanced_at = now;
    }

    pub(super) fn on_probe_confirmed(&mut self, lane: ConnectionId) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.read_before = lane.probed_at.take().unwrap_or(lane.read_before);
        }
    }

    pub(super) fn on_closed(&mut self, is_closed: impl Fn(ConnectionId) -> bool) {
        self.lanes.retain(|lane, _| !is_closed(*lane));
    }

    /// Makes the next poll due at once if it has a retransmission to make up for.
    pub(super) const fn end_deferral(&mut self) {
        self.has_deferred = false;
    }

    /// When to check the messages in flight, of which the first was sent at `oldest`. `is_relaying`
    /// says whether any may be queued in a relay.
    pub(super) fn next_poll(
        &self,
        oldest: Instant,
        is_relaying: bool,
        timeout: Duration,
        config: &DeliveryConfig,
    ) -> Instant {
        if self.lanes.is_empty() && !is_relaying {
            return oldest + timeout;
        }
        let probe_after = probe_after(config);
        let periodic = self.polled_at + (probe_after / 2).max(MIN_POLL_INTERVAL);
        let next = periodic.max(oldest + probe_after);
        if self.has_deferred { next } else { next.min(oldest + timeout) }
    }

    pub(super) fn begin_poll(&mut self, now: Instant) {
        self.lanes.retain(|_, lane| now < lane.advanced_at + STALL_TIMEOUT);
        self.polled_at = now;
        self.has_deferred = false;
    }

    /// Records during a poll that a message is not retransmitted, whatever its age.
    pub(super) fn defer(&mut self, sent_at: Instant, timeout: Duration) {
        self.has_deferred |= sent_at + timeout <= self.polled_at;
    }

    /// Decides during a poll whether to retransmit a message, and probes its lane if necessary.
    /// `connection` is `None` if the message was relayed, and has left its path.
    pub(super) fn must_retransmit(
        &mut self,
        (connection, sent_at): (Option<ConnectionId>, Instant),
        timeout: Duration,
        mut send: impl FnMut(ConnectionId, Frame),
    ) -> bool {
        let has_timed_out = sent_at + timeout <= self.polled_at;
        let Some(connection) = connection else { return has_timed_out };
        let lane = self.lanes.get_mut(&connection);
        let Some(lane) = lane.filter(|it| (it.read_before..it.advanced_at).contains(&sent_at))
        else {
            return has_timed_out;
        };

        if lane.probed_at.is_none() {
            lane.probed_at = Some(self.polled_at);
            let monitor = MonitorId { owner: PROBE_OWNER, number: connection.as_u64() };
            let probe = ProcessMessage::Down { monitor, reason: ExitReason::NoProcess };
            send(connection, Frame::Signal(Box::new(probe)));
        }
        self.defer(sent_at, timeout);
        false
    }
}

/// The age at which a poll checks a message. On a fast lane, its probe returns before its timeout.
pub(super) fn probe_after(config: &DeliveryConfig) -> Duration {
    config.retransmit_after / 2
}

pub(crate) const fn is_probe(message: &ProcessMessage) -> bool {
    matches!(message, ProcessMessage::Down { monitor: MonitorId { owner: PROBE_OWNER, .. }, .. })
}

/// The lane whose probe this message confirms, if it does.
pub(crate) const fn probed_lane(message: &ProcessMessage) -> Option<ConnectionId> {
    match message {
        ProcessMessage::DownSeen { monitor: MonitorId { owner: PROBE_OWNER, number } } => {
            Some(ConnectionId::from_u64(*number))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: ConnectionId = ConnectionId::from_u64(2);

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    /// Returns whether a message from the time 100 is retransmitted, and whether it is probed.
    fn poll(progress: &mut Progress, millis: u64) -> (bool, bool) {
        let mut is_probed = false;
        progress.begin_poll(at(millis));
        let timeout = Duration::from_secs(1);
        (
            progress.must_retransmit((Some(LANE), at(100)), timeout, |_, _| is_probed = true),
            is_probed,
        )
    }

    #[test]
    fn earlier_progress_and_that_of_other_lanes_defer_nothing() {
        let mut progress = Progress::default();
        progress.on_advance(LANE, at(50));
        progress.on_advance(ConnectionId::from_u64(4), at(500));
        assert_eq!(poll(&mut progress, 600), (false, false));
        assert_eq!(poll(&mut progress, 1_100), (true, false));
    }

    #[test]
    fn a_message_waits_until_its_lane_stalls_or_its_probe_returns() {
        for has_returned in [false, true] {
            let mut progress = Progress::default();
            progress.on_advance(LANE, at(500));
            assert_eq!(poll(&mut progress, 600), (false, true));
            if has_returned {
                progress.on_probe_confirmed(LANE);
            }
            assert_eq!(poll(&mut progress, 1_100), (has_returned, false));
            assert_eq!(poll(&mut progress, 2_500), (true, false));
        }
    }
}
