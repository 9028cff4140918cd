//! What a handler that waits may use.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::task::Wake;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::task::{Poll, Waker};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::super::{AnswerError, Pending, Protocol, ServerRef, TimeOfDay};
use super::timers::{Due, Timers};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::types::{CallError, Duration, ExitReason, Failure, Instant, ProcessId, Target};

/// What a handler of an [`AsyncServer`](super::AsyncServer) may use: the time, timers, its identity, and
/// everything that an [`ActorContext`] offers. On tokio a clone works in other tasks, too, as long as
/// the server runs.
#[derive(Clone)]
pub struct AsyncContext {
    me: ProcessId,
    link: Arc<Mutex<Link>>,
    alarm: Arc<Alarm>,
}

/// What a handler and the engine that runs it tell each other.
#[derive(Default)]
pub(super) struct Link {
    now: Instant,
    time_of_day: TimeOfDay,
    /// On the heap, since most servers have none.
    timers: Option<Box<Timers>>,
    /// When the caller of the present handler gives up.
    deadline: Option<Instant>,
    /// What the engine does as soon as the handler waits.
    acts: Vec<Act>,
    /// The signals that the handler waits for, by number.
    awaited: BTreeMap<u64, Arc<Slot<Signal>>>,
    end: Option<ExitReason>,
}

type Act = Box<dyn FnOnce(&mut ActorContext<'_>) + Send>;

/// The waker of the handlers. It outlasts each step of the server, as the contract of `Future`
/// demands, and passes wakes on to the driver.
#[derive(Default)]
pub(super) struct Alarm(Mutex<(bool, Option<Waker>)>);

/// A value that a future waits for.
struct Slot<T>(Mutex<(Option<T>, Option<Waker>)>);

/// Ends a wait that is given up.
struct Waiting<'a> {
    cx: &'a AsyncContext,
    slot: Arc<Slot<Signal>>,
    /// The number of what was begun, once it was.
    number: Arc<Mutex<Option<u64>>>,
    give_up: fn(&mut ActorContext<'_>, u64),
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Some(number) = *lock(&self.number) else { return };
        if self.cx.link().awaited.remove(&number).is_some() {
            let give_up = self.give_up;
            self.cx.act(move |cx| give_up(cx, number));
        }
    }
}

impl Alarm {
    /// Whether a wake has come since the last call.
    pub(super) fn take(&self) -> bool {
        core::mem::take(&mut lock(&self.0).0)
    }

    /// Passes later wakes on to this waker.
    pub(super) fn forward_to(&self, driver: &Waker) {
        lock(&self.0).1 = Some(driver.clone());
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        let (_, driver) = core::mem::replace(&mut *lock(&self.0), (true, None));
        if let Some(driver) = driver {
            driver.wake();
        }
    }
}

impl<T> Slot<T> {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new((None, None))))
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
            slot.1 = Some(task.waker().clone());
            slot.0.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AsyncContext {
    pub(super) fn new(cx: &ActorContext<'_>) -> Self {
        let link = Link { time_of_day: cx.clock.cloned().unwrap_or_default(), ..Link::default() };
        Self { me: cx.me(), link: Arc::new(Mutex::new(link)), alarm: Arc::default() }
    }

    pub(super) const fn alarm(&self) -> &Arc<Alarm> {
        &self.alarm
    }

    /// Whether a clone exists, or has left something to do.
    pub(super) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.link) > 1 || {
            let link = self.link();
            !link.acts.is_empty() || link.end.is_some()
        }
    }

    pub(super) fn awaits(&self, number: u64) -> bool {
        self.link().awaited.contains_key(&number)
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        lock(&self.link)
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.link().now
    }

    /// Returns the time of day on this machine, as the time since 1970. It is virtual in the simulators and
    /// in unit tests. It may jump and differs between machines, so measure spans with [`AsyncContext::now`].
    #[must_use]
    pub fn time_of_day(&self) -> Duration {
        let link = self.link();
        link.time_of_day.at(link.now)
    }

    /// Lets [`handle_named_timer`](super::AsyncServer::handle_named_timer) run once with this name, after a while. This
    /// replaces any timer of that name.
    ///
    /// A keyed server is not idle while it has such a timer. Timers still end with their server, when it moves
    /// or crashes: set them again in [`before_start`](super::AsyncServer::before_start). Each counts toward
    /// `processes.max_timers`, and one beyond that limit ends its server.
    pub fn set_timer(&self, name: &str, after: Duration) {
        self.change_timer(name, Some(Due::After(after)));
    }

    /// As [`AsyncContext::set_timer`], at a [time of day](AsyncContext::time_of_day). A time in the past means
    /// now. The timer is never early if the clock is set back, and is late if the clock is set forward.
    pub fn set_timer_at(&self, name: &str, time_of_day: Duration) {
        self.change_timer(name, Some(Due::AtTimeOfDay(time_of_day)));
    }

    /// As [`AsyncContext::set_timer`], but a keyed server may end as idle before the timer fires. Take it for
    /// work that repeats, such as a periodic save.
    pub fn set_background_timer(&self, name: &str, after: Duration) {
        self.change_timer(name, Some(Due::InBackground(after)));
    }

    /// Cancels the timer of this name, if there is one. Its handler does not run, even if it is due already.
    pub fn cancel_timer(&self, name: &str) {
        self.change_timer(name, None);
    }

    fn change_timer(&self, name: &str, due: Option<Due>) {
        let (link, name) = (Arc::downgrade(&self.link), String::from(name));
        self.act(move |cx| {
            let Some(link) = link.upgrade() else { return };
            let mut link = lock(&link);
            let timers = link.timers.get_or_insert_default();
            match due {
                Some(due) => timers.set(cx, name, due),
                None => timers.cancel(cx, &name),
            }
        });
    }

    /// Returns how long the caller of the present handler still waits, counted from
    /// [`AsyncContext::now`]. See [`ActorContext::time_left`].
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        let link = self.link();
        link.deadline.map(|deadline| deadline.since(link.now))
    }

    /// Lets the server begin every request, as in Erlang: see
    /// [`ActorContext::carry_out_late_requests`].
    pub fn carry_out_late_requests(&self) {
        self.act(|cx| cx.carry_out_late_requests());
    }

    /// Returns the identifier of this process.
    #[must_use]
    pub const fn me(&self) -> ProcessId {
        self.me
    }

    /// Does something with an [`ActorContext`] as soon as the handler waits or returns. What a handler
    /// does takes effect in this order.
    pub fn act(&self, act: impl FnOnce(&mut ActorContext<'_>) + Send + 'static) {
        self.link().acts.push(Box::new(act));
        self.alarm.wake_by_ref();
    }

    /// As [`AsyncContext::act`], and returns the result.
    pub async fn with<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut ActorContext<'_>) -> T + Send + 'static,
    ) -> T {
        let result = Slot::new();
        let slot = Arc::clone(&result);
        self.act(move |cx| slot.fill(act(cx)));
        result.value().await
    }

    /// Begins something that has a number, such as a monitor, and waits for the signal about it.
    /// `give_up` ends it if this future is dropped before.
    pub async fn signal(
        &self,
        begin: impl FnOnce(&mut ActorContext<'_>) -> u64 + Send + 'static,
        give_up: fn(&mut ActorContext<'_>, u64),
    ) -> Signal {
        let waiting = Waiting { cx: self, slot: Slot::new(), number: Arc::default(), give_up };
        let (link, slot) = (Arc::downgrade(&self.link), Arc::clone(&waiting.slot));
        let number = Arc::downgrade(&waiting.number);
        self.act(move |cx| {
            // Nothing begins for a future that was dropped.
            if let Some((number, link)) = number.upgrade().zip(link.upgrade()) {
                let begun = begin(cx);
                lock(&link).awaited.insert(begun, slot);
                *lock(&number) = Some(begun);
            }
        });
        waiting.slot.value().await
    }

    /// Calls a server and waits for its reply. If this future is dropped before, the call is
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
        let (target, lane) = (server.target().clone(), server.lane());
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
        let (target, lane) = (server.target().clone(), server.lane());
        self.act(move |cx| cx.send_on(&target, lane, payload));
        Ok(())
    }

    /// Sends a message, best effort.
    pub fn send(&self, target: impl Into<Target>, payload: Bytes) {
        let target = target.into();
        self.act(move |cx| cx.send(&target, payload));
    }

    /// Waits for a while.
    pub async fn sleep(&self, span: Duration) {
        let me = self.me;
        let begin = move |cx: &mut ActorContext<'_>| cx.send_after(span, me, Bytes::new());
        self.signal(begin, |cx, number| cx.cancel_timer(number)).await;
    }

    /// Waits until a process ends, and returns the reason.
    pub async fn ended(&self, process: impl Into<Target>) -> ExitReason {
        let target = process.into();
        match self.signal(move |cx| cx.monitor(target), |cx, number| cx.demonitor(number)).await {
            Signal::Down { reason, .. } => reason,
            _ => ExitReason::NoProcess,
        }
    }

    /// Ends the server once the present handler has returned.
    pub fn end(&self, reason: ExitReason) {
        self.link().end.get_or_insert(reason);
        self.alarm.wake_by_ref();
    }

    /// Tells a new handler when its caller gives up.
    pub(super) fn set_deadline(&self, deadline: Option<Instant>) {
        self.link().deadline = deadline;
    }

    /// Tells the handler the time, before it runs.
    pub(super) fn set_now(&self, now: Instant) {
        self.link().now = now;
    }

    /// Does what the handler has asked for. Returns whether there was anything.
    pub(super) fn perform(&self, cx: &mut ActorContext<'_>) -> bool {
        let acts = core::mem::take(&mut self.link().acts);
        let any = !acts.is_empty();
        acts.into_iter().for_each(|act| act(cx));
        any
    }

    /// Keeps a signal if the handler waits for it. Returns it otherwise.
    pub(super) fn keep(&self, signal: Signal) -> Option<Signal> {
        let slot = signal.number().and_then(|number| self.link().awaited.remove(&number));
        let Some(slot) = slot else { return Some(signal) };
        slot.fill(signal);
        None
    }

    /// See [`Timers::on_signal`].
    pub(super) fn on_timer(&self, cx: &mut ActorContext<'_>, name: &str, number: u64) -> bool {
        // Another task may have canceled it.
        self.perform(cx);
        self.link().timers.as_mut().is_some_and(|timers| timers.on_signal(cx, name, number))
    }

    /// Returns the reason with which the handler wants the server to end, and whether a timer keeps the server.
    pub(super) fn take_outcome(&self) -> (Option<ExitReason>, bool) {
        let mut link = self.link();
        (link.end.take(), link.timers.as_ref().is_some_and(|timers| timers.keep_server()))
    }
}

impl fmt::Debug for AsyncContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncContext").field("me", &self.me).finish_non_exhaustive()
    }
}
