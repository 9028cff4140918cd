//! Clusters with small queues, which a slow receiver fills quickly.

use std::sync::atomic::Ordering;

use partisan_tokio::settings::{Config, DriverConfig};
use partisan_tokio::testing::{LocalCluster, SimulatedNetwork};
use tokio::runtime::Builder;

use super::{MINUTE, Outcome, SECOND, count_bytes, join_as_tree, pass};

/// Runs a test in virtual time, with a full mesh whose queues are small.
pub(crate) fn run(nodes: usize, test: impl AsyncFnOnce(SimulatedNetwork, LocalCluster) -> Outcome) {
    run_with(Config::default(), nodes, test);
}

pub(crate) fn run_with(
    config: Config,
    nodes: usize,
    test: impl AsyncFnOnce(SimulatedNetwork, LocalCluster) -> Outcome,
) {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let network = SimulatedNetwork::new(1);
        let lane_queue_bytes = 64 << 10;
        let mailbox_messages = 256;
        let driver = DriverConfig {
            network: Some(network.clone()),
            lane_queue_bytes,
            mailbox_messages,
            ..DriverConfig::default()
        };
        let is_mesh = config.manager.is_full_mesh();
        let cluster =
            LocalCluster::builder(nodes).config(config).driver(driver).start().await.unwrap();
        if is_mesh {
            cluster.join_all(MINUTE).await.unwrap();
        } else {
            join_as_tree(&cluster, nodes, SECOND).await.unwrap();
        }
        tokio::time::timeout(10 * MINUTE, test(network, cluster)).await.unwrap().unwrap();
    });
}

/// Returns the peak traffic per second after `fault`, as a multiple of the traffic before it.
pub(crate) async fn growth_of_traffic(network: &SimulatedNetwork, fault: impl FnOnce()) -> usize {
    let bytes = count_bytes(network);
    pass(SECOND).await;
    let before = bytes.swap(0, Ordering::Relaxed);
    let mut worst = 0;
    fault();
    for _ in 0..5 {
        pass(SECOND).await;
        worst = worst.max(bytes.swap(0, Ordering::Relaxed));
    }
    worst / before
}
