//! The configuration of the pluggable manager's strategy and of SCAMP.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{duration_text, positive, within};
use crate::types::ConfigError;

/// The membership strategy of the pluggable manager.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StrategyConfig {
    /// Every node knows and connects to every other.
    #[default]
    Full,
    /// SCAMP, version 1: a node that leaves floods its removal through the cluster
    /// (`partisan_scamp_v1_membership_strategy`).
    #[serde(rename = "scamp-v1")]
    ScampV1(ScampConfig),
    /// SCAMP, version 2: a node that leaves repairs the views of the others
    /// (`partisan_scamp_v2_membership_strategy`).
    #[serde(rename = "scamp-v2")]
    ScampV2(ScampConfig),
}

/// The settings of the SCAMP strategies. A *period* below is one `gossip_interval`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScampConfig {
    /// How many additional copies of a subscription a contact sends, besides one to each node in
    /// its view. With more copies, views are larger and the overlay survives more failures. Default
    /// 5 (Partisan's `scamp_c`). The range is 0 to 100.
    pub copies: usize,
    /// After this number of hops, the next node must keep the subscription. Default 100. Most
    /// subscriptions are kept earlier, with the probability that the paper gives. The range is 1 to 10,000.
    pub hop_limit: u16,
    /// After this number of periods without a heartbeat, a node considers itself isolated and
    /// subscribes again. Default 10 (Partisan's `scamp_message_window`). The range is 1 to 1,000,000.
    pub window: u32,
    /// How long a node in the view may be unreachable before this node drops it. Default 75 s. It must not be zero.
    #[serde(with = "duration_text")]
    pub dead_after: Duration,
    /// How long a subscription lasts. After that, nodes drop it from their views. The subscriber
    /// renews it one period earlier. Zero means forever. Default zero.
    #[serde(with = "duration_text")]
    pub lease: Duration,
    /// The number of random hops that a new subscription travels from its contact before a node
    /// processes it (the indirection of the paper). The range is 0 to 1,000.
    ///
    /// Without indirection, views become several times too large if all nodes join through one
    /// contact. With it, views are somewhat too small if the contacts are random. Default 3. If all
    /// nodes join through one contact, the mean view size is then 0.6, 0.7 and 1.9 times the
    /// paper's `(c + 1) ln n`, for 100, 200 and 1,000 nodes. Longer walks lead back to the contact.
    pub indirection: u16,
    /// The maximum size of the view. At this limit, the node forwards subscriptions instead of
    /// keeping them. Default 1,000. The range is 1 to 65,536.
    pub max_view: usize,
}

impl Default for ScampConfig {
    fn default() -> Self {
        Self {
            copies: 5,
            hop_limit: 100,
            window: 10,
            dead_after: Duration::from_secs(75),
            lease: Duration::ZERO,
            indirection: 3,
            max_view: 1_000,
        }
    }
}

impl StrategyConfig {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        match self {
            Self::Full => Ok(()),
            Self::ScampV1(scamp) | Self::ScampV2(scamp) => scamp.validate(),
        }
    }
}

impl ScampConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        within("scamp.copies", self.copies as u64, 0, 100)?;
        within("scamp.hop_limit", u64::from(self.hop_limit), 1, 10_000)?;
        within("scamp.window", u64::from(self.window), 1, 1_000_000)?;
        within("scamp.indirection", u64::from(self.indirection), 0, 1_000)?;
        within("scamp.max_view", self.max_view as u64, 1, 1 << 16)?;
        positive("scamp.dead_after", self.dead_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_max_view_or_hop_limit_is_rejected() {
        let check = |config: ScampConfig| StrategyConfig::ScampV2(config).validate();
        check(ScampConfig::default()).unwrap();
        check(ScampConfig { copies: 0, ..ScampConfig::default() }).unwrap();
        let error = check(ScampConfig { max_view: 0, ..ScampConfig::default() });
        assert!(matches!(error, Err(ConfigError::Range { key: "scamp.max_view", .. })));
        let error = check(ScampConfig { hop_limit: 0, ..ScampConfig::default() });
        assert!(matches!(error, Err(ConfigError::Range { key: "scamp.hop_limit", .. })));
    }
}
