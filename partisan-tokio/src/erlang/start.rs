//! Starts a node, either on its own port or on a port shared with a native node.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::TryFutureExt;
use partisan_proto::erlang::{self, Authentication, NodeSpec, Outbox, SpecError};
use partisan_proto::types::{Address, ConfigError, Host, Instant, NodeName};
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;

use super::connection::Driver;
use super::error::StartError;
use super::event_loop::{EventLoop, Input, Requests, State, accept, accept_shared};
use super::node::{Node, Running, View};
use super::settings::Settings;
use crate::config::secret::{Closure, open_file_error};
use crate::io::{Machine, NodeRuntime, TaskKind, tls};
use crate::types::panics::{catch, caught, log_panic};
use crate::types::send_gate::SendGate;
use crate::types::watch;

/// The capacity of the event loop's input queue.
const INPUT_CAPACITY: usize = 1024;
/// How many events a subscriber can lag behind before it misses some.
const EVENT_CAPACITY: usize = 1024;
/// The TCP listen backlog.
const BACKLOG: usize = 1024;

impl Node {
    /// Starts a node as a cluster of one, and begins listening.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(settings: Settings) -> Result<Self, StartError> {
        check_runtime()?;
        let bind = |error| StartError::Bind { address: settings.listen, error };
        let name = NodeName::new(&settings.name).map_err(|_| SpecError::Name)?;
        let machine = Machine::new(settings.network.as_ref(), &name);
        check_closed(&settings, &machine, &[settings.listen.into()])?;
        let listener = machine.bind_one(settings.listen, BACKLOG).map_err(bind)?;
        let address = listener.local_addr().map_err(bind)?;
        Self::run(settings, machine, vec![address], |inputs| accept(listener, inputs))
    }

    /// Starts a node that shares the machine and the port of a native node. [`Settings::listen`]
    /// and [`Settings::network`] have no effect.
    ///
    /// The first bytes of a connection identify its protocol. A peer that stays silent for 200 ms
    /// is treated as an Erlang node, because those wait for the acceptor's hello. The port stays
    /// open as long as the native node runs. If packet loss delays a native peer for longer than
    /// 200 ms, its dial fails and it retries.
    ///
    /// The native node's secret and certificates do not protect this one. Beyond loopback, it needs keys, a CA or
    /// [`insecure`](Settings::insecure()) of its own. Stop the native node last, because it owns the port.
    ///
    /// ```
    /// use partisan_tokio::{Node, NodeName, Settings, erlang};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let native = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
    /// let settings = erlang::Settings::new("alice@127.0.0.1");
    /// let member = erlang::Node::start_beside(&native, settings).await?;
    /// assert_eq!(native.spec().addresses(), [member.address().into()]);
    /// # member.shutdown().await;
    /// # native.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`]. Set [`Settings::advertise`] if the native node advertises only host names.
    pub async fn start_beside(
        native: &crate::Node,
        settings: Settings,
    ) -> Result<Self, StartError> {
        check_runtime()?;
        if native.driver.has_stopped() {
            return Err(StartError::NativeStopped);
        }
        check_closed(
            &settings,
            &native.driver.machine,
            &[&native.driver.bound[..], native.spec().addresses()].concat(),
        )?;
        let accepted = native.driver.erlang.claim().ok_or(StartError::PortShared)?;
        let spec = native.spec();
        let addresses = spec.addresses().iter().filter_map(|address| match address.host {
            Host::Ip(ip) => Some(SocketAddr::new(ip, address.port)),
            Host::Name(_) => None,
        });
        let machine = native.driver.machine.clone();
        Self::run(settings, machine, addresses.collect(), |inputs| accept_shared(accepted, inputs))
    }

    /// Runs a node in the background. `accept` accepts its connections.
    fn run<A: Future<Output = ()> + Send + 'static>(
        settings: Settings,
        machine: Machine,
        listening: Vec<SocketAddr>,
        accept: impl FnOnce(mpsc::Sender<Input>) -> A,
    ) -> Result<Self, StartError> {
        let tls = match &settings.tls {
            Some(files) => tls::prepare_unnamed(&machine, &files.config()),
            None => Ok(None),
        };
        let tls = tls.map_err(|error| StartError::Tls(error.into()))?;

        let advertised =
            if settings.advertise.is_empty() { listening } else { settings.advertise.clone() };
        let spec = NodeSpec::new(&settings.name, advertised)?.with_channels(&settings.channels)?;
        let seed = machine.seed().map_err(StartError::Random)?;
        let mut outbox = Outbox::default();
        let config = settings.config.clone();
        let node = erlang::Node::start(Instant::ZERO, spec, &seed, config, &mut outbox);

        // The channels between the handle and the event loop.
        let (inputs, receiver) = mpsc::channel(INPUT_CAPACITY);
        let (view, published) = watch::channel(View::of(&node));
        let events = broadcast::Sender::new(EVENT_CAPACITY);
        let send_gate = SendGate::default();
        let receiver = send_gate.guard(receiver);
        let requests = Requests {
            inputs: inputs.clone(),
            send_gate,
            runtime: NodeRuntime::current(),
            drained: Arc::default(),
            dialect: settings.dialect,
        };
        let running = Running {
            spec: Arc::clone(node.spec()),
            requests: requests.clone(),
            view: published,
            events: events.downgrade(),
        };

        let mut helpers = JoinSet::new();
        helpers.spawn(accept(inputs.clone()));
        if let Some(tls) = &tls {
            helpers
                .spawn(tls::renew(Arc::clone(tls), |text| _ = caught(|| tracing::warn!("{text}"))));
        }

        let driver = Driver { machine: machine.clone(), inputs, tls };
        let started = tokio::time::Instant::now();
        let state = State::default();
        let event_loop =
            EventLoop { node, outbox, settings, driver, requests, started, view, events, state };
        let task = catch(event_loop.run(helpers, receiver)).unwrap_or_else(|panic| {
            log_panic("the event loop of the Erlang node, which has stopped,", &panic);
        });
        let task = machine.task(TaskKind::Node, task);
        machine.on_start(tokio::spawn(task).abort_handle());
        Ok(Self(Arc::new(running)))
    }
}

/// Checks that strangers cannot join a node that listens at these addresses, unless it is meant to be open.
fn check_closed(
    settings: &Settings,
    machine: &Machine,
    listening: &[Address],
) -> Result<(), StartError> {
    let key =
        settings.tls.as_ref().filter(|_| !settings.allow_open_secret_files).map(|tls| &tls.key);
    if let Some(error) = key.and_then(|key| open_file_error(key)) {
        return Err(StartError::OpenKeyFile(error));
    }

    let has_keys = settings.config.authentication.as_ref().is_some_and(Authentication::is_required);
    let has_authority = settings.tls.as_ref().is_some_and(|tls| tls.authority.is_some());
    let closure = Closure {
        is_authenticating: has_keys || has_authority,
        is_insecure: settings.insecure,
        is_isolated: machine.is_isolated(),
    };
    let advertised = Vec::from_iter(settings.advertise.iter().map(|it| Address::from(*it)));
    closure.check(listening.iter().chain(&advertised)).map_err(|error| match error {
        ConfigError::Open { address } => StartError::Open { address },
        _ => StartError::InsecureBesideKeys,
    })
}

fn check_runtime() -> Result<(), StartError> {
    NodeRuntime::has_timers().then_some(()).ok_or(StartError::NoTimers)
}
