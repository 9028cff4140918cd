//! The cluster, the load and the operations of a run.

use std::time::Duration;

use partisan_sim::draw::{Label, Stream};
use partisan_tokio::settings::Config;

use crate::support::{SECOND, ms};
use crate::workloads::healthy::plan::{Overlay, Plan, Way, draw_overlay, pick};

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// The node shuts down gracefully, and starts again after this long.
    Restart(usize, Duration),
    Hang(usize, Duration),
    Join(usize),
    /// The node's machine loses power for good.
    Crash(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) overlay: Overlay,
    /// The number of nodes before any joins.
    pub(super) nodes: usize,
    /// Whether a handler with a store is configured, even if nothing is sent to it.
    pub(super) has_store_handler: bool,
    /// The caches, mailboxes and send queues have their default size, divided by this.
    pub(super) shrink: usize,
    pub(super) latency: Duration,
    /// The bytes per second of each link.
    pub(super) bandwidth: u64,
    /// The nodes that send bulk messages to the default handler.
    pub(super) senders: Vec<usize>,
    pub(super) size: usize,
    /// The messages per second of each sender, or `None` for a plain loop.
    pub(super) rate: Option<usize>,
    /// For how long the senders send, and the slow subscriber is slow.
    pub(super) duration: Duration,
    /// The node whose subscriber of the default handler takes ten messages a second.
    pub(super) slow_subscriber: Option<usize>,
    /// The node that sends small messages: many to the second handler, and few to the default one.
    pub(super) urgent_sender: Option<usize>,
    /// Each operation, with its delay after the end of the previous one.
    pub(super) operations: Vec<(Duration, Operation)>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            overlay: Overlay::Mesh,
            nodes: 3,
            has_store_handler: false,
            shrink: 8,
            latency: ms(2),
            bandwidth: 12_500_000,
            senders: vec![0],
            size: 8_000,
            rate: Some(50),
            duration: 20 * SECOND,
            slow_subscriber: None,
            urgent_sender: None,
            operations: Vec::new(),
        }
    }
}

impl Scenario {
    pub(super) fn draw(seed: u64) -> Self {
        Self::draw_up_to(seed, 7, 1)
    }

    /// A cheap scenario, with few nodes and small caches.
    pub(super) fn draw_small(seed: u64) -> Self {
        Self::draw_up_to(seed, 4, 16)
    }

    fn draw_up_to(seed: u64, max_nodes: usize, min_shrink: usize) -> Self {
        let random = &mut Stream::new(seed, Label::Work, u64::MAX);
        let nodes = 3 + random.below(max_nodes - 2);
        let first = random.below(nodes);
        let senders = Vec::from_iter((0..pick(random, &[1, 1, 2])).map(|it| (first + it) % nodes));
        let slow_subscriber = random.one_in(3).then(|| random.below(nodes));
        let shrink = pick(random, &[1, 4, 8, 8, 8, 16]).max(min_shrink);

        // A paced load fills a cache within seconds. Only the links bound the volume of a plain loop.
        let is_paced = !random.one_in(5);
        let size = pick(random, &[1_000, 4_000, 16_000, 64_000]).max(8_000 / shrink);
        let cache = Config::default().broadcast.cache;
        let messages_per_cache = cache.messages.min(cache.bytes / size) / shrink;
        let rate = messages_per_cache.div_ceil(pick(random, &[3, 5, 12]) * senders.len());
        let bandwidths: &[u64] =
            if is_paced { &[1_250_000, 12_500_000, 125_000_000] } else { &[500_000, 1_250_000] };

        Self {
            overlay: draw_overlay(random, Way::Broadcast),
            nodes,
            shrink,
            latency: ms(pick(random, &[1, 2, 10, 40, 80])),
            bandwidth: pick(random, bandwidths),
            senders,
            size,
            rate: is_paced.then_some(rate),
            duration: if slow_subscriber.is_some() { 60 * SECOND } else { 30 * SECOND },
            slow_subscriber,
            urgent_sender: slow_subscriber.map(|_| (first + 2) % nodes),
            operations: draw_operations(random, nodes),
            has_store_handler: random.one_in(4),
        }
    }

    /// The plan of the cluster while it has this many nodes.
    pub(super) fn plan(&self, nodes: usize) -> Plan {
        let mut plan = Plan::uniform(self.overlay, nodes);
        plan.has_store_handler = self.has_store_handler;
        plan.shrink = self.shrink;
        plan.latency = self.latency;
        plan.bandwidth = Some(self.bandwidth);
        plan.size = self.size;
        plan
    }

    /// How long a link takes for one bulk message. It moves at most half a window per round trip.
    pub(super) fn time_per_message(&self) -> Duration {
        let window = Config::default().broadcast.cache.bytes / self.shrink;
        let by_window = 4 * self.latency * self.size as u32 / window as u32;
        self.plan(self.nodes).time_to_drain(1).max(by_window)
    }

    /// Whether the load takes at most half of a link, which leaves the other half for catching up.
    pub(super) fn has_spare_bandwidth(&self) -> bool {
        let total_rate = self.rate.map(|rate| (rate * self.senders.len()) as u32);
        total_rate.is_some_and(|rate| rate * self.time_per_message() <= SECOND / 2)
    }
}

fn draw_operations(random: &mut Stream, nodes: usize) -> Vec<(Duration, Operation)> {
    let mut running = Vec::from_iter(0..nodes);
    let mut next_number = nodes;
    let mut operations = Vec::new();
    for _ in 0..=random.below(3) {
        let node = pick(random, &running);
        let has_crashed = running.len() < next_number;
        let operation = match random.below(5) {
            0 => Operation::Hang(node, pick(random, &[1, 3, 6, 12]) * SECOND),
            1 => {
                running.push(next_number);
                next_number += 1;
                Operation::Join(next_number - 1)
            }
            2 if !has_crashed => {
                running.retain(|it| *it != node);
                Operation::Crash(node)
            }
            _ => Operation::Restart(node, pick(random, &[0, 2, 2, 6]) * SECOND),
        };
        operations.push((ms(1_000 + random.below(8_000) as u64), operation));
    }
    operations
}
