//! Cooperative yielding to other tasks.

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::coop;
use tokio::time::Instant;

/// How many operations of a fast sender cost one unit of tokio's budget.
const SENDS_PER_UNIT: u8 = 32;
/// How many operations of a fast loop pass between two clock reads.
const FAST_WINDOW: u8 = 2 * SENDS_PER_UNIT;
/// How many fast operations in a row make a slow loop count as fast again.
const SLOW_WINDOW: u8 = 8;
/// A loop is slow if it takes this many microseconds for each operation, on average over a window.
const SLOW_OPERATION_MICROS: u32 = 16;

/// Makes a loop of operations that never block yield to other tasks.
///
/// Tokio makes a task yield after 128 units of its cooperative budget, and its channels charge one
/// unit per message. At that price, connections would write small batches. So a *fast* loop pays
/// only for every 32nd send, starting with the first, and a receiver only for each batch that it
/// takes.
///
/// A *slow* loop would then keep its thread for seconds. It reads the clock at each operation, and
/// pays a unit whenever a window's worth of time has passed, which is at each operation that takes
/// 128 µs. A task that has merely slept or was preempted pays one unit for that gap, so its next
/// burst is still fast.
///
/// Only tokio's budget may cause the yield. A future that woke itself would let a later branch of a
/// biased `select!` win, and the runtime would not poll for I/O.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    // Threads that share a handle may overwrite each other's values, which does no harm.
    /// The operations of the current window.
    count: AtomicU8,
    is_slow: AtomicBool,
    /// When the window began. It wraps around.
    began_micros: AtomicU32,
}

/// The [`Budget`] of a receiver that has no access to its node's clock.
#[derive(Debug)]
pub(crate) struct ReceiverBudget {
    budget: Budget,
    created: Instant,
}

impl Budget {
    /// Counts a send or another request. Poll it before the operation has any effect. `clock`
    /// returns the time since a fixed moment, on tokio's clock.
    #[inline]
    pub(crate) fn poll_send(
        &self,
        cx: &mut Context<'_>,
        clock: impl FnOnce() -> Duration,
    ) -> Poll<()> {
        self.poll_spend(cx, clock, |count| count.is_multiple_of(SENDS_PER_UNIT))
    }

    /// Like [`Budget::poll_send`], for an item of a batch that the receiver has paid for.
    #[inline]
    pub(crate) fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        clock: impl FnOnce() -> Duration,
    ) -> Poll<()> {
        self.poll_spend(cx, clock, |_| false)
    }

    #[inline]
    fn poll_spend(
        &self,
        cx: &mut Context<'_>,
        clock: impl FnOnce() -> Duration,
        is_charged: impl FnOnce(u8) -> bool,
    ) -> Poll<()> {
        let count = self.count.load(Relaxed);
        if count >= FAST_WINDOW || self.is_slow.load(Relaxed) {
            return self.poll_timed(cx, count, clock(), is_charged(count));
        }
        if is_charged(count) {
            ready!(coop::poll_proceed(cx)).made_progress();
        }
        self.count.store(count + 1, Relaxed);
        Poll::Ready(())
    }

    #[cold]
    fn poll_timed(
        &self,
        cx: &mut Context<'_>,
        count: u8,
        now: Duration,
        is_charged: bool,
    ) -> Poll<()> {
        let now_micros = now.as_micros() as u32;
        let elapsed = now_micros.wrapping_sub(self.began_micros.load(Relaxed));
        let is_slow = elapsed >= SLOW_OPERATION_MICROS * u32::from(count.max(SLOW_WINDOW));
        if is_slow || is_charged {
            ready!(coop::poll_proceed(cx)).made_progress();
        }

        self.is_slow.store(is_slow || count < SLOW_WINDOW, Relaxed);
        if is_slow || count >= FAST_WINDOW {
            self.began_micros.store(now_micros, Relaxed);
            self.count.store(1, Relaxed);
        } else {
            self.count.store(count + 1, Relaxed);
        }
        Poll::Ready(())
    }
}

impl Clone for Budget {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl ReceiverBudget {
    pub(crate) fn new() -> Self {
        Self { budget: Budget::default(), created: Instant::now() }
    }

    /// See [`Budget::poll_receive`].
    #[inline]
    pub(crate) fn poll_spend(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.budget.poll_receive(cx, || self.created.elapsed())
    }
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
    use std::cell::Cell;

    use super::*;

    /// The units of tokio's budget that a task has at each poll.
    const UNITS: usize = 128;
    const FAST: Duration = Duration::from_micros(10);
    const SLOW: Duration = Duration::from_millis(1);

    type Spend = fn(&Budget, &mut Context<'_>, Duration) -> Poll<()>;
    const SEND: Spend = |budget, cx, now| budget.poll_send(cx, || now);
    const RECEIVE: Spend = |budget, cx, now| budget.poll_receive(cx, || now);

    /// A loop with a clock of its own.
    #[derive(Default)]
    struct Loop {
        budget: Budget,
        now: Cell<Duration>,
    }

    impl Loop {
        /// How many of 100,000 operations a task with a full budget does before it must yield.
        /// `time_of` returns the time that passes before the operation with a number.
        async fn run(&self, spend: Spend, time_of: impl Fn(usize) -> Duration) -> usize {
            tokio::task::yield_now().await;
            poll_fn(|cx| {
                let proceeds = |number: &usize| {
                    self.now.set(self.now.get() + time_of(*number));
                    spend(&self.budget, cx, self.now.get()).is_ready()
                };
                Poll::Ready((0..100_000).take_while(proceeds).count())
            })
            .await
        }
    }

    #[tokio::test]
    async fn a_fast_loop_keeps_its_batches() {
        assert_eq!(Loop::default().run(SEND, |_| FAST).await, UNITS * 32);
        assert_eq!(Loop::default().run(RECEIVE, |_| FAST).await, 100_000);
    }

    #[tokio::test]
    async fn a_slow_loop_yields_as_one_over_a_channel_does() {
        for spend in [SEND, RECEIVE] {
            let slow = Loop::default();
            assert!(slow.run(spend, |_| SLOW).await <= UNITS + usize::from(FAST_WINDOW));
            assert_eq!(slow.run(spend, |_| SLOW).await, UNITS);
        }
    }

    #[tokio::test]
    async fn a_loop_with_several_operations_per_slow_step_yields_after_as_many_steps() {
        for operations in [2, 7, 20, 100] {
            let time_of = |number: usize| {
                if number.is_multiple_of(operations) { 4 * SLOW } else { Duration::ZERO }
            };
            let steps = Loop::default().run(SEND, time_of).await / operations;
            assert!(steps <= 2 * UNITS, "{steps} steps of {operations} operations");
        }
    }

    #[tokio::test]
    async fn a_burst_after_sporadic_use_is_as_long_as_any() {
        for (spend, expected) in [(SEND, UNITS * 32), (RECEIVE, 100_000)] {
            let sporadic = Loop::default();
            sporadic.run(spend, |_| Duration::from_secs(1)).await;
            assert_eq!(sporadic.run(spend, |_| FAST).await, expected);
        }
    }
}
