//! Finds the moment at which a shard can move.
//!
//! All servers of a shard share one lease, so the shard can move only when none of them has work in progress. To
//! get there, a busy shard *pauses*: its servers finish their requests and begin no new ones. If the pause times
//! out, the shard resumes and tries again later.
//!
//! A shard does not pause while a handler has already run for longer than a pause would last. So a slow handler
//! delays the move, but not the other keys. Pauses grow with the time waited, so every shard moves eventually.

use alloc::vec::Vec;

use super::activity::Gate;
use super::shared::Permit;
use super::slot::Slot;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, Serial};

/// The length of the first pauses.
pub(super) const MIN_PAUSE: Duration = Duration::from_millis(500);
/// A later pause lasts for the time that the shard has waited, divided by this.
const PAUSE_DIVISOR: u32 = 32;
/// After a pause that timed out, the shard serves for this many pause lengths before the next.
const SERVING_FACTOR: u32 = 4;

/// The state of a shard that waits to move.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) began: Instant,
    /// Whether [`Move::plan`] has run, which means that the shard has had a turn to move before.
    pub(super) has_planned: bool,
    /// When the shard began to serve again, because its drain was slow.
    pub(super) reopened_at: Option<Instant>,
    /// The start time and the length of the current pause.
    pause: Option<(Instant, Duration)>,
    next_pause: Instant,
    /// Counts this shard as moving in the node's metrics.
    _permit: Option<Permit>,
}

/// What a shard does while it cannot move.
#[derive(Debug)]
pub(super) struct Plan {
    /// Which requests its servers may begin.
    pub(super) gate: Gate,
    /// The only server that blocks the move, if it is inside an async handler. It takes no new requests, because
    /// they would queue behind that handler and then block the move again.
    pub(super) sole_blocker: Option<Serial>,
    /// The servers that block the move, if no caller waits for any of them. They are stopped gracefully.
    pub(super) to_stop: Vec<Serial>,
}

impl Move {
    pub(super) const fn new(now: Instant, permit: Option<Permit>) -> Self {
        Self {
            began: now,
            has_planned: false,
            reopened_at: None,
            pause: None,
            next_pause: now,
            _permit: permit,
        }
    }

    /// Decides what to do about the busy servers. Returns `None` if the shard can move now.
    pub(super) fn plan(
        &mut self,
        now: Instant,
        servers: &OrderedMap<Serial, Slot>,
    ) -> Option<Plan> {
        self.has_planned = true;
        let mut busy: Vec<(Serial, Instant)> = servers
            .iter()
            .filter(|(_, slot)| !slot.is_evicted)
            .filter_map(|(serial, slot)| Some((*serial, slot.activity.busy_since()?)))
            .collect();
        let oldest_work = busy.iter().map(|(_, since)| *since).min();
        let gate = self.poll(now, oldest_work)?;
        if gate == Gate::Open {
            // Between pauses, only work that would outlast the next pause blocks the move.
            busy.retain(|(_, since)| self.is_old(now, *since));
        }

        let blockers: Vec<Serial> = busy.into_iter().map(|(serial, _)| serial).collect();
        let sole_blocker = match blockers[..] {
            [serial] if servers[&serial].activity.has_handler() => Some(serial),
            _ => None,
        };
        let is_awaited = blockers.iter().any(|serial| servers[serial].is_awaited());
        let to_stop = if is_awaited { Vec::new() } else { blockers };
        Some(Plan { gate, sole_blocker, to_stop })
    }

    /// Returns which requests the servers may begin now, or `None` if the shard can move. `oldest` is when the
    /// oldest unfinished work began.
    pub(super) fn poll(&mut self, now: Instant, oldest: Option<Instant>) -> Option<Gate> {
        let Some((began, length)) = self.pause else {
            if oldest.is_some_and(|work| now < self.next_pause || self.is_old(now, work)) {
                return Some(Gate::Open);
            }
            // Pause even if no server is busy, because one on another thread may be beginning a request right now.
            self.pause = Some((now, self.pause_length(now)));
            return Some(Gate::Closed);
        };

        // If no work is left during a pause, the shard can move.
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
