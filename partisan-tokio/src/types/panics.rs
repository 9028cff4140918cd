//! Keeps a panic from spreading beyond the code that has caused it.
//!
//! The application's `tracing` subscriber can panic too, as the usual one does when its disk is full.
//! So each report of a failure that the node survives is logged inside [`caught`].

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::CatchUnwind;
pub(crate) use partisan_proto::internals::host::{caught, panic_text};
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

/// See [`in_span`].
pub(crate) struct InSpan<F> {
    /// `None` only during the drop.
    task: Option<F>,
    span: Contained<Span>,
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

impl<F: Future + Unpin> Future for InSpan<F> {
    type Output = F::Output;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { task, span } = self.get_mut();
        let task = task.as_mut().expect("only `drop` takes the task");
        let polled = span.in_scope(|| catch_unwind(AssertUnwindSafe(|| task.poll_unpin(cx))));
        polled.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl<F> Drop for InSpan<F> {
    fn drop(&mut self) {
        let entered = caught(|| self.span.enter());
        let dropped = catch_unwind(AssertUnwindSafe(|| drop(self.task.take())));
        caught(|| drop(entered));
        dropped.unwrap_or_else(|panic| resume_unwind(panic));
    }
}

/// Runs a task in a span, as `Instrument` does. That one enters and leaves the span while a panic
/// unwinds, so a subscriber that panics there too would abort the program, or leak the task.
pub(crate) const fn in_span<F: Future + Unpin>(span: Span, task: F) -> InSpan<F> {
    InSpan { task: Some(task), span: Contained::new("a span", span) }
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
