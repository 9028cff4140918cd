//! Simulated machines, each of which runs one program and can crash and restart.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use partisan_tokio::membership::Address;
use partisan_tokio::{NodeId, NodeName, Settings};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tracing::{Instrument, error_span};

use super::{FailureKind, SPANS, Simulation};

/// The port that each program's node listens on.
const PORT: u16 = 9_000;
/// How long a program may keep running after its node has shut down gracefully.
const EXIT_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long a rolling restart waits for a node to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a rolling restart polls a node for readiness.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(250);

type Running = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// A machine with the program that it runs.
struct Machine {
    settings: Settings,
    program: Box<dyn Fn(Settings) -> Running + Send>,
    /// Aborts the program. `None` while the machine is down.
    running: Option<AbortHandle>,
    /// Whether a graceful shutdown of its node is in progress.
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
    /// Creates an empty set of machines. Errors and panics of their programs are sent to `failed`.
    pub(super) fn new(failed: mpsc::UnboundedSender<(FailureKind, String)>) -> Self {
        Self { all: Mutex::default(), failed }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Machine>> {
        self.all.lock().unwrap_or_else(|lock| lock.into_inner())
    }

    fn with<T>(&self, node: NodeId, act: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        self.all().iter_mut().find(|machine| machine.settings.name.id() == node).map(act)
    }

    /// Marks a running machine as shutting down, and returns the handle of its program.
    fn begin_stop(&self, node: NodeId) -> Option<AbortHandle> {
        self.with(node, |machine| {
            machine.is_stopping = machine.running.is_some();
            machine.running.clone()
        })?
    }

    /// Returns the node name of each machine.
    pub(super) fn nodes(&self) -> Vec<NodeName> {
        self.all().iter().map(|machine| machine.settings.name.clone()).collect()
    }
}

impl Simulation {
    /// Runs a program on a new simulated machine, now and again after each restart. The program
    /// receives the settings for its node: `name`, the simulated network and disk, and a state
    /// directory.
    ///
    /// With these settings the node listens on port 9000, so other programs reach `keeper@one` at
    /// `one:9000`. If the program returns an error or panics, the run fails.
    ///
    /// # Panics
    /// If `name` is not a valid [`NodeName`].
    pub fn start<P, T, E>(&self, name: &str, program: P)
    where
        P: Fn(Settings) -> T + Send + 'static,
        T: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let name = NodeName::new(name).unwrap_or_else(|error| panic!("`{name}`: {error}"));
        let listen =
            Address { host: partisan_proto::types::Host::Ip([0, 0, 0, 0].into()), port: PORT };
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

    /// Crashes a machine, as a power failure does. Its peers are not notified, and its disk keeps
    /// the data that was synced.
    ///
    /// The program's future is dropped, and with it the tasks in its `JoinSet`s. The node's
    /// processes, such as those of `Node::spawn`, end too. **A task from `tokio::spawn` survives.**
    /// It loses the network and the disk, but can still write to a database that the test keeps in
    /// memory. So it may finish work that a real crash would lose, and the test passes wrongly.
    /// It may also panic or spin on the errors of the network and the disk.
    pub fn crash(&self, node: NodeId) {
        self.0.network.crash(node);
        self.abort_program(node);
    }

    /// Kills the program of a machine, as `SIGKILL` does. Its connections break immediately, and
    /// its files stay as they are. The same tasks survive as at a [crash](Self::crash).
    pub fn kill(&self, node: NodeId) {
        self.0.network.kill(node);
        self.abort_program(node);
    }

    /// Shuts down the node of a machine gracefully; a `Service` reacts as it does to `SIGTERM`.
    /// The program then has one second to return, and is killed after that.
    pub async fn stop(&self, node: NodeId) {
        let Some(program) = self.0.machines.begin_stop(node) else { return };
        self.0.network.terminate(node).await;
        let deadline = Instant::now() + EXIT_GRACE_PERIOD;
        while !program.is_finished() && Instant::now() < deadline {
            sleep(EXIT_GRACE_PERIOD / 100).await;
        }
        // Do not kill a new program: the machine may have crashed and restarted during the wait.
        if self.0.machines.with(node, |machine| machine.is_stopping) == Some(true) {
            self.kill(node);
        }
    }

    /// Shuts a machine down gracefully, restarts it, and waits up to one minute for its node to be
    /// [ready](partisan_tokio::Node::ready).
    #[doc(alias = "graceful restart")]
    pub async fn restart_in_order(&self, node: NodeId) {
        self.stop(node).await;
        self.restart(node);
        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            sleep(READY_POLL_INTERVAL).await;
            if let Some(node) = self.0.network.node(node)
                && node.ready().await.is_ok()
            {
                return;
            }
        }
    }

    /// Performs a rolling restart: calls [`Simulation::restart_in_order`] for each running
    /// machine, one at a time.
    #[doc(alias = "rolling restart")]
    pub async fn restart_in_turn(&self) {
        for name in self.0.machines.nodes() {
            if self.is_running(name.id()) {
                self.restart_in_order(name.id()).await;
            }
        }
    }

    /// Whether a machine created by [`Simulation::start`] is up and not shutting down.
    #[must_use]
    pub fn is_running(&self, node: NodeId) -> bool {
        let runs = |machine: &mut Machine| machine.running.is_some() && !machine.is_stopping;
        self.0.machines.with(node, runs) == Some(true)
    }

    fn abort_program(&self, node: NodeId) {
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

        let name = machine.settings.name.clone();
        let span = error_span!(target: SPANS, parent: &*self.0.span, "machine", %name);
        let running = span.in_scope(|| (machine.program)(machine.settings.clone()));
        let running = running.instrument(span);
        // `pausable` is called inside the task, because the network assigns addresses to machines
        // in the order in which it first sees them.
        let network = self.0.network.clone();
        let failed = self.0.machines.failed.clone();
        let reporter = PanicReporter { name: name.clone(), failed: failed.clone() };
        let running = tokio::spawn(async move {
            let _reporter = reporter;
            network.pausable(node, running).await
        });
        machine.running = Some(running.abort_handle());

        // An error of the program fails the run.
        tokio::spawn(async move {
            if let Ok(Err(error)) = running.await {
                // Sending fails only if the run has already finished.
                _ = failed.send((FailureKind::Error, format!("{name} ended: {error}")));
            }
        });
    }
}

/// Fails the run if a program panics. It does so during the unwinding, because the run ends before
/// another task could.
struct PanicReporter {
    name: NodeName,
    failed: mpsc::UnboundedSender<(FailureKind, String)>,
}

impl Drop for PanicReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            _ = self.failed.send((FailureKind::Panic, self.name.to_string()));
        }
    }
}
