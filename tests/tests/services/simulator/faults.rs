//! Random fault injection, and shrinking of the faults behind a failure.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use partisan_sim::run::fault::FaultClass;
use partisan_sim::services::{FailureKind, Simulation, Sweep};
use partisan_tokio::membership::Notification;
use partisan_tokio::{Contact, Node, NodeEvent, NodeId, Settings};

use crate::support::{MINUTE, Outcome, cluster, pass};

/// The nodes that run now.
type Nodes = Arc<Mutex<BTreeMap<NodeId, Node>>>;

async fn member(settings: Settings, nodes: Nodes) -> Outcome {
    let node = Node::start(settings).await?;
    nodes.lock().unwrap().insert(node.id(), node.clone());
    if node.name().as_str() != "a@one" && node.members().len() == 1 {
        node.join(Contact::at("one:9000".parse()?)).await?;
    }
    node.stopped().await;
    Ok(())
}

#[test]
#[ignore = "long tier"]
fn a_cluster_recovers_from_crashes_and_broken_networks() {
    static STARTS: AtomicUsize = AtomicUsize::new(0);
    let recovers = async |simulation: Simulation| {
        let nodes = Nodes::default();
        for name in ["a@one", "b@two", "c@three", "d@four"] {
            let nodes = nodes.clone();
            simulation.start(name, move |settings| {
                STARTS.fetch_add(1, Relaxed);
                member(settings, nodes.clone())
            });
        }

        simulation.trouble(MINUTE, &Simulation::FAULTS).await;
        // The last crashed machines are still restarting.
        pass(MINUTE).await;

        let nodes: Vec<Node> = nodes.lock().unwrap().values().cloned().collect();
        assert_eq!(nodes.len(), 4);
        for (node, other) in nodes.iter().flat_map(|one| nodes.iter().map(move |two| (one, two))) {
            let is_there = |view: &partisan_tokio::membership::View| view.is_connected(other.id());
            if node.id() != other.id() {
                node.wait_until(5 * MINUTE, is_there).await?;
            }
        }
        Outcome::Ok(())
    };

    Sweep::new(0..10).run(recovers);
    // Each seed runs twice, with four machines.
    assert!(STARTS.load(Relaxed) > 80 + 10, "crashes were among the faults");
}

#[test]
fn a_failure_is_shrunk_to_the_fault_that_causes_it() {
    let never_disconnected = async |simulation: Simulation| {
        let cluster = cluster(&simulation, 3).await?;
        let mut events = cluster.node(0).events();
        let watcher = tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if matches!(event, NodeEvent::Notification(Notification::NodeDown { .. })) {
                    break;
                }
            }
        });
        simulation.trouble(MINUTE, &[FaultClass::Partition, FaultClass::Slow]).await;
        if watcher.is_finished() { Err("a session has ended".into()) } else { Outcome::Ok(()) }
    };

    let found = Sweep::new(0..100).first_failure(never_disconnected).unwrap();
    assert_eq!(found.kind, FailureKind::Error);
    assert_eq!(found.faults.len(), 1, "{found}");
    assert!(found.faults[0].contains("nothing passes"), "{found}");
}
