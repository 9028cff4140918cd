//! The broadcast configuration of a scenario. It is randomized, so that sweeps cover all options.

use partisan_proto::config::{BroadcastConfig, CacheConfig, ExchangeSelection, OwnTrees};
use partisan_proto::{ChannelName, Duration};

use super::Scenario;
use crate::draw::{Label, Stream};
use crate::world::store;

/// How long messages stay cached: long enough for every message of a run to reach all nodes once
/// the faults are healed.
const CACHE_AGE: Duration = Duration::from_secs(600);
/// A tree expires after this long without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of every node; the default one if the scenario has no broadcasts.
pub(super) fn config(scenario: &Scenario) -> BroadcastConfig {
    let mut config = BroadcastConfig::default();
    if !scenario.load.broadcasts() {
        return config;
    }

    let mut stream = Stream::new(scenario.seed, Label::Application, 0);
    config.cache = CacheConfig { age: CACHE_AGE, ..config.cache };
    config.idle_timeout = IDLE_TIMEOUT;
    config.heartbeats = !stream.one_in(4);
    config.own_trees = match stream.below(4) {
        0 => OwnTrees::Never,
        1 => OwnTrees::Always,
        _ => OwnTrees::Repeating,
    };
    if stream.one_in(4) {
        config.exchange.selection = ExchangeSelection::Normal;
    }
    // Low enough to take effect even in a small cluster.
    if stream.one_in(4) {
        config.max_links = 4;
    }

    let mut options = store::options();
    // In half of the runs with a multi-lane channel, both handlers broadcast on that channel.
    if super::has_bulk(scenario) && stream.one_in(2) {
        options.channel = ChannelName::new(super::BULK).expect("the name is valid");
        let default = BroadcastConfig::DEFAULT_HANDLER;
        let default = default.parse().expect("the constant name is valid");
        let channel = options.channel.clone();
        config.handlers.entry(default).or_default().channel = channel;
    }
    config.handlers.insert(store::handler_name(), options);
    config
}
