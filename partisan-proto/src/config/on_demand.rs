//! The configuration of sessions on demand.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{duration_text, positive, within};
use crate::types::ConfigError;

/// Sessions on demand: a node that needs a node outside its overlay finds the address, and opens a
/// session for as long as it is used.
///
/// Messages, calls, streams, monitors, links, leases and keyed servers then work between any two nodes,
/// under every manager. Such a session is no part of the overlay: it makes no member and no neighbor,
/// carries no broadcasts, and causes no up or down event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OnDemandConfig {
    /// Whether the node opens and accepts such sessions. Both nodes of a session need it. The membership
    /// manager is not asked, so only the secret or the certificates keep other nodes out. Default false.
    pub enabled: bool,
    /// The greatest number of such sessions, 1 to 65,536. For one more, the node ends the session that has
    /// been idle for the longest time. If all stay in use for `timeout`, the new one fails. Publications
    /// are relayed instead, once three quarters are open. The sessions between holders and voters of leases
    /// do not count. Default 1,024.
    pub max_sessions: usize,
    /// A session ends when it has carried nothing for this time, and no monitor, link, call or lease
    /// needs it. Default 60 s.
    #[serde(with = "duration_text")]
    pub idle: Duration,
    /// The time limit for finding a node and opening the session. Default 5 s.
    #[serde(with = "duration_text")]
    pub timeout: Duration,
    /// The greatest number of nodes whose addresses the node remembers, 1 to 1,048,576. It asks the
    /// cluster for the others, with a broadcast. Default 16,384.
    pub max_addresses: usize,
}

impl Default for OnDemandConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            max_sessions: 1_024,
            idle: Duration::from_secs(60),
            timeout: Duration::from_secs(5),
            max_addresses: 16_384,
        }
    }
}

impl OnDemandConfig {
    /// The default settings, turned on.
    #[must_use]
    pub fn enabled() -> Self {
        Self { enabled: true, ..Self::default() }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within("on_demand.max_sessions", self.max_sessions as u64, 1, 1 << 16)?;
        positive("on_demand.idle", self.idle)?;
        positive("on_demand.timeout", self.timeout)?;
        within("on_demand.max_addresses", self.max_addresses as u64, 1, 1 << 20)
    }
}
