//! Starting a node: everything that can fail comes first, then the tasks are spawned.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt;
use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::driver::DriverOptions;
use partisan_proto::driver::readiness::Readiness;
use partisan_proto::membership::Manager;
use partisan_proto::types::ConfigError;
use partisan_proto::{
    Address, Config, Event, Instant, Node, NodeName, NodeOptions, NodeSpec, Notification, Outbox,
};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::event_loop::{self, EventLoop, LoopRequest};
use super::events::{EventStream, NodeEvent};
use super::listening::accept;
use super::shared::{Driver, Prepared};
use crate::config::driver::DriverConfig;
use crate::config::settings::Settings;
use crate::io::files::claim::Claim;
use crate::io::files::store::{self, Loaded};
use crate::io::files::writer::Store;
use crate::io::network::stream::Listener;
use crate::io::network::{interfaces, reach};
use crate::io::{NodeActivity, NodeRuntime, TaskKind, tls};
use crate::types::error::StartError;
use crate::types::panics::{caught, in_current_span};
use crate::types::scheduling::reset_pace;

/// A node that has started.
pub(crate) struct Started {
    pub(crate) driver: Arc<Driver>,
    /// The node runs as long as this sender or a clone of it exists.
    pub(crate) requests: mpsc::Sender<LoopRequest>,
    /// All events since the start.
    pub(crate) events: EventStream,
}

/// Binds the listeners, reads the stored membership and spawns the event loop. `manager` may return
/// a replacement for the configured manager; `built_in` is true if it does not. `has_discovery` says
/// that the caller is about to begin one.
pub(crate) async fn start(
    settings: Settings,
    built_in: bool,
    has_discovery: bool,
    manager: impl FnOnce(&NodeOptions) -> Result<Option<Box<dyn Manager>>, ConfigError>,
) -> Result<Started, StartError> {
    settings.validate()?;
    if !NodeRuntime::has_timers() {
        return Err(StartError::NoTimers);
    }
    reset_pace();
    let machine = settings.machine();
    let warnings = settings.warnings();
    let closure = settings.closure();
    let Settings { name, listen, advertise, tags, state_dir, config, driver: limits, .. } =
        settings;
    let (encryption, tls) = tls::prepare(&machine, &name, &config, &limits.tls).await?.unzip();

    // Claim the state file. Only a built-in manager records its name there.
    let file = state_dir.as_deref().map(|directory| store::file_of(directory, name.id()));
    let disk = machine.disk();
    let claim = match &file {
        Some(file) => Claim::new(disk.clone(), file, writer(&config).filter(|_| built_in)).await?,
        None => Claim::default(),
    };

    let listeners = machine.bind(&listen, limits.accept_backlog).await?;
    // A host name shows only now whether it is local.
    let bound =
        Vec::from_iter(listeners.iter().filter_map(|it| Some(it.local_addr().ok()?.into())));
    closure.check(&bound)?;
    let (addresses, derived) = addresses(&name, advertise, &listeners).await?;
    let spec = NodeSpec::new(name.clone(), addresses, &config.channels, tags)?;

    let loaded = file.as_deref().map(|file| store::load(file, &claim)).transpose()?;
    let Loaded { snapshot, incarnation: stored, recovered } = loaded.unwrap_or_default();
    let mut options = NodeOptions {
        spec,
        incarnation: stored.at_restart(machine.start_time()),
        seed: machine.seed().map_err(StartError::Random)?,
        snapshot,
        manager: None,
    };
    options.manager = manager(&options)?;

    // This span adds the node's name to every log line, because a program may run several nodes.
    let span = tracing::error_span!("partisan", %name).entered();
    let readiness = Readiness::new(&options);
    let mut out = Outbox::default();
    let config = Arc::new(config);
    let mut core =
        Node::start_with(Instant::ZERO, options, core_options(&limits), config, &mut out)?;
    if let Some(encryption) = encryption {
        core.encrypt(encryption);
    }
    // Race: the node may greet its stored members before the discovery's task runs.
    if has_discovery {
        core.handle(Instant::ZERO, Event::DiscoveryStarted, &mut out);
    }

    let held = Arc::new(claim);
    let claim = Arc::downgrade(&held);
    let prepared =
        Prepared { limits, machine, disk, tls, readiness, recovered, state_dir, claim, bound };
    let (driver, requests, queues) = Driver::new(&core, prepared);
    // Subscribe before spawning the tasks, so that their first events are not missed.
    let events =
        driver.subscribe().starting_with(driver.recovered.clone().map(NodeEvent::Recovered));
    let store = file.map(|file| spawn_store(&driver, file, held));
    let spec = Arc::clone(core.spec());
    let helpers = spawn_helpers(&driver, listeners, &spec, derived);

    let running = EventLoop::new(core, out, Arc::clone(&driver), helpers, store).run(queues);
    // The loop catches the panics of its turns itself. The subscriber can also panic at the span.
    let running = Arc::clone(&driver).run_vital(event_loop::NAME, in_current_span(running));
    let machine = driver.machine.clone();
    let birth = driver.mailboxes.birth();
    machine.observe(NodeActivity::Started(birth, &driver.config));
    let running = running.map(move |_| machine.observe(NodeActivity::Stopped(birth)));
    let running = driver.services.priority.add(Box::pin(running), || true);
    tokio::spawn(driver.machine.task(TaskKind::Node, running));
    drop(span);

    tracing::info!(node = %spec, "started");
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok(Started { driver, requests, events })
}

fn core_options(limits: &DriverConfig) -> DriverOptions {
    let mut options = DriverOptions::default();
    options.process_grace = limits.process_grace;
    options.has_broadcast_batches = true;
    options.can_broadcasts_wait = true;
    options
}

/// Returns the addresses to advertise, and those of them that come from the machine's interfaces.
async fn addresses(
    name: &NodeName,
    configured: Vec<Address>,
    listeners: &[Listener],
) -> Result<(Vec<Address>, Vec<IpAddr>), StartError> {
    if !configured.is_empty() {
        return Ok((configured, Vec::new()));
    }
    let bound = Vec::from_iter(listeners.iter().filter_map(|listener| {
        let address = listener.local_addr().ok()?.into();
        Some(reach::Bound { address, is_ipv6_only: listener.is_ipv6_only() })
    }));
    let advertised = reach::advertised(name, &bound).await?;
    let bound = Vec::from_iter(bound.into_iter().map(|socket| socket.address));
    let derived = reach::derived(&advertised, &bound);
    Ok((advertised, derived))
}

/// The name that identifies this manager in a stored membership. Both versions of SCAMP store the
/// same format, so they share one name.
const fn writer(config: &Config) -> Option<&'static str> {
    match &config.manager {
        ManagerConfig::Pluggable(pluggable) => match &pluggable.strategy {
            StrategyConfig::Full => Some("pluggable"),
            StrategyConfig::ScampV1(_) | StrategyConfig::ScampV2(_) => Some("scamp"),
            _ => None,
        },
        ManagerConfig::HyParView(_) => Some("hyparview"),
        ManagerConfig::ClientServer(_) => Some("client-server"),
        ManagerConfig::Static(_) => Some("static"),
        _ => None,
    }
}

/// Spawns the task that stores the membership.
fn spawn_store(driver: &Arc<Driver>, file: PathBuf, claim: Arc<Claim>) -> Store {
    let status = Arc::clone(&driver.store_status);
    let driver = Arc::clone(driver);
    Store::start(file, claim, status, move |error| driver.emit(NodeEvent::PersistFailed { error }))
}

/// Spawns the tasks that accept connections, renew certificates and warn about addresses.
fn spawn_helpers(
    driver: &Arc<Driver>,
    listeners: Vec<Listener>,
    spec: &Arc<NodeSpec>,
    derived: Vec<IpAddr>,
) -> JoinSet<()> {
    let mut helpers = JoinSet::new();
    let backlog = Arc::new(Semaphore::new(driver.limits.accept_backlog));
    for listener in listeners {
        let accepting = accept(listener, Arc::clone(&backlog), Arc::clone(driver));
        helpers.spawn(vital(driver, "a listener", accepting));
    }

    helpers.spawn(in_current_span(warn_of_loopback(Arc::clone(spec), driver.subscribe())));
    if !derived.is_empty() {
        let driver = Arc::clone(driver);
        let on_change = move |warning: Option<String>| {
            driver.overviews.lost_address.lock().clone_from(&warning);
            if let Some(text) = warning {
                caught(|| tracing::warn!(target: "partisan::cluster", "{text}"));
                driver.emit(NodeEvent::AddressLost { text });
            }
        };
        helpers.spawn(in_current_span(reach::watch(derived, interfaces::has, on_change)));
    }

    if let Some(tls) = &driver.tls {
        let emitter = Arc::clone(driver);
        let warn = move |text| {
            tracing::warn!(target: "partisan::cluster", "{text}");
            emitter.emit(NodeEvent::CertificateWarning { text });
        };
        helpers.spawn(vital(
            driver,
            "the reloading of certificates",
            tls::renew(Arc::clone(tls), warn),
        ));
    }

    helpers
}

fn vital<F: Future>(
    driver: &Arc<Driver>,
    name: &'static str,
    task: F,
) -> impl Future<Output = ()> + use<F> {
    Arc::clone(driver).run_vital(name, in_current_span(task)).map(drop)
}

/// Whether only this machine can dial these addresses.
fn is_loopback_only(addresses: &[Address]) -> bool {
    !addresses.is_empty() && addresses.iter().all(Address::is_loopback)
}

/// Logs one warning when a node on another machine connects while this node advertises only
/// addresses that its own machine can dial.
async fn warn_of_loopback(spec: Arc<NodeSpec>, mut events: EventStream) {
    if !is_loopback_only(spec.addresses()) {
        return;
    }
    while let Some(event) = events.next().await {
        if let NodeEvent::Notification(Notification::NodeUp { spec: peer, .. }) = event
            && !peer.addresses().is_empty()
            && !is_loopback_only(peer.addresses())
        {
            tracing::warn!(
                peer = %peer, told = %spec,
                "other machines cannot dial the loopback address that the node advertises; \
                 set `listen` or `advertise` to an address at which they reach it"
            );
            return;
        }
    }
}
