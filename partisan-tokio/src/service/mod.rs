//! A node as a whole service. The program `partisan` runs on the same code.
//!
//! A `Plan` holds the settings. The start makes the node and its `Parts` from it, and hands them to a `Task`
//! that obeys signals and stops them. The application keeps only handles.

mod control;
mod error;
mod flags;
mod operator;
mod options;
mod parts;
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

use partisan_proto::{CommandError, Contact};
use serde::de::DeserializeOwned;
use tokio::task::JoinHandle;

pub use error::ServiceError;
pub use options::ServiceOptions;

use crate::api::Node;
use crate::api::leases::Leases;
use crate::api::simulated::Terminable;
use crate::config::discovery::DiscoveryConfig;
use crate::driver::events::EventStream;
use crate::io::TaskKind;
use crate::telemetry::ReadyGuard;
use crate::types::boxed::Boxed;
use crate::types::error::NodeError;
use control::Host;
use operator::{ApplicationLog, Operator};
use parts::Parts;
use plan::Plan;
use service_manager::ServiceManager;
use signals::Signals;
use task::{Task, Work, stop_signal};

/// A node as a whole service: one call starts it from a file and the environment, and one more stops it in
/// order. Needs the feature `service`.
///
/// The node is not [ready](Node::ready) before [`Service::run`] or [`Service::run_with`], so start your
/// servers before that. When this value is dropped, the node stops in the background.
///
/// ```no_run
/// use std::time::Duration;
/// use partisan_tokio::{Service, ServiceOptions};
///
/// /// The table `[app]`. `PARTISAN_APP_GREETING` sets its key, too.
/// #[derive(serde::Deserialize)]
/// struct App {
///     greeting: String,
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let options = ServiceOptions::from_env().file("shop.toml").exit_within(Duration::from_secs(29));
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
/// [The manual](crate::manual::configuration) lists all keys. An unknown key is an error. An unknown variable, and a key that has
/// no effect, is a [warning](Service::warnings).
///
/// Under HyParView, SCAMP and client-server, a service opens sessions on demand, so that it reaches every node as
/// in a full mesh. `config.on_demand.enabled = false` in a text, the file or a variable turns that off.
///
/// # The stop
///
/// SIGTERM, Ctrl-C, `partisan ctl shutdown` and a stop in the service simulator begin these steps:
///
/// 1. The node is no longer [ready](Node::ready), and [`Service::stopping`] ends.
/// 2. The work of [`Service::run_with`] has the time in `stop_grace` to end. The node still serves it.
/// 3. The node hands over its keyed servers and stops, as by [`Node::shutdown`].
///
/// A second signal stops the node at once. If the application has not begun to run the service by the end of
/// these steps, a signal ends the process. After the stop, signals do nothing unless you set
/// [`ServiceOptions::exit_within`]. SIGHUP reads the settings again.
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
    /// Reads the settings and applies every key. It starts the node and its leases, opens HTTP and the control
    /// socket, and begins the joins and the discovery. It does not wait for other nodes.
    ///
    /// # Errors
    /// [`ServiceError`], also for a table `[app]`. Nothing is left running then, but SIGTERM and Ctrl-C may
    /// no longer end the process: tokio cannot give a signal back.
    pub async fn start(options: impl Into<ServiceOptions>) -> Result<Self, ServiceError> {
        Self::read_and_start(options.into()).await
    }

    /// As [`Service::start`], and first reads the table `[app]` and the variables that begin with
    /// `PARTISAN_APP_`. A missing table counts as an empty one.
    ///
    /// # Errors
    /// [`ServiceError`], also for a key that `A` does not have. A struct within a list or an enum needs
    /// `deny_unknown_fields` for that, and `flatten` hides all unknown keys of its table.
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

    /// The leases of the cluster, with the voters and the length of the table `[leases]`.
    ///
    /// # Errors
    /// [`ServiceError::NoVoters`] without that table.
    pub fn leases(&self) -> Result<&Leases, ServiceError> {
        self.leases.as_ref().ok_or(ServiceError::NoVoters)
    }

    /// What the operator should know about the settings. The start has logged it, or has written it to
    /// standard error if the process has no `tracing` subscriber.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The addresses at which the node began to answer HTTP requests.
    #[must_use]
    pub fn http_addresses(&self) -> &[SocketAddr] {
        &self.http_addresses
    }

    /// Returns a future that ends when the [stop](Service#the-stop) begins. Give it to your web server, so that
    /// it takes no new requests.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.host.stop.clone().cancelled_owned()
    }

    /// Lets the node be ready, and returns when it has [stopped](Service#the-stop).
    pub async fn run(self) {
        let stopping = self.stopping();
        let work = async {
            stopping.await;
            Ok::<_, Infallible>(())
        };
        let Ok(()) = self.run_with(work).await;
    }

    /// As [`Service::run`], with the application's work beside the node. The node also stops when the work
    /// ends. Work that outlasts `stop_grace` is dropped, and that is no error.
    ///
    /// # Errors
    /// The error of the work, after the node has stopped.
    pub async fn run_with<E>(
        mut self,
        work: impl IntoFuture<Output = Result<(), E>>,
    ) -> Result<(), E> {
        self.work.has_begun.cancel();
        self.starting = None;
        self.spawn_status_reports();
        let outcome = tokio::select! {
            biased;
            () = self.work.is_over.cancelled() => Ok(()),
            outcome = work => outcome,
        };
        self.finish().await;
        outcome
    }

    fn finish(&mut self) -> Boxed<'_, ()> {
        self.stop();
        Boxed::new(async {
            if (&mut self.task).await.is_err() {
                self.node().shutdown().await;
            }
        })
    }

    fn read_and_start(options: ServiceOptions) -> Boxed<'static, Result<Self, ServiceError>> {
        Boxed::new(async { Self::start_with_log(Plan::read(options)?).await })
    }

    fn start_with_log(plan: Plan) -> Boxed<'static, Result<Self, ServiceError>> {
        let log = ApplicationLog { owns_process: plan.options.owns_process() };
        let untold = if log.is_missing() { plan.warnings.len() } else { plan.unlogged };
        plan.warnings[..untold].iter().for_each(|warning| log.tell(warning));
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
        // Discovery is one of the parts, which can change.
        settings.driver.discovery = DiscoveryConfig::default();
        let (node, events) = tokio::select! {
            biased;
            started = Node::start_with_events(settings) => started?,
            () = stop_signal(&mut signals) => return Err(ServiceError::Interrupted),
        };
        let starting = Some(node.delay_ready());
        let started = on_start(&node, events);
        let host = Host::new(node.clone(), operator);
        let (leases, parts) = match open(&host, &plan).await {
            Ok(opened) => opened,
            Err(error) => {
                node.shutdown().await;
                return Err(error);
            }
        };
        let warnings = plan.warnings.clone();
        let http_addresses = parts.http_addresses().to_vec();
        let work = Work::default();
        let machine = &node.driver.machine;
        let task = Task {
            host: host.clone(),
            plan,
            parts,
            signals,
            manager: manager.clone(),
            work: work.clone(),
        };
        let task = tokio::spawn(machine.task(TaskKind::Node, task.run()));
        machine.on_start(Terminable { task: task.abort_handle(), stop: host.stop.clone() });
        Ok((
            Self { host, leases, warnings, http_addresses, starting, manager, work, task },
            started,
        ))
    }

    /// Not generic, so that the task is compiled in this crate: see [`Boxed`].
    fn spawn_status_reports(&self) {
        tokio::spawn(self.manager.clone().report(self.node().clone()));
    }

    /// Begins the stop, which waits for no work.
    fn stop(&self) {
        self.work.has_begun.cancel();
        self.work.is_over.cancel();
        self.host.stop.cancel();
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts all that the plan names beside the node. The joins come last, so that no peer meets a voter
/// without its lease server.
async fn open(host: &Host, plan: &Plan) -> Result<(Option<Leases>, Parts), ServiceError> {
    let leases = match plan.leases.clone() {
        Some(options) => Some(host.node.leases(options).await.map_err(ServiceError::Leases)?),
        None => None,
    };
    let parts = Parts::open(host, plan).await?;
    if let Some(deadline) = plan.options.exit_deadline.filter(|_| plan.options.owns_process()) {
        watchdog::spawn(host.stop.clone(), deadline).await?;
    }
    for address in &plan.join {
        match host.node.join(Contact::at(address.clone())).await {
            // All nodes may share one list.
            Ok(()) | Err(NodeError::Command(CommandError::SelfJoin)) => {}
            Err(error) => host.operator.tell(&format!("cannot join {address}: {error}")),
        }
    }
    Ok((leases, parts))
}
