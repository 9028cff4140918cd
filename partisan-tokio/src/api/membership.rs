//! Joining and leaving a cluster, and querying its members and connections.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::connections::{ConnectionInfo, PeerInfo};
use partisan_proto::membership::{JoinInfo, Views};
use partisan_proto::types::Instance;
use partisan_proto::{
    Address, Answer, Command, CommandError, Contact, Member, NodeId, NodeName, NodeSpec,
};

use crate::api::Node;
use crate::api::sending::Recipient;
use crate::driver::event_loop::LoopRequest;
use crate::driver::events::{EventStream, NodeEvent};
use crate::driver::view::View;
use crate::types::error::NodeError;

/// # Members and connections
impl Node {
    /// All members, this node included, sorted by name.
    #[must_use]
    pub fn members(&self) -> Arc<[Member]> {
        Arc::clone(self.driver.published.load().members.by_name())
    }

    /// A snapshot of the node's state: members, connections and routes.
    #[must_use]
    pub fn view(&self) -> View {
        self.driver.published.load().view()
    }

    /// Looks up the name of this node, a member, a former member or a peer. Once 20,000 names are
    /// cached, those of former members are evicted.
    ///
    /// ```
    /// # use partisan_tokio::{Node, NodeEvent};
    /// # async fn follow(node: Node) {
    /// let mut events = node.events();
    /// while let Some(event) = events.recv().await {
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

    /// Whether there is a session with `node`. Always true for this node itself.
    #[must_use]
    pub fn is_connected(&self, node: impl Into<Recipient>) -> bool {
        let node = node.into().id();
        node == self.id() || self.driver.published.load().routes.peer(node).is_some()
    }

    /// The nodes with which there is a session, sorted by identifier.
    #[must_use]
    pub fn peers(&self) -> Vec<NodeId> {
        let published = self.driver.published.load();
        let peers = published.routes.peers();
        peers.map(|peer| peer.instance.node).collect()
    }

    /// The state of the connection to a peer: its session, its last failure, its round-trip time.
    /// `None` when nothing is known about the peer.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn peer(&self, node: impl Into<Recipient>) -> Result<Option<PeerInfo>, NodeError> {
        self.query_loop(|reply| LoopRequest::Peer(node.into().id(), reply)).await
    }

    /// Every open connection, by peer, channel and lane.
    #[must_use]
    pub fn connections(&self) -> Arc<[ConnectionInfo]> {
        self.driver.published.load().connection_list()
    }

    /// This node's neighbors in the overlay, sorted by identifier. Broadcasts and relayed messages
    /// travel through them.
    #[must_use]
    pub fn neighbors(&self) -> Arc<[Instance]> {
        Arc::clone(&self.driver.published.load().neighbors)
    }

    /// The views of the membership manager, where it has them: HyParView's active and passive view,
    /// SCAMP's partial view and in-view.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn views(&self) -> Result<Views, NodeError> {
        self.query_loop(LoopRequest::Views).await
    }
}

/// # Changes of the cluster
impl Node {
    /// Subscribes to the node's future events. The first one is [`NodeEvent::Recovered`] if the
    /// stored membership was unusable.
    #[must_use]
    pub fn events(&self) -> EventStream {
        let first = self.recovered().cloned().map(NodeEvent::Recovered);
        self.driver.subscribe().starting_with(first)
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
        let until = async {
            let mut version = self.driver.version.subscribe();
            loop {
                if condition(&self.view()) {
                    return Ok(());
                }
                if self.driver.has_stopped() || version.changed().await.is_err() {
                    return Err(NodeError::Stopped);
                }
            }
        };
        let ended = tokio::time::timeout(deadline, until).await;
        // Pay afterward, so that this costs nothing as an idle branch of a `select!`.
        self.budget.spend().await;
        ended.unwrap_or(Err(NodeError::Deadline))
    }
}

/// # Join and leave
impl Node {
    /// Joins the contact's cluster in the background: see [`Command::Join`].
    ///
    /// This joins the first node that answers. For a host name that stands for all nodes, use
    /// [`Node::discover`], because nodes that start together could otherwise form several clusters.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn join(&self, contact: impl Into<Contact>) -> Result<(), NodeError> {
        self.run_command(Command::Join(contact.into())).await
    }

    /// Joins the contact's cluster, and waits until every lane to the contact is open and its
    /// members are known: see [`Command::SyncJoin`]. Returns the node through which this one
    /// joined.
    ///
    /// # Cancel safety
    /// If the future is dropped, a join that has begun continues. [`Node::cancel_join`] ends it.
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

    /// Like [`Node::sync_join`], but cancels the join at the deadline: see [`Command::TryJoin`].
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

    /// The joins in progress, the oldest first, each with its number of attempts and the reason why
    /// the last attempt failed. A join goes on until it succeeds, or until this node leaves,
    /// removes the contact or stops.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn joins(&self) -> Result<Vec<JoinInfo>, NodeError> {
        self.query_loop(LoopRequest::Joins).await
    }

    /// Stops trying to join the contacts with this address, and returns whether there were any. A node
    /// that has already been joined stays a member, and discovery may list the address again.
    ///
    /// # Errors
    /// [`NodeError::Stopped`].
    pub async fn cancel_join(&self, address: Address) -> Result<bool, NodeError> {
        self.query_loop(|reply| LoopRequest::CancelJoin(address, reply)).await
    }

    /// Leaves the cluster. The node continues alone, as a new incarnation: see [`Command::Leave`].
    ///
    /// The node first hands off its shards and leases, as in [`Node::shutdown`]. So its keyed
    /// servers and lease holders exit, while other processes keep running. It accepts shards again
    /// once it has joined a cluster. To decommission a node permanently, use [`Node::retire`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn leave(&self) -> Result<(), NodeError> {
        self.run_command(Command::Leave).await
    }

    /// Removes another node from the cluster: see [`Command::Remove`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn remove(&self, node: impl Into<Recipient>) -> Result<(), NodeError> {
        self.run_command(Command::Remove(node.into().id())).await
    }

    /// Replaces the list of members: see [`Command::UpdateMembers`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn update_members(&self, members: Vec<NodeSpec>) -> Result<(), NodeError> {
        self.run_command(Command::UpdateMembers(members)).await
    }

    /// Closes all connections to a node. While that node is a member, it is dialed again.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn disconnect(&self, node: impl Into<Recipient>) -> Result<(), NodeError> {
        self.run_command(Command::Disconnect(node.into().id())).await
    }
}
