//! Machines that run a program, crash and start again.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use partisan_tokio::{Address, NodeId, NodeName, Settings};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::{FailureKind, Simulation};

/// The port at which the nodes of programs listen.
const PORT: u16 = 9_000;
/// How long a program may run after the orderly stop of its node.
const LAST_STEPS: Duration = Duration::from_secs(1);
/// How long a rolling restart waits for a node to be ready.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// How often a rolling restart asks whether a node is ready.
const PROBE: Duration = Duration::from_millis(250);

type Running = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// A machine with the program that it runs.
struct Machine {
    settings: Settings,
    program: Box<dyn Fn(Settings) -> Running + Send>,
    /// Ends the program. `None` while the machine is down.
    running: Option<AbortHandle>,
    /// Its node is in an orderly stop.
    is_stopping: bool,
}

/// The machines of a simulation.
pub(super) struct Machines {
    all: Mutex<Vec<Machine>>,
    failed: mpsc::UnboundedSender<(FailureKind, String)>,
}

impl fmt::Debug for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machines").finish_non_exhaustive()
    }
}

impl Machines {
    /// No machines yet. How programs fail is told to `failed`.
    pub(super) fn new(failed: mpsc::UnboundedSender<(FailureKind, String)>) -> Self {
        Self { all: Mutex::default(), failed }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Machine>> {
        self.all.lock().unwrap_or_else(|lock| lock.into_inner())
    }

    fn with<T>(&self, node: NodeId, act: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        self.all().iter_mut().find(|machine| machine.settings.name.id() == node).map(act)
    }

    /// Marks a machine that is up as stopping. Returns its program.
    fn begin_stop(&self, node: NodeId) -> Option<AbortHandle> {
        self.with(node, |machine| {
            machine.is_stopping = machine.running.is_some();
            machine.running.clone()
        })?
    }

    /// The nodes of the machines.
    pub(super) fn nodes(&self) -> Vec<NodeName> {
        self.all().iter().map(|machine| machine.settings.name.clone()).collect()
    }
}

impl Simulation {
    /// Runs a program on a machine of its own, now and again after each crash. The program gets the
    /// settings for its node: this name, the simulated network and disk, and a directory for its
    /// state.
    ///
    /// The node of `keeper@one` listens at port 9000, so other programs reach it at `one:9000`. If
    /// the program returns an error or panics, the run fails.
    ///
    /// # Panics
    /// If this is not a [`NodeName`].
    pub fn start<P, T, E>(&self, name: &str, program: P)
    where
        P: Fn(Settings) -> T + Send + 'static,
        T: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let name = NodeName::new(name).unwrap_or_else(|error| panic!("`{name}`: {error}"));
        let listen = Address { host: partisan_proto::Host::Ip([0, 0, 0, 0].into()), port: PORT };
        let id = name.id();
        let settings =
            Settings::new(name).listen([listen]).state_dir("state").driver(self.driver());
        let program = move |settings| -> Running {
            let running = program(settings);
            Box::pin(async { running.await.map_err(|error| error.to_string()) })
        };
        let program = Box::new(program);
        self.0.machines.all().push(Machine {
            settings,
            program,
            running: None,
            is_stopping: false,
        });
        self.restart(id);
    }

    /// Ends the program of a machine as a loss of power does. Its peers are not told, and its disk
    /// keeps what was synced.
    pub fn crash(&self, node: NodeId) {
        self.0.network.crash(node);
        self.end_program(node);
    }

    /// Ends the program of a machine as a signal does. Its connections break at once, and its files
    /// stay as they are.
    pub fn kill(&self, node: NodeId) {
        self.0.network.kill(node);
        self.end_program(node);
    }

    /// Stops the node of a machine in order, and a `Service` as SIGTERM does. The
    /// program then has a second to return, and is killed after that.
    pub async fn stop(&self, node: NodeId) {
        let Some(program) = self.0.machines.begin_stop(node) else { return };
        self.0.network.terminate(node).await;
        let deadline = Instant::now() + LAST_STEPS;
        while !program.is_finished() && Instant::now() < deadline {
            sleep(LAST_STEPS / 100).await;
        }
        // The machine may have crashed and started again meanwhile.
        if self.0.machines.with(node, |machine| machine.is_stopping) == Some(true) {
            self.kill(node);
        }
    }

    /// Stops a machine in order, starts it again, and waits until its node is
    /// [ready](partisan_tokio::Node::ready), but for at most a minute.
    pub async fn restart_in_order(&self, node: NodeId) {
        self.stop(node).await;
        self.restart(node);
        let deadline = Instant::now() + READY_WITHIN;
        while Instant::now() < deadline {
            sleep(PROBE).await;
            if let Some(node) = self.0.network.node(node)
                && node.ready().await.is_ok()
            {
                return;
            }
        }
    }

    /// Calls [`Simulation::restart_in_order`] for all machines that run, one at a time.
    pub async fn restart_in_turn(&self) {
        for name in self.0.machines.nodes() {
            if self.is_running(name.id()) {
                self.restart_in_order(name.id()).await;
            }
        }
    }

    /// Whether a machine of [`Simulation::start`] is up, and not in an orderly stop.
    #[must_use]
    pub fn is_running(&self, node: NodeId) -> bool {
        let runs = |machine: &mut Machine| machine.running.is_some() && !machine.is_stopping;
        self.0.machines.with(node, runs) == Some(true)
    }

    fn end_program(&self, node: NodeId) {
        let end = |machine: &mut Machine| {
            machine.is_stopping = false;
            machine.running.take()
        };
        if let Some(running) = self.0.machines.with(node, end).flatten() {
            running.abort();
        }
    }

    /// Starts the program of a machine that is down.
    pub fn restart(&self, node: NodeId) {
        let mut machines = self.0.machines.all();
        let is_down = |machine: &&mut Machine| {
            machine.settings.name.id() == node && machine.running.is_none()
        };
        let Some(machine) = machines.iter_mut().find(is_down) else { return };
        let running = (machine.program)(machine.settings.clone());
        // Wrapped in its task: machines get their addresses in the order of their first mention.
        let network = self.0.network.clone();
        let running = tokio::spawn(async move { network.pausable(node, running).await });
        machine.running = Some(running.abort_handle());
        let name = machine.settings.name.clone();
        let failed = self.0.machines.failed.clone();
        tokio::spawn(async move {
            let failure = match running.await {
                Ok(Err(error)) => (FailureKind::Error, format!("{name} ended: {error}")),
                Err(error) if error.is_panic() => (FailureKind::Panic, name.to_string()),
                _ => return,
            };
            // This fails when the run is over.
            let _ = failed.send(failure);
        });
    }
}
