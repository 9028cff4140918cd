//! A restarted client catches up on earlier broadcasts through its server.

use std::sync::Arc;

use partisan_proto::config::{ClientServerConfig, ManagerConfig};
use partisan_proto::types::Tag;
use partisan_proto::wire::Frame;
use partisan_proto::{Config, Duration};
use partisan_sim::internals::check;
use partisan_sim::internals::check::broadcast;
use partisan_sim::run::workload::Work;
use partisan_sim::{Death, Restart, Verdict, World, WorldOptions};

const SEEDS: u64 = 20;
const MINUTE: Duration = Duration::from_secs(60);
const WITHOUT_STATE: Restart = Restart { keep_state: false, new_address: false };

fn config(exchanges: bool) -> Arc<Config> {
    let manager = ManagerConfig::ClientServer(ClientServerConfig::default());
    let mut config = Config { manager, ..Config::default() };
    config.broadcast.exchange.enabled = exchanges;
    config.broadcast.cache.age = 10 * MINUTE;
    Arc::new(config)
}

/// Starts nodes with these roles and joins them to the first one. Anti-entropy exchanges are off,
/// so a node learns of earlier broadcasts only when a new neighbor greets it.
fn cluster(seed: u64, roles: &[&str]) -> (World, broadcast::Ledger) {
    let config = config(false);
    let mut world =
        World::new(WorldOptions { seed, config: config.clone(), ..WorldOptions::default() });
    let ledger = broadcast::Ledger::default();
    check::watch_with(&mut world, &ledger);
    for role in roles {
        let node = world.add_tagged(config.clone(), vec![Tag::new(role).unwrap()]);
        if node > 0 {
            world.join(node, 0);
        }
    }
    world.run_for(MINUTE);
    (world, ledger)
}

#[test]
fn a_client_that_restarts_without_its_state_gets_earlier_broadcasts() {
    for seed in 0..SEEDS {
        let (mut world, ledger) = cluster(seed, &["server", "client", "client"]);
        Work::Broadcast { node: 1, count: 3 }.perform(&mut world);
        world.run_for(MINUTE);

        world.crash_as(2, Death::Process);
        world.run_for(Duration::from_secs(5 * (seed % 3)));
        world.restart(2, WITHOUT_STATE);
        world.join(2, 0);
        world.run_for(MINUTE);

        assert_eq!(broadcast::problem(&world, &ledger), None, "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// All broadcast payloads are dropped for a minute after the restart, so the client's first
/// requests for them fail.
#[test]
#[ignore = "long tier"]
fn a_restarted_client_retries_broadcasts_after_its_first_requests_failed() {
    for seed in 0..SEEDS {
        let (mut world, ledger) = cluster(seed, &["server"]);
        let client = world.add_tagged(config(true), vec![Tag::new("client").unwrap()]);
        world.join(client, 0);
        world.run_for(MINUTE);

        Work::Broadcast { node: 0, count: 3 }.perform(&mut world);
        world.run_for(MINUTE);

        world.crash_as(client, Death::Process);
        world.restart(client, WITHOUT_STATE);
        let blocked_until = world.now() + MINUTE;
        world.rule(move |frame| match frame.frame {
            Frame::Broadcast(_) if frame.at < blocked_until => Verdict::Drop,
            _ => Verdict::Pass,
        });

        world.join(client, 0);
        world.run_for(2 * MINUTE);

        assert_eq!(broadcast::problem(&world, &ledger), None, "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}
