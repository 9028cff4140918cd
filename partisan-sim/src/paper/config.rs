//! The configurations of the experiments.

use partisan_proto::config::{
    HyParViewConfig, ManagerConfig, PluggableConfig, ScampConfig, StrategyConfig, XBotConfig,
};
use partisan_proto::internals::wire::HyParViewMessage;
use partisan_proto::wire::ControlMessage;
use partisan_proto::{Config, Duration};

use crate::network::latency::Latency;

/// A cycle in the sense of the papers: one shuffle period.
pub const CYCLE: Duration = Duration::from_secs(10);

/// The latency of each link in the broadcast experiments: 10 to 50 ms.
///
/// # Panics
/// Never: the range is valid.
#[must_use]
pub fn latency() -> Latency {
    Latency::parse("10..50ms").expect("a constant range is a good one")
}

/// SCAMP, version 1 or 2, with `copies` extra copies of each subscription. The contact of a join
/// handles the subscription itself (no indirection).
#[must_use]
pub fn scamp(version: u8, copies: usize) -> Config {
    let scamp = ScampConfig { copies, indirection: 0, ..ScampConfig::default() };
    let strategy = match version {
        1 => StrategyConfig::ScampV1(scamp),
        _ => StrategyConfig::ScampV2(scamp),
    };
    let pluggable = PluggableConfig { strategy, ..PluggableConfig::default() };
    Config { manager: ManagerConfig::Pluggable(pluggable), ..Config::default() }
}

/// HyParView with the paper's parameters, which are the defaults.
#[must_use]
pub fn hyparview() -> Config {
    let manager = ManagerConfig::from(HyParViewConfig::default());
    Config { manager, ..Config::default() }
}

/// HyParView with X-BOT and its defaults: one protected neighbor for each node, and an attempted
/// exchange in each cycle.
#[must_use]
pub fn xbot() -> Config {
    let xbot = Some(XBotConfig::default());
    let manager = ManagerConfig::from(HyParViewConfig { xbot, ..HyParViewConfig::default() });
    Config { manager, ..Config::default() }
}

/// Whether a message belongs to HyParView's cyclic shuffles.
#[must_use]
pub const fn is_shuffle(message: &ControlMessage) -> bool {
    matches!(
        message,
        ControlMessage::HyParView(HyParViewMessage::Shuffle(_) | HyParViewMessage::ShuffleReply(_))
    )
}
