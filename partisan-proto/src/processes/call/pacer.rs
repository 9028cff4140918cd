//! Congestion control for the call frames of an overloaded connection.
//!
//! A frame that has left the backlog can no longer be shed. The connection's send queue and both
//! socket buffers hold megabytes, which a slow link may need many timeouts to drain. So an
//! overloaded connection has a *window*, a limit on the bytes in flight. Everything else stays in
//! the backlog.
//!
//! *Probes* between the frames serve as acknowledgments. A probe is a request to a process that
//! does not exist, so the peer replies to it immediately. Its round-trip time and the
//! bytes ahead of it give the throughput. As in delay-based TCP, the window is what the link
//! carries in its minimum round-trip time plus a small queueing delay.

use alloc::collections::VecDeque;

use super::missed::MissedTimeout;
use crate::types::{Duration, Incarnation, Instant, Serial};
use crate::wire::{ProcessAt, ServerAt};

/// The `owner` in the request ID of a probe. No process has this number.
pub(super) const PROBE_OWNER: Serial = Serial(u64::MAX);
/// The nonexistent process to which probes are addressed.
pub(super) const PROBE_TARGET: ServerAt =
    ServerAt::Process(ProcessAt { birth: Incarnation::NONE, serial: PROBE_OWNER });

const MIN_WINDOW: u64 = 4 << 10;
const INITIAL_WINDOW: u64 = 32 << 10;
const MAX_WINDOW: u64 = 32 << 20;
/// With this many probes per window, the window opens in small steps, and the link stays busy while
/// the reply to a probe is in flight.
const PROBES_PER_WINDOW: u64 = 8;
/// A probe counts as lost after this many timeouts. An interposer may have dropped it.
const PROBE_TIMEOUTS: u32 = 4;

/// The congestion control state of one overloaded connection.
#[derive(Debug)]
pub(super) struct Pacer {
    /// When the overload ends, unless another call fails.
    until: Instant,
    pub(super) missed: MissedTimeout,
    /// The maximum number of bytes in flight.
    window: u64,
    /// Cumulative byte counts: sent in total, sent before the last probe, and read by the peer.
    sent: u64,
    probed: u64,
    acknowledged: u64,
    probes: VecDeque<Probe>,
    /// The minimum round-trip time of a probe, which estimates the latency without queueing.
    min_round_trip: Option<Duration>,
}

/// A probe in flight.
#[derive(Debug)]
struct Probe {
    number: u64,
    sent_at: Instant,
    /// The cumulative byte count that the reply acknowledges.
    offset: u64,
    /// The bytes that were in flight ahead of it.
    in_flight: u64,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self {
            until: Instant::ZERO,
            missed: MissedTimeout::default(),
            window: INITIAL_WINDOW,
            sent: 0,
            probed: 0,
            acknowledged: 0,
            probes: VecDeque::new(),
            min_round_trip: None,
        }
    }

    pub(super) fn on_missed(&mut self, now: Instant, missed: MissedTimeout) {
        self.missed.merge(missed);
        self.extend_overload(now);
    }

    /// Extends the overload by one timeout, because another call has failed.
    pub(super) fn extend_overload(&mut self, now: Instant) {
        self.until = now + self.missed.timeout;
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// Estimates how long it takes to send `bytes`: one round trip for each full window.
    pub(super) fn time_for(&self, bytes: usize) -> Duration {
        let windows = bytes as u64 / self.window.max(INITIAL_WINDOW);
        self.target_round_trip().saturating_mul(u32::try_from(windows).unwrap_or(u32::MAX))
    }

    pub(super) fn needs_probe(&self) -> bool {
        self.sent - self.probed >= (self.window / PROBES_PER_WINDOW).max(MIN_WINDOW / 2)
    }

    /// Two frames may always be in flight, even if each is larger than the window.
    pub(super) fn has_room(&self) -> bool {
        self.sent - self.acknowledged < self.window || self.probes.len() < 2
    }

    pub(super) const fn on_sent(&mut self, bytes: usize) {
        self.sent += bytes as u64;
    }

    /// Records a probe before it is sent, because another thread may receive the reply immediately.
    pub(super) fn on_probe(&mut self, now: Instant, number: u64) {
        self.probed = self.sent;
        let in_flight = self.sent - self.acknowledged;
        self.probes.push_back(Probe { number, sent_at: now, offset: self.sent, in_flight });
    }

    /// Reverts [`Self::on_probe`], because the connection could not accept the probe.
    pub(super) fn on_probe_unsent(&mut self) {
        self.probes.pop_back();
        self.probed = self.probes.back().map_or(self.acknowledged, |probe| probe.offset);
    }

    pub(super) fn on_probe_reply(&mut self, now: Instant, number: u64) {
        let Some(index) = self.probes.iter().position(|probe| probe.number == number) else {
            return;
        };
        let Probe { sent_at, offset, in_flight, .. } = self.probes[index];
        self.probes.drain(..=index);
        self.acknowledged = offset;
        let round_trip = now.since(sent_at);
        self.min_round_trip =
            Some(self.min_round_trip.map_or(round_trip, |min| min.min(round_trip)));

        let target = self.target_round_trip();
        // The bytes that the link delivers in one target round trip, at the measured rate.
        let capacity =
            u128::from(in_flight).saturating_mul(target.as_nanos()) / round_trip.as_nanos().max(1);
        // Growth is limited, because a few bytes on an idle link overestimate its throughput.
        let capacity = u64::try_from(capacity).unwrap_or(u64::MAX).min(2 * in_flight);
        // A fast probe never shrinks the window: few bytes in flight mean that the senders had
        // little to send, not that the link is slow.
        let window = if round_trip > target { capacity } else { capacity.max(self.window) };
        self.window = window.clamp(MIN_WINDOW, MAX_WINDOW);
    }

    /// When the first probe counts as lost.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(self.probes.front()?.sent_at + self.missed.timeout.saturating_mul(PROBE_TIMEOUTS))
    }

    /// Discards all probes, because the oldest has timed out.
    pub(super) fn on_probe_lost(&mut self) {
        self.probes.clear();
        self.acknowledged = self.probed;
    }

    /// The target round-trip time with a full window. Even with a very short timeout, it allows
    /// enough queueing to keep the link busy.
    fn target_round_trip(&self) -> Duration {
        let base = self.min_round_trip.unwrap_or_default();
        base.saturating_add((self.missed.timeout / 8).max(base / 4))
    }
}
