//! One suite of cases with three nodes, under every driver: the protocol simulator, endpoints in
//! memory, the service simulator, and TCP with one thread and with two. The cases are actors, so no
//! driver gets a variant of them.

mod cases;
mod ends;
mod keys;
mod random_steps;
mod scripted;

use std::error::Error;
use std::sync::Arc;

use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Actor;
use partisan_proto::{Config, Contact, Duration, NodeId};
use partisan_sim::services::Sweep;
use partisan_sim::{World, WorldOptions, tier};
use partisan_tokio::{DriverConfig, LocalCluster, Process};

use self::scripted::{Log, Scripted, name};

/// How long a case may take.
const DEADLINE: Duration = Duration::from_secs(60);
const GRACE: Duration = Duration::from_secs(5);
/// The program that other nodes may spawn. It ends at its first input.
const WAITER: &str = "waiter";

/// What runs on the nodes, and what it must log.
#[derive(Default)]
struct Case {
    /// The node, the name and the actor of each process, in the order of their starts.
    processes: Vec<(usize, &'static str, Scripted)>,
    /// This node stops in order once the first line is logged.
    stops: Option<usize>,
    expected: Vec<&'static str>,
}

type MakeCase = fn([NodeId; 3], &Log) -> Case;

macro_rules! under_every_driver {
    ($($case:ident),*) => {$(
        mod $case {
            #[test]
            fn in_a_world() {
                super::in_a_world(super::cases::$case);
            }

            #[test]
            fn on_endpoints() {
                super::on_endpoints(super::cases::$case);
            }

            #[test]
            fn in_the_service_simulator() {
                super::in_the_service_simulator(super::cases::$case);
            }

            #[tokio::test]
            async fn over_tcp() {
                super::on_tokio(super::cases::$case, Default::default()).await.unwrap();
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn with_two_threads() {
                super::on_tokio(super::cases::$case, Default::default()).await.unwrap();
            }
        }
    )*};
}

under_every_driver!(calls, limits_of_calls, full_mailboxes, names, spawn, order, stop, keyed);
under_every_driver!(steps, crash, oldest_first, panics, last_step, late_requests);

fn config() -> Config {
    let mut config = Config::default();
    (config.calls.max_served, config.calls.max_asked) = (cases::MAX_SERVED, cases::MAX_ASKED);
    config
}

fn named(text: &str) -> SpawnOptions {
    SpawnOptions { name: Some(name(text)), ..SpawnOptions::default() }
}

fn waiter() -> Box<dyn Actor> {
    Box::new(Scripted::on_input(|cx, _| cx.end(partisan_proto::ExitReason::Normal)))
}

/// Shows the lines from the first one that differs.
#[track_caller]
fn assert_lines(lines: &[String], expected: &[&str], driver: &str) {
    let same = lines.iter().zip(expected).take_while(|(line, expected)| line == expected).count();
    let lines: Vec<&str> = lines.iter().skip(same).take(3).map(String::as_str).collect();
    assert_eq!(lines, expected[same..expected.len().min(same + 3)], "{driver}, line {same}");
}

fn in_a_world(make: MakeCase) {
    for seed in tier::seeds(0..10) {
        let (lines, expected) = run_world(seed, make);
        assert_lines(&lines, &expected, &format!("seed {seed}"));
    }
}

/// Returns the lines that a case logs in a world, and those that it expects.
fn run_world(seed: u64, make: MakeCase) -> (Vec<String>, Vec<&'static str>) {
    let config = Arc::new(config());
    let mut world = World::new(WorldOptions { seed, config, ..WorldOptions::default() });
    world.register_spawnable(name(WAITER), Arc::new(|_| Ok(waiter())));
    world.add_nodes(3);
    (1..3).for_each(|node| _ = world.join(node, 0));
    world.run_for(Duration::from_secs(10));
    let log = Log::default();
    let case = make([0, 1, 2].map(|node| world.hosts()[node].name().id()), &log);
    for (node, name, actor) in case.processes {
        world.spawn_with(node, Box::new(actor), named(name)).unwrap();
        world.run_for(Duration::from_millis(1));
    }
    if let Some(node) = case.stops {
        world.run_until(|_| log.len() > 0, DEADLINE);
        world.shut_down(node, GRACE);
    }
    // Each step of a process takes time here.
    world.run_until(|_| log.len() >= case.expected.len(), 20 * DEADLINE);
    (log.lines(), case.expected)
}

fn on_endpoints(make: MakeCase) {
    let mut network = Network::default();
    for node in 0..3 {
        network.start(|options| options.config = config()).unwrap();
        network[node].register_spawnable(name(WAITER), |_| Ok(waiter())).unwrap();
    }
    let now = network.now();
    for node in 1..3 {
        network[node].join(now, Contact::at(Network::address(0))).unwrap();
    }
    network.run_for(Duration::from_secs(10));
    let (log, now) = (Log::default(), network.now());
    let case = make([0, 1, 2].map(|node| network[node].id()), &log);
    for (node, name, actor) in case.processes {
        network[node].spawn(now, actor, named(name)).unwrap();
    }
    let await_lines = |network: &mut Network, count| {
        while log.len() < count && network.now() < now + DEADLINE {
            network.run_for(Duration::from_millis(10));
        }
    };
    if let Some(node) = case.stops {
        await_lines(&mut network, 1);
        let now = network.now();
        network[node].stop(now);
    }
    await_lines(&mut network, case.expected.len());
    assert_lines(&log.lines(), &case.expected, "endpoints");
}

fn in_the_service_simulator(make: MakeCase) {
    Sweep::new(tier::seeds(0..3)).once().run(|simulation| on_tokio(make, simulation.driver()));
}

async fn on_tokio(make: MakeCase, driver: DriverConfig) -> Result<(), Box<dyn Error>> {
    let cluster = LocalCluster::builder(3).config(config()).driver(driver).start().await?;
    for node in cluster.nodes() {
        let waiter = |mut process: Process, (): ()| async move { _ = process.receive().await };
        node.register_spawnable(WAITER, waiter)?;
    }
    cluster.join_all(DEADLINE).await?;
    let log = Log::default();
    let case = make([0, 1, 2].map(|node| cluster.node(node).id()), &log);
    for (node, text, actor) in case.processes {
        let options = partisan_tokio::SpawnOptions::default().name(name(text));
        cluster.node(node).spawn_actor_with(options, actor).await?;
    }
    if let Some(node) = case.stops {
        log.await_lines(1, DEADLINE).await;
        cluster.node(node).shutdown().await;
    }
    log.await_lines(case.expected.len(), DEADLINE).await;
    assert_lines(&log.lines(), &case.expected, "tokio");
    Ok(())
}
