//! The end of a node by the panic of a *vital* task, which is one that it cannot live without.
//!
//! A node that had lost its listener or its discovery would only seem to work. So it ends as by an
//! abort, logs why, and keeps the panic for its `Service`, which resumes it. A task that serves only one
//! connection, dial, call or process is not vital, and ends only that.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use partisan_proto::processes::behaviour::supervisor::FailedSupervisor;

use super::Driver;
use crate::types::panics::{Panic, catch, caught, panic_text};
use crate::types::sync::Mutex;
use crate::types::watch;

/// Why a node has ended, if nobody had asked for that.
#[derive(Debug, Default)]
pub(crate) struct Death {
    /// Set by the caller, because the event loop may panic before it reads the request.
    is_stop_requested: AtomicBool,
    panic: Mutex<Option<Panic>>,
    /// A copy of the core's, for the health check and for a `Service`, which may stop because of it.
    pub(crate) failed_supervisor: watch::Sender<Option<FailedSupervisor>>,
}

impl Death {
    /// Records that the application wants the node to end, so that no later panic is kept.
    pub(crate) fn on_stop_requested(&self) {
        self.is_stop_requested.store(true, Ordering::Release);
    }

    /// Takes the panic that has ended the node.
    #[cfg(feature = "service")]
    pub(crate) fn take_panic(&self) -> Option<Panic> {
        self.panic.lock().take()
    }
}

impl Driver {
    /// Runs a vital task, which has this name in the log. Returns `None` if it panics.
    pub(crate) async fn run_vital<T>(
        self: Arc<Self>,
        name: &'static str,
        task: impl Future<Output = T>,
    ) -> Option<T> {
        // The task is dropped only after its panic is recorded, because that may signal the node's end.
        let mut task = pin!(task);
        catch(&mut task).await.map_err(|panic| self.on_vital_panic(name, panic)).ok()
    }

    #[cold]
    fn on_vital_panic(&self, task: &str, panic: Panic) {
        let text = panic_text(&*panic);
        let node = self.published.load().spec.name().clone();

        // Record the panic first, because the application may request a stop while the log is slow.
        let was_stopping = self.is_stopping.swap(true, Ordering::AcqRel);
        if !was_stopping && !self.death.is_stop_requested.load(Ordering::Acquire) {
            *self.death.panic.lock() = Some(panic);
        }
        caught(|| tracing::error!(%node, panic = text, "{task} panicked, so the node has to stop"));

        // A graceful shutdown that has begun goes on, unless the event loop itself has panicked.
        if !was_stopping {
            self.operations.run(|event_loop| event_loop.must_abort = true);
        }
    }
}
