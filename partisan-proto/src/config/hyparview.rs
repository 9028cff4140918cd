//! The configuration of the HyParView manager and of X-BOT.

use alloc::collections::BTreeMap;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{duration_text, positive, within};
use crate::types::{ConfigError, Tag};

/// The HyParView manager (`partisan_hyparview_peer_service_manager`). It keeps a small active view
/// of connected neighbors, and a larger passive view with replacements for them.
///
/// The default sizes are those of the paper for about 10,000 nodes (Leitão, Pereira, Rodrigues:
/// HyParView, DSN 2007). The default intervals are those of Partisan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[doc(alias("partial view", "peer sampling"))]
pub struct HyParViewConfig {
    /// The maximum number of neighbors. Default 5. (Partisan's `active_max_size` of 6
    /// includes the node itself.) With 2 or 3, the overlay can split and stay split for hours, so the
    /// node warns at its start. The range is 2 to 1,000.
    pub active_size: usize,
    /// The maximum number of nodes in the passive view. Default 30. The range is 1 to 10,000.
    pub passive_size: usize,
    /// The number of hops of a random walk, for a joining node or a shuffle (ARWL in the paper).
    /// Default 6. The range is 1 to 30.
    pub active_walk: u8,
    /// The remaining TTL of a join's random walk at which a node adds the joining node to its
    /// passive view (PRWL in the paper). Default 3. With Partisan's default of 6, only the first
    /// hop does so. At most `active_walk`.
    pub passive_walk: u8,
    /// The interval between two shuffles. Default 10 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub shuffle_interval: Duration,
    /// The maximum number of neighbors that a shuffle contains. Default 3. The range is 0 to 15.
    pub shuffle_active: usize,
    /// The maximum number of nodes from the passive view that a shuffle contains. Default 4. The range is 0 to 15.
    pub shuffle_passive: usize,
    /// How many consecutive liveness checks of the passive view must succeed before the node stops
    /// checking it. The range is 0 to 10,000.
    ///
    /// The checks begin when a neighbor fails without leaving, or a dial fails. Each shuffle checks
    /// two nodes, and evicts those that are unreachable. Until the checks end, the node advertises
    /// only nodes that it has found alive. It checks each node at most once per failure. Zero
    /// disables the checks. Default 16.
    pub checks: usize,
    /// How often a node with too few neighbors tries to promote nodes from its passive view. While
    /// it finds none, the interval backs off to 8 times this value. The loss of a neighbor triggers
    /// an attempt immediately. Default 5 s (Partisan's `random_promotion_interval`). It must not be zero.
    #[serde(with = "duration_text")]
    pub promotion_interval: Duration,
    /// The number of neighbor requests that the node sends concurrently. Default 3. The range is 1 to 100.
    pub parallel_requests: usize,
    /// The timeout for a reply, and for a session between two nodes that do not become neighbors.
    /// Default 5 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub answer_timeout: Duration,
    /// How long the node keeps the session with a former neighbor, so that messages in transit
    /// arrive. It is extended while one of them has a backlog of broadcasts for the other. Keep it above
    /// two round trips and 100 ms, so that the node notices if that peer is unreachable. Default 1 s. It must not be
    /// zero.
    #[serde(with = "duration_text")]
    pub draining: Duration,
    /// The minimum interval between two evictions from a full active view. A node evicts a neighbor
    /// to admit a node that joins through it, or one that was unreachable for a while. Within this
    /// interval after an eviction, it redirects such nodes to others instead. Default 1 s.
    #[doc(alias = "eviction_interval")]
    #[serde(with = "duration_text")]
    pub eviction_pause: Duration,
    /// The number of joins per second for which a contact starts random walks. Beyond this rate, it
    /// introduces the joining nodes to each other instead. Default 128. The range is 1 to 100,000.
    pub joins_per_second: u32,
    /// The number of nodes outside both views that the node remembers as a fallback. It dials them
    /// when it cannot reach any other node. Default 200. The range is 0 to 65,536.
    pub remembered: usize,
    /// How often the node dials one of the nodes that it could not reach, in case a partition has
    /// healed. If no node was lost, it dials none. Default 30 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub healing_interval: Duration,
    /// How long the node keeps the tombstone of a removed node, so that stale gossip does not
    /// resurrect it. Default 1 h. It must not be zero.
    #[doc(alias = "tombstone_ttl")]
    #[serde(with = "duration_text")]
    pub removal_memory: Duration,
    /// The maximum number of tombstones. The oldest is evicted first. Default 1,000. The range is 1 to 1,048,576.
    pub max_removals: usize,
    /// The minimum interval between two snapshots of the views. With zero, the node stores no
    /// snapshots. Default 10 s.
    #[serde(with = "duration_text")]
    pub store_interval: Duration,
    /// The maximum number of concurrent joins. Further joins fail. Default 64. The range is 1 to 65,536.
    pub max_joins: usize,
    /// The maximum number of sessions with nodes that are not neighbors. At this limit, the node
    /// refuses new sessions. Default 1,024. The range is 1 to 1,048,576.
    pub max_strangers: usize,
    /// The number of slots in the active view that are reserved for peers with a tag (Partisan's
    /// `reservations`). The sum must not exceed `active_size`. Empty by default.
    pub reservations: BTreeMap<Tag, usize>,
    /// Enables X-BOT, which swaps neighbors for ones with cheaper links. Default `None` (disabled).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xbot: Option<XBotConfig>,
}

/// X-BOT (Leitão, Marques, Pereira, Rodrigues: X-BOT, SRDS 2009). It exchanges neighbors for others
/// with cheaper links. Each exchange involves four nodes, and each of them keeps its number of
/// neighbors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct XBotConfig {
    /// The mean interval between optimization attempts, with a jitter of ±50%. Default 10 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub interval: Duration,
    /// The number of candidates from the passive view that the node examines in each attempt (the
    /// passive scan length of the paper). Default 2. The range is 1 to 100.
    pub candidates: usize,
    /// The number of neighbors that the node never swaps (the paper's unbiased neighbors). It
    /// protects those with the most expensive links, because they keep the overlay a random graph.
    /// At least 1, and fewer than `active_size`. Default 1. With the default, X-BOT cut link costs
    /// by about 70% in simulations of 1,000 nodes on a plane, and paths became a seventh longer.
    pub protected: usize,
    /// The source of the link costs.
    pub oracle: Oracle,
    /// Whether each new link must be cheaper, or only their sum.
    pub criterion: Criterion,
    /// The minimum cost reduction for an exchange, in percent. It prevents exchanges caused by
    /// measurement noise, and small gains that would only make paths longer. Default 25. The range is 0 to 100.
    #[doc(alias = "min_gain")]
    pub least_gain: u32,
    /// The minimum absolute cost reduction for an exchange, in the unit of the oracle. For
    /// round-trip times the unit is microseconds, and smaller differences are mostly noise. Default
    /// 1,000.
    #[doc(alias = "min_saving")]
    pub least_saving: u32,
    /// How long a measured cost is valid. After that the cost is unknown, and a link with an
    /// unknown cost is never preferred. Default 5 min. It must not be zero.
    #[serde(with = "duration_text")]
    pub cost_memory: Duration,
    /// The timeout for one exchange. Default 10 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub round_timeout: Duration,
}

/// The source of the link costs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Oracle {
    /// The average of the measured round-trip times.
    #[default]
    RoundTrip,
    /// The application's responses to [`Question::Cost`](crate::interface::Question::Cost).
    Application,
}

/// The condition for an exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Criterion {
    /// Each of the two new links must be cheaper than the link that it replaces.
    Each,
    /// The two new links together must be cheaper than the two old ones. This allows more
    /// exchanges, and none of them increases the total cost.
    #[default]
    Sum,
}

impl Default for HyParViewConfig {
    fn default() -> Self {
        Self {
            active_size: 5,
            passive_size: 30,
            active_walk: 6,
            passive_walk: 3,
            shuffle_interval: Duration::from_secs(10),
            shuffle_active: 3,
            shuffle_passive: 4,
            checks: 16,
            promotion_interval: Duration::from_secs(5),
            parallel_requests: 3,
            answer_timeout: Duration::from_secs(5),
            draining: Duration::from_secs(1),
            eviction_pause: Duration::from_secs(1),
            joins_per_second: 128,
            remembered: 200,
            healing_interval: Duration::from_secs(30),
            removal_memory: Duration::from_secs(3600),
            max_removals: 1_000,
            store_interval: Duration::from_secs(10),
            max_joins: 64,
            max_strangers: 1_024,
            reservations: BTreeMap::new(),
            xbot: None,
        }
    }
}

impl Default for XBotConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(10),
            candidates: 2,
            protected: 1,
            oracle: Oracle::default(),
            criterion: Criterion::default(),
            least_gain: 25,
            least_saving: 1_000,
            cost_memory: Duration::from_secs(300),
            round_timeout: Duration::from_secs(10),
        }
    }
}

impl HyParViewConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        // With one neighbor each, the nodes would form separate pairs.
        within("manager.hyparview.active_size", self.active_size as u64, 2, 1_000)?;
        within("manager.hyparview.passive_size", self.passive_size as u64, 1, 10_000)?;
        within("manager.hyparview.active_walk", u64::from(self.active_walk), 1, 30)?;
        if self.passive_walk > self.active_walk {
            return Err(ConfigError::Order {
                smaller: "manager.hyparview.passive_walk",
                greater: "manager.hyparview.active_walk",
            });
        }

        positive("manager.hyparview.shuffle_interval", self.shuffle_interval)?;
        within("manager.hyparview.shuffle_active", self.shuffle_active as u64, 0, 15)?;
        within("manager.hyparview.shuffle_passive", self.shuffle_passive as u64, 0, 15)?;
        within("manager.hyparview.checks", self.checks as u64, 0, 10_000)?;

        positive("manager.hyparview.promotion_interval", self.promotion_interval)?;
        within("manager.hyparview.parallel_requests", self.parallel_requests as u64, 1, 100)?;
        positive("manager.hyparview.answer_timeout", self.answer_timeout)?;
        positive("manager.hyparview.draining", self.draining)?;
        within("manager.hyparview.joins_per_second", u64::from(self.joins_per_second), 1, 100_000)?;

        within("manager.hyparview.remembered", self.remembered as u64, 0, 1 << 16)?;
        positive("manager.hyparview.healing_interval", self.healing_interval)?;
        positive("manager.hyparview.removal_memory", self.removal_memory)?;
        within("manager.hyparview.max_removals", self.max_removals as u64, 1, 1 << 20)?;
        within("manager.hyparview.max_joins", self.max_joins as u64, 1, 1 << 16)?;
        within("manager.hyparview.max_strangers", self.max_strangers as u64, 1, 1 << 20)?;

        let reserved: usize = self.reservations.values().fold(0, |sum, n| sum.saturating_add(*n));
        let max = self.active_size as u64;
        within("the sum of manager.hyparview.reservations", reserved as u64, 0, max)?;

        self.xbot.as_ref().map_or(Ok(()), |xbot| xbot.validate(self.active_size))
    }
}

impl XBotConfig {
    fn validate(&self, active_size: usize) -> Result<(), ConfigError> {
        positive("manager.hyparview.xbot.interval", self.interval)?;
        within("manager.hyparview.xbot.candidates", self.candidates as u64, 1, 100)?;
        // If all neighbors were protected, X-BOT would do nothing.
        let max = active_size.saturating_sub(1) as u64;
        within("manager.hyparview.xbot.protected", self.protected as u64, 1, max)?;
        within("manager.hyparview.xbot.least_gain", u64::from(self.least_gain), 0, 100)?;
        positive("manager.hyparview.xbot.cost_memory", self.cost_memory)?;
        positive("manager.hyparview.xbot.round_timeout", self.round_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(change: impl FnOnce(&mut HyParViewConfig)) -> Result<(), ConfigError> {
        let mut config = HyParViewConfig::default();
        change(&mut config);
        config.validate()
    }

    #[test]
    fn the_defaults_are_valid_and_match_the_paper() {
        check(|_| {}).unwrap();
        check(|config| config.xbot = Some(XBotConfig::default())).unwrap();
        let config = HyParViewConfig::default();
        assert_eq!((config.active_size, config.passive_size), (5, 30));
        assert_eq!((config.active_walk, config.passive_walk), (6, 3));
        assert_eq!((config.shuffle_active, config.shuffle_passive), (3, 4));
    }

    #[test]
    fn each_impossible_value_has_an_error_with_its_key() {
        let walks = check(|config| config.passive_walk = 7);
        assert!(matches!(walks, Err(ConfigError::Order { .. })));
        let alone = check(|config| config.active_size = 1);
        assert!(matches!(
            alone,
            Err(ConfigError::Range { key: "manager.hyparview.active_size", .. })
        ));
        let tag = |name| Tag::new(name).unwrap();
        let reserved = check(|config| {
            config.reservations = [(tag("a"), 3), (tag("b"), 3)].into();
        });
        assert!(matches!(reserved, Err(ConfigError::Range { given: 6, most: 5, .. })));
        let unprotected = check(|config| {
            config.xbot = Some(XBotConfig { protected: 0, ..XBotConfig::default() });
        });
        assert!(matches!(unprotected, Err(ConfigError::Range { given: 0, .. })));
        let all_protected = check(|config| {
            config.xbot = Some(XBotConfig { protected: 5, ..XBotConfig::default() });
        });
        assert!(matches!(all_protected, Err(ConfigError::Range { given: 5, most: 4, .. })));
    }
}
