//! Admission control: how many servers of one kind start, work and stop at once on a node.
//!
//! Each key has a queue of its own, so no server can see that thousands of them share one database
//! and a few threads. This module is where they meet. A *job* is a start, a handler that awaits
//! something, or a stop, and holds a [`Ticket`].
//!
//! - Starts and handlers share a [`Pool`], which applies the limit that the user has stated, and
//!   on request an [automatic] one for each method.
//! - [`Stops`] are always paced.
//! - Handlers that block their thread share a [`TimeSlice`]. When it is used up, they wait for the
//!   router's next timer, so the runtime gets to its sockets, heartbeats and lease renewals.
//!
//! A process whose turn has come gets the message [`ADMITTED`]. The router polls while anything waits,
//! which also hands on the tickets of processes that were killed.
//!
//! A nested call runs in the place of its caller, which may hold the last one. So the stated limit does
//! not apply to it, and a start that it causes takes no ticket.

mod advice;
mod automatic;
mod pool;
mod queue;
mod stops;
#[cfg(test)]
mod tests;
mod time_slice;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;
use core::sync::atomic::Ordering::Relaxed;

use self::advice::Advice;
pub use self::pool::SharedLimits;
use self::pool::{MethodId, Pool};
pub(super) use self::queue::{Place, Priority};
use self::queue::{Queue, Waiter};
use self::stops::Stops;
pub(super) use self::time_slice::MIN_CHARGE;
use self::time_slice::TimeSlice;
use super::local::ADMITTED;
use super::{KEYED_PREFIX, KeyedOptions};
use crate::processes::behaviour::Report;
use crate::processes::call::CallClass;
use crate::processes::{ActorContext, Offer};
use crate::types::sync::{AtomicBool, Mutex};
use crate::types::{ChannelId, Duration, Instant, ProcessId, ProcessName, Target};

/// How often the router polls while jobs wait.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The shortest gap between two time slices. A runtime that fires a timer also polls its sockets.
const SLICE_GAP: Duration = Duration::from_millis(1);

/// The admission state that the router, the shards and the servers of one kind share.
#[derive(Debug)]
pub(super) struct Admission {
    router: ProcessName,
    throttles_threads: bool,
    state: Mutex<State>,
    /// Locked after `state`. Other kinds may share it.
    pool: Arc<Mutex<Pool>>,
    /// This kind's number in the pool.
    kind: usize,
    // Copies of the state, so that a handler that neither awaits nor blocks takes no lock.
    is_limited: AtomicBool,
    is_slice_in_use: AtomicBool,
    is_polled: AtomicBool,
}

#[derive(Debug)]
struct State {
    stops: Stops,
    slice: TimeSlice,
    last_ticket: u64,
    /// When the next poll is due. `None` while nothing needs polling.
    poll_at: Option<Instant>,
    /// The waiters that are admitted and have not been notified yet.
    admitted: Vec<(Place, Waiter)>,
}

/// The part of a server's life that a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Start,
    Handler { class: CallClass, is_nested: bool },
    Stop,
}

/// What a start or a handler waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Stated,
    Automatic,
    Threads,
}

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    InTime,
    /// Its caller had gone, at the latest after this timeout, or it was killed.
    Late {
        timeout: Duration,
    },
    /// It says nothing about the load.
    Unknown,
}

/// A job's place in a queue, and then among the jobs in flight. Dropping it frees the place.
#[derive(Debug)]
pub(super) struct Ticket {
    /// `None` once the place is free.
    admission: Option<Arc<Admission>>,
    pub(super) stage: Stage,
    place: Place,
}

impl Admission {
    pub(super) fn new(options: &KeyedOptions, limits: &SharedLimits) -> Arc<Self> {
        let pool = options.pool.as_ref().map_or_else(Arc::default, |name| limits.pool(name));
        let kind =
            pool.lock().join(options.max_concurrency, options.automatic_limits == Some(true));
        Arc::new(Self {
            router: options.router.clone(),
            throttles_threads: options.automatic_limits != Some(false),
            state: Mutex::new(State {
                stops: Stops::new(options.grace, Arc::clone(&limits.writes)),
                slice: TimeSlice::default(),
                last_ticket: 0,
                poll_at: None,
                admitted: Vec::new(),
            }),
            pool,
            kind,
            is_limited: AtomicBool::new(options.max_concurrency.is_some()),
            is_slice_in_use: AtomicBool::new(false),
            is_polled: AtomicBool::new(false),
        })
    }

    /// Requests admission for a job. `since` is when it began to wait, which orders the queue. The
    /// process gets [`ADMITTED`] later, unless the job is admitted at once.
    pub(super) fn request(
        self: &Arc<Self>,
        cx: &mut ActorContext<'_>,
        stage: Stage,
        priority: Priority,
        since: Instant,
    ) -> Ticket {
        let waiter = Waiter { process: cx.me().serial, reservation: None };
        self.issue(cx, stage, (priority, since), |now, stops, pool, place| match stage {
            Stage::Stop => stops.request(now, place, waiter),
            _ => pool.request(now, self.method(stage), place, waiter),
        })
    }

    /// Requests the turn of a shard that is about to stop this many servers. The ticket keeps other
    /// shards out meanwhile, so that few of them are unavailable at a time.
    pub(super) fn request_turn(
        self: &Arc<Self>,
        cx: &mut ActorContext<'_>,
        servers: usize,
        since: Instant,
    ) -> Ticket {
        let waiter = Waiter { process: cx.me().serial, reservation: Some(servers) };
        let order = (Priority::Normal, since);
        self.issue(cx, Stage::Stop, order, |now, stops, _, place| stops.request(now, place, waiter))
    }

    /// Registers a handler that has begun without asking, and now awaits something.
    pub(super) fn register_handler(
        self: &Arc<Self>,
        cx: &mut ActorContext<'_>,
        stage: Stage,
        since: Instant,
    ) -> Ticket {
        let method = self.method(stage);
        self.issue(cx, stage, (Priority::Normal, since), |now, _, pool, place| {
            let awaits = true;
            let was_queued = false;
            pool.on_first_step(method, awaits);
            pool.begin(now, method, place, was_queued);
        })
    }

    /// Whether a server must ask before it runs a handler.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_limited() || self.is_slice_in_use()
    }

    /// Whether any concurrency limit is at work.
    #[inline]
    pub(super) fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    #[inline]
    pub(super) fn is_slice_in_use(&self) -> bool {
        self.is_slice_in_use.load(Relaxed)
    }

    /// Whether a handler needs a ticket before it begins.
    pub(super) fn limits(&self, stage: Stage) -> bool {
        self.pool.lock().limits(self.method(stage))
    }

    /// Records that a call timed out while its job waited, which proves an overload. `stage` is
    /// `None` if the job waited for a thread. Returns the limit that held it back.
    pub(super) fn on_expired(&self, stage: Option<Stage>, waited: Duration) -> Limit {
        self.with_queue(stage, |queue, limit| {
            queue.on_expired(waited);
            limit
        })
    }

    /// Returns the limit that holds back the jobs of a stage, if their queue is overloaded.
    pub(super) fn limit_in_overload(&self, stage: Option<Stage>) -> Option<Limit> {
        self.with_queue(stage, |queue, limit| queue.is_overloaded().then_some(limit))
    }

    /// Records that the callers of a queued start have gone. In an overload, returns the limit that held it back.
    pub(super) fn on_start_abandoned(&self, waited: Duration) -> Option<Limit> {
        self.with_queue(Some(Stage::Start), |queue, limit| {
            queue.on_miss(waited);
            queue.is_overloaded().then_some(limit)
        })
    }

    /// Returns for how long a request with this timeout may wait, and the limit that then sheds it.
    /// That is `None` while the request is likely to get its turn.
    pub(super) fn max_wait(
        &self,
        stage: Option<Stage>,
        timeout: Duration,
    ) -> (Duration, Option<Limit>) {
        let is_confirmed = stage.and_then(|it| self.pool.lock().is_confirmed(self.method(it)));
        // Under a limit that may be a mistake, requests wait for the probe that would lift it.
        let max_wait = if is_confirmed == Some(false) { timeout / 2 } else { timeout / 32 };
        let sheds = |queue: &mut Queue, limit| {
            (is_confirmed == Some(true) || queue.is_hopeless(timeout)).then_some(limit)
        };
        (max_wait, self.with_queue(stage, sheds))
    }

    /// Begins the shutdown of this many servers, which share one deadline. `None` ends it.
    pub(super) fn set_shutdown(&self, now: Instant, servers: Option<usize>) {
        self.state.lock().stops.set_shutdown(now, servers);
    }

    /// Sets the time within which those servers should have stopped. By default it is their grace period.
    pub(super) fn set_shutdown_time(&self, time: Duration) {
        self.state.lock().stops.shutdown_time = time;
    }

    /// Charges the time slice for a step that has held its thread between two readings of the steady clock.
    pub(super) fn charge(&self, cx: &mut ActorContext<'_>, step: Range<Duration>) {
        if self.throttles_threads {
            self.update(cx, |_, state, _| state.slice.charge(step));
        }
    }

    /// Whether a server may use its thread now. If not, `place` becomes its place in the queue, and
    /// it asks again when it gets [`ADMITTED`].
    pub(super) fn try_run(
        &self,
        cx: &mut ActorContext<'_>,
        priority: Priority,
        place: &mut Option<Place>,
    ) -> bool {
        let server = cx.me().serial;
        let fresh = Place { priority, since: cx.now(), id: server.0 };
        self.update(cx, |_, state, _| state.slice.try_run(server, fresh, place))
    }

    /// Releases a place that [`Admission::try_run`] has assigned.
    pub(super) fn cancel_run(&self, place: Place) {
        self.state.lock().slice.queue.remove(place);
    }

    /// Admits the jobs for which dropped tickets have made room.
    pub(super) fn dispatch(&self, cx: &mut ActorContext<'_>) {
        self.update(cx, |_, _, _| {});
    }

    /// Renews the time slice and adjusts the limits, if a poll is due. Returns when the router must
    /// poll again.
    pub(super) fn poll(&self, cx: &mut ActorContext<'_>) -> Option<Instant> {
        if !self.is_polled.load(Relaxed) {
            return None;
        }
        self.update(cx, |now, state, pool| {
            if let Some(due) = state.poll_at.filter(|at| *at <= now) {
                state.slice.poll(now, due, &mut state.admitted);
                state.stops.poll(now);
                pool.poll(now);
                state.poll_at = state.poll_interval(pool).map(|interval| now + interval);
            }
            state.poll_at
        })
    }

    /// Returns how many starts and handlers wait, and the stated limit of the pool.
    pub(super) fn backlog(&self) -> (usize, Option<usize>) {
        let threads = self.state.lock().slice.queue.len();
        let pool = self.pool.lock();
        (threads + pool.backlog(), pool.max_jobs)
    }

    const fn method(&self, stage: Stage) -> MethodId {
        MethodId { kind: self.kind, stage }
    }

    /// Visits the queue of a stage, or with `None` that of the time slice.
    fn with_queue<R>(&self, stage: Option<Stage>, visit: impl FnOnce(&mut Queue, Limit) -> R) -> R {
        match stage {
            None => visit(&mut self.state.lock().slice.queue, Limit::Threads),
            Some(Stage::Stop) => visit(&mut self.state.lock().stops.queue, Limit::Automatic),
            Some(stage) => {
                let mut pool = self.pool.lock();
                let (queue, limit) = pool.queue(self.method(stage));
                visit(queue, limit)
            }
        }
    }

    /// Creates a ticket. `enter` adds its job, as waiting or as in flight.
    fn issue(
        self: &Arc<Self>,
        cx: &mut ActorContext<'_>,
        stage: Stage,
        (priority, since): (Priority, Instant),
        enter: impl FnOnce(Instant, &mut Stops, &mut Pool, Place),
    ) -> Ticket {
        let place = self.update(cx, |now, state, pool| {
            state.last_ticket += 1;
            let place = Place { priority, since, id: state.last_ticket };
            enter(now, &mut state.stops, pool, place);
            place
        });
        Ticket { admission: Some(Arc::clone(self)), stage, place }
    }

    /// Changes the state, and wakes the processes that can go on.
    fn update<R>(
        &self,
        cx: &mut ActorContext<'_>,
        change: impl FnOnce(Instant, &mut State, &mut Pool) -> R,
    ) -> R {
        let now = cx.now();
        let mut state = self.state.lock();
        let mut pool = self.pool.lock();
        let result = change(now, &mut state, &mut pool);

        let mut admitted = mem::take(&mut state.admitted);
        pool.admit(now, &mut admitted);
        state.stops.stated = pool.share_with_stops(self.kind, state.stops.in_flight());
        state.stops.admit(now, &mut admitted);
        state.stops.stated = pool.share_with_stops(self.kind, state.stops.in_flight());

        let wanted = state.poll_interval(&pool).map(|interval| now + interval);
        let earlier_poll = wanted.filter(|wanted| state.poll_at.is_none_or(|at| *wanted < at));
        state.poll_at = earlier_poll.or(state.poll_at);

        // These flags are read without the locks.
        self.is_limited.store(pool.max_jobs.is_some() || pool.has_automatic_limit(), Relaxed);
        self.is_slice_in_use.store(state.slice.is_in_use(), Relaxed);
        self.is_polled.store(state.poll_at.is_some(), Relaxed);
        let advice = pool.advisor.pending.take();
        drop((pool, state));

        if let Some(advice) = advice {
            let kind = self.router.as_str()[KEYED_PREFIX.len()..].into();
            cx.report(match advice {
                Advice::StateLimit => Report::KeysNeedLimit { kind },
                Advice::LimitCallers { limit } => Report::LimitBypassed { kind, limit },
            });
        }

        let me = cx.me();
        if earlier_poll.is_some() {
            // Any message makes the router poll, and set its timer.
            cx.send(&Target::Name(me.node, self.router.clone()), ADMITTED.write(&0_u64));
        }
        for (place, Waiter { process: serial, .. }) in admitted {
            // An offer arrives even if this process is killed before its effects are performed.
            let payload = ADMITTED.write(&place.id);
            if !cx.offer(Offer::new(serial, me.node, ChannelId::DEFAULT, payload.clone())) {
                cx.send(&ProcessId { serial, ..me }.into(), payload);
            }
        }
        result
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.pool.lock().leave(self.kind);
    }
}

impl Stage {
    pub(super) const fn is_nested(self) -> bool {
        matches!(self, Self::Handler { is_nested: true, .. })
    }
}

impl State {
    /// The delay until the router's next poll. `None` if nothing depends on the passing of time.
    fn poll_interval(&self, pool: &Pool) -> Option<Duration> {
        if self.slice.needs_renewal() {
            return Some(SLICE_GAP);
        }
        let has_waiters = !self.stops.queue.is_empty() || pool.backlog() > 0;
        // An automatic limit must lift even if no further job comes.
        (has_waiters || pool.has_automatic_limit() || self.slice.is_in_use())
            .then_some(POLL_INTERVAL)
    }
}

impl Ticket {
    /// The number that its [`ADMITTED`] carries.
    pub(super) const fn id(&self) -> u64 {
        self.place.id
    }

    /// When its job began to wait.
    pub(super) const fn since(&self) -> Instant {
        self.place.since
    }

    pub(super) fn is_admitted(&self) -> bool {
        let is_queued =
            |it: &Arc<Admission>| it.with_queue(Some(self.stage), |queue, _| queue.has(self.place));
        !self.admission.as_ref().is_some_and(is_queued)
    }

    /// Records whether its handler awaits something, or has ended in its first step.
    pub(super) fn on_first_step(&self, awaits: bool) {
        if let Some(admission) = &self.admission {
            admission.pool.lock().on_first_step(admission.method(self.stage), awaits);
        }
    }

    /// Returns when the extended grace period of a stop ends.
    pub(super) fn grace_end(&self) -> Option<Instant> {
        self.admission.as_ref()?.state.lock().stops.grace_end(self.place)
    }

    /// Ends the job, whose latency and outcome adjust the limits.
    pub(super) fn finish(mut self, cx: &mut ActorContext<'_>, outcome: Outcome) {
        let Some(admission) = self.admission.take() else { return };
        admission.update(cx, |now, state, pool| match self.stage {
            Stage::Stop => state.stops.end(self.place, Some((now, outcome))),
            stage => pool.end(admission.method(stage), self.place, Some((now, outcome))),
        });
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let Some(admission) = &self.admission else { return };
        match self.stage {
            Stage::Stop => {
                let stops = &mut admission.state.lock().stops;
                stops.end(self.place, None);
                // If its shard was killed, no later update may tell the other kinds.
                admission.pool.lock().share_with_stops(admission.kind, stops.in_flight());
            }
            stage => admission.pool.lock().end(admission.method(stage), self.place, None),
        }
    }
}
