//! What the event loop publishes for the other tasks: the view of the node, and its connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use partisan_proto::wire::PartitionId;
use partisan_proto::{ConnectionId, ConnectionInfo, Instance, Member, NodeId, NodeSpec, Routes};

use super::connections::Connection;
use crate::types::id_hasher::BuildIdHasher;

/// The state of a node at one moment.
#[derive(Clone, Debug)]
pub struct View {
    /// The node and its current incarnation.
    pub instance: Instance,
    /// The node's description of itself: its name, addresses, channels and tags.
    pub spec: Arc<NodeSpec>,
    /// All members, the node itself included, sorted by name.
    pub members: Arc<[Member]>,
    /// Every open connection, by peer, channel and lane.
    pub connections: Arc<[ConnectionInfo]>,
    /// The node's neighbors in the overlay, sorted by identifier.
    pub neighbors: Arc<[Instance]>,
    /// The injected partitions that the node is in. Each comes with a neighbor to which the node
    /// sends no messages because of it.
    pub partitions: Arc<[(PartitionId, NodeId)]>,
    routes: Routes,
}

impl View {
    pub(crate) fn new(node: &partisan_proto::Node, members: Option<Arc<[Member]>>) -> Self {
        Self {
            instance: node.instance(),
            spec: Arc::clone(node.spec()),
            members: members.unwrap_or_else(|| node.members().into()),
            connections: node.connections().into(),
            neighbors: node.neighbors().iter().collect(),
            partitions: node.partitions().into(),
            routes: node.routes().clone(),
        }
    }

    /// The same view for a node that has no connections.
    pub(crate) fn alone(&self) -> Self {
        Self {
            connections: Arc::default(),
            neighbors: Arc::default(),
            partitions: Arc::default(),
            routes: Routes::default(),
            ..self.clone()
        }
    }

    /// The connected peers, and the connections to each.
    #[must_use]
    pub const fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Whether there is a session with this node. Always true for the node itself.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        node == self.instance.node || self.routes.peer(node).is_some()
    }

    /// Whether every negotiated lane to this node is open.
    #[must_use]
    pub fn is_fully_connected(&self, node: NodeId) -> bool {
        self.routes.peer(node).is_some_and(|peer| peer.is_full())
    }

    /// Whether this node is a member.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.spec.id() == node)
    }
}

/// A view, and the connections that its routes refer to.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) view: View,
    pub(crate) connections: Connections,
    /// No two views of this program have the same number.
    pub(super) number: u64,
}

/// The connections that are lanes, by their identifiers.
pub(crate) type Connections = HashMap<ConnectionId, Arc<Connection>, BuildIdHasher>;

impl Published {
    pub(super) fn new(view: View, connections: Connections) -> Self {
        static PUBLISHED: AtomicU64 = AtomicU64::new(0);
        Self { view, connections, number: PUBLISHED.fetch_add(1, Ordering::Relaxed) }
    }
}
