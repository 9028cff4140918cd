//! Processes: tokio tasks with an identity and a mailbox. Otherwise they follow the rules of
//! Erlang.
//!
//! ```
//! use partisan_tokio::process::{Input, Process};
//! use partisan_tokio::{Node, NodeName, Settings};
//!
//! async fn counter(mut process: Process) {
//!     let mut count = 0_u64;
//!     while let Some(input) = process.receive().await {
//!         match input {
//!             Input::Message(_) => count += 1,
//!             Input::Request(request) => drop(request.reply(&count).await),
//!             _ => {}
//!         }
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
//! let counter = node.spawn(counter).await?;
//! let mut down = node.monitor(counter).await?;
//! node.cast(counter, "one more").await;
//! let count: u64 = node.call(counter, "how many?", std::time::Duration::from_secs(5)).await?;
//! assert_eq!(count, 1);
//! node.exit(counter, partisan_tokio::ExitReason::Kill).await?;
//! assert_eq!(down.down().await.reason, partisan_tokio::ExitReason::Killed);
//! # node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! The same methods work between nodes. A [`ProcessId`] contains its node, and can be sent to other
//! nodes, in messages of the application directly or as a [`Reference`](crate::Reference).
//!
//! **The mailbox** is one bounded queue for messages and requests. When it is full, senders of
//! messages wait, as with a [`Mailbox`](crate::Mailbox), and requests are answered with
//! [`Failure::Overloaded`]. Signals always find room, since a process receives only those that it
//! asked for.
//!
//! **Order.** What one process does to another takes effect in the order in which it was done: messages,
//! requests, monitors, links and exit signals. Between nodes this holds for what takes the same lane (see
//! [`processes`](partisan_proto::processes)). A handle of a node counts as a process. A call to another node
//! and what another handle does afterwards have no order, and each clone is another handle. Methods that do
//! not wait, such as [`Node::try_send`], may overtake what the event loop has not performed yet. A step of an
//! actor is one unit.
//!
//! **The end.** A process ends when its code returns or panics, when it is killed, or when it
//! receives an exit signal that it does not trap. In the last two cases its task is dropped at the
//! point where it waits. When the node stops, its processes end in
//! [order](partisan_proto::processes::host::Stop), with [`ExitReason::Shutdown`]. Those that trap
//! exits get a signal first, and are killed after
//! [`DriverConfig::process_grace`](crate::DriverConfig::process_grace).
//!
//! **Blocking work** must not run in the task of a process. Use
//! [`spawn_blocking`](crate::behaviour::spawn_blocking) and await the result. When the process is killed while it waits, the work still runs to its end,
//! and its result is lost.
//!
//! Actors ([`partisan_proto::processes::Actor`]) run unchanged: see [`Node::spawn_actor`].

mod effects;
pub(crate) mod handle;
pub(crate) mod info;
pub(crate) mod input;
pub(crate) mod spawn;

pub use partisan_proto::interface::{MonitorOptions, NodeFilter, Signal};
pub use partisan_proto::types::Reference;

pub use handle::Process;
pub use info::ProcessInfo;
pub use input::{Input, Request};
pub use spawn::{IntoExitReason, SpawnOptions};
pub use watch::{Down, Monitor, NodeChange, NodeMonitor};

// The other types of its signatures.
#[doc(no_inline)]
pub use crate::api::{
    behaviour::{ServerHandle, ServerStartError, StartOptions},
    calls::{RequestError, RequestHandle},
    sending::Recipient,
};
#[doc(no_inline)]
pub use partisan_proto::{
    interface::{Alias, Lane},
    processes::{
        Actor,
        behaviour::{Behaviour, Engine},
    },
    types::{CloseReason, Failure, Instance, ReplyTo, Target, TraceParent},
};

use self::spawn::run_to_exit;
use crate::driver::processes::spawn::{ExitNotifier, Task};
use crate::driver::processes::{Gone, Operation, ProcessState, Spawn, Start};

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::types::MonitorId;
use partisan_proto::{ExitReason, ProcessAct, ProcessId, ProcessName, Serial};
use tokio::sync::oneshot;

use crate::api::Node;
use crate::driver::event_loop::LoopRequest;
use crate::types::error::NodeError;

/// # Processes
impl Node {
    /// Spawns a process (`spawn/1`): a task that runs `run`. The process ends when `run` returns.
    ///
    /// If this future is dropped before the node has seen the request, nothing is spawned. Otherwise the
    /// process runs, and only its name or [`Node::processes`] finds it.
    ///
    /// # Errors
    /// [`CommandError::TooManyProcesses`](crate::CommandError::TooManyProcesses), `Stopping`;
    /// [`NodeError::Stopped`].
    pub async fn spawn<F, Fut>(&self, run: F) -> Result<ProcessId, NodeError>
    where
        F: FnOnce(Process) -> Fut + Send + 'static,
        Fut: Future<Output: IntoExitReason> + Send + 'static,
    {
        self.spawn_with(SpawnOptions::default(), run).await
    }

    /// As [`Node::spawn`], with options.
    ///
    /// # Errors
    /// As [`Node::spawn`]; also `NameTaken` or [`NodeError::Registered`].
    pub async fn spawn_with<F, Fut>(
        &self,
        options: SpawnOptions,
        run: F,
    ) -> Result<ProcessId, NodeError>
    where
        F: FnOnce(Process) -> Fut + Send + 'static,
        Fut: Future<Output: IntoExitReason> + Send + 'static,
    {
        self.spawn_task(options, |process| run_to_exit(process, run)).await
    }

    pub(crate) async fn spawn_task(
        &self,
        options: SpawnOptions,
        task_of: impl FnOnce(Process) -> Task,
    ) -> Result<ProcessId, NodeError> {
        let state = self.new_process(self.driver.serial(), &options);
        let task = task_of(Process::new(self.clone(), Arc::clone(&state)));
        let (reply, spawned) = oneshot::channel();
        let id = state.id;
        self.submit_spawn(Spawn::new(state, options.begin, Start::Task(task, reply))).await?;
        spawned.await.map_err(|_| NodeError::Stopped)??;
        Ok(id)
    }

    /// Turns the calling code into a process, which ends when the returned [`Process`] is dropped.
    /// Useful in `main`, in tests and in tasks that run already. If this future is dropped, no process is left.
    ///
    /// # Errors
    /// As [`Node::spawn_with`].
    pub async fn attach(&self, options: SpawnOptions) -> Result<Process, NodeError> {
        let state = self.new_process(self.driver.serial(), &options);
        let notifier =
            ExitNotifier::new(self.driver.operations.clone(), state.id.serial, ExitReason::Normal);
        let (reply, attached) = oneshot::channel();
        let start = Start::Attach(notifier, reply);
        self.submit_spawn(Spawn::new(Arc::clone(&state), options.begin, start)).await?;
        let notifier = attached.await.map_err(|_| NodeError::Stopped)??;
        Ok(Process::new(self.clone(), state).ending_with(notifier))
    }

    /// Whether a message or a call that goes straight to a process could overtake something that the event
    /// loop has not performed yet.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.order.is_behind() || self.driver.operations.has_signals()
    }

    /// Waits until nothing can be overtaken.
    pub(crate) async fn in_order(&self) {
        if self.is_behind() {
            // This fails when the node has stopped; then there is no order to keep.
            let _ = self.driver.operations.ask(Operation::Barrier).await;
        }
    }

    pub(crate) fn new_process(&self, serial: Serial, options: &SpawnOptions) -> Arc<ProcessState> {
        let state = self.driver.new_process(serial, options.mailbox);
        if let Some(label) = &options.label {
            state.mailbox.set_label(|| label.clone());
        }
        state
    }

    pub(crate) async fn submit_spawn(&self, spawn: Spawn) -> Result<(), NodeError> {
        Ok(self.driver.operations.room(0).await.submit(Operation::Spawn(Box::new(spawn)))?)
    }

    /// The process that is registered under a name on this node (`whereis/1`). [`Node::whereis_on`]
    /// asks another node.
    #[must_use]
    pub fn whereis(&self, name: &str) -> Option<ProcessId> {
        self.driver.operations.await_step();
        self.driver.mailboxes.whereis(name).map(|serial| self.process_id(serial))
    }

    /// All names that are registered for processes on this node, sorted (`registered/0`).
    #[must_use]
    pub fn registered(&self) -> Vec<(ProcessName, ProcessId)> {
        self.driver.operations.await_step();
        let directory = self.driver.mailboxes.directory.read();
        let known = directory.registered().filter_map(|(name, serial)| {
            Some((ProcessName::new(name).ok()?, self.process_id(serial)))
        });
        known.collect()
    }

    /// All processes that run on this node (`processes/0`).
    #[must_use]
    pub fn processes(&self) -> Vec<ProcessId> {
        self.driver.operations.await_step();
        let directory = self.driver.mailboxes.directory.read();
        directory.processes().map(|(serial, _)| self.process_id(serial)).collect()
    }

    pub(crate) fn process_id(&self, serial: Serial) -> ProcessId {
        ProcessId { node: self.id, birth: self.driver.mailboxes.birth(), serial }
    }

    /// The number of calls from this node that wait for an answer, and the number of requests that
    /// this node has not answered yet.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    #[cfg_attr(not(api_check), doc(hidden))]
    pub async fn calls_under_way(&self) -> Result<(usize, usize), NodeError> {
        self.ask_loop(LoopRequest::Calls).await
    }

    /// Registers a process of this node under a name until the process ends (`register/2`). It may get the
    /// name although this future is dropped.
    ///
    /// # Errors
    /// `NameTaken`; [`NodeError::Registered`] when a mailbox has the name; `NoSuchProcess`.
    pub async fn register_process(
        &self,
        name: ProcessName,
        process: ProcessId,
    ) -> Result<(), NodeError> {
        let serial = process.serial;
        if process != self.process_id(serial) {
            return Err(crate::CommandError::NoSuchProcess(serial).into());
        }
        self.driver.operations.ask(|reply| Operation::Register(serial, name, reply)).await?
    }

    /// Removes the name of a process (`unregister/1`). That may happen although this future is dropped.
    ///
    /// # Errors
    /// [`CommandError::NameUnknown`](crate::CommandError::NameUnknown).
    pub async fn unregister(&self, name: ProcessName) -> Result<(), NodeError> {
        self.driver.operations.ask(|reply| Operation::Unregister(name, reply)).await?
    }

    /// Sends an exit signal to a process (`exit/2`). It is not an error when the process does not
    /// exist.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn exit(
        &self,
        target: impl Into<Target>,
        reason: ExitReason,
    ) -> Result<(), NodeError> {
        let target = target.into();
        self.signal_room(target.node()).await;
        let act = ProcessAct::Exit { target, reason };
        Ok(self.driver.operations.act(self.order.sender(), Serial::NODE, act).await?)
    }

    /// Answers a request that was sent to another process (`gen:reply/2`). Only the first answer
    /// counts; a later one is dropped by the caller's node.
    ///
    /// # Errors
    /// [`RequestError::Stopped`] when the node has stopped.
    pub async fn reply(
        &self,
        reply_to: ReplyTo,
        result: Result<Bytes, Failure>,
    ) -> Result<(), RequestError> {
        self.budget.spend().await;
        Ok(self.driver.reply(self.order.sender(), reply_to, result).await?)
    }
}

/// Expects the signal with this number until this is dropped, or for good after
/// [`ExpectedSignal::keep`].
#[derive(Debug)]
pub(crate) struct ExpectedSignal<'a> {
    state: &'a ProcessState,
    number: Option<u64>,
}

impl<'a> ExpectedSignal<'a> {
    pub(crate) fn new(state: &'a ProcessState, number: u64) -> Result<Self, Gone> {
        state.expect(number)?;
        Ok(Self { state, number: Some(number) })
    }

    /// Adds a monitor to the options with which a process is spawned. Its signal goes to the
    /// process of `state`.
    pub(crate) fn monitor(
        state: &'a ProcessState,
        options: &mut SpawnOptions,
    ) -> Result<(Self, u64), NodeError> {
        let number = state.number();
        let expected = Self::new(state, number)?;
        options.begin.monitor = Some(MonitorId { owner: state.id.serial, number });
        Ok((expected, number))
    }

    pub(crate) fn keep(mut self) {
        self.number = None;
    }
}

impl Drop for ExpectedSignal<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.state.forget(number);
        }
    }
}

// Last, for the order on the page of `Node`.
pub(crate) mod actor;
pub(crate) mod watch;
