//! Full lanes and mailboxes: fairness, and the memory and CPU cost of backpressure.

mod blocked_senders;
mod endpoint;
mod fairness;
mod limited_link;
mod long_paths;
mod memory;
mod repeats;
mod slow_receivers;
mod yielding;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::Node;
use partisan_tokio::settings::DriverConfig;
use partisan_tokio::testing::LocalCluster;

use crate::support::{MINUTE, Outcome};

/// The limit of the queue of a lane, in bytes.
const QUEUE: usize = 64 << 10;

fn run(scenario: impl AsyncFn(Simulation) -> Outcome + Sync) {
    Sweep::new(0..tier::pick(1, 5)).once().run(|simulation| scenario(simulation));
}

/// Two connected nodes with short queues.
async fn pair(simulation: &Simulation) -> Outcome<(Node, Node)> {
    let driver = DriverConfig { lane_queue_bytes: QUEUE, ..simulation.driver() };
    let cluster = LocalCluster::builder(2).driver(driver).start().await?;
    cluster.join_all(MINUTE).await?;
    Ok((cluster.node(0).clone(), cluster.node(1).clone()))
}
