//! Runs a node as a production service, with settings, signals and a control socket. The `partisan`
//! command uses the same code.
//!
//! A `Plan` holds the merged settings. At startup, the service creates the node and its
//! `Components` from the plan, and passes them to a `Task` that handles signals and shutdown. The
//! application keeps only handles.

mod components;
mod control;
mod error;
mod flags;
mod operator;
mod options;
mod plan;
#[doc(hidden)]
pub mod program;
mod reload;
mod service_manager;
mod signals;
mod task;
mod text;
mod watchdog;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use partisan_proto::CommandError;
use partisan_proto::processes::behaviour::supervisor::FailedSupervisor;
use serde::de::DeserializeOwned;
use tokio::task::JoinHandle;

pub use error::ServiceError;
pub use options::ServiceOptions;

use crate::api::Node;
use crate::api::leases::Leases;
use crate::api::simulated::Terminable;
use crate::config::discovery::DiscoveryConfig;
use crate::driver::events::EventStream;
use crate::driver::first_join::ContactSource;
use crate::io::TaskKind;
use crate::telemetry::ReadyGuard;
use crate::types::boxed::Boxed;
use crate::types::error::NodeError;
use components::Components;
use control::Host;
use operator::{ApplicationLog, Operator};
use plan::Plan;
use service_manager::ServiceManager;
use signals::Signals;
use task::{Task, Work, stop_signal};

/// A node with the lifecycle of a production service. One call starts it from a settings file and
/// the environment, and another runs it until its graceful shutdown. Requires the feature
/// `service`.
///
/// The node is not [ready](Node::ready) until you call [`Service::run`] or [`Service::run_with`],
/// so start your servers before that. Until then, it holds the casts and messages for names that are not registered yet. When this value is dropped, the node stops in the background.
///
/// ```no_run
/// use std::time::Duration;
/// use partisan_tokio::{Service, ServiceOptions};
///
/// /// The table `[app]`. `PARTISAN_APP_GREETING` also sets this field.
/// #[derive(serde::Deserialize)]
/// struct App {
///     greeting: String,
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let deadline = Duration::from_secs(29);
///     let options = ServiceOptions::from_env().file("shop.toml").exit_within(deadline);
///     let started = Service::start_with_app::<App>(options).await;
///     let (service, app) = started.unwrap_or_else(|error| error.exit());
///     println!("{} from {}", app.greeting, service.node().name());
///     service.run().await;
///     Ok(())
/// }
/// ```
///
/// ```toml
/// name = "shop-1"
/// listen = ["10.0.0.1:9000"]
/// join = ["10.0.0.2:9000", "10.0.0.3:9000"]
/// secret_file = "/etc/shop/secret"
/// control = "/run/shop/control.sock"   # for `partisan ctl`
/// http = "127.0.0.1:9464"              # metrics, health and the live page
///
/// [leases]
/// voters = ["shop-1", "shop-2", "shop-3"]
///
/// [app]
/// greeting = "hello"
/// ```
///
/// [The manual](crate::manual::configuration) lists all settings. An unknown setting is an error.
/// An unknown environment variable, or a setting without effect, is a [warning](Service::warnings).
///
/// Under HyParView, SCAMP and client-server, a service opens sessions on demand, so that it can
/// reach every node as in a full mesh. The setting `config.on_demand.enabled = false` turns that
/// off.
///
/// # The stop
///
/// SIGTERM, Ctrl-C, `partisan ctl shutdown` and a stop in the service simulator each start a
/// graceful shutdown:
///
/// 1. The node is no longer [ready](Node::ready), and [`Service::stopping`] completes.
/// 2. The future passed to [`Service::run_with`] gets `stop_grace` to finish, while the node keeps
///    running. It is then dropped, if you have set `stop_grace` or never called [`Service::stopping`].
/// 3. The node stops, as in [`Node::shutdown`]. Work that still runs may use it for another 17 s, though its
///    servers stop meanwhile.
///
/// A second signal stops the node immediately, unless it comes within a second of the first. If a signal started the shutdown and the application
/// has not run the service by the end of these steps, the process exits. After the shutdown,
/// signals have no effect unless you set [`ServiceOptions::exit_within`]. SIGHUP reloads the
/// settings.
///
/// # Reloading the settings
///
/// | Setting | On SIGHUP |
/// |---|---|
/// | `join` | The node [joins](crate::manual::membership#join) the new contacts, as at its start. |
/// | `discovery` | Discovery restarts with the new settings. |
/// | `control`, `http`, `http_hosts`, `http_public_page` | The node listens on the new address, or keeps the old one if that fails. |
/// | `stop_grace`, `tags` | The new values apply. Under `client-server`, tags do not change. |
/// | secrets | [The node uses the new secrets](crate::manual::security#change-the-secret). Adding a first secret needs a restart. |
/// | certificates, revocation lists | They are reloaded periodically, without a signal. |
/// | all others, including `[leases]` and `[app]` | The node logs which changed settings need a restart. |
///
/// # Logging without a `tracing` subscriber
///
/// Without a subscriber, warnings about the settings go to standard error. A `log` logger alone
/// gets none of the core's events.
#[derive(Debug)]
#[must_use = "the node stops when this is dropped"]
pub struct Service {
    host: Host,
    leases: Option<Leases>,
    warnings: Vec<String>,
    http_addresses: Vec<SocketAddr>,
    starting: Option<ReadyGuard>,
    manager: ServiceManager,
    work: Work,
    task: JoinHandle<()>,
}

impl Service {
    /// Reads and applies the settings. This starts the node and its lease server, opens the HTTP
    /// and control sockets, and begins joining and discovery. It does not wait for other nodes.
    ///
    /// # Errors
    /// [`ServiceError`], including when the settings have an `[app]` table. Nothing is left running
    /// then, but SIGTERM and Ctrl-C may no longer terminate the process, because tokio cannot
    /// restore the default signal handlers.
    pub async fn start(options: impl Into<ServiceOptions>) -> Result<Self, ServiceError> {
        Self::read_and_start(options.into()).await
    }

    /// Like [`Service::start`], but first deserializes `A` from the `[app]` table and the
    /// `PARTISAN_APP_` variables. A missing table is treated as empty.
    ///
    /// A variable is parsed as its field's type, so `123456` can be a string. Variables also work
    /// with enums, and with serde's `alias` and `flatten`. For example,
    /// `PARTISAN_APP_STORE_KIND=sql` selects the variant of an enum `app.store` that is tagged by
    /// `kind`.
    ///
    /// Serde hides the fields of a flattened struct or an internally tagged enum, so a misspelled
    /// variable for a flattened field causes no warning. If such a type contains an optional table,
    /// write that table in the file, or set all of it with one variable.
    ///
    /// # Errors
    /// [`ServiceError`], including for a setting that `A` has no field for. A struct inside a list
    /// or an enum needs `deny_unknown_fields` for this check, and `flatten` disables the check for
    /// its table.
    pub async fn start_with_app<A: DeserializeOwned>(
        options: impl Into<ServiceOptions>,
    ) -> Result<(Self, A), ServiceError> {
        let (plan, app) = Plan::read_with_app(options.into())?;
        Ok((Self::start_with_log(plan).await?, app))
    }

    /// The node.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.host.node
    }

    /// The cluster's leases, with the voters and the duration set in the `[leases]` table.
    ///
    /// # Errors
    /// [`ServiceError::NoVoters`] without that table.
    pub fn leases(&self) -> Result<&Leases, ServiceError> {
        self.leases.as_ref().ok_or(ServiceError::NoVoters)
    }

    /// Warnings about the settings. They have already been logged at startup, or written to
    /// standard error if the process has no `tracing` subscriber.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The addresses on which the HTTP server was listening at startup.
    #[must_use]
    pub fn http_addresses(&self) -> &[SocketAddr] {
        &self.http_addresses
    }

    /// Returns a future that completes when the [shutdown](Service#the-stop) begins. Pass it to
    /// your web server, so that it stops accepting requests.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.work.is_told.store(true, std::sync::atomic::Ordering::Release);
        self.host.stop.clone().cancelled_owned()
    }

    /// [Ends the startup](Node::finish_startup), allows the node to become ready, and returns once it has
    /// [shut down](Service#the-stop).
    ///
    /// # Panics
    /// If [a panic has ended the node](crate::manual::operations#panics), this resumes that panic
    /// once the node has stopped, so that the program does not exit with 0. It also panics after it
    /// has stopped for a [supervisor that gave up](crate::manual::processes#outages).
    pub async fn run(self) {
        let stopping = self.stopping();
        let work = async {
            stopping.await;
            Ok::<_, Infallible>(())
        };
        let Ok(()) = self.run_with(work).await;
    }

    /// Like [`Service::run`], but also runs the application's `work`. The node shuts down when the
    /// work completes. Work that outlasts [the shutdown](Service#the-stop) is dropped, which is not an error.
    ///
    /// # Errors
    /// The error that `work` returns, after the node has stopped.
    ///
    /// # Panics
    /// If [a panic has ended the node](crate::manual::operations#panics), this resumes that panic
    /// once the node has stopped and `work` has had its `stop_grace`. An error of `work` is returned
    /// instead. A panic after a stop was requested is only logged.
    ///
    /// If a supervisor that was started before this call [gives up](crate::manual::processes#outages),
    /// and the application has no link to it and no monitor on it, the service shuts down gracefully.
    /// This method then panics, unless `work` has returned an error.
    pub async fn run_with<E>(
        mut self,
        work: impl IntoFuture<Output = Result<(), E>>,
    ) -> Result<(), E> {
        self.work.has_begun.cancel();
        // Dropping this guard lets the node become ready.
        self.starting = None;
        self.node().finish_startup();
        self.spawn_status_reports();
        let mut failed_supervisor = None;
        let outcome = tokio::select! {
            biased;
            never = stop_with_supervisor(&self.host, &mut failed_supervisor) => match never {},
            // The shutdown has stopped waiting for the work, which is dropped here.
            () = self.work.is_finished.cancelled() => Ok(()),
            outcome = work => outcome,
        };
        self.finish().await;
        outcome?;
        self.resume_panic();
        match failed_supervisor {
            Some(failed) => panic!("{failed}"),
            None => Ok(()),
        }
    }

    fn finish(&mut self) -> Boxed<'_, ()> {
        self.stop();
        Boxed::new(async {
            if (&mut self.task).await.is_err() {
                self.node().shutdown().await;
            }
        })
    }

    fn resume_panic(&self) {
        if let Some(panic) = self.node().driver.death.take_panic() {
            std::panic::resume_unwind(panic);
        }
    }

    fn read_and_start(options: ServiceOptions) -> Boxed<'static, Result<Self, ServiceError>> {
        Boxed::new(async { Self::start_with_log(Plan::read(options)?).await })
    }

    fn start_with_log(plan: Plan) -> Boxed<'static, Result<Self, ServiceError>> {
        let log = ApplicationLog { owns_process: plan.options.owns_process() };
        let unlogged = if log.is_missing() { plan.warnings.len() } else { plan.unlogged };
        plan.warnings[..unlogged].iter().for_each(|warning| log.tell(warning));
        Boxed::new(async { Ok(Self::launch(plan, Arc::new(log), |_, _| ()).await?.0) })
    }

    async fn launch<T>(
        plan: Plan,
        operator: Arc<dyn Operator>,
        on_start: impl FnOnce(&Node, EventStream) -> T,
    ) -> Result<(Self, T), ServiceError> {
        let owns_process = plan.options.owns_process();
        let mut signals = owns_process.then(Signals::new).transpose()?;
        let manager = owns_process.then(ServiceManager::find).transpose();
        let manager = manager.map_err(ServiceError::ServiceManager)?.unwrap_or_default();

        let mut settings = plan.settings.clone();
        // `Components` runs discovery instead of the node, so that a reload can replace it.
        settings.driver.discovery = DiscoveryConfig::default();
        settings.config.processes.hold_messages_until_started = true;
        let (node, events) = tokio::select! {
            biased;
            started = Node::start_built_in(settings, Components::will_discover(&plan)) => started?,
            () = stop_signal(&mut signals) => return Err(ServiceError::Interrupted),
        };
        let starting = Some(node.delay_ready());
        let has_contacts = !plan.join.is_empty() || Components::will_discover(&plan);
        let contacts = has_contacts.then(|| ContactSource::new(&node.driver));
        let started = on_start(&node, events);

        let host = Host::new(node.clone(), operator);
        let (leases, components) = match open(&host, &plan).await {
            Ok(opened) => opened,
            Err(error) => {
                node.shutdown().await;
                return Err(error);
            }
        };

        drop(contacts);

        let warnings = plan.warnings.clone();
        let http_addresses = components.http_addresses().to_vec();
        let work = Work::default();
        let machine = &node.driver.machine;
        let task = Task {
            host: host.clone(),
            plan,
            components,
            signals,
            manager: manager.clone(),
            work: work.clone(),
        };
        let task = tokio::spawn(machine.task(TaskKind::Node, task.run()));
        machine.on_start(Terminable { task: task.abort_handle(), stop: host.stop.clone() });

        let service =
            Self { host, leases, warnings, http_addresses, starting, manager, work, task };
        Ok((service, started))
    }

    /// Not generic, so that the task is compiled in this crate: see [`Boxed`].
    fn spawn_status_reports(&self) {
        self.node().driver.runtime.spawn(self.manager.clone().report(self.node().clone()));
    }

    /// Begins the shutdown without waiting for the application's work.
    fn stop(&self) {
        self.node().driver.death.on_stop_requested();
        self.work.has_begun.cancel();
        self.work.is_finished.cancel();
        self.host.stop.cancel();
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Begins the shutdown when a supervisor fails that exists already, and stores it in `cause`.
fn stop_with_supervisor<'a>(
    host: &'a Host,
    cause: &'a mut Option<FailedSupervisor>,
) -> Boxed<'a, Infallible> {
    let last_serial = host.node.driver.last_serial();
    let mut failures = host.node.driver.death.failed_supervisor.subscribe();
    let is_vital = move |failed: &Option<FailedSupervisor>| {
        failed.as_ref().is_some_and(|it| it.process.serial <= last_serial)
    };
    Boxed::new(async move {
        let failed = failures.wait_for(is_vital).await.ok().and_then(|failed| failed.clone());
        // A stop that was requested earlier is no failure.
        if !host.stop.is_cancelled() {
            *cause = failed;
            host.stop.cancel();
        }
        std::future::pending().await
    })
}

/// Starts the lease server, the components and the watchdog, and then the joins. The joins come
/// last, so that no peer can reach a voter whose lease server is not running yet.
async fn open(host: &Host, plan: &Plan) -> Result<(Option<Leases>, Components), ServiceError> {
    let leases = match plan.leases.clone() {
        Some(options) => Some(host.node.leases(options).await.map_err(ServiceError::Leases)?),
        None => None,
    };
    host.last_tags.follow_roster(&host.node).await;
    let mut components = Components::open(host, plan).await?;
    if let Some(deadline) = plan.options.exit_deadline.filter(|_| plan.options.owns_process()) {
        watchdog::spawn(host.stop.clone(), deadline).await?;
    }
    for address in &plan.join {
        match components.join(&host.node, address).await {
            // A self-join is not an error, because all nodes may share one list of contacts.
            Ok(()) | Err(NodeError::Command(CommandError::SelfJoin)) => {}
            Err(error) => host.operator.tell(&format!("cannot join {address}: {error}")),
        }
    }
    Ok((leases, components))
}
