//! Keyed servers (virtual actors): one server per key, somewhere in the cluster.
//!
//! A call goes directly to the server if its location is cached. Otherwise, or if the cached
//! location turns out to be stale, it goes through the node's router for this kind of server.

use std::any::Any;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use partisan_proto::internals::services::{CallLanes, Locations, SharedLocations};
use partisan_proto::internals::types::NotWritten;
use partisan_proto::processes::behaviour::{Engine, Messages, Protocol, ServerRef};
use partisan_proto::processes::client::{self, ServiceError};
use partisan_proto::processes::keyed::{
    CreateServer, KEYED_PREFIX, KeyRouter, KeyedCounts, KeyedError, KeyedOptions, MAX_KEY,
};
use partisan_proto::types::{CallError, Failure, NotRead, ProcessId};
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;

use crate::api::Node;
use crate::api::calls::Method;
use crate::api::leases::Leases;
use crate::api::process::actor::{NestedCall, actor_task, is_in_keyed_server};
use crate::calls::RequestError;
use crate::driver::calls::keyed::KeyedStats;
use crate::process::SpawnOptions;
use crate::types::boxed::Boxed;
use crate::types::sync::Mutex;
use crate::{CallOptions, NodeError};

/// A handle for calling one kind of virtual actor by server key. Each key has one server in the
/// cluster, which starts on demand. See [`partisan_proto::processes::keyed`] for the guarantees.
///
/// It is cheap to clone, and keeps its node running.
///
/// ```
/// use partisan_tokio::behaviour::{AsyncContext, AsyncServer, Protocol};
/// use partisan_tokio::leases::LeaseOptions;
/// use partisan_tokio::testing::LocalCluster;
/// use partisan_tokio::{Keyed, KeyedOptions};
///
/// #[derive(Debug, Default)]
/// struct Room(Vec<String>);
///
/// impl Protocol for Room {
///     type Call = String;
///     type Reply = usize;
///     type Cast = ();
/// }
///
/// impl AsyncServer for Room {
///     async fn handle_call(&mut self, guest: String, _: &AsyncContext) -> usize {
///         self.0.push(guest);
///         self.0.len()
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = LocalCluster::builder(1).start().await?;
/// let node = cluster.node(0);
/// let leases = node.leases(LeaseOptions::single_node(&node.name())).await?;
/// let rooms = Keyed::start(&leases, KeyedOptions::new("rooms")?, |_| Room::default()).await?;
/// assert_eq!(rooms.call("lobby", &"ada".into()).await?, 1);
/// # Ok(())
/// # }
/// ```
#[doc(alias("virtual actor", "grain", "entity", "sharding"))]
pub struct Keyed<P> {
    servers: Servers<P>,
    kind: Arc<str>,
    pub(super) timeout: Duration,
    counts: KeyedCounts,
    stats: Arc<KeyedStats>,
}

enum Servers<P> {
    InCluster {
        node: Node,
        router: client::Keyed<P>,
        locations: LockedLocations,
        lanes: CallLanes,
    },
    /// Holds a [`Fake`], type-erased because naming its type would need a bound on `P` in
    /// [`Keyed`].
    Fake(Arc<Mutex<Box<dyn Any + Send>>>),
}

type Fake<Call, Reply> = Box<dyn FnMut(&str, &Call) -> Result<Reply, KeyedError> + Send>;

/// A running router, and what it shares with its handles.
type Spawned = (ProcessId, LockedLocations, KeyedCounts);

/// The location cache. It is lock-striped, so that callers of different keys seldom contend.
#[derive(Clone, Debug)]
struct LockedLocations(Arc<[Mutex<Locations>]>);

impl<P: Protocol> Keyed<P> {
    /// Makes the node of `leases` a host for this kind of server, and returns a handle for calling
    /// the servers on any host. `create` builds the server for a key, as in
    /// `|activation| Room::new(activation)`.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the node does not become a host, and
    /// you can call it again.
    ///
    /// # Errors
    /// As [`Node::spawn_with`]. If the node already has this kind, the error says that the name is
    /// taken: clone the existing handle instead.
    pub async fn start<E: Engine<Protocol = P> + 'static>(
        leases: &Leases,
        options: KeyedOptions,
        create: impl CreateServer<E>,
    ) -> Result<Self, NodeError> {
        let options = with_clocks(leases.node(), options);
        let spawned =
            spawn_router(leases.node(), &options, KeyRouter::new(options.clone(), create));
        Ok(Self::in_cluster(leases.node(), &options, spawned.await?))
    }

    /// Returns a handle for calling this kind of server from a node that hosts none of them. The
    /// program needs only their message types: `Keyed::<Messages<Call, Reply>>::client`.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, you can call it again.
    ///
    /// # Errors
    /// As [`Keyed::start`].
    pub async fn client(node: &Node, options: KeyedOptions) -> Result<Self, NodeError> {
        let spawned = spawn_router(node, &options, KeyRouter::client(options.clone()));
        Ok(Self::in_cluster(node, &options, spawned.await?))
    }

    /// Creates a mock handle for unit tests, which needs no node. `answer` receives the key and the
    /// request of each call, including calls through clones of the handle.
    ///
    /// ```
    /// use partisan_tokio::behaviour::Messages;
    /// use partisan_tokio::{Keyed, KeyedError};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let wallets = Keyed::<Messages<u64, bool>>::fake(|user, amount| match user {
    ///     "ada" => Ok(*amount <= 100),
    ///     _ => Err(KeyedError::Timeout),
    /// });
    /// assert_eq!(wallets.call("ada", &30).await, Ok(true));
    /// # }
    /// ```
    pub fn fake(
        answer: impl FnMut(&str, &P::Call) -> Result<P::Reply, KeyedError> + Send + 'static,
    ) -> Self {
        let answer: Fake<P::Call, P::Reply> = Box::new(answer);
        let servers = Servers::Fake(Arc::new(Mutex::new(Box::new(answer))));
        let timeout = client::Keyed::<P>::TIMEOUT;
        Self {
            servers,
            kind: "".into(),
            timeout,
            counts: KeyedCounts::default(),
            stats: Arc::default(),
        }
    }

    /// Returns a handle with this default timeout for its calls and clients. Without it, the
    /// timeout is five seconds. With a timeout longer than the lease duration, a call can wait for
    /// the failover after a node crashes.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Converts the handle to a type that names only the servers' messages. Calling code then does
    /// not depend on the server's type, and also accepts the handle from [`Keyed::client`].
    #[must_use]
    pub fn by_messages(self) -> Keyed<Messages<P::Call, P::Reply>> {
        let servers = match self.servers {
            Servers::InCluster { node, router, locations, lanes } => {
                Servers::InCluster { node, router: router.by_messages(), locations, lanes }
            }
            Servers::Fake(fake) => Servers::Fake(fake),
        };
        Keyed {
            servers,
            kind: self.kind,
            timeout: self.timeout,
            counts: self.counts,
            stats: self.stats,
        }
    }

    /// Calls the server for a key and waits for the reply, up to the [handle's
    /// timeout](Keyed::with_timeout).
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be executed until its timeout.
    /// If the call is still queued, the node removes it within 0.1 s.
    ///
    /// # Errors
    /// [`KeyedError`], which says whether the request [may have run](KeyedError::may_have_run).
    pub async fn call(&self, key: &str, call: &P::Call) -> Result<P::Reply, KeyedError> {
        let method = None;
        self.call_method(key, call, self.timeout, method).await
    }

    /// Like [`Keyed::call`], with another timeout.
    ///
    /// # Errors
    /// As [`Keyed::call`].
    pub async fn call_with(
        &self,
        key: &str,
        call: &P::Call,
        timeout: Duration,
    ) -> Result<P::Reply, KeyedError> {
        let method = None;
        self.call_method(key, call, timeout, method).await
    }

    pub(super) async fn call_method(
        &self,
        key: &str,
        call: &P::Call,
        timeout: Duration,
        method: Option<Method<P::Reply>>,
    ) -> Result<P::Reply, KeyedError> {
        let counted = self.stats.begin();
        let outcome = match &self.servers {
            Servers::InCluster { node, .. }
                if node.driver.spans.is_enabled() || is_in_keyed_server() =>
            {
                // Boxed to keep the futures of other calls small.
                Box::pin(self.route_observed(node, key, call, timeout, method)).await
            }
            _ => self.route(key, call, timeout).await,
        };
        counted.end(key, outcome.as_ref().err());
        outcome
    }

    /// Routes a call that is traced, or that comes from a keyed server and so may form a call
    /// cycle.
    async fn route_observed(
        &self,
        node: &Node,
        key: &str,
        call: &P::Call,
        timeout: Duration,
        method: Option<Method<P::Reply>>,
    ) -> Result<P::Reply, KeyedError> {
        let nested = NestedCall::begin(node, &self.kind, key);
        let (name, error_of) = method.map(|it| (it.name, it.error)).unzip();
        let outcome = match node.driver.spans.of_client(|| (&self.kind, Some(key)), name) {
            Some(span) => span.run(self.route(key, call, timeout), class_of, error_of).await,
            None => self.route(key, call, timeout).await,
        };
        if let Some(nested) = nested {
            nested.end(outcome.as_ref().err());
        }
        outcome
    }

    async fn route(
        &self,
        key: &str,
        call: &P::Call,
        mut timeout: Duration,
    ) -> Result<P::Reply, KeyedError> {
        let (node, router, locations, lanes) = match &self.servers {
            Servers::InCluster { node, router, locations, lanes } => {
                (node, router, locations, lanes)
            }
            Servers::Fake(fake) => {
                consume_budget().await;
                return Self::call_fake(&mut **fake.lock(), key, call);
            }
        };
        if node.driver.has_stopped() {
            // Spend coop budget, so that a caller's retry loop still yields.
            node.budget.spend().await;
            return Err(KeyedError::of_router(CallError::Failed(Failure::NoProcess)));
        }

        // Call the server directly if its location is cached. Otherwise go through the router.
        let locations = &locations.0[Locations::part_of(key)];
        let now = node.driver.clock();
        let create = |server| node.server(ServerRef::<P>::new(server).on(lanes.of(key)));
        let cached = locations.lock().begin_call(now, key, timeout, is_in_keyed_server(), create);
        // The router has other paths to a server whose lane is not open.
        let is_delayed =
            |to| to != node.id() && node.driver.published.load().routes.delays_calls(to);
        if let Some((direct, handle)) = cached.filter(|(call, _)| !is_delayed(call.server.node)) {
            let options = CallOptions::from(timeout).or_lane(handle.reference().lane());
            let outcome = match direct.is_nested {
                true => Box::pin(handle.call_nested(call, options)).await,
                false => handle.call_untraced(call, options).await,
            };
            let error = match outcome {
                Ok(reply) => return Ok(reply),
                Err(error) => of_call(error)?,
            };

            let now = node.driver.clock();
            // Either fails the call, or returns the time left for a retry through the router.
            timeout = locations.lock().on_call_failed(now, key, direct, error)?;
        }

        // Boxed to keep the futures of direct calls small.
        Box::pin(Self::call_router(node, router, key, call, timeout)).await
    }

    /// Returns this node's counters: shards, servers, pending requests, shard moves and crashes.
    #[must_use]
    pub const fn counts(&self) -> &KeyedCounts {
        &self.counts
    }

    fn in_cluster(
        node: &Node,
        options: &KeyedOptions,
        (router, locations, counts): Spawned,
    ) -> Self {
        let router = client::Keyed::new(router);
        let kind: Arc<str> = options.router_name().as_str()[KEYED_PREFIX.len()..].into();
        let stats = node.driver.overviews.keyed_stats(&kind);
        Self {
            servers: Servers::InCluster {
                node: node.clone(),
                router,
                locations,
                lanes: options.lanes(),
            },
            kind,
            timeout: client::Keyed::<P>::TIMEOUT,
            counts,
            stats,
        }
    }

    fn call_fake(fake: &mut dyn Any, key: &str, call: &P::Call) -> Result<P::Reply, KeyedError> {
        if key.len() > MAX_KEY {
            return Err(KeyedError::KeyTooLong);
        }
        let answer = fake.downcast_mut::<Fake<P::Call, P::Reply>>();
        answer.expect("a handle's message types never change")(key, call)
    }

    async fn call_router(
        node: &Node,
        router: &client::Keyed<P>,
        key: &str,
        call: &P::Call,
        timeout: Duration,
    ) -> Result<P::Reply, KeyedError> {
        let request = match is_in_keyed_server() {
            true => router.call_nested(key, call, timeout),
            false => router.call_with(key, call, timeout),
        };
        match node.ask(request).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(ServiceError::Keyed(error))) => Err(error),
            Ok(Err(_)) | Err(_) => Err(KeyedError::Stopped),
        }
    }
}

impl SharedLocations for LockedLocations {
    fn with(&mut self, part: usize, change: &mut dyn FnMut(&mut Locations)) {
        change(&mut self.0[part].lock());
    }
}

impl<P> Clone for Keyed<P> {
    fn clone(&self) -> Self {
        let servers = match &self.servers {
            Servers::InCluster { node, router, locations, lanes } => Servers::InCluster {
                node: node.clone(),
                router: *router,
                locations: locations.clone(),
                lanes: *lanes,
            },
            Servers::Fake(fake) => Servers::Fake(Arc::clone(fake)),
        };
        Self {
            servers,
            kind: Arc::clone(&self.kind),
            timeout: self.timeout,
            counts: self.counts.clone(),
            stats: Arc::clone(&self.stats),
        }
    }
}

impl<P> fmt::Debug for Keyed<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.servers {
            Servers::InCluster { router, .. } => router.fmt(f),
            Servers::Fake(_) => f.write_str("Keyed(a fake)"),
        }
    }
}

fn spawn_router<'a>(
    node: &'a Node,
    options: &KeyedOptions,
    router: KeyRouter,
) -> Boxed<'a, Result<Spawned, NodeError>> {
    let locations = LockedLocations((0..Locations::PARTS).map(|_| Mutex::default()).collect());
    // The driver holds one reference itself, and each `ReadyGuard` another.
    let guards = Arc::downgrade(&node.driver.ready_guards);
    let router = router.standby_until(move || guards.strong_count() <= 1);
    let router = router.not_counting(node.driver.own.id);
    let router = router.sharing_limits(&node.driver.keyed_limits);
    let counts = router.counts();
    let router = Box::new(router.sharing(locations.clone()));
    let name = options.router_name().clone();
    Boxed::new(async move {
        if KeyRouter::needs_groups(node.config()) {
            // Ignore the error, because the same cause also fails the router's start below.
            _ = node.start_groups().await;
        }

        // The router waits until this future completes. If the future is dropped before that, the
        // router is killed, and must not have taken any shards.
        let (release, released) = oneshot::channel();
        let spawn = SpawnOptions::default().name(name.clone()).trap_exit();
        let spawned = node.spawn_owned_task(spawn, |process| {
            let task = actor_task(process, router, Some(&name));
            Box::pin(async {
                if let Ok(starting) = released.await {
                    // The first poll of the task starts the router.
                    join(task, async { drop(starting) }).await;
                }
            })
        });
        let mut guard = spawned.await?;
        guard.release();
        _ = release.send(node.driver.overviews.expect_server());
        Ok((guard.process(), locations, counts))
    })
}

/// Gives the servers access to the machine's clocks, so that they can detect a system suspend.
fn with_clocks(node: &Node, options: KeyedOptions) -> KeyedOptions {
    let machine = AssertUnwindSafe(node.driver.machine.clone());
    let (now, steady) = machine.align_clocks();
    let options = options.clocks(move || machine.read_clocks());
    let Some(now) = node.driver.clock_at(now) else { return options };
    options.align_clocks(now, steady)
}

/// Unwraps the core's `CallError`. An error from the driver becomes the call's final `KeyedError`.
fn of_call(error: RequestError) -> Result<CallError, KeyedError> {
    match error {
        RequestError::Call(error) => Ok(error),
        RequestError::Encode(error) => Err(KeyedError::NotSent(NotWritten(&error).to_string())),
        RequestError::Decode(error) => Err(KeyedError::Decode(NotRead(&error).to_string())),
        _ => Err(KeyedError::Stopped),
    }
}

/// The `error.type` attribute for the call's tracing span.
const fn class_of(error: &KeyedError) -> &'static str {
    match error {
        KeyedError::Timeout | KeyedError::Starting | KeyedError::Stopping => "timeout",
        KeyedError::Failed(Failure::Overloaded)
        | KeyedError::TooManyWaiting
        | KeyedError::TooManyServers => "overloaded",
        KeyedError::Failed(Failure::NotUnderstood) | KeyedError::Incompatible(_) => {
            "not_understood"
        }
        _ if error.may_have_run() => "failed",
        _ => "unavailable",
    }
}
