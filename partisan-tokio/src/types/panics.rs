//! Keeps a panic from spreading beyond the code that has caused it.
//!
//! The application's `tracing` subscriber can panic too, as the usual one does when its disk is full.
//! So each report of a failure that the node survives is logged inside [`caught`].

use std::any::Any;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures_util::FutureExt;
use futures_util::future::CatchUnwind;
pub(crate) use partisan_proto::driver::host::{caught, panic_text};
use tracing::Span;

/// The payload of a panic.
pub(crate) type Panic = Box<dyn Any + Send>;

/// A value of the application. A panic in its `Drop` is only logged, wherever its last user is.
#[derive(Debug)]
pub(crate) struct Contained<T> {
    /// `None` only during the drop.
    value: Option<T>,
    name: &'static str,
}

impl<T> Contained<T> {
    /// `name` says what the value is, as in "a function".
    pub(crate) const fn new(name: &'static str, value: T) -> Self {
        Self { value: Some(value), name }
    }
}

impl<T> Deref for Contained<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.value.as_ref().expect("only `drop` takes the value")
    }
}

impl<T> DerefMut for Contained<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("only `drop` takes the value")
    }
}

impl<T> Drop for Contained<T> {
    fn drop(&mut self) {
        drop_contained(self.name, self.value.take());
    }
}

/// Runs a task in a span, as `Instrument` does. That one enters and leaves the span while a panic
/// unwinds, so a subscriber that panics there too would abort the program, or leak the task.
pub(crate) fn in_span<F: Future + Unpin>(
    span: Span,
    mut task: F,
) -> impl Future<Output = F::Output> {
    let span = Contained::new("a span", span);
    poll_fn(move |cx| {
        let polled = span.in_scope(|| catch_unwind(AssertUnwindSafe(|| task.poll_unpin(cx))));
        polled.unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Like [`in_span`], in the current span.
pub(crate) fn in_current_span<F: Future>(task: F) -> impl Future<Output = F::Output> {
    in_span(Span::current(), Box::pin(task))
}

/// Drops a value that may run code of the application, and logs a panic.
pub(crate) fn drop_contained<T>(name: &str, value: T) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop(value))) {
        log_panic(&format!("the `Drop` of {name}"), &panic);
    }
}

/// Runs a future, and returns its panic as an error.
pub(crate) fn catch<F: Future>(future: F) -> CatchUnwind<AssertUnwindSafe<F>> {
    AssertUnwindSafe(future).catch_unwind()
}

/// Logs a panic that the node survives.
#[cold]
pub(crate) fn log_panic(culprit: &str, panic: &Panic) {
    caught(|| tracing::error!(panic = panic_text(&**panic), "{culprit} panicked"));
}
