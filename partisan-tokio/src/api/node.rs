//! The handle of a running node.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::messaging::interposition::Interposer;
use partisan_proto::wire::PartitionId;
use partisan_proto::{
    Answer, ChannelId, Command, CommandError, Config, ConnectionInfo, Contact, Instance, JoinInfo,
    LabelId, Member, NodeId, NodeName, NodeSpec, PeerInfo, Views,
};
use tokio::sync::{mpsc, oneshot};

use crate::api::events::{Edge, EventStream, NodeEvent, Subscription, Watched, watch};
use crate::api::sending::Recipient;
use crate::driver::Driver;
use crate::driver::event_loop::LoopRequest;
use crate::driver::messaging::mailbox::Mailbox;
use crate::driver::processes::Order;
use crate::driver::services::Requests;
use crate::driver::shared::NodeCounters;
use crate::driver::view::View;
use crate::io::files::store::Recovered;
use crate::types::error::NodeError;
use crate::types::scheduling::Budget;

/// A running node. This handle is cheap to clone, and usable from any task and thread.
///
/// Methods that are not `async` answer at once from the state that the node last published.
///
/// When the last handle is dropped, the node stops in the background as by [`Node::shutdown`], as
/// long as the tokio runtime still runs. When the runtime ends first, the connections just break.
/// Each running [`Process`](crate::Process) holds a handle, except those that serve groups and topics.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) id: NodeId,
    pub(crate) requests: Arc<Requests>,
    pub(crate) driver: Arc<Driver>,
    pub(crate) order: Order,
    pub(crate) budget: Budget,
}

impl Node {
    /// A handle of a running node.
    pub(super) fn new(driver: Arc<Driver>, requests: mpsc::Sender<LoopRequest>) -> Self {
        let requests = driver.services.requests(requests);
        Self { id: driver.me, requests, driver, order: Order::default(), budget: Budget::default() }
    }

    /// A handle that does not keep the node running.
    pub(super) fn for_service(&self) -> Self {
        Self { requests: Requests::of_service((**self.requests).clone()), ..self.clone() }
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> NodeName {
        self.spec().name().clone()
    }

    /// The node's identifier.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }

    /// The node's description of itself: its name, tags and channels, and the addresses that it
    /// advertises.
    #[must_use]
    pub fn spec(&self) -> Arc<NodeSpec> {
        Arc::clone(&self.driver.published.load().view.spec)
    }

    /// The node and its current incarnation. A new incarnation begins when the node has left its
    /// cluster or was removed from it.
    #[must_use]
    pub fn instance(&self) -> Instance {
        self.driver.published.load().view.instance
    }

    /// The configuration of the protocol.
    #[must_use]
    pub fn config(&self) -> &Arc<Config> {
        &self.driver.config
    }

    /// The identifier of the channel with this name, if it is configured.
    #[must_use]
    pub fn channel(&self, name: &str) -> Option<ChannelId> {
        self.config().channels.id(name)
    }

    /// The identifier of the causal delivery label with this name.
    ///
    /// # Errors
    /// [`NodeError::UnknownLabel`] when it is not configured on this node.
    pub fn label(&self, name: &str) -> Result<LabelId, NodeError> {
        let mut labels = self.config().delivery.labels.iter();
        let found = labels.find(|label| label.as_str() == name).map(LabelId::of);
        found.ok_or_else(|| NodeError::UnknownLabel(name.to_owned()))
    }

    /// The whole published state: members, connections, routes.
    #[must_use]
    pub fn view(&self) -> View {
        self.driver.published.load().view.clone()
    }

    /// All members, this node included, sorted by name.
    #[must_use]
    pub fn members(&self) -> Arc<[Member]> {
        Arc::clone(&self.driver.published.load().view.members)
    }

    /// The name of a node that this node has met: itself, a member, a former member or a peer.
    /// When 20,000 names are known, those of former members are forgotten.
    ///
    /// ```
    /// # use partisan_tokio::{Node, NodeEvent};
    /// # async fn follow(node: Node) {
    /// let mut events = node.events();
    /// while let Some(event) = events.next().await {
    ///     if let NodeEvent::Notification(notification) = event {
    ///         // For example: bob@10.0.0.2 is down: closed by the peer
    ///         println!("{}", notification.describe(|id| node.name_of(id)));
    ///     }
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<NodeName> {
        self.driver.name_of(node)
    }

    /// Every open connection, by peer, channel and lane.
    #[must_use]
    pub fn connections(&self) -> Arc<[ConnectionInfo]> {
        Arc::clone(&self.driver.published.load().view.connections)
    }

    /// Whether there is a session with `node`. Always true for this node itself.
    #[must_use]
    pub fn is_connected(&self, node: impl Into<Recipient>) -> bool {
        let published = self.driver.published.load();
        published.view.is_connected(node.into().id())
    }

    /// The nodes with which there is a session, sorted by identifier.
    #[must_use]
    pub fn peers(&self) -> Vec<NodeId> {
        let published = self.driver.published.load();
        let peers = published.view.routes().peers();
        peers.map(|peer| peer.instance.node).collect()
    }

    /// The state of the connection to a peer: its session, its last failure, its round-trip time.
    /// `None` when nothing is known about the peer.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn peer(&self, node: impl Into<Recipient>) -> Result<Option<PeerInfo>, NodeError> {
        self.ask_loop(|reply| LoopRequest::Peer(node.into().id(), reply)).await
    }

    /// How often each event has occurred since the start of the node.
    #[must_use]
    pub fn counters(&self) -> NodeCounters {
        self.driver.counters()
    }

    /// The stored membership that was unusable when the node started, if there was one.
    #[must_use]
    pub fn recovered(&self) -> Option<&Recovered> {
        self.driver.recovered.as_ref()
    }

    /// Joins the contact's cluster in the background: see [`Command::Join`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn join(&self, contact: impl Into<Contact>) -> Result<(), NodeError> {
        self.done(Command::Join(contact.into())).await
    }

    /// Joins the contact's cluster, and waits until every lane to the contact is open and its
    /// members are known: see [`Command::SyncJoin`]. Returns the node through which this one
    /// joined.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::JoinTimeout`] when the deadline has passed. The join then
    /// goes on in the background.
    pub async fn sync_join(
        &self,
        contact: impl Into<Contact>,
        deadline: Duration,
    ) -> Result<NodeId, NodeError> {
        let contact = contact.into();
        match self.command(Command::SyncJoin { contact, deadline }).await? {
            Answer::Joined(node) => Ok(node),
            _ => Err(CommandError::NotSupported("sync_join").into()),
        }
    }

    /// As [`Node::sync_join`], but the join ends with the deadline: see [`Command::TryJoin`].
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::JoinTimeout`] when the deadline has passed.
    pub async fn try_join(
        &self,
        contact: impl Into<Contact>,
        deadline: Duration,
    ) -> Result<NodeId, NodeError> {
        let contact = contact.into();
        match self.command(Command::TryJoin { contact, deadline }).await? {
            Answer::Joined(node) => Ok(node),
            _ => Err(CommandError::NotSupported("try_join").into()),
        }
    }

    /// Leaves the cluster. The node continues alone, as a new incarnation: see [`Command::Leave`].
    ///
    /// First it hands over its shards and leases, as [`Node::shutdown`] does. So its keyed servers and the
    /// holders of its leases end, and no other process. It takes shards again when it has joined a cluster.
    /// To end a node for good, use [`Node::retire`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn leave(&self) -> Result<(), NodeError> {
        self.done(Command::Leave).await
    }

    /// Removes another node from the cluster: see [`Command::Remove`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn remove(&self, node: impl Into<Recipient>) -> Result<(), NodeError> {
        self.done(Command::Remove(node.into().id())).await
    }

    /// Replaces the list of members: see [`Command::UpdateMembers`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn update_members(&self, members: Vec<NodeSpec>) -> Result<(), NodeError> {
        self.done(Command::UpdateMembers(members)).await
    }

    /// Closes all connections to a node. While that node is a member, it is dialed again.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn disconnect(&self, node: impl Into<Recipient>) -> Result<(), NodeError> {
        self.done(Command::Disconnect(node.into().id())).await
    }

    /// The joins in progress, the oldest first, each with its number of attempts and the reason why
    /// the last attempt failed. A join goes on until it succeeds, or until this node leaves,
    /// removes the contact or stops.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn joins(&self) -> Result<Vec<JoinInfo>, NodeError> {
        self.ask_loop(LoopRequest::Joins).await
    }

    /// The views of the membership manager, where it has them: HyParView's active and passive view,
    /// SCAMP's partial view and in-view.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn views(&self) -> Result<Views, NodeError> {
        self.ask_loop(LoopRequest::Views).await
    }

    /// This node's neighbors in the overlay, sorted by identifier. Broadcasts and relayed messages
    /// travel through them.
    #[must_use]
    pub fn neighbors(&self) -> Arc<[Instance]> {
        Arc::clone(&self.driver.published.load().view.neighbors)
    }

    /// Makes this node and all nodes up to `ttl` hops away stop sending messages to their
    /// neighbors, to test how the application behaves in a network partition: see
    /// [`Command::InjectPartition`]. Returns the identifier of the partition.
    ///
    /// # Errors
    /// [`NodeError`]; [`CommandError::TooManyPartitions`].
    pub async fn inject_partition(&self, ttl: u8) -> Result<PartitionId, NodeError> {
        match self.command(Command::InjectPartition { ttl }).await? {
            Answer::Partition(id) => Ok(id),
            _ => Err(CommandError::NotSupported("inject_partition").into()),
        }
    }

    /// Ends an injected partition on all nodes: see [`Command::ResolvePartition`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn resolve_partition(&self, id: PartitionId) -> Result<(), NodeError> {
        self.done(Command::ResolvePartition(id)).await
    }

    /// The injected partitions that this node is in. Each comes with a neighbor to which the node
    /// sends no messages because of it.
    #[must_use]
    pub fn partitions(&self) -> Arc<[(PartitionId, NodeId)]> {
        Arc::clone(&self.driver.published.load().view.partitions)
    }

    /// Shows every message that this node sends or receives to `interposer`, which may drop, delay,
    /// repeat or replace it. Interposers are asked in the order in which they were added; one with
    /// the same name is replaced. See [`interposition`](partisan_proto::messaging::interposition).
    ///
    /// The interposer is called for one message at a time, by the task that sends or receives it.
    /// It must not send messages itself, and must not block. When it panics, the message passes
    /// unchanged and is counted ([`NodeCounters::uninterposed`](crate::NodeCounters)).
    ///
    /// The interposer is dropped when the node stops. If it holds a [`Node`], it keeps that node
    /// running until then. After the node has stopped, this method does nothing.
    ///
    /// ```
    /// # fn doc(node: &partisan_tokio::Node) {
    /// use partisan_proto::messaging::interposition::{Kind, Passing, Side, Verdict};
    ///
    /// let mut seen = 0;
    /// node.interpose("lose every third", move |passing: &Passing<'_>| {
    ///     if passing.side == Side::Receiving || passing.kind == Kind::Acknowledgement {
    ///         return Verdict::Pass;
    ///     }
    ///     seen += 1;
    ///     if seen % 3 == 0 { Verdict::Drop } else { Verdict::Pass }
    /// });
    /// assert!(node.remove_interposer("lose every third"));
    /// # }
    /// ```
    pub fn interpose(&self, name: &str, interposer: impl Interposer + 'static) {
        self.driver.interception.add(name, interposer);
    }

    /// Removes the interposer with this name. Returns whether there was one.
    pub fn remove_interposer(&self, name: &str) -> bool {
        self.driver.interception.remove(name)
    }

    /// The names of the interposers, in the order in which they are asked.
    #[must_use]
    pub fn interposers(&self) -> Vec<String> {
        self.driver.interception.names()
    }

    /// The mailbox for messages that name no destination. The application must read it: when it is
    /// full, the senders of further messages have to wait.
    ///
    /// # Errors
    /// [`NodeError::InboxTaken`] while another inbox of this node exists.
    pub fn inbox(&self) -> Result<Mailbox, NodeError> {
        self.driver.mailboxes.inbox()
    }

    /// Registers the destination `name`, and returns the mailbox for its messages.
    ///
    /// # Errors
    /// [`NodeError`] `BadDestination`, `ReservedName`, `Registered` or `Stopped`.
    pub fn register(&self, name: &str) -> Result<Mailbox, NodeError> {
        self.driver.mailboxes.register(name)
    }

    /// The events from now on. The first one is [`NodeEvent::Recovered`] when the stored membership
    /// was unusable.
    #[must_use]
    pub fn events(&self) -> EventStream {
        let first = self.recovered().cloned().map(NodeEvent::Recovered);
        self.driver.subscribe().starting_with(first)
    }

    /// Calls `callback` each time a session with `node` begins, or with any node for `None`
    /// (`on_up` of Partisan's peer service). Must be called within a tokio runtime.
    pub fn on_up(
        &self,
        node: Option<NodeId>,
        callback: impl FnMut(NodeId) + Send + 'static,
    ) -> Subscription {
        self.on(Edge::Up, node, None, callback)
    }

    /// As [`Node::on_up`], each time a session ends.
    pub fn on_down(
        &self,
        node: Option<NodeId>,
        callback: impl FnMut(NodeId) + Send + 'static,
    ) -> Subscription {
        self.on(Edge::Down, node, None, callback)
    }

    /// As [`Node::on_up`], each time the first lane of `channel` opens.
    pub fn on_channel_up(
        &self,
        channel: ChannelId,
        node: Option<NodeId>,
        callback: impl FnMut(NodeId) + Send + 'static,
    ) -> Subscription {
        self.on(Edge::Up, node, Some(channel), callback)
    }

    /// As [`Node::on_up`], each time the last lane of `channel` closes.
    pub fn on_channel_down(
        &self,
        channel: ChannelId,
        node: Option<NodeId>,
        callback: impl FnMut(NodeId) + Send + 'static,
    ) -> Subscription {
        self.on(Edge::Down, node, Some(channel), callback)
    }

    fn on(
        &self,
        edge: Edge,
        node: Option<NodeId>,
        channel: Option<ChannelId>,
        callback: impl FnMut(NodeId) + Send + 'static,
    ) -> Subscription {
        let watched = Watched { edge, node, channel };
        watch(&self.driver, watched, callback)
    }

    /// Waits until `condition` is true for the published state of the node.
    ///
    /// # Errors
    /// [`NodeError::Deadline`] when it does not become true within `deadline`;
    /// [`NodeError::Stopped`].
    pub async fn wait_until(
        &self,
        deadline: Duration,
        condition: impl Fn(&View) -> bool,
    ) -> Result<(), NodeError> {
        self.budget.spend().await;
        let until = async {
            let mut version = self.driver.version.subscribe();
            loop {
                if condition(&self.driver.published.load().view) {
                    return Ok(());
                }
                if self.driver.has_stopped() || version.changed().await.is_err() {
                    return Err(NodeError::Stopped);
                }
            }
        };
        let ended = tokio::time::timeout(deadline, until).await;
        ended.unwrap_or(Err(NodeError::Deadline))
    }

    /// Stops the node without leaving the cluster, so that it can come back later. The node stops
    /// being ready, hands over its shards, and ends its processes in
    /// [order](partisan_proto::processes::host::Stop). Then it writes what is queued, tells its peers, and
    /// waits for all its tasks, each within the configured deadlines. A second call waits for the first one to finish.
    pub async fn shutdown(&self) {
        // An error means that the node is stopping already; the next line waits for the end in any
        // case.
        let _ = self.command(Command::Stop).await;
        self.stopped().await;
    }

    /// Stops the node for good. As [`Node::shutdown`], but the node leaves its cluster when its processes have
    /// ended. So its peers do not keep it as a member that is down. A node that is cut off from all peers can
    /// tell none of them: [remove](Node::remove) it on another node then.
    ///
    /// A voter of [leases](Node::leases) stays a voter: change the voters first.
    ///
    /// # Errors
    /// [`NodeError`] if the node has stopped without leaving. [Remove](Node::remove) it on another node then.
    pub async fn retire(&self) -> Result<(), NodeError> {
        let left = self.ask_loop(LoopRequest::Retire).await;
        self.stopped().await;
        Ok(left?.map(drop)?)
    }

    /// Stops the node at once, as a crash would: peers are not told, and queues are not flushed.
    pub async fn abort(&self) {
        let _ = self.send_to_loop(LoopRequest::Abort).await;
        self.stopped().await;
    }

    /// Waits until the node has stopped for any reason.
    pub async fn stopped(&self) {
        self.budget.spend().await;
        let mut stopped = self.driver.stopped.subscribe();
        // This cannot fail: `self` holds the sender.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    }

    pub(crate) async fn send_to_loop(&self, request: LoopRequest) -> Result<(), NodeError> {
        self.driver
            .entrance
            .send(&self.requests, request)
            .await
            .then_some(())
            .ok_or(NodeError::Stopped)
    }

    /// Sends a request to the event loop, and waits for its reply.
    pub(crate) async fn ask_loop<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> LoopRequest,
    ) -> Result<T, NodeError> {
        let (reply, answer) = oneshot::channel();
        self.send_to_loop(request(reply)).await?;
        answer.await.map_err(|_| NodeError::Stopped)
    }

    pub(crate) async fn command(&self, command: Command) -> Result<Answer, NodeError> {
        Ok(self.ask_loop(|reply| LoopRequest::Command(command, reply)).await??)
    }

    async fn done(&self, command: Command) -> Result<(), NodeError> {
        self.command(command).await.map(|_| ())
    }
}
