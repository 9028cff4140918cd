//! The machine on which a node runs: the real one, or one in a simulated network.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::Either;
use partisan_proto::driver::services::Clocks;
use partisan_proto::processes::behaviour::TimeOfDay;
use partisan_proto::types::{OpenError, Seed};
use partisan_proto::wire::Destination;
use partisan_proto::{Address, NodeName};

use super::SteadyClock;
use super::files::disk::Disk;
#[cfg(feature = "dns")]
use super::network::resolve::resolve;
use super::network::stream::{Listener, Stream};
use super::network::{dialer, listener};
use super::simulated::{NodeActivity, Program, SimulatedNetwork, TaskKind};
use crate::types::error::StartError;

/// The origin of the real machine's monotonic clock.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Gives a node its sockets, randomness, wall clock and files, and runs its tasks. Higher layers
/// cannot tell whether it is simulated. The default is the real machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machine(Option<(SimulatedNetwork, NodeName)>);

impl Machine {
    /// The machine of a node in this network, or the real one without a network.
    pub(crate) fn new(network: Option<&SimulatedNetwork>, node: &NodeName) -> Self {
        Self(network.map(|network| (network.clone(), node.clone())))
    }

    /// Listens on all these addresses. A simulated machine uses only their ports.
    pub(crate) async fn bind(
        &self,
        addresses: &[Address],
        backlog: usize,
    ) -> Result<Vec<Listener>, StartError> {
        Ok(match &self.0 {
            None => {
                listener::bind(addresses, backlog).await?.into_iter().map(Listener::Tcp).collect()
            }
            Some((network, node)) => {
                network.bind(node, addresses)?.into_iter().map(Listener::Simulated).collect()
            }
        })
    }

    /// Like [`Machine::bind`], for one address that needs no lookup.
    #[cfg(feature = "erlang")]
    pub(crate) fn bind_one(
        &self,
        address: SocketAddr,
        backlog: usize,
    ) -> std::io::Result<Listener> {
        let Some((network, node)) = &self.0 else {
            let only_v6 = false;
            return listener::bind_socket(address, only_v6, backlog).map(Listener::Tcp);
        };
        let bound = network.bind(node, &[address.into()]).ok().and_then(|mut all| all.pop());
        bound.map(Listener::Simulated).ok_or_else(|| std::io::ErrorKind::AddrInUse.into())
    }

    /// Connects to the first of these addresses that accepts, and returns the connection and its
    /// remote address. `tcp_timeout` is the idle time before TCP keep-alive probes begin.
    pub(crate) async fn dial(
        &self,
        addresses: &[Address],
        per_address: Duration,
        tcp_timeout: Duration,
    ) -> Result<(Stream, SocketAddr), OpenError> {
        let Some((network, node)) = &self.0 else {
            let (stream, target) = dialer::dial(addresses, per_address, tcp_timeout).await?;
            return Ok((Stream::Tcp(stream), target));
        };

        let history = network.dial_history(node.id());
        let look_up = |address| network.clone().look_up(node.id(), address);
        let connect = |to| network.clone().connect(node.id(), to);
        let (stream, target) =
            dialer::race(addresses, per_address, &history, look_up, connect).await?;
        Ok((Stream::Simulated(stream), target))
    }

    /// All addresses of a host name, in the order of the machine's resolver.
    #[cfg(feature = "dns")]
    pub(crate) async fn resolve(&self, address: Address) -> std::io::Result<Vec<SocketAddr>> {
        match &self.0 {
            None => resolve(address).await,
            Some((network, node)) => network.clone().look_up(node.id(), address).await,
        }
    }

    /// Whether the machine can query name servers. A simulated one has only [`Machine::resolve`].
    #[cfg(feature = "dns")]
    pub(crate) const fn can_query_dns(&self) -> bool {
        self.0.is_none()
    }

    /// Randomness from the operating system, or from the seed of the simulated network.
    pub(crate) fn seed(&self) -> Result<Seed, getrandom::Error> {
        if let Some((network, _)) = &self.0 {
            return Ok(network.seed());
        }
        let mut seed = Seed::default();
        getrandom::fill(&mut seed).map(|()| seed)
    }

    /// The wall-clock time at which a node starts, relative to the Unix epoch.
    pub(crate) fn start_time(&self) -> Duration {
        if let Some((network, node)) = &self.0 {
            return Duration::from_millis(network.millis(node.id()));
        }
        since_unix_epoch(SystemTime::now())
    }

    /// The parent of spans that would have none. In a simulation it names the run and the machine.
    pub(crate) fn root_span(&self) -> tracing::Span {
        if self.0.is_some() { tracing::Span::current() } else { tracing::Span::none() }
    }

    /// The wall clock, for actors.
    pub(crate) fn time_of_day(&self) -> TimeOfDay {
        static REAL: LazyLock<TimeOfDay> =
            LazyLock::new(|| TimeOfDay::new(|| since_unix_epoch(SystemTime::now())));
        let Some((network, node)) = &self.0 else { return REAL.clone() };
        let network = AssertUnwindSafe(network.clone());
        let node = node.id();
        TimeOfDay::new(move || since_unix_epoch(network.wall_clock(node)))
    }

    /// Starts the monotonic clock of a node.
    pub(crate) fn start_clock(&self) -> SteadyClock {
        SteadyClock::start(self.0.as_ref().map(|(network, node)| network.suspends(node.id())))
    }

    /// Reads the monotonic clock and the wall clock together. Only the wall clock advances while
    /// the machine is suspended.
    pub(crate) fn read_clocks(&self) -> (Duration, Duration) {
        match &self.0 {
            Some((network, node)) => network.read_clocks(node.id()),
            None => Clocks::read(|| ORIGIN.elapsed(), || since_unix_epoch(SystemTime::now())),
        }
    }

    /// The current time on tokio's clock and on the monotonic clock of [`Machine::read_clocks`].
    pub(crate) fn align_clocks(&self) -> (tokio::time::Instant, Duration) {
        let origin = *ORIGIN;
        let now = tokio::time::Instant::now();
        match &self.0 {
            Some((network, node)) => (now, network.read_clocks(node.id()).0),
            None => (now, now.into_std().saturating_duration_since(origin)),
        }
    }

    /// Whether connections can upgrade to TLS. Simulated ones cannot, because a run must be
    /// deterministic, and their bytes never leave the process anyway.
    pub(super) const fn can_encrypt(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the machine can serve HTTP and `partisan ctl`. A simulated one cannot.
    #[cfg(feature = "service")]
    pub(crate) const fn can_serve(&self) -> bool {
        self.0.is_none()
    }

    /// Whether no stranger reaches the machine's addresses or reads its log, as in a simulation.
    pub(crate) const fn is_isolated(&self) -> bool {
        self.0.is_some()
    }

    /// Whether a connection whose task is dropped still writes. In a simulation, that is a crash.
    pub(crate) const fn writes_at_exit(&self) -> bool {
        self.0.is_none()
    }

    /// Whether a node may start threads. They would make a simulation nondeterministic.
    pub(crate) const fn can_spawn_threads(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn disk(&self) -> Disk {
        self.0.as_ref().map_or_else(Disk::default, |(network, node)| network.disk(node.id()))
    }

    /// Wraps a task so that it is not polled while the simulated machine is paused.
    pub(crate) fn task<F: Future>(
        &self,
        kind: TaskKind,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        match &self.0 {
            None => Either::Left(task),
            Some((network, node)) => Either::Right(network.with_pauses(node.id(), kind, task)),
        }
    }

    /// Reports the node's activity to the simulator, for the trace of a failed run.
    #[inline]
    pub(crate) fn observe(&self, activity: NodeActivity<'_>) {
        if let Some((network, node)) = &self.0 {
            network.on_activity(node.id(), activity);
        }
    }

    /// Calls `deliver` with a node-local message, and reports a success to the simulator.
    #[inline]
    pub(crate) fn observe_delivery<E>(
        &self,
        to: impl FnOnce() -> Destination,
        payload: Bytes,
        deliver: impl FnOnce(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some((network, node)) = &self.0 else { return deliver(payload) };
        deliver(payload.clone()).inspect(|()| network.on_message(node.id(), &to(), &payload))
    }

    /// Registers a program with the simulator, which aborts it when the machine is killed or
    /// crashes.
    pub(crate) fn on_start(&self, program: impl Program) {
        if let Some((network, node)) = &self.0 {
            network.on_start(node.id(), Arc::new(program));
        }
    }
}

fn since_unix_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}
