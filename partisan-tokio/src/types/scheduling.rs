//! Cooperative yielding to other tasks.
//!
//! Tokio makes a task yield after 128 units of its cooperative budget, and its channels charge one
//! unit per message. At that price, connections would write small batches. So a *fast* loop pays
//! only for every 32nd send of a handle, and for each batch that it takes from a mailbox.
//!
//! A *slow* loop would then keep its thread for seconds, so it also pays a unit for each slow step.
//! The [`Speed`] is measured for the whole thread, because a loop may use many handles. A task that
//! has merely slept, or was preempted, pays one unit for that gap, and its next burst is still fast.
//!
//! A unit that is due stays due until it is paid. So once an operation has been refused, no later
//! one overtakes it before the task has yielded, and a branch that finds nothing passes its slow
//! step on to the next.
//!
//! Only tokio's budget may cause these yields. A future that woke itself would let a later branch
//! of a biased `select!` win, and the runtime would not poll for I/O. The exception is [`yield_once`]. Only
//! the event loop and the tasks of connections use it. They never run inside an application's `select!`,
//! and their own I/O and channels still spend the budget.

use std::cell::Cell;
use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::task::coop::{self, RestoreOnPending};
use tokio::time::Instant;

/// How many sends of a fast loop cost one unit of tokio's budget.
const SENDS_PER_UNIT: u8 = 32;
/// How many operations of a fast loop pass between two clock reads.
const FAST_WINDOW: u32 = 64;
/// How many fast operations in a row make a slow loop count as fast again.
const SLOW_WINDOW: u32 = 8;
/// A loop is slow if it takes this long for each operation, on average over a window.
const SLOW_OPERATION: Duration = Duration::from_micros(16);

thread_local! {
    static SPEED: Speed = const { Speed::new() };
}

/// Makes a loop of a handle's sends and other requests yield.
#[derive(Debug, Default)]
pub(crate) struct Budget(AtomicU8);

/// A unit of tokio's budget. Dropping it refunds it.
#[must_use]
pub(crate) struct Unit(RestoreOnPending);

/// How fast a thread does operations. While they are slow, it reads the clock at each of them.
struct Speed {
    /// The operations of the current window.
    count: Cell<u32>,
    /// When that window began, on tokio's clock.
    began: Cell<Option<Instant>>,
    /// Whether each operation reads the clock, as it does for a while after a slow step.
    is_measuring_each: Cell<bool>,
    /// Whether the next operation must pay a unit, after a slow step or a refusal.
    is_unit_due: Cell<bool>,
}

impl Budget {
    /// Counts one operation. Await it before the operation has any effect.
    #[inline]
    pub(crate) fn spend(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| self.poll_spend(cx))
    }

    #[inline]
    fn poll_spend(&self, cx: &mut Context<'_>) -> Poll<()> {
        // Threads that share a handle may lose a count, which does no harm. A slow step begins a
        // new batch, so that it is not paid for twice.
        let count = if is_unit_due() { 0 } else { self.0.load(Ordering::Relaxed) };
        if count.is_multiple_of(SENDS_PER_UNIT) {
            ready!(poll_unit(cx)).pay();
        }
        self.0.store(count.wrapping_add(1), Ordering::Relaxed);
        Poll::Ready(())
    }
}

impl Clone for Budget {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Unit {
    #[inline]
    pub(crate) fn pay(self) {
        self.0.made_progress();
        SPEED.with(|speed| speed.is_unit_due.set(false));
    }
}

impl Speed {
    const fn new() -> Self {
        Self {
            count: Cell::new(FAST_WINDOW),
            began: Cell::new(None),
            is_measuring_each: Cell::new(false),
            is_unit_due: Cell::new(false),
        }
    }

    /// Counts an operation, and returns whether it ends a slow step.
    #[inline]
    fn on_operation(&self, must_measure: bool, clock: impl FnOnce() -> Instant) -> bool {
        let count = self.count.replace(self.count.get() + 1);
        (count >= FAST_WINDOW || self.is_measuring_each.get() || must_measure)
            && self.measure(count, clock())
    }

    #[cold]
    fn measure(&self, count: u32, now: Instant) -> bool {
        let limit = SLOW_OPERATION * count.max(SLOW_WINDOW);
        let is_slow = self.began.get().is_some_and(|began| now.duration_since(began) >= limit);
        self.is_measuring_each.set(is_slow || count < SLOW_WINDOW);
        if is_slow || count >= FAST_WINDOW {
            self.began.set(Some(now));
            self.count.set(1);
        }
        if is_slow {
            self.is_unit_due.set(true);
        }
        is_slow
    }
}

/// Makes a slow loop yield before an operation that is free in a fast one.
#[inline]
pub(crate) fn poll_pace(cx: &mut Context<'_>) -> Poll<()> {
    poll_paced(cx, || Some(())).map(drop)
}

/// Like [`poll_pace`], and then calls `take`. If that finds nothing, it costs nothing. Otherwise a
/// receiver could spend its last unit here, lack one for its refill, and lose a biased `select!`.
#[inline]
pub(crate) fn poll_paced<T>(
    cx: &mut Context<'_>,
    take: impl FnOnce() -> Option<T>,
) -> Poll<Option<T>> {
    let unit = ready!(poll_due_unit(cx));
    let taken = take();
    if let (Some(unit), Some(_)) = (unit, &taken) {
        unit.pay();
    }
    Poll::Ready(taken)
}

/// Like [`poll_pace`], but only a slow step that ends with this operation costs a unit. So it can
/// pass after another operation was refused.
#[inline]
pub(crate) fn poll_own_step(cx: &mut Context<'_>) -> Poll<()> {
    let must_measure = false;
    if SPEED.with(|speed| speed.on_operation(must_measure, Instant::now)) {
        ready!(poll_unit(cx)).pay();
    }
    Poll::Ready(())
}

/// Pays a unit that is already due, before an operation that spends the budget only later. That
/// operation then overtakes none that was refused.
#[inline]
pub(crate) fn poll_debt(cx: &mut Context<'_>) -> Poll<()> {
    if SPEED.with(|speed| speed.is_unit_due.get()) {
        ready!(poll_unit(cx)).pay();
    }
    Poll::Ready(())
}

/// Like [`poll_pace`], for code that returns to its task's loop instead of waiting.
#[inline]
pub(crate) fn try_pace() -> bool {
    poll_pace(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// Counts an operation that is free in a fast loop, and takes a unit if one is due.
#[inline]
pub(crate) fn poll_due_unit(cx: &mut Context<'_>) -> Poll<Option<Unit>> {
    if is_unit_due() { poll_unit(cx).map(Some) } else { Poll::Ready(None) }
}

/// Takes a unit. If the budget is spent, the operations that follow are refused too.
#[inline]
pub(crate) fn poll_unit(cx: &mut Context<'_>) -> Poll<Unit> {
    let polled = coop::poll_proceed(cx);
    if polled.is_pending() {
        SPEED.with(|speed| speed.is_unit_due.set(true));
    }
    polled.map(Unit)
}

/// Pays for work that is done. If the budget does not cover it, the next operation is refused.
#[inline]
pub(crate) fn pay_units(count: usize) {
    for _ in 0..count {
        match poll_unit(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(unit) => unit.pay(),
            Poll::Pending => return,
        }
    }
}

/// Forgets what this thread has done, so that a simulation does not depend on the one before it.
pub(crate) fn reset_pace() {
    SPEED.with(|speed| {
        speed.count.set(FAST_WINDOW);
        speed.began.set(None);
        speed.is_measuring_each.set(false);
        speed.is_unit_due.set(false);
    });
}

/// Counts an operation, and returns whether it must pay a unit.
#[inline]
fn is_unit_due() -> bool {
    // A slow loop over a channel of tokio reaches this operation only once that channel is refused.
    let must_measure = !coop::has_budget_remaining();
    SPEED.with(|speed| {
        speed.on_operation(must_measure, Instant::now);
        speed.is_unit_due.get()
    })
}

/// Yields once to the other ready tasks, so that they can add work to this task's next batch.
///
/// Tokio runs a newly woken task before all others (its LIFO slot). Without this yield, each of
/// many senders would cause its own write or its own turn of the event loop.
pub(crate) async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        // `yield_now` would also poll the OS for I/O events.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_micros(10);
    const SLOW: Duration = Duration::from_millis(1);

    /// Does an operation after each of these delays. Returns the slow steps and the clock reads.
    fn run(delays: impl IntoIterator<Item = Duration>) -> (u32, u32) {
        let speed = Speed::new();
        let mut now = Instant::now();
        let mut steps = 0;
        let mut reads = 0;
        for delay in delays {
            now += delay;
            steps += u32::from(speed.on_operation(false, || {
                reads += 1;
                now
            }));
        }
        (steps, reads)
    }

    #[test]
    fn a_fast_loop_pays_nothing_and_seldom_reads_the_clock() {
        assert_eq!(run([FAST; 6_400]), (0, 100));
    }

    #[test]
    fn a_slow_loop_pays_for_each_step_after_its_first_window() {
        assert_eq!(run([SLOW; 1_000]).0, 1_000 - FAST_WINDOW);
    }

    #[test]
    fn a_step_of_many_operations_is_paid_for_at_least_once_per_window() {
        for operations in [2, 7, 20, 100] {
            let delay = |number| if number % operations == 0 { 4 * SLOW } else { Duration::ZERO };
            let (paid, _) = run((0..1_000 * operations).map(delay));
            let expected = if operations <= SLOW_WINDOW {
                1_000
            } else {
                1_000.min(1_000 * operations / FAST_WINDOW)
            };
            assert!((expected - 40..=1_000).contains(&paid), "{paid} steps of {operations}");
        }
    }

    #[test]
    fn a_burst_pays_only_for_the_gap_before_it() {
        let sporadic = [Duration::from_secs(1); 100];
        let burst = [Duration::from_secs(1)].into_iter().chain([FAST; 10_000]);
        assert_eq!(run(sporadic.into_iter().chain(burst)).0, run(sporadic).0 + 1);
    }
}
