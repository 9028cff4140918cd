//! The check of the broadcast tree in an overlay that never comes to rest.

use clap::ValueEnum;
use partisan_proto::Duration;
use partisan_proto::config::{HyParViewConfig, ManagerConfig, XBotConfig};
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::{Scenario, tier};

/// With these settings noise in the round trips is a gain, and the 16 nodes of the long run exchange
/// neighbors several times a second.
#[test]
#[ignore = "long tier"]
fn the_tree_is_whole_once_endless_exchanges_pause() {
    let (interval, least_gain, least_saving) = (Duration::from_secs(1), 0, 0);
    let xbot = Some(XBotConfig { interval, least_gain, least_saving, ..XBotConfig::default() });
    let eager = HyParViewConfig { active_size: 3, joins_per_second: 1, xbot, ..Default::default() };
    let (manager, load) = (ManagerConfig::from(eager), Load::Churn);
    let faults = FaultClass::value_variants().to_vec();
    let (seed, nodes, bootstrap) = (3_000_188, tier::pick(6, 16), None);
    let run = Scenario { seed, nodes, manager, load, faults, bootstrap, ..Scenario::default() };
    assert_eq!(run.run().violations, []);
}
