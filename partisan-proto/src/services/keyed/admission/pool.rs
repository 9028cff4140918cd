//! The starts and handlers of one kind, or of several kinds that share a stated limit.
//!
//! A *method* is a variant of a kind's calls. Its starts count as one more method. Each method has its
//! own queue and its own [automatic limit](super::automatic), so that a failing method does not
//! block the others. The *stated limit* is a bulkhead around all of them.
//!
//! The nested calls of a method count as a method of their own. They are outside the stated limit,
//! because their callers may fill it.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::advice::{Advice, Advisor};
use super::automatic::AutomaticLimit;
use super::queue::{Place, Queue, Waiter};
use super::stops::{StatedLimit, Writes};
use super::{Limit, Outcome, Stage};
use crate::types::ordered::OrderedMap;
use crate::types::sync::Mutex;
use crate::types::{Duration, Instant};

/// A full pool in which no job has begun or ended for this long may be deadlocked.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// What the admission control of all kinds on one node shares: the limits of
/// [`KeyedOptions::shared_concurrency`](crate::processes::keyed::KeyedOptions::shared_concurrency),
/// and the progress of final writes.
///
/// The tokio driver has one for each node. Without it, create one for each node, and pass it to
/// [`KeyRouter::sharing_limits`](crate::processes::keyed::KeyRouter::sharing_limits).
#[derive(Debug, Default)]
pub struct SharedLimits {
    pools: Mutex<OrderedMap<String, Arc<Mutex<Pool>>>>,
    pub(super) writes: Arc<Mutex<Writes>>,
}

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The stated limit.
    pub(super) max_jobs: Option<usize>,
    /// The jobs that count toward it.
    in_flight: usize,
    /// The jobs of nested calls, which do not.
    nested: usize,
    pub(super) advisor: Advisor,
    /// When a job within the limit last began or ended.
    changed_at: Instant,
    /// How many jobs have begun.
    begun: u64,
    kinds: Vec<Member>,
    methods: OrderedMap<MethodId, Method>,
}

/// A kind in a pool.
#[derive(Debug, Default)]
struct Member {
    max_jobs: Option<usize>,
    has_automatic_limits: bool,
    /// Its stops in flight.
    stops: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MethodId {
    pub(super) kind: usize,
    pub(super) stage: Stage,
}

#[derive(Debug, Default)]
struct Method {
    queue: Queue,
    /// The jobs in flight, by ticket number.
    jobs: OrderedMap<u64, Job>,
    automatic: AutomaticLimit,
    /// Whether any job has awaited something. `None` before the first one.
    awaits: Option<bool>,
    /// The value of [`Pool::begun`] at its last admission.
    last_turn: u64,
}

/// A start or a handler in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) began: Instant,
    /// The time from the arrival of its request to `began`.
    pub(super) waited: Duration,
    /// Whether a limit has delayed it.
    pub(super) was_queued: bool,
    /// The jobs that counted toward the automatic limit at its admission, with itself.
    pub(super) concurrency: usize,
    /// Whether it began beyond the stated limit.
    is_extra: bool,
}

impl SharedLimits {
    pub(super) fn pool(&self, name: &str) -> Arc<Mutex<Pool>> {
        Arc::clone(self.pools.lock().entry(name.into()).or_default())
    }
}

impl Pool {
    /// Adds a kind, and returns its number. If kinds state different limits, the lowest applies.
    pub(super) fn join(&mut self, max_jobs: Option<usize>, has_automatic_limits: bool) -> usize {
        self.kinds.push(Member { max_jobs, has_automatic_limits, stops: 0 });
        self.update_limit();
        self.kinds.len() - 1
    }

    /// Forgets a kind that has no tickets left.
    pub(super) fn leave(&mut self, kind: usize) {
        self.methods.retain(|id, _| id.kind != kind);
        if let Some(member) = self.kinds.get_mut(kind) {
            *member = Member::default();
        }
        self.update_limit();
    }

    /// Records how many stops a kind has in flight. Returns the limit to which they keep.
    pub(super) fn share_with_stops(&mut self, kind: usize, stops: usize) -> Option<StatedLimit> {
        let max = self.max_jobs?;
        self.kinds.get_mut(kind)?.stops = stops;
        let stops_of_others = self.kinds.iter().map(|member| member.stops).sum::<usize>() - stops;
        Some(StatedLimit { max, jobs: self.in_flight, stops_of_others })
    }

    /// Whether a job must request admission. A method that has never awaited anything uses no shared
    /// resource, so reads from memory pass while the pool is full.
    pub(super) fn limits(&self, id: MethodId) -> bool {
        let method = self.methods.get(&id);
        method.is_some_and(|method| method.automatic.is_set())
            || (self.is_stated(id) && method.is_none_or(|it| it.awaits != Some(false)))
    }

    pub(super) fn has_automatic_limit(&self) -> bool {
        self.methods.values().any(|method| method.automatic.is_set())
    }

    /// See [`AutomaticLimit::is_confirmed`].
    pub(super) fn is_confirmed(&self, id: MethodId) -> Option<bool> {
        self.methods.get(&id)?.automatic.is_confirmed()
    }

    /// Returns how many jobs wait.
    pub(super) fn backlog(&self) -> usize {
        self.methods.values().map(|method| method.queue.len()).sum()
    }

    /// Returns the queue of a method, and the limit that its jobs wait for.
    pub(super) fn queue(&mut self, id: MethodId) -> (&mut Queue, Limit) {
        let is_stated = self.is_stated(id);
        let is_full = !self.has_room();
        let method = self.methods.entry(id).or_default();
        let is_stated = is_stated && (is_full || !method.automatic.is_set());
        (&mut method.queue, if is_stated { Limit::Stated } else { Limit::Automatic })
    }

    /// Admits a job, or queues it.
    pub(super) fn request(&mut self, now: Instant, id: MethodId, place: Place, waiter: Waiter) {
        let has_room = self.has_room() || id.stage.is_nested();
        let method = self.methods.entry(id).or_default();
        if has_room && method.queue.is_empty() && method.automatic.admits(now) {
            let was_queued = false;
            self.begin(now, id, place, was_queued);
        } else {
            method.queue.push(place, waiter);
        }
    }

    /// Adds a job whatever the limits.
    pub(super) fn begin(&mut self, now: Instant, id: MethodId, place: Place, was_queued: bool) {
        let is_extra = !self.has_room();
        let method = self.methods.entry(id).or_default();
        self.begun += 1;
        method.last_turn = self.begun;
        let concurrency = method.automatic.begin(now, place.id);
        let job =
            Job { began: now, waited: now.since(place.since), was_queued, concurrency, is_extra };
        method.jobs.insert(place.id, job);

        // Nested jobs are counted apart, and take no capacity from the others.
        if !id.stage.is_nested() {
            self.changed_at = if is_extra { self.changed_at } else { now };
            self.in_flight += 1;
            return;
        }
        self.nested += 1;
        if let Some(limit) = self.max_jobs.filter(|limit| self.nested > *limit) {
            self.advisor.advise(now, Advice::LimitCallers { limit });
        }
    }

    /// Records whether a handler has awaited something, or has ended in its first step.
    pub(super) fn on_first_step(&mut self, id: MethodId, awaits: bool) {
        let method = self.methods.entry(id).or_default();
        method.awaits = method.awaits.max(Some(awaits));
    }

    /// Admits the waiting jobs for which there is room. Among methods of one priority, that with the
    /// fewest jobs goes first, and then that whose last turn is longest ago.
    ///
    /// A call that a handler makes through a task is not known to be nested, so the jobs in flight may
    /// all wait for jobs in the queue. In a stall, a method without a job therefore gets one.
    pub(super) fn admit(&mut self, now: Instant, admitted: &mut Vec<(Place, Waiter)>) {
        loop {
            let has_room = self.has_room();
            let is_stalled = now.since(self.changed_at) >= STALL_TIMEOUT;
            let ready = self.methods.iter_mut().filter(|(id, method)| {
                !method.queue.is_empty()
                    && method.automatic.admits(now)
                    && (has_room || id.stage.is_nested() || (is_stalled && method.jobs.is_empty()))
            });
            let next = ready.min_by_key(|(_, method)| {
                (method.queue.priority(), method.jobs.len(), method.last_turn)
            });
            let Some((&id, method)) = next else { return };
            let Some((place, waiter)) = method.queue.pop_under_load(method.automatic.is_set())
            else {
                return;
            };
            let was_queued = true;
            self.begin(now, id, place, was_queued);
            admitted.push((place, waiter));
        }
    }

    /// Removes a job, whether it waits or is in flight. `end` is `None` if it is only dropped.
    pub(super) fn end(&mut self, id: MethodId, place: Place, end: Option<(Instant, Outcome)>) {
        let Some(method) = self.methods.get_mut(&id) else { return };
        let Some(job) = method.jobs.remove(&place.id) else {
            method.queue.remove(place);
            return;
        };

        let (now, outcome) = end.unwrap_or((self.changed_at, Outcome::Unknown));
        if id.stage.is_nested() {
            self.nested -= 1;
        } else {
            self.in_flight -= 1;
            if !job.is_extra {
                self.changed_at = now;
            }
        }

        let is_automatic = self.kinds.get(id.kind).is_some_and(|kind| kind.has_automatic_limits);
        let evidence = if is_automatic { outcome } else { Outcome::Unknown };
        method.automatic.end(now, place.id, &job, evidence);

        let elapsed = now.since(place.since);
        match outcome {
            Outcome::InTime => method.queue.on_success(self.max_jobs.unwrap_or(0)),
            // A job that takes the whole timeout by itself would have been late without any queue.
            Outcome::Late { timeout } if job.was_queued && now.since(job.began) < timeout => {
                method.queue.on_miss(elapsed);
            }
            Outcome::Late { .. } | Outcome::Unknown => {}
        }

        let has_timed_out = matches!(outcome, Outcome::Late { timeout } if elapsed >= timeout);
        if has_timed_out && self.max_jobs.is_none() && !method.automatic.is_set() {
            self.advisor.on_timeout(now);
        }
    }

    pub(super) fn poll(&mut self, now: Instant) {
        self.methods.values_mut().for_each(|method| method.automatic.poll(now));
    }

    fn update_limit(&mut self) {
        self.max_jobs = self.kinds.iter().filter_map(|member| member.max_jobs).min();
    }

    /// Whether a stated limit applies to a method.
    const fn is_stated(&self, id: MethodId) -> bool {
        self.max_jobs.is_some() && !id.stage.is_nested()
    }

    fn has_room(&self) -> bool {
        self.max_jobs.is_none_or(|max| self.in_flight < max)
    }
}
