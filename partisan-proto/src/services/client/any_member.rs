//! Typed calls to any one member of a group.

use alloc::boxed::Box;
use core::fmt;
use core::marker::PhantomData;

use super::request::{Call, Read, Reply, TIMEOUT};
use super::{AnyCall, Group, Request, ServiceError};
use crate::processes::behaviour::{Protocol, ServerRef};
use crate::services::groups::Policy;
use crate::types::{ChannelId, Duration};

/// Calls any one member of a group of servers with the protocol `P`, and fails over to another
/// member whenever that is safe. [`Group::any`] returns it.
///
/// ```
/// use partisan_proto::endpoint::Network;
/// use partisan_proto::processes::ActorContext;
/// use partisan_proto::processes::behaviour::*;
/// use partisan_proto::processes::client::Group;
/// use partisan_proto::Duration;
///
/// #[derive(Debug)]
/// struct Doubler;
///
/// impl Protocol for Doubler {
///     type Call = u32;
///     type Reply = u32;
///     type Cast = ();
/// }
///
/// impl GenServer for Doubler {
///     type Continue = ();
///
///     fn handle_call(&mut self, number: u32, _: Caller<u32>, _: &mut ActorContext<'_>) -> CallResult<Self> {
///         CallResult::reply(2 * number)
///     }
///
///     fn handle_cast(&mut self, (): (), _: &mut ActorContext<'_>) -> Next<Self> {
///         Next::Wait
///     }
/// }
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut network = Network::default();
/// let (first, now) = (network.start(|_| {})?, network.now());
/// let workers = Group::new("workers")?;
/// let worker = network[first].spawn(now, ServerProcess::new(Doubler), Default::default())?;
/// network[first].request(now, workers.join(worker));
///
/// let doubled = network[first].request(now, workers.any::<Doubler>().call(&21));
/// network.run_for(Duration::ZERO);
/// assert_eq!(network[first].take_outcome(&doubled), Some(Ok(42)));
/// # Ok(())
/// # }
/// ```
///
/// # Which member
///
/// The members take turns among all calls of a node. A node without members of its own begins at a
/// place that its identifier determines, so that the first calls of many nodes spread. Local
/// members come first, unless the handle [spreads](AnyMember::spread) its calls. After three of them
/// have answered `Overloaded`, the call tries the other nodes before the remaining local members. A
/// [balanced](AnyMember::balanced) handle does not take turns, but chooses by load.
///
/// Members on a node whose session has ended, or could not be opened, come last until that node proves
/// alive. Outside a full mesh, that can take about five seconds. After a refusal, nodes that the call
/// has not tried come before those that it has.
///
/// # Failover
///
/// A call runs at most once, and all of its attempts share one timeout.
///
/// | What happens | What the call does |
/// |---|---|
/// | The member has exited, is overloaded, cannot be reached, or refuses this version of an interface. | It tries a member that it has not tried, which may have joined meanwhile. If there is none, or if a balanced call has had its third `Overloaded`, it returns the last error. |
/// | The attempt may have run, as after a timeout, a crash or a lost connection. | It returns that error. |
/// | The fault is the request's or the caller's: the request is too large, the channel is unknown, or the node has too many calls or is stopping. | It returns that error. |
/// | The group is empty. | It waits for a member. At the timeout it returns the last error, or [`NoMember`](crate::CommandError::NoMember) if it has tried nobody. |
///
/// These errors are [`ServiceError::Call`], which says whether the call
/// [may have run](crate::types::CallError::may_have_run).
///
/// Without a session to a member's node, an attempt can wait for up to `on_demand.timeout`, so choose
/// a longer timeout than that. Calls may overtake each other.
#[doc(alias("load balancing", "worker pool", "queue group", "anycast", "failover"))]
pub struct AnyMember<P> {
    group: Group,
    policy: Policy,
    timeout: Duration,
    protocol: PhantomData<fn() -> P>,
}

impl Group {
    /// Returns a handle that calls any one member. Nothing checks that the members implement `P`.
    #[must_use]
    pub fn any<P: Protocol>(&self) -> AnyMember<P> {
        let group = self.clone();
        AnyMember { group, policy: Policy::LocalFirst, timeout: TIMEOUT, protocol: PhantomData }
    }
}

impl<P: Protocol> AnyMember<P> {
    /// Returns a handle that spreads its calls over the members on all nodes, instead of preferring
    /// local ones.
    #[must_use]
    pub fn spread(&self) -> Self {
        Self { policy: Policy::Spread, ..self.clone() }
    }

    /// Returns a handle whose calls avoid the members that are slow or hang.
    ///
    /// Each attempt draws two different members from all nodes, and takes the one to which this node
    /// has fewer balanced calls open. All handles of a node share those counts. A call counts until it
    /// ends, and for 30 s more if it has timed out. It gives up after three members have answered
    /// `Overloaded`.
    ///
    /// A call whose handle is dropped continues in an `Endpoint`, and counts until it ends.
    ///
    /// This replaces an earlier [`spread`](Self::spread), and a later one replaces this.
    #[must_use]
    #[doc(alias("power of two choices", "least requests", "least connections"))]
    pub fn balanced(&self) -> Self {
        Self { policy: Policy::Balanced, ..self.clone() }
    }

    /// Returns a handle whose calls have this timeout, instead of five seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle whose calls and replies travel on this channel, instead of the
    /// [group's](Group::on).
    #[must_use]
    pub fn on(&self, channel: ChannelId) -> Self {
        Self { group: self.group.clone().on(channel), ..*self }
    }

    /// Calls one member.
    pub fn call(&self, call: &P::Call) -> Request<P::Reply> {
        let timeout = None;
        self.request_as(call, timeout, |_, reply| Self::read(reply))
    }

    /// Begins a call, with the handle's timeout unless one is given; for drivers.
    ///
    /// # Errors
    /// If the call does not serialize.
    #[doc(hidden)]
    pub fn begin(
        &self,
        call: &P::Call,
        timeout: Option<Duration>,
    ) -> Result<AnyCall, postcard::Error> {
        let payload = ServerRef::<P>::write_call(call)?;
        Ok(AnyCall::new(&self.group, self.policy, payload, timeout.unwrap_or(self.timeout)))
    }

    /// Builds the request for a call, whose reply `read` turns into the outcome.
    pub(super) fn request_as<T>(
        &self,
        call: &P::Call,
        timeout: Option<Duration>,
        read: Read<T>,
    ) -> Request<T> {
        let call = self.begin(call, timeout).map(|call| Call::Any(Box::new(call)));
        Request::new(call.map_err(ServiceError::Encode), self.timeout, read)
    }

    /// Decodes a member's reply. `None` for the reply of a service.
    pub(super) fn read(reply: Reply) -> Option<Result<P::Reply, ServiceError>> {
        let Reply::Any(reply) = reply else { return None };
        Some(ServerRef::<P>::read_reply(&reply).map_err(ServiceError::Decode))
    }
}

// Written by hand, because derives would require the same traits of `P`.

impl<P> Clone for AnyMember<P> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), ..*self }
    }
}

impl<P> fmt::Debug for AnyMember<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AnyMember").field(self.group.name()).finish()
    }
}
