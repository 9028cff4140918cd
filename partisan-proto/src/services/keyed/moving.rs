//! When a shard moves to another host, if nothing hurries it.
//!
//! A shard has one lease, so it can move only at a moment at which none of its servers works. A busy shard makes
//! such a moment with a *pause*, in which its servers begin no request. If the pause ends first, the shard serves
//! again and tries later.
//!
//! A shard does not pause while some work is older than the pause could last. So a long handler delays the move,
//! and not the other keys. The pauses grow with the time that the shard has waited, so each shard moves in the end.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::shared::{Gate, Permit};
use super::slot::Slot;
use crate::types::{Duration, Instant, Serial};

/// The length of the first pauses.
pub(super) const MIN_PAUSE: Duration = Duration::from_millis(500);
/// A later pause lasts for this part of the time that the shard has waited.
const PAUSE_DIVISOR: u32 = 32;
/// After a pause in vain, the shard serves for this many times as long.
const SERVING_FACTOR: u32 = 4;

/// The wait of a shard for its move.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) began: Instant,
    pub(super) has_planned: bool,
    /// The beginning and the length of the present pause.
    pause: Option<(Instant, Duration)>,
    next_pause: Instant,
    _permit: Option<Permit>,
}

/// What a shard does while it cannot move.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) gate: Gate,
    /// The only server that keeps the shard, if its further requests would wait anyway. The next of them would
    /// keep the shard again.
    pub(super) last: Option<Serial>,
    /// The servers that keep the shard, if no caller waits for any of them. They get the grace.
    pub(super) to_stop: Vec<Serial>,
}

impl Move {
    pub(super) const fn new(now: Instant, permit: Option<Permit>) -> Self {
        Self { began: now, has_planned: false, pause: None, next_pause: now, _permit: permit }
    }

    /// Looks at the servers. Returns `None` if the shard can move.
    pub(super) fn plan(&mut self, now: Instant, servers: &BTreeMap<Serial, Slot>) -> Option<Plan> {
        self.has_planned = true;
        let since = |(serial, slot): (&Serial, &Slot)| Some((*serial, slot.activity.busy_since()?));
        let mut busy: Vec<_> =
            servers.iter().filter(|(_, slot)| !slot.is_evicted).filter_map(since).collect();
        let gate = self.poll(now, busy.iter().map(|(_, since)| *since).min())?;
        busy.retain(|(_, since)| gate != Gate::Open || self.is_old(now, *since));
        let late: Vec<Serial> = busy.into_iter().map(|(serial, _)| serial).collect();
        let last = match late[..] {
            [serial] if servers[&serial].activity.has_handler() => Some(serial),
            _ => None,
        };
        let is_awaited = late.iter().any(|serial| servers[serial].is_awaited());
        Some(Plan { gate, last, to_stop: if is_awaited { Vec::new() } else { late } })
    }

    /// Returns which requests the servers may begin now, or `None` if the shard can move. `oldest` is when the
    /// oldest unfinished work began.
    pub(super) fn poll(&mut self, now: Instant, oldest: Option<Instant>) -> Option<Gate> {
        let Some((began, length)) = self.pause else {
            if oldest.is_some_and(|work| now < self.next_pause || self.is_old(now, work)) {
                return Some(Gate::Open);
            }
            // Also without work: a server on another thread may begin a request at this moment.
            self.pause = Some((now, self.pause_length(now)));
            return Some(Gate::Closed);
        };
        oldest?;
        Some(match now.since(began) {
            paused if paused < length / 2 => Gate::Closed,
            // The work that is left may wait for another key of this shard.
            paused if paused < length => Gate::Nested,
            _ => {
                self.pause = None;
                self.next_pause = now + length * SERVING_FACTOR;
                Gate::Open
            }
        })
    }

    /// Whether work that began at this time is unlikely to end within a pause.
    fn is_old(&self, now: Instant, work: Instant) -> bool {
        now.since(work) > self.pause_length(now)
    }

    fn pause_length(&self, now: Instant) -> Duration {
        (now.since(self.began) / PAUSE_DIVISOR).max(MIN_PAUSE)
    }
}
