//! Functions that other nodes may call by name, and processes that they may spawn.
//!
//! Modeled on `partisan_rpc` and `partisan_erpc`, with the failure classes of Erlang's `erpc`.

mod held_spawn;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::driver::built_in::{
    IS_ALIVE, PROCESS_INFO, PROCESSES, SPAWN, SpawnRequest, WHEREIS,
};
use partisan_proto::interface::{Call, Lane, ProcessAct, Server};
use partisan_proto::internals::call::SharedCallers;
use partisan_proto::processes::behaviour::supervisor::Place;
use partisan_proto::types::{CallError, Failure, ReadError, RequestId, read_whole, write_checked};
use partisan_proto::{CommandError, ExitReason, NodeId, ProcessId, ProcessName};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::held_spawn::HeldSpawn;
use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError, RequestHandle};
use crate::api::process::spawn::run_to_exit;
use crate::api::process::{IntoExitReason, Process, ProcessInfo, SpawnOptions};
use crate::api::sending::Recipient;
use crate::driver::calls::PendingCall;
use crate::driver::processes::operations::LoopPermit;
use crate::driver::rpc::functions::{Factory, typed};
use crate::driver::rpc::runners::REQUEST;
use crate::types::error::NodeError;
use crate::types::panics::Contained;
use crate::types::refusals::Refusals;

/// Places a supervised child on another node, which must have registered the child's code with
/// [`Node::register_spawnable`]: see
/// [`ChildSpec::remote`](crate::api::behaviour::ChildSpec::remote).
///
/// The child is linked to its supervisor before it runs. So it exits with the supervisor, and when
/// its node loses the connection to it, which includes a
/// [broken lane](crate::manual::messaging#confirm-that-casts-arrived) that may have lost a message. A child that traps exits must return when it gets that
/// [`Signal::Exit`](partisan_proto::Signal::Exit). If it might not, use a
/// [host](crate::api::behaviour::supervisor::Place::host), which kills it after a timeout.
///
/// # Errors
/// [`RequestError::Encode`]; [`RequestError::Name`] if the name is not valid.
pub fn spawn_place<T: Serialize + ?Sized>(
    node: NodeId,
    name: &str,
    argument: &T,
    options: SpawnOptions,
) -> Result<Place, RequestError> {
    let held = true;
    Ok(spawn_request(name, argument, options, held)?.into_place(node))
}

/// Builds a remote spawn request. With `held`, the process does not start until it is released: see
/// [`RemoteSpawn`](partisan_proto::driver::built_in::RemoteSpawn).
fn spawn_request(
    spawnable: &str,
    argument: &(impl Serialize + ?Sized),
    options: SpawnOptions,
    held: bool,
) -> Result<SpawnRequest, RequestError> {
    let argument = write_checked(argument).map_err(RequestError::Encode)?.into();
    Ok(SpawnRequest {
        spawnable: ProcessName::new(spawnable)?,
        argument,
        name: options.begin.name,
        trap_exit: options.begin.trap_exit,
        mailbox: options.mailbox.map(|(messages, bytes)| (messages as u64, bytes as u64)),
        held,
    })
}

pub(super) fn function(node: impl Into<Recipient>, name: &str) -> Result<Server, RequestError> {
    Ok(Server::Function(node.into().id(), ProcessName::new(name)?))
}

/// # Functions
impl Node {
    /// Registers a function that any node, including this one, can call by name. Concurrent
    /// requests run in separate tasks, so a slow one does not delay others. At most
    /// [`DriverConfig::running_functions`](crate::settings::DriverConfig::running_functions) run at a time.
    ///
    /// A function that hangs uses up that limit. Calls to the node's other functions then fail with `Overloaded` too,
    /// and casts wait. So put a timeout inside each function, for example from [`Node::time_left`].
    ///
    /// The caller gets the result of `run`. An `Err` arrives as [`Failure::Thrown`];
    /// [`RequestError::thrown`] decodes it. A panic arrives as [`Failure::Exited`] with
    /// [`ExitReason::Panicked`].
    ///
    /// If `run` captures a handle of the node, the node does not stop when its other handles are
    /// dropped. Call [`Node::shutdown`] then.
    ///
    /// # Errors
    /// [`NodeError::Registered`] if the name is in use; `BadName`; `ReservedName` for a name that
    /// begins with `partisan.`; `Stopped`.
    pub fn register_function<T, R, E, F, Fut>(&self, name: &str, run: F) -> Result<(), NodeError>
    where
        T: DeserializeOwned,
        R: Serialize,
        E: Serialize,
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<R, E>> + Send + 'static,
    {
        self.driver.add_function(name, typed(run))
    }

    /// Calls a function on a node and waits for its result (`rpc:call/5`).
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call. A function that has begun still runs to its end.
    ///
    /// # Errors
    /// [`RequestError`], which contains the class of the failure.
    pub async fn rpc<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: impl Into<CallOptions>,
    ) -> Result<R, RequestError> {
        self.budget.spend().await;
        self.call(function(node, name)?, argument, options).await
    }

    /// Like [`Node::register_function`], for a function that takes and returns bytes.
    ///
    /// # Errors
    /// As [`Node::register_function`].
    pub fn register_function_bytes<F, Fut>(&self, name: &str, run: F) -> Result<(), NodeError>
    where
        F: Fn(Bytes) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Bytes, Failure>> + Send + 'static,
    {
        let run = Contained::new("a function", run);
        self.driver.add_function(name, Arc::new(move |payload| Box::pin(run(payload))))
    }

    /// Removes a registered function. Calls in progress go on, and queued casts still run. Returns
    /// whether there was such a function.
    pub fn unregister_function(&self, name: &str) -> bool {
        self.driver.functions.remove(name)
    }

    /// Called from a registered function, returns the time until its caller's timeout, or zero if
    /// the caller no longer waits. A running function is never canceled, so one that has waited for
    /// a resource can check this before it continues.
    ///
    /// Returns `None` in any other task, and for a call without a timeout.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        self.driver.time_left(&REQUEST.try_get().ok()??)
    }

    /// Like [`Node::rpc`], with raw bytes as argument and result.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn rpc_bytes(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: Bytes,
        options: impl Into<CallOptions>,
    ) -> Result<Bytes, RequestError> {
        self.budget.spend().await;
        self.call_bytes(function(node, name)?, argument, options).await
    }

    /// Calls a function whose result can be awaited later (`rpc:async_call/4`).
    /// [`RequestHandle::answer`] corresponds to `yield`, [`RequestHandle::wait`] to `nb_yield`.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`] when the request could not be sent.
    pub async fn rpc_async<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: impl Into<CallOptions>,
    ) -> Result<RequestHandle<R>, RequestError> {
        self.budget.spend().await;
        self.send_request(function(node, name)?, argument, options).await
    }

    /// Calls a function and ignores its result (`rpc:cast/4`). This waits while the send queue of its
    /// lane is full. If the lane is about to open, the request is queued for it. The timeout limits only
    /// each of these waits.
    ///
    /// Casts take up to seven eighths of their node's
    /// [`running_functions`](crate::settings::DriverConfig::running_functions). It queues further
    /// ones, and starts them in FIFO order. The queue holds 64 MiB, where a cast counts 256 bytes
    /// more than its argument. Beyond that, the node refuses casts. A call may overtake a queued cast.
    /// Otherwise, requests with one channel and ordering key begin in order.
    ///
    /// `Ok` does not mean that the function runs. A cast that another node refuses, or that cannot
    /// be sent, is logged and counted among this node's [losses](crate::operations::LossCause). This node
    /// also logs a warning if the function does not exist, cannot decode the argument or returns an
    /// error, provided that it learns of that within the timeout. For a cast that was queued, the
    /// function's node logs that warning.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    ///
    /// # Errors
    /// [`RequestError`] if the name or the argument is invalid, or if this node has stopped.
    /// [`CallError::NotSent`] if its lane is still full at the timeout.
    /// [`Failure::Overloaded`] if its lane sheds load, `calls.max_waiting_bytes` are already
    /// queued for it, or this node refuses a cast to its own function.
    /// [`CallError::TooManyCalls`] at `calls.max_asked`, toward which
    /// a cast counts until it is queued, has run or has timed out.
    pub async fn rpc_cast<T: Serialize + ?Sized>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: impl Into<CallOptions>,
    ) -> Result<(), RequestError> {
        self.budget.spend().await;
        let payload = write_checked(argument).map_err(RequestError::Encode)?;
        let server = function(node, name)?;
        let options = options.into();
        let (timeout, lane) = (options.timeout, options.lane());

        // A cast that waited in the call table instead could expire after its sender has gone on.
        let to = server.node();
        let mut _turn = None;
        if self.driver.full_lane_for_calls(to, lane).is_some() {
            let capacity = Box::pin(self.driver.wait_for_call_capacity(to, lane));
            let turn = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), capacity).await;
            _turn = Some(turn.map_err(|_| CallError::NotSent(CommandError::QueueFull(to)))?);
        }

        let own = &self.driver.own;
        self.in_order().await;
        own.gone().map_or(Ok(()), Err)?;
        let request = RequestId::of_cast(own.id.serial, own.number());
        let call = Call { request, server, payload, timeout, lane };
        let is_cast = true;
        let mut cast = PendingCall::any(Arc::clone(&self.driver), &self.order, call, is_cast).await;
        // A cast has an outcome only if it was rejected.
        match std::future::poll_fn(|task| cast.poll(task)).await {
            Some(Ok(Err(refusal))) => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Calls a function on several nodes at the same time, with one timeout for all
    /// (`rpc:multicall/5`). Returns the results in the order of `nodes`.
    ///
    /// See [which way to call](Node#choose-a-way-to-call).
    pub async fn rpc_multicall<T: Serialize + ?Sized, R: DeserializeOwned>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        name: &str,
        argument: &T,
        options: impl Into<CallOptions>,
    ) -> Vec<(NodeId, Result<R, RequestError>)> {
        self.budget.spend().await;
        let name = match ProcessName::new(name) {
            Ok(name) => name,
            Err(error) => {
                return nodes.into_iter().map(|node| (node, Err(error.into()))).collect();
            }
        };
        let servers = nodes.into_iter().map(|node| Server::Function(node, name.clone()));
        self.call_all(servers.collect(), argument, options.into()).await
    }
}

/// # Processes of other nodes
impl Node {
    /// The process that is registered under a name on another node (`whereis/1` there).
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn whereis_on(
        &self,
        node: impl Into<Recipient>,
        name: &ProcessName,
        options: impl Into<CallOptions>,
    ) -> Result<Option<ProcessId>, RequestError> {
        self.rpc(node, WHEREIS, name, options).await
    }

    /// All processes that run on a node (`processes/0` there).
    ///
    /// # Errors
    /// [`RequestError`]; [`Failure::AnswerTooLarge`] when there are too many processes for one
    /// reply.
    pub async fn processes_on(
        &self,
        node: impl Into<Recipient>,
        options: impl Into<CallOptions>,
    ) -> Result<Vec<ProcessId>, RequestError> {
        self.rpc(node, PROCESSES, &(), options).await
    }

    /// Whether a process on this node or another one is running (`is_process_alive/1`).
    ///
    /// # Errors
    /// [`RequestError`] if the call to its node fails.
    pub async fn is_alive(&self, process: ProcessId) -> Result<bool, RequestError> {
        self.rpc(process.node, IS_ALIVE, &process, CallOptions::default()).await
    }

    /// Information about a process on this node or another one (`process_info/1`). `None` if it is
    /// not running.
    ///
    /// # Errors
    /// [`RequestError`] if the call to its node fails.
    pub async fn process_info(
        &self,
        process: ProcessId,
    ) -> Result<Option<ProcessInfo>, RequestError> {
        self.rpc(process.node, PROCESS_INFO, &process, CallOptions::default()).await
    }

    /// Registers code that other nodes can spawn as a process of this node, by name and with an
    /// argument.
    ///
    /// # Errors
    /// As [`Node::register_function`].
    pub fn register_spawnable<T, F, Fut>(&self, name: &str, run: F) -> Result<(), NodeError>
    where
        T: DeserializeOwned + Send + 'static,
        F: Fn(Process, T) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output: IntoExitReason> + Send + 'static,
    {
        self.driver.functions.add_factory(name, spawnable(run))
    }

    /// Removes code registered with [`Node::register_spawnable`]. Its processes keep running.
    /// Returns whether the name was registered.
    pub fn unregister_spawnable(&self, name: &str) -> bool {
        self.driver.functions.remove_factory(name)
    }

    /// Spawns a process on a node, by the name under which its code is registered there
    /// (`spawn/4`). A link in `options` is ignored; use [`Process::spawn_link_on`] for that.
    ///
    /// # Cancel safety
    /// If the future is dropped, the process may still start.
    ///
    /// # Errors
    /// [`RequestError`]; [`Failure::NoFunction`] when nothing is registered under that name;
    /// [`Failure::Exited`] with the reason when the process could not start.
    pub async fn spawn_on<T: Serialize + ?Sized>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: SpawnOptions,
    ) -> Result<ProcessId, RequestError> {
        let node = node.into().id();
        let held = false;
        let request = spawn_request(name, argument, options, held)?;
        self.driver.canceled_spawns.await_name(node, request.name.as_ref()).await;
        self.rpc(node, SPAWN, &request, CallOptions::default()).await
    }
}

impl Process {
    /// Spawns a process on a node, linked to this process from its start (`spawn_link/4`).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the process ends without running, and
    /// this process gets no signal. A retry from this node waits until the name is free. Only if
    /// the reply to the spawn takes longer than 5 s does the process stay suspended, until this
    /// process exits.
    ///
    /// # Errors
    /// As [`Node::spawn_on`].
    pub async fn spawn_link_on<T: Serialize + ?Sized>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: SpawnOptions,
    ) -> Result<ProcessId, RequestError> {
        let (held, permit) = self.spawn_held(node, name, argument, options).await?;
        let link = ProcessAct::Link(held);
        Ok(self.release(held, permit, link))
    }

    /// Spawns a process on a node, monitored by this process from its start (`spawn_monitor/4`).
    /// Returns its identifier and the monitor's ID.
    ///
    /// # Cancel safety
    /// As [`Process::spawn_link_on`].
    ///
    /// # Errors
    /// As [`Node::spawn_on`].
    pub async fn spawn_monitor_on<T: Serialize + ?Sized>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: SpawnOptions,
    ) -> Result<(ProcessId, u64), RequestError> {
        let (held, permit) = self.spawn_held(node, name, argument, options).await?;
        let number = self.state().number();
        // This fails only if this process has exited, which also ends the held one.
        _ = self.state().expect(number);
        let target = held.into();
        let monitor =
            ProcessAct::Monitor { number, target, lane: Lane::default(), tag: 0, alias: None };
        Ok((self.release(held, permit, monitor), number))
    }

    /// Spawns a process that does not start until it is released, so that it cannot exit before the
    /// link or the monitor is in place. Also waits for the capacity that [`Process::release`]
    /// needs.
    async fn spawn_held<T: Serialize + ?Sized>(
        &self,
        node: impl Into<Recipient>,
        name: &str,
        argument: &T,
        options: SpawnOptions,
    ) -> Result<(ProcessId, LoopPermit<'_>), RequestError> {
        let node = node.into().id();
        let held = true;
        let request = spawn_request(name, argument, options, held)?;
        self.node().driver.canceled_spawns.await_name(node, request.name.as_ref()).await;

        let reply =
            self.send_request(function(node, SPAWN)?, &request, CallOptions::default()).await?;
        let mut spawn = HeldSpawn::new(self.node(), (node, request.name), reply);
        let process = spawn.process().await?;

        self.node().wait_for_signal_capacity(node, Lane::default()).await;
        let permit = self.operations().room(0).await;
        spawn.keep();
        Ok((process, permit))
    }

    /// Performs `watch`, and starts the held process. This does not wait, so both happen or
    /// neither.
    fn release(&self, held: ProcessId, permit: LoopPermit<'_>, watch: ProcessAct) -> ProcessId {
        let sender = self.node().order.sender();
        let start = ProcessAct::Exit { target: held.into(), reason: ExitReason::Normal };
        // These fail when the node has stopped; `receive` reports that to the process.
        _ = permit.act(sender, self.id().serial, watch);
        _ = self.operations().reserve_now(0).act(sender, self.id().serial, start);
        held
    }
}

/// Wraps a typed process function in a factory that decodes its argument.
fn spawnable<T, F, Fut>(run: F) -> Factory
where
    T: DeserializeOwned + Send + 'static,
    F: Fn(Process, T) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output: IntoExitReason> + Send + 'static,
{
    let run = Contained::new("a spawnable", run);
    let refusals = Refusals::default();
    Arc::new(move |argument| {
        let argument: T = read_whole(argument).map_err(ReadError::from).inspect_err(|error| {
            refusals.log("a spawnable has refused its argument", error, std::any::type_name::<T>());
        })?;
        let run = F::clone(&run);
        Ok(Box::new(move |driver, requests, state| {
            let process = Process::new(Node::new(driver, requests), state);
            process.state().mailbox.set_label(|| std::any::type_name::<F>().into());
            run_to_exit(process, move |process| run(process, argument))
        }))
    })
}
