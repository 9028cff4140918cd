//! Giving way to other tasks.

use std::future::poll_fn;
use std::mem;
use std::task::Poll;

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
