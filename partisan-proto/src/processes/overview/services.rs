//! The parts of an overview that the library services provide.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::counts::{GroupCounts, TopicCounts};
use super::{KeyedCalls, KeyedDetails, rank};
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};

/// The maximum number of topics whose losses a server tracks. The one with the oldest loss is
/// evicted.
const MAX_LOSSES: usize = 256;
/// How long a loss is [recent](Loss::is_recent).
const RECENT: Duration = Duration::from_secs(60);

/// The groups of the cluster, as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Groups {
    /// The sums over all groups.
    pub counts: GroupCounts,
    /// The groups with the most members.
    pub largest: Vec<Group>,
}

/// One group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Group {
    /// The name.
    pub name: String,
    /// Its members in the cluster.
    pub members: usize,
    /// The nodes that have a member.
    pub nodes: usize,
}

/// The topics of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Topics {
    /// The sums over all topics.
    pub counts: TopicCounts,
    /// The publications of this node since its server started.
    pub published: u64,
    /// The publications that subscribers on this node have missed, counted for each subscriber.
    pub missed: u64,
    /// How often subscribers on this node may have missed an unknown number of publications.
    pub gaps: u64,
    /// The subscriptions and publications that are queued in the server.
    pub waiting: usize,
    /// The topics with the most subscribers on this node.
    pub largest: Vec<Topic>,
    /// The topics that have lost the most on this node. Those with a recent loss come first.
    pub losses: Vec<Loss>,
}

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Topic {
    /// The name.
    pub name: String,
    /// Its subscribers on this node.
    pub subscribers: usize,
}

/// What the subscribers of one topic on one node have missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// The name of the topic.
    pub name: String,
    /// Like [`Topics::missed`]. The count restarts after 256 other topics have had a loss.
    pub missed: u64,
    /// Like [`Topics::gaps`].
    pub gaps: u64,
    /// The time since the last loss.
    pub age: Duration,
}

/// Counts the losses of a topic server.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    missed: u64,
    gaps: u64,
    /// For each topic: the time of its last loss, its missed publications and its gaps.
    by_topic: OrderedMap<String, (Instant, u64, u64)>,
}

/// The leases of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Leases<N = NodeId> {
    /// All voters.
    pub voters: Vec<Voter<N>>,
    /// Whether this node is a voter that does not vote yet, or has not yet recovered its highest
    /// fencing token.
    pub is_starting: bool,
    /// The leases that local processes hold, including those of shards.
    pub held: usize,
    /// The requests for leases that wait for votes.
    pub waiting: usize,
}

/// A node that votes on leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Voter<N = NodeId> {
    /// The node.
    pub node: N,
    /// Whether it is this node or connected to it.
    pub is_connected: bool,
}

/// One kind of keyed servers on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Keyed<N = NodeId> {
    /// The name of the kind, such as `rooms`.
    pub kind: String,
    /// What this node does for the kind.
    pub role: Role,
    /// The numbers of the shards that this node has, in ascending order. A node takes a shard only
    /// while a key needs it.
    pub shards: Vec<u8>,
    /// The keys that have their server on this node.
    pub servers: usize,
    /// The calls that this node's router has received and not yet replied to.
    pub waiting: usize,
    /// The calls of this node that have failed since its start.
    pub failed: u64,
    /// The routers of this node and of the connected ones.
    pub routers: Vec<Router<N>>,
    /// Statistics of the shards and servers. Only a full overview has them.
    #[serde(default, with = "super::details")]
    pub details: Option<KeyedDetails>,
    /// Statistics of the calls. Only a full overview has them.
    #[serde(default, with = "super::details")]
    pub calls: Option<KeyedCalls>,
    /// The hosts that take no shards for now, because they keep crashing or losing their quorum.
    #[serde(default = "Vec::new", with = "super::details")]
    pub on_probation: Vec<N>,
    /// The hosts that this node reaches only through another node.
    #[serde(default = "Vec::new", with = "super::details")]
    pub detours: Vec<Detour<N>>,
}

/// The path of keyed calls to a host whose link with this node is dead or stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Detour<N = NodeId> {
    /// The host.
    pub host: N,
    /// The node that forwards the calls.
    pub relay: N,
}

/// The router of a node for one kind of keyed servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Router<N = NodeId> {
    /// The node.
    pub node: N,
    /// What it does for the kind.
    pub role: Role,
    /// The number of shards for which it is the proposed owner.
    pub proposed: usize,
}

/// What a node does for a kind of keyed servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Role {
    /// The node takes shards.
    Host,
    /// The node would host shards, but cannot reach a quorum of the voters, or has just lost a lease.
    #[doc(alias = "no quorum")]
    CutOff,
    /// The node only calls, is drained, or is on standby.
    Client,
    /// The node stops or leaves, and hands its shards over.
    Leaving,
}

impl Groups {
    /// Selects the largest groups. Each item is a name, a member count and a node count.
    pub(crate) fn new<'a>(
        counts: GroupCounts,
        groups: impl Iterator<Item = (&'a str, usize, usize)>,
    ) -> Self {
        let mut largest = Vec::new();
        for (name, members, nodes) in groups {
            let create = || Group { name: name.into(), members, nodes };
            rank(&mut largest, |group| group.members, &members, create);
        }
        Self { counts, largest }
    }
}

impl Topics {
    /// Selects the largest local topics. Each item is a name and a subscriber count.
    pub(crate) fn new<'a>(
        counts: TopicCounts,
        published: u64,
        waiting: usize,
        topics: impl Iterator<Item = (&'a str, usize)>,
        losses: &Losses,
        now: Instant,
    ) -> Self {
        let mut largest = Vec::new();
        for (name, subscribers) in topics {
            let create = || Topic { name: name.into(), subscribers };
            rank(&mut largest, |topic| topic.subscribers, &subscribers, create);
        }
        let Losses { missed, gaps, .. } = *losses;
        Self { counts, published, missed, gaps, waiting, largest, losses: losses.worst(now) }
    }
}

impl Loss {
    /// Whether the last loss was less than a minute ago.
    #[must_use]
    pub fn is_recent(&self) -> bool {
        self.age < RECENT
    }
}

impl Losses {
    /// Counts publications that subscribers of a topic have missed, and their gaps.
    pub(crate) fn note(&mut self, now: Instant, topic: &str, missed: u64, gaps: u64) {
        if (missed, gaps) == (0, 0) {
            return;
        }
        self.missed = self.missed.saturating_add(missed);
        self.gaps = self.gaps.saturating_add(gaps);
        let entry = self.by_topic.entry(topic.into()).or_insert((now, 0, 0));
        let (_, topic_missed, topic_gaps) = *entry;
        *entry = (now, topic_missed.saturating_add(missed), topic_gaps.saturating_add(gaps));
        // Evict the topic whose last loss is the oldest.
        if self.by_topic.len() > MAX_LOSSES {
            let oldest = self.by_topic.iter().min_by_key(|(_, entry)| **entry);
            let oldest = oldest.map(|(name, _)| name.clone());
            oldest.and_then(|name| self.by_topic.remove(&name));
        }
    }

    fn worst(&self, now: Instant) -> Vec<Loss> {
        let mut worst = Vec::new();
        let of = |loss: &Loss| (loss.is_recent(), loss.missed, loss.gaps);
        for (name, &(at, missed, gaps)) in &self.by_topic {
            let loss = Loss { name: String::new(), missed, gaps, age: now.since(at) };
            rank(&mut worst, of, &of(&loss), || Loss { name: name.clone(), ..loss });
        }
        worst
    }
}

impl Leases {
    pub(super) fn with_names<N>(self, name: impl Fn(NodeId) -> N) -> Leases<N> {
        let Self { voters, is_starting, held, waiting } = self;
        let voter = |Voter { node, is_connected }| Voter { node: name(node), is_connected };
        Leases { voters: voters.into_iter().map(voter).collect(), is_starting, held, waiting }
    }
}

impl<N> Leases<N> {
    /// The number of voters that are this node or connected to it.
    #[must_use]
    pub fn connected(&self) -> usize {
        self.voters.iter().filter(|voter| voter.is_connected).count()
    }

    /// Whether more than half of the voters are connected. Without that, the node gets no lease,
    /// and loses those that it has.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        2 * self.connected() > self.voters.len()
    }
}

impl Keyed {
    pub(super) fn with_names<N>(self, name: impl Fn(NodeId) -> N) -> Keyed<N> {
        let Self { kind, role, shards, servers, waiting, failed, routers, details, calls, .. } =
            self;
        let router = |Router { node, role, proposed }| Router { node: name(node), role, proposed };
        let routers = routers.into_iter().map(router).collect();
        let on_probation = self.on_probation.into_iter().map(&name).collect();
        let detour = |Detour { host, relay }| Detour { host: name(host), relay: name(relay) };
        let detours = self.detours.into_iter().map(detour).collect();
        Keyed {
            kind,
            role,
            shards,
            servers,
            waiting,
            failed,
            routers,
            details,
            calls,
            on_probation,
            detours,
        }
    }
}

impl<N> Keyed<N> {
    /// The number of nodes that take shards. Without one, all calls wait and fail.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.routers.iter().filter(|router| router.role == Role::Host).count()
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "host",
            Self::CutOff => "cut-off",
            Self::Client => "client",
            Self::Leaving => "leaving",
        })
    }
}
