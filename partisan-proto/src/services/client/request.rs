//! A sans-IO request to a local service: it encodes the calls to make, and decodes their answers.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::groups::pick_among;
use super::running_timeout::RunningTimeout;
use super::{AnyCall, Lease, OpenCalls, ServiceError};
use crate::interface::Lane;
use crate::processes::behaviour::{Protocol, ServerRef};
use crate::services::groups::{
    GroupCall, GroupReply, GroupServer, HolderCheck, MemberProtocol, MemberReply, MemberRequest,
    RosterCall, RosterEntry, names_overdue,
};
use crate::services::keyed::KeyedError;
use crate::services::leases::{HolderCall, LeaseCall, LeaseReply, LeaseServer};
use crate::services::startup::Service;
use crate::services::topics::{TopicCall, TopicReply, TopicServer};
use crate::types::{
    CallError, ChannelId, Duration, Failure, Instant, NodeId, ProcessId, ProcessName, Target,
    TraceParent, read_whole,
};

/// The timeout of a request that its server answers at once.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// A request to a server of the library on the same node, or to any member of a group. Its outcome
/// is a `T` or a [`ServiceError`].
///
/// Give it to [`Endpoint::request`](crate::Endpoint::request). The methods are for other drivers.
#[must_use = "a request does nothing until a driver makes it"]
pub struct Request<T> {
    /// The next call to make, or the error from building it, which becomes the outcome.
    call: Result<Call, ServiceError>,
    timeout: Duration,
    read: Read<T>,
    pub(crate) trace: Option<TraceParent>,
}

/// Converts a reply that is not a refusal into the outcome. Returns `None` if the reply does not
/// fit the call.
pub(super) type Read<T> = fn(&Call, Reply) -> Option<Result<T, ServiceError>>;

/// The requesting node, and a predicate for the processes that it knows to be [down](super::Downs).
type Asker<'a> = (NodeId, &'a dyn Fn(ProcessId) -> bool);

/// The next call of a request, before it is encoded.
#[derive(Debug)]
pub(super) enum Call {
    Group(GroupCall),
    Member(MemberRequest),
    /// Gets all members, because the one that the server has picked is down.
    PickAmong(ProcessName, Option<ProcessId>),
    /// Looks up a name before registering it, for cancel safety. A server that is still syncing with its
    /// peers defers calls. If the request is canceled meanwhile, only this harmless lookup runs later.
    BeforeRegister(ProcessName, ProcessId),
    /// Waits until the server has removed or confirmed this holder of a name, which a monitor has
    /// reported as down. The server then registers the other process, or without one looks the name up.
    CheckHolder(ProcessName, ProcessId, Option<ProcessId>),
    Roster(RosterCall),
    Topic(TopicCall, ChannelId),
    Lease(LeaseCall),
    /// Acquires or refreshes this lease.
    Hold(Lease),
    /// Gets a fencing token for the holder of the named lease.
    Fence(ProcessName, ProcessId),
    /// An encoded call to this router.
    Keyed(ProcessId, Bytes),
    Any(Box<AnyCall>),
}

/// The answer to a [`Call`].
#[derive(Debug)]
pub(super) enum Reply {
    Group(GroupReply),
    Member(MemberReply),
    Roster(Vec<RosterEntry>),
    Topic(TopicReply),
    Lease(LeaseReply),
    /// The fencing token, or `None` if none could be obtained.
    Fence(Option<u64>),
    Keyed(Bytes),
    Any(Bytes),
}

impl<T> Request<T> {
    pub(super) const fn new(
        call: Result<Call, ServiceError>,
        timeout: Duration,
        read: Read<T>,
    ) -> Self {
        Self { call, timeout, read, trace: None }
    }

    /// Gives the request a trace context. The server of a key gets it with the call.
    pub const fn with_trace(mut self, trace: TraceParent) -> Self {
        self.trace = Some(trace);
        self
    }

    /// Gives the request the counts that all requests of its node share. Without them, a
    /// [balanced](super::AnyMember::balanced) call takes a random member.
    pub fn count_in(&mut self, open_calls: &OpenCalls) {
        if let Ok(Call::Any(call)) = &mut self.call {
            call.count_in(open_calls);
        }
    }

    /// Tells the request the current time, so that the calls to several members of a group share one
    /// timeout. Call this before each [`Request::write`].
    pub fn set_time(&mut self, now: Instant) {
        if let Ok(Call::Any(call)) = &mut self.call {
            call.set_time(now);
        }
    }

    /// The lane of the call that [`Request::write`] returns.
    #[must_use]
    pub fn lane(&self) -> Lane {
        if let Ok(Call::Any(call)) = &self.call { call.lane() } else { Lane::default() }
    }

    /// Returns the call that the node `me` must make next: its server, its payload and its timeout.
    ///
    /// # Errors
    /// The outcome, if the request cannot be made.
    pub fn write(&self, me: NodeId) -> Result<(Target, Bytes, Duration), ServiceError> {
        self.call.as_ref().map_err(Clone::clone)?.write(me, self.timeout)
    }

    /// What replaces the timeout of [`Request::write`], if the group server may hold that call back.
    #[doc(hidden)]
    #[must_use]
    pub const fn running_timeout(&self) -> Option<RunningTimeout> {
        match self.call {
            Ok(
                Call::Group(GroupCall::Join(..) | GroupCall::Leave(..))
                | Call::Member(MemberRequest::Join(..)),
            ) => None,
            Ok(
                Call::Group(_)
                | Call::Member(_)
                | Call::PickAmong(..)
                | Call::BeforeRegister(..)
                | Call::CheckHolder(..)
                | Call::Roster(_),
            ) => Some(RunningTimeout::new(self.timeout)),
            _ => None,
        }
    }

    /// Handles the answer to the last call. Returns the outcome, or `None` if another call follows.
    pub fn on_answer(
        &mut self,
        answer: Result<Bytes, CallError>,
        asker: Asker<'_>,
    ) -> Option<Result<T, ServiceError>> {
        let reply = match &mut self.call {
            Ok(call) => call.read(answer).transpose()?,
            Err(error) => Err(error.clone()),
        };
        match reply {
            Ok(reply) => self.on_reply(reply, asker),
            Err(error) => Some(Err(error)),
        }
    }

    /// Whether the request is for the group server, so that [`Request::read_from`] is worth trying.
    #[must_use]
    #[doc(hidden)]
    pub const fn is_about_groups(&self) -> bool {
        matches!(self.call, Ok(Call::Group(_) | Call::Member(_)))
    }

    /// Whether the outcome depends on other nodes' groups or names, so that the group server holds the request
    /// back during the node's [first join](crate::Node::is_joining).
    #[doc(hidden)]
    #[must_use]
    pub const fn needs_cluster(&self) -> bool {
        use GroupCall::{Groups, Processes, Register, Unregister, Whereis};
        use MemberRequest::{Follow, Join, Unfollow};
        match &self.call {
            Ok(Call::Group(call)) => {
                matches!(call, Groups | Processes(_) | Register(..) | Unregister(..) | Whereis(_))
            }
            Ok(Call::Member(request)) => !matches!(request, Join(..) | Follow(..) | Unfollow(..)),
            Ok(Call::BeforeRegister(..) | Call::Roster(RosterCall::Read)) => true,
            _ => false,
        }
    }

    /// Whether the request is a first pick, which [`Request::read_from`] can answer only after
    /// [`Request::take_turn_in`].
    #[doc(hidden)]
    #[must_use]
    pub const fn needs_turn(&self) -> bool {
        matches!(self.call, Ok(Call::Member(MemberRequest::FirstPick(_))))
    }

    /// Gives a first pick its turn directly in the group server's state, if that needs no wait.
    #[doc(hidden)]
    pub fn take_turn_in(&mut self, server: &mut GroupServer) {
        if let Ok(Call::Member(request)) = &mut self.call
            && let MemberRequest::FirstPick(group) = request
            && !server.is_fetching()
        {
            *request = MemberRequest::Pick(group.clone(), server.begin_picks(group));
        }
    }

    /// Answers a read-only request directly from the group server's state. Returns `None` if the request
    /// needs a call.
    pub fn read_from(
        &mut self,
        server: &GroupServer,
        asker: Asker<'_>,
    ) -> Option<Result<T, ServiceError>> {
        loop {
            let reply = match self.call.as_ref().ok()? {
                _ if server.is_fetching() => return None,
                Call::Member(request) => Reply::Member(server.read(request)?),
                Call::Group(GroupCall::Groups) => Reply::Group(GroupReply::Groups(server.groups())),
                Call::PickAmong(group, _) => {
                    Reply::Member(server.read(&MemberRequest::Candidates(group.clone()))?)
                }
                Call::Group(GroupCall::Processes(group)) => {
                    Reply::Group(GroupReply::Processes(server.processes(group)))
                }
                _ => return None,
            };
            if let Some(outcome) = self.on_reply(reply, asker) {
                return Some(outcome);
            }
        }
    }

    /// Returns a message that undoes the request, with its receiver. The driver sends it unless the
    /// application gets a successful outcome.
    #[must_use]
    pub fn withdrawal(&self, me: NodeId) -> Option<(Target, Bytes)> {
        let Ok(Call::Hold(lease)) = &self.call else { return None };
        Some((LeaseServer::on(me).target().clone(), lease.bid.withdrawal()))
    }

    /// The services that the driver must start for this request. Leases are not listed, because
    /// they need options.
    pub(crate) const fn services(&self) -> &'static [Service] {
        match self.call {
            Ok(
                Call::Group(_)
                | Call::Member(_)
                | Call::BeforeRegister(..)
                | Call::Roster(_)
                | Call::Any(_),
            ) => &[Service::Groups],
            Ok(Call::Topic(..)) => &[Service::Groups, Service::Topics],
            _ => &[],
        }
    }

    /// Skips the lookup before a registration, for a driver that never cancels requests. With two
    /// calls, a later request could overtake the registration.
    pub(crate) fn in_one_call(mut self) -> Self {
        if let Ok(Call::BeforeRegister(name, process)) = self.call {
            self.call = Ok(Call::Group(GroupCall::Register(name, process)));
        }
        self
    }

    /// The channel of a publication.
    pub(crate) const fn channel(&self) -> Option<ChannelId> {
        if let Ok(Call::Topic(_, channel)) = self.call { Some(channel) } else { None }
    }

    /// Returns the outcome, or replaces `self.call` with a follow-up call and returns `None`.
    fn on_reply(
        &mut self,
        reply: Reply,
        (me, is_down): Asker<'_>,
    ) -> Option<Result<T, ServiceError>> {
        let call = self.call.as_mut().ok()?;
        if let Some(next) = call.around_dead_holder(&reply, is_down) {
            *call = next;
            return None;
        }

        let reply = match (&*call, reply) {
            // A monitor has reported the member's exit before the group has. Pick again among the
            // others.
            (
                Call::Member(MemberRequest::Pick(group, last)),
                Reply::Member(MemberReply::Picked(Some(picked))),
            ) if is_down(picked) => {
                *call = Call::PickAmong(group.clone(), *last);
                return None;
            }
            (
                Call::Member(MemberRequest::FirstPick(group)),
                Reply::Member(MemberReply::Picked(Some(picked))),
            ) if is_down(picked) => {
                *call = Call::PickAmong(group.clone(), Some(picked));
                return None;
            }
            (Call::PickAmong(_, last), Reply::Member(MemberReply::Candidates(mut members))) => {
                members.retain(|(member, _)| !is_down(*member));
                Reply::Member(MemberReply::Picked(pick_among(&members, me, *last)))
            }
            // The lookup was answered, so the server is ready and will not defer the registration.
            (
                Call::BeforeRegister(name, process),
                Reply::Group(GroupReply::Free | GroupReply::Taken(_)),
            ) => {
                *call = Call::Group(GroupCall::Register(name.clone(), *process));
                return None;
            }
            (_, reply) => reply,
        };

        let outcome = match call.refusal(&reply, is_down) {
            Some(error) => Some(Err(error)),
            None => (self.read)(call, reply),
        };
        Some(outcome.unwrap_or(Err(CallError::Failed(Failure::NotUnderstood).into())))
    }
}

impl Call {
    /// Returns the server on the node `me` that takes this call, the encoded call, and its timeout.
    fn write(
        &self,
        me: NodeId,
        timeout: Duration,
    ) -> Result<(Target, Bytes, Duration), ServiceError> {
        fn to<P: Protocol>(
            server: &ServerRef<P>,
            call: &P::Call,
        ) -> (Target, Result<Bytes, postcard::Error>) {
            (server.target().clone(), ServerRef::<P>::write_call(call))
        }
        let groups = |call| to(&GroupServer::on(me), call);
        let members = |request: MemberRequest| {
            to::<MemberProtocol>(&GroupServer::members_on(me), &request.into())
        };
        let (server, payload) = match self {
            Self::Group(call) => groups(call),
            Self::Member(request) => members(request.clone()),
            Self::PickAmong(group, _) => members(MemberRequest::Candidates(group.clone())),
            Self::BeforeRegister(name, _) => groups(&GroupCall::Whereis(name.clone())),
            Self::CheckHolder(name, holder, candidate) => (
                GroupServer::on(me).target().clone(),
                HolderCheck::write(name, *holder, *candidate),
            ),
            Self::Roster(call) => (GroupServer::on(me).target().clone(), call.write()),
            Self::Topic(call, _) => to(&TopicServer::on(me), call),
            Self::Lease(call) => to(&LeaseServer::on(me), call),
            Self::Hold(lease) => HolderCall::Hold(lease.bid.clone()).write(me),
            Self::Fence(name, holder) => HolderCall::Fence(name.clone(), *holder).write(me),
            Self::Keyed(router, call) => ((*router).into(), Ok(call.clone())),
            Self::Any(call) => return Ok(call.write(me)?),
        };
        Ok((server, payload.map_err(ServiceError::Encode)?, timeout))
    }

    /// Decodes the answer by the protocol of the server that was called. A failed call for a
    /// fencing token counts as a refusal. Returns `None` if a call to any member continues.
    fn read(&mut self, answer: Result<Bytes, CallError>) -> Result<Option<Reply>, ServiceError> {
        let reply = match self {
            Self::Group(_) | Self::BeforeRegister(..) | Self::CheckHolder(..) => {
                let is_overdue =
                    answer.as_ref().is_err_and(|it| *it == CallError::Failed(names_overdue()));
                let answer = if is_overdue { Err(CallError::Timeout) } else { answer };
                read_whole(&answer?).map(Reply::Group)
            }
            Self::Member(_) | Self::PickAmong(..) => read_whole(&answer?).map(Reply::Member),
            Self::Roster(_) => read_whole(&answer?).map(Reply::Roster),
            Self::Topic(..) => read_whole(&answer?).map(Reply::Topic),
            Self::Lease(_) | Self::Hold(_) => read_whole(&answer?).map(Reply::Lease),
            Self::Fence(..) => answer.map_or(Ok(None), |it| read_whole(&it)).map(Reply::Fence),
            Self::Keyed(..) => Ok(Reply::Keyed(answer.map_err(KeyedError::of_router)?)),
            Self::Any(call) => return Ok(call.on_answer(answer).transpose()?.map(Reply::Any)),
        };
        reply.map(Some).map_err(ServiceError::Decode)
    }

    /// The next call of a request about a name whose holder is down. Without it, a standby that
    /// retries at the holder's `Down` would spin until the replica has learned of the exit.
    fn around_dead_holder(
        &self,
        reply: &Reply,
        is_down: &dyn Fn(ProcessId) -> bool,
    ) -> Option<Self> {
        let &Reply::Group(GroupReply::Taken(holder)) = reply else { return None };
        let (name, candidate) = match self {
            // If the checked holder still has the name, it was only unreachable.
            Self::CheckHolder(name, checked, candidate) if holder != *checked => (name, *candidate),
            Self::Group(GroupCall::Register(name, candidate)) => (name, Some(*candidate)),
            Self::Group(GroupCall::Whereis(name)) => (name, None),
            _ => return None,
        };
        is_down(holder).then(|| Self::CheckHolder(name.clone(), holder, candidate))
    }

    /// The error that a reply stands for.
    fn refusal(&self, reply: &Reply, is_down: &dyn Fn(ProcessId) -> bool) -> Option<ServiceError> {
        use {GroupReply as G, LeaseReply as L, MemberReply as M};
        Some(match reply {
            Reply::Group(G::NotHere) | Reply::Member(M::NotHere) | Reply::Lease(L::NotHere) => {
                ServiceError::NotHere(self.process()?)
            }
            Reply::Group(G::Full) | Reply::Member(M::Full) | Reply::Lease(L::Full) => {
                ServiceError::Full
            }
            // `Taken` is an error only for a call on behalf of a process. For a lookup it is the
            // answer.
            Reply::Group(G::Taken(other)) | Reply::Lease(L::Taken(other)) => {
                return self.process().is_some().then_some(ServiceError::Taken(*other));
            }
            Reply::Member(M::ValuesFull) => ServiceError::ValuesFull,
            Reply::Lease(L::OtherOptions(node)) => ServiceError::OtherOptions(*node),
            Reply::Lease(L::Unavailable) | Reply::Fence(None) => {
                // The holder may have exited while the request waited for votes, which is the more
                // useful error.
                let ended = self.process().filter(|holder| is_down(*holder));
                ended.map_or(ServiceError::Unavailable, ServiceError::Ended)
            }
            _ => return None,
        })
    }

    /// The process for which the call is made.
    const fn process(&self) -> Option<ProcessId> {
        use GroupCall::{Join, Leave, Register, Unregister, Watch};
        match self {
            Self::Group(
                Join(_, process)
                | Leave(_, process)
                | Watch(_, process)
                | Register(_, process)
                | Unregister(_, process),
            )
            | Self::Member(
                MemberRequest::Join(_, process, _) | MemberRequest::Follow(_, process),
            )
            | Self::Lease(LeaseCall::Release(_, process))
            | Self::Fence(_, process) => Some(*process),
            Self::CheckHolder(_, _, candidate) => *candidate,
            Self::Hold(lease) => Some(lease.holder()),
            _ => None,
        }
    }
}

impl<T> fmt::Debug for Request<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Request").field(&self.call).finish()
    }
}

/// Reads the reply that says that a request was carried out.
pub(super) fn done(_: &Call, reply: Reply) -> Option<Result<(), ServiceError>> {
    match reply {
        Reply::Group(GroupReply::Done)
        | Reply::Member(MemberReply::Done)
        | Reply::Lease(LeaseReply::Done) => Some(Ok(())),
        Reply::Topic(reply) => Some(reply.into_result()?.map_err(Into::into)),
        _ => None,
    }
}

/// Reads the reply that names the process that has a cluster name or a lease.
pub(super) fn holder(_: &Call, reply: Reply) -> Option<Result<Option<ProcessId>, ServiceError>> {
    match reply {
        Reply::Group(GroupReply::Taken(holder)) | Reply::Lease(LeaseReply::Taken(holder)) => {
            Some(Ok(Some(holder)))
        }
        Reply::Group(GroupReply::Free) | Reply::Lease(LeaseReply::Free) => Some(Ok(None)),
        _ => None,
    }
}
