//! Clusters that span regions: distant nodes, and the recipes of the manual's page "Zones and regions".
//!
//! The tests print the figures of that page.

mod endpoints;
mod keyed;
mod overlays;
mod pools;
mod topics;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::testing::{NetworkEvent, SimulatedNetwork};
use partisan_tokio::{Node, NodeId, Settings};
use tokio::time::Instant;

use crate::support::{MILLISECOND, MINUTE, Outcome, SECOND, id, ms, name, pass};

/// The one-way latency between two regions. Within one, it is a millisecond.
const LATENCY: Duration = ms(80);

/// Nodes in regions. They are numbered region by region.
struct Regions {
    network: SimulatedNetwork,
    ids: Vec<Vec<NodeId>>,
    nodes: Vec<Node>,
}

impl Regions {
    /// Starts a full mesh, with this many nodes in each region.
    async fn mesh(simulation: &Simulation, sizes: &[usize]) -> Outcome<Self> {
        Self::start(simulation, sizes, LATENCY, |_| String::new()).await
    }

    /// Starts nodes with the `settings` for their number, and joins each to the first.
    async fn start(
        simulation: &Simulation,
        sizes: &[usize],
        latency: Duration,
        settings: impl Fn(usize) -> String,
    ) -> Outcome<Self> {
        let mut regions = Self::plan(simulation, sizes, latency);
        for number in 0..sizes.iter().sum() {
            regions.add(simulation, &settings(number)).await?;
        }
        pass(10 * SECOND).await;
        Ok(regions)
    }

    /// Sets the latencies, and starts no node yet.
    fn plan(simulation: &Simulation, sizes: &[usize], latency: Duration) -> Self {
        let network = simulation.network().clone();
        let mut all = (0..).map(id);
        let ids = Vec::from_iter(sizes.iter().map(|size| Vec::from_iter(all.by_ref().take(*size))));
        for one in &ids {
            for other in &ids {
                let latency = if one == other { MILLISECOND } else { latency };
                network.set_region_latency(one, other, latency, latency);
            }
        }
        Self { network, ids, nodes: Vec::new() }
    }

    /// Starts the next node, and joins it to the first.
    async fn add(&mut self, simulation: &Simulation, settings: &str) -> Outcome {
        let toml = format!("name = '{}'\n{settings}", name(self.nodes.len()).as_str());
        let node = Node::start(Settings::from_toml(&toml)?.driver(simulation.driver())).await?;
        if let Some(first) = self.nodes.first() {
            node.sync_join(first.spec().as_ref(), MINUTE).await?;
        }
        self.nodes.push(node);
        Ok(())
    }

    fn region_of(&self, node: NodeId) -> usize {
        self.ids.iter().position(|ids| ids.contains(&node)).expect("each node has a region")
    }

    /// Partitions a region from all others.
    fn isolate(&self, region: usize) {
        let others = self.ids.iter().flatten().filter(|it| self.region_of(**it) != region);
        for other in others {
            self.ids[region].iter().for_each(|node| self.network.cut(*node, *other));
        }
    }

    /// Counts the bytes that travel between regions from now on.
    fn count_crossing_bytes(&self) -> Arc<AtomicUsize> {
        let bytes = Arc::<AtomicUsize>::default();
        let counted = bytes.clone();
        let ids = self.ids.clone();
        self.network.observe(move |_, event| {
            if let NetworkEvent::Sent { from, to, data, .. } = event
                && !ids.iter().any(|region| region.contains(&from) && region.contains(&to))
            {
                counted.fetch_add(data.len(), Relaxed);
            }
        });
        bytes
    }
}

fn sweep() -> Sweep {
    Sweep::new(0..tier::pick(1, 5)).once()
}

/// The result of a future, and how long it took.
async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let began = Instant::now();
    (future.await, began.elapsed())
}

#[test]
fn an_idle_mesh_sends_little_between_regions() {
    sweep().run(async |simulation: Simulation| -> Outcome {
        let regions = Regions::mesh(&simulation, &[2, 2]).await?;
        let bytes = regions.count_crossing_bytes();
        pass(MINUTE).await;
        let rate = bytes.load(Relaxed) / 60 / 4;
        println!("an idle pair of nodes sends {rate} bytes per second");
        assert!((1..200).contains(&rate));
        Ok(())
    });
}
