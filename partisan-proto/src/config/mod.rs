//! The configuration of a node. Each component has its own struct, which documents the defaults and
//! where they come from.
//!
//! All structs implement serde's traits, so a TOML file can contain them. Durations are text
//! (`"10s"`, `"1500ms"`). Unknown keys are errors. [`Config::validate`] checks the ranges and
//! combinations of values. A [`Node`](crate::Node) with an invalid configuration does not start.
//!
//! # Limits on memory
//!
//! Queues allocate memory as they fill. To estimate a node's peak with the default settings, add up those that your
//! application can fill at the same time. The `driver` settings are those of `partisan-tokio`.
//!
//! | For each | Worst case | Setting |
//! |---|---|---|
//! | lane, for sending | 1 MiB with one busy traffic class, or 2.8 MiB with all, plus one message per class. The buffers can take twice that. | `driver.lane_queue_bytes` |
//! | lane, for receiving | 1.3 MiB of read buffers, or the size of a larger incoming frame. The buffer for that frame can take twice its size until it shrinks. | `driver.read_chunk`, `connections.max_frame` |
//! | lane, while calls wait for it | 256 MiB of requests, 256 MiB of stream chunks and 512 MiB of replies | `calls.max_waiting_bytes` |
//! | peer | 32 MiB of signals; 64 MiB of its ordered messages that wait for earlier ones | `driver.signal_queue_bytes`, `delivery.max_outstanding_bytes` |
//! | mailbox, process, subscriber or topic with a subscriber | 16 MiB, and about 60 bytes for each of 65,536 messages. This can double while the receiver processes a batch that it has dequeued. | `driver.mailbox_bytes`, `driver.mailbox_messages` |
//! | stream | 1.5 MiB at the sender and 1 MiB at the receiver | `StreamListener::set_window` |
//! | causal label | 64 MiB of messages that wait for earlier ones | `delivery.max_outstanding_bytes` |
//! | node, for mailbox overflow | 256 MiB | `driver.overflow_bytes` |
//! | node, for the event loop's input | 16 MiB | `driver.loop_bytes` |
//! | node, for broadcasts | 18 MiB in the cache, about as much for the unacknowledged broadcasts of other nodes, and 19 MiB for its own. It can be more in rare cases. | `broadcast.cache.bytes` |
//! | node, for unacknowledged messages | 128 MiB, of which one peer gets at most three fifths | `delivery.max_outstanding_bytes` |
//!
//! A queued message can keep its whole read buffer alive, so in the worst case a mailbox takes eight times the size of
//! its messages.
//!
//! No setting changes the following limits:
//!
//! | Queue | Worst case |
//! |---|---|
//! | The output of an actor whose receivers are slow | The actor pauses at 4 MiB, and ends at 256 MiB. |
//! | Messages of crashed actors, and of timers that have passed backpressure | 32 MiB for one receiver, and 256 MiB for all remote ones. They count as mailbox overflow on the receiver's node. |
//! | Publications for a subscribing node that is silent behind a relay | 256 KiB for each such node |
//! | Publications from actors | 128 MiB |
//! | Waiting calls to keyed servers | 16 MiB for each kind |
//! | The location cache of keyed servers | 88 MiB for each kind (262,144 entries of 350 bytes), plus the keys themselves |
//! | What a node holds with [`ProcessConfig::hold_until_started`] | 64 MiB of messages, calls and signals |
//! | Local calls | 128 KiB |
//! | Idempotency keys | 12 MiB |
//! | Arguments of running functions | 256 MiB |
//! | Queued casts to functions | 64 MiB. Each can keep its read buffer alive, so they can take eight times that. |
//! | Presence values | 64 MiB for each node of the cluster |
//!
//! Three queues have no limit in bytes, because they hold only data from your own code:
//!
//! - The payloads of timers, up to `processes.max_timers` of them.
//! - The latest values of monotonic channels, up to `delivery.max_places` for all healthy nodes together, and as many
//!   for each node that is down.
//! - The message of each task that is blocked in `send`.
//!
//! # Memory after a burst
//!
//! A mailbox, a lane's buffer and a queue of the event loop keep their capacity after a burst. Each frees the spare
//! part once it has held less than a quarter of its peak for 60 to 90 s, even if no more traffic comes.
//!
//! - Three other buffers shrink together with a process's mailbox: the inputs that a server has deferred, those that a
//!   selective receive has skipped, and the messages that one handler sends.
//! - The timer for this runs only while something is oversized. It counts neither toward
//!   [`ProcessConfig::max_timers`] nor as the activity of a keyed server.
//! - In an [`Endpoint`](crate::endpoint::Endpoint), lanes have no timer. A lane frees a large buffer as soon as that is
//!   empty. Otherwise it checks its receive buffer only on a read and its send buffers only on a write, so a stalled
//!   lane keeps them.
//! - On tokio, a receiver that stops in the middle of a backlog keeps the buffer of that backlog until it has received
//!   the rest, and a lane whose write is blocked keeps its send buffers.

mod backoff;
mod broadcast;
mod call;
mod client_server;
mod delivery;
mod encryption;
mod fixed;
mod hyparview;
mod on_demand;
mod partitions;
mod process;
mod relay;
mod scamp;
#[doc(hidden)]
pub(crate) mod security;

#[doc(no_inline)]
pub use crate::types::{ChannelOptions, Channels, Compression, MAX_CHANNELS, MAX_PARALLELISM};
pub use broadcast::{
    BroadcastConfig, CacheConfig, ExchangeConfig, ExchangeSelection, HandlerOptions, MAX_HANDLERS,
    OwnTrees, StoreConfig,
};
pub use call::CallConfig;
pub use client_server::ClientServerConfig;
pub use delivery::{DeliveryConfig, MAX_LABELS};
pub use encryption::{Encryption, StretchedKey};
pub use fixed::{StaticConfig, StaticPeer};
pub use hyparview::{Criterion, HyParViewConfig, Oracle, XBotConfig};
pub use on_demand::OnDemandConfig;
pub use partitions::PartitionsConfig;
pub use process::ProcessConfig;
pub use relay::RelayConfig;
pub use scamp::{ScampConfig, StrategyConfig};

use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{ClusterName, ConfigError};

/// The configuration of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The name of the cluster. Nodes of different clusters refuse each other at the handshake.
    pub cluster: ClusterName,
    /// The shared secret of the cluster, at least 16 bytes. If it is set, both sides of a
    /// connection must prove by challenge and response that they know it. The secret itself is
    /// never sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// The previous secret, which is still accepted, so that a cluster can rotate its secret one
    /// node at a time. At least 16 bytes. Requires `secret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_secret: Option<Secret>,
    /// Whether this node is in the *roster*, the list of all live nodes, and keeps a copy of it. Off
    /// by default. See [`Endpoint::roster`](crate::Endpoint::roster).
    pub roster: bool,
    /// The channels. `membership` and `default` always exist, even if they are not listed.
    pub channels: Channels,
    /// How the node opens and monitors connections, and how many it allows.
    pub connections: ConnectionsConfig,
    /// The membership manager. It decides which nodes are members.
    pub manager: ManagerConfig,
    /// Sessions with nodes outside the overlay, opened when they are needed.
    pub on_demand: OnDemandConfig,
    /// How other nodes relay messages to nodes that are not connected.
    pub relay: RelayConfig,
    /// Limits for injected partitions.
    pub partitions: PartitionsConfig,
    /// The settings of broadcasts.
    pub broadcast: BroadcastConfig,
    /// Limits for processes, names, monitors, links and timers.
    pub processes: ProcessConfig,
    /// Limits for calls.
    pub calls: CallConfig,
    /// Acknowledged and causal delivery.
    pub delivery: DeliveryConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster: ClusterName::new("partisan").expect("the constant name is valid"),
            secret: None,
            previous_secret: None,
            roster: false,
            channels: Channels::default(),
            connections: ConnectionsConfig::default(),
            manager: ManagerConfig::default(),
            on_demand: OnDemandConfig::default(),
            relay: RelayConfig::default(),
            partitions: PartitionsConfig::default(),
            broadcast: BroadcastConfig::default(),
            processes: ProcessConfig::default(),
            calls: CallConfig::default(),
            delivery: DeliveryConfig::default(),
        }
    }
}

impl Config {
    /// Checks all ranges and combinations of values.
    ///
    /// # Errors
    /// The first [`ConfigError`]. Its text names the setting and says how to correct it.
    pub fn validate(&self) -> Result<(), ConfigError> {
        for (key, secret) in [("secret", &self.secret), ("previous_secret", &self.previous_secret)]
        {
            let Some(Secret(text)) = secret else { continue };
            if crate::types::placeholder::is_known(text) {
                return Err(ConfigError::KnownSecret { key });
            }
            if text.len() < Secret::SHORTEST {
                return Err(ConfigError::SecretTooShort { least: Secret::SHORTEST });
            }
        }
        if self.previous_secret.is_some() && self.secret.is_none() {
            return Err(ConfigError::NoPresentSecret);
        }
        self.connections.validate()?;
        self.on_demand.validate()?;
        self.relay.validate()?;
        self.partitions.validate()?;
        self.processes.validate()?;
        self.calls.validate()?;
        self.delivery.validate()?;
        self.broadcast.validate(&self.channels)?;
        match &self.manager {
            ManagerConfig::Pluggable(pluggable) => pluggable.validate(),
            ManagerConfig::Static(fixed) => fixed.validate(),
            ManagerConfig::ClientServer(client_server) => client_server.validate(),
            ManagerConfig::HyParView(hyparview) => hyparview.validate(),
            ManagerConfig::Custom => Ok(()),
        }
    }
}

/// A shared secret. Its `Debug` output does not contain the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[doc(alias("cookie", "psk"))]
pub struct Secret(pub String);

impl Secret {
    /// The minimum length, in bytes.
    #[doc(alias = "MIN_LEN")]
    pub const SHORTEST: usize = 16;
}

impl core::fmt::Debug for Secret {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// How the node opens and monitors connections, and how many it allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConnectionsConfig {
    /// The timeout for dialing one address. Default 1 s (Partisan's connect timeout). The tokio
    /// driver waits at least 3 s, so that one lost packet does not fail a dial. It must not be zero.
    ///
    /// An [`Endpoint`](crate::endpoint::Endpoint) tries one address at a time, and makes one deliberate
    /// exception so that it reaches a distant peer. After a dial has failed at all addresses, those that
    /// timed out get at least 3 s. That ends when one of them needs less than this timeout, or another connects.
    /// Until then, a dead address delays the next one by as long.
    #[serde(with = "duration_text")]
    pub dial_timeout: Duration,
    /// The timeout for a handshake, counted from the opening of the connection. It also limits how
    /// long calls, casts and signals wait for a member to connect, and for a lane to open. Default 5 s. It must not be
    /// zero.
    #[serde(with = "duration_text")]
    pub handshake_timeout: Duration,
    /// The initial backoff after a failed dial. It doubles with each further failure. With jitter,
    /// the actual delay is between 50% and 100% of the backoff. Default 1 s (Partisan's
    /// `connection_interval`). It must not be zero.
    #[doc(alias = "min_backoff")]
    #[serde(with = "duration_text")]
    pub retry_least: Duration,
    /// The maximum backoff between two dials. Default [`AUTO_BACKOFF`](Self::AUTO_BACKOFF), written
    /// `"auto"`: 30 s, but 5 s in a full mesh unless several sessions in a row have been shorter than that. At least
    /// `retry_least`.
    #[doc(alias = "max_backoff")]
    #[serde(with = "backoff")]
    pub retry_most: Duration,
    /// When two nodes learn of each other, one of them dials immediately. The other waits this long
    /// for that connection before it dials too. Default 2 s.
    #[serde(with = "duration_text")]
    pub dial_grace: Duration,
    /// How the node detects dead peers on silent connections.
    pub keep_alive: KeepAliveConfig,
    /// The maximum size of a frame, excluding its length field, 1 KiB to 1 GiB. The node announces
    /// it in the handshake, and closes a connection on which a larger frame arrives. Default
    /// 16 MiB.
    ///
    /// The node checks this limit before it decompresses a frame. During the handshake, frames are limited to 64 KiB.
    pub max_frame: u32,
    /// The maximum number of accepted connections whose handshake is not complete. For each further
    /// one the node closes [one of them](crate::driver::queues::Pending). Default 256. The range is 1 to 1,048,576.
    pub max_pending: usize,
    /// The maximum number of connections of all kinds. At this limit, the node closes accepted
    /// connections immediately and dials no others. Default 65,536. The range is 1 to 16,777,216.
    pub max_connections: usize,
    /// Whether a message on a channel that the peer does not have is sent on `default` instead.
    /// Otherwise it fails. A message never changes its channel because a lane is down, since that
    /// would break the order of messages. Default true (Partisan's `channel_fallback`).
    pub channel_fallback: bool,
}

impl Default for ConnectionsConfig {
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(5),
            retry_least: Duration::from_secs(1),
            retry_most: Self::AUTO_BACKOFF,
            dial_grace: Duration::from_secs(2),
            keep_alive: KeepAliveConfig::default(),
            max_frame: 16 << 20,
            max_pending: 256,
            max_connections: 65_536,
            channel_fallback: true,
        }
    }
}

impl ConnectionsConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        positive("connections.dial_timeout", self.dial_timeout)?;
        positive("connections.handshake_timeout", self.handshake_timeout)?;
        positive("connections.retry_least", self.retry_least)?;
        if self.retry_most < self.retry_least {
            return Err(ConfigError::Order {
                smaller: "connections.retry_least",
                greater: "connections.retry_most",
            });
        }
        within("connections.max_frame", u64::from(self.max_frame), 1 << 10, 1 << 30)?;
        within("connections.max_pending", self.max_pending as u64, 1, 1 << 20)?;
        within("connections.max_connections", self.max_connections as u64, 1, 1 << 24)?;
        self.keep_alive.validate()
    }
}

/// Failure detection by keep-alive pings (Partisan's `connection_ping`). The node pings an idle
/// connection, retries if there is no reply, and finally closes the connection.
///
/// The membership connection decides whether a peer is alive. The node suspects the peer after the
/// first unanswered ping. It ends the session after `idle_timeout + max_attempts * ping_timeout` of
/// silence. With the defaults, that is 7.5 s for the side that dialed and 8.25 s for the other
/// side.
///
/// In a full mesh of more than nine nodes, only four nodes monitor each node at this rate. They
/// notify all others after the first missed ping, so all nodes detect a dead peer within 10 s.
///
/// The other lanes have their own limit, `lane_timeout`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[doc(alias("heartbeat", "failure detector"))]
pub struct KeepAliveConfig {
    /// Whether the node sends pings. It always answers them. Default true.
    pub enabled: bool,
    /// How long a connection may be silent before the node sends a ping. The side that accepted the
    /// connection waits a quarter longer, so that usually only one side sends pings. Default 3 s. It must not be zero.
    /// The other lanes, and the peers that this node does not watch in a large mesh, use a third of `lane_timeout` if
    /// that is longer.
    #[serde(with = "duration_text")]
    pub idle_timeout: Duration,
    /// How long the node waits for the reply to a ping before it sends the next one. Default 1.5 s. It must not be
    /// zero.
    #[serde(with = "duration_text")]
    pub ping_timeout: Duration,
    /// The number of unanswered pings after which the node closes the connection. Default 3. The range is 1 to 255.
    /// Application lanes get at least 4.
    pub max_attempts: u8,
    /// How long a lane other than `membership` may stay silent despite pings, before the node
    /// closes and redials it. Keep it long, because pings on these lanes queue behind large
    /// messages. Default 72 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub lane_timeout: Duration,
}

impl Default for KeepAliveConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            idle_timeout: Duration::from_secs(3),
            ping_timeout: Duration::from_millis(1500),
            max_attempts: 3,
            lane_timeout: Duration::from_secs(72),
        }
    }
}

impl KeepAliveConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        positive("connections.keep_alive.idle_timeout", self.idle_timeout)?;
        positive("connections.keep_alive.ping_timeout", self.ping_timeout)?;
        positive("connections.keep_alive.lane_timeout", self.lane_timeout)?;
        within("connections.keep_alive.max_attempts", u64::from(self.max_attempts), 1, 255)
    }
}

/// The membership manager of a node, with its settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[doc(alias("topology", "overlay"))]
pub enum ManagerConfig {
    /// The pluggable manager with a choice of strategies. The default strategy is a full mesh, in
    /// which every member is connected to every other.
    Pluggable(PluggableConfig),
    /// A fixed list of peers.
    Static(StaticConfig),
    /// Servers form a full mesh, and clients are connected only to servers.
    ClientServer(ClientServerConfig),
    /// Partial views, for large clusters. The settings are in an [`Arc`], so that many nodes in one
    /// process can share them.
    #[serde(rename = "hyparview")]
    HyParView(Arc<HyParViewConfig>),
    /// A custom manager with partial views, which the application provides in
    /// [`NodeOptions::manager`](crate::NodeOptions::manager). A settings file cannot select it.
    ///
    /// The other components of a node use this setting to tell what kind of overlay they run on.
    /// With this variant, broadcasts use every neighbor, and the node pings every peer at the full
    /// rate. For a custom manager that builds a full mesh, keep the default instead.
    #[serde(skip_deserializing)]
    Custom,
}

impl ManagerConfig {
    /// Whether every node knows all members and is connected to them.
    #[must_use]
    pub fn is_full_mesh(&self) -> bool {
        matches!(self, Self::Pluggable(pluggable) if pluggable.strategy == StrategyConfig::Full)
    }

    /// Whether some pairs of nodes have no overlay session, so that calls between them need
    /// [sessions on demand](OnDemandConfig). False for the static manager, whose topology is up to
    /// the application.
    #[must_use]
    pub fn needs_sessions_on_demand(&self) -> bool {
        matches!(self, Self::ClientServer(_)) || self.has_partial_view()
    }

    /// Whether the members of a node are a changing sample of the cluster, as under HyParView and
    /// SCAMP. A node that stops being a member may then be running and still be in the cluster.
    #[must_use]
    pub fn has_partial_view(&self) -> bool {
        matches!(self, Self::Pluggable(_) | Self::HyParView(_) | Self::Custom)
            && !self.is_full_mesh()
    }

    /// Whether discovery joins one contact instead of all. A custom manager may need them all.
    pub(crate) fn joins_only_successor(&self) -> bool {
        self.has_partial_view() && !matches!(self, Self::Custom)
    }
}

impl From<HyParViewConfig> for ManagerConfig {
    fn from(hyparview: HyParViewConfig) -> Self {
        Self::HyParView(Arc::new(hyparview))
    }
}

impl Default for ManagerConfig {
    fn default() -> Self {
        Self::Pluggable(PluggableConfig::default())
    }
}

/// The pluggable manager (`partisan_pluggable_peer_service_manager`). Its default strategy is the
/// full mesh (`partisan_full_membership_strategy`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[doc(alias = "full mesh")]
pub struct PluggableConfig {
    /// The membership strategy. Default: full mesh.
    pub strategy: StrategyConfig,
    /// The interval between two gossip rounds. In each round the node sends digests to some peers
    /// and verifies all connections. Default 10 s (Partisan's `periodic_interval`). It must not be zero.
    #[serde(with = "duration_text")]
    pub gossip_interval: Duration,
    /// The number of random peers that a gossip round contacts, and to which the node forwards
    /// membership changes. Default 3. The range is 1 to 1,000.
    pub fanout: usize,
    /// The minimum interval between two batches of membership updates to the same peers. The first
    /// update is sent immediately, and further ones within this interval are batched. Default 100
    /// ms. It must not be zero.
    ///
    /// It is also the minimum interval between writes of the stored state. A large state is written
    /// less often: every 2 s with 10,000 members. On tokio, `members()` may lag as long behind the
    /// restart or the new address of a member that is not connected.
    #[doc(alias = "update_interval")]
    #[serde(with = "duration_text")]
    pub news_interval: Duration,
    /// How long the tombstone of a removed member is included in gossip digests. Default 1 h. It must not be zero.
    #[serde(with = "duration_text")]
    pub removal_spread: Duration,
    /// How long the node keeps the tombstone of a removed member, to reject stale gossip about it.
    /// Default 24 h. At least `removal_spread`.
    #[doc(alias = "tombstone_ttl")]
    #[serde(with = "duration_text")]
    pub removal_memory: Duration,
    /// How long a member may be down before this node forgets it. Zero means forever. A member that
    /// was up only briefly is forgotten sooner: after 24 times its uptime, but not before one hour.
    /// Forgetting is local, and is not gossiped. A forgotten member that turns out to be alive is
    /// restored automatically. Default 24 h.
    #[serde(with = "duration_text")]
    pub forget_after: Duration,
    /// The maximum number of members. At this limit, a new member replaces the one that has been
    /// down for the longest time. If all members are up, the node refuses the new one and counts
    /// it. Default 10,000. The range is 1 to 1,048,576.
    pub max_members: usize,
    /// The maximum number of tombstones. The oldest is evicted first. Default 10,000. The range is 1 to 1,048,576.
    pub max_removals: usize,
    /// The maximum number of concurrent joins. Further joins fail. Default 64. The range is 1 to 65,536.
    pub max_joins: usize,
}

impl Default for PluggableConfig {
    fn default() -> Self {
        Self {
            strategy: StrategyConfig::default(),
            gossip_interval: Duration::from_secs(10),
            fanout: 3,
            news_interval: Duration::from_millis(100),
            removal_spread: Duration::from_secs(3600),
            removal_memory: Duration::from_secs(86_400),
            forget_after: Duration::from_secs(86_400),
            max_members: 10_000,
            max_removals: 10_000,
            max_joins: 64,
        }
    }
}

impl PluggableConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        positive("manager.pluggable.gossip_interval", self.gossip_interval)?;
        positive("manager.pluggable.news_interval", self.news_interval)?;
        positive("manager.pluggable.removal_spread", self.removal_spread)?;
        self.strategy.validate()?;
        within("manager.pluggable.fanout", self.fanout as u64, 1, 1_000)?;
        within("manager.pluggable.max_members", self.max_members as u64, 1, 1 << 20)?;
        within("manager.pluggable.max_removals", self.max_removals as u64, 1, 1 << 20)?;
        within("manager.pluggable.max_joins", self.max_joins as u64, 1, 1 << 16)?;
        if self.removal_memory < self.removal_spread {
            return Err(ConfigError::Order {
                smaller: "manager.pluggable.removal_spread",
                greater: "manager.pluggable.removal_memory",
            });
        }
        Ok(())
    }
}

const fn positive(key: &'static str, span: Duration) -> Result<(), ConfigError> {
    if span.is_zero() { Err(ConfigError::Zero { key }) } else { Ok(()) }
}

const fn within(key: &'static str, given: u64, least: u64, most: u64) -> Result<(), ConfigError> {
    if given < least || given > most {
        return Err(ConfigError::Range { key, given, least, most });
    }
    Ok(())
}

/// Serde functions for durations as text: a whole number with the unit `ns`, `us`, `ms`, `s`, `m`,
/// `h` or `d`.
pub(crate) mod duration_text {
    use alloc::format;
    use alloc::string::String;
    use core::fmt;
    use core::time::Duration;

    use serde::{Deserializer, Serializer, de};

    const UNITS: [(&str, u64); 7] = [
        ("d", 86_400_000_000_000),
        ("h", 3_600_000_000_000),
        ("m", 60_000_000_000),
        ("s", 1_000_000_000),
        ("ms", 1_000_000),
        ("us", 1_000),
        ("ns", 1),
    ];

    /// Parses a duration. Returns `None` if the text is not a whole number with a unit.
    #[must_use]
    pub fn parse(text: &str) -> Option<Duration> {
        let text = text.trim();
        let split = text.find(|c: char| !c.is_ascii_digit())?;
        let number: u64 = text[..split].parse().ok()?;
        let unit = text[split..].trim_start();
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit)?;
        number.checked_mul(*nanos).map(Duration::from_nanos)
    }

    /// Formats a duration with the largest unit that represents it exactly.
    #[must_use]
    pub fn show(span: Duration) -> String {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        let exact = UNITS.iter().find(|(_, unit)| nanos.is_multiple_of(*unit) && nanos >= *unit);
        match exact {
            Some((name, unit)) => format!("{}{name}", nanos / unit),
            None => "0s".into(),
        }
    }

    /// For `#[serde(with)]`.
    ///
    /// # Errors
    /// The errors of the serializer.
    pub fn serialize<S: Serializer>(span: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&show(*span))
    }

    /// For `#[serde(with)]`.
    ///
    /// # Errors
    /// The text is not a whole number with a unit.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        from.deserialize_str(DurationVisitor)
    }

    struct DurationVisitor;

    impl de::Visitor<'_> for DurationVisitor {
        type Value = Duration;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a whole number and a unit between quotes, as in \"1500ms\"")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Duration, E> {
            parse(text).ok_or_else(|| {
                E::custom(format!(
                    "`{text}` is not a duration; write a whole number and ns, us, ms, s, m, h \
                     or d, as in \"1500ms\""
                ))
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_match_partisan() {
        let config = Config::default();
        config.validate().unwrap();
        assert_eq!(config.connections.dial_timeout, Duration::from_secs(1));
        let ManagerConfig::Pluggable(pluggable) = config.manager else {
            panic!("the default manager is not the pluggable one");
        };
        assert_eq!(pluggable.gossip_interval, Duration::from_secs(10));
    }

    #[test]
    fn each_invalid_value_has_an_error_with_its_key() {
        let check = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            alloc::string::ToString::to_string(&config.validate().unwrap_err())
        };
        assert!(check(|c| c.connections.max_frame = 10).contains("connections.max_frame"));
        assert!(check(|c| c.connections.retry_most = Duration::ZERO).contains("retry_most"));
        assert!(check(|c| c.connections.keep_alive.max_attempts = 0).contains("max_attempts"));
        assert!(check(|c| c.secret = Some(Secret("short".into()))).contains("secret"));
        assert!(check(|c| c.connections.dial_timeout = Duration::ZERO).contains("dial_timeout"));
    }

    #[test]
    fn durations_are_read_and_written_as_text() {
        for text in ["10s", "1500ms", "2h", "7d", "3us", "5ns", "1m"] {
            assert_eq!(duration_text::show(duration_text::parse(text).unwrap()), text);
        }
        assert_eq!(duration_text::parse("10"), None);
        assert_eq!(duration_text::parse("-1s"), None);
        assert_eq!(duration_text::parse("1.5s"), None);
        assert_eq!(duration_text::parse("99999999999999d"), None);
        assert_eq!(duration_text::show(Duration::ZERO), "0s");
        assert_eq!(duration_text::parse("0s"), Some(Duration::ZERO));
    }
}
