//! The configuration that a scenario needs for processes and reliable messages.

use partisan_proto::config::{CallConfig, DeliveryConfig};
use partisan_proto::{ChannelName, ChannelOptions, Duration};

use super::Scenario;
use crate::run::workload::{Load, processes};

/// The channel on which only the newest message is delivered.
const NEWEST: &str = "newest";

/// The extra channel that the process workload needs.
pub(super) fn channels(scenario: &Scenario) -> Option<(ChannelName, ChannelOptions)> {
    let newest = ChannelName::new(NEWEST).expect("the name is valid");
    let options = ChannelOptions { monotonic: true, ..ChannelOptions::default() };
    (scenario.load == Load::Processes).then_some((newest, options))
}

/// How many calls each node serves. With the process workload the limit is low, so that some calls
/// exceed it.
pub(super) fn calls(scenario: &Scenario) -> CallConfig {
    let defaults = CallConfig::default();
    match scenario.load {
        Load::Processes => CallConfig { max_served: 4, ..defaults },
        _ => defaults,
    }
}

/// The configuration of reliable messages; the default one without the process workload.
pub(super) fn delivery(scenario: &Scenario) -> DeliveryConfig {
    if scenario.load != Load::Processes {
        return DeliveryConfig::default();
    }
    // The timeouts are short, so that messages expire while faults are still active.
    DeliveryConfig {
        labels: processes::labels(),
        expire_after: Duration::from_secs(20),
        causal_patience: Duration::from_secs(40),
        ..DeliveryConfig::default()
    }
}
