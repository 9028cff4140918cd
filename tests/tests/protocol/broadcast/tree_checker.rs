//! The broadcast tree checker in an overlay whose links never stop changing.

use clap::ValueEnum;
use partisan_proto::Duration;
use partisan_proto::config::{HyParViewConfig, ManagerConfig, XBotConfig};
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::{Scenario, tier};

/// With these settings X-BOT takes round-trip jitter for an improvement, so the 16 nodes of the
/// long tier swap neighbors several times a second.
#[test]
#[ignore = "long tier"]
fn the_tree_spans_all_nodes_once_continuous_xbot_swaps_pause() {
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
