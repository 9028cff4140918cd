//! The configuration of injected partitions.

use serde::{Deserialize, Serialize};

use super::within;
use crate::types::ConfigError;
use crate::wire::MAX_PARTITIONS;

/// Limits for injected partitions. See [`partitions`](crate::messaging::partitions).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PartitionsConfig {
    /// The maximum number of active partitions on this node, 0 to [`MAX_PARTITIONS`]. The node
    /// refuses further ones and does not forward them. With 0, no partition affects this node.
    /// Default 16.
    pub max_active: usize,
    /// The maximum number of nodes whose resolved partitions this node remembers, 16 to 65,536.
    /// These records keep a delayed message from reactivating a resolved partition. The least
    /// recently used one is evicted first. Default 256.
    pub max_resolved: usize,
}

impl Default for PartitionsConfig {
    fn default() -> Self {
        Self { max_active: 16, max_resolved: 256 }
    }
}

impl PartitionsConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        within("partitions.max_active", self.max_active as u64, 0, MAX_PARTITIONS as u64)?;
        within("partitions.max_resolved", self.max_resolved as u64, 16, 1 << 16)
    }
}
