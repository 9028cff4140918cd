//! Which tasks survive the crash of their machine, and whose panics count, as the manual says.

use std::sync::{Arc, Mutex};

use partisan_sim::services::{FailureKind, Simulation, Sweep};
use partisan_tokio::{Node, NodeName, Settings};
use tokio::task::JoinSet;

use crate::support::{Outcome, SECOND, pass};

type Database = Arc<Mutex<Vec<&'static str>>>;

/// Starts three tasks, each of which writes to the database after two seconds.
async fn write_behind(settings: Settings, database: Database) -> Outcome {
    let write = |row| {
        let database = database.clone();
        async move {
            pass(2 * SECOND).await;
            database.lock().unwrap().push(row);
        }
    };
    let node = Node::start(settings).await?;
    let process = write("Node::spawn");
    node.spawn(|_| process).await?;
    let mut tasks = JoinSet::new();
    tasks.spawn(write("JoinSet"));
    tokio::spawn(write("tokio::spawn"));
    std::future::pending().await
}

#[test]
fn only_a_task_from_tokio_spawn_outlives_its_machine() {
    Sweep::new(0..3).run(async |simulation| {
        let database = Database::default();
        let shared = database.clone();
        simulation.start("shop@one", move |settings| write_behind(settings, shared.clone()));
        pass(SECOND).await;

        let shop = NodeName::new("shop@one")?.id();
        let expected: &[&str] = match simulation.seed() % 3 {
            0 => &["JoinSet", "Node::spawn", "tokio::spawn"],
            1 => {
                simulation.crash(shop);
                &["tokio::spawn"]
            }
            _ => {
                simulation.kill(shop);
                &["tokio::spawn"]
            }
        };
        pass(5 * SECOND).await;
        database.lock().unwrap().sort_unstable();
        assert_eq!(*database.lock().unwrap(), expected);
        Outcome::Ok(())
    });
}

/// The code of `shop@one` that panics after two seconds.
#[derive(Clone, Copy, Debug)]
enum Culprit {
    Program,
    Process,
    Task,
    PausableTask,
}

async fn panic_later(simulation: Simulation, settings: Settings, culprit: Culprit) -> Outcome {
    let node = Node::start(settings).await?;
    let audit = async {
        pass(2 * SECOND).await;
        assert!(std::hint::black_box(false), "overbooked");
    };
    match culprit {
        Culprit::Program => audit.await,
        Culprit::Process => _ = node.spawn(|_| audit).await?,
        Culprit::Task => _ = tokio::spawn(audit),
        Culprit::PausableTask => _ = tokio::spawn(simulation.network().pausable(node.id(), audit)),
    }
    std::future::pending().await
}

/// Why a sweep fails in which a machine crashes before the panic.
fn failure(sweep: Sweep, culprit: Culprit, crashed: Option<&str>) -> Option<String> {
    let failure = sweep.first_failure(async |simulation| {
        let shared = simulation.clone();
        simulation
            .start("shop@one", move |settings| panic_later(shared.clone(), settings, culprit));
        simulation.start("shop@two", |settings| write_behind(settings, Database::default()));
        pass(SECOND).await;
        if let Some(name) = crashed {
            simulation.crash(NodeName::new(name)?.id());
        }
        pass(5 * SECOND).await;
        Outcome::Ok(())
    })?;
    assert_eq!(failure.kind, FailureKind::Panic, "{failure}");
    assert!(failure.explanation.contains("overbooked"), "{failure}");
    Some(failure.explanation)
}

#[test]
fn a_panic_on_a_running_machine_fails_a_sweep() {
    assert!(failure(Sweep::new(0..1), Culprit::Task, None).is_some());
    for culprit in [Culprit::Program, Culprit::Process, Culprit::PausableTask] {
        for crashed in [None, Some("shop@two")] {
            assert!(failure(Sweep::new(0..1), culprit, crashed).is_some(), "{culprit:?}");
        }
    }
}

#[test]
fn a_panic_of_a_leftover_task_fails_a_sweep_only_on_request() {
    for culprit in [Culprit::Task, Culprit::PausableTask] {
        assert_eq!(failure(Sweep::new(0..1), culprit, Some("shop@one")), None);
        assert!(failure(Sweep::new(0..1).fail_on_panics(), culprit, Some("shop@one")).is_some());
    }
}

#[test]
fn a_panic_of_a_program_always_fails_a_sweep_and_names_its_machine() {
    assert_eq!(failure(Sweep::new(0..1).allow_panics(), Culprit::Process, None), None);
    for sweep in [Sweep::new(0..1), Sweep::new(0..1).allow_panics()] {
        let explanation = failure(sweep, Culprit::Program, None).unwrap();
        assert!(explanation.starts_with("shop@one panicked"), "{explanation}");
    }
}
