//! The configuration of the static manager.

use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Channels, PluggableConfig, duration_text, positive, within};
use crate::types::ordered::OrderedSet;
use crate::types::{Address, ConfigError, NodeName, NodeSpec};

/// The static manager (`partisan_static_peer_service_manager`). It has a list of peers that only
/// the application changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StaticConfig {
    /// The peers, which the node redials indefinitely. The list may contain the node itself, which
    /// is ignored, so all nodes can share one list. Joins and removals at run time are persisted,
    /// and override this list after a restart. A peer that is deleted from this list is no longer a
    /// member after the next start, even if the application had joined it before it was listed.
    /// Empty by default. It has at most `max_peers` entries, and each name once.
    pub peers: Vec<StaticPeer>,
    /// Whether the node refuses peers that are not in the list
    /// ([`Refusal::NotWanted`](crate::types::Refusal::NotWanted)). Otherwise they can connect but do not
    /// become members. Default false.
    pub refuse_unlisted: bool,
    /// The interval between two checks of all connections. Default 10 s (Partisan's
    /// `periodic_interval`). It must not be zero.
    #[serde(with = "duration_text")]
    pub verify_interval: Duration,
    /// The maximum number of peers in the list, and of remembered removals. Further joins are
    /// refused. Default 1,000. The range is 1 to 1,048,576.
    pub max_peers: usize,
    /// The maximum number of concurrent joins. Further joins fail. Default 64. The range is 1 to 65,536.
    pub max_joins: usize,
}

/// A peer in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StaticPeer {
    /// The name of the peer. If another node answers at the address, this node refuses it.
    pub name: NodeName,
    /// The addresses of the peer as text (`"10.0.0.1:9000"`). The driver tries them in this order.
    /// The list is empty for a peer that only dials.
    #[serde(default, with = "addresses_text")]
    pub addresses: Vec<Address>,
}

impl Default for StaticConfig {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            refuse_unlisted: false,
            verify_interval: Duration::from_secs(10),
            max_peers: 1_000,
            max_joins: 64,
        }
    }
}

impl StaticConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        positive("manager.static.verify_interval", self.verify_interval)?;
        within("manager.static.max_peers", self.max_peers as u64, 1, 1 << 20)?;
        within("manager.static.max_joins", self.max_joins as u64, 1, 1 << 16)?;
        let max = self.max_peers as u64;
        within("the number of manager.static.peers", self.peers.len() as u64, 0, max)?;
        let mut names = OrderedSet::new();
        for peer in &self.peers {
            if !names.insert(&peer.name) {
                return Err(ConfigError::PeerTwice { name: peer.name.clone() });
            }
            peer.spec()?;
        }
        Ok(())
    }

    /// The settings of the pluggable manager, on which this manager runs as a strategy.
    pub(crate) fn pluggable_config(&self) -> PluggableConfig {
        PluggableConfig {
            gossip_interval: self.verify_interval,
            max_members: self.max_peers,
            max_removals: self.max_peers,
            max_joins: self.max_joins,
            ..PluggableConfig::default()
        }
    }
}

impl StaticPeer {
    /// A provisional spec of the peer, for use until the first connection.
    pub(crate) fn spec(&self) -> Result<NodeSpec, ConfigError> {
        let Self { name, addresses } = self.clone();
        NodeSpec::new(name, addresses, &Channels::default(), Vec::new())
            .map_err(|error| ConfigError::BadPeer { name: self.name.clone(), error })
    }
}

/// Serializes addresses as a list of strings.
mod addresses_text {
    use alloc::string::{String, ToString};
    use alloc::vec::Vec;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::types::Address;

    pub(super) fn serialize<S: Serializer>(
        addresses: &[Address],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(addresses.iter().map(ToString::to_string))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Address>, D::Error> {
        let texts = Vec::<String>::deserialize(from)?;
        texts.iter().map(|text| text.parse().map_err(D::Error::custom)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::SpecError;
    use alloc::vec;

    fn peer(name: &str, address: &str) -> StaticPeer {
        let name = NodeName::new(name).unwrap();
        StaticPeer { name, addresses: vec![address.parse().unwrap()] }
    }

    #[test]
    fn an_invalid_or_duplicate_peer_is_rejected() {
        let twice = vec![peer("a@h", "10.0.0.1:1"), peer("a@h", "10.0.0.2:1")];
        let error = StaticConfig { peers: twice, ..StaticConfig::default() }.validate();
        assert!(matches!(error, Err(ConfigError::PeerTwice { name }) if name.as_str() == "a@h"));
        let nowhere = vec![peer("a@h", "0.0.0.0:1")];
        let error = StaticConfig { peers: nowhere, ..StaticConfig::default() }.validate();
        let Err(ConfigError::BadPeer { error: SpecError::NotDialable { .. }, .. }) = error else {
            panic!("{error:?}");
        };
    }

    #[test]
    fn a_list_beyond_its_limit_is_refused() {
        let peers = vec![peer("a@h", "10.0.0.1:1"), peer("b@h", "10.0.0.2:1")];
        let config = StaticConfig { peers, max_peers: 1, ..StaticConfig::default() };
        assert!(matches!(config.validate(), Err(ConfigError::Range { given: 2, most: 1, .. })));
    }
}
