//! The tokio runtime on which a node was started.
//!
//! A handle of the node may be used from any runtime, such as the short-lived one of a synchronous
//! wrapper. What it starts must not end with that runtime. So the library's own tasks run on the
//! node's runtime. The application's callbacks stay on their caller's runtime, because they may
//! block it or use its sockets, and move only when that runtime ends.

use std::panic::catch_unwind;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::{EnterGuard, Handle};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinHandle};

/// The runtime of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeRuntime(Handle);

/// A task that runs the application's code. Dropping this aborts it, on whichever runtime it is.
#[derive(Debug)]
pub(crate) struct CallbackTask {
    on_node: AbortHandle,
    on_caller: Option<AbortHandle>,
}

/// Runs a task, and sends it to `successor` if it is dropped before the task has finished.
struct Movable {
    task: Option<BoxFuture<'static, ()>>,
    successor: Option<oneshot::Sender<BoxFuture<'static, ()>>>,
}

impl NodeRuntime {
    /// The current runtime.
    ///
    /// # Panics
    /// Outside a runtime.
    pub(crate) fn current() -> Self {
        Self(Handle::current())
    }

    /// Whether the caller is in a runtime that has timers. Tokio tells that only by a panic.
    pub(crate) fn has_timers() -> bool {
        Handle::try_current().is_ok()
            && catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_ok()
    }

    /// The caller's runtime, if it has one that is not the node's.
    pub(crate) fn of_caller(&self) -> Option<Handle> {
        Handle::try_current().ok().filter(|caller| caller.id() != self.0.id())
    }

    #[cfg(feature = "http")]
    pub(crate) const fn handle(&self) -> &Handle {
        &self.0
    }

    /// Makes this the current runtime until the guard is dropped.
    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.0.enter()
    }

    /// Spawns a task of the library.
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.0.spawn(task)
    }

    /// Spawns a task on the caller's runtime, and continues it on the node's if that one ends. The
    /// task must wrap whatever may hold a timer in [`unless_moved`].
    pub(crate) fn spawn_callback(&self, task: BoxFuture<'static, ()>) -> CallbackTask {
        let Some(caller) = self.of_caller() else {
            return CallbackTask { on_node: self.spawn(task).abort_handle(), on_caller: None };
        };
        let (successor, moved) = oneshot::channel();
        let on_caller = caller.spawn(Movable { task: Some(task), successor: Some(successor) });
        let on_node = self.spawn(async {
            if let Ok(task) = moved.await {
                task.await;
            }
        });
        CallbackTask { on_node: on_node.abort_handle(), on_caller: Some(on_caller.abort_handle()) }
    }

    /// Runs a future in the caller's task, but the sockets, timers and tasks that it creates belong
    /// to the node's runtime.
    #[cfg(feature = "http")]
    pub(crate) async fn within<F: Future>(&self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        let poll = |cx: &mut Context<'_>| {
            let _entered = self.enter();
            future.as_mut().poll(cx)
        };
        std::future::poll_fn(poll).await
    }
}

/// Runs a future, but drops it and returns `None` if the task moves to another runtime. The future
/// may hold timers of the runtime that has ended, and polling those panics.
pub(crate) async fn unless_moved<F: Future>(future: F) -> Option<F::Output> {
    let runtime = Handle::current().id();
    let mut future = std::pin::pin!(future);
    let poll = |cx: &mut Context<'_>| {
        if Handle::current().id() == runtime {
            future.as_mut().poll(cx).map(Some)
        } else {
            Poll::Ready(None)
        }
    };
    std::future::poll_fn(poll).await
}

impl Drop for CallbackTask {
    fn drop(&mut self) {
        // In this order, because the task would otherwise move to the node's runtime and run there.
        self.on_node.abort();
        if let Some(task) = &self.on_caller {
            task.abort();
        }
    }
}

impl Future for Movable {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // Take the task out, so that one that panics does not move.
        let Some(mut task) = self.task.take() else { return Poll::Ready(()) };
        let polled = task.as_mut().poll(cx);
        self.task = polled.is_pending().then_some(task);
        polled
    }
}

impl Drop for Movable {
    fn drop(&mut self) {
        if let Some((task, successor)) = self.task.take().zip(self.successor.take()) {
            // This fails if the task was aborted, or if the node's runtime has ended too.
            _ = successor.send(task);
        }
    }
}
