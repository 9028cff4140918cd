//! Process groups and names for the whole cluster.

mod sending;

use std::iter;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use partisan_proto::processes::behaviour::{GenServer, ServerProcess, ServerRef};
use partisan_proto::processes::client::{self, GlobalName, Request, ServiceError};
use partisan_proto::processes::groups::{
    GroupChange, GroupCounts, GroupServer, MAX_JOINED, MAX_VALUE_BYTES, MAX_WAITING, MemberChange,
    NAME_PATIENCE, ValueError,
};
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::types::{CallError, Failure, NameError, read_whole};
use partisan_proto::{ProcessId, ProcessName, Target};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::sync::{oneshot, watch};
use tokio::task::coop;

use super::client::of_call;
use super::pubsub::{Backend, PubSub};
use crate::driver::services::Slot;
use crate::types::boxed::Boxed;
use crate::types::sync::Mutex;
use crate::{
    Node, Process, RequestError, SendError, ServerStartError, SpawnOptions, StartOptions, View,
};

/// A follower of a group with more members than this pauses after each update.
const LARGE_GROUP: usize = 1 << 10;
/// The pause for each member. An update passes over all members, and takes a small part of that.
const PAUSE_PER_MEMBER: Duration = Duration::from_nanos(250);

/// A group of processes that all nodes know (Erlang's `pg`). What it promises is documented in
/// [`partisan_proto::processes::groups`].
///
/// If the future of a join or a leave is dropped, the change may have been made. A later change never
/// overtakes it, so the opposite request undoes it. The dropped future of a read or a follower leaves nothing.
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

/// The differences of a group, as a [`Stream`]: see [`Group::changes`].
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
    /// The group server did not answer.
    #[error("the group server does not answer: {0}")]
    Request(#[from] RequestError),
    /// The process runs on another node.
    #[error("{0:?} runs on another node; make this request there")]
    NotHere(ProcessId),
    /// Another process has the cluster name.
    #[error("{0:?} has this name; use that process, or choose another name")]
    Taken(ProcessId),
    /// The processes of this node are in too many groups or watch too many, or too many requests about names
    /// wait.
    #[error(
        "the processes of this node have {MAX_JOINED} places in groups or watches, or {MAX_WAITING} \
         requests about names wait; leave some groups first, or try again later"
    )]
    Full,
    /// The message does not serialize, or its channel cannot carry it.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The value of a member is too long, or does not serialize.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The values of the members on this node are too long together.
    #[error("the members on this node may have values of {MAX_VALUE_BYTES} bytes; shorten some")]
    ValuesFull,
}

/// # Groups, and names for the whole cluster
impl Node {
    /// Returns a group of processes. Its name is any text of at most 255 bytes, as that of a topic is.
    /// Nodes before 0.1.3 share the groups whose text is a valid [`ProcessName`], except
    /// `partisan.topics` and those that begin with `partisan~`.
    ///
    /// The first use of groups or cluster names on a node starts its
    /// group server, which then learns from the others. So use them early on each node that needs
    /// them.
    ///
    /// # Errors
    /// [`GroupError::Name`] if the name is too long; [`GroupError::Start`].
    pub async fn group(&self, name: &str) -> Result<Group, GroupError> {
        self.start_groups().await?;
        Group::new(self.pubsub(), name)
    }

    /// The names of all groups that have a process (`pg:which_groups/0`). [`ProcessName::unescape`]
    /// returns the text of each.
    ///
    /// # Errors
    /// [`GroupError::Start`]; [`GroupError::Request`].
    pub async fn groups(&self) -> Result<Vec<ProcessName>, GroupError> {
        self.start_groups().await?;
        self.ask_groups(client::Group::all()).await
    }

    /// The numbers of groups and members; zero until the node uses groups. This waits for
    /// the lock of the group server, which that server holds for one input at a time.
    #[must_use]
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn group_counts(&self) -> GroupCounts {
        self.driver.services.groups.get().map(|server| server.read().counts()).unwrap_or_default()
    }

    /// Registers a process of this node under a name for the whole cluster
    /// (`global:register_name/2`), until it ends. Two nodes can do so at the same time. Then one of
    /// the processes is soon asked to end: see [`partisan_proto::processes::groups`].
    ///
    /// A node that has just started or joined first learns the names of its cluster. It waits for silent peers
    /// for [`NAME_PATIENCE`], or half as long again on slow links. Before that, one that still looks for its
    /// cluster waits up to [`NAME_PATIENCE`] for a session. A future that is dropped during this first wait
    /// registers nothing. Later the name may be registered:
    /// [`Node::unregister_in_cluster`] frees it.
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
        self.await_cluster().await;
        self.ask_groups(request).await
    }

    /// Waits for the first session of a node that looks for its cluster.
    async fn await_cluster(&self) {
        let has_peer = |view: &View| view.routes().peers().next().is_some();
        let seeks = self.status(Vec::new()).await.is_ok_and(|status| status.is_seeking);
        if seeks && self.wait_until(NAME_PATIENCE, has_peer).await.is_ok() {
            // The event loop answers after it has told the group server of the session.
            _ = self.joins().await;
        }
    }

    /// Frees the cluster name of a process of this node (`global:unregister_name/1`). That may also
    /// happen if the future is dropped.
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
        self.ask_groups(request).await
    }

    /// The process with this cluster name (`global:whereis_name/1`), as far as this node knows.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn whereis_in_cluster(&self, name: &str) -> Result<Option<ProcessId>, GroupError> {
        let request = GlobalName::new(name)?.whereis();
        self.start_groups().await?;
        self.ask_groups(request).await
    }

    /// Starts the group server of this node, unless it runs.
    pub(super) async fn start_groups(&self) -> Result<(), ServerStartError> {
        if self.lacks_service(GroupServer::on(self.id()).target()).await {
            self.spawn_group_server().await?;
        }
        Ok(())
    }

    fn spawn_group_server(&self) -> Boxed<'_, Result<(), ServerStartError>> {
        Boxed::new(self.spawn_service(GroupServer::on(self.id()), &self.driver.services.groups))
    }

    pub(super) async fn lacks_service(&self, server: &Target) -> bool {
        self.budget.spend().await;
        self.driver.mailboxes.of_process(server).is_none()
    }

    /// Starts a server of this node behind a lock, unless another task has been faster.
    pub(super) async fn spawn_service<S: GenServer + Default + Sync>(
        &self,
        server: ServerRef<S>,
        slot: &Slot<S>,
    ) -> Result<(), ServerStartError> {
        let Target::Name(_, name) = server.target() else { return Ok(()) };
        // So that it can say goodbye when the node stops.
        let options = StartOptions::default().name(name.clone()).trap_exit();
        match self.for_service().start_server_with(options, ServerProcess::new(slot.server())).await
        {
            Ok(_) | Err(ServerStartError::AlreadyStarted(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn ask_groups<T>(&self, request: Request<T>) -> Result<T, GroupError> {
        self.ask(request).await?.map_err(of_service)
    }
}

impl Group {
    pub(super) fn new(pubsub: PubSub, name: &str) -> Result<Self, GroupError> {
        let group = client::Group::new(name)?;
        Ok(Self { pubsub, name: group.name().clone(), group, picked: Arc::default() })
    }

    /// The name of the group: its text, [escaped](ProcessName::escape) if that is no valid name.
    #[must_use]
    pub const fn name(&self) -> &ProcessName {
        &self.name
    }

    /// Adds a process of this node, until it ends or leaves (`pg:join/2`). Joining twice has no
    /// further effect.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn join(&self, process: ProcessId) -> Result<(), GroupError> {
        self.ask(self.group.join(process)).await
    }

    /// Adds a process of this node with a value of at most 4 KiB, or changes its value if it is a
    /// member. All nodes learn the value, and it ends with the membership.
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

    /// Removes a process of this node (`pg:leave/2`).
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn leave(&self, process: ProcessId) -> Result<(), GroupError> {
        self.ask(self.group.leave(process)).await
    }

    /// The processes of the group on all nodes (`pg:get_members/1`). Those of this node come first.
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

    /// Chooses a process to do some work: one of this node if there is any, in turn. It is none about
    /// which a monitor of its identifier has given a process of this node a `Down`.
    ///
    /// # Errors
    /// [`GroupError::Request`].
    pub async fn pick(&self) -> Result<Option<ProcessId>, GroupError> {
        loop {
            let last = *self.picked.lock();
            let next = self.ask(self.group.pick(last)).await?;
            let mut picked = self.picked.lock();
            // Otherwise another task has had this turn.
            if *picked == last {
                *picked = next;
                return Ok(next);
            }
        }
    }

    /// Follows the differences of the group: first [`MemberChange::Joined`] for each present member,
    /// then each change. A follower that reads slowly skips what has been undone or replaced since.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn changes(&self) -> Result<MemberChanges, GroupError> {
        let process = self.attach().await?;
        self.ask(self.group.changes().feed(process.id())).await?;
        Ok(MemberChanges(process))
    }

    /// Follows the group: the receiver always has its present processes, in the order of their
    /// identifiers (`pg:monitor/1`). It ends with the node. Call this once for each task: clones of one
    /// receiver wake in a random order, so simulated runs would differ. The receiver of a large
    /// group is updated less often, every 16 ms at 65,000 members; [`Group::changes`] tells what has
    /// changed.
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
        let (begin, begun) = oneshot::channel();
        let group = self.group.clone();
        let follower = self.pubsub.node()?.spawn(|process| follow(process, group, begin)).await;
        follower.map_err(ServerStartError::from)?;
        begun.await.map_err(|_| RequestError::Stopped)?
    }

    async fn ask<T>(&self, request: Request<T>) -> Result<T, GroupError> {
        let outcome = match &self.pubsub.0 {
            Backend::Node(node) => node.ask(request).await?,
            Backend::Fake(fake) => {
                coop::consume_budget().await;
                fake.ask_groups(request)
            }
        };
        outcome.map_err(of_service)
    }

    async fn attach(&self) -> Result<Process, GroupError> {
        let process = self.pubsub.node()?.attach(SpawnOptions::default()).await;
        Ok(process.map_err(ServerStartError::from)?)
    }
}

impl MemberChanges {
    /// The next difference. `None` once the node has stopped. Cancel safe: none is lost.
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

type Followed = Result<watch::Receiver<Vec<ProcessId>>, GroupError>;

/// Gets the changes of a group for as long as there is a receiver.
async fn follow(mut process: Process, group: client::Group, begin: oneshot::Sender<Followed>) {
    let mut present = match process.node().ask_groups(group.watch(process.id())).await {
        Ok(present) => present,
        // This fails when nobody waits any more.
        Err(error) => return drop(begin.send(Err(error))),
    };
    present.sort_unstable();
    let (sender, receiver) = watch::channel(present);
    if begin.send(Ok(receiver)).is_err() {
        return;
    }
    loop {
        let input = tokio::select! {
            biased;
            () = sender.closed() => return,
            input = process.receive() => input,
        };
        let Some(input) = input else { return };
        let inputs = iter::once(input).chain(iter::from_fn(|| process.try_receive()));
        let changes = inputs.filter_map(|input| read_whole::<GroupChange>(input.payload()?).ok());
        let mut last = OrderedMap::new();
        last.extend(changes.map(|change| (change.process, change.joined)));
        if !last.is_empty() {
            sender.send_modify(|present| {
                let mut changed = last.keys().peekable();
                present.retain(|process| {
                    while changed.next_if(|changed| *changed < process).is_some() {}
                    changed.peek() != Some(&process)
                });
                present.extend(last.iter().filter(|(_, joined)| **joined).map(|(it, _)| *it));
                // The stable sort merges two sorted parts in one pass.
                present.sort();
            });
        }
        let members = sender.borrow().len();
        if members > LARGE_GROUP {
            tokio::time::sleep(PAUSE_PER_MEMBER * members as u32).await;
        }
    }
}

fn of_service(error: ServiceError) -> GroupError {
    match error {
        ServiceError::NotHere(process) => GroupError::NotHere(process),
        ServiceError::Taken(holder) => GroupError::Taken(holder),
        ServiceError::Full => GroupError::Full,
        ServiceError::Value(error) => error.into(),
        ServiceError::ValuesFull => GroupError::ValuesFull,
        error => of_call(error).into(),
    }
}

fn not_understood() -> GroupError {
    RequestError::from(CallError::Failed(Failure::NotUnderstood)).into()
}
