//! Processes: tokio tasks with an identity and a mailbox. Otherwise they follow the rules of
//! Erlang.
//!
//! ```
//! use partisan_tokio::process::{Input, Process};
//! use partisan_tokio::{Node, NodeName, Settings};
//!
//! async fn counter(mut process: Process) {
//!     let mut count = 0_u64;
//!     while let Some(input) = process.recv().await {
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
//! The same methods work across nodes. A [`ProcessId`] includes its node, so you can send it to
//! other nodes, either directly in a message or as a [`Reference`](crate::process::Reference).
//!
//! **The mailbox** is one bounded queue for messages and requests. When it is full, it applies
//! backpressure to the senders of messages, as a [`Mailbox`](crate::Mailbox) does, and requests
//! fail with [`Failure::Overloaded`]. Signals are always accepted, because a process receives only
//! those that it asked for.
//!
//! **Ordering.** Messages, requests, monitors, links and exit signals from one process to another
//! take effect in FIFO order. Across nodes this holds for those that use the same lane (see
//! [`processes`](partisan_proto::processes)). The effects of one step of an actor form one unit.
//!
//! Each [`Node`] handle counts as a separate process, and so does each clone. A call to another
//! node is therefore not ordered with respect to what another handle does afterwards. Non-blocking
//! methods, such as [`Node::try_send`], may overtake operations that are still queued for the event
//! loop.
//!
//! **Exit.** A process exits when its code returns or panics, when it is killed, or when it
//! receives an exit signal that it does not trap. In the last two cases its task is dropped at its
//! current await point. When the node shuts down, it stops its processes in a defined
//! [order](partisan_proto::driver::stop::Stop), with [`ExitReason::Shutdown`]. A server handles its mailbox
//! and runs `terminate`, any other process that traps exits gets a signal, and any other task is canceled.
//!
//! **Blocking work** must not run in the task of a process. Use
//! [`spawn_blocking`](crate::behaviour::spawn_blocking) and await the result. If the process is
//! killed meanwhile, the work still runs to completion, and its result is discarded.
//!
//! Actors ([`partisan_proto::processes::Actor`]) run unchanged: see [`Node::spawn_actor`].
//!
//! **Cancellation.** If you drop the future of a spawn, the process may still run. In contrast,
//! nothing is left behind if you drop the future of `monitor`, `link`, `alias`, `attach`, the start
//! of a server, `spawn_link_on` or `spawn_monitor_on`. The manual has [the
//! rule](crate::manual::processes#cancel-safety).
//!
//! # Graceful shutdown
//!
//! The manual has [the rules](crate::manual::shutdown#when-a-node-stops), and
//! [`Stop`](partisan_proto::driver::stop::Stop) their details.
//!
//! `Node::leave` stops only keyed servers and lease holders, and only if the node has peers to hand
//! over to. A holder that its supervisor restarts meanwhile gets `Unavailable`, because the node
//! grants no new leases.
//!
//! # The API of each form
//!
//! All forms run on tokio and in the service simulator. Most also run without tokio, in the protocol simulator and in
//! your own event loop. Servers, state machines, supervisors and event managers are all actors.
//!
//! | To write | Use | Runs without tokio |
//! |---|---|---|
//! | a function that other nodes call by name | `Node::register_function`, `Node::rpc` | only a synchronous function, with `World::register_function` or `ProcessHost::register_function` |
//! | a process that is an `async` task | `Node::spawn` | no |
//! | a process that is a sans-IO state machine (an *actor*) | `Actor`, `Node::spawn_actor` | yes |
//! | a process that other nodes spawn by name | `Node::register_spawnable`, `Node::spawn_on` | only an `Actor`, with `World::register_spawnable` or `ProcessHost::register_spawnable` |
//! | a server with synchronous handlers | `GenServer`, `Node::start_server` | yes |
//! | a server with `async` handlers | `AsyncServer`, `Node::start_async_server` | yes |
//! | a state machine with timeouts and postponed events | `GenStatem`, `Node::start_statem` | yes |
//! | a supervisor, which restarts what crashed | `Supervisor`, `Node::start_supervisor` | yes |
//! | one source of events with many handlers | `EventManager`, `Node::start_event_manager` | yes |
//! | a group or a topic | `Node::group`, `Node::topic` | yes |
//! | a keyed server | `AsyncServer` or `GenServer`, `Keyed::start` | yes |
//!
//! Every node also serves built-in functions. Call them through the methods `whereis_on`, `is_alive`, `process_info`,
//! `processes_on`, `spawn_on` and `member_tags` of [`Node`].
//!
//! To receive broadcasts, a server calls `cx.subscribe` in its `init`, and a task calls `Process::subscribe`.
//!
//! # Busy loops
//!
//! A loop over sends or receives lets other tasks run, even if it never has to wait. It uses tokio's cooperative budget
//! for that, as a loop over tokio's channels does.
//!
//! - A loop that needs more than about 130 µs for each item yields after every 128 items, or after 192 when it has just
//!   become slow. So does a server with slow handlers, as it takes inputs from its mailbox.
//! - A loop that needs less than 16 µs for each operation yields after 4,096 sends, or after 128 batches from its
//!   mailbox, so that connections can write large batches. If it only casts to local servers, it yields when a mailbox
//!   is full.
//! - A loop between those speeds yields about every 20 ms.
//!
//! These rules also cover the reads and writes of a stream. The forwarder of a group or a topic yields after about
//! 65,000 copies, though not within one message.
//!
//! Once the budget is used up, an operation returns `Pending` although it could proceed, and so do the task's later
//! operations until it has yielded. So joined sends keep their order, and a biased `select!` keeps its bias. A branch
//! that has nothing to receive spends no budget. As with tokio's channels, `FuturesUnordered` and a `join_all` of more
//! than 30 futures can resume them in another order, so send in a loop if the order of so many matters.
//!
//! While a handler awaits, its server buffers later inputs, by default up to 1,024. It then handles them all before it
//! yields, unless a handler awaits or the server is a keyed one. On a runtime with several threads, each reply leaves
//! before the next of these inputs begins. On one thread and in an `Endpoint`, the replies travel only once the server
//! yields, so move work that blocks for long to `spawn_blocking`. They also leave together once the server has been
//! told to stop, or its node stops its processes, because a kill between two of them would prevent `terminate`.

mod effects;
pub(crate) mod handle;
pub(crate) mod info;
pub(crate) mod input;
mod skipped;
mod spare_effects;
pub(crate) mod spawn;

pub use partisan_proto::interface::{MonitorOptions, NodeFilter, Signal};
pub use partisan_proto::types::Reference;

pub use handle::Process;
pub use info::ProcessInfo;
pub use input::{Input, Request};
pub use spawn::{IntoExitReason, SpawnOptions};
pub use watch::{Down, Monitor, NodeChange, NodeMonitor};

// Other types that appear in this module's signatures.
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
use crate::driver::processes::{Gone, KillOnDrop, Operation, ProcessState, Spawn, Start};

use std::sync::Arc;

use bytes::Bytes;
use partisan_proto::interface::ProcessAct;
use partisan_proto::types::{MonitorId, Serial};
use partisan_proto::{ExitReason, ProcessId, ProcessName};
use tokio::sync::oneshot;

use crate::api::Node;
use crate::driver::event_loop::LoopRequest;
use crate::types::error::NodeError;

/// # Processes
impl Node {
    /// Spawns a process (`spawn/1`): a task that runs `run`. The process exits when `run` returns.
    ///
    /// # Cancel safety
    /// If the future is dropped before the node has seen the request, nothing is spawned. Otherwise
    /// the process runs, and you can find it only by name or with [`Node::processes`].
    ///
    /// # Errors
    /// [`CommandError::TooManyProcesses`](crate::membership::CommandError::TooManyProcesses), `TooManyLinks`, `Stopping`;
    /// [`NodeError::Stopped`].
    pub async fn spawn<F, Fut>(&self, run: F) -> Result<ProcessId, NodeError>
    where
        F: FnOnce(Process) -> Fut + Send + 'static,
        Fut: Future<Output: IntoExitReason> + Send + 'static,
    {
        self.spawn_with(SpawnOptions::default(), run).await
    }

    /// Like [`Node::spawn`], with options.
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
        let serial = self.driver.serial();
        self.spawn_numbered(serial, options, task_of).await?;
        Ok(self.process_id(serial))
    }

    /// Like [`Node::spawn_owned`], for any task.
    pub(crate) async fn spawn_owned_task(
        &self,
        options: SpawnOptions,
        task_of: impl FnOnce(Process) -> Task,
    ) -> Result<KillOnDrop, NodeError> {
        let serial = self.driver.serial();
        // The guard exists before the process does, because the event loop may spawn it while this
        // future waits to be polled. The kill follows the spawn in the same queue.
        let guard =
            KillOnDrop::new(&self.driver, self.process_id(serial)).linked_to(options.begin.link);
        self.spawn_numbered(serial, options, task_of).await?;
        Ok(guard)
    }

    async fn spawn_numbered(
        &self,
        serial: Serial,
        options: SpawnOptions,
        task_of: impl FnOnce(Process) -> Task,
    ) -> Result<(), NodeError> {
        let state = self.new_process(serial, &options);
        let task = task_of(Process::new(self.clone(), Arc::clone(&state)));

        let (reply, spawned) = oneshot::channel();
        self.submit_spawn(Spawn::new(state, options.begin, Start::Task(task, reply))).await?;
        spawned.await.map_err(|_| NodeError::Stopped)?
    }

    /// Turns the calling code into a process, which exits when the returned [`Process`] is dropped.
    /// This is useful in `main`, in tests and in tasks that are already running.
    ///
    /// If a panic drops it, it exits with [`ExitReason::Panicked`], and so do its linked processes. An aborted
    /// task looks like one that has returned, so its process exits with `Normal`, and they run on. If they must end
    /// with it, let them trap exits or monitor it.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no process is left behind, and its
    /// name is free for the next spawn or `attach`.
    ///
    /// # Errors
    /// As [`Node::spawn_with`].
    pub async fn attach(&self, options: SpawnOptions) -> Result<Process, NodeError> {
        Ok(self.attach_handle(options).await?.exiting_by_panic())
    }

    /// Like [`Node::attach`], for the process behind a handle of the library. A panic of the handle's owner is no
    /// failure of that process, so it always exits normally.
    pub(crate) async fn attach_handle(&self, options: SpawnOptions) -> Result<Process, NodeError> {
        let state = self.new_process(self.driver.serial(), &options);
        let mut guard = KillOnDrop::new(&self.driver, state.id).linked_to(options.begin.link);
        let (reply, attached) = oneshot::channel();
        self.submit_spawn(Spawn::new(Arc::clone(&state), options.begin, Start::Attach(reply)))
            .await?;
        attached.await.map_err(|_| NodeError::Stopped)??;
        guard.release();

        let notifier =
            ExitNotifier::new(self.driver.operations.clone(), state.id.serial, ExitReason::Normal);
        Ok(Process::new(self.clone(), state).ending_with(notifier))
    }

    /// Whether a message or a call on the fast path could overtake an earlier operation that is
    /// still queued for the event loop.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.order.is_behind() || self.driver.operations.has_signals()
    }

    /// Waits until the event loop has performed all operations that the fast path could overtake.
    pub(crate) async fn in_order(&self) {
        if self.is_behind() {
            // This fails only if the node has stopped, and then ordering no longer matters.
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

    /// Returns the number of in-flight calls from this node, and the number of requests that this
    /// node has not replied to yet.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    #[doc(hidden)]
    pub async fn calls_under_way(&self) -> Result<(usize, usize), NodeError> {
        self.query_loop(LoopRequest::Calls).await
    }

    /// Registers a local process under a name until the process exits (`register/2`). This may take
    /// effect even if the future is dropped.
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
            return Err(crate::membership::CommandError::NoSuchProcess(serial).into());
        }
        self.driver.operations.ask(|reply| Operation::Register(serial, name, reply)).await?
    }

    /// Unregisters a name (`unregister/1`). This may take effect even if the future is dropped.
    ///
    /// # Errors
    /// [`CommandError::NameUnknown`](crate::membership::CommandError::NameUnknown).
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
        self.wait_for_signal_capacity(target.node(), Lane::default()).await;
        let act = ProcessAct::Exit { target, reason };
        Ok(self.driver.operations.act(self.order.sender(), Serial::NODE, act).await?)
    }

    /// Replies to a request that another process received (`gen:reply/2`). The caller's node drops
    /// all replies but the first.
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

/// A guard that registers a process as expecting the signal with this ID. Dropping the guard undoes
/// the registration, unless [`ExpectedSignal::keep`] was called.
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

// Declared last, because rustdoc lists the methods of `Node` in source order.
pub(crate) mod actor;
pub(crate) mod watch;
