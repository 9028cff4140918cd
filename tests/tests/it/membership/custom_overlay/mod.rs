//! A custom overlay, the example `ring`, under each driver and in the simulator's tools.

#[path = "../../../../../partisan-sim/examples/ring/main.rs"]
#[expect(dead_code, reason = "the example is a program with a `main`")]
mod example;

pub(crate) mod star;

use std::error::Error;
use std::sync::Arc;

use example::RING;
use partisan_proto::config::ManagerConfig;
use partisan_proto::endpoint::{Endpoint, EndpointOptions, Network};
use partisan_proto::interface::Snapshot;
use partisan_proto::types::ConfigError;
use partisan_proto::{Config, Contact, Duration, Node, NodeOptions, NodeSpec};
use partisan_sim::check::{self, ViolationKind};
use partisan_sim::explore::{Order, Scope, cluster, explore};
use partisan_sim::internals::run::sweep_quietly;
use partisan_sim::picture::report::Recording;
use partisan_sim::run::fault::FaultClass;
use partisan_sim::run::workload::Load;
use partisan_sim::run::{CheckOverlay, shrink, sweep};
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::{CustomOverlay, Restart, Scenario, World, WorldOptions, tier};
use tokio::time::{Instant, sleep_until};

const MINUTE: Duration = Duration::from_secs(60);

fn config() -> Arc<Config> {
    Arc::new(Config { manager: ManagerConfig::Custom, ..Config::default() })
}

fn world(nodes: usize) -> World {
    let mut world = World::new(WorldOptions::default());
    check::watch(&mut world);
    (0..nodes).for_each(|_| _ = world.add_custom(config(), RING.create));
    world
}

/// Runs the world for `after`, and checks that each group forms a ring.
#[track_caller]
fn assert_rings(world: &mut World, after: Duration, groups: &[&[usize]]) {
    world.run_for(after);
    for group in groups {
        let nodes = group.iter().map(|node| world.hosts()[*node].node().unwrap());
        assert_eq!((RING.check)(&nodes.collect::<Vec<_>>()), Ok(()));
    }
    assert_eq!(world.violations(), []);
}

/// The ring, with a check that fails once a node has restarted.
const fn without_restarts() -> CustomOverlay {
    CustomOverlay::new("Ring", RING.create, |nodes| {
        let has_same_incarnation =
            |node: &&Node| node.instance().incarnation == nodes[0].instance().incarnation;
        if nodes.iter().all(has_same_incarnation) {
            Ok(())
        } else {
            Err("a node has restarted".into())
        }
    })
}

#[test]
#[ignore = "long tier"]
fn the_ring_recovers_from_all_faults() {
    let seeds = tier::seeds(0..6);
    let swept = sweep(seeds.clone(), 2, |seed| match seed {
        0 => example::scenario(seed).run_twice(),
        _ => example::scenario(seed).run(),
    });
    assert!(swept.failed.is_empty(), "{swept}");
    assert_eq!(swept.seeds, seeds.end);
}

#[test]
fn the_ring_repairs_itself_after_a_partition_and_from_its_stored_state() {
    let mut world = world(8);
    let all = [0, 1, 2, 3, 4, 5, 6, 7];
    (1..8).for_each(|node| _ = world.join(node, node - 1));
    assert_rings(&mut world, MINUTE / 3, &[&all]);

    world.partition(&[&all[..4], &all[4..]]);
    assert_rings(&mut world, MINUTE, &[&all[..4], &all[4..]]);
    world.heal();
    assert_rings(&mut world, MINUTE, &[&all]);

    all.iter().for_each(|node| world.crash(*node));
    let how = Restart { keep_state: true, new_address: false };
    all.iter().for_each(|node| world.restart(*node, how));
    assert_rings(&mut world, MINUTE / 3, &[&all]);
}

#[test]
#[ignore = "long tier"]
fn a_failed_custom_check_is_reported_and_shrunk() {
    let faults = vec![FaultClass::Crash, FaultClass::Cut];
    let load = Load::None;
    let base = Scenario { nodes: 3, faults, load, ..without_restarts().scenario() };
    let scenario = |seed| Scenario { seed, ..base.clone() };
    let fails = |it: &Scenario| it.faults_left().len() > 2 && !it.run().violations.is_empty();
    let failing = (0..20).map(scenario).find(fails).expect("a run with a restart");

    let (small, kind) = shrink::shrink(&failing, || {}).unwrap();
    assert_eq!(kind, ViolationKind::Views);
    assert_eq!(small.run().violations[0].explanation, "a node has restarted");
    let faults: Vec<_> = small.faults_left().iter().map(|(_, fault)| fault.name()).collect();
    assert_eq!(faults, ["crash"]);
}

/// The sweep must report that the flawed star does not heal by itself after its hub dies, and that
/// it passes only with a simulated operator's help.
#[test]
fn an_overlay_that_cannot_replace_its_gateway_is_found() {
    let overlay = CustomOverlay::new("Star", star::Star::create, |_| Ok(()));
    let swept = |overlay: CustomOverlay| {
        let base = Scenario { load: Load::None, span: MINUTE / 6, ..overlay.scenario() };
        sweep_quietly(0..6, 2, |seed| Scenario { seed, ..base.clone() }.run())
    };

    let alone = swept(overlay);
    let (seed, report) = alone.failed.first().expect("a run in which the gateway fails");
    let text = &report.violations[0].explanation;
    assert!(text.starts_with("not healed by itself 300s after node 0 died"), "{alone}");

    let command = Scenario { seed: *seed, ..overlay.scenario() }.command("");
    let program = std::env::args().next().unwrap();
    assert!(command.starts_with(&format!("PARTISAN_SIM_SEED={seed} ")), "{command}");
    assert!(command.contains(&program) && alone.to_string().contains(&command), "{alone}");

    let helped = swept(overlay.with_operator());
    assert!(helped.failed.is_empty(), "{helped}");
    let (_, report) = helped.helped.iter().find(|(other, _)| other == seed).expect("it needs help");
    assert!(report.help().any(|line| line.contains("the operator joins node")), "{report:?}");
    assert!(helped.to_string().contains("passed only with help"), "{helped}");
}

#[test]
fn a_report_names_a_refused_leave() {
    let overlay = CustomOverlay::new("Star", star::Star::without_leave, |_| Ok(())).with_operator();
    let base = Scenario { nodes: 5, faults: vec![], load: Load::None, ..overlay.scenario() };
    let mut violations =
        (0..10).flat_map(|seed| Scenario { seed, ..base.clone() }.run().violations);
    let text = violations.next().expect("a run in which a node is asked to leave").explanation;
    assert!(text.contains("refused `Command::Leave`"), "{text}");
}

#[test]
fn a_trace_decodes_custom_messages_if_the_overlay_can() {
    let has_line = |overlay: CustomOverlay, text| {
        let span = MINUTE / 6;
        let trace = Some((1000, None));
        let scenario = Scenario { nodes: 2, span, trace, checks: false, ..overlay.scenario() };
        Scenario { load: Load::None, ..scenario }.run().trace.iter().any(|it| it.contains(text))
    };
    assert!(has_line(RING, "ring: Introduce(Member"));
    assert!(has_line(CustomOverlay::new("Ring", RING.create, RING.check), "ring: [01, "));
}

#[test]
fn the_explorer_runs_the_ring_and_its_custom_check() {
    let run = |overlay| {
        let cluster = cluster::Cluster::custom(2, overlay, cluster::Load::Join);
        explore(&cluster, &Scope { order: Order::Sending, ..cluster.scope(tier::pick(0, 1)) })
    };

    let sound = run(RING);
    assert!(sound.is_exhausted(), "{sound} {:?}", sound.counterexample);

    let counts: CheckOverlay = |nodes| Err(format!("{} nodes are too few", nodes.len()));
    let found = run(CustomOverlay::new("Ring", RING.create, counts)).counterexample;
    let found = found.expect("the check fails").to_string();
    assert!(found.contains("nodes are too few"), "{found}");
}

#[test]
fn a_report_shows_the_ring_and_its_messages() {
    let scenario = Scenario { nodes: 4, span: MINUTE / 6, ..RING.scenario() };
    let recording = Recording::of(&scenario, &mut |_| {});
    assert_eq!(recording.shape().components, 1);
    let page = recording.html("");
    assert!(page.contains("Ring: 4 nodes") && page.contains("Custom ring"));
}

#[test]
fn a_node_that_is_configured_for_a_custom_manager_needs_one() {
    let config = config();
    let name = "a@h".parse().unwrap();
    let spec = NodeSpec::new(name, Vec::new(), &config.channels, Vec::new()).unwrap();
    let incarnation = partisan_proto::Incarnation(1);
    let now = partisan_proto::Instant::ZERO;
    let options = NodeOptions { spec, incarnation, seed: [0; 32], snapshot: None, manager: None };

    let started = Node::start(now, options, config, &mut Default::default());
    assert_eq!(started.err(), Some(ConfigError::NoManager));
}

#[test]
fn the_ring_runs_on_endpoints_and_recovers_from_their_stored_state() {
    let mut network = Network::default();
    let start = |network: &mut Network, index: usize, stored: Option<Snapshot>| {
        let name = network[index].node().spec().name();
        let addresses = vec![Network::address(index)];
        let seed = move || [index as u8; 32];
        let mut options = EndpointOptions::new(name.clone(), addresses, MINUTE, seed);
        options.config.manager = ManagerConfig::Custom;
        options.stored = stored;
        options.insecure = true;
        network[index] = Endpoint::start_with(network.now(), options, RING.create).unwrap();
    };
    let assert_ring = |network: &mut Network| {
        network.run_for(MINUTE / 3);
        assert_eq!((RING.check)(&[0, 1, 2, 3].map(|index| network[index].node())), Ok(()));
    };

    for index in 0..4 {
        network.start(|_| {}).unwrap();
        start(&mut network, index, None);
        if index > 0 {
            let now = network.now();
            network[index].join(now, Contact::at(Network::address(index - 1))).unwrap();
        }
    }
    assert_ring(&mut network);

    for index in 0..4 {
        let mut stored = None;
        network.restart(index, |options| stored = options.stored.take()).unwrap();
        start(&mut network, index, stored);
    }
    assert_ring(&mut network);
}

#[tokio::test]
async fn the_ring_runs_over_tcp() {
    example::over_tcp().await.unwrap();
}

/// The test joins the nodes once. After a restart they have only their stored state.
async fn machines_recover(simulation: Simulation) -> Result<(), Box<dyn Error>> {
    let names = ["a@one", "b@two", "c@three"];
    for name in names {
        simulation.start(name, |settings| async {
            example::start(settings).await?.stopped().await;
            Ok::<_, partisan_tokio::StartError>(())
        });
    }
    let pass = |span| sleep_until(Instant::now() + span);
    let node = |name: &str| {
        let name = partisan_proto::NodeName::new(name).unwrap();
        simulation.network().node(name.id()).expect("the node runs")
    };

    pass(Duration::from_secs(1)).await;
    for name in &names[1..] {
        node(name).sync_join(Contact::at("one:9000".parse()?), MINUTE).await?;
    }

    simulation.trouble(MINUTE / 2, &Simulation::FAULTS).await;
    simulation.restart_in_turn().await;
    pass(MINUTE).await;

    assert_eq!(names.map(|name| node(name).neighbors().len()), [2; 3]);
    Ok(())
}

#[test]
fn the_ring_runs_in_the_service_simulator() {
    Sweep::new(tier::seeds(0..4)).run(machines_recover);
}
