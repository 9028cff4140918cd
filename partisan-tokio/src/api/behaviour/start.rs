//! Starting servers.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::driver::host::SESSION_TAG;
use partisan_proto::interface::Lane;
use partisan_proto::processes::Actor;
use partisan_proto::processes::behaviour::gen_event::{Bus, EventManager};
use partisan_proto::processes::behaviour::{
    AsyncServer, AsyncServerProcess, Behaviour, Engine, EventManagerProcess, GenServer, GenStatem,
    Protocol, ServerProcess, ServerRef, Started, StatemProcess, Supervisor, SupervisorProcess,
    SystemRequest,
};
use partisan_proto::{ChannelId, CommandError, ProcessId, ProcessName};

use super::{ServerHandle, ServerStartError};
use crate::api::Node;
use crate::api::calls::{CallOptions, RequestError, RequestHandle, decoded};
use crate::api::process::actor::actor_task;
use crate::api::process::{ExpectedSignal, Process, SpawnOptions};
use crate::driver::processes::ProcessState;
use crate::types::error::NodeError;

/// Options for starting a server. By default it has no name and no link, its `init` has no timeout,
/// and its calls use the default channel.
#[derive(Clone, Debug, Default)]
pub struct StartOptions {
    spawn: SpawnOptions,
    timeout: Option<Duration>,
    lane: Lane,
}

impl StartOptions {
    /// Registers the server under this name.
    #[must_use]
    pub fn name(mut self, name: ProcessName) -> Self {
        self.spawn = self.spawn.name(name);
        self
    }

    /// Traps exit signals, so that `terminate` runs when the parent exits.
    #[must_use]
    pub fn trap_exit(mut self) -> Self {
        self.spawn = self.spawn.trap_exit();
        self
    }

    /// Sets the capacity of the mailbox: see [`SpawnOptions::mailbox`].
    #[must_use]
    pub fn mailbox(mut self, messages: usize, bytes: usize) -> Self {
        self.spawn = self.spawn.mailbox(messages, bytes);
        self
    }

    /// Kills the server when its `init` takes longer than this.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sends calls and casts on this channel. This applies to the handle that the start returns,
    /// and to its clones.
    #[must_use]
    pub const fn channel(mut self, channel: ChannelId) -> Self {
        self.lane.channel = channel;
        self
    }
}

impl From<ProcessName> for StartOptions {
    fn from(name: ProcessName) -> Self {
        Self::default().name(name)
    }
}

/// # Servers and supervisors
impl Node {
    /// Starts an [`AsyncServer`], such as one with an [`interface`](super::interface). Waits until
    /// its `before_start` has run.
    ///
    /// # Cancel safety
    /// As [`Node::start_server_with`].
    ///
    /// # Errors
    /// [`ServerStartError`].
    pub async fn start_async_server<S: AsyncServer>(
        &self,
        server: S,
    ) -> Result<ServerHandle<S>, ServerStartError> {
        self.start_server_with(StartOptions::default(), AsyncServerProcess::of_async(server)).await
    }

    /// Starts a server under a name, or with other [`StartOptions`], and waits until it has
    /// started. `server` is an [`AsyncServer`], a [`GenServer`], or any [`Behaviour`], such as a
    /// [`StatemProcess`].
    ///
    /// ```
    /// # use partisan_tokio::behaviour::interface;
    /// # use partisan_tokio::{Node, NodeName, ProcessName, Settings};
    /// # #[interface]
    /// # trait Counter { async fn add(&mut self, amount: u64) -> u64; }
    /// # #[derive(Debug)]
    /// # struct Total(u64);
    /// # #[interface]
    /// # impl Counter for Total { async fn add(&mut self, amount: u64) -> u64 { self.0 + amount } }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let host = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
    /// # let caller = host.clone();
    /// let name = ProcessName::new("counter")?;
    /// host.start_server_with(name.clone(), Total(40)).await?;
    ///
    /// // On any node of the cluster:
    /// let counter = caller.server::<CounterProtocol>((host.id(), name));
    /// assert_eq!(counter.client().add(2).await?, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// When the node shuts down, the server handles its mailbox, runs `terminate` and exits.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the server is killed without its
    /// `terminate`, and its name is free for the next start. Its `init` may have run.
    ///
    /// # Errors
    /// [`ServerStartError`], also when the name is taken.
    pub async fn start_server_with<E: Engine + 'static>(
        &self,
        options: impl Into<StartOptions>,
        server: impl Into<Behaviour<E>>,
    ) -> Result<ServerHandle<E::Protocol>, ServerStartError> {
        start((self, &self.driver.own), options.into(), server.into()).await
    }

    /// Returns a handle to a server on any node, given its identifier or its name. It does not
    /// check that the server uses the protocol `P`.
    pub fn server<P: Protocol>(&self, server: impl Into<ServerRef<P>>) -> ServerHandle<P> {
        ServerHandle::new(self.clone(), server.into())
    }

    /// Starts a [`GenServer`] and waits until its `init` has run (`gen_server:start/3`).
    ///
    /// # Cancel safety
    /// As [`Node::start_server_with`].
    ///
    /// # Errors
    /// [`ServerStartError`].
    pub async fn start_server<S: GenServer>(
        &self,
        server: S,
    ) -> Result<ServerHandle<S>, ServerStartError> {
        self.start_server_with(StartOptions::default(), ServerProcess::new(server)).await
    }

    /// Starts a state machine and waits until its `init` has run (`gen_statem:start/3`).
    ///
    /// # Cancel safety
    /// As [`Node::start_server_with`].
    ///
    /// # Errors
    /// [`ServerStartError`].
    pub async fn start_statem<M: GenStatem>(
        &self,
        machine: M,
    ) -> Result<ServerHandle<M>, ServerStartError> {
        self.start_server_with(StartOptions::default(), StatemProcess::new(machine)).await
    }

    /// Starts a manager of event handlers (`gen_event:start/1`). It traps exits, so that its
    /// handlers can terminate when the node stops.
    ///
    /// # Cancel safety
    /// As [`Node::start_server_with`].
    ///
    /// # Errors
    /// [`ServerStartError`].
    pub async fn start_event_manager<B: Bus>(
        &self,
        manager: EventManager<B>,
    ) -> Result<ServerHandle<EventManager<B>>, ServerStartError> {
        let options = StartOptions::default().trap_exit();
        self.start_server_with(options, EventManagerProcess::new(manager)).await
    }

    /// Starts a supervisor and waits until all its children run. It has no parent and runs as long
    /// as the node, unlike one of `supervisor:start_link/2`; use [`Process::start_link`] for a
    /// link. If it [gives up](crate::manual::processes#outages) while nothing watches it, the node is
    /// unhealthy, and a `Service` that has started it before `run` stops.
    /// `run` then panics, so the program exits with the status 101.
    ///
    /// # Cancel safety
    /// As [`Node::start_server_with`]. A child that traps exits keeps its name until its running
    /// handler and its `terminate` have finished, so an immediate retry can find that name taken.
    ///
    /// # Errors
    /// [`ServerStartError`].
    pub async fn start_supervisor(
        &self,
        supervisor: Supervisor,
    ) -> Result<ServerHandle<Supervisor>, ServerStartError> {
        let options = StartOptions::default().trap_exit();
        self.start_server_with(options, SupervisorProcess::new(supervisor)).await
    }

    /// Starts a built-in server, and waits until its `init` has run. It is not an error if the node
    /// has one of this name already.
    ///
    /// All users of the node share such a server, so it must not depend on the future that starts
    /// it. It starts with its process, instead of waiting for a request. `before_start` runs first,
    /// in its task.
    pub(crate) async fn start_service(
        &self,
        name: ProcessName,
        server: Box<dyn Actor>,
        before_start: impl FnOnce() + Send + 'static,
    ) -> Result<(), ServerStartError> {
        // It traps exits, so that it can notify its peers and stop lease holders when the node
        // shuts down.
        let options = SpawnOptions::default().name(name.clone()).trap_exit();
        let spawned = self.spawn_task(options, |process| {
            let task = actor_task(process, server, Some(&name));
            Box::pin(async {
                before_start();
                task.await;
            })
        });
        let process = match spawned.await.map_err(|error| to_start_error(self, error)) {
            Ok(process) => process,
            Err(ServerStartError::AlreadyStarted(_)) => return Ok(()),
            Err(error) => return Err(error),
        };

        let timeout = None;
        request_start((self, &self.driver.own), process, timeout).await?;
        Ok(())
    }
}

impl Process {
    /// Starts a behavior that is linked to this process, its parent (`gen_server:start_link/3`).
    /// It exits with its parent. If it traps exits, its `terminate` runs first.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the behavior is unlinked and then
    /// killed, so this process gets no exit signal from that. It does get one if `init` has failed
    /// before.
    ///
    /// # Errors
    /// [`ServerStartError`]. The link also reports the behavior's exit.
    pub async fn start_link<E: Engine + 'static>(
        &self,
        mut options: StartOptions,
        behaviour: Behaviour<E>,
    ) -> Result<ServerHandle<E::Protocol>, ServerStartError> {
        options.spawn = options.spawn.linked_to(self);
        start((self.node(), self.state()), options, behaviour).await
    }

    /// Starts a behavior that this process monitors from the outset (`gen_server:start_monitor/3`).
    /// Returns its handle and the monitor's ID.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the behavior is killed, and the
    /// monitor sends no `Down` signal.
    ///
    /// # Errors
    /// [`ServerStartError`]. In that case the monitor sends no `Down` signal.
    pub async fn start_monitor<E: Engine + 'static>(
        &self,
        mut options: StartOptions,
        behaviour: Behaviour<E>,
    ) -> Result<(ServerHandle<E::Protocol>, u64), ServerStartError> {
        let (expected, number) = ExpectedSignal::monitor(self.state(), &mut options.spawn)?;
        let server = start((self.node(), self.state()), options, behaviour).await?;
        expected.keep();
        Ok((server, number))
    }
}

async fn start<E: Engine + 'static>(
    (node, caller): (&Node, &Arc<ProcessState>),
    StartOptions { spawn, timeout, lane }: StartOptions,
    behaviour: Behaviour<E>,
) -> Result<ServerHandle<E::Protocol>, ServerStartError> {
    let spawned = node.spawn_owned(spawn, Box::new(behaviour.awaiting_start())).await;
    let mut guard = spawned.map_err(|error| to_start_error(node, error))?;
    let process = guard.process();

    let started = request_start((node, caller), process, timeout).await;
    if started == Ok(Started::Running) {
        guard.release();
        return Ok(node.server(ServerRef::new(process).on(lane)));
    }

    // Only a dropped start spares its caller. A failed one signals through the link.
    drop(guard.linked_to(None));
    // Wait for the process to exit, because a retry would otherwise find its name still taken.
    node.monitor_tagged(process.into(), SESSION_TAG).await?.down().await;
    match started {
        Ok(_declined) => Err(ServerStartError::Ignored),
        Err(error) => Err(error.into()),
    }
}

/// Asks a behavior to start unless it has, and waits for the result of its `init`.
async fn request_start(
    from: (&Node, &Arc<ProcessState>),
    process: ProcessId,
    timeout: Option<Duration>,
) -> Result<Started, RequestError> {
    let request = SystemRequest::Start.write().map_err(RequestError::Encode)?;
    let options = CallOptions { timeout, ..CallOptions::default() };
    RequestHandle::send(from, process.into(), request, options, decoded).await?.answer().await
}

fn to_start_error(node: &Node, error: NodeError) -> ServerStartError {
    match error {
        NodeError::Command(CommandError::NameTaken { holder, .. }) => {
            ServerStartError::AlreadyStarted(node.process_id(holder))
        }
        error => error.into(),
    }
}
