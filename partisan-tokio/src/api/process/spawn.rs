//! Spawn options, and the conversion of a process's return value to an exit reason.

use std::borrow::Cow;
use std::fmt;

use partisan_proto::{ExitReason, ProcessId, ProcessName, interface};

use super::Process;
use crate::driver::processes::spawn::{Task, task};

/// How a process starts. By default it has no name and no link, and its mailbox is as large as
/// those of [`Node::register`](crate::Node::register).
#[derive(Clone, Debug, Default)]
pub struct SpawnOptions {
    pub(crate) begin: interface::SpawnOptions,
    pub(crate) mailbox: Option<(usize, usize)>,
    pub(crate) label: Option<Cow<'static, str>>,
}

impl SpawnOptions {
    /// Registers the process under this name from its start.
    #[must_use]
    pub fn name(mut self, name: ProcessName) -> Self {
        self.begin.name = Some(name);
        self
    }

    /// Names the process in [overviews](crate::Node::overview), as in `connection of ada`
    /// (`proc_lib:set_label/1`). A label need not be unique. It defaults to the actor's type name
    /// or the task's function name. A remote spawn ignores it.
    #[must_use]
    pub fn label(mut self, label: impl Into<Cow<'static, str>>) -> Self {
        self.label = Some(label.into());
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
    /// [`DriverConfig::mailbox_messages`](crate::settings::DriverConfig) and `mailbox_bytes`.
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

/// Creates the task of a supervised child, given its process and its supervisor.
pub(crate) type ChildTask = Box<dyn FnOnce(Process, ProcessId) -> Task + Send>;

/// The task that runs the code of a process.
pub(crate) fn run_to_exit<F, Fut>(process: Process, run: F) -> Task
where
    F: FnOnce(Process) -> Fut + Send + 'static,
    Fut: Future<Output: IntoExitReason> + Send + 'static,
{
    process.state().mailbox.set_label(|| std::any::type_name::<F>().into());
    let id = process.id();
    let operations = process.operations().clone();
    let code = async move { run(process).await.into_exit_reason() };
    task((id, operations), Box::pin(code))
}
