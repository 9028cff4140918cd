//! What the event loop publishes for the other tasks: the view of the node, and its connections.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use partisan_proto::connections::ConnectionInfo;
use partisan_proto::interface::{PeerRoutes, Routes};
use partisan_proto::internals::types::shared_map::SharedMap;
use partisan_proto::types::{ConnectionId, Instance};
use partisan_proto::wire::PartitionId;
use partisan_proto::{ChannelId, Member, NodeId, NodeSpec};

use super::channel_cache::ChannelCache;
use super::connections::Connection;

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

/// The snapshot that the event loop publishes on each change. It is cheap even with many peers: the
/// maps share structure with earlier snapshots, and the lists of a [`View`] are built lazily.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) instance: Instance,
    pub(crate) spec: Arc<NodeSpec>,
    pub(crate) members: Arc<Members>,
    pub(crate) neighbors: Arc<[Instance]>,
    pub(crate) partitions: Arc<[(PartitionId, NodeId)]>,
    pub(crate) routes: Routes,
    /// The connections that the routes refer to.
    pub(crate) connections: Connections,
    /// The lane of each channel that has only one, with the longest frame that it accepts.
    pub(super) only_lanes: ChannelCache<Option<(Arc<Connection>, u32)>>,
    connection_list: OnceLock<Arc<[ConnectionInfo]>>,
    /// Identifies this snapshot. It is unique across all nodes in this OS process.
    pub(super) number: u64,
}

/// The connections that are lanes, by their identifiers.
pub(crate) type Connections = SharedMap<ConnectionId, Arc<Connection>>;

/// The members at one moment.
#[derive(Debug)]
pub(crate) struct Members {
    by_id: SharedMap<NodeId, Member>,
    by_name: OnceLock<Arc<[Member]>>,
}

impl Published {
    pub(super) fn new(
        core: &partisan_proto::Node,
        members: Arc<Members>,
        neighbors: Arc<[Instance]>,
        connections: Connections,
    ) -> Self {
        Self {
            instance: core.instance(),
            spec: Arc::clone(core.spec()),
            members,
            neighbors,
            partitions: core.partitions().into(),
            routes: core.routes().clone(),
            connections,
            only_lanes: ChannelCache::new(),
            connection_list: OnceLock::new(),
            number: next_number(),
        }
    }

    /// The state of a node that has just started.
    pub(super) fn first(core: &partisan_proto::Node) -> Self {
        Self::new(core, Members::of(core), Arc::default(), Connections::new())
    }

    /// The same state for a node that has no connections.
    pub(super) fn without_connections(&self) -> Self {
        Self {
            instance: self.instance,
            spec: Arc::clone(&self.spec),
            members: Arc::clone(&self.members),
            neighbors: Arc::default(),
            partitions: Arc::default(),
            routes: Routes::default(),
            connections: Connections::new(),
            only_lanes: ChannelCache::new(),
            connection_list: OnceLock::new(),
            number: next_number(),
        }
    }

    pub(crate) fn view(&self) -> View {
        View {
            instance: self.instance,
            spec: Arc::clone(&self.spec),
            members: Arc::clone(self.members.by_name()),
            connections: self.connection_list(),
            neighbors: Arc::clone(&self.neighbors),
            partitions: Arc::clone(&self.partitions),
            routes: self.routes.clone(),
        }
    }

    /// Every open connection, by peer, channel and lane.
    pub(crate) fn connection_list(&self) -> Arc<[ConnectionInfo]> {
        let list = || self.routes.sessions().flat_map(|peer| lanes_of(peer)).collect();
        Arc::clone(self.connection_list.get_or_init(list))
    }
}

impl Members {
    pub(super) fn of(core: &partisan_proto::Node) -> Arc<Self> {
        let members: Arc<[Member]> = core.members().into();
        let by_id = members.iter().map(|member| (member.spec.id(), member.clone())).collect();
        Arc::new(Self { by_id, by_name: members.into() })
    }

    /// Returns a copy in which the entries of `nodes` are refreshed from the core.
    pub(super) fn updated(&self, core: &partisan_proto::Node, nodes: &[NodeId]) -> Arc<Self> {
        let mut by_id = self.by_id.clone();
        for node in nodes {
            match core.member(*node) {
                Some(member) => by_id.insert(*node, member),
                None => by_id.remove(*node),
            }
        }
        Arc::new(Self { by_id, by_name: OnceLock::new() })
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.by_id.get(node)
    }

    pub(crate) fn by_name(&self) -> &Arc<[Member]> {
        self.by_name.get_or_init(|| {
            let mut members: Vec<_> = self.by_id.values().cloned().collect();
            members.sort_unstable_by(|one, other| one.spec.name().cmp(other.spec.name()));
            members.into()
        })
    }
}

fn lanes_of(routes: &PeerRoutes) -> impl Iterator<Item = ConnectionInfo> {
    let peer = routes.instance.node;
    routes.channels.iter().zip((0..).map(ChannelId)).flat_map(move |(lanes, channel)| {
        lanes.iter().zip(0..=u8::MAX).filter_map(move |(connection, lane)| {
            Some(ConnectionInfo { connection: (*connection)?, peer, channel, lane })
        })
    })
}

fn next_number() -> u64 {
    static PUBLISHED: AtomicU64 = AtomicU64::new(0);
    PUBLISHED.fetch_add(1, Ordering::Relaxed)
}
