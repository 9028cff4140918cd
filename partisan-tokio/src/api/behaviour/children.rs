//! The children of supervisors: async tasks, and children that are started on request.

use std::any::{Any, type_name};
use std::fmt;
use std::sync::Arc;

use partisan_proto::processes::behaviour::supervisor::{Answer, Ask};
use partisan_proto::processes::behaviour::{ChildSpec, Started, Supervisor};
use partisan_proto::processes::{self, Actor, ActorContext};
use partisan_proto::types::{CallError, Failure, SelfDescribing, read_whole, write_whole};
use partisan_proto::{ExitReason, ProcessId, Signal};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ServerHandle, ServerStartError};
use crate::api::calls::RequestError;
use crate::api::process::spawn::{ChildTask, run_to_exit};
use crate::api::process::{Input, IntoExitReason, Process};

impl ServerHandle<Supervisor> {
    /// Starts another child, and returns its process (`supervisor:start_child/2`).
    ///
    /// [`Supervisor::dynamic`] finds the specification for `id`; with `SimpleOneForOne`, `id` is
    /// ignored. The child gets `args` at each start: a [`task_child`] as a value, and
    /// [`ChildSpec::with_args`] or [`ChildSpec::remote`] as bytes for [`SelfDescribing::read`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the child may still start, and is then supervised.
    ///
    /// # Errors
    /// [`ServerStartError::Child`], [`ServerStartError::Ignored`]. After
    /// [`ServerStartError::Request`], such as the [handle's timeout](Self::with_timeout), the child
    /// may still start.
    pub async fn start_child<A: Serialize + ?Sized>(
        &self,
        id: &str,
        args: &A,
    ) -> Result<ProcessId, ServerStartError> {
        let args = write_whole(&SelfDescribing(args)).map_err(RequestError::Encode)?.into();
        let request = Ask::StartChild { id: id.to_owned(), args };
        let Answer::Started(started) =
            self.call(&request).await.map_err(ServerStartError::Request)?
        else {
            return Err(RequestError::Call(CallError::Failed(Failure::NotUnderstood)).into());
        };
        started.map_err(ServerStartError::Child)?.ok_or(ServerStartError::Ignored)
    }
}

/// Carries a task from its supervisor to the driver, which runs it instead of this actor.
struct Placeholder {
    task: Option<ChildTask>,
}

impl Actor for Placeholder {
    fn handle(&mut self, cx: &mut ActorContext<'_>, _: processes::Input) {
        cx.end(ExitReason::from_text("a task needs the tokio driver; supervise a server instead"));
    }

    fn take_task(&mut self) -> Option<Box<dyn Any>> {
        Some(Box::new(self.task.take()?))
    }
}

impl fmt::Debug for Placeholder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("task")
    }
}

/// Specifies a permanent child that is an async task, like one that
/// [`Node::spawn`](crate::Node::spawn) starts.
/// [The manual](crate::manual::processes#supervisors) has an example.
///
/// At each start, `run` gets a new process and the arguments of [`ServerHandle::start_child`], or
/// `()` if the child starts with its supervisor. The arguments travel as [`SelfDescribing`], and
/// the start fails unless their value fits `A`: a `u32` accepts `21_i32`, but not `-1` or `true`.
/// The supervisor does not wait for the task before it starts the next child.
///
/// To stop the child, the supervisor cancels the task and waits until it is dropped, so a task that
/// blocks its thread delays the supervisor. With [`ChildSpec::trap_exit`], the task receives
/// [`Signal::Exit`] instead, and must then return that signal's reason. If the supervisor itself is
/// killed, its parent waits up to 5 s for the old tasks to be dropped before it restarts it.
pub fn task_child<A, F, Fut>(id: impl Into<String>, run: F) -> ChildSpec
where
    A: DeserializeOwned + Send + 'static,
    F: Fn(Process, A) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: IntoExitReason> + Send + 'static,
{
    let run = Arc::new(run);
    ChildSpec::of_actor(id.into(), move |args, lifeline| {
        let run = Arc::clone(&run);
        let args = args.to_vec();
        let task: ChildTask = Box::new(move |process, supervisor| {
            process.state().mailbox.set_label(|| type_name::<F>().into());
            run_to_exit(process, move |mut process| async move {
                // The first local is dropped last.
                let _lifeline = lifeline;
                match start(&mut process, supervisor, &args).await {
                    Ok(args) => run(process, args).await.into_exit_reason(),
                    Err(reason) => reason,
                }
            })
        });
        Box::new(Placeholder { task: Some(task) })
    })
}

/// Decodes the arguments, and replies to the supervisor's start request.
async fn start<A: DeserializeOwned>(
    process: &mut Process,
    supervisor: ProcessId,
    args: &[u8],
) -> Result<A, ExitReason> {
    let is_from_supervisor = |input: &Input| match input {
        Input::Request(request) => request.reply_to.caller() == supervisor,
        Input::Signal(Signal::Exit { from, .. }) => *from == supervisor,
        _ => false,
    };
    let Some(Input::Request(request)) = process.receive_match(is_from_supervisor).await else {
        return Err(ExitReason::Shutdown);
    };

    let args = match args {
        // The child starts with its supervisor.
        [] => read_whole(args).ok(),
        _ => SelfDescribing::read(args).ok().map(|SelfDescribing(args)| args),
    };
    let args = args.ok_or_else(|| {
        let expected = type_name::<A>();
        ExitReason::from_text(&format!("the task takes `{expected}`; pass that to `start_child`"))
    })?;
    request
        .reply_bytes(write_whole(&Started::Running).unwrap_or_default())
        .await
        .map_err(|_| ExitReason::Shutdown)?;
    Ok(args)
}
