//! Process groups and names for the whole cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use partisan_proto::processes::behaviour::{ServerProcess, ServerRef};
use partisan_proto::processes::groups::{
    GROUP_SERVER, GroupCall, GroupChange, GroupReply, GroupServer, MAX_JOINED, MAX_WAITING,
    NAME_PATIENCE,
};
use partisan_proto::types::{CallError, Failure, NameError, read_whole, write_whole};
use partisan_proto::{ProcessId, ProcessName};
use serde::Serialize;
use thiserror::Error;
use tokio::sync::{oneshot, watch};

use super::behaviour::{ServerHandle, ServerStartError, StartOptions};
use super::calls::{CallOptions, RequestError};
use super::process::Process;
use crate::api::Node;
use crate::api::sending::SendOptions;
use crate::driver::shared::View;
use crate::types::error::SendError;

/// A group of processes that all nodes know (Erlang's `pg`). What it promises is documented in
/// [`partisan_proto::processes::groups`].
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
pub struct Group {
    server: ServerHandle<GroupServer>,
    name: ProcessName,
    /// Counts the calls of [`Group::pick`].
    picked: Arc<AtomicUsize>,
}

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
    /// The message does not serialize.
    #[error(transparent)]
    Send(#[from] SendError),
}

impl Node {
    /// Returns a group of processes. The first use of groups or cluster names on a node starts its
    /// group server, which then learns from the others. So use them early on each node that needs
    /// them.
    ///
    /// # Errors
    /// [`GroupError::Name`]; [`GroupError::Start`].
    pub async fn group(&self, name: &str) -> Result<Group, GroupError> {
        let (server, name) = (self.group_server().await?, ProcessName::new(name)?);
        Ok(Group { server, name, picked: Arc::default() })
    }

    /// The names of all groups that have a process (`pg:which_groups/0`).
    ///
    /// # Errors
    /// [`GroupError::Start`]; [`GroupError::Request`].
    pub async fn groups(&self) -> Result<Vec<ProcessName>, GroupError> {
        match self.group_server().await?.call(&GroupCall::Groups).await? {
            GroupReply::Groups(names) => Ok(names),
            other => Err(refused(other, None)),
        }
    }

    /// Registers a process of this node under a name for the whole cluster
    /// (`global:register_name/2`), until it ends. Two nodes can do so at the same time. Then one of
    /// the processes is soon asked to end: see [`partisan_proto::processes::groups`].
    ///
    /// A node that has just started or joined first learns the names of its cluster. One that still looks for
    /// its cluster waits for it, at most for [`NAME_PATIENCE`].
    ///
    /// # Errors
    /// [`GroupError::Taken`] if this node knows another process with the name; others of
    /// [`GroupError`].
    pub async fn register_in_cluster(
        &self,
        name: &str,
        process: ProcessId,
    ) -> Result<(), GroupError> {
        let call = GroupCall::Register(ProcessName::new(name)?, process);
        let server = self.group_server().await?;
        self.await_cluster().await;
        done(server.call_with(&call, NAME_PATIENCE * 3).await?, process)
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

    /// Frees the cluster name of a process of this node (`global:unregister_name/1`).
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn unregister_in_cluster(
        &self,
        name: &str,
        process: ProcessId,
    ) -> Result<(), GroupError> {
        let call = GroupCall::Unregister(ProcessName::new(name)?, process);
        done(self.group_server().await?.call(&call).await?, process)
    }

    /// The process with this cluster name (`global:whereis_name/1`), as far as this node knows.
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn whereis_in_cluster(&self, name: &str) -> Result<Option<ProcessId>, GroupError> {
        let call = GroupCall::Whereis(ProcessName::new(name)?);
        match self.group_server().await?.call(&call).await? {
            GroupReply::Taken(holder) => Ok(Some(holder)),
            GroupReply::Free => Ok(None),
            other => Err(refused(other, None)),
        }
    }

    /// The group server of this node, started if necessary.
    async fn group_server(&self) -> Result<ServerHandle<GroupServer>, GroupError> {
        let name = ProcessName::new(GROUP_SERVER)?;
        if self.shared.mailboxes.of_process(&(self.id(), name.clone()).into()).is_none() {
            // So that it can say when the node stops that its processes are gone.
            let options = StartOptions::default().name(name.clone()).trap_exit();
            let server = ServerProcess::new(GroupServer::default());
            match self.start_behaviour(options, server).await {
                Ok(_) | Err(ServerStartError::AlreadyStarted(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self.server((self.id(), name)))
    }
}

impl Group {
    /// The name of the group.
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
        done(self.server.call(&GroupCall::Join(self.name.clone(), process)).await?, process)
    }

    /// Removes a process of this node (`pg:leave/2`).
    ///
    /// # Errors
    /// [`GroupError`].
    pub async fn leave(&self, process: ProcessId) -> Result<(), GroupError> {
        done(self.server.call(&GroupCall::Leave(self.name.clone(), process)).await?, process)
    }

    /// The processes of the group on all nodes (`pg:get_members/1`). Those of this node come first.
    ///
    /// # Errors
    /// [`GroupError::Request`].
    pub async fn processes(&self) -> Result<Vec<ProcessId>, GroupError> {
        processes(self.server.call(&GroupCall::Processes(self.name.clone())).await?)
    }

    /// Chooses a process to do some work: one of this node if there is any, in turn.
    ///
    /// # Errors
    /// [`GroupError::Request`].
    pub async fn pick(&self) -> Result<Option<ProcessId>, GroupError> {
        let all = self.processes().await?;
        let me = self.server.node().id();
        let here = all.iter().take_while(|process| process.node == me).count();
        let choice = if here > 0 { &all[..here] } else { &all };
        let turn = self.picked.fetch_add(1, Ordering::Relaxed);
        Ok(choice.get(turn % choice.len().max(1)).copied())
    }

    /// Sends a message to every process of the group, by way of other nodes where necessary. Returns
    /// to how many. Like all plain messages it may get lost with a connection.
    ///
    /// # Errors
    /// [`GroupError::Request`]; [`GroupError::Send`] if the message does not serialize.
    pub async fn send<T: Serialize + ?Sized + Sync>(
        &self,
        message: &T,
    ) -> Result<usize, GroupError> {
        let payload = write_whole(message).map_err(SendError::Encode)?;
        let (node, options, mut sent) = (self.server.node(), SendOptions::default().relay(), 0);
        for process in self.processes().await? {
            // A node that has just gone takes its processes with it.
            sent +=
                usize::from(node.send_bytes_to(process, payload.clone(), &options).await.is_ok());
        }
        Ok(sent)
    }

    /// Follows the group: the receiver always has its present processes, in the order of their
    /// identifiers (`pg:monitor/1`). It ends with the node. Call this once for each task: clones of one
    /// receiver wake in a random order, so simulated runs would differ.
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
        let name = self.name.clone();
        let follower = self.server.node().spawn(|process| follow(process, name, begin)).await;
        follower.map_err(ServerStartError::from)?;
        begun.await.map_err(|_| RequestError::Stopped)?
    }
}

type Followed = Result<watch::Receiver<Vec<ProcessId>>, GroupError>;

/// Gets the changes of a group for as long as there is a receiver.
async fn follow(mut process: Process, group: ProcessName, begin: oneshot::Sender<Followed>) {
    let mut present = match watch(&process, group).await {
        Ok(present) => present,
        // This fails when nobody waits any more.
        Err(error) => return drop(begin.send(Err(error))),
    };
    let (sender, receiver) = watch::channel(present.iter().copied().collect());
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
        let change = input.payload().map(|payload| read_whole::<GroupChange>(payload));
        if let Some(Ok(GroupChange { process, joined, .. })) = change {
            match joined {
                true => present.insert(process),
                false => present.remove(&process),
            };
            sender.send_replace(present.iter().copied().collect());
        }
    }
}

/// Asks for the changes of a group. Returns its present processes.
async fn watch(process: &Process, group: ProcessName) -> Result<BTreeSet<ProcessId>, GroupError> {
    let call = GroupCall::Watch(group, process.id());
    let call = ServerRef::<GroupServer>::write_call(&call).map_err(RequestError::Encode)?;
    let server = (process.node().id(), ProcessName::new(GROUP_SERVER)?);
    let reply = process.call_bytes(server, call, CallOptions::default()).await?;
    let reply = ServerRef::<GroupServer>::read_reply(&reply).map_err(RequestError::Decode)?;
    Ok(processes(reply)?.into_iter().collect())
}

fn processes(reply: GroupReply) -> Result<Vec<ProcessId>, GroupError> {
    match reply {
        GroupReply::Processes(processes) => Ok(processes),
        other => Err(refused(other, None)),
    }
}

fn done(reply: GroupReply, process: ProcessId) -> Result<(), GroupError> {
    match reply {
        GroupReply::Done => Ok(()),
        other => Err(refused(other, Some(process))),
    }
}

fn refused(reply: GroupReply, process: Option<ProcessId>) -> GroupError {
    match (reply, process) {
        (GroupReply::NotHere, Some(process)) => GroupError::NotHere(process),
        (GroupReply::Full, _) => GroupError::Full,
        (GroupReply::Taken(holder), _) => GroupError::Taken(holder),
        _ => RequestError::from(CallError::Failed(Failure::NotUnderstood)).into(),
    }
}
