//! The configuration of the client-server manager.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{PluggableConfig, duration_text, positive, within};
use crate::types::{ConfigError, Tag};

/// The client-server manager (`partisan_client_server_peer_service_manager`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientServerConfig {
    /// The tag of servers. Default `server`, as in Partisan. It must differ from `client_tag`.
    pub server_tag: Tag,
    /// The tag of clients. Default `client`, as in Partisan.
    pub client_tag: Tag,
    /// The number of servers to which a client stays connected, if there are that many. A client
    /// whose application joins more servers keeps more, until it loses them. Default 2, so that a
    /// client stays connected when it loses one server. The range is 1 to 1,000.
    pub servers: usize,
    /// The initial backoff before a client redials a lost server. It doubles with each failure.
    /// With jitter, the actual delay is between 50% and 100% of the backoff. Default 1 s. It must not be zero.
    #[doc(alias = "min_backoff")]
    #[serde(with = "duration_text")]
    pub retry_least: Duration,
    /// The maximum backoff before a client redials a lost server. Default 30 s. At least `retry_least`.
    #[doc(alias = "max_backoff")]
    #[serde(with = "duration_text")]
    pub retry_most: Duration,
    /// The interval between two gossip rounds of a server. Default 10 s (Partisan's
    /// `periodic_interval`).
    #[serde(with = "duration_text")]
    pub gossip_interval: Duration,
    /// The number of random servers that a gossip round contacts. Default 3.
    pub fanout: usize,
    /// The minimum interval between two batches of membership updates to the same peers. Default
    /// 100 ms.
    #[doc(alias = "update_interval")]
    #[serde(with = "duration_text")]
    pub news_interval: Duration,
    /// How long the tombstone of a removed member is included in gossip digests. Default 1 h.
    #[serde(with = "duration_text")]
    pub removal_spread: Duration,
    /// How long a node keeps the tombstone of a removed member. Default 24 h.
    #[doc(alias = "tombstone_ttl")]
    #[serde(with = "duration_text")]
    pub removal_memory: Duration,
    /// How long a member may be down before the servers forget it. Zero means forever. Default
    /// 24 h. See [`PluggableConfig::forget_after`].
    #[serde(with = "duration_text")]
    pub forget_after: Duration,
    /// The maximum number of members, both clients and servers. At this limit, a new member
    /// replaces the one that has been down for the longest time. If all members are up, the node
    /// refuses the new one and counts it. Default 10,000.
    pub max_members: usize,
    /// The maximum number of tombstones. The oldest is evicted first. Default 10,000.
    pub max_removals: usize,
    /// The maximum number of concurrent joins. Further joins fail. Default 64.
    pub max_joins: usize,
}

impl Default for ClientServerConfig {
    fn default() -> Self {
        let tag = |name| Tag::new(name).expect("the constant name is valid");
        let shared = PluggableConfig::default();
        Self {
            server_tag: tag("server"),
            client_tag: tag("client"),
            servers: 2,
            retry_least: Duration::from_secs(1),
            retry_most: Duration::from_secs(30),
            gossip_interval: shared.gossip_interval,
            fanout: shared.fanout,
            news_interval: shared.news_interval,
            removal_spread: shared.removal_spread,
            removal_memory: shared.removal_memory,
            forget_after: shared.forget_after,
            max_members: shared.max_members,
            max_removals: shared.max_removals,
            max_joins: shared.max_joins,
        }
    }
}

impl ClientServerConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        if self.server_tag == self.client_tag {
            return Err(ConfigError::SameTag { tag: self.server_tag.clone() });
        }
        within("manager.client-server.servers", self.servers as u64, 1, 1_000)?;

        positive("manager.client-server.retry_least", self.retry_least)?;
        if self.retry_most < self.retry_least {
            return Err(ConfigError::Order {
                smaller: "manager.client-server.retry_least",
                greater: "manager.client-server.retry_most",
            });
        }

        positive("manager.client-server.gossip_interval", self.gossip_interval)?;
        positive("manager.client-server.news_interval", self.news_interval)?;
        positive("manager.client-server.removal_spread", self.removal_spread)?;
        within("manager.client-server.fanout", self.fanout as u64, 1, 1_000)?;
        within("manager.client-server.max_members", self.max_members as u64, 1, 1 << 20)?;
        within("manager.client-server.max_removals", self.max_removals as u64, 1, 1 << 20)?;
        within("manager.client-server.max_joins", self.max_joins as u64, 1, 1 << 16)?;

        if self.removal_memory < self.removal_spread {
            return Err(ConfigError::Order {
                smaller: "manager.client-server.removal_spread",
                greater: "manager.client-server.removal_memory",
            });
        }
        Ok(())
    }

    /// The settings of the pluggable manager, on which this manager runs as a strategy.
    pub(crate) fn pluggable_config(&self) -> PluggableConfig {
        PluggableConfig {
            gossip_interval: self.gossip_interval,
            fanout: self.fanout,
            news_interval: self.news_interval,
            removal_spread: self.removal_spread,
            removal_memory: self.removal_memory,
            forget_after: self.forget_after,
            max_members: self.max_members,
            max_removals: self.max_removals,
            max_joins: self.max_joins,
            ..PluggableConfig::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tag_for_both_roles_is_refused() {
        let tag = Tag::new("node").unwrap();
        let both = ClientServerConfig {
            server_tag: tag.clone(),
            client_tag: tag.clone(),
            ..ClientServerConfig::default()
        };
        assert_eq!(both.validate(), Err(ConfigError::SameTag { tag }));
        ClientServerConfig::default().validate().unwrap();
    }
}
