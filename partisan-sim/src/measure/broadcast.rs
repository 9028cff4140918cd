//! The cost and the paths of broadcasts, measured as in the Plumtree paper (section 4).
//!
//! - *Reliability* is the share of nodes that a message reaches.
//! - *Relative message redundancy* (RMR) is m / (n - 1) - 1 for m payloads sent and n nodes
//!   reached. It is 0 if every node gets the payload once.
//! - *Last delivery hop* (LDH) is the number of hops of the last delivery.
//!
//! A [`Tally`] records the deliveries in a running world. The nodes count the payloads that they
//! send ([`payloads`]).

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

use partisan_proto::messaging::broadcast::BroadcastCounters;
use partisan_proto::types::MessageId;
use partisan_proto::{Action, Duration, Instant, Node};

use super::Overlay;
use crate::network::latency::Latency;
use crate::world::{Checker, Step, Violation, World};

/// Delivery statistics of one broadcast.
#[doc(alias = "delivery statistics")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// The time of the first delivery. If the sender delivers its own messages, this is the send
    /// time.
    pub first: Instant,
    /// The time of the last delivery.
    pub last: Instant,
    /// The number of nodes that received the message.
    pub deliveries: u64,
    /// The maximum number of hops of a delivery.
    pub last_hop: u8,
    /// The sum of the hops of all deliveries.
    pub hops: u64,
}

impl Spread {
    /// Adds a delivery.
    pub fn add(&mut self, at: Instant, hops: u8) {
        self.first = if self.deliveries == 0 { at } else { self.first.min(at) };
        self.last = self.last.max(at);
        self.deliveries += 1;
        self.last_hop = self.last_hop.max(hops);
        self.hops += u64::from(hops);
    }

    /// The time from the first delivery to the last.
    #[must_use]
    pub fn span(&self) -> Duration {
        self.last.since(self.first)
    }
}

/// Counts the deliveries of all broadcasts. It is a checker that reports no violations. Clones
/// share their state: one is added to the world, and the other is queried.
#[derive(Clone, Debug, Default)]
pub struct Tally(Rc<RefCell<BTreeMap<MessageId, Spread>>>);

impl Tally {
    /// The deliveries of each message.
    #[must_use]
    pub fn spreads(&self) -> BTreeMap<MessageId, Spread> {
        self.0.borrow().clone()
    }

    /// Returns the deliveries of each message, and clears the record.
    #[must_use]
    pub fn take(&self) -> BTreeMap<MessageId, Spread> {
        self.0.take()
    }
}

impl Checker for Tally {
    fn on_step(&mut self, step: &Step<'_>, _: &World, _: &mut Vec<Violation>) {
        for action in step.actions {
            if let Action::DeliverBroadcast(message) = action {
                self.0.borrow_mut().entry(message.id).or_default().add(step.now, message.hops);
            }
        }
    }
}

/// The cost of a number of broadcasts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cost {
    /// The number of messages.
    pub messages: u64,
    /// The number of missing deliveries.
    pub missed: u64,
    /// Relative message redundancy.
    pub redundancy: f64,
    /// The maximum number of hops of a delivery.
    pub last_hop: u8,
    /// The longest time from the first to the last delivery of a message.
    pub last_arrival: Duration,
    /// The mean hop count of a delivery, excluding the senders' local deliveries.
    pub mean_hops: f64,
}

impl Cost {
    /// Computes the cost of broadcasts that should each have reached `nodes` nodes, including the
    /// sender. `payloads` is the total number of payloads sent for them.
    #[must_use]
    pub fn of<'a>(
        spreads: impl IntoIterator<Item = &'a Spread>,
        nodes: usize,
        payloads: u64,
    ) -> Self {
        let mut cost = Self::default();
        let mut remote_deliveries = 0;
        let mut hops = 0;

        for spread in spreads {
            cost.messages += 1;
            cost.missed += (nodes as u64).saturating_sub(spread.deliveries);
            cost.last_hop = cost.last_hop.max(spread.last_hop);
            cost.last_arrival = cost.last_arrival.max(spread.span());
            remote_deliveries += spread.deliveries.saturating_sub(1);
            hops += spread.hops;
        }

        cost.redundancy = redundancy(payloads, remote_deliveries);
        cost.mean_hops = hops as f64 / remote_deliveries.max(1) as f64;
        cost
    }
}

/// The relative message redundancy, from the number of payloads and the number of deliveries
/// excluding the senders' local deliveries.
#[must_use]
pub fn redundancy(payloads: u64, deliveries: u64) -> f64 {
    payloads as f64 / deliveries.max(1) as f64 - 1.0
}

/// The number of payloads that the live nodes have sent.
#[must_use]
pub fn payloads(world: &World) -> u64 {
    sum(world, |counters| counters.payloads)
}

/// The sum of one of the broadcast counters over the live nodes.
#[must_use]
pub fn sum(world: &World, what: impl Fn(&BroadcastCounters) -> u64) -> u64 {
    let nodes = world.live().filter_map(|number| world.hosts()[number].node());
    nodes.map(Node::counters).map(|counters| what(&counters.broadcast)).sum()
}

/// Simulates a flood over the overlay with the shortest latency of each link. Returns the maximum
/// number of hops and the time of the last delivery. No broadcast can be faster.
#[must_use]
pub fn flood(overlay: &Overlay, latency: &Latency, seed: u64, from: usize) -> (u8, Duration) {
    // Dijkstra's algorithm, with a min-heap of (arrival time, hops, vertex).
    let mut best = vec![None; overlay.len()];
    let mut front = BinaryHeap::from([Reverse((Duration::ZERO, 0_u8, from))]);
    let mut last_hop = 0;
    let mut last = Duration::ZERO;
    while let Some(Reverse((at, hops, vertex))) = front.pop() {
        if best[vertex].is_some() {
            continue;
        }
        best[vertex] = Some(at);
        last_hop = last_hop.max(hops);
        last = last.max(at);
        for next in overlay.neighbors(vertex) {
            let next = *next as usize;
            let span = latency.least(seed, overlay.node(vertex), overlay.node(next));
            front.push(Reverse((at + span, hops.saturating_add(1), next)));
        }
    }
    (last_hop, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_redundancy_of_a_flood_over_a_regular_graph_is_its_degree_minus_two() {
        // The paper's formula: n d - (n - 1) copies for n - 1 deliveries.
        let (n, d) = (10_000, 5);
        assert!((redundancy(n * d - (n - 1), n - 1) - 3.0).abs() < 0.01);
        assert!(redundancy(99, 99).abs() < 1e-9);
    }

    #[test]
    fn a_cost_combines_all_messages() {
        let at = Instant::from_millis;
        // Of three nodes, one message reaches all and the other two, at 10 ms per hop.
        let mut spreads = [Spread::default(); 2];
        for (spread, deliveries) in spreads.iter_mut().zip([3, 2]) {
            (0..deliveries).for_each(|n| spread.add(at(100 + 10 * n), n as u8));
        }

        // Six payloads were sent for the three remote deliveries, which took four hops in all.
        let cost = Cost::of(&spreads, 3, 6);
        assert_eq!((cost.messages, cost.missed, cost.last_hop), (2, 1, 2));
        assert_eq!(cost.last_arrival, Duration::from_millis(20));
        assert!((cost.redundancy - 1.0).abs() < 1e-9 && (cost.mean_hops - 4.0 / 3.0).abs() < 1e-9);
    }

    #[test]
    fn a_flood_takes_the_fastest_paths() {
        let square = [(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2), (3, 0), (0, 3)];
        let overlay = Overlay::from_links(4, square);
        let same = Latency::fixed(Duration::from_millis(10));
        // The corner opposite node 0 is two hops away.
        assert_eq!(flood(&overlay, &same, 1, 0), (2, Duration::from_millis(20)));

        // Three fast hops reach node 3 before its slow link to node 0 does.
        let mut millis = vec![vec![10; 4]; 4];
        millis[0][3] = 100;
        assert_eq!(
            flood(&overlay, &Latency::Regions(millis), 1, 0),
            (3, Duration::from_millis(30))
        );
    }
}
