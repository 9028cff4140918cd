//! Spawning processes, and reporting their exits.

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use partisan_proto::driver::built_in::RemoteSpawn;
use partisan_proto::interface::{self, ProcessAct};
use partisan_proto::internals::host::{caught, panic_text};
use partisan_proto::types::Serial;
use partisan_proto::{ExitReason, ProcessId};
use tokio::sync::oneshot;

use super::operations::OperationSender;
use super::state::ProcessState;
use crate::driver::Driver;
use crate::types::error::NodeError;

/// A process that is being created.
#[derive(Debug)]
pub(crate) struct Spawn {
    pub(crate) state: Arc<ProcessState>,
    pub(crate) begin: interface::SpawnOptions,
    pub(crate) start: Start,
}

impl Spawn {
    pub(crate) const fn new(
        state: Arc<ProcessState>,
        begin: interface::SpawnOptions,
        start: Start,
    ) -> Self {
        Self { state, begin, start }
    }
}

/// What to do once the core knows the process.
pub(crate) enum Start {
    /// Run this task.
    Task(Task, oneshot::Sender<Result<(), NodeError>>),
    /// Reply to the caller, which is the process.
    Attach(oneshot::Sender<Result<(), NodeError>>),
    /// Run this task for a remote spawn, once the requesting node allows it.
    For(Task, RemoteSpawn),
}

impl fmt::Debug for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Task(..) => "Task",
            Self::Attach(..) => "Attach",
            Self::For(..) => "For",
        })
    }
}

/// The task of a process.
pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Reports a process's exit to the event loop when dropped. That happens exactly once, whether the
/// process returns, panics or is aborted.
#[derive(Debug)]
pub(crate) struct ExitNotifier {
    operations: OperationSender,
    process: Serial,
    reason: ExitReason,
    /// Whether a panic that drops this is the process's own.
    exits_by_panic: bool,
}

impl ExitNotifier {
    pub(crate) const fn new(
        operations: OperationSender,
        process: Serial,
        reason: ExitReason,
    ) -> Self {
        Self { operations, process, reason, exits_by_panic: false }
    }

    /// Makes the process exit as panicked if a panic drops this.
    pub(crate) const fn exit_by_panic(&mut self) {
        self.exits_by_panic = true;
    }
}

impl Drop for ExitNotifier {
    fn drop(&mut self) {
        let reason = if self.exits_by_panic && std::thread::panicking() {
            ExitReason::panicked("a panic has dropped the attached process")
        } else {
            std::mem::replace(&mut self.reason, ExitReason::Normal)
        };
        self.operations.end(self.process, ProcessAct::Ended(reason));
    }
}

/// Kills a process when this is dropped, unless it was released.
#[derive(Debug)]
pub(crate) struct KillOnDrop {
    operations: OperationSender,
    process: ProcessId,
    /// A local process that is unlinked first, so that the kill does not reach it.
    linked: Option<Serial>,
    is_armed: bool,
}

impl KillOnDrop {
    pub(crate) fn new(driver: &Driver, process: ProcessId) -> Self {
        Self { operations: driver.operations.clone(), process, linked: None, is_armed: true }
    }

    /// Spares the local process to which the killed one is linked.
    pub(crate) const fn linked_to(mut self, linked: Option<Serial>) -> Self {
        self.linked = linked;
        self
    }

    pub(crate) const fn process(&self) -> ProcessId {
        self.process
    }

    /// Disarms the guard, so that the process keeps running.
    pub(crate) const fn release(&mut self) {
        self.is_armed = false;
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if !self.is_armed {
            return;
        }
        if let Some(linked) = self.linked {
            self.operations.end(linked, ProcessAct::Unlink(self.process));
        }
        let act = ProcessAct::Exit { target: self.process.into(), reason: ExitReason::Kill };
        self.operations.end(Serial::NODE, act);
    }
}

/// The body of a process, which returns its exit reason.
pub(crate) type ProcessBody = Pin<Box<dyn Future<Output = ExitReason> + Send>>;

/// Wraps a process's body in a task. A panic terminates only this process.
pub(crate) fn task((id, operations): (ProcessId, OperationSender), code: ProcessBody) -> Task {
    // `Killed` applies if the task is aborted, and so dropped before the body returns.
    let exit_notifier = ExitNotifier::new(operations, id.serial, ExitReason::Killed);
    Box::pin(Running { code, id, exit_notifier })
}

/// The future of a running process. An `async` block would take more than twice the memory.
struct Running {
    /// Declared first, so that it is dropped before `exit_notifier` reports the exit.
    code: ProcessBody,
    id: ProcessId,
    exit_notifier: ExitNotifier,
}

impl Future for Running {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.exit_notifier.reason = match ready!(poll_caught(self.code.as_mut(), cx)) {
            Ok(reason) => reason,
            Err(text) => {
                caught(|| tracing::error!(process = %self.id, panic = text, "a process panicked"));
                ExitReason::panicked(&text)
            }
        };
        Poll::Ready(())
    }
}

/// Runs a future. On a panic, returns its text.
pub(crate) async fn catch_panic<T>(future: impl Future<Output = T>) -> Result<T, String> {
    let mut future = pin!(future);
    poll_fn(|cx| poll_caught(future.as_mut(), cx)).await
}

pub(crate) fn poll_caught<T>(
    future: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    cx: &mut Context<'_>,
) -> Poll<Result<T, String>> {
    match catch_unwind(AssertUnwindSafe(|| future.poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic_text(&*panic))),
    }
}
