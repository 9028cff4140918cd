//! Joins are retried until they succeed. A restarted node can reconnect before its peers have
//! detected its crash.

use std::sync::Arc;

use partisan_proto::config::{HyParViewConfig, ManagerConfig, Secret};
use partisan_proto::types::{CloseReason, ClusterName, JoinError, Misbehaviour, Refusal};
use partisan_proto::{CommandError, Config, Duration};
use partisan_sim::check::mesh;
use partisan_sim::{Death, Restart, World};

use crate::setup::{form_mesh, is_mesh, watched};

const SEEDS: u64 = 60;
const MINUTE: Duration = Duration::from_secs(60);

/// Misconfigurations that make a contact reject a node with the default settings, each with the
/// error that the join reports.
fn misconfigurations() -> [(Config, JoinError); 3] {
    let cluster = Config { cluster: ClusterName::new("old").unwrap(), ..Config::default() };
    let secret = Some(Secret("a secret of its own".into()));
    let secret = Config { secret, ..Config::default() };
    let manager = ManagerConfig::HyParView(Arc::new(HyParViewConfig::default()));
    let manager = Config { manager, ..Config::default() };
    let other_manager = CloseReason::Misbehaved(Misbehaviour::OtherManager);
    [
        (cluster, JoinError::Refused(Refusal::Cluster)),
        (secret, JoinError::Refused(Refusal::Secret)),
        (manager, JoinError::Closed(other_manager)),
    ]
}

#[test]
fn a_join_succeeds_when_the_settings_of_the_contact_are_corrected() {
    for seed in 0..SEEDS {
        let [first, second, third] = misconfigurations();
        let (misconfiguration, expected_error) = [first, second, third][seed as usize % 3].clone();
        let mut world = watched(seed, Config::default());
        // Node 0 is the misconfigured contact.
        world.add_node_with(Arc::new(misconfiguration), None);
        world.add_node();

        let ticket = world.sync_join(1, 0, Duration::from_secs(8));
        world.run_for(Duration::from_secs(20));
        let Some(Err(CommandError::JoinTimeout { last: Some(last) })) = world.reply(1, ticket)
        else {
            panic!("seed {seed}: {:?}", world.reply(1, ticket));
        };
        // The goodbye may be lost if both sides close the connection at the same time.
        let lost = matches!(last, JoinError::Closed(CloseReason::Broken));
        assert!(*last == expected_error || lost, "seed {seed}: {last}");

        world.crash(0);
        world.reconfigure(0, Arc::default());
        world.run_for(Duration::from_millis(300 * (seed % 5)));
        world.restart(0, Restart::default());
        assert!(world.run_until(is_mesh, Duration::from_secs(60)), "seed {seed}");
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

#[test]
#[ignore = "long tier"]
fn a_node_that_restarts_before_its_crash_is_noticed_is_back_within_two_seconds() {
    for seed in 0..SEEDS {
        let mut world = watched(seed, Config::default());
        world.add_nodes(5);
        assert!(form_mesh(&mut world), "seed {seed}");
        world.run_for(Duration::from_secs(seed % 7));

        let node = seed as usize % 5;
        world.crash_as(node, Death::Machine);
        world.run_for(Duration::from_millis(50 + 40 * seed));
        let how = Restart { keep_state: seed % 2 == 0, new_address: seed % 3 == 0 };
        world.restart(node, how);
        if !how.keep_state {
            world.join(node, (node + 1) % 5);
        }

        let groups = [(0..5).collect()];
        let is_reconnected = |world: &World| mesh::connections(world, &groups).is_none();
        assert!(
            world.run_until(is_reconnected, Duration::from_secs(2)),
            "seed {seed}, {how:?}: {:?}",
            mesh::problem(&world, &groups)
        );
        assert_eq!(world.violations(), [], "seed {seed}");
    }
}

/// A node joins a host name that resolves only to itself. If the join were retried forever, it
/// would bring the node back into the cluster after a removal.
#[test]
fn a_join_by_a_name_that_resolves_to_the_node_itself_ends_once_it_is_in_a_cluster() {
    let hyparview = ManagerConfig::HyParView(Arc::new(HyParViewConfig::default()));
    for (seed, manager) in [(0, ManagerConfig::default()), (1, hyparview)] {
        let mut world = watched(seed, Config { manager, ..Config::default() });
        // The name resolves to all nodes that advertise an address, so hide node 1's.
        world.tell_addresses(1, None);
        world.add_nodes(2);
        let joins = |world: &World| world.hosts()[0].node().unwrap().joins().len();

        world.join_by_name(0);
        world.run_for(MINUTE);
        assert_eq!(joins(&world), 1, "alone, the node goes on");

        world.join(1, 0);
        assert!(world.run_until(|world| joins(world) == 0, MINUTE), "{:?}", world.members(0));
        // Seed 0 is the full mesh.
        if seed == 0 {
            world.remove(1, 0);
            world.run_for(MINUTE);
            assert_eq!(world.members(0), [0].into());
        }
        assert_eq!(world.violations(), []);
    }
}
