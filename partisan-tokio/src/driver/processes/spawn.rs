//! How processes start, and how they end.

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use partisan_proto::built_in::RemoteSpawn;
use partisan_proto::processes::host::panic_text;
use partisan_proto::{ExitReason, ProcessAct, ProcessId, ProcessName, Serial, interface};
use tokio::sync::oneshot;

use super::operations::OperationSender;
use super::state::ProcessState;
use crate::api::Node;
use crate::api::process::Process;
use crate::types::error::NodeError;

/// How a process starts. By default it has no name and no link, and its mailbox is as large as
/// those of [`Node::register`](crate::Node::register).
#[derive(Clone, Debug, Default)]
pub struct SpawnOptions {
    pub(crate) begin: interface::SpawnOptions,
    pub(crate) mailbox: Option<(usize, usize)>,
}

impl SpawnOptions {
    /// Registers the process under this name from its start.
    #[must_use]
    pub fn name(mut self, name: ProcessName) -> Self {
        self.begin.name = Some(name);
        self
    }

    /// Delivers exit signals as [`Signal::Exit`](partisan_proto::Signal::Exit) from the start.
    #[must_use]
    pub const fn trap_exit(mut self) -> Self {
        self.begin.trap_exit = true;
        self
    }

    /// Links the process to `parent` from its start (`spawn_link`).
    #[must_use]
    pub fn linked_to(mut self, parent: &Process) -> Self {
        self.begin.link = Some(parent.id().serial);
        self
    }

    /// Limits the mailbox to this many messages and bytes, each at least 1. The default limits are
    /// [`DriverConfig::mailbox_messages`](crate::DriverConfig) and `mailbox_bytes`.
    #[must_use]
    pub fn mailbox(mut self, messages: usize, bytes: usize) -> Self {
        self.mailbox = Some((messages.max(1), bytes.max(1)));
        self
    }
}

/// A value with which the code of a process may return.
///
/// `()` becomes [`ExitReason::Normal`]. An error becomes [`ExitReason::Other`] with its text, cut
/// to [`MAX_REASON`](partisan_proto::types::MAX_REASON) bytes.
pub trait IntoExitReason {
    /// The exit reason of the process.
    fn into_exit_reason(self) -> ExitReason;
}

impl IntoExitReason for () {
    fn into_exit_reason(self) -> ExitReason {
        ExitReason::Normal
    }
}

impl IntoExitReason for ExitReason {
    fn into_exit_reason(self) -> ExitReason {
        self
    }
}

impl<T: IntoExitReason, E: fmt::Display> IntoExitReason for Result<T, E> {
    fn into_exit_reason(self) -> ExitReason {
        match self {
            Ok(end) => end.into_exit_reason(),
            Err(error) => ExitReason::from_text(&error.to_string()),
        }
    }
}

/// A process that is being created.
#[derive(Debug)]
pub(crate) struct Spawn {
    pub(crate) state: Arc<ProcessState>,
    pub(crate) begin: interface::SpawnOptions,
    pub(crate) start: Start,
    /// The process that ends this one when the node stops.
    pub(crate) supervisor: Option<Serial>,
}

impl Spawn {
    pub(crate) const fn new(
        state: Arc<ProcessState>,
        begin: interface::SpawnOptions,
        start: Start,
    ) -> Self {
        Self { state, begin, start, supervisor: None }
    }
}

/// What to do once the core knows the process.
pub(crate) enum Start {
    /// Nothing: this is the process of the node itself.
    Nothing,
    /// Run this task.
    Task(Task, oneshot::Sender<Result<(), NodeError>>),
    /// Return the handle to the caller.
    Hand(Box<Process>, oneshot::Sender<Result<Process, NodeError>>),
    /// Run this task for another node, when that node permits it.
    For(Task, RemoteSpawn),
}

impl fmt::Debug for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "Nothing",
            Self::Task(..) => "Task",
            Self::Hand(..) => "Hand",
            Self::For(..) => "For",
        })
    }
}

/// The task of a process.
pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Tells the event loop that a process has ended, when this is dropped. That happens exactly once,
/// in whichever way the code of the process ends.
#[derive(Debug)]
pub(crate) struct ExitNotifier {
    operations: OperationSender,
    process: Serial,
    reason: ExitReason,
}

impl ExitNotifier {
    pub(crate) const fn new(
        operations: OperationSender,
        process: Serial,
        reason: ExitReason,
    ) -> Self {
        Self { operations, process, reason }
    }
}

impl Drop for ExitNotifier {
    fn drop(&mut self) {
        let reason = std::mem::replace(&mut self.reason, ExitReason::Normal);
        self.operations.end(self.process, ProcessAct::Ended(reason));
    }
}

/// Kills a process when this is dropped, unless it was released.
#[derive(Debug)]
pub(crate) struct KillOnDrop {
    operations: OperationSender,
    process: Option<ProcessId>,
}

impl KillOnDrop {
    pub(crate) fn new(node: &Node, process: ProcessId) -> Self {
        Self { operations: node.shared.operations.clone(), process: Some(process) }
    }

    /// Lets the process go on.
    pub(crate) const fn release(&mut self) {
        self.process = None;
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(process) = self.process {
            let act = ProcessAct::Exit { target: process.into(), reason: ExitReason::Kill };
            self.operations.end(Serial::NODE, act);
        }
    }
}

/// The code of a process, which returns the reason of its end.
pub(crate) type CodeOfProcess = Pin<Box<dyn Future<Output = ExitReason> + Send>>;

/// The task that runs the code of a process. A panic ends only this process.
pub(crate) fn run_to_exit<F, Fut>(process: Process, run: F) -> Task
where
    F: FnOnce(Process) -> Fut + Send + 'static,
    Fut: Future<Output: IntoExitReason> + Send + 'static,
{
    let (id, operations) = (process.id(), process.operations().clone());
    let code = async move { run(process).await.into_exit_reason() };
    task((id, operations), Box::pin(code))
}

/// The task that runs this code.
pub(crate) fn task((id, operations): (ProcessId, OperationSender), code: CodeOfProcess) -> Task {
    // The reason if this is dropped before the code returns: then the task was aborted.
    let exit_notifier = ExitNotifier::new(operations, id.serial, ExitReason::Killed);
    Box::pin(Running { code, id, exit_notifier })
}

/// A process that runs. An `async` block would take more than twice the memory.
struct Running {
    /// Dropped before the event loop is told of the end.
    code: CodeOfProcess,
    id: ProcessId,
    exit_notifier: ExitNotifier,
}

impl Future for Running {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.exit_notifier.reason = match ready!(poll_caught(self.code.as_mut(), cx)) {
            Ok(reason) => reason,
            Err(text) => {
                tracing::error!(process = %self.id, panic = text, "a process panicked");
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

fn poll_caught<T>(
    future: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    cx: &mut Context<'_>,
) -> Poll<Result<T, String>> {
    match catch_unwind(AssertUnwindSafe(|| future.poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic_text(&*panic))),
    }
}
