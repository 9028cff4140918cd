//! A conformance suite of three-node cases that runs under every overlay and every driver: the
//! protocol simulator, in-memory endpoints, the service simulator, and TCP with one or two threads.
//! The cases are written as actors, so all drivers run exactly the same code.

mod cases;
mod connecting;
mod dead_holders;
mod exits;
mod first_join;
mod keys;
mod overlays;
mod random_steps;
mod scripted;
mod servers;
mod services;
mod signal_order;
mod spawned_children;
mod supervisors;
mod tasks;

use std::error::Error;
use std::sync::Arc;

use partisan_proto::endpoint::Network;
use partisan_proto::interface::SpawnOptions;
use partisan_proto::processes::Actor;
use partisan_proto::{Duration, NodeId};
use partisan_sim::services::Sweep;
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::process::Process;
use partisan_tokio::settings::DriverConfig;

use self::overlays::Overlay;
use self::scripted::{Log, Scripted, name};

/// How long a case may take.
const DEADLINE: Duration = Duration::from_secs(60);
const GRACE: Duration = Duration::from_secs(5);
/// The program that other nodes may spawn. It exits on its first input.
const WAITER: &str = "waiter";

/// A test case: the processes to run, and the lines that they must log.
#[derive(Default)]
struct Case {
    /// The node, the name and the actor of each process, in the order of their starts.
    processes: Vec<(usize, &'static str, Scripted)>,
    /// The node to shut down gracefully once the first line is logged.
    stops: Option<usize>,
    expected: Vec<&'static str>,
}

type MakeCase = fn([NodeId; 3], &Log) -> Case;

/// The tests of a case under the drivers with virtual time.
macro_rules! in_virtual_time {
    ($case:ident) => {
        #[test]
        fn in_a_world() {
            for overlay in super::overlays(stringify!($case)) {
                super::in_a_world(overlay, super::cases::$case);
            }
        }

        #[test]
        fn on_endpoints() {
            for overlay in super::overlays(stringify!($case)) {
                super::on_endpoints(overlay, super::cases::$case);
            }
        }

        #[test]
        fn in_the_service_simulator() {
            for overlay in super::tokio_overlays() {
                super::in_the_service_simulator(overlay, super::cases::$case);
            }
        }
    };
}

macro_rules! under_every_driver {
    ($($case:ident),*) => {$(
        mod $case {
            in_virtual_time!($case);

            #[tokio::test]
            async fn over_tcp() {
                super::over_tcp(super::tokio_overlays(), super::cases::$case).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn with_two_threads() {
                super::over_tcp(super::tokio_overlays(), super::cases::$case).await;
            }
        }
    )*};
}

under_every_driver!(calls, limits_of_calls, full_mailboxes, names, spawn, order, stop, keyed);
under_every_driver!(steps, crash, oldest_first, panics, last_step, abandoned_requests);
under_every_driver!(monitors, groups, topics, signals);
under_every_driver!(foreign_references, suspended, demonitors);
under_every_driver!(failed_restarts, handler_at_shutdown);

/// The shutdown must begin while a handler runs, which real time does not guarantee.
mod exit_at_shutdown {
    in_virtual_time!(exit_at_shutdown);
}

/// This takes most of two grace periods.
mod stuck_siblings {
    in_virtual_time!(stuck_siblings);
}

mod blocked_sibling {
    in_virtual_time!(blocked_sibling);
}

mod blocked_before_slow_save {
    in_virtual_time!(blocked_before_slow_save);
}

mod stuck_database {
    in_virtual_time!(stuck_database);
}

mod blocked_by_database {
    in_virtual_time!(blocked_by_database);
}

mod blocked_before_idle_pool {
    in_virtual_time!(blocked_before_idle_pool);
}

mod helper_beside_other_tree {
    in_virtual_time!(helper_beside_other_tree);
}

mod linked_helper {
    in_virtual_time!(linked_helper);
}

/// A request must arrive before its short timeout, which real time does not guarantee.
mod late_requests {
    in_virtual_time!(late_requests);
}

/// Lets virtual time pass.
async fn pass(span: Duration) {
    tokio::time::sleep_until(tokio::time::Instant::now() + span).await;
}

fn named(text: &str) -> SpawnOptions {
    SpawnOptions { name: Some(name(text)), ..SpawnOptions::default() }
}

fn waiter() -> Box<dyn Actor> {
    Box::new(Scripted::on_input(|cx, _| cx.end(partisan_proto::ExitReason::Normal)))
}

/// Compares a log with the expected lines. A failure shows three lines from the first difference.
#[track_caller]
fn assert_lines(lines: &[String], expected: &[&str], driver: &str) {
    let same = lines.iter().zip(expected).take_while(|(line, expected)| line == expected).count();
    let lines: Vec<&str> = lines.iter().skip(same).take(3).map(String::as_str).collect();
    assert_eq!(lines, expected[same..expected.len().min(same + 3)], "{driver}, line {same}");
}

/// The overlays to run a case on. The quick tier takes the mesh and one more, chosen by a hash of
/// the case's name.
fn overlays(case: &str) -> Vec<Overlay> {
    let other = 1 + case.bytes().map(usize::from).sum::<usize>() % (Overlay::ALL.len() - 1);
    tier::pick(vec![Overlay::Mesh, Overlay::ALL[other]], Overlay::ALL.to_vec())
}

/// The overlays for the tokio driver, which is slower. The quick tier takes only the mesh.
fn tokio_overlays() -> Vec<Overlay> {
    tier::pick(vec![Overlay::Mesh], Overlay::ALL.to_vec())
}

fn in_a_world(overlay: Overlay, make: MakeCase) {
    for seed in tier::seeds(0..if overlay == Overlay::Mesh { 10 } else { 2 }) {
        let (lines, expected) = run_world(overlay, seed, make);
        assert_lines(&lines, &expected, &format!("{overlay:?}, seed {seed}"));
    }
}

/// Returns the lines that a case logs in a world, and those that it expects.
fn run_world(overlay: Overlay, seed: u64, make: MakeCase) -> (Vec<String>, Vec<&'static str>) {
    let (mut world, nodes) = overlay.world(seed, |world| {
        world.register_spawnable(name(WAITER), Arc::new(|_| Ok(waiter())));
    });

    let log = Log::default();
    let case = make(nodes.map(|node| world.hosts()[node].name().id()), &log);
    for (node, name, actor) in case.processes {
        world.spawn_with(nodes[node], Box::new(actor), named(name)).unwrap();
        world.run_for(Duration::from_millis(1));
    }

    if let Some(node) = case.stops {
        world.run_until(|_| log.len() > 0, DEADLINE);
        world.shut_down(nodes[node], GRACE);
    }

    // The deadline is longer here, because each step of a process takes virtual time in `World`.
    world.run_until(|_| log.len() >= case.expected.len(), 20 * DEADLINE);
    (log.lines(), case.expected)
}

fn on_endpoints(overlay: Overlay, make: MakeCase) {
    let (mut network, nodes) = overlay.endpoints();
    for node in nodes {
        network[node].register_spawnable(name(WAITER), |_| Ok(waiter())).unwrap();
    }

    let log = Log::default();
    let now = network.now();
    let case = make(nodes.map(|node| network[node].id()), &log);
    for (node, name, actor) in case.processes {
        network[nodes[node]].spawn(now, actor, named(name)).unwrap();
    }

    let await_lines = |network: &mut Network, count| {
        while log.len() < count && network.now() < now + DEADLINE {
            network.run_for(Duration::from_millis(10));
        }
    };
    if let Some(node) = case.stops {
        await_lines(&mut network, 1);
        let now = network.now();
        network[nodes[node]].stop(now);
    }

    await_lines(&mut network, case.expected.len());
    assert_lines(&log.lines(), &case.expected, &format!("{overlay:?}"));
}

fn in_the_service_simulator(overlay: Overlay, make: MakeCase) {
    let seeds = tier::seeds(0..if overlay == Overlay::Mesh { 3 } else { 1 });
    // Some cases crash their actors, and every case lists the exits that it expects.
    Sweep::new(seeds)
        .once()
        .allow_panics()
        .run(|simulation| on_tokio(overlay, make, simulation.driver()));
}

/// Runs a case in several clusters at once, since it spends its time waiting.
async fn over_tcp(overlays: Vec<Overlay>, make: MakeCase) {
    let runs = overlays.into_iter().map(|overlay| on_tokio(overlay, make, DriverConfig::default()));
    futures_util::future::try_join_all(runs).await.unwrap();
}

async fn on_tokio(
    overlay: Overlay,
    make: MakeCase,
    driver: DriverConfig,
) -> Result<(), Box<dyn Error>> {
    let (_all, nodes) = overlay.nodes(&driver).await?;
    for node in &nodes {
        let waiter = |mut process: Process, (): ()| async move { _ = process.receive().await };
        node.register_spawnable(WAITER, waiter)?;
    }

    let log = Log::default();
    let case = make(nodes.each_ref().map(Node::id), &log);
    for (node, text, actor) in case.processes {
        let options = partisan_tokio::process::SpawnOptions::default().name(name(text));
        nodes[node].spawn_actor_with(options, actor).await?;
    }

    if let Some(node) = case.stops {
        log.await_lines(1, DEADLINE).await;
        nodes[node].shutdown().await;
    }

    log.await_lines(case.expected.len(), DEADLINE).await;
    assert_lines(&log.lines(), &case.expected, &format!("{overlay:?}"));
    Ok(())
}
