//! The handle of a running node.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use partisan_proto::erlang::term::{ConvertError, Term, from_term};
use partisan_proto::erlang::{
    self, Answer, Command, CommandError, Counters, MonitorId, NodeSpec, Notification, RemoteRef,
};
use partisan_proto::types::NodeName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{broadcast, oneshot};

use super::error::NodeError;
use super::event_loop::{Input, Requests};
use super::inbox;
use super::mailbox::{Mailbox, unregister_on_drop};
use crate::driver::events::Events;
use crate::types::watch;

/// A running member of an Erlang cluster. This handle is cheap to clone.
///
/// When the last handle is dropped, the node stops as by [`Node::shutdown`].
#[derive(Clone, Debug)]
pub struct Node(pub(super) Arc<Running>);

#[derive(Debug)]
pub(super) struct Running {
    pub(super) spec: Arc<NodeSpec>,
    pub(super) requests: Requests,
    pub(super) view: watch::Receiver<View>,
    pub(super) events: broadcast::WeakSender<NodeEvent>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.requests.send_detached(Input::Command(Command::Stop, None));
    }
}

/// The state that a node last published.
#[derive(Clone, Debug)]
pub struct View {
    /// All members, this node included. In a HyParView cluster, these are the neighbors.
    pub members: Arc<[Arc<NodeSpec>]>,
    /// The members that are connected in both directions.
    pub connected: Arc<[NodeName]>,
    /// The event counters, at most one gossip interval old.
    pub counters: Counters,
}

impl View {
    pub(super) fn of(node: &erlang::Node) -> Self {
        Self {
            members: node.members().cloned().collect(),
            connected: node.connected().cloned().collect(),
            counters: *node.counters(),
        }
    }
}

impl Node {
    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        self.0.spec.name()
    }

    /// The node's spec: its name, addresses and channels.
    #[must_use]
    pub fn spec(&self) -> &Arc<NodeSpec> {
        &self.0.spec
    }

    /// The node's first advertised address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.spec.addresses()[0]
    }

    /// The state that the node last published.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.view.borrow().clone()
    }

    /// All members, this node included.
    #[must_use]
    pub fn members(&self) -> Arc<[Arc<NodeSpec>]> {
        Arc::clone(&self.0.view.borrow().members)
    }

    /// Whether a node is connected in both directions.
    #[must_use]
    pub fn is_connected(&self, node: &NodeName) -> bool {
        self.0.view.borrow().connected.contains(node)
    }

    /// Subscribes to the node's events.
    #[must_use]
    pub fn events(&self) -> EventStream {
        let receiver = self.0.events.upgrade().map(|events| events.subscribe());
        EventStream(Events::new(receiver, NodeEvent::Missed))
    }

    /// Waits until the published state satisfies a condition.
    ///
    /// # Errors
    /// [`NodeError::Deadline`], [`NodeError::Stopped`].
    pub async fn wait_until(
        &self,
        deadline: Duration,
        condition: impl Fn(&View) -> bool,
    ) -> Result<(), NodeError> {
        let mut view = self.0.view.clone();
        let reached = tokio::time::timeout(deadline, view.wait_for(|view| condition(view))).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(NodeError::Stopped),
            Err(_) => Err(NodeError::Deadline),
        }
    }

    /// Joins the cluster of the node at this address in the background.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn join(&self, address: SocketAddr) -> Result<(), NodeError> {
        self.done(Command::Join(address)).await
    }

    /// Joins the cluster of the node at this address, and waits until that node is connected in
    /// both directions. Returns its name.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::Timeout`] when the deadline has passed;
    /// [`CommandError::Authentication`]. In both cases the join continues in the background.
    pub async fn sync_join(
        &self,
        address: SocketAddr,
        deadline: Duration,
    ) -> Result<NodeName, NodeError> {
        match self.0.requests.command(Command::SyncJoin { address, deadline }).await? {
            Answer::Joined(node) => Ok(node),
            _ => Err(CommandError::Left.into()),
        }
    }

    /// Leaves the cluster. The node notifies all members and keeps running alone.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn leave(&self) -> Result<(), NodeError> {
        self.done(Command::Leave).await
    }

    /// Removes another node from the cluster, whether or not it is running.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NotInHyParView`].
    pub async fn remove(&self, node: &NodeName) -> Result<(), NodeError> {
        self.done(Command::Remove(node.clone())).await
    }

    /// Registers a name. Messages to it arrive in the returned mailbox. With the name
    /// [`RPC_NAME`](super::RPC_NAME), it receives the function calls of other nodes, and with
    /// [`BROADCAST_NAME`](super::BROADCAST_NAME) their broadcasts.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, the node frees the name shortly.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NameTaken`].
    pub async fn register(&self, name: &str) -> Result<Mailbox, NodeError> {
        let (mailbox, messages) = inbox::channel();
        let register = |reply| Input::Register(name.to_owned(), mailbox, reply);
        let unregister = unregister_on_drop(name.to_owned());
        self.0.requests.request_or_undo(register, |_| Some(unregister)).await?;
        Ok(Mailbox::new(name.to_owned(), messages, self.0.requests.clone()))
    }

    /// Sends a message to a process, without a delivery guarantee. Waits while the destination node
    /// applies backpressure.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NotConnected`].
    pub async fn send<T: Serialize + ?Sized>(
        &self,
        to: &RemoteRef,
        message: &T,
    ) -> Result<(), NodeError> {
        let command = || Ok(Command::Send { to: to.clone(), message: self.to_term(message)? });
        self.0.requests.command_with_backpressure(command).await.map(|_| ())
    }

    /// Retransmits a message until its destination acknowledges it. It may be delivered twice.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::Timeout`].
    pub async fn send_acknowledged<T: Serialize + ?Sized>(
        &self,
        to: &RemoteRef,
        message: &T,
        timeout: Duration,
    ) -> Result<(), NodeError> {
        let to = to.clone();
        let message = self.to_term(message)?;
        self.done(Command::SendAcknowledged { to, message, timeout }).await
    }

    /// Sends a message to a server, as `gen_server:cast/2` does. Waits while the destination node
    /// applies backpressure.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::NotConnected`].
    pub async fn cast<T: Serialize + ?Sized>(
        &self,
        to: &RemoteRef,
        message: &T,
    ) -> Result<(), NodeError> {
        let command = || Ok(Command::Cast { to: to.clone(), message: self.to_term(message)? });
        self.0.requests.command_with_backpressure(command).await.map(|_| ())
    }

    /// Calls a server, as `gen_server:call/3` does, and returns its reply.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::Ended`] with the reason `noproc` if there is no such server;
    /// [`CommandError::Timeout`].
    pub async fn call<R: DeserializeOwned>(
        &self,
        to: &RemoteRef,
        request: &(impl Serialize + ?Sized),
        timeout: Duration,
    ) -> Result<R, NodeError> {
        let command = Command::Call { to: to.clone(), request: self.to_term(request)?, timeout };
        if to.node != *self.name() {
            return self.value(command).await;
        }
        // A local call has no connection in which it could wait for a full mailbox.
        let call = self.0.requests.command_with_backpressure(|| Ok(command.clone()));
        read_value(tokio::time::timeout(timeout, call).await.map_err(|_| CommandError::Timeout)??)
    }

    /// Calls a function on another node, as `partisan_rpc:call/5` does. A function that fails
    /// returns `{badrpc, Reason}`, as in Erlang.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::Timeout`].
    pub async fn rpc<R: DeserializeOwned>(
        &self,
        node: &NodeName,
        (module, function): (&str, &str),
        arguments: &[Term],
        timeout: Duration,
    ) -> Result<R, NodeError> {
        let command = Command::Rpc {
            node: node.clone(),
            module: module.to_owned(),
            function: function.to_owned(),
            arguments: arguments.to_vec(),
            timeout,
        };
        self.value(command).await
    }

    /// Sends a broadcast to all members, as `partisan:broadcast/2` does. `handler` is the module
    /// whose `merge/2` receives it on Erlang nodes, and `id` is a message ID that this module
    /// understands. Waits while any member applies backpressure.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn broadcast<I: Serialize + ?Sized, T: Serialize + ?Sized>(
        &self,
        handler: &str,
        id: &I,
        payload: &T,
    ) -> Result<(), NodeError> {
        let command = || {
            let id = self.to_term(id)?;
            let payload = self.to_term(payload)?;
            Ok(Command::Broadcast { handler: handler.to_owned(), id, payload })
        };
        self.0.requests.command_with_backpressure(command).await.map(|_| ())
    }

    /// Monitors a process, as `partisan:monitor/2` does.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::Timeout`].
    pub async fn monitor(
        &self,
        target: &RemoteRef,
        timeout: Duration,
    ) -> Result<Monitor, NodeError> {
        let command = Command::Monitor { target: target.clone(), timeout };
        let requests = self.0.requests.clone();
        let demonitor = |answer| match answer {
            Answer::Monitoring(id) => Some(Command::Demonitor(id)),
            _ => None,
        };
        match requests
            .request_or_undo(|reply| Input::Command(command, Some(reply)), demonitor)
            .await?
        {
            (Answer::Monitoring(id), Some(down)) => Ok(Monitor { id, down, requests }),
            _ => Err(CommandError::Left.into()),
        }
    }

    /// Stops the node without leaving the cluster. Members keep dialing it, so call [`Node::leave`]
    /// first if it will not restart soon.
    pub async fn shutdown(&self) {
        // An error means that the node is stopping already.
        let _ = self.done(Command::Stop).await;
        let mut view = self.0.view.clone();
        // The event loop owns the other end, and drops it when all connections are closed.
        while view.changed().await.is_ok() {}
    }

    fn to_term<T: Serialize + ?Sized>(&self, value: &T) -> Result<Term, ConvertError> {
        self.0.requests.dialect.to_term(value)
    }

    async fn done(&self, command: Command) -> Result<(), NodeError> {
        self.0.requests.command(command).await.map(|_| ())
    }

    async fn value<R: DeserializeOwned>(&self, command: Command) -> Result<R, NodeError> {
        read_value(self.0.requests.command(command).await?)
    }
}

fn read_value<R: DeserializeOwned>(answer: Answer) -> Result<R, NodeError> {
    match answer {
        Answer::Value(value) => Ok(from_term(value)?),
        _ => Err(CommandError::Left.into()),
    }
}

/// A monitor on a remote process. Dropping it removes the monitor.
#[derive(Debug)]
pub struct Monitor {
    id: MonitorId,
    down: oneshot::Receiver<Term>,
    requests: Requests,
}

impl Monitor {
    /// Waits for the process to exit and returns the reason: `noproc` if there was no such
    /// process, `noconnection` if the connection to its node was lost.
    ///
    /// # Errors
    /// [`NodeError::Stopped`] if this node stops first.
    pub async fn ended(mut self) -> Result<Term, NodeError> {
        (&mut self.down).await.map_err(|_| NodeError::Stopped)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.requests.send_detached(Input::Command(Command::Demonitor(self.id), None));
    }
}

/// An event of a running node.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A notification of the protocol.
    Notification(Notification),
    /// This subscriber was too slow and missed this many events.
    Missed(u64),
}

/// The events of a node since the subscription.
#[derive(Debug)]
pub struct EventStream(Events<NodeEvent>);

impl EventStream {
    /// The next event, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<NodeEvent> {
        StreamExt::next(self).await
    }

    /// As [`EventStream::recv`].
    pub async fn next(&mut self) -> Option<NodeEvent> {
        self.recv().await
    }
}

impl Stream for EventStream {
    type Item = NodeEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.0.poll(cx)
    }
}
