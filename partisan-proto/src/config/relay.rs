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
    /// The greatest number of hops of a message before its last hop to the target, 1 to
    /// [`MAX_RELAY_TTL`]. So a message can reach a target that is `ttl + 1` hops away. Default 16,
    /// which spans partial views of thousands of nodes, and small ones that still form. Partisan's
    /// `relay_ttl` is 5, since nothing else ends its copies. Here a message crosses each connection
    /// at most once in each direction.
    pub ttl: u8,
    /// The greatest number of senders that the node remembers, 1 to 65,536. For each one it stores
    /// the path to it and which of its messages have arrived. It forgets the sender that has been
    /// silent for the longest time. A late copy of a message from a forgotten sender counts as new.
    /// Default 1,024.
    pub max_known: usize,
    /// The number of newest messages per sender that the node can recognize, 64 to 65,536. The
    /// value is rounded up to a multiple of 64. The node drops older messages, because it does not
    /// know whether they have arrived before. For each sender, the node needs up to 1 KiB, plus half a
    /// byte per message of the window. Default 1,024.
    pub window: usize,
    /// The greatest number of notices per second about the fate of relayed messages, 1 to 65,536.
    /// The node skips and counts further ones. Notices use the membership channel, which must not
    /// be flooded. Default 100.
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
