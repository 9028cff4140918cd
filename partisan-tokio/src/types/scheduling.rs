//! Cooperative yielding to other tasks.

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};

use tokio::task::coop;

/// Makes a loop of operations that never block yield to other tasks.
///
/// Tokio makes a task yield after 128 units of its cooperative budget. At one unit per message,
/// connections would write small batches, so only every 32nd operation of a handle costs a unit,
/// starting with the first.
#[derive(Debug, Default)]
pub(crate) struct Budget(AtomicU8);

impl Budget {
    /// Counts one operation. Await it before the operation has any effect.
    #[inline]
    pub(crate) fn spend(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| self.poll_spend(cx))
    }

    #[inline]
    fn poll_spend(&self, cx: &mut Context<'_>) -> Poll<()> {
        // Threads that share a handle may lose a count, which does no harm.
        let count = self.0.load(Ordering::Relaxed);
        if count.is_multiple_of(32) {
            ready!(coop::poll_proceed(cx)).made_progress();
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
