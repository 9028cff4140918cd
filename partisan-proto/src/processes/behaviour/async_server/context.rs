//! What a handler that waits may use.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::task::Wake;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, fence};
use core::task::{Poll, Waker};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::super::{AnswerError, Pending, Protocol, ServerRef, TimeOfDay};
use super::timers::{Due, Timers};
use crate::interface::Signal;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{CallError, Duration, ExitReason, Failure, Instant, ProcessId, Target};

/// What a handler of an [`AsyncServer`](super::AsyncServer) may use: the time, timers, its identity, and
/// everything that an [`ActorContext`] offers. On tokio a clone works in other tasks, too, as long as
/// the server runs.
#[derive(Clone)]
pub struct AsyncContext {
    me: ProcessId,
    shared: Arc<Shared>,
}

struct Shared {
    link: Mutex<Link>,
    /// Whether the link may have acts, an end or changed timers. Most handlers leave none, and then the
    /// engine skips the lock. It changes only while the link is locked.
    is_dirty: AtomicBool,
    alarm: Arc<Alarm>,
    /// Wakes `alarm`.
    waker: Waker,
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
    awaited: OrderedMap<u64, Arc<Slot<Signal>>>,
    end: Option<ExitReason>,
}

type Act = Box<dyn FnOnce(&mut ActorContext<'_>) + Send>;

/// The waker of the handlers. It outlasts each step of the server, as the contract of `Future`
/// demands, and passes wakes on to the driver.
#[derive(Default)]
pub(super) struct Alarm {
    is_woken: AtomicBool,
    driver: Mutex<Option<Waker>>,
}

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
    #[inline]
    pub(super) fn is_woken(&self) -> bool {
        self.is_woken.load(Relaxed)
    }

    /// Whether a wake has come since the last call.
    #[inline]
    pub(super) fn take(&self) -> bool {
        self.is_woken() && self.is_woken.swap(false, Acquire)
    }

    /// Passes later wakes on to this waker.
    pub(super) fn forward_to(&self, driver: &Waker) {
        lock(&self.driver).get_or_insert_with(|| driver.clone()).clone_from(driver);
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A swap, so that `take` also synchronizes with earlier wakes of other threads.
        self.is_woken.swap(true, Release);
        let driver = lock(&self.driver).take();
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
        let alarm = Arc::<Alarm>::default();
        let waker = Waker::from(Arc::clone(&alarm));
        let shared =
            Shared { link: Mutex::new(link), is_dirty: AtomicBool::new(false), alarm, waker };
        Self { me: cx.me(), shared: Arc::new(shared) }
    }

    #[inline]
    pub(super) fn alarm(&self) -> &Alarm {
        &self.shared.alarm
    }

    #[inline]
    pub(super) fn waker(&self) -> &Waker {
        &self.shared.waker
    }

    /// Whether a clone exists, or has left something to do.
    pub(super) fn is_in_use(&self) -> bool {
        if Arc::strong_count(&self.shared) > 1 {
            return true;
        }
        // Another thread may have acted just before it dropped the last clone.
        fence(Acquire);
        self.is_dirty() && {
            let link = self.link();
            !link.acts.is_empty() || link.end.is_some()
        }
    }

    pub(super) fn awaits(&self, number: u64) -> bool {
        self.link().awaited.contains_key(&number)
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        lock(&self.shared.link)
    }

    /// Locks the link for a change that the engine must see.
    fn change_link(&self) -> MutexGuard<'_, Link> {
        let link = self.link();
        self.shared.is_dirty.store(true, Relaxed);
        link
    }

    #[inline]
    fn is_dirty(&self) -> bool {
        self.shared.is_dirty.load(Relaxed)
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
        let shared = Arc::downgrade(&self.shared);
        let name = String::from(name);
        self.act(move |cx| {
            let Some(shared) = shared.upgrade() else { return };
            let mut link = lock(&shared.link);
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
        self.change_link().acts.push(Box::new(act));
        self.waker().wake_by_ref();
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
        let shared = Arc::downgrade(&self.shared);
        let slot = Arc::clone(&waiting.slot);
        let number = Arc::downgrade(&waiting.number);
        self.act(move |cx| {
            // Nothing begins for a future that was dropped.
            if let Some((number, shared)) = number.upgrade().zip(shared.upgrade()) {
                let begun = begin(cx);
                lock(&shared.link).awaited.insert(begun, slot);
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
        let target = server.target().clone();
        let lane = server.lane();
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
        let lane = server.lane();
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
        self.change_link().end.get_or_insert(reason);
        self.waker().wake_by_ref();
    }

    /// Tells a new handler the time, and when its caller gives up.
    pub(super) fn begin(&self, now: Instant, deadline: Option<Instant>) {
        let mut link = self.link();
        link.now = now;
        link.deadline = deadline;
    }

    /// Tells the handler the time, before it goes on.
    pub(super) fn set_now(&self, now: Instant) {
        self.link().now = now;
    }

    /// Does what the handler has asked for. Returns whether there was anything.
    pub(super) fn perform(&self, cx: &mut ActorContext<'_>) -> bool {
        if !self.is_dirty() {
            return false;
        }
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
        self.change_link().timers.as_mut().is_some_and(|timers| timers.on_signal(cx, name, number))
    }

    /// Returns the reason with which the handler wants the server to end, and whether a timer keeps the server.
    /// `None` if neither has changed since the last call.
    pub(super) fn take_outcome(&self) -> Option<(Option<ExitReason>, bool)> {
        let mut link = self.is_dirty().then(|| self.link())?;
        self.shared.is_dirty.store(!link.acts.is_empty(), Relaxed);
        Some((link.end.take(), link.timers.as_ref().is_some_and(|timers| timers.keep_server())))
    }
}

impl fmt::Debug for AsyncContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncContext").field("me", &self.me).finish_non_exhaustive()
    }
}
