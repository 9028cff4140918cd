//! Starting a node.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use partisan_proto::config::{ManagerConfig, StrategyConfig};
use partisan_proto::readiness::Readiness;
use partisan_proto::types::Bounded;
use partisan_proto::{
    Address, Config, ConfigError, Counters, Instance, Instant, Manager, NodeOptions, NodeSpec,
    Notification, Outbox, ProcessId, Serial,
};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Semaphore, broadcast, mpsc};
use tokio::task::JoinSet;
use tracing::Instrument;

use crate::config::driver::DriverConfig;
use crate::config::settings::Settings;
use crate::driver::broadcasts::{Answerers, Subscriptions};
use crate::driver::calls::CallTables;
use crate::driver::connections::Driver;
use crate::driver::event_loop::{EventLoop, Request};
use crate::driver::events::{EventStream, NodeEvent};
use crate::driver::listening::accept;
use crate::driver::messaging::interception::Interception;
use crate::driver::messaging::mailboxes::Mailboxes;
use crate::driver::names::Names;
use crate::driver::processes::{OperationSender, ProcessState};
use crate::driver::reliable::Intake;
use crate::driver::rpc::Functions;
use crate::driver::services::Services;
use crate::driver::shared::{DriverCounters, Published, Shared, View};
use crate::io::files::claim::Claim;
use crate::io::files::store::{self, Loaded, Store};
use crate::io::network::reach::advertised;
use crate::io::network::stream::Listener;
use crate::io::tls::{self, Security};
use crate::io::{Machine, TaskKind};
use crate::types::error::StartError;
use crate::types::sync::Mutex;
use crate::types::watch;

/// How many events of connections may wait for the event loop.
const EVENT_QUEUE: usize = 1024;
/// How many requests of handles may wait for the event loop.
const REQUEST_QUEUE: usize = 256;

/// A node that has started.
pub(crate) struct Started {
    pub(crate) shared: Arc<Shared>,
    pub(crate) driver: Arc<Driver>,
    pub(crate) requests: mpsc::Sender<Request>,
    /// All events since the start.
    pub(crate) events: EventStream,
}

/// Binds the listeners, reads the stored membership and spawns the event loop. `manager` may replace
/// the configured manager; `built_in` says that it does not.
pub(crate) async fn start(
    settings: Settings,
    built_in: bool,
    manager: impl FnOnce(&NodeOptions) -> Result<Option<Box<dyn Manager>>, ConfigError>,
) -> Result<Started, StartError> {
    settings.validate()?;
    let machine = settings.machine();
    let security =
        tls::prepare(&machine, &settings.name, &settings.config, &settings.driver.tls).await?;
    let file = settings.state_dir.as_deref();
    let file = file.map(|directory| store::file_of(directory, settings.name.id()));
    let claim = match &file {
        Some(file) => {
            let writer = writer(&settings.config).filter(|_| built_in);
            Claim::new(machine.disk(), file, writer).await?
        }
        None => Claim::default(),
    };
    let listeners = machine.bind(&settings.listen, settings.driver.accept_backlog).await?;
    let bound = listeners.iter().filter_map(|listener| listener.local_addr().ok());
    let bound = bound.map(Address::from).collect();
    let advertised = match settings.advertise.is_empty() {
        true => advertised(&settings.name, bound).await?,
        false => settings.advertise.clone(),
    };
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
        incarnation: stored.at_restart(machine.start_time()),
        seed: machine.seed().map_err(StartError::Random)?,
        snapshot,
        manager: None,
    };
    birth.manager = manager(&birth)?;
    let warnings = settings.warnings();
    let state = file.map(|file| (file, claim));
    let spec = birth.spec.clone();
    let started = run(settings, birth, recovered, listeners, state, security)?;
    tracing::info!(node = %spec, "started");
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(started)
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

fn run(
    settings: Settings,
    birth: NodeOptions,
    recovered: Option<store::Recovered>,
    listeners: Vec<Listener>,
    state: Option<(PathBuf, Claim)>,
    security: Option<Security>,
) -> Result<Started, ConfigError> {
    // Each line that the node and its processes log names the node: a program may run several.
    let _speaks = tracing::error_span!("partisan", name = %settings.name).entered();
    let machine = settings.machine();
    let Settings { config, driver: limits, state_dir, .. } = settings;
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
    let shared = Arc::new(share(
        config,
        (machine, state_dir),
        &limits,
        &core,
        recovered,
        readiness,
        counters,
        told,
        operations,
    ));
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
    let first_events =
        shared.subscribe().starting_with(shared.recovered.clone().map(NodeEvent::Recovered));
    // After the subscription, since this task may warn at once.
    if let Some(tls) = &driver.tls {
        let shared = Arc::clone(&shared);
        let warn = move |text| {
            tracing::warn!(target: "partisan::cluster", "{text}");
            shared.tell(NodeEvent::CertificateWarning { text });
        };
        helpers.spawn(tls::renew(Arc::clone(tls), warn).in_current_span());
    }
    let event_loop =
        EventLoop::new(core, out, Arc::clone(&shared), Arc::clone(&driver), helpers, store, weak);
    let running = event_loop.run(events_received, requests_received, told_by_processes);
    tokio::spawn(shared.machine.task(TaskKind::Node, running.in_current_span()));
    Ok(Started { shared, driver, requests, events: first_events })
}

/// Starts the task that stores the membership.
fn keep(
    file: PathBuf,
    claim: Claim,
    counters: &DriverCounters,
    told: &broadcast::Sender<NodeEvent>,
) -> Store {
    let events = told.downgrade();
    Store::start(file, claim, Arc::clone(&counters.persist_failures), move |error| {
        if let Some(events) = events.upgrade() {
            // This fails when there is no subscriber, which is fine.
            let _ = events.send(NodeEvent::PersistFailed { error });
        }
    })
}

fn share(
    config: Arc<Config>,
    (machine, state_dir): (Machine, Option<PathBuf>),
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
        services: Services::default(),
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
        erlang: Default::default(),
        machine,
        state_dir,
        events: Mutex::new(Some(told)),
        config,
    }
}

fn listen(listeners: Vec<Listener>, driver: &Arc<Driver>, shared: &Arc<Shared>) -> JoinSet<()> {
    let pending = Arc::new(Semaphore::new(driver.config.accept_backlog));
    let mut tasks = JoinSet::new();
    for listener in listeners {
        let accepting =
            accept(listener, Arc::clone(&pending), Arc::clone(driver), Arc::clone(shared));
        tasks.spawn(accepting.in_current_span());
    }
    tasks
}

/// Whether only this machine can dial these addresses.
fn only_loopback(addresses: &[Address]) -> bool {
    !addresses.is_empty() && addresses.iter().all(Address::is_loopback)
}

/// Logs one warning when a node on another machine connects while this node advertises only
/// addresses that its own machine can dial.
async fn warn_of_loopback(spec: Arc<NodeSpec>, mut events: broadcast::Receiver<NodeEvent>) {
    if !only_loopback(spec.addresses()) {
        return;
    }
    loop {
        match events.recv().await {
            Ok(NodeEvent::Notification(Notification::NodeUp { spec: peer, .. })) => {
                let addresses = peer.addresses();
                if !addresses.is_empty() && !only_loopback(addresses) {
                    tracing::warn!(
                        peer = %peer, told = %spec,
                        "other machines cannot dial the loopback address that the node advertises; \
                         set `listen` or `advertise` to an address at which they reach it"
                    );
                    return;
                }
            }
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}
