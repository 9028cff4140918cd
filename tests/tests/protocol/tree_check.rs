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
    let interval = Duration::from_secs(1);
    let least_gain = 0;
    let least_saving = 0;
    let xbot = Some(XBotConfig { interval, least_gain, least_saving, ..XBotConfig::default() });
    let eager = HyParViewConfig { active_size: 3, joins_per_second: 1, xbot, ..Default::default() };
    let manager = ManagerConfig::from(eager);
    let load = Load::Churn;
    let faults = FaultClass::value_variants().to_vec();
    let seed = 3_000_188;
    let nodes = tier::pick(6, 16);
    let bootstrap = None;
    let run = Scenario { seed, nodes, manager, load, faults, bootstrap, ..Scenario::default() };
    assert_eq!(run.run().violations, []);
}
