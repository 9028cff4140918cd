//! With the default settings, relayed messages reach the far end of a partial view.

use std::sync::Arc;

use partisan_proto::config::HyParViewConfig;
use partisan_proto::{ChannelId, Config, Duration, Instant};
use partisan_sim::{World, WorldOptions, tier};

const DEADLINE: Duration = Duration::from_secs(10);

/// Each node joins the one before it. Joins are faster than the walks that find more neighbors, so
/// the last nodes form a line when the message is sent.
#[test]
fn a_relayed_message_crosses_a_cluster_that_has_just_formed() {
    let manager = HyParViewConfig::default().into();
    let config = Arc::new(Config { manager, ..Config::default() });
    for seed in tier::seeds(0..120) {
        let options = WorldOptions { seed, config: config.clone(), ..WorldOptions::default() };
        let mut world = World::new(options);
        world.add_nodes(10);
        for node in 1..10 {
            let ticket = world.sync_join(node, node - 1, DEADLINE);
            while world.reply(node, ticket).is_none() {
                assert!(world.advance(Instant::ZERO + DEADLINE), "seed {seed}: {node} never joins");
            }
        }
        world.relay(0, 9, ChannelId::DEFAULT, None, "to the far end");
        assert!(world.run_until(|world| world.deliveries(9).len() == 1, DEADLINE), "seed {seed}");
    }
}
