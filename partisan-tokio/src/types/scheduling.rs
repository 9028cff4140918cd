//! Giving way to other tasks.

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};

use tokio::task::coop;

/// Makes a loop of operations that never wait give way to other tasks.
///
/// Tokio makes a task yield after 128 units of its budget. With a unit for each message, connections would
/// write short batches. So only every 32nd operation of a handle costs one, beginning with the first.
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

/// Lets the other tasks run that are ready. They may have more work for this one.
///
/// The scheduler runs a task that was woken before all others. So without this, each of many senders
/// would cause a write, or a turn of the event loop, of its own.
pub(crate) async fn pass() {
    let mut passed = false;
    poll_fn(|context| {
        if mem::replace(&mut passed, true) {
            return Poll::Ready(());
        }
        // Not `yield_now`, which also asks the system for events.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
