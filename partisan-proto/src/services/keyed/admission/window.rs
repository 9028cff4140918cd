//! The jobs of one stage (the starts, handlers or stops of keyed servers): those in flight, and
//! those that wait for room under the concurrency limit.
//!
//! A *reservation* keeps room for the stops of a shard that is about to drain. Handlers are grouped
//! by the *class* of their call, and only slow classes are limited.

use alloc::vec::Vec;

use super::limit::{Limit, Sample};
use super::queue::{Place, Priority, Queue, Waiter};
use super::saturation::SLOW;
use crate::processes::call::CallClass;
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Duration, Instant};

/// A limit under which no job has had to wait for this long is out of date, and is reset.
const RESET_AFTER: Duration = Duration::from_secs(5);
/// A class counts as fast again after this many fast jobs in a row.
const FAST_STREAK: u8 = 16;

#[derive(Debug)]
pub(super) struct Window {
    pub(super) limit: Limit,
    pub(super) queue: Queue,
    /// The admitted jobs, by ticket number.
    in_flight: OrderedMap<u64, Job>,
    /// The jobs in flight that count toward the limit, oldest first. A job drops out when it is far
    /// older than the others, so long polls and hung keys cannot fill the window.
    counted: OrderedSet<(Instant, u64)>,
    /// The number of jobs for which each admitted reservation keeps room, by ticket number.
    reservations: OrderedMap<u64, usize>,
    classes: OrderedMap<CallClass, Class>,
    /// When a job last had to wait or was late, or the limit was reset.
    needed_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Job {
    began: Instant,
    /// The counted jobs at its admission, with itself.
    concurrency: usize,
    /// All jobs in flight at that time.
    in_flight: usize,
}

/// The latency history of the handlers of one [`CallClass`].
#[derive(Debug)]
struct Class {
    /// How many more fast jobs it takes until the class counts as fast.
    slow_for: u8,
    fastest: Duration,
}

/// How a job has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcome {
    /// Whether its caller had gone.
    pub(crate) is_late: bool,
    /// `None` for starts and stops.
    pub(crate) class: Option<CallClass>,
}

impl Window {
    pub(super) fn new(limit: Limit) -> Self {
        Self {
            limit,
            queue: Queue::default(),
            in_flight: OrderedMap::new(),
            counted: OrderedSet::new(),
            reservations: OrderedMap::new(),
            classes: OrderedMap::new(),
            needed_at: Instant::ZERO,
        }
    }

    pub(super) fn is_slow(&self, class: CallClass) -> bool {
        self.classes.get(&class).is_some_and(|class| class.slow_for > 0)
    }

    /// Admits a job, or queues it.
    pub(super) fn request(&mut self, now: Instant, place: Place, waiter: Waiter) {
        self.expire(now);
        if self.queue.is_empty() && self.has_room(place.priority) {
            return self.begin(now, place, waiter.reservation);
        }
        if self.queue.is_empty() {
            self.limit.on_full(now);
        }
        self.needed_at = now;
        self.queue.push(place, waiter);
    }

    /// Adds a job whatever the limit.
    pub(super) fn register(&mut self, now: Instant, place: Place) {
        self.expire(now);
        self.begin(now, place, None);
    }

    /// Admits the waiting jobs for which there is room.
    pub(super) fn admit(&mut self, now: Instant, admitted: &mut Vec<(Place, Waiter)>) {
        while self.queue.priority().is_some_and(|priority| self.has_room(priority))
            && let Some((place, waiter)) = self.queue.pop()
        {
            self.needed_at = now;
            self.begin(now, place, waiter.reservation);
            admitted.push((place, waiter));
        }
    }

    /// Gives the limit a chance to grow while jobs wait, even if none finishes.
    pub(super) fn poll(&mut self, now: Instant) {
        self.expire(now);
        if !self.queue.is_empty() {
            let age = self.counted.first().map_or(Duration::ZERO, |(began, _)| now.since(*began));
            self.limit.on_waiting(now, self.counted.len(), age);
        }
    }

    /// Removes a job that has ended, and reports its latency to its class and to the limit.
    pub(super) fn finish(&mut self, now: Instant, place: Place, outcome: Outcome) {
        let job = self.in_flight.get(&place.id).copied();
        self.remove(place);
        let Some(Job { began, concurrency, in_flight }) = job else { return };
        let latency = now.since(began);
        let was_limited = self.limit.is_set();
        let mut is_late = outcome.is_late;
        if let Some(class) = outcome.class {
            let class =
                self.classes.entry(class).or_insert(Class { slow_for: 0, fastest: latency });
            class.slow_for =
                if latency >= SLOW { FAST_STREAK } else { class.slow_for.saturating_sub(1) };
            class.fastest = class.fastest.min(latency);
            // A long poll outlasts its caller at any load.
            is_late &= latency > 2 * class.fastest;
            // Jobs that bypass the limit because they are fast say nothing about the bottleneck.
            if class.slow_for == 0 && was_limited {
                return;
            }
        }
        let sample = Sample { latency, concurrency, in_flight, is_late };
        self.limit.on_finished(now, sample, self.in_flight.len());
        if !was_limited || self.limit.are_most_late() {
            self.needed_at = now;
        }
    }

    /// Forgets a job or a reservation, whether it waits or is in flight.
    pub(super) fn remove(&mut self, place: Place) {
        if let Some(job) = self.in_flight.remove(&place.id) {
            self.counted.remove(&(job.began, place.id));
        } else if !self.queue.remove(place) {
            self.reservations.remove(&place.id);
        }
    }

    /// Whether the limit admits one more job, counting reserved room as used. While jobs take
    /// almost no time, a reservation counts as one job, so that more shards can drain at once.
    fn has_room(&self, priority: Priority) -> bool {
        let reserved = match priority {
            // The reservations are made for these.
            Priority::High => 0,
            _ if self.limit.are_jobs_instant() => self.reservations.len(),
            _ => self.reservations.values().sum(),
        };
        self.limit.admits(priority, self.counted.len() + reserved)
    }

    /// Records an admitted job, or a reservation for the given number of jobs.
    fn begin(&mut self, now: Instant, Place { id, .. }: Place, reservation: Option<usize>) {
        if let Some(jobs) = reservation {
            self.reservations.insert(id, jobs);
            return;
        }
        self.counted.insert((now, id));
        let in_flight = self.in_flight.len() + 1;
        self.in_flight.insert(id, Job { began: now, concurrency: self.counted.len(), in_flight });
    }

    /// Stops counting jobs that have run unusually long, and resets a limit that has not been
    /// needed for [`RESET_AFTER`].
    fn expire(&mut self, now: Instant) {
        let max_age = self.limit.max_age();
        while self.counted.first().is_some_and(|(began, _)| now.since(*began) > max_age) {
            self.counted.pop_first();
        }
        if self.queue.is_empty() && now.since(self.needed_at) > RESET_AFTER {
            self.needed_at = now;
            self.limit.reset(self.counted.len());
        }
    }
}
