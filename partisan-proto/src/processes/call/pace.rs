//! How fast the frames of calls enter a connection on which calls have expired.
//!
//! A frame that has left the backlog cannot be taken back. The queue of the connection and the buffers of
//! both sockets hold megabytes, which a slow link may need many timeouts for. So an overloaded connection
//! takes only two portions of bytes that the peer has not read yet, and all else waits in the backlog.
//!
//! A *probe* follows each portion: a request for a process that does not exist, which nodes of all releases
//! answer at once. The portion grows while probes come back fast, and shrinks when they are delayed.

use alloc::collections::VecDeque;

use crate::types::{Duration, Incarnation, Instant, Serial};
use crate::wire::{ProcessAt, ServerAt};

/// The owner in the identifier of a probe.
pub(super) const PROBER: Serial = Serial(u64::MAX);
/// The server of a probe.
pub(super) const NOBODY: ServerAt =
    ServerAt::Process(ProcessAt { birth: Incarnation::NONE, serial: PROBER });

const PORTION_MIN: usize = 2 << 10;
const PORTION_FIRST: usize = 16 << 10;
const PORTION_MAX: usize = 16 << 20;
/// With two portions under way, the link has work while the answer to a probe travels.
const PROBES_MAX: usize = 2;
/// A probe counts as lost after this many timeouts. An interposer may have dropped it.
const PROBE_TIMEOUTS: u32 = 4;

/// The pace of one overloaded connection.
#[derive(Debug)]
pub(super) struct Pace {
    until: Instant,
    /// The longest timeout that has expired here.
    pub(super) timeout: Duration,
    portion: usize,
    /// The bytes since the last probe.
    sent: usize,
    /// The numbers and times of the probes that are under way.
    probes: VecDeque<(u64, Instant)>,
    /// The shortest round trip of a probe. A long link takes that without any queue.
    fastest: Duration,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self {
            until: Instant::ZERO,
            timeout: Duration::ZERO,
            portion: PORTION_FIRST,
            sent: 0,
            probes: VecDeque::new(),
            fastest: Duration::MAX,
        }
    }

    pub(super) fn on_expired(&mut self, now: Instant, timeout: Duration) {
        self.timeout = self.timeout.max(timeout);
        self.prolong(now);
    }

    /// A call has failed for the overload.
    pub(super) fn prolong(&mut self, now: Instant) {
        self.until = now + self.timeout;
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// About how long so many bytes take. The portion settles at a sixteenth of the timeout, or more.
    pub(super) fn time_for(&self, bytes: usize) -> Duration {
        let portions = u32::try_from(bytes / self.portion.max(PORTION_FIRST)).unwrap_or(u32::MAX);
        (self.timeout / 16).saturating_mul(portions)
    }

    pub(super) const fn needs_probe(&self) -> bool {
        self.sent >= self.portion
    }

    pub(super) fn has_room(&self) -> bool {
        self.probes.len() < PROBES_MAX
    }

    pub(super) const fn on_sent(&mut self, bytes: usize) {
        self.sent = self.sent.saturating_add(bytes);
    }

    /// Notes a probe before it is sent, since another thread may get its answer at once.
    pub(super) fn on_probe(&mut self, now: Instant, number: u64) {
        self.sent = 0;
        self.probes.push_back((number, now));
    }

    /// The connection had no room for the last probe.
    pub(super) fn on_probe_unsent(&mut self) {
        self.sent = self.portion;
        self.probes.pop_back();
    }

    pub(super) fn on_answer(&mut self, now: Instant, number: u64) {
        let Some(place) = self.probes.iter().position(|probe| probe.0 == number) else { return };
        let round_trip = now.since(self.probes[place].1);
        self.probes.drain(..=place);
        self.fastest = self.fastest.min(round_trip);
        let delay = round_trip - self.fastest;
        if delay > self.timeout / 4 {
            self.portion = (self.portion / 2).max(PORTION_MIN);
        } else if delay < self.timeout / 16 && round_trip < self.timeout {
            self.portion = (self.portion * 2).min(PORTION_MAX);
        }
    }

    /// When the first probe counts as lost.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.probes.front().map(|(_, at)| *at + self.timeout.saturating_mul(PROBE_TIMEOUTS))
    }

    /// Forgets the lost probes. Returns whether there were any.
    pub(super) fn on_timer(&mut self, now: Instant) -> bool {
        let is_lost = self.deadline().is_some_and(|at| at <= now);
        if is_lost {
            self.probes.clear();
        }
        is_lost
    }
}
