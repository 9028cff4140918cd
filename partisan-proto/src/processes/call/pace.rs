//! How fast the frames of calls enter a connection on which calls have expired.
//!
//! A frame that has left the backlog cannot be taken back. The queue of the connection and the buffers of
//! both sockets hold megabytes, which a slow link may need many timeouts for. So an overloaded connection
//! has a *window*: a limit on the bytes in flight. All else waits in the backlog.
//!
//! *Probes* among the frames serve as acknowledgments. A probe is a request for a process that does not
//! exist, which nodes of all releases answer at once. Its round trip and the bytes ahead of it give the
//! throughput. As in delay-based TCP, the window is what the link carries in its shortest round trip plus a
//! small queueing delay.

use alloc::collections::VecDeque;

use super::missed::Missed;
use crate::types::{Duration, Incarnation, Instant, Serial};
use crate::wire::{ProcessAt, ServerAt};

/// The owner in the identifier of a probe.
pub(super) const PROBER: Serial = Serial(u64::MAX);
/// The server of a probe.
pub(super) const NOBODY: ServerAt =
    ServerAt::Process(ProcessAt { birth: Incarnation::NONE, serial: PROBER });

const MIN_WINDOW: u64 = 4 << 10;
const INITIAL_WINDOW: u64 = 32 << 10;
const MAX_WINDOW: u64 = 32 << 20;
/// The window opens in steps of this fraction, so the link has work while the answer to a probe travels.
const PROBES_PER_WINDOW: u64 = 8;
/// A probe counts as lost after this many timeouts. An interposer may have dropped it.
const PROBE_TIMEOUTS: u32 = 4;

/// The pace of one overloaded connection.
#[derive(Debug)]
pub(super) struct Pace {
    until: Instant,
    pub(super) missed: Missed,
    /// The most bytes in flight.
    window: u64,
    /// Totals in bytes: all that were sent, those ahead of the last probe, and those that the peer has read.
    sent: u64,
    probed: u64,
    acknowledged: u64,
    probes: VecDeque<Probe>,
    /// The shortest round trip of a probe. A long link takes that without any queue.
    min_round_trip: Option<Duration>,
}

/// A probe in flight.
#[derive(Debug)]
struct Probe {
    number: u64,
    sent_at: Instant,
    /// The total that its answer acknowledges.
    offset: u64,
    /// The bytes that were in flight ahead of it.
    in_flight: u64,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self {
            until: Instant::ZERO,
            missed: Missed::default(),
            window: INITIAL_WINDOW,
            sent: 0,
            probed: 0,
            acknowledged: 0,
            probes: VecDeque::new(),
            min_round_trip: None,
        }
    }

    pub(super) fn on_missed(&mut self, now: Instant, missed: Missed) {
        self.missed.merge(missed);
        self.prolong(now);
    }

    /// A call has failed for the overload.
    pub(super) fn prolong(&mut self, now: Instant) {
        self.until = now + self.missed.timeout;
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// About how long so many bytes take: one round trip for each full window.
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

    /// Notes a probe before it is sent, since another thread may get its answer at once.
    pub(super) fn on_probe(&mut self, now: Instant, number: u64) {
        self.probed = self.sent;
        let in_flight = self.sent - self.acknowledged;
        self.probes.push_back(Probe { number, sent_at: now, offset: self.sent, in_flight });
    }

    /// The connection had no room for the last probe.
    pub(super) fn on_probe_unsent(&mut self) {
        self.probes.pop_back();
        self.probed = self.probes.back().map_or(self.acknowledged, |probe| probe.offset);
    }

    pub(super) fn on_answer(&mut self, now: Instant, number: u64) {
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
        let carried =
            u128::from(in_flight).saturating_mul(target.as_nanos()) / round_trip.as_nanos().max(1);
        // Growth is limited, because a few bytes on an idle link overestimate its throughput.
        let carried = u64::try_from(carried).unwrap_or(u64::MAX).min(2 * in_flight);
        // A fast probe behind few bytes shows that the senders had little to send, not that the link is slow.
        let window = if round_trip > target { carried } else { carried.max(self.window) };
        self.window = window.clamp(MIN_WINDOW, MAX_WINDOW);
    }

    /// When the first probe counts as lost.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(self.probes.front()?.sent_at + self.missed.timeout.saturating_mul(PROBE_TIMEOUTS))
    }

    /// Forgets the lost probes. Returns whether there were any.
    pub(super) fn on_timer(&mut self, now: Instant) -> bool {
        let is_lost = self.deadline().is_some_and(|at| at <= now);
        if is_lost {
            self.probes.clear();
            self.acknowledged = self.probed;
        }
        is_lost
    }

    /// The round trip with a full window. However short the timeout, it leaves enough queue to fill the link.
    fn target_round_trip(&self) -> Duration {
        let base = self.min_round_trip.unwrap_or_default();
        base.saturating_add((self.missed.timeout / 8).max(base / 4))
    }
}
