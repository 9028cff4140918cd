//! Tells the reader or the writer of a connection when its buffers must shrink.

use std::pin::{Pin, pin};
use std::task::Context;

use partisan_proto::internals::driver::{USAGE_CHECK_INTERVAL, Usage, Verdict};
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep};

/// Buffers that never hold more bytes than this do not shrink.
const SMALL_BUFFER: usize = 32 << 10;

/// The [`Usage`] of the buffers for one direction, and a timer that runs while they are oversized.
#[derive(Debug, Default)]
pub(super) struct UsageTimer {
    usage: Usage<SMALL_BUFFER>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl UsageTimer {
    /// Records how many bytes a buffer holds.
    #[inline]
    pub(super) const fn record(&mut self, bytes: usize) {
        self.usage.record(bytes);
    }

    /// Whether the buffers, which hold `bytes`, must shrink now. Call it whenever the task is about to
    /// wait, and regularly while it is busy. That is very often, so the timer gets its waker only
    /// once, and all calls must come from the same task.
    #[inline]
    pub(super) fn must_shrink(&mut self, bytes: usize, context: &mut Context<'_>) -> bool {
        self.usage.is_checked()
            && self.timer.as_ref().is_none_or(|timer| timer.is_elapsed())
            && self.on_timer(bytes, context)
    }

    #[cold]
    fn on_timer(&mut self, bytes: usize, context: &mut Context<'_>) -> bool {
        let verdict = self.timer.take().map_or(Verdict::Wait, |_| self.usage.check(bytes));
        if verdict == Verdict::Wait {
            let timer = self.timer.insert(Box::pin(sleep(USAGE_CHECK_INTERVAL)));
            // A timer does not take the waker of a task that has spent its budget.
            _ = pin!(unconstrained(timer)).poll(context);
        }
        verdict == Verdict::Shrink
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use tokio::task::coop::{consume_budget, has_budget_remaining};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_timer_wakes_a_task_without_budget_and_runs_only_while_a_buffer_is_oversized() {
        let mut usage = UsageTimer::default();
        let began = Instant::now();
        usage.record(SMALL_BUFFER + 1);
        while has_budget_remaining() {
            consume_budget().await;
        }

        poll_fn(|cx| if usage.must_shrink(0, cx) { Poll::Ready(()) } else { Poll::Pending }).await;
        assert_eq!(began.elapsed(), 3 * USAGE_CHECK_INTERVAL);

        usage.record(SMALL_BUFFER);
        assert!(!poll_fn(|cx| Poll::Ready(usage.must_shrink(0, cx))).await);
        assert!(usage.timer.is_none());
    }
}
