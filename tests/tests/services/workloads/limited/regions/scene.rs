//! What a seed decides, and the network of one run.

use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_tokio::testing::SimulatedNetwork;
use partisan_tokio::{Node, NodeId, Service, ServiceOptions, Settings};

use super::super::plan::pick;
use crate::support::managers::Manager;
use crate::support::{Outcome, id, ms, name};

/// The bandwidths in Mbit/s. Most are low, because a fast link hides a repeat.
const MEGABITS: [u64; 5] = [1, 1, 2, 4, 10];

#[derive(Clone, Copy, Debug)]
pub(super) struct Scene {
    seed: u64,
    manager: Manager,
    pub(super) subject: Subject,
    pub(super) event: Event,
    /// The nodes of each region.
    pub(super) size: usize,
    /// The one-way latency between the regions.
    latency: Duration,
    /// The bandwidth of their link, in bytes per second.
    pub(super) speed: u64,
}

/// What the news is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Presence,
    Topics,
    Broadcasts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A partition between the regions heals.
    Heal,
    /// The last node of the east starts. Its contacts are in the west.
    Join,
    /// All machines of the east lose power.
    Loss,
}

impl Scene {
    /// Any 18 consecutive seeds have each combination of manager, subject and event.
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Stream::new(seed, Label::Bootstrap, 0);
        let index = seed as usize;
        Self {
            seed,
            manager: [Manager::Mesh, Manager::HyParView][index % 2],
            subject: [Subject::Presence, Subject::Topics, Subject::Broadcasts][index / 2 % 3],
            event: [Event::Heal, Event::Join, Event::Loss][index / 6 % 3],
            size: 3 + random.below(4),
            latency: ms(pick(&mut random, &[15, 40, 75])),
            speed: pick(&mut random, &MEGABITS) * 125_000,
        }
    }
}

pub(super) struct Regions {
    pub(super) network: SimulatedNetwork,
    pub(super) west: Vec<NodeId>,
    pub(super) east: Vec<NodeId>,
    manager: Manager,
}

impl Regions {
    pub(super) fn new(scene: &Scene) -> Self {
        let network = SimulatedNetwork::new(scene.seed).latency(ms(1), ms(1));
        let west = Vec::from_iter((0..scene.size).map(id));
        let east = Vec::from_iter((scene.size..2 * scene.size).map(id));
        network.set_region_latency(&west, &east, scene.latency, scene.latency * 11 / 10);
        Self { network, west, east, manager: scene.manager }
    }

    /// Starts a service, which returns to its contacts after a partition.
    pub(super) async fn start(&self, number: usize) -> Outcome<Node> {
        let mut settings = Settings::new(name(number)).listen(["0.0.0.0:9000".parse()?]);
        settings.driver.network = Some(self.network.clone());
        let roster = true;
        let options = ServiceOptions::from(settings).toml(self.manager.settings(number, roster));
        let service = Service::start(options).await?;
        let node = service.node().clone();
        tokio::spawn(service.run());
        Ok(node)
    }

    pub(super) fn partition(&self) {
        for one in &self.west {
            self.east.iter().for_each(|other| self.network.cut(*one, *other));
        }
    }

    pub(super) fn kill(&self) {
        self.west.iter().chain(&self.east).for_each(|node| self.network.kill(*node));
    }
}
