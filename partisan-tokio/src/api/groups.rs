//! Cluster-wide process groups and names.

mod any_member;
mod sending;
mod shared_list;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use partisan_proto::processes::behaviour::{GenServer, ServerProcess, ServerRef};
use partisan_proto::processes::client::{self, GlobalName, Request, ServiceError};
use partisan_proto::processes::groups::{
    GROUP_SERVER, GroupCounts, GroupServer, MAX_JOINED, MAX_VALUE_BYTES, MAX_WAITING, MemberChange,
    ValueError,
};
use partisan_proto::types::{CallError, Failure, NameError, Target};
use partisan_proto::{ProcessId, ProcessName};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::coop;

use super::client::of_call;
use super::pubsub::{Backend, PubSub};
use crate::behaviour::ServerStartError;
use crate::calls::RequestError;
use crate::driver::services::Slot;
use crate::process::{Process, SpawnOptions};
use crate::types::boxed::Boxed;
use crate::types::sync::Mutex;
use crate::{Node, SendError};

pub use any_member::AnyMember;

/// A cluster-wide group of processes (Erlang's `pg`). See [`partisan_proto::processes::groups`] for
/// its guarantees.
///
/// If you drop the future of a join or a leave, the change may still take effect. Changes apply in
/// FIFO order, so the opposite request undoes it. Canceling a read or a subscription to changes has
/// no side effects.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use partisan_tokio::{Node, NodeName, Settings};
/// # let node = Node::start(Settings::new(NodeName::new("alice@127.0.0.1")?)).await?;
/// let worker = node.spawn(|mut process| async move { while process.receive().await.is_some() {} }).await?;
/// let workers = node.group("workers").await?;
/// workers.join(worker).await?;
/// assert_eq!(workers.processes().await?, [worker]);
/// workers.send("hello").await?;
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[doc(alias("pg", "presence", "process group"))]
pub struct Group {
    pubsub: PubSub,
    name: ProcessName,
    group: client::Group,
    /// The last result of [`Group::pick`].
    picked: Arc<Mutex<Option<ProcessId>>>,
}

/// A [`Stream`] of a group's membership changes: see [`Group::changes`].
#[derive(Debug)]
pub struct MemberChanges(Process);

/// Why a request about a group or a cluster name failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The node could not start its group server.
    #[error("the group server does not start: {0}")]
    Start(#[from] ServerStartError),
    /// The group server did not reply, or a value in its reply has another type.
    #[error("the request to the group server fails: {0}")]
    Request(#[from] RequestError),
    /// The process runs on another node.
    #[error("{0:?} runs on another node; make this request there")]
    NotHere(ProcessId),
    /// Another process has the cluster name.
    #[error("{0:?} has this name; use that process, or choose another name")]
    Taken(ProcessId),
    /// The local processes have too many group memberships or watches, or too many requests about
    /// cluster names are pending.
    #[error(
        "local processes have {MAX_JOINED} group memberships or watches, or {MAX_WAITING} \
         name requests are pending; leave some groups first, or try again later"
    )]
    Full,
    /// The message cannot be serialized, or cannot be sent on the chosen channel.
    #[error(transparent)]
    Send(#[from] SendError),
    /// A member's value is too large, or cannot be serialized.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The total size of the local members' values exceeds the limit of 64 MiB.
    #[error("the members on this node may have values of {MAX_VALUE_BYTES} bytes; shorten some")]
    ValuesFull,
    /// The node has the setting `config.roster` off.
    #[error("{}", ServiceError::RosterOff)]
    RosterOff,
}

/// # Groups, and names for the whole cluster
impl Node {
    /// Returns a handle to a process group. As for a topic, the name is any text of at most 255
    /// bytes.
    ///
    /// The first use of groups or cluster names on a node starts its group server, which must then
    /// synchronize with the other nodes. So use them early on each node that needs them.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the group server may still start, and
    /// then works as usual.
    ///
    /// # Errors
    /// [`GroupError::Name`] if the name is too long; [`GroupError::Start`].
    pub async fn group(&self, name: &str) -> Result<Group, GroupError> {
        self.start_groups().await?;
        Group::new(self.pubsub(), name)
    }

    /// The names of all non-empty groups (`pg:which_groups/0`). They are escaped, and
    /// [`ProcessName::unescape`] returns the original text.
    ///
    /// # Errors
    /// [`GroupError::Start`]; [`GroupError::Request`].
    pub async fn groups(&self) -> Result<Vec<ProcessName>, GroupError> {
        self.start_groups().await?;
        self.call_groups(client::Group::all()).await
    }

    /// The numbers of groups and members, which are zero until the node uses groups. This blocks on
    /// the group server's lock, which the server holds while it handles one input.
    #[must_use]
    #[doc(hidden)]
    pub fn group_counts(&self) -> GroupCounts {
        self.driver.services.groups.get().map(|server| server.read().counts()).unwrap_or_default()
    }

    /// Registers a local process under a cluster-wide name until it exits
    /// (`global:register_name/2`). Two nodes can register the same name concurrently. The process with the
    /// smaller identifier then keeps it, even if it is the newer holder, and the other is soon asked to exit: see
    /// [`partisan_proto::processes::groups`].
    ///
    /// This returns before other nodes know of the name, so a later message or reply can overtake it.
    ///
    /// A node that has just started first [meets its cluster](crate::manual::membership#the-first-join). It then
    /// waits until each connected node has sent its names, is known to run no group server, or is down. If
    /// a connected node stays silent for a minute, the request times out.
    ///
    /// # Cancel safety
    /// If the future is dropped during that wait, nothing is registered. If it is dropped later, the name may
    /// be registered, and [`Node::unregister_in_cluster`] frees it.
    ///
    /// # Errors
    /// [`GroupError::Taken`] if this node knows another process with the name; others of
    /// [`GroupError`].
    #[doc(alias("global", "registry"))]
    pub async fn register_in_cluster(
        &self,
        name: &str,
        process: ProcessId,
    ) -> Result<(), GroupError> {
        let request = GlobalName::new(name)?.register(process);
        self.start_groups().await?;
        self.call_groups(request).await
    }

    /// Unregisters the cluster name of a local process (`global:unregister_name/1`). This may take
    /// effect even if the future is dropped. It waits as [`Node::register_in_cluster`] does.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn unregister_in_cluster(
        &self,
        name: &str,
        process: ProcessId,
    ) -> Result<(), GroupError> {
        let request = GlobalName::new(name)?.unregister(process);
        self.start_groups().await?;
        self.call_groups(request).await
    }

    /// The process with this cluster name (`global:whereis_name/1`), as far as this node knows. It waits
    /// as [`Node::register_in_cluster`] does.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn whereis_in_cluster(&self, name: &str) -> Result<Option<ProcessId>, GroupError> {
        let request = GlobalName::new(name)?.whereis();
        self.start_groups().await?;
        self.call_groups(request).await
    }

    /// Starts this node's group server, unless it is already running.
    pub(super) async fn start_groups(&self) -> Result<(), ServerStartError> {
        if self.is_service_missing(GROUP_SERVER).await {
            self.spawn_group_server().await?;
        }
        Ok(())
    }

    fn spawn_group_server(&self) -> Boxed<'_, Result<(), ServerStartError>> {
        Boxed::new(self.spawn_service(GroupServer::on(self.id()), &self.driver.services.groups))
    }

    pub(super) async fn is_service_missing(&self, name: &str) -> bool {
        self.budget.spend().await;
        !self.driver.mailboxes.has_process(name)
    }

    /// Starts a built-in server whose state is shared behind a lock. It is not an error if another
    /// task wins the race to start it.
    pub(super) async fn spawn_service<S: GenServer + Default + Sync>(
        &self,
        server: ServerRef<S>,
        slot: &Slot<S>,
    ) -> Result<(), ServerStartError> {
        let Target::Name(_, name) = server.target() else { return Ok(()) };
        let server = Box::new(ServerProcess::new(slot.server()));
        self.for_service().start_service(name.clone(), server, || {}).await
    }

    pub(super) async fn call_groups<T>(&self, request: Request<T>) -> Result<T, GroupError> {
        self.ask(request).await?.map_err(to_group_error)
    }
}

impl Group {
    pub(super) fn new(pubsub: PubSub, name: &str) -> Result<Self, GroupError> {
        let group = client::Group::new(name)?;
        Ok(Self { pubsub, name: group.name().clone(), group, picked: Arc::default() })
    }

    /// The group's name, [escaped](ProcessName::escape) if it is not a valid process name.
    #[must_use]
    pub const fn name(&self) -> &ProcessName {
        &self.name
    }

    /// Adds a local process, which stays a member until it exits or leaves (`pg:join/2`). Joining
    /// is idempotent.
    ///
    /// Unlike a subscription to a topic, a join is not confirmed. This returns before other nodes know of it, so a
    /// later message or reply can overtake it.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn join(&self, process: ProcessId) -> Result<(), GroupError> {
        self.ask(self.group.join(process)).await
    }

    /// Adds a local process with a value of at most 4 KiB, or updates its value if it is already a
    /// member. The value is replicated to all nodes, and removed when the process leaves the group.
    /// As with [`Group::join`], this returns before other nodes know of it.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn join_with<V: Serialize + ?Sized + Sync>(
        &self,
        process: ProcessId,
        value: &V,
    ) -> Result<(), GroupError> {
        self.ask(self.group.join_with(process, value)).await
    }

    /// Removes a local process (`pg:leave/2`). As with [`Group::join`], this returns before other nodes know of it.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn leave(&self, process: ProcessId) -> Result<(), GroupError> {
        self.ask(self.group.leave(process)).await
    }

    /// The group's processes on all nodes (`pg:get_members/1`), local ones first.
    ///
    /// # Errors
    /// [`GroupError::Request`].
    pub async fn processes(&self) -> Result<Vec<ProcessId>, GroupError> {
        self.ask(self.group.processes()).await
    }

    /// The number of processes on all nodes.
    ///
    /// # Errors
    /// [`GroupError::Request`].
    pub async fn count(&self) -> Result<usize, GroupError> {
        self.ask(self.group.count()).await
    }

    /// The value of a process, if it is a member and has one.
    ///
    /// # Errors
    /// [`GroupError::Request`], also if the value has another type.
    pub async fn value<V: DeserializeOwned>(
        &self,
        process: ProcessId,
    ) -> Result<Option<V>, GroupError> {
        self.ask(self.group.value(process)).await
    }

    /// The members that have a value, in the order of their identifiers.
    ///
    /// # Errors
    /// [`GroupError::Request`], also if a value has another type.
    pub async fn values<V: DeserializeOwned>(&self) -> Result<Vec<(ProcessId, V)>, GroupError> {
        self.ask(self.group.values()).await
    }

    /// Picks a member in round-robin order, preferring local ones. It never returns a process for
    /// which a local process has received a `Down` from a monitor by process identifier. It picks a
    /// member on a node whose session has ended only if there is no other.
    ///
    /// Each handle has its own position, which its clones share. The first picks of a node's handles
    /// normally take turns, so you can open the group anew for each pick.
    ///
    /// To call a member, prefer [`Group::any`], which also fails over.
    ///
    /// # Errors
    /// [`GroupError::Request`].
    pub async fn pick(&self) -> Result<Option<ProcessId>, GroupError> {
        loop {
            let last = *self.picked.lock();
            let next = self.ask(self.group.pick(last)).await?;
            let mut picked = self.picked.lock();
            // If another task picked concurrently, retry so that the two do not share a turn.
            if *picked == last {
                *picked = next;
                return Ok(next);
            }
        }
    }

    /// Subscribes to the group's changes: first [`MemberChange::Joined`] for each current member,
    /// then each change. A slow subscriber skips changes that have since been undone or superseded.
    /// Among about 10,000 subscribers on one node, so can a prompt one.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn changes(&self) -> Result<MemberChanges, GroupError> {
        let process = self.attach().await?;
        self.ask(self.group.changes().feed(process.id())).await?;
        Ok(MemberChanges(process))
    }

    /// Like [`Group::follow_shared`], with a list of its own (`pg:monitor/1`).
    ///
    /// **Each call keeps its own copy of the list,** at 24 to 48 bytes for each member. So 10,000 followers
    /// of 10,000 members take up to 4.8 GB. Use [`Group::changes`] for incremental changes.
    ///
    /// ```
    /// # async fn doc(group: partisan_tokio::Group) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut processes = group.follow().await?;
    /// while processes.changed().await.is_ok() {
    ///     println!("{:?}", *processes.borrow_and_update());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn follow(&self) -> Result<watch::Receiver<Vec<ProcessId>>, GroupError> {
        let mut shared = self.follow_shared().await?;
        let (sender, receiver) = watch::channel(shared.borrow_and_update().to_vec());
        self.pubsub.node()?.driver.runtime.spawn(copy_lists(shared, sender));
        Ok(receiver)
    }

    async fn ask<T>(&self, request: Request<T>) -> Result<T, GroupError> {
        let outcome = match &self.pubsub.0 {
            Backend::Node(node) => node.ask(request).await?,
            Backend::Fake(fake) => {
                coop::consume_budget().await;
                fake.call_groups(request)
            }
        };
        outcome.map_err(to_group_error)
    }

    async fn attach(&self) -> Result<Process, GroupError> {
        let process = self.pubsub.node()?.attach_handle(SpawnOptions::default()).await;
        Ok(process.map_err(ServerStartError::from)?)
    }
}

impl MemberChanges {
    /// Receives the next change. Returns `None` once the node has stopped, or its shutdown
    /// [has begun to stop processes](crate::manual::shutdown#when-a-node-stops).
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no change is lost.
    pub async fn recv(&mut self) -> Option<MemberChange> {
        self.next().await
    }
}

impl Stream for MemberChanges {
    type Item = MemberChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberChange>> {
        loop {
            let input = ready!(pin!(self.0.receive()).poll(cx));
            let Some(input) = input else { return Poll::Ready(None) };
            if let Some((_, change)) = input.payload().and_then(|it| MemberChange::read(it)) {
                return Poll::Ready(Some(change));
            }
        }
    }
}

/// Copies each new list of a shared follower, until either channel closes.
async fn copy_lists(
    mut from: watch::Receiver<Arc<[ProcessId]>>,
    to: watch::Sender<Vec<ProcessId>>,
) {
    while tokio::select! { biased; () = to.closed() => false, it = from.changed() => it.is_ok() } {
        let list = from.borrow_and_update().clone();
        to.send_modify(|copy| list[..].clone_into(copy));
    }
}

pub(super) fn to_group_error(error: ServiceError) -> GroupError {
    match error {
        ServiceError::NotHere(process) => GroupError::NotHere(process),
        ServiceError::Taken(holder) => GroupError::Taken(holder),
        ServiceError::Full => GroupError::Full,
        ServiceError::Value(error) => error.into(),
        ServiceError::RosterOff => GroupError::RosterOff,
        ServiceError::ValuesFull => GroupError::ValuesFull,
        error => of_call(error).into(),
    }
}

fn not_understood() -> GroupError {
    RequestError::from(CallError::Failed(Failure::NotUnderstood)).into()
}
