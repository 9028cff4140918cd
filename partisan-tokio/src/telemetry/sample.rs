//! A snapshot of a node's state, from which metrics and health are computed.

use std::sync::Arc;
use std::time::Duration;

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::processes::behaviour::supervisor::FailedSupervisor;
use partisan_proto::processes::overview::{Mailboxes, Total};
use partisan_proto::{ChannelId, ChannelName, Config, NodeId};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::api::Node;
use crate::driver::calls::handled::KindCounts;
use crate::driver::event_loop::LoopRequest;
use crate::driver::shared::NodeCounters;
use crate::driver::status::Status;
use crate::driver::traffic::ChannelTraffic;
use crate::driver::view::View;
use crate::io::tls::CertificateStatus;
use crate::types::error::NodeError;

/// How long to wait for the event loop to respond.
const EVENT_LOOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A snapshot of a node's state.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) view: View,
    pub(crate) config: Arc<Config>,
    pub(crate) counters: NodeCounters,
    pub(crate) handled: Vec<KindCounts>,
    pub(crate) uptime: Duration,
    /// Every configured channel.
    pub(crate) channels: Vec<(String, ChannelTraffic)>,
    /// All other members and all connected nodes, sorted by name.
    pub(crate) peers: Vec<Peer>,
    /// The name of the node that holds this node's broadcasts back.
    pub(crate) broadcasts_held_back_by: Option<String>,
    /// The names of the nodes for which broadcasts do not wait.
    pub(crate) broadcasts_skip: Vec<String>,
    /// `None` if the event loop did not respond.
    pub(crate) status: Option<Status>,
    pub(crate) stopped: bool,
    pub(crate) is_stopping: bool,
    pub(crate) failed_supervisor: Option<FailedSupervisor>,
    /// Why the membership cannot be stored.
    pub(crate) not_stored: Option<String>,
    /// Describes a write of the fencing token that has stalled.
    pub(crate) fence_stall: Option<String>,
    /// Whether a [`ReadyGuard`](crate::operations::ReadyGuard) exists.
    pub(crate) is_starting: bool,
    pub(crate) certificate: Option<CertificateStatus>,
    /// `None` if the roster is off.
    pub(crate) roster_nodes: Option<usize>,
}

/// Another node, as this one sees it.
#[derive(Debug)]
#[cfg_attr(
    not(feature = "http"),
    allow(dead_code, reason = "the page shows more than the metrics")
)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) addresses: Vec<String>,
    pub(crate) connected: bool,
    /// Whether it is connected, and all its connections are encrypted.
    pub(crate) encrypted: bool,
    /// Whether broadcasts and relayed messages travel through it.
    pub(crate) neighbor: bool,
    /// The bytes queued for it.
    pub(crate) queued: usize,
    pub(crate) round_trip: Option<Duration>,
    /// Dials that failed since its last session.
    pub(crate) failures: u32,
    pub(crate) last_failure: Option<String>,
}

impl Sample {
    pub(crate) async fn take(node: &Node) -> Self {
        let driver = &node.driver;
        // Read this before the status. Otherwise the application could start its joins and drop
        // the guard in between, and the node would wrongly look like a ready cluster of one.
        let is_starting = Arc::strong_count(&driver.ready_guards) > 1;
        let view = node.view();
        let config = Arc::clone(&driver.config);

        let connected = view.routes().peers().map(|peer| peer.instance.node);
        let members = view.members.iter().map(|member| member.spec.id());
        let mut others: Vec<NodeId> = members.chain(connected).collect();
        others.sort_unstable();
        others.dedup();
        others.retain(|id| *id != node.id());

        let (status, stopped) = match timeout(EVENT_LOOP_TIMEOUT, node.status(others.clone())).await
        {
            Ok(Ok(status)) => (Some(status), false),
            // The event loop has exited.
            Ok(Err(_)) => (None, true),
            // The event loop is running, but has not responded in time.
            Err(_) => (None, false),
        };

        let (mut traffic, queued) = driver.traffic.read();
        let channel = |(id, name): (ChannelId, &ChannelName)| {
            (name.to_string(), traffic.remove(&id).unwrap_or_default())
        };
        let flow = status.as_ref().map(|status| status.broadcasts.clone()).unwrap_or_default();
        let name = |id: NodeId| match driver.names.find(id) {
            _ if id == node.id() => node.spec().name().to_string(),
            Some(name) => name.to_string(),
            None => format!("node {id}"),
        };

        Self {
            broadcasts_held_back_by: flow.held_back_by.map(name),
            broadcasts_skip: flow.skipped.into_iter().map(name).collect(),
            channels: config.channels.iter().map(|(id, name, _)| (id, name)).map(channel).collect(),
            peers: peers(node, &view, others, status.as_ref(), &queued),
            counters: driver.counters(),
            handled: driver.handled.read(),
            uptime: driver.steady.origin().elapsed(),
            status,
            stopped,
            is_stopping: driver.is_stopping(),
            failed_supervisor: driver.death.failed_supervisor.borrow().clone(),
            not_stored: driver.store_status.error(),
            fence_stall: driver.fence_worker.stall(),
            is_starting,
            certificate: node.certificate(),
            roster_nodes: driver.services.groups.get().and_then(|it| it.read().roster_len()),
            view,
            config,
        }
    }

    /// How many nodes are connected.
    pub(crate) fn connected(&self) -> usize {
        self.peers.iter().filter(|peer| peer.connected).count()
    }
}

impl Node {
    /// Queries the event loop for the status of the node and these peers.
    pub(crate) async fn status(&self, peers: Vec<NodeId>) -> Result<Status, NodeError> {
        let (reply, answer) = oneshot::channel();
        self.send_to_loop(LoopRequest::Status(peers, reply)).await?;
        answer.await.map_err(|_| NodeError::Stopped)
    }
}

/// The sums of each kind of mailbox, with the name of the kind.
pub(crate) fn by_kind(all: &Mailboxes) -> impl Iterator<Item = (&'static str, &Total)> {
    [("inbox", &all.inbox), ("named", &all.named), ("process", &all.processes)].into_iter()
}

fn peers(
    node: &Node,
    view: &View,
    others: Vec<NodeId>,
    status: Option<&Status>,
    queued: &OrderedMap<NodeId, usize>,
) -> Vec<Peer> {
    let specs: OrderedMap<_, _> =
        view.members.iter().map(|member| (member.spec.id(), &member.spec)).collect();
    let peer = |id: NodeId| {
        let info = status.and_then(|status| status.peers.get(&id));
        let spec = specs.get(&id).copied().or_else(|| Some(&info?.spec));
        let addresses = spec.map_or(&[][..], |spec| spec.addresses());
        let encrypted = node.is_encrypted(id);
        Peer {
            name: spec.map_or_else(|| format!("node {id}"), |spec| spec.name().to_string()),
            addresses: addresses.iter().map(ToString::to_string).collect(),
            // The peer may have disconnected since `view` was taken. It must not then be reported
            // as connected without encryption.
            connected: view.is_connected(id) && (encrypted || node.is_connected(id)),
            encrypted: view.is_connected(id) && encrypted,
            neighbor: view.neighbors.binary_search_by_key(&id, |neighbor| neighbor.node).is_ok(),
            queued: queued.get(&id).copied().unwrap_or_default(),
            round_trip: info.and_then(|info| info.round_trip),
            failures: info.map_or(0, |info| info.failures),
            last_failure: info.and_then(|info| info.last_failure).map(|error| error.to_string()),
        }
    };

    let mut peers: Vec<Peer> = others.into_iter().map(peer).collect();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    peers
}
