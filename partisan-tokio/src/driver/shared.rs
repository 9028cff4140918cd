//! The state that the event loop and all handles of a node share.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use partisan_proto::readiness::Readiness;
use partisan_proto::types::{Bounded, MAX_TAGS};
use partisan_proto::wire::PartitionId;
use partisan_proto::{
    Config, ConnectionId, ConnectionInfo, Counters, Instance, Instant, Member, NodeId, NodeName,
    NodeSpec, Notification, ProcessId, Routes, Serial, Tag,
};
use tokio::sync::broadcast;

use crate::driver::broadcasts::{Answerers, Subscriptions};
use crate::driver::calls::CallTables;
use crate::driver::connections::Connection;
use crate::driver::events::{EventStream, NodeEvent};
use crate::driver::messaging::interception::Interception;
use crate::driver::messaging::mailboxes::Mailboxes;
use crate::driver::names::Names;
use crate::driver::processes::{OperationSender, ProcessState};
use crate::driver::reliable::Intake;
use crate::driver::rpc::Functions;
use crate::driver::services::Services;
use crate::driver::traffic::Traffic;
use crate::io::Machine;
use crate::io::files::store::{Recovered, StoreFailures};
use crate::io::network::protocols::ErlangConnections;
use crate::types::id_hasher::BuildIdHasher;
use crate::types::sync::Mutex;
use crate::types::watch;

/// The tags of one node, sorted.
pub(crate) type Tags = Bounded<Tag, MAX_TAGS>;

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

/// How often each event has occurred since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeCounters {
    /// The counters of the protocol.
    pub protocol: Counters,
    /// Connections that could not be accepted, for example because too many files were open.
    pub accept_errors: u64,
    /// Failed attempts to store the membership.
    pub persist_failures: u64,
    /// Messages for a name that was not registered, or for a process that had ended.
    pub undeliverable: u64,
    /// Messages to the inbox that were dropped because it was full and the application had not
    /// opened it within a minute of the node's start.
    pub unopened: u64,
    /// Broadcasts for a handler without a subscriber, and those that a subscribed process missed
    /// because its mailbox was full.
    pub unreceived: u64,
    /// Connections that were closed because the peer did not read its control frames.
    pub stalled: u64,
    /// Messages that passed unchanged because the verdict of an interposer could not be applied: it
    /// would have delayed more than `driver.delayed_messages` messages, it made the message longer
    /// than the receiver accepts, or the interposer panicked.
    pub uninterposed: u64,
    /// Errors that behaviours reported, such as abnormal ends and children that did not start
    /// ([`Report`](crate::api::behaviour::Report)).
    pub reported_errors: u64,
    /// Warnings that behaviours reported.
    pub reported_warnings: u64,
}

/// The counters of the driver.
#[derive(Debug, Default)]
pub(crate) struct DriverCounters {
    pub(crate) accept_errors: AtomicU64,
    pub(crate) persist_failures: Arc<StoreFailures>,
    pub(crate) stalled: AtomicU64,
    pub(crate) errors: AtomicU64,
    pub(crate) warnings: AtomicU64,
    /// The round trips that the application's recorder knows.
    #[cfg(feature = "metrics")]
    pub(crate) recorded: Mutex<partisan_proto::RoundTrips>,
}

/// The state that the event loop and all handles of a node share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) machine: Machine,
    pub(crate) state_dir: Option<PathBuf>,
    pub(crate) published: ArcSwap<Published>,
    /// Incremented with every publication, and once more when the node stops.
    pub(crate) version: watch::Sender<u64>,
    pub(crate) stopped: watch::Sender<bool>,
    /// The same as `stopped`, but cheap enough to read for every message.
    pub(crate) is_over: AtomicBool,
    /// True from the first phase of an orderly stop on.
    pub(crate) is_stopping: AtomicBool,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) answerers: Arc<Answerers>,
    pub(crate) operations: OperationSender,
    pub(crate) calls: CallTables,
    pub(crate) intake: Intake,
    /// The process on whose behalf handles make calls and set monitors.
    pub(crate) own: Arc<ProcessState>,
    /// The serial number of the last process.
    pub(crate) serials: AtomicU64,
    pub(crate) functions: Arc<Functions>,
    pub(crate) services: Services,
    /// The present tags of the node.
    pub(crate) tags: Mutex<Tags>,
    pub(crate) interception: Arc<Interception>,
    /// The zero point of the protocol's clock.
    pub(crate) started: tokio::time::Instant,
    /// Whether the node runs in a simulated network, where every run must repeat exactly.
    pub(crate) is_simulated: bool,
    pub(crate) counters: DriverCounters,
    pub(crate) protocol_counters: Mutex<Counters>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) readiness: Mutex<Readiness>,
    /// Each [`ReadyGuard`](crate::ReadyGuard) holds a clone.
    pub(crate) ready_guards: Arc<()>,
    pub(crate) recovered: Option<Recovered>,
    pub(crate) names: Names,
    pub(crate) erlang: ErlangConnections,
    /// `None` once the node has stopped, so that event streams end.
    pub(crate) events: Mutex<Option<broadcast::Sender<NodeEvent>>>,
}

impl Shared {
    pub(crate) fn subscribe(&self) -> EventStream {
        let events = self.events.lock();
        EventStream::new(events.as_ref().map(broadcast::Sender::subscribe))
    }

    pub(crate) fn tell(&self, event: NodeEvent) {
        if let Some(events) = self.events.lock().as_ref() {
            // This fails when there is no subscriber, which is fine.
            let _ = events.send(event);
        }
    }

    pub(crate) fn name_of(&self, node: NodeId) -> Option<NodeName> {
        self.names.find(node).or_else(|| {
            let published = self.published.load();
            let found = published.view.members.iter().find(|member| member.spec.id() == node);
            found.map(|member| member.spec.name().clone())
        })
    }

    pub(crate) fn describe(&self, notification: &Notification) -> impl fmt::Display {
        notification.describe_under(&self.config.manager, |node| self.name_of(node))
    }

    /// The serial number for a new process.
    pub(crate) fn serial(&self) -> Serial {
        Serial(self.serials.fetch_add(1, Ordering::Relaxed) + 1)
    }

    pub(crate) fn new_process(
        &self,
        node: NodeId,
        serial: Serial,
        mailbox: Option<(usize, usize)>,
    ) -> Arc<ProcessState> {
        let (messages, bytes) = mailbox.unwrap_or_else(|| self.mailboxes.limits());
        let id = ProcessId { node, birth: self.mailboxes.birth(), serial };
        let flow = Arc::clone(self.mailboxes.flow());
        Arc::new(ProcessState::controlled(id, (messages, bytes), flow))
    }

    /// The current time on the protocol's clock.
    pub(crate) fn clock(&self) -> Instant {
        let nanos = self.started.elapsed().as_nanos();
        Instant::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Converts a time to the protocol's clock. Times before the start of that clock become its
    /// start. `None` for a time beyond its range.
    pub(crate) fn clock_at(&self, at: tokio::time::Instant) -> Option<Instant> {
        let nanos = at.saturating_duration_since(self.started).as_nanos();
        u64::try_from(nanos).ok().map(Instant::from_nanos)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    pub(crate) fn counters(&self) -> NodeCounters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut protocol = *self.protocol_counters.lock();
        protocol.calls = self.calls.counters();
        NodeCounters {
            protocol,
            accept_errors: read(&self.counters.accept_errors),
            persist_failures: read(&self.counters.persist_failures.count),
            undeliverable: read(&self.mailboxes.undeliverable),
            unopened: self.mailboxes.unopened(),
            unreceived: read(&self.subscriptions.unreceived),
            stalled: read(&self.counters.stalled),
            uninterposed: self.interception.refused(),
            reported_errors: read(&self.counters.errors),
            reported_warnings: read(&self.counters.warnings),
        }
    }
}
