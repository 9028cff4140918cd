//! Regions outlast restarts and faults, and a run with them replays and shrinks.

use partisan_sim::run::fault::FaultClass;
use partisan_sim::services::{FailureKind, Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::{CallOptions, Node, Settings};
use tokio::time::Instant;

use crate::support::{MINUTE, Outcome, SECOND, contact, id, ms, name, pass};

async fn sink(settings: Settings) -> Outcome {
    let node = Node::start(settings).await?;
    node.register_function("take", async |_: String| Ok::<(), ()>(()))?;
    node.stopped().await;
    Ok(())
}

/// Starts a sink in one region, and returns a node of another. Both are placed before they start.
async fn start(simulation: &Simulation) -> Outcome<Node> {
    let network = simulation.network();
    network.set_region_latency(&[id(0)], &[id(1)], ms(80), ms(90));
    network.limit_region_bandwidth(&[id(0)], &[id(1)], Some(100_000));
    simulation.start(name(0).as_str(), sink);
    Ok(Node::start(Settings::new(name(1)).driver(simulation.driver())).await?)
}

#[test]
fn a_call_takes_the_latency_and_the_bandwidth_after_faults_and_a_restart() {
    Sweep::new(tier::seeds(0..20)).run(async |simulation: Simulation| -> Outcome {
        let caller = start(&simulation).await?;
        caller.sync_join(contact(0), MINUTE).await?;
        simulation.trouble(10 * SECOND, &[FaultClass::Partition, FaultClass::Slow]).await;
        simulation.crash(id(0));
        simulation.restart(id(0));
        pass(MINUTE).await;
        caller.sync_join(contact(0), MINUTE).await?;

        let began = Instant::now();
        let request = "x".repeat(50_000);
        let () = caller.rpc(&name(0), "take", &request, CallOptions::default()).await?;
        let took = began.elapsed();
        assert!((ms(660)..ms(700)).contains(&took), "{took:?}");
        Ok(())
    });
}

#[test]
fn a_failure_between_regions_is_shrunk_to_its_fault() {
    let stays_connected = async |simulation: Simulation| -> Outcome {
        let node = start(&simulation).await?;
        node.sync_join(contact(0), MINUTE).await?;
        tokio::select! {
            biased;
            Ok(_) = node.wait_until(2 * MINUTE, |view| !view.is_connected(id(0))) => {
                Err("the session has ended".into())
            }
            () = simulation.trouble(MINUTE, &[FaultClass::Cut]) => Ok(()),
        }
    };

    let found = Sweep::new(0..100).first_failure(stays_connected).unwrap();
    assert_eq!(found.kind, FailureKind::Error);
    assert_eq!(found.faults.len(), 1, "{found}");
}
