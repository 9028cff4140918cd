//! Properties of SCAMP overlays that the paper states: the size of views, and that the overlay
//! stays connected when many nodes fail.

use std::sync::Arc;

use clap::ValueEnum;
use partisan_proto::config::{ManagerConfig, PluggableConfig, ScampConfig, StrategyConfig};
use partisan_proto::{Config, Duration};
use partisan_sim::internals::check::scamp;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::{Bootstrap, Load};
use partisan_sim::{Scenario, Wire, World, WorldOptions};

/// A cluster of `nodes` nodes that joined one after the other.
fn formed(
    seed: u64,
    nodes: usize,
    bootstrap: Bootstrap,
    strategy: fn(ScampConfig) -> StrategyConfig,
    config: ScampConfig,
) -> World {
    let strategy = strategy(config);
    let manager = ManagerConfig::Pluggable(PluggableConfig { strategy, ..Default::default() });
    let config = Arc::new(Config { manager, ..Config::default() });
    let options =
        WorldOptions { seed, wire: Wire::Typed, config, record: false, ..Default::default() };
    let mut world = World::new(options);
    world.add_nodes(nodes);
    let pause = Duration::from_millis(100);
    world.plan_work(bootstrap.plan(seed, nodes, pause));
    world.run_for(pause * nodes as u32 + Duration::from_secs(5));
    world
}

/// The mean view size that the paper predicts: `(c + 1) ln n`.
fn predicted_view_size(copies: usize, nodes: usize) -> f64 {
    (copies + 1) as f64 * (nodes as f64).ln()
}

/// The mean view, corrected for the first nodes. A new node can only be in the views of nodes that
/// were there before it. So each of the first `2 (c + 1)` nodes adds one half to the mean view.
/// Only after that does the view grow logarithmically.
fn corrected_view_size(copies: usize, nodes: usize) -> f64 {
    let first = 2.0 * (copies + 1) as f64;
    (copies + 1) as f64 * (1.0 + (nodes as f64 / first).ln())
}

/// Forms a cluster, checks that it is connected, and returns its mean view size.
fn mean(nodes: usize, bootstrap: Bootstrap, config: &ScampConfig) -> f64 {
    let world = formed(1, nodes, bootstrap, StrategyConfig::ScampV2, config.clone());
    assert_eq!(scamp::parts(&world).len(), 1);
    let mean = scamp::mean_view(&world);
    let ratio = mean / predicted_view_size(config.copies, nodes);
    println!("{nodes} nodes, {bootstrap:?}, {config:?}: {mean:.2}, {ratio:.3} of (c+1) ln n");
    mean
}

fn plain(copies: usize) -> ScampConfig {
    ScampConfig { copies, indirection: 0, ..ScampConfig::default() }
}

#[track_caller]
fn check_random_contacts(nodes: usize, copies: usize) {
    let mean = mean(nodes, Bootstrap::Random, &plain(copies));
    let expected = corrected_view_size(copies, nodes);
    assert!((mean / expected - 1.0).abs() < 0.1, "{mean} is not within 10 % of {expected}");
    assert!(mean < predicted_view_size(copies, nodes));
}

#[test]
#[ignore = "long tier"]
fn the_mean_view_grows_with_the_logarithm_of_the_cluster_size() {
    check_random_contacts(150, 2);
    check_random_contacts(150, 5);
}

#[test]
#[ignore = "long tier"]
fn with_indirection_a_common_contact_works_like_random_contacts() {
    let nodes = 100;
    let copies = 5;
    let one = |indirection| {
        let config = ScampConfig { indirection, ..plain(copies) };
        mean(nodes, Bootstrap::Contact, &config)
    };
    let paper = predicted_view_size(copies, nodes);

    assert!(one(0) > 1.3 * paper, "with one contact and no indirection the views are too large");
    assert!(one(ScampConfig::default().indirection) < 1.1 * paper);
}

/// Takes minutes, so only the nightly tier runs it.
#[test]
#[ignore = "nightly tier"]
fn nightly_views_of_a_thousand_nodes() {
    for copies in [2, 5] {
        check_random_contacts(1_000, copies);
    }
    // The first member in every view is the common contact, so all random walks return to it.
    let mean =
        mean(1_000, Bootstrap::Contact, &ScampConfig { copies: 2, ..ScampConfig::default() });
    assert!(mean < 2.5 * predicted_view_size(2, 1_000));
}

/// After a third of the nodes died at once, the others are still connected.
#[test]
#[ignore = "long tier"]
fn the_overlay_survives_the_death_of_a_third() {
    for strategy in [StrategyConfig::ScampV1, StrategyConfig::ScampV2] {
        let config = ScampConfig::default();
        let mut world = formed(3, 60, Bootstrap::Random, strategy, config);

        for node in (0..60).step_by(3) {
            world.crash(node);
        }
        assert_eq!(scamp::parts(&world).len(), 1);

        world.run_for(Duration::from_secs(300));
        // The dead nodes are in no view any more.
        let mut known = world.live().flat_map(|node| world.members(node));
        assert!(known.all(|node| node % 3 != 0));
        assert_eq!(scamp::parts(&world).len(), 1);
    }
}

/// With these seeds, a node leaves, loses its state, and rejoins with its clock set back. Much
/// later it first dials a node that remembers the leave.
#[test]
#[ignore = "long tier"]
fn an_old_removal_does_not_cancel_a_later_join_of_a_node_whose_clock_went_back() {
    for (seed, nodes) in [(157, 5), (393, 8)] {
        let strategy = StrategyConfig::ScampV1(ScampConfig::default());
        let manager = ManagerConfig::Pluggable(PluggableConfig { strategy, ..Default::default() });
        let load = Load::Processes;
        let faults = FaultClass::value_variants().to_vec();
        let run =
            Scenario { seed, nodes, manager, load, faults, bootstrap: None, ..Scenario::default() };
        assert_eq!(run.run().violations, [], "seed {seed}");
    }
}
