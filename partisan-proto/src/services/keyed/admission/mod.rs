//! Admission control: how many servers of one kind start, work and stop at once on a node.
//!
//! Each key has a queue of its own, so no server can see that thousands of them share one database
//! and a few threads. This module is where they meet.
//!
//! - A *job* is a start, a handler that awaits something, or a stop. Each of the three [`Stage`]s
//!   has a [`Window`]: the jobs in flight, a queue of those that wait, and a concurrency
//!   [limit](limit) that follows their latency. A job holds a [`Ticket`].
//! - Handlers that block their thread share a [`TimeSlice`]. When it is used up, they wait for the
//!   router's next timer, so the runtime gets to its sockets, heartbeats and lease renewals.
//!
//! A process whose turn has come gets the message [`ADMITTED`]. The router polls the windows while
//! anything waits, which also hands on the tickets of processes that were killed.
//!
//! Nested calls take no ticket, because their caller may hold the last one. Kinds have separate
//! windows, so a slow database of one kind does not throttle another. Kinds and nodes that share a
//! database see the same latency, and back off together as TCP connections do.

mod limit;
mod queue;
mod saturation;
#[cfg(test)]
mod tests;
mod time_slice;
mod window;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::Relaxed;

use self::limit::Limit;
use self::queue::Waiter;
pub(super) use self::queue::{Place, Priority};
pub(super) use self::time_slice::MIN_CHARGE;
use self::time_slice::TimeSlice;
pub(super) use self::window::Outcome;
use self::window::Window;
use super::KeyedOptions;
use super::local::ADMITTED;
use crate::processes::call::CallClass;
use crate::processes::{ActorContext, Offer};
use crate::types::mutex::Mutex;
use crate::types::{ChannelId, Duration, Instant, ProcessId, ProcessName, Target};

/// How often the router polls windows in which jobs wait.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The shortest gap between two time slices. A runtime that fires a timer also polls its sockets.
const SLICE_GAP: Duration = Duration::from_millis(1);

/// The admission state that the router, the shards and the servers of one kind share.
#[derive(Debug)]
pub(super) struct Admission {
    router: ProcessName,
    state: Mutex<State>,
    // Copies of the state, so that a handler that neither awaits nor blocks takes no lock.
    limits_handlers: AtomicBool,
    is_slice_in_use: AtomicBool,
    is_polled: AtomicBool,
}

#[derive(Debug)]
struct State {
    /// Indexed by [`Stage`].
    windows: [Window; 3],
    slice: TimeSlice,
    last_ticket: u64,
    /// When the next poll is due. `None` while nothing needs polling.
    poll_at: Option<Instant>,
    /// The waiters that are admitted and have not been told yet.
    admitted: Vec<(Place, Waiter)>,
}

/// A part of a server's life that has its own window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Start,
    Handler,
    Stop,
}

/// A place in the queue of a window, and then in the window itself. Dropping it frees the place.
#[derive(Debug)]
pub(super) struct Ticket {
    /// `None` once the place is free.
    admission: Option<Arc<Admission>>,
    stage: Stage,
    place: Place,
}

impl Admission {
    pub(super) fn new(options: &KeyedOptions) -> Arc<Self> {
        let limits = [Limit::of_starts(), Limit::of_handlers(), Limit::of_stops(options.grace)];
        Arc::new(Self {
            router: options.router.clone(),
            state: Mutex::new(State {
                windows: limits.map(Window::new),
                slice: TimeSlice::default(),
                last_ticket: 0,
                poll_at: None,
                admitted: Vec::new(),
            }),
            limits_handlers: AtomicBool::new(false),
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
        self.issue(cx, stage, (priority, since), |it, now, place| it.request(now, place, waiter))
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
        self.issue(cx, Stage::Stop, order, |it, now, place| it.request(now, place, waiter))
    }

    /// Registers a handler that has begun without asking, and now awaits something.
    pub(super) fn register_handler(self: &Arc<Self>, cx: &mut ActorContext<'_>) -> Ticket {
        self.issue(cx, Stage::Handler, (Priority::Normal, cx.now()), Window::register)
    }

    /// Whether a server must ask before it runs a handler.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.limits_handlers() || self.is_slice_in_use()
    }

    #[inline]
    pub(super) fn limits_handlers(&self) -> bool {
        self.limits_handlers.load(Relaxed)
    }

    #[inline]
    pub(super) fn is_slice_in_use(&self) -> bool {
        self.is_slice_in_use.load(Relaxed)
    }

    /// Whether handlers of this class have been slow of late. Others need no ticket.
    pub(super) fn is_slow(&self, class: CallClass) -> bool {
        self.state.lock().window(Stage::Handler).is_slow(class)
    }

    /// Records that a caller gave up while its job waited, which proves an overload.
    pub(super) fn on_expired(&self, stage: Stage, waited: Duration) {
        let mut state = self.state.lock();
        state.window(stage).queue.on_expired(waited);
        if stage == Stage::Handler {
            state.slice.queue.on_expired(waited);
        }
    }

    /// Whether a request with this timeout is unlikely to get its turn.
    pub(super) fn is_hopeless(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        state.window(Stage::Handler).queue.is_hopeless(timeout)
            || state.slice.queue.is_hopeless(timeout)
    }

    /// Tells the window of stops whether all of them share the deadline of a shutdown.
    pub(super) fn set_shutdown(&self, is_shutdown: bool) {
        self.state.lock().window(Stage::Stop).limit.set_deadline(is_shutdown);
    }

    /// Charges the time slice for a step that has held its thread between two readings of the steady clock.
    pub(super) fn charge(&self, cx: &mut ActorContext<'_>, step: Range<Duration>) {
        self.update(cx, |state| state.slice.charge(step));
    }

    /// Whether a server may use its thread now. If not, `place` becomes its place in the queue, and
    /// it asks again when it gets [`ADMITTED`].
    pub(super) fn can_run(
        &self,
        cx: &mut ActorContext<'_>,
        priority: Priority,
        place: &mut Option<Place>,
    ) -> bool {
        let server = cx.me().serial;
        let fresh = Place { priority, since: cx.now(), id: server.0 };
        self.update(cx, |state| state.slice.can_run(server, fresh, place))
    }

    /// Gives up a place that [`Admission::can_run`] has assigned.
    pub(super) fn cancel_run(&self, place: Place) {
        self.state.lock().slice.queue.remove(place);
    }

    /// Admits the jobs for which dropped tickets have made room.
    pub(super) fn dispatch(&self, cx: &mut ActorContext<'_>) {
        self.update(cx, |_| {});
    }

    /// Renews the time slice and adjusts the limits, if a poll is due. Returns when the router must
    /// poll again.
    pub(super) fn poll(&self, cx: &mut ActorContext<'_>) -> Option<Instant> {
        if !self.is_polled.load(Relaxed) {
            return None;
        }
        let now = cx.now();
        self.update(cx, |state| {
            if let Some(due) = state.poll_at.filter(|at| *at <= now) {
                state.slice.poll(now, due, &mut state.admitted);
                state.windows.iter_mut().for_each(|window| window.poll(now));
                state.poll_at = state.poll_interval().map(|interval| now + interval);
            }
            state.poll_at
        })
    }

    /// Returns how many jobs wait, and whether handlers wait for a thread.
    pub(super) fn backlog(&self) -> (usize, bool) {
        let mut state = self.state.lock();
        let threads = state.slice.queue.len();
        let others = [Stage::Start, Stage::Handler].map(|stage| state.window(stage).queue.len());
        (threads + others.iter().sum::<usize>(), threads > 0)
    }

    /// Creates a ticket. `enter` adds its job to the stage's window, as waiting or as in flight.
    fn issue(
        self: &Arc<Self>,
        cx: &mut ActorContext<'_>,
        stage: Stage,
        (priority, since): (Priority, Instant),
        enter: impl FnOnce(&mut Window, Instant, Place),
    ) -> Ticket {
        let now = cx.now();
        let place = self.update(cx, |state| {
            state.last_ticket += 1;
            let place = Place { priority, since, id: state.last_ticket };
            enter(state.window(stage), now, place);
            place
        });
        Ticket { admission: Some(Arc::clone(self)), stage, place }
    }

    /// Changes the state, and wakes the processes that can go on.
    fn update<R>(&self, cx: &mut ActorContext<'_>, change: impl FnOnce(&mut State) -> R) -> R {
        let now = cx.now();
        let mut state = self.state.lock();
        let result = change(&mut state);
        let mut admitted = mem::take(&mut state.admitted);
        state.windows.iter_mut().for_each(|window| window.admit(now, &mut admitted));
        let wanted = state.poll_interval().map(|interval| now + interval);
        let earlier = wanted.filter(|wanted| state.poll_at.is_none_or(|at| *wanted < at));
        state.poll_at = earlier.or(state.poll_at);
        self.limits_handlers.store(state.window(Stage::Handler).limit.is_set(), Relaxed);
        self.is_slice_in_use.store(state.slice.is_in_use(), Relaxed);
        self.is_polled.store(state.poll_at.is_some(), Relaxed);
        drop(state);

        let me = cx.me();
        if earlier.is_some() {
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

impl State {
    const fn window(&mut self, stage: Stage) -> &mut Window {
        &mut self.windows[stage as usize]
    }

    /// The delay until the router's next poll. `None` if nothing depends on the passing of time.
    fn poll_interval(&self) -> Option<Duration> {
        if self.slice.needs_renewal() {
            return Some(SLICE_GAP);
        }
        let has_waiters = self.windows.iter().any(|window| !window.queue.is_empty());
        // The limit on handlers must lift even if no further handler comes.
        let limits_handlers = self.windows[Stage::Handler as usize].limit.is_set();
        (has_waiters || limits_handlers || self.slice.is_in_use()).then_some(POLL_INTERVAL)
    }
}

impl Ticket {
    /// The number that its [`ADMITTED`] carries.
    pub(super) const fn id(&self) -> u64 {
        self.place.id
    }

    pub(super) fn is_admitted(&self) -> bool {
        let is_queued =
            |it: &Arc<Admission>| it.state.lock().window(self.stage).queue.has(self.place);
        !self.admission.as_ref().is_some_and(is_queued)
    }

    /// Ends the job, whose latency adjusts the limit.
    pub(super) fn finish(mut self, cx: &mut ActorContext<'_>, outcome: Outcome) {
        let Some(admission) = self.admission.take() else { return };
        let now = cx.now();
        admission.update(cx, |state| state.window(self.stage).finish(now, self.place, outcome));
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(admission) = &self.admission {
            admission.state.lock().window(self.stage).remove(self.place);
        }
    }
}
