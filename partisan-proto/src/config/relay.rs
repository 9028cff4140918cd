//! The configuration of relayed messages.

use serde::{Deserialize, Serialize};

use super::within;
use crate::types::ConfigError;
use crate::wire::MAX_RELAY_TTL;

/// How other nodes relay messages to nodes that are not connected. See
/// [`relay`](crate::messaging::relay).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[doc(alias("multi-hop", "routing"))]
pub struct RelayConfig {
    /// The maximum number of hops before a message's final hop, 1 to [`MAX_RELAY_TTL`]. A message
    /// can therefore reach a target that is `ttl + 1` hops away. Default 16, which is enough for
    /// partial views of thousands of nodes, and for small overlays that are still forming.
    /// Partisan's `relay_ttl` is 5, because only the TTL stops its flooding. Here a message crosses
    /// each connection at most once in each direction. A message without a known route is flooded this far.
    pub ttl: u8,
    /// The maximum number of senders that the node tracks, 1 to 65,536. For each one it stores the
    /// return path and which messages have arrived. It evicts the least recently active sender,
    /// after which a late duplicate from that sender counts as new. Default 1,024.
    pub max_known: usize,
    /// The size of the duplicate detection window for each sender, in messages, 64 to 65,536. The
    /// node may drop a flooded message if many later floods overtake it, because it cannot tell
    /// whether it is a duplicate. The window counts the sender's relayed messages to all targets,
    /// and each connection that the sender opens in between counts as up to 64. A message on a known
    /// path is never too old. Each sender takes up to 2 KiB, plus 1.5 bytes per message of the
    /// window. Default 1,024.
    pub window: usize,
    /// The rate limit for notices that report the outcome of relayed messages, per second, 1 to
    /// 65,536. The node drops and counts further ones, because notices use the membership channel,
    /// which must not be flooded. Default 100.
    pub notices_per_second: u32,
}

impl Default for RelayConfig {
    fn default() -> Self {
        Self { ttl: 16, max_known: 1_024, window: 1_024, notices_per_second: 100 }
    }
}

impl RelayConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within("relay.ttl", u64::from(self.ttl), 1, u64::from(MAX_RELAY_TTL))?;
        within("relay.max_known", self.max_known as u64, 1, 1 << 16)?;
        within("relay.window", self.window as u64, 64, 1 << 16)?;
        within("relay.notices_per_second", u64::from(self.notices_per_second), 1, 1 << 16)
    }
}
