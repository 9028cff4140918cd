//! Starting a node.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use bytes::Bytes;
use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::readiness::Readiness;
use partisan_proto::types::{Bounded, Seed};
use partisan_proto::{
    Address, Config, ConfigError, Counters, Incarnation, Instance, Instant, Manager, NodeOptions,
    NodeSpec, Outbox, ProcessId, Serial,
};
use tokio::sync::{Semaphore, broadcast, mpsc};
use tokio::task::JoinSet;
use tracing::Instrument;

use crate::api::Node;
use crate::api::events::{EventStream, NodeEvent};
use crate::config::driver::DriverConfig;
use crate::config::settings::Settings;
use crate::driver::broadcasts::{Answerers, Subscriptions};
use crate::driver::calls::CallTables;
use crate::driver::connections::Driver;
use crate::driver::event_loop::{EventLoop, Store};
use crate::driver::messaging::interception::Interception;
use crate::driver::messaging::mailboxes::Mailboxes;
use crate::driver::names::Names;
use crate::driver::processes::{OperationSender, Order, ProcessState};
use crate::driver::reliable::Intake;
use crate::driver::rpc::Functions;
use crate::driver::shared::{DriverCounters, Published, Shared, View};
use crate::io::files::claim::Claim;
use crate::io::files::store::{self, Loaded};
use crate::io::network::listener::{accept, bind};
use crate::io::network::reach::{advertised, warn_of_loopback};
use crate::io::network::stream::Listener;
use crate::io::simulated::{TaskKind, pausable};
use crate::io::tls::{self, Security};
use crate::types::error::StartError;
use crate::types::sync::Mutex;
use crate::types::watch;

/// How many events of connections may wait for the event loop.
const EVENT_QUEUE: usize = 1024;
/// How many requests of handles may wait for the event loop.
const REQUEST_QUEUE: usize = 256;

impl Node {
    /// Starts a node: binds its listeners, reads its stored membership and runs it in the
    /// background.
    ///
    /// # Errors
    /// [`StartError`]. Nothing of the node is left running then.
    pub async fn start(settings: Settings) -> Result<Self, StartError> {
        Ok(Self::start_with_events(settings).await?.0)
    }

    /// As [`Node::start`], and returns all events since the start. [`Node::events`] may come too late
    /// for the first ones: a node dials its stored members and begins its discovery at once.
    ///
    /// # Errors
    /// [`StartError`]. Nothing of the node is left running then.
    pub async fn start_with_events(settings: Settings) -> Result<(Self, EventStream), StartError> {
        Self::start_as(settings, true, |_| Ok(None)).await
    }

    /// As [`Node::start`], with a membership manager of the application in place of the configured
    /// one. `manager` creates it when the node's name, addresses and incarnation are known.
    ///
    /// ```
    /// use partisan_proto::membership::pluggable::Pluggable;
    /// use partisan_proto::config::PluggableConfig;
    /// use partisan_tokio::{Node, NodeName, Settings};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let settings = Settings::new(NodeName::new("alice@127.0.0.1")?);
    /// let alice = Node::start_with(settings, |birth| {
    ///     let (me, config) = (birth.me(), PluggableConfig::default());
    ///     Ok(Box::new(Pluggable::new(&me, config, &birth.seed, birth.snapshot.clone())?))
    /// })
    /// .await?;
    /// # alice.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`]. Nothing of the node is left running then.
    pub async fn start_with(
        settings: Settings,
        manager: impl FnOnce(&NodeOptions) -> Result<Box<dyn Manager>, ConfigError>,
    ) -> Result<Self, StartError> {
        Ok(Self::start_as(settings, false, |birth| manager(birth).map(Some)).await?.0)
    }

    async fn start_as(
        settings: Settings,
        built_in: bool,
        manager: impl FnOnce(&NodeOptions) -> Result<Option<Box<dyn Manager>>, ConfigError>,
    ) -> Result<(Self, EventStream), StartError> {
        settings.validate()?;
        let security = tls::prepare(&settings).await?;
        let file = settings.state_dir.as_deref();
        let file = file.map(|directory| store::file_of(directory, settings.name.id()));
        let claim = match &file {
            Some(file) => {
                let writer = writer(&settings.config).filter(|_| built_in);
                Claim::new(settings.disk(), file, writer).await?
            }
            None => Claim::default(),
        };
        let listeners = listeners(&settings).await?;
        let bound = listeners.iter().filter_map(|listener| listener.local_addr().ok());
        let bound = bound.map(Address::from).collect();
        let advertised = advertised(&settings, bound).await?;
        let spec = NodeSpec::new(
            settings.name.clone(),
            advertised,
            &settings.config.channels,
            settings.tags.clone(),
        )?;
        let loaded = file.as_deref().map(|file| store::load(file, &claim)).transpose()?;
        let Loaded { snapshot, incarnation: stored, recovered } = loaded.unwrap_or_default();
        let mut birth = NodeOptions {
            spec,
            incarnation: incarnation(&settings, stored),
            seed: random_seed(&settings.driver).map_err(StartError::Random)?,
            snapshot,
            manager: None,
        };
        birth.manager = manager(&birth)?;
        let warnings = settings.warnings();
        let discovery = settings.driver.discovery.clone();
        let state = file.map(|file| (file, claim));
        let (node, events) = run(settings, birth, recovered, listeners, state, security)?;
        tracing::info!(node = %node.spec(), "started");
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        for discovery in node.discover_all(&discovery)? {
            discovery.detach();
        }
        Ok((node, events))
    }
}

/// The name under which a stored membership is marked as written by this manager. Both versions of
/// SCAMP store the same, so they share one name.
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

async fn listeners(settings: &Settings) -> Result<Vec<Listener>, StartError> {
    let Settings { name, listen, driver: limits, .. } = settings;
    Ok(match &limits.network {
        Some(network) => network.bind(name, listen)?.into_iter().map(Listener::Simulated).collect(),
        None => bind(listen, limits.accept_backlog).await?.into_iter().map(Listener::Tcp).collect(),
    })
}

/// Randomness from the operating system, or in a simulated network from its seed.
pub(crate) fn random_seed(limits: &DriverConfig) -> Result<Seed, getrandom::Error> {
    if let Some(network) = &limits.network {
        return Ok(network.seed());
    }
    let mut seed = Seed::default();
    getrandom::fill(&mut seed).map(|()| seed)
}

/// An incarnation greater than every earlier one of this node, even when the clock was set back.
fn incarnation(settings: &Settings, stored: Incarnation) -> Incarnation {
    let millis = settings.driver.network.as_ref().map_or_else(
        || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH);
            since.map_or(1, |since| u64::try_from(since.as_millis()).unwrap_or(1))
        },
        |network| network.millis(settings.name.id()),
    );
    let now = Incarnation(millis.max(1));
    now.max(stored.next())
}

fn run(
    settings: Settings,
    birth: NodeOptions,
    recovered: Option<store::Recovered>,
    listeners: Vec<Listener>,
    state: Option<(PathBuf, Claim)>,
    security: Option<Security>,
) -> Result<(Node, EventStream), ConfigError> {
    // Each line that the node and its processes log names the node: a program may run several.
    let _speaks = tracing::error_span!("partisan", name = %settings.name).entered();
    let Settings { config, driver: limits, .. } = settings;
    let config = Arc::new(config);
    let readiness = Readiness::new(&birth);
    let mut out = Outbox::default();
    let mut core =
        partisan_proto::Node::start(Instant::ZERO, birth, Arc::clone(&config), &mut out)?;
    let tls = security.map(|(encryption, tls)| {
        core.encrypt(encryption);
        tls
    });
    let (events, events_received) = mpsc::channel(EVENT_QUEUE);
    let (requests, requests_received) = mpsc::channel(REQUEST_QUEUE);
    let (tell, told_by_processes) = mpsc::unbounded_channel();
    let loop_room = Arc::new(Semaphore::new(limits.loop_bytes));
    let operations = OperationSender::new(tell, Arc::clone(&loop_room), limits.loop_bytes);
    let told = broadcast::Sender::new(limits.event_queue);
    let counters = DriverCounters::default();
    let store = state.map(|(file, claim)| keep(file, claim, &counters, &told));
    let warning = warn_of_loopback(Arc::clone(core.spec()), told.subscribe());
    let shared =
        Arc::new(share(config, &limits, &core, recovered, readiness, counters, told, operations));
    let driver = Arc::new(Driver {
        shared: Arc::clone(&shared),
        max_frame: shared.config.connections.max_frame,
        mailboxes: Arc::clone(&shared.mailboxes),
        subscriptions: Arc::clone(&shared.subscriptions),
        interception: Arc::clone(&shared.interception),
        events,
        me: core.instance().node,
        loop_room,
        traffic: Arc::clone(&shared.traffic),
        operations: shared.operations.clone(),
        functions: Arc::clone(&shared.functions),
        config: limits,
        tls,
    });
    let mut helpers = listen(listeners, &driver, &shared);
    helpers.spawn(warning.in_current_span());
    let weak = requests.downgrade();
    let (id, order) = (core.instance().node, Order::default());
    let (shared_here, around_here) = (Arc::clone(&shared), Arc::clone(&driver));
    let node = Node { id, shared: shared_here, requests, driver: around_here, order };
    let first_events = node.events();
    // After the subscription, since this task may warn at once.
    if let Some(tls) = &driver.tls {
        helpers.spawn(tls::renew_for(Arc::clone(tls), Arc::clone(&shared)).in_current_span());
    }
    let event_loop = EventLoop::new(core, out, shared, driver, helpers, store, weak);
    let running = event_loop.run(events_received, requests_received, told_by_processes);
    let network = node.driver.config.network.as_ref();
    network.inspect(|network| network.on_start(&node));
    tokio::spawn(pausable(network, id, TaskKind::Node, running.in_current_span()));
    Ok((node, first_events))
}

/// Starts the task that stores the membership.
fn keep(
    file: PathBuf,
    claim: Claim,
    counters: &DriverCounters,
    told: &broadcast::Sender<NodeEvent>,
) -> Store {
    let (latest, receiver) = watch::channel(Bytes::new());
    let failures = Arc::clone(&counters.persist_failures);
    let writing = Arc::default();
    let writer = store::write_latest(
        file,
        Arc::new(claim),
        receiver,
        Arc::clone(&writing),
        failures,
        told.downgrade(),
    );
    Store { latest, task: tokio::spawn(writer.in_current_span()), writing }
}

fn share(
    config: Arc<Config>,
    limits: &DriverConfig,
    core: &partisan_proto::Node,
    recovered: Option<store::Recovered>,
    readiness: Readiness,
    counters: DriverCounters,
    told: broadcast::Sender<NodeEvent>,
    operations: OperationSender,
) -> Shared {
    let Instance { node, incarnation: birth } = core.instance();
    let own = ProcessId { node, birth, serial: Serial::NODE };
    let started = tokio::time::Instant::now();
    Shared {
        published: ArcSwap::from_pointee(Published::new(View::new(core, None), HashMap::default())),
        version: watch::Sender::new(0),
        stopped: watch::Sender::new(false),
        is_over: AtomicBool::new(false),
        is_stopping: AtomicBool::new(false),
        calls: CallTables::new(config.calls.clone()),
        intake: Intake::new(),
        mailboxes: Arc::new(Mailboxes::new(limits, birth)),
        subscriptions: Arc::new(Subscriptions::new(limits)),
        answerers: Arc::new(Answerers::new(limits.answer_deadline)),
        operations,
        own: Arc::new(ProcessState::new(own, 1, 1)),
        serials: AtomicU64::new(Serial::NODE.0),
        functions: Arc::new(Functions::new(limits.running_functions)),
        tags: Mutex::new(Bounded::from_first(core.spec().tags().iter().cloned())),
        interception: Arc::new(Interception::new(limits.delayed_messages, started)),
        started,
        is_simulated: limits.network.is_some(),
        counters,
        protocol_counters: Mutex::new(Counters::default()),
        traffic: Arc::default(),
        readiness: Mutex::new(readiness),
        ready_guards: Arc::default(),
        recovered,
        names: Names::of(&core.members()),
        erlang: Arc::default(),
        events: Mutex::new(Some(told)),
        config,
    }
}

fn listen(listeners: Vec<Listener>, driver: &Arc<Driver>, shared: &Arc<Shared>) -> JoinSet<()> {
    let pending = Arc::new(Semaphore::new(driver.config.accept_backlog));
    let mut tasks = JoinSet::new();
    for listener in listeners {
        let accepting = accept(
            listener,
            Arc::clone(&pending),
            driver.events.clone(),
            Arc::clone(&shared.counters.accept_errors),
            driver.config.tcp_timeout,
            Arc::clone(&shared.erlang),
        );
        tasks.spawn(accepting.in_current_span());
    }
    tasks
}
