//! Topics and groups beside a slow, dead or confused member.

mod endpoints;
mod groups;
mod topics;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use partisan_tokio::{Config, DriverConfig, LocalCluster, NetworkEvent, SimulatedNetwork};
use tokio::runtime::Builder;

use crate::{MINUTE, pass};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

type Outcome = Result<(), Box<dyn Error>>;

/// Runs a test in virtual time, with a full mesh whose queues are small.
fn run(nodes: usize, test: impl AsyncFnOnce(SimulatedNetwork, LocalCluster) -> Outcome) {
    run_with(Config::default(), nodes, test);
}

fn run_with(
    config: Config,
    nodes: usize,
    test: impl AsyncFnOnce(SimulatedNetwork, LocalCluster) -> Outcome,
) {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let network = SimulatedNetwork::new(1);
        let (lane_queue_bytes, mailbox_messages) = (64 << 10, 256);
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
            for node in 1..nodes {
                cluster.node(node).join(cluster.contact(node / 2)).await.unwrap();
                pass(SECOND).await;
            }
        }
        tokio::time::timeout(10 * MINUTE, test(network, cluster)).await.unwrap().unwrap();
    });
}

/// How many times the traffic of the worst second after `fault` exceeds that of a second before it.
async fn growth_of_traffic(network: &SimulatedNetwork, fault: impl FnOnce()) -> usize {
    let bytes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&bytes);
    network.observe(move |_, event| {
        if let NetworkEvent::Sent { data, .. } = event {
            counted.fetch_add(data.len(), Ordering::Relaxed);
        }
    });
    pass(SECOND).await;
    let (before, mut worst) = (bytes.swap(0, Ordering::Relaxed), 0);
    fault();
    for _ in 0..5 {
        pass(SECOND).await;
        worst = worst.max(bytes.swap(0, Ordering::Relaxed));
    }
    worst / before
}
