//! What a seed decides, and the network of one run.

use std::ops::Range;
use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, NodeId, Service, ServiceOptions, Settings};

use super::super::plan::pick;
use crate::support::managers::Manager;
use crate::support::{Outcome, id, ms, name};

/// The uplink of each node on a LAN, in bytes per second.
const UPLINK: u64 = 12_500_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Scene {
    manager: Manager,
    /// The first nodes stay together, and the far ones are split off.
    pub(super) near: usize,
    pub(super) far: usize,
    /// The one-way latency and the bytes per second of the link that two sites share. Without one, all nodes
    /// are on a LAN.
    pub(super) link: Option<(Duration, u64)>,
    /// The first nodes send the backlog in turn.
    pub(super) senders: usize,
    pub(super) count: usize,
    pub(super) size: usize,
    /// Whether a node joins each second, from the heal on.
    pub(super) has_joins: bool,
}

impl Scene {
    /// Any six consecutive seeds have a LAN and a shared link, each with one, two and many senders.
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Stream::new(seed, Label::Bootstrap, 0);
        let index = seed as usize;
        let near = 3 + random.below(5);
        let has_joins = index % 5 == 4;
        let (far, link, bytes, size) = if index.is_multiple_of(2) {
            (1, None, 12_000_000, pick(&mut random, &[10_000, 50_000, 1_000_000]))
        } else {
            let speed = pick(&mut random, &[250_000, 400_000, 1_250_000]);
            let link = Some((ms(pick(&mut random, &[15, 50, 75])), speed));
            (near, link, 3 * speed as usize, pick(&mut random, &[2_000, 8_000, 20_000]))
        };
        let manager = pick(&mut random, &[Manager::Mesh, Manager::Mesh, Manager::HyParView]);
        Self {
            manager: if has_joins && link.is_none() { Manager::Star } else { manager },
            near,
            far,
            link,
            senders: [1, 2, near][index / 2 % 3],
            // Each joiner fetches the whole backlog.
            count: (bytes / size).min(if has_joins && link.is_none() {
                1_000_000 / size
            } else {
                600
            }),
            size,
            has_joins,
        }
    }

    /// One far node, behind a link on which the backlog takes several times the cache's age limit.
    pub(super) fn draw_slow(seed: u64) -> Self {
        let mut random = Stream::new(seed, Label::Bootstrap, 1);
        let size = [10_000, 100_000, 1_000_000][seed as usize / 6 % 3];
        let link = Some((ms(20), pick(&mut random, &[10_000, 15_000, 20_000])));
        Self { far: 1, link, count: 8_000_000 / size, size, has_joins: false, ..Self::draw(seed) }
    }

    pub(super) fn near_ids(&self) -> Vec<NodeId> {
        (0..self.near).map(id).collect()
    }

    pub(super) fn far_ids(&self) -> Vec<NodeId> {
        self.far_numbers().map(id).collect()
    }

    pub(super) const fn far_numbers(&self) -> Range<usize> {
        self.near..self.near + self.far
    }

    /// The bytes per second at which the far nodes can fetch, together.
    pub(super) fn speed(&self) -> u64 {
        self.link.map_or(UPLINK, |(_, speed)| speed)
    }

    pub(super) fn limit(&self, network: &SimulatedNetwork) {
        let (near, far) = (self.near_ids(), self.far_ids());
        if let Some((latency, speed)) = self.link {
            network.set_region_latency(&near, &far, latency, latency * 21 / 20);
            network.limit_region_bandwidth(&near, &far, Some(speed));
        } else {
            near.iter().chain(&far).for_each(|node| network.limit_uplink(*node, Some(UPLINK)));
        }
    }

    /// Starts a service, which returns to its contacts after a partition.
    pub(super) async fn start(&self, network: &SimulatedNetwork, number: usize) -> Outcome<Node> {
        let mut settings = Settings::new(name(number)).listen(["0.0.0.0:9000".parse()?]);
        settings.driver.network = Some(network.clone());
        let roster = false;
        let options = ServiceOptions::from(settings).toml(self.manager.settings(number, roster));
        let service = Service::start(options).await?;
        let node = service.node().clone();
        tokio::spawn(service.run());
        Ok(node)
    }
}
