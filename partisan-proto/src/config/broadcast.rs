//! The configuration of broadcasts.

use alloc::collections::BTreeMap;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Channels, duration_text, positive, within};
use crate::types::{ChannelId, ChannelName, ConfigError, HandlerName};

/// The maximum number of broadcast handlers, including `default`.
pub const MAX_HANDLERS: usize = 256;

/// The settings of broadcasts (`partisan_plumtree_broadcast`). The protocol is Plumtree (Leitão et
/// al. 2007).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[doc(alias("plumtree", "gossip"))]
pub struct BroadcastConfig {
    /// The broadcast handlers, by name. `default` always exists. A node also relays the messages of
    /// handlers that it does not have. (Partisan's `broadcast_mods`.)
    pub handlers: BTreeMap<HandlerName, HandlerOptions>,
    /// Whether the shared tree is built by the heartbeats of one node, the broadcast root.
    /// Otherwise every message reshapes it, as in the paper. All nodes must have the same setting.
    /// Default true.
    pub heartbeats: bool,
    /// The heartbeat interval of the broadcast root, and of each sender that has its own tree.
    /// Heartbeats are sent only while there is broadcast traffic. Another node takes over as root
    /// if none arrives for 3.5 intervals. Default 10 s (Partisan's `broadcast_heartbeat_interval`). It must not be
    /// zero.
    #[serde(with = "duration_text")]
    pub heartbeat_interval: Duration,
    /// After this time without a message, heartbeats stop and nodes drop unused trees. Default
    /// 120 s. At least `heartbeat_interval`.
    #[serde(with = "duration_text")]
    pub idle_timeout: Duration,
    /// The senders that get their own trees. Default `repeating`.
    pub own_trees: OwnTrees,
    /// A sender counts as repeating if two of its messages are at most this far apart. Default
    /// 30 s.
    #[serde(with = "duration_text")]
    pub repeat_window: Duration,
    /// The maximum number of per-sender trees that a node stores. Messages of other senders use the
    /// shared tree. A new tree can evict one that has been idle for a while. Default 256. The range is 0 to 65,536.
    pub max_own_trees: usize,
    /// How long the node batches announcements (Plumtree's `IHAVE`) before it sends them. Default
    /// 50 ms. Partisan's `lazy_tick_period` is 1 s, and Partisan repeats announcements until they
    /// are acknowledged. Here each announcement is sent once, because a session loses no messages. It must not be zero.
    #[serde(with = "duration_text")]
    pub announce_interval: Duration,
    /// How long a node waits for an announced message before it requests it with a graft. This is
    /// the initial value, until the node has measured the usual delay. The node may skip the wait if
    /// its parent in the tree has only announced the next message. A neighbor that is asked for
    /// the messages of a busy sender always gets at least this long to reply. Default 500 ms. It must not be zero.
    #[serde(with = "duration_text")]
    pub graft_timeout: Duration,
    /// The upper limit of the adaptive graft timeout. Default 5 s. At least `graft_timeout`.
    #[serde(with = "duration_text")]
    pub max_graft_timeout: Duration,
    /// How many hops shorter another path must be to replace the current one. Applies only if
    /// messages shape the tree. Default 7 (from the experiments of the paper). The range is 1 to 255.
    pub optimize_threshold: u8,
    /// Up to this number of neighbors, a node uses all of them for broadcasts. With more neighbors,
    /// a node of a full mesh chooses half of this number, and also uses the neighbors that chose
    /// it. So broadcasts in a large full mesh cost no more than in a partial view. Other overlays
    /// use all neighbors. Default 16. The range is 4 to 65,536.
    ///
    /// A node of a large mesh also uses all neighbors if most of the chosen ones shut down together
    /// with it.
    pub max_links: usize,
    /// The maximum number of missing messages that a node requests at a time, but at most 8,192 of one
    /// sender. A busy sender's backlog is requested whole. A quarter of this number limits the senders
    /// whose missing messages one neighbor may offer. Default 8,192. The range is 1 to 1,048,576.
    pub max_missing: usize,
    /// The maximum number of senders that the node tracks for duplicate detection. Each incarnation
    /// of a node counts as a sender. At the limit, the least recently active sender is evicted, and
    /// its old messages could be delivered again. Default 65,536. The range is 16 to 16,777,216.
    pub max_origins: usize,
    /// The maximum number of gaps in the sequence numbers of one sender that the node remembers
    /// after it has reported them as lost. Messages in older gaps are dropped if they still arrive.
    /// Default 256. The range is 1 to 65,536.
    pub max_gaps: usize,
    /// The rate, in bytes per second, that a neighbor with a backlog must receive for senders to wait
    /// for it. A slower neighbor is skipped after a few seconds, until it has caught up, and may miss
    /// broadcasts. With 0, senders wait for every neighbor that responds. With a rate that no link
    /// reaches, each sender waits only for its fastest link. Default 250,000.
    pub min_link_rate: u64,
    /// How long senders wait for a full lossless subscriber, or for a store with a backlog, that
    /// takes no message. It is then skipped until it takes one, and may miss broadcasts. With 0,
    /// senders never wait for subscribers and stores. Default 5 s.
    #[serde(with = "duration_text")]
    pub stall_timeout: Duration,
    /// The cache of messages for neighbors that lack them. Its size is also the flow control window
    /// that the busy senders share.
    pub cache: CacheConfig,
    /// Periodic anti-entropy with neighbors.
    pub exchange: ExchangeConfig,
    /// How long the node waits for a handler to respond to a query. The time that a merge is queued
    /// behind earlier merges does not count. Default 5 s. It must not be zero.
    #[doc(alias = "query_timeout")]
    #[serde(with = "duration_text")]
    pub question_timeout: Duration,
    /// The maximum number of pending queries to handlers. The stores share half of this limit for
    /// merges, with at least one each. Further messages are queued per store, and the node applies
    /// backpressure to their senders. Default 1,024. The range is 1 to 1,048,576.
    pub max_questions: usize,
}

/// The options of a broadcast handler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HandlerOptions {
    /// The channel for the handler's messages. Default `default`. It must be a channel of this node other than
    /// `membership`.
    pub channel: ChannelName,
    /// Where the handler's messages are stored. Default `core`.
    pub store: StoreConfig,
    /// Whether the sender's own handler also gets the message. Default true. Does not apply to
    /// handlers that store their messages themselves: they already have them, and are not asked to
    /// merge them.
    pub deliver_to_sender: bool,
    /// The maximum payload size of a message, in bytes. Default 1 MiB.
    pub max_payload: u32,
    /// The maximum number of concurrent anti-entropy exchanges for this handler. Default 1. The range is 1 to 1,024.
    pub exchanges: usize,
}

/// Where the messages of a handler are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreConfig {
    /// In the cache of the node, for a limited time.
    #[default]
    Core,
    /// In the application. The node asks it to merge, check, find and exchange messages.
    Application,
}

/// The senders that get their own trees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnTrees {
    /// No sender. All messages use the shared tree.
    Never,
    /// Senders that broadcast again within [`BroadcastConfig::repeat_window`].
    #[default]
    Repeating,
    /// Every sender from its second message on, even if that comes much later.
    Always,
}

/// The cache of messages for neighbors that lack them. The oldest messages are evicted first, but
/// each stays beyond these limits until the neighbors have acknowledged it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CacheConfig {
    /// The maximum number of messages. Default 8,192. The range is 1 to 16,777,216.
    pub messages: usize,
    /// The maximum total size of payloads and keys, in bytes. Default 16 MiB. The range is 1 to 1 TiB.
    pub bytes: usize,
    /// How long a message stays in the cache. Default 120 s. That is longer than the node needs to
    /// detect a dead connection. A backlog stays longer, within the other two limits, while a slow neighbor
    /// that has requested it is catching up. No other node gets it during that time. It must not be zero. Nodes that
    /// fetch a message later pass it on until it is at most twice as old.
    #[serde(with = "duration_text")]
    pub age: Duration,
}

/// Periodic anti-entropy with neighbors, which recovers messages that a broadcast missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExchangeConfig {
    /// Whether the node starts exchanges. It always responds to those of its neighbors. Default
    /// true.
    pub enabled: bool,
    /// The mean interval between exchanges, with a jitter of ±50%. Default 10 s (Partisan's
    /// `exchange_tick_period`). It must not be zero.
    #[serde(with = "duration_text")]
    pub interval: Duration,
    /// The maximum number of concurrent exchanges, across all handlers. Default 4 (Partisan's
    /// `broadcast_start_exchange_limit`). The range is 1 to 1,024.
    pub limit: usize,
    /// The timeout for one exchange. Default 60 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub deadline: Duration,
    /// The neighbors with which the node starts exchanges. Default `optimized`.
    pub selection: ExchangeSelection,
}

/// The neighbors with which the node starts exchanges (Partisan's `exchange_selection`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExchangeSelection {
    /// Neighbors that are not on the broadcast tree, if there are any. Their messages are more
    /// likely to differ from those of this node. One exchange in four is with any neighbor, because
    /// a part of the cluster may be reachable only through the tree.
    #[default]
    Optimized,
    /// Any neighbor.
    Normal,
}

impl Default for BroadcastConfig {
    fn default() -> Self {
        Self {
            handlers: BTreeMap::new(),
            heartbeats: true,
            heartbeat_interval: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(120),
            own_trees: OwnTrees::default(),
            repeat_window: Duration::from_secs(30),
            max_own_trees: 256,
            announce_interval: Duration::from_millis(50),
            graft_timeout: Duration::from_millis(500),
            max_graft_timeout: Duration::from_secs(5),
            optimize_threshold: 7,
            max_links: 16,
            max_missing: 8_192,
            max_origins: 65_536,
            max_gaps: 256,
            min_link_rate: 250_000,
            stall_timeout: Duration::from_secs(5),
            cache: CacheConfig::default(),
            exchange: ExchangeConfig::default(),
            question_timeout: Duration::from_secs(5),
            max_questions: 1_024,
        }
    }
}

impl Default for HandlerOptions {
    fn default() -> Self {
        Self {
            channel: ChannelName::new(Channels::DEFAULT).expect("the constant name is valid"),
            store: StoreConfig::default(),
            deliver_to_sender: true,
            max_payload: 1 << 20,
            exchanges: 1,
        }
    }
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { messages: 8_192, bytes: 16 << 20, age: Duration::from_secs(120) }
    }
}

impl Default for ExchangeConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            interval: Duration::from_secs(10),
            limit: 4,
            deadline: Duration::from_secs(60),
            selection: ExchangeSelection::default(),
        }
    }
}

impl CacheConfig {
    /// The memory that each cached message takes at most besides its key and payload, in bytes.
    pub(crate) const MESSAGE_OVERHEAD: u64 = 256;

    /// The memory that a full cache takes, in bytes.
    pub(crate) const fn memory(&self) -> u64 {
        self.bytes as u64 + self.messages as u64 * Self::MESSAGE_OVERHEAD
    }
}

impl BroadcastConfig {
    /// The name of the handler that always exists.
    pub const DEFAULT_HANDLER: &'static str = "default";

    pub(super) fn validate(&self, channels: &Channels) -> Result<(), ConfigError> {
        positive("broadcast.heartbeat_interval", self.heartbeat_interval)?;
        positive("broadcast.announce_interval", self.announce_interval)?;
        positive("broadcast.graft_timeout", self.graft_timeout)?;
        positive("broadcast.question_timeout", self.question_timeout)?;
        positive("broadcast.cache.age", self.cache.age)?;
        positive("broadcast.exchange.interval", self.exchange.interval)?;
        positive("broadcast.exchange.deadline", self.exchange.deadline)?;

        let order = |smaller, greater| Err(ConfigError::Order { smaller, greater });
        if self.max_graft_timeout < self.graft_timeout {
            return order("broadcast.graft_timeout", "broadcast.max_graft_timeout");
        }
        // The broadcast root must not become idle between two heartbeats that are on time.
        if self.idle_timeout < self.heartbeat_interval {
            return order("broadcast.heartbeat_interval", "broadcast.idle_timeout");
        }

        within("broadcast.optimize_threshold", u64::from(self.optimize_threshold), 1, 255)?;
        within("broadcast.max_links", self.max_links as u64, 4, 1 << 16)?;
        within("broadcast.max_own_trees", self.max_own_trees as u64, 0, 1 << 16)?;
        within("broadcast.max_missing", self.max_missing as u64, 1, 1 << 20)?;
        within("broadcast.max_origins", self.max_origins as u64, 16, 1 << 24)?;
        within("broadcast.max_gaps", self.max_gaps as u64, 1, 1 << 16)?;
        within("broadcast.max_questions", self.max_questions as u64, 1, 1 << 20)?;
        within("broadcast.cache.messages", self.cache.messages as u64, 1, 1 << 24)?;
        within("broadcast.cache.bytes", self.cache.bytes as u64, 1, 1 << 40)?;
        within("broadcast.exchange.limit", self.exchange.limit as u64, 1, 1 << 10)?;

        self.validate_handlers(channels)
    }

    fn validate_handlers(&self, channels: &Channels) -> Result<(), ConfigError> {
        // The default handler exists whether it is configured or not.
        let others = self.handlers.keys().filter(|name| name.as_str() != Self::DEFAULT_HANDLER);
        if others.count() >= MAX_HANDLERS {
            return Err(ConfigError::TooManyHandlers { most: MAX_HANDLERS });
        }
        for (name, options) in &self.handlers {
            let channel = channels.id(options.channel.as_str());
            if channel.is_none_or(|id| id == ChannelId::MEMBERSHIP) {
                return Err(ConfigError::HandlerChannel {
                    handler: name.clone(),
                    channel: options.channel.clone(),
                });
            }
            within("broadcast.handlers.exchanges", options.exchanges as u64, 1, 1 << 10)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use alloc::string::{String, ToString};

    fn validation_error(change: impl FnOnce(&mut BroadcastConfig)) -> String {
        let mut config = Config::default();
        change(&mut config.broadcast);
        config.validate().unwrap_err().to_string()
    }

    fn handler(name: &str, channel: &str) -> (HandlerName, HandlerOptions) {
        let channel = ChannelName::new(channel).unwrap();
        (HandlerName::new(name).unwrap(), HandlerOptions { channel, ..HandlerOptions::default() })
    }

    #[test]
    fn the_defaults_match_partisan_and_the_paper() {
        let config = BroadcastConfig::default();
        assert_eq!(config.heartbeat_interval, Duration::from_secs(10));
        assert_eq!(config.exchange.interval, Duration::from_secs(10));
        assert_eq!(config.exchange.selection, ExchangeSelection::Optimized);
        assert_eq!(config.optimize_threshold, 7);
        Config::default().validate().unwrap();
    }

    #[test]
    fn the_default_handler_counts_once() {
        let mut config = Config::default();
        let others = (1..MAX_HANDLERS).map(|n| handler(&alloc::format!("h{n}"), "default"));
        config.broadcast.handlers = others.collect();
        config.validate().unwrap();
        config.broadcast.handlers.extend([handler("default", "default")]);
        config.validate().unwrap();
    }

    #[test]
    fn each_invalid_value_has_an_error_with_its_key() {
        assert!(validation_error(|c| c.heartbeat_interval = Duration::ZERO).contains("heartbeat"));
        assert!(validation_error(|c| c.max_links = 1).contains("broadcast.max_links"));
        assert!(validation_error(|c| c.idle_timeout = Duration::ZERO).contains("idle_timeout"));
        assert!(
            validation_error(|c| c.max_graft_timeout = Duration::ZERO)
                .contains("max_graft_timeout")
        );
        assert!(validation_error(|c| c.cache.messages = 0).contains("broadcast.cache.messages"));
        assert!(validation_error(|c| c.exchange.limit = 0).contains("broadcast.exchange.limit"));
    }

    /// The membership channel carries no application messages, so no handler can use it.
    #[test]
    fn a_handler_needs_an_application_channel() {
        assert!(validation_error(|c| c.handlers.extend([handler("a", "bulk")])).contains("bulk"));
        let reserved = validation_error(|c| c.handlers.extend([handler("a", "membership")]));
        assert!(reserved.contains("membership"));
        let many = (0..MAX_HANDLERS).map(|n| handler(&alloc::format!("h{n}"), "default"));
        assert!(validation_error(|c| c.handlers.extend(many)).contains("256"));
    }
}
