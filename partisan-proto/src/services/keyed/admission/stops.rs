//! Paces the stops of keyed servers, so that their final writes do not overload a database.
//!
//! The *window* slides as TCP's does: it spans the stops from the oldest unfinished one to the newest.
//! Only that oldest stop widens it, so servers with a fast store cannot flood a slow store. The *base*
//! is the longest latency under the smallest window. The window grows while the oldest stop meets a
//! *target* slightly above the base, and shrinks if it takes far longer.
//!
//! A run of slow stops can still fill a window that fast ones have opened. That must cost time and
//! not data, so the grace period is extended: see [`Stops::grace_end`].
//!
//! The deadline of a shutdown is fixed. Its *schedule* is to finish within half of the grace
//! period, which the manual's estimate allows. Behind schedule, any quick stop widens the window,
//! and none shrinks it.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::queue::{Place, Priority, Queue, Waiter};
use super::{Outcome, POLL_INTERVAL};
use crate::services::keyed::STOP_TIMEOUT;
use crate::types::ordered::OrderedMap;
use crate::types::sync::Mutex;
use crate::types::{Duration, Instant};

/// The first and the smallest window. So few stops hardly delay each other.
const MIN_WINDOW: usize = 2;
/// The largest window outside a shutdown, which bounds the cost of a wrong guess.
const MAX_WINDOW: usize = 256;
/// Fast stops need no large window, and open an eighth of it. Slower ones open enough for this many
/// stops a second.
const MAX_RATE: f64 = 2_000.0;
/// The delay that stops may add to each other, and to the handlers that use the same database.
const QUEUEING_DELAY: Duration = Duration::from_millis(100);
/// No lower latency shrinks the window. Hosts that share a database measure different bases. Those that
/// gave way would take the queue of the others for their new base, and outbid them in turn.
const MIN_CUT_LATENCY: Duration = Duration::from_secs(1);
/// The manual promises no loss if a single write takes less than the grace period divided by this.
const WRITES_PER_GRACE: u32 = 10;
/// No stop takes longer than this many grace periods.
const MAX_GRACE_PERIODS: u32 = 100;
/// What was measured is out of date when no stop has had to wait for this long.
const RESET_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Stops {
    pub(super) queue: Queue,
    pub(super) stated: Option<StatedLimit>,
    writes: Arc<Mutex<Writes>>,
    grace: Duration,
    /// The time that all stops of a shutdown share.
    pub(super) shutdown_time: Duration,
    /// The unfinished stops, by their sequence numbers.
    in_flight: OrderedMap<u64, Stop>,
    /// These sequence numbers, by ticket number.
    numbers: OrderedMap<u64, u64>,
    next_number: u64,
    /// For how many stops each shard that has its turn keeps room, by ticket number.
    reservations: OrderedMap<u64, usize>,
    estimate: Estimate,
    shutdown: Option<Shutdown>,
}

/// The stated limit on starts and handlers, and what uses it besides the stops of this kind.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatedLimit {
    pub(super) max: usize,
    pub(super) jobs: usize,
    pub(super) stops_of_others: usize,
}

/// The unfinished stops of all kinds on a node, which may queue in the same database.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// For each in the order of admission: when it began, or an earlier one last left a queue.
    advanced_at: OrderedMap<u64, Instant>,
    count: u64,
}

#[derive(Clone, Copy, Debug)]
struct Stop {
    began: Instant,
    /// Its number in [`Writes`].
    write: u64,
    /// The span of the window at its admission, with itself.
    span: usize,
    /// Whether the window was at its smallest then.
    has_min_window: bool,
}

/// What the stops of one burst have shown.
#[derive(Debug)]
struct Estimate {
    window: usize,
    base: Duration,
    /// Whether a stop was killed, and none has finished after a long wait since.
    are_writes_hung: bool,
    /// When a stop last had to wait, or the estimate began.
    needed_at: Instant,
}

#[derive(Debug, Default)]
struct Shutdown {
    began: Instant,
    servers: usize,
    stopped: usize,
    max_latency: Duration,
}

impl Stops {
    pub(super) fn new(grace: Duration, writes: Arc<Mutex<Writes>>) -> Self {
        Self {
            queue: Queue::default(),
            stated: None,
            writes,
            grace,
            shutdown_time: grace,
            in_flight: OrderedMap::new(),
            numbers: OrderedMap::new(),
            next_number: 0,
            reservations: OrderedMap::new(),
            estimate: Estimate::new(Instant::ZERO),
            shutdown: None,
        }
    }

    pub(super) const fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Begins the shutdown of this many servers, or with `None` ends it.
    pub(super) fn set_shutdown(&mut self, now: Instant, servers: Option<usize>) {
        let begin = |servers| Shutdown { began: now, servers, ..Shutdown::default() };
        self.shutdown = servers.map(begin);
        self.estimate = Estimate::new(now);
    }

    /// Admits a stop or a reservation, or queues it.
    pub(super) fn request(&mut self, now: Instant, place: Place, waiter: Waiter) {
        let is_idle = self.queue.is_empty() && self.shutdown.is_none();
        if is_idle && now.since(self.estimate.needed_at) > RESET_AFTER {
            self.estimate = Estimate::new(now);
        }
        if self.queue.is_empty() && self.has_room(now, place.priority) {
            self.begin(now, place, waiter);
        } else {
            self.queue.push(place, waiter);
        }
    }

    /// Admits the waiting stops for which there is room.
    pub(super) fn admit(&mut self, now: Instant, admitted: &mut Vec<(Place, Waiter)>) {
        while self.queue.priority().is_some_and(|priority| self.has_room(now, priority))
            && let Some((place, waiter)) = self.queue.pop()
        {
            self.estimate.needed_at = now;
            self.begin(now, place, waiter);
            admitted.push((place, waiter));
        }
    }

    /// Removes a stop or a reservation, whether it waits or is in flight. A stop that is
    /// [late](Outcome::Late) was killed.
    pub(super) fn end(&mut self, place: Place, end: Option<(Instant, Outcome)>) {
        let Some(number) = self.numbers.remove(&place.id) else {
            self.queue.remove(place);
            self.reservations.remove(&place.id);
            return;
        };

        let is_oldest = self.in_flight.keys().next() == Some(&number);
        let Some(stop) = self.in_flight.remove(&number) else { return };
        self.writes.lock().advanced_at.remove(&stop.write);
        let Some((now, outcome)) = end else {
            // A stop that is canceled at its admission gives its place in the window back.
            self.next_number -= u64::from(number + 1 == self.next_number);
            return;
        };

        let latency = now.since(stop.began);
        if outcome != Outcome::InTime {
            self.estimate.are_writes_hung = true;
            // Hung writes must not block a drain, so they leave in ever larger batches. Idle servers
            // are in no hurry, and their database may come back.
            if place.priority != Priority::Low {
                self.estimate.grow(2 * stop.span, MAX_WINDOW);
            }
            return;
        }

        let is_behind = self.is_behind(now);
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.stopped += 1;
            shutdown.max_latency = shutdown.max_latency.max(latency);
        } else if latency > self.grace / WRITES_PER_GRACE {
            self.writes.lock().advanced_at.range_mut(stop.write..).for_each(|(_, at)| *at = now);
        }

        // A stop that hangs must not hide that the others queue.
        let has_queued = latency > self.estimate.cut_latency();
        self.estimate.are_writes_hung &= !has_queued;
        if is_oldest || is_behind || has_queued {
            self.estimate.adjust(stop, latency, is_behind);
        }
    }

    /// Returns when a paced stop may be killed.
    ///
    /// Its grace period begins anew whenever an earlier stop of any kind finishes after a long wait, because the
    /// queue of the database is then moving. Other hosts may have put as many stops into that queue as
    /// this one, so it also gets the time for all unfinished stops, unless writes have turned out to hang.
    pub(super) fn grace_end(&self, place: Place) -> Option<Instant> {
        let stop = self.in_flight.get(self.numbers.get(&place.id)?)?;
        let writes = self.writes.lock();
        let advanced_at = *writes.advanced_at.get(&stop.write)?;
        let unfinished = writes.advanced_at.len() as u32;
        let others = if self.estimate.are_writes_hung { 0 } else { unfinished - 1 };
        let allowance = (self.grace / WRITES_PER_GRACE).saturating_mul(others);
        let latest = stop.began + self.grace.saturating_mul(MAX_GRACE_PERIODS);
        Some(latest.min(advanced_at + self.grace + allowance))
    }

    /// Admits all stops of a shutdown if they may need the rest of its grace period.
    pub(super) fn poll(&mut self, now: Instant) {
        let Some(shutdown) = &self.shutdown else { return };
        let is_too_slow = self.in_flight.values().next().is_some_and(|oldest| {
            // Admitting more would not help a stop that only waits for the others in the window.
            let age = now.since(oldest.began);
            let is_slow_itself = oldest.has_min_window || age > 2 * self.estimate.target();
            is_slow_itself
                && age > self.grace / WRITES_PER_GRACE
                && self.is_behind_for(now, self.grace)
        });

        let time_left = (shutdown.began + self.shutdown_time).since(now);
        let is_last_chance = time_left < shutdown.max_latency * 5 / 4 + 2 * POLL_INTERVAL;
        // A grace period that follows the manual's estimate has room for all writes in its second half,
        // whatever the window did. A short one may be far too short, and pacing then saves more.
        let is_overdue = self.shutdown_time > STOP_TIMEOUT && time_left < self.shutdown_time / 2;

        if is_too_slow || is_last_chance || is_overdue {
            self.estimate.window = usize::MAX;
        }
    }

    fn is_behind(&self, now: Instant) -> bool {
        self.is_behind_for(now, self.shutdown_time)
    }

    /// Whether the stops of a shutdown would take more than half of this time.
    fn is_behind_for(&self, now: Instant, span: Duration) -> bool {
        self.shutdown.as_ref().is_some_and(|shutdown| {
            let due = 2.0 * now.since(shutdown.began).div_duration_f64(span);
            (shutdown.stopped as f64) < due * shutdown.servers as f64
        })
    }

    fn span(&self) -> usize {
        self.in_flight.keys().next().map_or(0, |oldest| (self.next_number - oldest) as usize)
    }

    /// Whether a stop of this priority may begin. It must fit into the window, and unless stops are
    /// urgent, into the spare capacity of a stated limit.
    fn has_room(&self, now: Instant, priority: Priority) -> bool {
        let is_behind = self.is_behind(now);
        let reserved = || self.reservations.values().sum::<usize>();
        let used = match priority {
            // Callers wait for a shard that drains, so a hung stop must not hold it up. The
            // reservations are made for these stops.
            Priority::High => self.in_flight.len(),
            _ if is_behind => self.in_flight.len() + reserved(),
            _ => self.span() + reserved(),
        };

        // Handlers under a stated limit could not keep up with a queue of stops in their database.
        let spare = self.stated.map_or(usize::MAX, |limit| match priority {
            Priority::High => limit.max,
            // A move must not starve behind the stops of another kind.
            Priority::Normal => limit.max.saturating_sub(limit.jobs + limit.stops_of_others).max(1),
            Priority::Low => {
                limit.max.saturating_sub(limit.jobs).max(1).saturating_sub(limit.stops_of_others)
            }
        });

        let is_blocked = self.estimate.are_writes_hung && priority != Priority::Low;
        let is_urgent = is_behind || is_blocked || self.estimate.window == usize::MAX;
        used < self.estimate.window && (used < spare || is_urgent)
    }

    /// Records an admitted reservation, or an admitted stop with its final write.
    fn begin(&mut self, now: Instant, place: Place, waiter: Waiter) {
        if let Some(stops) = waiter.reservation {
            self.reservations.insert(place.id, stops);
            return;
        }

        let has_min_window = self.estimate.window == MIN_WINDOW;
        let mut writes = self.writes.lock();
        let write = writes.count;
        writes.count += 1;
        writes.advanced_at.insert(write, now);

        let stop = Stop { began: now, write, span: self.span() + 1, has_min_window };
        self.in_flight.insert(self.next_number, stop);
        self.numbers.insert(place.id, self.next_number);
        self.next_number += 1;
    }
}

impl Estimate {
    const fn new(now: Instant) -> Self {
        Self { window: MIN_WINDOW, base: Duration::ZERO, are_writes_hung: false, needed_at: now }
    }

    /// Applies Little's law to a stop that took `latency`.
    fn adjust(&mut self, stop: Stop, latency: Duration, is_behind: bool) {
        if stop.has_min_window {
            self.base = self.base.max(latency);
        }
        let target = self.target();
        // Behind schedule the window never shrinks again, so it must not overshoot far.
        let max_growth = if is_behind { 1.25 } else { 2.0 };
        let fitting =
            (stop.span as f64 * target.div_duration_f64(latency).min(max_growth)) as usize;

        if latency <= target {
            let needed =
                ((MAX_RATE * latency.as_secs_f64()) as usize).clamp(MAX_WINDOW / 8, MAX_WINDOW);
            self.grow(fitting + 1, if is_behind { usize::MAX } else { needed });
        } else if latency > self.cut_latency() && !is_behind {
            self.window = self.window.min(fitting).max(MIN_WINDOW);
        }
    }

    fn target(&self) -> Duration {
        self.base + self.base / 4 + QUEUEING_DELAY
    }

    fn cut_latency(&self) -> Duration {
        MIN_CUT_LATENCY.max(2 * self.target())
    }

    fn grow(&mut self, window: usize, max: usize) {
        self.window = self.window.max(window.min(max));
    }
}
