//! The context through which an async handler reaches its process.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::task::Wake;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, AtomicU8, fence};
use core::task::{Poll, Waker};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;

use super::super::{AnswerError, Pending, Protocol, ServerRef, TimeOfDay};
use super::timers::{Due, Timers};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::processes::behaviour::Info;
use crate::types::ordered::OrderedMap;
use crate::types::{CallError, Duration, ExitReason, Failure, Instant, ProcessId, Target};

/// The context of an [`AsyncServer`](super::AsyncServer)'s handlers: the time, timers, the process
/// ID, and everything that an [`ActorContext`] offers. On tokio, a clone also works in other tasks
/// for as long as the server runs.
#[derive(Clone)]
pub struct AsyncContext {
    me: ProcessId,
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<SharedState>,
    /// Whether `state` may hold queued actions, an exit request or changed timers. Most handlers
    /// leave none, so the engine can skip the lock. Written only while `state` is locked.
    is_dirty: AtomicBool,
    wake_flag: Arc<WakeFlag>,
    /// Wakes `wake_flag`.
    waker: Waker,
}

/// The state that a handler shares with the engine that runs it.
#[derive(Default)]
pub(super) struct SharedState {
    now: Instant,
    time_of_day: TimeOfDay,
    /// Boxed, because most servers have no timers.
    timers: Option<Box<Timers>>,
    /// The deadline of the call that is being handled.
    deadline: Option<Instant>,
    /// Actions that the engine performs as soon as the handler yields or returns.
    acts: Acts,
    /// The signals that the handler waits for, by number.
    awaited: OrderedMap<u64, Arc<Operation>>,
    end: Option<ExitReason>,
}

type Act = Box<dyn FnOnce(&mut ActorContext<'_>, &AsyncContext) + Send>;

/// A queue of actions. The first is stored inline, because most polls of a handler queue only one.
#[derive(Default)]
struct Acts {
    first: Option<Act>,
    later: Vec<Act>,
}

/// The waker that handlers are polled with. It forwards wakes to the driver, and stays valid across
/// steps of the server, as the contract of `Future` requires.
#[derive(Default)]
pub(super) struct WakeFlag {
    /// The bits of a [`Wakes`].
    wakes: AtomicU8,
    driver: Mutex<Option<Waker>>,
}

/// Why the engine was woken.
#[derive(Clone, Copy)]
pub(super) struct Wakes(u8);

/// A one-shot value, and the waker of the future that awaits it.
struct Slot<T>(Mutex<(Option<T>, Option<Waker>)>);

/// A call, timer or monitor that a handler awaits.
struct Operation {
    /// Set once the operation has started.
    number: OnceLock<u64>,
    signal: Slot<Signal>,
}

/// A drop guard that cancels an operation if its future is dropped early.
struct CancelGuard<'a> {
    cx: &'a AsyncContext,
    operation: Arc<Operation>,
    /// `None` once the signal has arrived.
    cancel: Option<fn(&mut ActorContext<'_>, u64)>,
}

impl Drop for CancelGuard<'_> {
    fn drop(&mut self) {
        let Some((cancel, &number)) = self.cancel.zip(self.operation.number.get()) else { return };
        if self.cx.state().awaited.remove(&number).is_some() {
            self.cx.act(move |cx| cancel(cx, number));
        }
    }
}

impl Acts {
    const fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    fn push(&mut self, act: Act) {
        match self.first {
            None => self.first = Some(act),
            Some(_) => self.later.push(act),
        }
    }
}

impl Wakes {
    /// The handler's waker was woken.
    const HANDLER: Self = Self(1);
    /// The context has an action or an exit request for the engine.
    const WORK: Self = Self(2);

    pub(super) const fn is_any(self) -> bool {
        self.0 != 0
    }

    pub(super) const fn is_for_handler(self) -> bool {
        self.0 & Self::HANDLER.0 != 0
    }
}

impl WakeFlag {
    #[inline]
    pub(super) fn is_woken(&self) -> bool {
        self.wakes.load(Relaxed) != 0
    }

    /// Clears the wake flag, and returns why it was set.
    #[inline]
    pub(super) fn take(&self) -> Wakes {
        Wakes(if self.is_woken() { self.wakes.swap(0, Acquire) } else { 0 })
    }

    fn raise(&self, wakes: Wakes) {
        // A read-modify-write, so that `take` also synchronizes with earlier wakes of other threads.
        self.wakes.fetch_or(wakes.0, Release);
        let driver = lock(&self.driver).take();
        if let Some(driver) = driver {
            driver.wake();
        }
    }

    /// Forwards the next wake to `driver`.
    pub(super) fn forward_to(&self, driver: &Waker) {
        lock(&self.driver).get_or_insert_with(|| driver.clone()).clone_from(driver);
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.raise(Wakes::HANDLER);
    }
}

impl<T> Slot<T> {
    const fn new() -> Self {
        Self(Mutex::new((None, None)))
    }

    fn fill(&self, value: T) {
        let (_, waker) = core::mem::replace(&mut *lock(&self.0), (Some(value), None));
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn value(&self) -> T {
        poll_fn(|task| {
            let mut slot = lock(&self.0);
            let (value, waker) = &mut *slot;
            if value.is_none() && !waker.as_ref().is_some_and(|it| it.will_wake(task.waker())) {
                *waker = Some(task.waker().clone());
            }
            value.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AsyncContext {
    pub(super) fn new(cx: &ActorContext<'_>) -> Self {
        let state = SharedState {
            time_of_day: cx.clock.cloned().unwrap_or_default(),
            ..SharedState::default()
        };
        let wake_flag = Arc::<WakeFlag>::default();
        let waker = Waker::from(Arc::clone(&wake_flag));
        let shared =
            Shared { state: Mutex::new(state), is_dirty: AtomicBool::new(false), wake_flag, waker };
        Self { me: cx.me(), shared: Arc::new(shared) }
    }

    #[inline]
    pub(super) fn wake_flag(&self) -> &WakeFlag {
        &self.shared.wake_flag
    }

    #[inline]
    pub(super) fn waker(&self) -> &Waker {
        &self.shared.waker
    }

    /// Whether a clone exists, or a dropped clone has left work for the engine.
    pub(super) fn is_in_use(&self) -> bool {
        if Arc::strong_count(&self.shared) > 1 {
            return true;
        }
        // Another thread may have queued an action just before it dropped the last clone.
        fence(Acquire);
        self.is_dirty() && {
            let state = self.state();
            !state.acts.is_empty() || state.end.is_some()
        }
    }

    pub(super) fn awaits(&self, number: u64) -> bool {
        self.state().awaited.contains_key(&number)
    }

    pub(super) fn next_awaited(&self, from: u64) -> Option<u64> {
        self.state().awaited.range(from..).next().map(|(number, _)| *number)
    }

    fn state(&self) -> MutexGuard<'_, SharedState> {
        lock(&self.shared.state)
    }

    /// Locks the link for a change that the engine must see.
    fn state_for_change(&self) -> MutexGuard<'_, SharedState> {
        let state = self.state();
        self.shared.is_dirty.store(true, Relaxed);
        state
    }

    #[inline]
    fn is_dirty(&self) -> bool {
        self.shared.is_dirty.load(Relaxed)
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.state().now
    }

    /// Returns this machine's wall-clock time since the Unix epoch. It is virtual in the simulators
    /// and in unit tests. It may jump and differs between machines, so measure durations with
    /// [`AsyncContext::now`].
    #[must_use]
    pub fn time_of_day(&self) -> Duration {
        let state = self.state();
        state.time_of_day.at(state.now)
    }

    /// Sets a one-shot timer that calls
    /// [`handle_named_timer`](super::AsyncServer::handle_named_timer) with `name`. It replaces any
    /// timer of the same name.
    ///
    /// A pending timer keeps a keyed server from being stopped as idle. Timers are still lost when
    /// the server moves or crashes, so set them again in
    /// [`before_start`](super::AsyncServer::before_start). Each timer counts toward
    /// `processes.max_timers`, and exceeding that limit terminates the server.
    pub fn set_timer(&self, name: &str, after: Duration) {
        self.change_timer(name, Some(Due::After(after)));
    }

    /// Like [`AsyncContext::set_timer`], but fires at a [wall-clock time](Self::time_of_day), or
    /// immediately if that is in the past. The timer never fires early if the clock is set back,
    /// but it fires late if the clock is set forward.
    pub fn set_timer_at(&self, name: &str, time_of_day: Duration) {
        self.change_timer(name, Some(Due::AtTimeOfDay(time_of_day)));
    }

    /// Like [`AsyncContext::set_timer`], but a keyed server may be stopped as idle before the timer
    /// fires. Use it for recurring work, such as a periodic save.
    /// It does not keep the server running, however slow its handler is.
    pub fn set_background_timer(&self, name: &str, after: Duration) {
        self.change_timer(name, Some(Due::InBackground(after)));
    }

    /// Cancels the timer of this name, if any. Its handler does not run, even if it is already due.
    pub fn cancel_timer(&self, name: &str) {
        self.change_timer(name, None);
    }

    /// Sets the named timer, or cancels it if `due` is `None`.
    fn change_timer(&self, name: &str, due: Option<Due>) {
        let name = String::from(name);
        self.queue(move |cx, this| {
            let mut state = this.state();
            let timers = state.timers.get_or_insert_default();
            match due {
                Some(due) => timers.set(cx, name, due),
                None => timers.cancel(cx, &name),
            }
        });
    }

    /// Returns the time until the current call's deadline, counted from
    /// [`AsyncContext::now`]. See [`ActorContext::time_left`].
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        let state = self.state();
        state.deadline.map(|deadline| deadline.since(state.now))
    }

    /// Makes the server handle requests even after their deadline, as Erlang does: see
    /// [`ActorContext::carry_out_late_requests`].
    pub fn carry_out_late_requests(&self) {
        self.act(|cx| cx.carry_out_late_requests());
    }

    /// Returns the identifier of this process.
    #[must_use]
    pub const fn me(&self) -> ProcessId {
        self.me
    }

    /// Queues an action that runs with the [`ActorContext`] as soon as the handler yields or
    /// returns. Actions run in FIFO order.
    pub fn act(&self, act: impl FnOnce(&mut ActorContext<'_>) + Send + 'static) {
        self.queue(move |cx, _| act(cx));
    }

    /// Drops an input for which the server has no code: see [`ActorContext::unexpected`].
    pub fn unexpected(&self, info: &Info) {
        let info = info.clone();
        self.act(move |cx| cx.unexpected(&info));
    }

    /// Like [`AsyncContext::act`], for an action that needs this context. A clone in the action would be a cycle.
    fn queue(&self, act: impl FnOnce(&mut ActorContext<'_>, &Self) + Send + 'static) {
        self.state_for_change().acts.push(Box::new(act));
        self.wake_flag().raise(Wakes::WORK);
    }

    /// Like [`AsyncContext::act`], but waits for the action and returns its result.
    pub async fn with<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut ActorContext<'_>) -> T + Send + 'static,
    ) -> T {
        let result = Arc::new(Slot::new());
        let slot = Arc::clone(&result);
        self.act(move |cx| slot.fill(act(cx)));
        result.value().await
    }

    /// Starts a numbered operation, such as a monitor, and waits for its signal. If this future is
    /// dropped first, `cancel` is called with the number.
    pub async fn signal(
        &self,
        begin: impl FnOnce(&mut ActorContext<'_>) -> u64 + Send + 'static,
        cancel: fn(&mut ActorContext<'_>, u64),
    ) -> Signal {
        let operation = Arc::new(Operation { number: OnceLock::new(), signal: Slot::new() });
        let started = Arc::downgrade(&operation);
        let mut guard = CancelGuard { cx: self, operation, cancel: Some(cancel) };
        self.queue(move |cx, this| {
            // Do not start the operation if its future was already dropped.
            if let Some(operation) = started.upgrade() {
                let number = begin(cx);
                let mut state = this.state();
                _ = operation.number.set(number);
                state.awaited.insert(number, operation);
            }
        });

        let signal = guard.operation.signal.value().await;
        guard.cancel = None;
        signal
    }

    /// Calls a server and waits for its reply. If this future is dropped early, the call is
    /// abandoned. A call that does not serialize fails with [`Failure::NotUnderstood`].
    ///
    /// # Errors
    /// [`AnswerError`].
    pub async fn call<P: Protocol>(
        &self,
        server: &ServerRef<P>,
        call: &P::Call,
        timeout: Option<Duration>,
    ) -> Result<P::Reply, AnswerError> {
        let not_understood = CallError::Failed(Failure::NotUnderstood);
        let payload = ServerRef::<P>::write_call(call).map_err(|_| not_understood.clone())?;
        let target = server.target().clone();
        let lane = server.routed_lane();
        let signal = self.signal(
            move |cx| cx.call_on(target.into(), payload, timeout, lane),
            |cx, number| cx.abandon(number),
        );
        let signal = signal.await;
        let pending = Pending::<P::Reply>::new(signal.number().unwrap_or_default());
        pending.answer(&signal).unwrap_or(Err(not_understood.into()))
    }

    /// Sends a cast to a server. If the server does not exist, the cast is lost.
    ///
    /// # Errors
    /// If the cast does not serialize.
    pub fn cast<P: Protocol>(
        &self,
        server: &ServerRef<P>,
        cast: &P::Cast,
    ) -> Result<(), postcard::Error> {
        let payload = ServerRef::<P>::write_cast(cast)?;
        let target = server.target().clone();
        let lane = server.routed_lane();
        self.act(move |cx| cx.send_on(&target, lane, payload));
        Ok(())
    }

    /// Sends a message, best effort.
    pub fn send(&self, target: impl Into<Target>, payload: Bytes) {
        let target = target.into();
        self.act(move |cx| cx.send(&target, payload));
    }

    /// Waits for the given duration.
    pub async fn sleep(&self, span: Duration) {
        let me = self.me;
        let begin = move |cx: &mut ActorContext<'_>| cx.send_after(span, me, Bytes::new());
        self.signal(begin, |cx, number| cx.cancel_timer(number)).await;
    }

    /// Waits until a process exits, and returns its exit reason. That is `NoConnection` if the session with its node
    /// ends first.
    pub async fn ended(&self, process: impl Into<Target>) -> ExitReason {
        let target = process.into();
        match self
            .signal(move |cx| cx.monitor_in_session(target), |cx, number| cx.demonitor(number))
            .await
        {
            Signal::Down { reason, .. } => reason,
            _ => ExitReason::NoProcess,
        }
    }

    /// Stops the server after the current handler returns.
    pub fn end(&self, reason: ExitReason) {
        self.state_for_change().end.get_or_insert(reason);
        self.wake_flag().raise(Wakes::WORK);
    }

    /// Sets the current time and the call deadline for a new handler.
    pub(super) fn begin(&self, now: Instant, deadline: Option<Instant>) {
        let mut state = self.state();
        state.now = now;
        state.deadline = deadline;
    }

    /// Updates the current time before a handler resumes.
    pub(super) fn set_now(&self, now: Instant) {
        self.state().now = now;
    }

    /// Runs the queued actions. Returns whether there were any.
    pub(super) fn perform(&self, cx: &mut ActorContext<'_>) -> bool {
        if !self.is_dirty() {
            return false;
        }
        let Acts { first, later } = core::mem::take(&mut self.state().acts);
        let Some(first) = first else { return false };
        first(cx, self);
        later.into_iter().for_each(|act| act(cx, self));
        true
    }

    /// Delivers a signal to the future that awaits it. Returns the signal if there is none.
    pub(super) fn deliver_signal(&self, signal: Signal) -> Option<Signal> {
        let operation = signal.number().and_then(|number| self.state().awaited.remove(&number));
        let Some(operation) = operation else { return Some(signal) };
        operation.signal.fill(signal);
        None
    }

    /// See [`Timers::on_signal`].
    pub(super) fn on_timer(&self, cx: &mut ActorContext<'_>, name: &str, number: u64) -> bool {
        // Run queued actions first, because another task may have canceled this timer.
        self.perform(cx);
        self.state_for_change()
            .timers
            .as_mut()
            .is_some_and(|timers| timers.on_signal(cx, name, number))
    }

    /// Returns the requested exit reason, if any, and whether a timer keeps the server from being
    /// idle. Returns `None` if neither has changed since the last call.
    pub(super) fn take_outcome(&self) -> Option<(Option<ExitReason>, bool)> {
        let mut state = self.is_dirty().then(|| self.state())?;
        self.shared.is_dirty.store(!state.acts.is_empty(), Relaxed);
        Some((
            state.end.take(),
            state.timers.as_ref().is_some_and(|timers| timers.has_keep_alive()),
        ))
    }
}

impl fmt::Debug for AsyncContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncContext").field("me", &self.me).finish_non_exhaustive()
    }
}
