//! Work that blocks its thread.
//!
//! tokio's threads end their work at a moment that the operating system chooses, among the steps of all tasks.
//! No setting of a runtime changes that. So a simulation stands still while such work runs.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::Span;

thread_local! {
    /// Each simulated network of this thread holds a clone.
    static SIMULATIONS: Arc<()> = Arc::default();
}

/// Marks the thread that made it as one that runs a simulation, until it is dropped.
#[derive(Debug)]
pub(super) struct SimulatedThread {
    _mark: Arc<()>,
}

impl SimulatedThread {
    pub(super) fn mark() -> Self {
        Self { _mark: SIMULATIONS.with(Arc::clone) }
    }
}

/// Runs work that blocks, such as a query of SQLite, on another thread. Use it in place of
/// [`tokio::task::spawn_blocking`], which makes the runs of a simulation differ. The work runs in the
/// current `tracing` span.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use partisan_tokio::behaviour::spawn_blocking;
///
/// let directory = spawn_blocking(std::env::current_dir).await??;
/// # Ok(())
/// # }
/// ```
///
/// In a simulation the work takes no virtual time, and no task runs meanwhile. So it must not wait for a
/// task, or for other such work.
///
/// # Panics
/// Outside a tokio runtime.
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let span = Span::current();
    let work = move || span.in_scope(work);
    if SIMULATIONS.with(Arc::strong_count) == 1 {
        return tokio::task::spawn_blocking(work);
    }
    let runtime = Handle::current();
    // On a thread of its own too, since tokio's `blocking_lock` panics in a task.
    let work = move || {
        let _context = runtime.enter();
        work()
    };
    tokio::spawn(async { thread::spawn(work).join().unwrap_or_else(|panic| resume_unwind(panic)) })
}
