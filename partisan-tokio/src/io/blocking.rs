//! Runs blocking work without making simulations nondeterministic, and without a panic at the
//! thread limit.
//!
//! The operating system decides when work on tokio's blocking pool completes relative to other
//! tasks, and no runtime setting changes that. So a simulation is halted while such work runs.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::Span;

use crate::types::error::NoThread;
use crate::types::panics::panic_text;
use crate::types::sync::Mutex;

thread_local! {
    /// Each simulated network on this thread holds a clone, so a count above 1 means "simulated".
    static SIMULATIONS: Arc<()> = Arc::default();
}

/// A guard that marks the current thread as running a simulation until it is dropped.
#[derive(Debug)]
pub(super) struct SimulatedThread {
    _mark: Arc<()>,
}

impl SimulatedThread {
    pub(super) fn mark() -> Self {
        Self { _mark: SIMULATIONS.with(Arc::clone) }
    }
}

/// Runs blocking work, such as an SQLite query, on another thread. Use it instead of
/// [`tokio::task::spawn_blocking`], which makes simulations nondeterministic. The work runs in the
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
/// In a simulation the work takes no virtual time, and no task runs meanwhile. So it must not wait
/// for a task or for other blocking work.
///
/// # Panics
/// Outside a tokio runtime.
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let span = Span::current();
    let work = move || span.in_scope(work);
    let is_simulated = SIMULATIONS.with(Arc::strong_count) > 1;
    if !is_simulated {
        return tokio::task::spawn_blocking(work);
    }
    let runtime = Handle::current();
    // Use a separate thread here too, because tokio's `blocking_lock` panics inside a task.
    let work = move || {
        let _context = runtime.enter();
        work()
    };
    // `join` blocks the simulation's only thread, so no other task runs during the work.
    tokio::spawn(async { thread::spawn(work).join().unwrap_or_else(|panic| resume_unwind(panic)) })
}

/// Runs work of the library on tokio's blocking pool. Returns `None` if the work panics, or if the
/// runtime is shutting down.
pub(crate) async fn run_on_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<Option<T>, NoThread> {
    Ok(start_on_pool(work)?.await.ok().flatten())
}

/// Starts work of the library on tokio's blocking pool. After an error, it does not begin any more.
pub(super) fn start_on_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<Option<T>>, NoThread> {
    let slot = Arc::new(Mutex::new(Some(work)));
    let queued = Arc::clone(&slot);
    let run = move || {
        let work = queued.lock().take();
        work.map(|work| work())
    };
    catch_unwind(AssertUnwindSafe(|| tokio::task::spawn_blocking(run))).map_err(|panic| {
        // Tokio keeps the job in its queue, and would run it whenever it next gets a thread.
        slot.lock().take();
        NoThread { reason: panic_text(&*panic) }
    })
}
