//! The requests to a running node, from its prompt and through its control socket, and the answers.

use std::collections::BTreeMap;

use clap::ValueEnum;
use partisan_tokio::overview::{KeyedDetails, Overview, Role};
use serde::{Deserialize, Serialize};

/// The longest request in bytes, without its newline.
pub(crate) const LONGEST_REQUEST: usize = 64 << 10;

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Request {
    Members,
    Connections,
    Peers,
    Counters,
    /// The joins in progress.
    Joins,
    /// With a `wait_ms` of 0 the answer comes at once, and the join goes on in the background.
    Join {
        address: String,
        #[serde(default)]
        wait_ms: u64,
    },
    Leave,
    /// Moves the keyed servers off a node, or with `undo` lets it take its share again.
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
    /// The asked node's part of the tree for broadcasts of `root`.
    Tree {
        root: String,
    },
    Broadcast {
        text: String,
    },
    /// The processes of the asked node, or of another one.
    Processes {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
    },
    /// The overview of the asked node, or of another one.
    Overview {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
    },
    /// The shards of the asked node and of the connected ones, or the nodes with the shard of a key.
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
    /// Sets and removes tags of the asked node, and lists the present ones.
    Tags {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        set: Vec<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        remove: Vec<String>,
    },
    Health,
    /// Sets the level of the log, if there is one here, and answers with the present level.
    Log {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        level: Option<LogLevel>,
    },
    /// The answers are [`Reply::Done`] and then a [`Reply::Event`] for each event, until the client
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

/// What the log contains: everything at this level and above.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LogLevel {
    Off,
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    pub(crate) const fn as_str(self) -> &'static str {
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

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reply {
    Members(Vec<MemberRow>),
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
pub(crate) struct MemberRow {
    pub(crate) name: String,
    pub(crate) addresses: Vec<String>,
    pub(crate) incarnation: u64,
    pub(crate) state: State,
    /// The injected partitions because of which the asked node sends nothing to this member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) partitions: Vec<String>,
    #[serde(default)]
    pub(crate) tags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// The asked node itself.
    #[serde(rename = "self")]
    #[value(name = "self")]
    Me,
    Connected,
    Disconnected,
}

impl State {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Me => "self",
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConnectionRow {
    pub(crate) peer: String,
    pub(crate) channel: String,
    pub(crate) lane: u8,
    /// Whether the asked node opened the connection.
    pub(crate) dialled: bool,
    /// `None` from a node that does not tell.
    #[serde(default)]
    pub(crate) encrypted: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerRow {
    pub(crate) name: String,
    pub(crate) connected: bool,
    /// Measured by the last keep-alive.
    pub(crate) round_trip_us: Option<u64>,
    /// Dials that have failed since the last session.
    pub(crate) failures: u32,
    pub(crate) last_failure: Option<String>,
    /// `None` if the peer is not connected.
    #[serde(default)]
    pub(crate) encrypted: Option<bool>,
}

/// A join in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRow {
    pub(crate) contact: String,
    /// The number of attempts, including the current one.
    pub(crate) attempts: u32,
    pub(crate) last_failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewRow {
    /// The neighbors to which the membership manager keeps connections.
    pub(crate) active: Vec<String>,
    /// The other nodes that the manager knows.
    pub(crate) passive: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TreeRow {
    /// `true` for the sender's own tree, `false` for the tree that all senders share.
    pub(crate) own: bool,
    /// The node whose heartbeats shape the shared tree.
    pub(crate) root: Option<String>,
    /// The neighbor from which the broadcasts arrive.
    pub(crate) parent: Option<String>,
    pub(crate) hops: u8,
    /// The neighbors to which messages are sent.
    pub(crate) eager: Vec<String>,
    /// The neighbors to which messages are only announced.
    pub(crate) lazy: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionRow {
    pub(crate) id: String,
    /// The nodes to which this one sends nothing because of the partition.
    pub(crate) nothing_to: Vec<String>,
    /// The remaining time, if the partition was injected at this node with a time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ends_in_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessRow {
    /// The text by which the process can be reached.
    pub(crate) reference: String,
    pub(crate) names: Vec<String>,
    /// Messages and requests that wait in its mailbox.
    pub(crate) waiting: u64,
    /// How many processes it is linked to.
    pub(crate) links: usize,
    /// How many monitors it has set.
    pub(crate) monitors: usize,
    /// How many monitors watch it.
    pub(crate) watched_by: u64,
    pub(crate) timers: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OverviewRow {
    pub(crate) node: String,
    pub(crate) concerns: Vec<String>,
    #[serde(flatten)]
    pub(crate) overview: Overview<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardsRow {
    /// The shard of the key, if the request named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<u8>,
    pub(crate) nodes: Vec<ShardRow>,
    /// Which nodes did not answer, and why.
    pub(crate) missing: Vec<String>,
}

/// What one node has of one kind of keyed servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardRow {
    pub(crate) kind: String,
    pub(crate) node: String,
    pub(crate) role: Role,
    /// The number of shards for which the node takes itself for the proposed owner.
    pub(crate) proposed: usize,
    pub(crate) shards: Vec<u8>,
    pub(crate) servers: usize,
    pub(crate) waiting: usize,
    pub(crate) failed: u64,
    #[serde(default)]
    pub(crate) details: Option<KeyedDetails>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallRow {
    /// Calls from this node that wait for answers.
    pub(crate) waiting: usize,
    /// Requests that this node has not answered yet.
    pub(crate) answering: usize,
    pub(crate) asked: u64,
    pub(crate) served: u64,
    pub(crate) overloaded: u64,
    pub(crate) timeouts: u64,
    pub(crate) late: u64,
    pub(crate) unsent: u64,
    /// For each kind of server, the requests that it did not begin because their callers had gone.
    #[serde(default)]
    pub(crate) expired: BTreeMap<String, u64>,
    /// For each kind of server, the requests that it refused because it could not answer in time.
    #[serde(default)]
    pub(crate) refused: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HealthRow {
    pub(crate) healthy: bool,
    pub(crate) ready: bool,
    /// Why the node is not healthy or not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
    /// When the node's certificate expires: the time in UTC, as in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certificate_expires: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) certificate_warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventRow {
    /// The time in UTC, as in RFC 3339.
    pub(crate) at: String,
    /// What happened, for scripts: `member-joined`, `node-down` and so on.
    pub(crate) kind: String,
    /// The name of the node that the event is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
    /// What happened, in words.
    pub(crate) text: String,
}
