//! Simulated machines, which lose unsynced writes when they crash.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_sim::services::{FailureKind, Simulation, Sweep};
use partisan_tokio::{CallOptions, Contact, Node, NodeName, Service, ServiceOptions, Settings};
use tokio::time::timeout;

use crate::support::{MINUTE, Outcome, SECOND, pass};

/// Appends numbers to a log file, and replies once they are written.
async fn store(settings: Settings, syncs: bool) -> Outcome {
    let disk = settings.disk();
    if disk.read("log").await.is_err() {
        disk.write("log", "").await?;
        disk.sync(".").await?;
    }
    let node = Node::start(settings).await?;
    let log = disk.clone();
    node.register_function("put", move |number: u8| {
        let log = log.clone();
        async move {
            log.append("log", [number]).await.map_err(|error| error.to_string())?;
            if syncs {
                log.sync("log").await.map_err(|error| error.to_string())?;
            }
            Ok::<_, String>(())
        }
    })?;
    node.register_function("all", move |()| {
        let disk = disk.clone();
        async move { disk.read("log").await.map_err(|error| error.to_string()) }
    })?;
    node.stopped().await;
    Ok(())
}

/// Stores five numbers, crashes the store, and fails unless all five survive.
async fn numbers_survive(simulation: Simulation, syncs: bool) -> Outcome {
    simulation.start("store@one", move |settings| store(settings, syncs));
    let client = Settings::new(NodeName::new("client@two")?).driver(simulation.driver());
    let client = Node::start(client).await?;
    client.sync_join(Contact::at("one:9000".parse()?), MINUTE).await?;
    let store = NodeName::new("store@one")?.id();

    for number in 0..5_u8 {
        let () = client.rpc(store, "put", &number, CallOptions::default()).await?;
    }

    simulation.crash(store);
    pass(Duration::from_secs(1)).await;
    simulation.restart(store);
    client.wait_until(MINUTE, |view| !view.is_connected(store)).await?;
    client.wait_until(MINUTE, |view| view.is_fully_connected(store)).await?;

    let numbers: Vec<u8> = client.rpc(store, "all", &(), CallOptions::default()).await?;
    if numbers == [0, 1, 2, 3, 4] { Ok(()) } else { Err(format!("only {numbers:?}").into()) }
}

#[test]
fn a_crash_loses_only_what_was_not_synced() {
    Sweep::new(0..10).run(|simulation| numbers_survive(simulation, true));

    let found = Sweep::new(0..10).first_failure(|simulation| numbers_survive(simulation, false));
    let found = found.unwrap();
    assert_eq!(found.kind, FailureKind::Error);
    assert!(found.explanation.starts_with("only ["), "{found}");
}

#[test]
fn the_disk_of_a_node_dies_with_that_node() {
    async fn serve(settings: Settings, nodes: Arc<Mutex<Vec<Node>>>) -> Outcome {
        let service = Service::start(ServiceOptions::from(settings)).await?;
        nodes.lock().unwrap().push(service.node().clone());
        service.run().await;
        Ok(())
    }

    Sweep::new(0..2).run(async |simulation| {
        let nodes = Arc::new(Mutex::new(Vec::new()));
        let node = |run: usize| Node::clone(&nodes.lock().unwrap()[run]);
        let shared = nodes.clone();
        simulation.start("store@one", move |settings| serve(settings, shared.clone()));
        pass(SECOND).await;
        let first = node(0);
        first.disk().write("log", "first").await?;
        first.disk().sync("log").await?;
        first.disk().sync(".").await?;

        match simulation.seed() % 2 {
            0 => simulation.crash(first.id()),
            _ => simulation.kill(first.id()),
        }
        simulation.restart(first.id());
        pass(SECOND).await;
        assert!(timeout(MINUTE, first.disk().write("log", "stale")).await.is_err());
        assert_eq!(node(1).disk().read("log").await?, b"first");
        Outcome::Ok(())
    });
}

#[test]
fn a_program_that_fails_ends_the_run() {
    let starts = async |simulation: Simulation| {
        simulation.start("bad@one", async |_| Err::<(), _>("no such table"));
        pass(MINUTE).await;
        Ok::<_, String>(())
    };

    let found = Sweep::new(0..1).first_failure(starts).unwrap();
    assert_eq!((found.kind, found.at), (FailureKind::Error, Duration::ZERO));
    assert_eq!(found.explanation, "bad@one ended: no such table");
}
