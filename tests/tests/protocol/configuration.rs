//! Every duration in the configuration may be the maximum, which means "never".

use std::sync::Arc;

use partisan_proto::config::{
    BroadcastConfig, HyParViewConfig, ManagerConfig, PluggableConfig, XBotConfig,
};
use partisan_proto::{ChannelId, Config, Duration};
use partisan_sim::{World, WorldOptions, check};

const FOREVER: Duration = Duration::MAX;

fn hyparview() -> ManagerConfig {
    let xbot = XBotConfig {
        interval: FOREVER,
        cost_memory: FOREVER,
        round_timeout: FOREVER,
        ..XBotConfig::default()
    };
    ManagerConfig::from(HyParViewConfig {
        active_size: 2,
        shuffle_interval: FOREVER,
        promotion_interval: FOREVER,
        answer_timeout: FOREVER,
        draining: FOREVER,
        eviction_pause: FOREVER,
        healing_interval: FOREVER,
        removal_memory: FOREVER,
        store_interval: FOREVER,
        xbot: Some(xbot),
        ..HyParViewConfig::default()
    })
}

fn mesh() -> ManagerConfig {
    ManagerConfig::Pluggable(PluggableConfig {
        gossip_interval: FOREVER,
        news_interval: FOREVER,
        removal_spread: FOREVER,
        removal_memory: FOREVER,
        ..PluggableConfig::default()
    })
}

fn broadcasts() -> BroadcastConfig {
    let mut config = BroadcastConfig {
        heartbeat_interval: FOREVER,
        idle_timeout: FOREVER,
        repeat_window: FOREVER,
        announce_interval: FOREVER,
        graft_timeout: FOREVER,
        max_graft_timeout: FOREVER,
        question_timeout: FOREVER,
        ..BroadcastConfig::default()
    };
    config.cache.age = FOREVER;
    config.exchange.interval = FOREVER;
    config
}

#[test]
fn every_duration_may_be_the_maximum() {
    for manager in [hyparview(), mesh()] {
        let mut config = Config { manager, broadcast: broadcasts(), ..Config::default() };
        let connections = &mut config.connections;
        connections.dial_timeout = FOREVER;
        connections.handshake_timeout = FOREVER;
        connections.dial_grace = FOREVER;
        (connections.retry_least, connections.retry_most) = (FOREVER, FOREVER);
        connections.keep_alive.idle_timeout = FOREVER;
        connections.keep_alive.ping_timeout = FOREVER;

        let options = WorldOptions { config: Arc::new(config), ..WorldOptions::default() };
        let mut world = World::new(options);
        check::watch(&mut world);
        world.add_nodes(6);
        (1..6).for_each(|node| _ = world.join(node, 0));
        world.run_for(Duration::from_secs(10));

        world.broadcast(1, "to all");
        world.relay(1, 5, ChannelId::DEFAULT, None, "to one");
        world.crash(2);
        world.leave(3);
        world.run_for(Duration::from_secs(600));

        assert_eq!(world.violations(), []);
    }
}
