//! The requests about groups and cluster names.

use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::request::{Call, Read, Reply, TIMEOUT, done, holder};
use super::source::Origin;
use super::{Request, ServiceError, Source};
use crate::services::groups::{
    GroupCall, GroupReply, MemberChange, MemberReply, MemberRequest, Value,
};
use crate::types::{ChannelId, Duration, NameError, NodeId, ProcessId, ProcessName, read_whole};

/// The timeout of a request about a cluster name. The server decides how long it waits: a minute for a silent
/// peer, and otherwise as long as the pages of the directory keep arriving.
const NAME_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A [group](crate::processes::groups) of processes that all nodes know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(alias("pg", "presence", "process group"))]
pub struct Group {
    name: ProcessName,
    channel: ChannelId,
}

/// A [cluster name](crate::processes::groups): a name that all nodes know, for one process.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias("global", "registry"))]
pub struct GlobalName(ProcessName);

impl Group {
    /// Names a group by any text of at most 255 bytes.
    ///
    /// # Errors
    /// The text is too long.
    pub fn new(name: &str) -> Result<Self, NameError> {
        Ok(Self { name: ProcessName::escape(name)?, channel: ChannelId::DEFAULT })
    }

    /// Returns the same group, for [messages](crate::Endpoint::send_to_group) and
    /// [calls](Group::any) on another channel. It must not be monotonic.
    #[must_use]
    pub const fn on(mut self, channel: ChannelId) -> Self {
        self.channel = channel;
        self
    }

    /// Gets the names of all groups that have a process.
    pub fn all() -> Request<Vec<ProcessName>> {
        of_group(GroupCall::Groups, |_, reply| match reply {
            Reply::Group(GroupReply::Groups(names)) => Some(Ok(names)),
            _ => None,
        })
    }

    /// The name of the group: its text, [escaped](ProcessName::escape) if that is not a valid name.
    #[must_use]
    pub const fn name(&self) -> &ProcessName {
        &self.name
    }

    /// Adds a process of this node, until it ends or leaves. Joining twice has no further effect.
    pub fn join(&self, process: ProcessId) -> Request<()> {
        of_group(GroupCall::Join(self.name.clone(), process), done)
    }

    /// Adds a process of this node with a value of at most 4 KiB, or changes its value if it is a
    /// member.
    pub fn join_with(&self, process: ProcessId, value: &(impl Serialize + ?Sized)) -> Request<()> {
        let join = |value| Call::Member(MemberRequest::Join(self.name.clone(), process, value));
        Request::new(Value::new(value).map(join).map_err(Into::into), TIMEOUT, done)
    }

    /// Removes a process of this node.
    pub fn leave(&self, process: ProcessId) -> Request<()> {
        of_group(GroupCall::Leave(self.name.clone(), process), done)
    }

    /// Gets the members on all nodes. Those of this node come first.
    pub fn processes(&self) -> Request<Vec<ProcessId>> {
        of_group(GroupCall::Processes(self.name.clone()), processes)
    }

    /// Like [`Group::processes`]. A process of this node then gets each change as a
    /// [`GroupChange`](crate::processes::groups::GroupChange), until it ends.
    pub fn watch(&self, process: ProcessId) -> Request<Vec<ProcessId>> {
        of_group(GroupCall::Watch(self.name.clone(), process), processes)
    }

    /// Gets the number of members on all nodes.
    pub fn count(&self) -> Request<usize> {
        of_members(MemberRequest::Count(self.name.clone()), |_, reply| match reply {
            Reply::Member(MemberReply::Count(count)) => Some(Ok(count)),
            _ => None,
        })
    }

    /// Gets the value of a process, if it is a member and has one.
    pub fn value<V: DeserializeOwned>(&self, process: ProcessId) -> Request<Option<V>> {
        of_members(MemberRequest::Value(self.name.clone(), process), |_, reply| match reply {
            Reply::Member(MemberReply::Value(it)) => Some(it.as_ref().map(decode).transpose()),
            _ => None,
        })
    }

    /// Gets the members that have a value, in the order of their identifiers.
    pub fn values<V: DeserializeOwned>(&self) -> Request<Vec<(ProcessId, V)>> {
        of_members(MemberRequest::Values(self.name.clone()), |_, reply| match reply {
            Reply::Member(MemberReply::Values(all)) => {
                Some(all.iter().map(|(process, value)| Ok((*process, decode(value)?))).collect())
            }
            _ => None,
        })
    }

    /// Picks the member after `last`, round-robin, and prefers local members. Skips members that
    /// are known to be down. Picks one on a node whose session has ended only if there is no other.
    /// The picks of a node whose `last` is `None` normally take turns among themselves.
    ///
    /// To call a member, prefer [`Group::any`], which also fails over.
    #[doc(alias("round robin", "load balancing"))]
    pub fn pick(&self, last: Option<ProcessId>) -> Request<Option<ProcessId>> {
        let request = match last {
            Some(_) => MemberRequest::Pick(self.name.clone(), last),
            None => MemberRequest::FirstPick(self.name.clone()),
        };
        of_members(request, |_, reply| match reply {
            Reply::Member(MemberReply::Picked(next)) => Some(Ok(next)),
            _ => None,
        })
    }

    /// The group's presence updates: first a [`MemberChange::Joined`] for each current member, then
    /// each change.
    pub fn changes(&self) -> Source<MemberChange> {
        let read = |payload: &[u8]| Some(Ok(MemberChange::read(payload)?.1));
        Source { origin: Origin::Changes(self.clone()), read }
    }

    /// The messages for the group. The process that listens to them is a member.
    pub fn messages<T: DeserializeOwned>(&self) -> Source<T> {
        let read = |payload: &[u8]| Some(read_whole(payload).map_err(ServiceError::Decode));
        Source { origin: Origin::Messages(self.clone()), read }
    }

    pub(crate) const fn channel(&self) -> ChannelId {
        self.channel
    }

    /// Subscribes a local process to the group's presence updates.
    pub(super) fn follow(&self, process: ProcessId) -> Request<()> {
        of_members(MemberRequest::Follow(self.name.clone(), process), done)
    }
}

impl GlobalName {
    /// Creates the handle for a cluster name.
    ///
    /// # Errors
    /// The text is not a valid [`ProcessName`].
    pub fn new(name: &str) -> Result<Self, NameError> {
        ProcessName::new(name).map(Self)
    }

    /// Registers a local process under the name, until it ends. Fails with [`ServiceError::Taken`]
    /// if this node knows another holder. On a node that has just joined, it waits while the
    /// cluster's names arrive, and so do the other requests.
    pub fn register(&self, process: ProcessId) -> Request<()> {
        Request::new(Ok(Call::BeforeRegister(self.0.clone(), process)), NAME_TIMEOUT, done)
    }

    /// Unregisters a local process.
    pub fn unregister(&self, process: ProcessId) -> Request<()> {
        let call = GroupCall::Unregister(self.0.clone(), process);
        Request::new(Ok(Call::Group(call)), NAME_TIMEOUT, done)
    }

    /// Gets the process that has the name, as far as this node knows.
    #[doc(alias = "lookup")]
    pub fn whereis(&self) -> Request<Option<ProcessId>> {
        Request::new(Ok(Call::Group(GroupCall::Whereis(self.0.clone()))), NAME_TIMEOUT, holder)
    }
}

impl From<MemberRequest> for Request<MemberReply> {
    fn from(request: MemberRequest) -> Self {
        of_members(request, |_, reply| match reply {
            Reply::Member(reply) => Some(Ok(reply)),
            _ => None,
        })
    }
}

/// Picks the member after `last`, round-robin, and prefers those on the node `me`. Each comes with
/// whether its node is suspected, which puts it last.
pub(super) fn pick_among(
    members: &[(ProcessId, bool)],
    me: NodeId,
    last: Option<ProcessId>,
) -> Option<ProcessId> {
    let rank = |&(member, is_suspected): &(ProcessId, bool)| {
        (member.node != me, is_suspected, Some(member) <= last, member)
    };
    members.iter().copied().min_by_key(rank).map(|(member, _)| member)
}

/// Builds a request to the group server, whose reply `read` turns into the outcome.
const fn of_group<T>(call: GroupCall, read: Read<T>) -> Request<T> {
    Request::new(Ok(Call::Group(call)), TIMEOUT, read)
}

/// Like [`of_group`], for the server's protocol about members and their values.
const fn of_members<T>(request: MemberRequest, read: Read<T>) -> Request<T> {
    Request::new(Ok(Call::Member(request)), TIMEOUT, read)
}

fn processes(_: &Call, reply: Reply) -> Option<Result<Vec<ProcessId>, ServiceError>> {
    match reply {
        Reply::Group(GroupReply::Processes(processes)) => Some(Ok(processes)),
        _ => None,
    }
}

fn decode<V: DeserializeOwned>(value: &Value) -> Result<V, ServiceError> {
    value.decode().map_err(|error| ServiceError::Decode(error.into()))
}
