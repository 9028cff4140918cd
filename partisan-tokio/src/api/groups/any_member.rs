//! Calls to any one member of a group.

use std::any::type_name;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use partisan_proto::internals::services::AnyCall;
use partisan_proto::processes::behaviour::Protocol;
use partisan_proto::processes::client;
use partisan_proto::types::CallError;
use partisan_proto::{ChannelId, CommandError};

use super::Group;
use crate::api::calls::{Method, decoded};
use crate::api::pubsub::{Backend, PubSub};
use crate::calls::RequestError;
use crate::{CallOptions, Node};

/// Calls any one member of a group of servers with the protocol `P`, and fails over to another
/// member whenever that is safe. [`Group::any`] returns it.
///
/// ```
/// use partisan_tokio::behaviour::interface;
/// use partisan_tokio::prelude::*;
///
/// #[interface]
/// trait Worker {
///     async fn double(&self, number: u32) -> u32;
/// }
///
/// #[derive(Debug)]
/// struct Doubler;
///
/// #[interface]
/// impl Worker for Doubler {
///     async fn double(&self, number: u32) -> u32 {
///         2 * number
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
/// let workers = node.group("workers").await?;
/// let worker = node.start_async_server(Doubler).await?;
/// workers.join(worker.process().ok_or("the server has no identifier")?).await?;
///
/// let pool = workers.any::<WorkerProtocol>().spread();
/// assert_eq!(pool.client().double(21).await?, 42);
/// # Ok(())
/// # }
/// ```
///
/// A call runs at most once. Within one timeout, it tries each member at most once, and moves on only
/// after an error that proves that it has not run. In an empty group it waits for a member.
/// [The core's handle](client::AnyMember) states the order of the members, and which errors move on.
///
/// A member that calls its own group may be given its own call, and then waits until the timeout.
///
/// The handle is cheap to clone, and keeps its node running.
///
/// # Limits
///
/// - **A server whose handler never returns sheds no load,** so the calls in its queue time out. Use
///   [`balanced`](Self::balanced), and put a timeout on whatever the handler awaits.
/// - **After three local `Overloaded`, a call can go to a silent node while other local members are idle.** The call
///   then times out. Remove a member that is stuck from the group. If the members are only busy, give them mailboxes
///   that hold a burst.
/// - **A balanced call still reaches a hung member if both drawn members hang.** With half of a large pool hung, a
///   quarter of the calls time out. A member that fails at once looks idle, and can get about twice its share.
/// - **A balanced call can use its three attempts on a node that is stopping,** while a healthy node whose session has
///   just failed comes last. The call has not run, so retry after `Overloaded`, or use [`spread`](Self::spread), which
///   tries every member.
/// - **At a shutdown, `OneForOne` stops busy workers one after another.** The later ones keep beginning calls
///   meanwhile, and the node may kill them within a call. Supervise a pool with `SimpleOneForOne`, which stops all
///   workers at once.
/// - **A call that times out while a starting node holds it counts as one that may have run,** because the caller
///   cannot know that it was held. Choose a timeout that is longer than the start. A worker that joins its group only
///   when it is ready avoids this.
#[doc(alias("load balancing", "worker pool", "queue group", "anycast", "failover"))]
pub struct AnyMember<P> {
    pubsub: PubSub,
    members: client::AnyMember<P>,
}

impl Group {
    /// Returns a handle that calls any one member, and prefers local ones. Nothing checks that the
    /// members implement `P`.
    #[must_use]
    pub fn any<P: Protocol>(&self) -> AnyMember<P> {
        AnyMember { pubsub: self.pubsub.clone(), members: self.group.any() }
    }
}

impl<P: Protocol> AnyMember<P> {
    /// Returns a handle that spreads its calls over the members on all nodes, instead of preferring
    /// local ones. If jobs and workers are alike, such equal shares give the lowest latency.
    #[must_use]
    pub fn spread(&self) -> Self {
        Self { pubsub: self.pubsub.clone(), members: self.members.spread() }
    }

    /// Returns a handle whose calls avoid the members that are slow or hang.
    ///
    /// Each attempt draws two different members from all nodes, and takes the one to which this node
    /// has fewer balanced calls open. All handles of a node share those counts. A call counts until it
    /// ends or is dropped, and for 30 s more if it has timed out. So set the timeout with
    /// [`with_timeout`](Self::with_timeout), and not only with `tokio::time::timeout`, which drops the
    /// call. A call gives up after three members have answered `Overloaded`, which keeps an overload
    /// from multiplying requests.
    ///
    /// This replaces an earlier [`spread`](Self::spread), and a later one replaces this.
    #[must_use]
    #[doc(alias("power of two choices", "least requests", "least connections"))]
    pub fn balanced(&self) -> Self {
        Self { pubsub: self.pubsub.clone(), members: self.members.balanced() }
    }

    /// Returns a handle with this timeout for its calls and clients, instead of five seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { pubsub: self.pubsub.clone(), members: self.members.with_timeout(timeout) }
    }

    /// Returns a handle whose calls and replies travel on this channel.
    #[must_use]
    pub fn on(&self, channel: ChannelId) -> Self {
        Self { pubsub: self.pubsub.clone(), members: self.members.on(channel) }
    }

    /// Calls one member and waits for the reply.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call. A request that a member has begun still runs.
    ///
    /// # Errors
    /// [`RequestError`], which says whether the request [may have run](RequestError::may_have_run).
    /// It contains [`CommandError::NoMember`] if the group has stayed empty, and
    /// [`CommandError::NotSupported`] for a group of a [fake](PubSub::fake).
    pub async fn call(&self, call: &P::Call) -> Result<P::Reply, RequestError> {
        let timeout = None;
        let method = None;
        self.call_method(call, timeout, method).await
    }

    pub(in crate::api) async fn call_method(
        &self,
        call: &P::Call,
        timeout: Option<Duration>,
        method: Option<Method<P::Reply>>,
    ) -> Result<P::Reply, RequestError> {
        let Backend::Node(node) = &self.pubsub.0 else {
            const WHAT: &str = "calling a member of a fake `PubSub`; use the service simulator";
            return Err(CallError::NotSent(CommandError::NotSupported(WHAT)).into());
        };
        let call = self.members.begin(call, timeout).map_err(RequestError::Encode)?;
        let reply = async { decoded(node.call_any(call).await?) };

        // The span is named after the protocol, because there may be any number of groups.
        let (name, error_of) = method.map(|it| (it.name, it.error)).unzip();
        let kind_and_key = || match name {
            Some(_) => (type_name::<P::Call>().trim_end_matches("Call"), None),
            None => (type_name::<P>(), None),
        };
        match node.driver.spans.of_client(kind_and_key, name) {
            Some(span) => span.run(reply, RequestError::class, error_of).await,
            None => reply.await,
        }
    }
}

impl Node {
    /// Makes the calls that `call` asks for, until it has an outcome.
    async fn call_any(&self, mut call: AnyCall) -> Result<Bytes, RequestError> {
        let has_peer = || self.driver.published.load().routes.peers().next().is_some();
        call.count_in(&self.driver.services.open_calls);
        loop {
            // Spend coop budget, so that a caller's retry loop yields even if no call is made.
            self.budget.spend().await;
            call.set_time(self.driver.clock());
            if let Some(server) = self.driver.services.groups.get()
                && !self.driver.first_join.must_wait()
                && let mut server = server.write()
                && !server.is_behind_node(has_peer)
            {
                call.choose_in(&mut server);
            }

            let (server, payload, timeout) = call.write(self.id)?;
            let options = CallOptions::from(timeout).or_lane(call.lane());
            let answer = match self.call_untraced(server.into(), payload, options).await {
                Ok(reply) => Ok(reply),
                Err(RequestError::Call(error)) => Err(error),
                Err(error) => return Err(error),
            };
            if let Some(outcome) = call.on_answer(answer) {
                return Ok(outcome?);
            }
        }
    }
}

// Written by hand, because derives would require the same traits of `P`.

impl<P> Clone for AnyMember<P> {
    fn clone(&self) -> Self {
        Self { pubsub: self.pubsub.clone(), members: self.members.clone() }
    }
}

impl<P> fmt::Debug for AnyMember<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.members.fmt(f)
    }
}
