//! Async services in virtual time.

mod calls;
mod dropped;
mod everything;
mod faults;
mod flow;
mod keyed;
mod lanes;
mod machines;
#[path = "../../src/bin/partisan-sim/memory.rs"]
mod memory;
mod overload;
mod reports;
mod retire;
mod runner;
mod rush;
mod service_faults;
mod slow_parties;
mod steps;
mod voters;
mod whole_api;

use std::error::Error;
use std::time::Duration;

use partisan_sim::services::Simulation;
use partisan_tokio::LocalCluster;
use tokio::time::{Instant, sleep_until};

const MINUTE: Duration = Duration::from_secs(60);

async fn pass(span: Duration) {
    sleep_until(Instant::now() + span).await;
}

async fn cluster(simulation: &Simulation, nodes: usize) -> Result<LocalCluster, Box<dyn Error>> {
    let cluster = LocalCluster::builder(nodes).driver(simulation.driver()).start().await?;
    cluster.join_all(MINUTE).await?;
    Ok(cluster)
}
