//! The control protocol: requests to a running node, from its prompt or its socket, and replies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::operations::overview::{KeyedDetails, Overview, Role};

/// The maximum size of a request in bytes, excluding its newline.
#[cfg(unix)]
pub(super) const MAX_REQUEST_SIZE: usize = 64 << 10;

/// A control request. The node that receives it is called the local node below.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    Members,
    Roster,
    Connections,
    Peers,
    Counters,
    /// The joins in progress.
    Joins,
    /// With a `wait_ms` of 0 the reply is immediate, and the join continues in the background.
    Join {
        address: String,
        #[serde(default)]
        wait_ms: u64,
    },
    Leave,
    /// Moves the keyed servers off a node, or with `undo` lets it accept shards again.
    Drain {
        node: String,
        #[serde(default)]
        undo: bool,
    },
    Remove {
        node: String,
    },
    Neighbors,
    Views,
    /// The local node's links in the broadcast tree of `root`.
    Tree {
        root: String,
    },
    Broadcast {
        text: String,
    },
    /// The processes of the local node, or of another one.
    Processes {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
    },
    /// The overview of the local node, or of another one.
    Overview {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
    },
    /// The shards of the local node and its peers, or the nodes that have the shard of `key`.
    Shards {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<String>,
    },
    /// The process that is registered under a name on a node.
    Whereis {
        node: String,
        name: String,
    },
    Calls,
    /// Sets and removes tags of the local node, and lists the resulting tags.
    Tags {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        set: Vec<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        remove: Vec<String>,
    },
    Health,
    /// Sets the log level if one is given, and replies with the current level.
    Log {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        level: Option<LogLevel>,
    },
    /// The replies are [`Reply::Done`] and then a [`Reply::Event`] for each event, until the client
    /// closes the connection.
    Monitor,
    Partitions,
    /// Stop sending to neighbors on all nodes up to `ttl` hops away, for `for_ms` or until
    /// `Resolve`.
    Partition {
        ttl: u8,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        for_ms: Option<u64>,
    },
    Resolve {
        id: String,
    },
    Send {
        node: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        channel: Option<String>,
        text: String,
    },
    Shutdown,
    Retire,
}

/// The minimum severity of the events that are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum LogLevel {
    Off,
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    Members(Vec<MemberRow>),
    #[serde(rename = "nodes")]
    Roster(Vec<RosterRow>),
    Connections(Vec<ConnectionRow>),
    Peers(Vec<PeerRow>),
    Counters(BTreeMap<String, u64>),
    Joins(Vec<JoinRow>),
    Neighbors(Vec<String>),
    Views(ViewRow),
    Tree(TreeRow),
    Partitions(Vec<PartitionRow>),
    Processes(Vec<ProcessRow>),
    Overview(Box<OverviewRow>),
    Shards(ShardsRow),
    Calls(CallRow),
    Tags(Vec<String>),
    Health(HealthRow),
    Event(EventRow),
    Done(String),
    Error(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRow {
    pub name: String,
    pub addresses: Vec<String>,
    pub incarnation: u64,
    pub state: State,
    /// The injected partitions that block traffic from the local node to this member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<String>,
    #[serde(default)]
    pub tags: Vec<String>,
    /// Whether the member did not report its tags just now, so that they may be out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tags_unconfirmed: bool,
    /// Set in the row of the local node if its members are only a part of the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial_view: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterRow {
    pub name: String,
    pub addresses: Vec<String>,
    pub tags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The node that received the request.
    #[serde(rename = "self")]
    #[cfg_attr(feature = "cli", value(name = "self"))]
    Me,
    Connected,
    Disconnected,
}

impl State {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Me => "self",
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionRow {
    pub peer: String,
    pub channel: String,
    pub lane: u8,
    /// Whether the local node dialed the connection.
    pub dialled: bool,
    /// `None` if the node's version does not report this.
    #[serde(default)]
    pub encrypted: Option<bool>,
    /// Whether the connection belongs to a session on demand, which is outside the overlay.
    #[serde(default)]
    pub on_demand: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRow {
    pub name: String,
    pub connected: bool,
    /// Measured by the last keep-alive.
    pub round_trip_us: Option<u64>,
    /// Dials that have failed since the last session.
    pub failures: u32,
    pub last_failure: Option<String>,
    /// `None` if the peer is not connected.
    #[serde(default)]
    pub encrypted: Option<bool>,
}

/// A join in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRow {
    pub contact: String,
    /// The number of attempts, including the current one.
    pub attempts: u32,
    pub last_failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewRow {
    /// The neighbors to which the membership manager keeps connections.
    pub active: Vec<String>,
    /// The other nodes that the manager knows.
    pub passive: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeRow {
    /// `true` for the sender's own tree, `false` for the tree that all senders share.
    pub own: bool,
    /// The node whose heartbeats shape the shared tree.
    pub root: Option<String>,
    /// The neighbor from which the broadcasts arrive.
    pub parent: Option<String>,
    pub hops: u8,
    /// The neighbors to which messages are sent.
    pub eager: Vec<String>,
    /// The neighbors to which messages are only announced.
    pub lazy: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRow {
    pub id: String,
    /// The nodes to which this one sends nothing because of the partition.
    pub nothing_to: Vec<String>,
    /// The remaining time, if the partition was injected at this node with a time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_in_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRow {
    /// The process reference, in text form.
    pub reference: String,
    pub names: Vec<String>,
    /// Messages and requests that wait in its mailbox.
    pub waiting: u64,
    /// How many processes it is linked to.
    pub links: usize,
    /// How many monitors it has set.
    pub monitors: usize,
    /// How many monitors watch it.
    pub watched_by: u64,
    pub timers: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverviewRow {
    pub node: String,
    pub concerns: Vec<String>,
    #[serde(flatten)]
    pub overview: Overview<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardsRow {
    /// The shard of the key, if the request named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u8>,
    pub nodes: Vec<ShardRow>,
    /// Which nodes did not answer, and why.
    pub missing: Vec<String>,
}

/// One node's shards and servers for one kind of keyed server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRow {
    pub kind: String,
    pub node: String,
    pub role: Role,
    /// The number of shards of which the node considers itself the proposed owner.
    pub proposed: usize,
    pub shards: Vec<u8>,
    pub servers: usize,
    pub waiting: usize,
    pub failed: u64,
    #[serde(default)]
    pub details: Option<KeyedDetails>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallRow {
    /// Outgoing calls that await a reply.
    pub waiting: usize,
    /// Incoming requests that this node has not replied to yet.
    pub answering: usize,
    pub asked: u64,
    pub served: u64,
    pub overloaded: u64,
    pub timeouts: u64,
    pub late: u64,
    pub unsent: u64,
    /// For each kind of server, the requests that it skipped because their callers had gone.
    #[serde(default)]
    pub expired: BTreeMap<String, u64>,
    /// For each kind of server, the requests that it shed because it could not reply in time.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthRow {
    pub healthy: bool,
    pub ready: bool,
    /// Why the node is not healthy or not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// When the node's certificate expires: the time in UTC, as in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificate_warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRow {
    /// The time in UTC, as in RFC 3339.
    pub at: String,
    /// What happened, for scripts: `member-joined`, `node-down` and so on.
    pub kind: String,
    /// The name of the node that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// For `node-down`, why the session ended: `ping-timeout`, `stopped` and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What happened, as human-readable text.
    pub text: String,
}
