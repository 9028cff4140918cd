//! Futures that are compiled once, in this crate.
//!
//! The body of an `async fn` is compiled in each crate that awaits it, together with everything
//! that it awaits or spawns. So every build of an application would optimize the whole driver
//! again. A plain, non-generic function that returns [`Boxed`] breaks that chain. It costs an
//! allocation, so use it for startup code and for paths that box their future anyway.

use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;

/// A boxed future with every auto trait, so that the public futures that await it lose none. The
/// mutex provides them without `unsafe`, and is never locked.
#[must_use = "a future does nothing until it is awaited"]
pub(crate) struct Boxed<'a, T>(Mutex<BoxFuture<'a, T>>);

impl<'a, T> Boxed<'a, T> {
    pub(crate) fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self(Mutex::new(Box::pin(future)))
    }
}

impl<T> Future for Boxed<'_, T> {
    type Output = T;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<T> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll(task)
    }
}

const _: () = {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    const fn has_auto_traits<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    has_auto_traits::<Boxed<'_, *mut ()>>();
};
