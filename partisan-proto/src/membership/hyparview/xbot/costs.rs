//! A bounded cache of link costs.

use alloc::vec::Vec;
use core::hash::Hash;

use crate::types::{Duration, Instant, NodeId};

/// The moving average of round-trip times gives each new sample a weight of one over this.
const SMOOTHING_DIVISOR: u32 = 4;

/// The cost of the link to a node.
#[derive(Clone, Copy, Debug, Hash)]
struct Cost {
    node: NodeId,
    cost: u32,
    at: Instant,
}

/// The cached link costs, oldest first. Both their number and their age are bounded.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Costs(Vec<Cost>);

impl Costs {
    /// The cost of the link to a node, unless it is unknown or older than `ttl`.
    pub(super) fn get(&self, node: NodeId, now: Instant, ttl: Duration) -> Option<u32> {
        let found = self.0.iter().find(|cost| cost.node == node)?;
        (now.since(found.at) < ttl).then_some(found.cost)
    }

    /// Whether the cost needs a refresh, because it is unknown or older than half of `ttl`.
    pub(super) fn is_stale(&self, node: NodeId, now: Instant, ttl: Duration) -> bool {
        self.get(node, now, ttl / 2).is_none()
    }

    /// Sets the cost of the link to a node. Evicts the oldest entry if there are `max_len` already.
    pub(super) fn set(&mut self, node: NodeId, cost: u32, now: Instant, max_len: usize) {
        self.0.retain(|other| other.node != node);
        while self.0.len() >= max_len.max(1) {
            // The oldest is at the front, since a new cost goes to the end.
            self.0.remove(0);
        }
        self.0.push(Cost { node, cost, at: now });
    }

    /// Adds a round-trip time to the link's exponentially weighted average, in microseconds.
    pub(super) fn add(&mut self, node: NodeId, span: Duration, now: Instant, bounds: Bounds) {
        let micros = u32::try_from(span.as_micros()).unwrap_or(u32::MAX);
        let cost = match self.get(node, now, bounds.ttl) {
            Some(old) => old - old / SMOOTHING_DIVISOR + micros / SMOOTHING_DIVISOR,
            None => micros,
        };
        self.set(node, cost, now, bounds.max_len);
    }

    /// Removes the cost of the link to a node.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.retain(|other| other.node != node);
    }

    /// Removes the costs that are older than `ttl`.
    pub(super) fn expire(&mut self, now: Instant, ttl: Duration) {
        self.0.retain(|cost| now.since(cost.at) < ttl);
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

/// The time to live and the capacity of the cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) ttl: Duration,
    pub(super) max_len: usize,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeName;
    use alloc::format;

    fn node(number: usize) -> NodeId {
        NodeName::new(&format!("n{number}@sim")).unwrap().id()
    }

    const TTL: Duration = Duration::from_secs(10);

    #[test]
    fn round_trip_times_are_averaged_and_costs_expire() {
        let bounds = Bounds { ttl: TTL, max_len: 8 };
        let mut costs = Costs::default();
        let start = Instant::from_secs(1);

        costs.add(node(1), Duration::from_millis(8), start, bounds);
        assert_eq!(costs.get(node(1), start, TTL), Some(8_000));

        // A new sample has a weight of a quarter.
        costs.add(node(1), Duration::from_millis(16), start, bounds);
        assert_eq!(costs.get(node(1), start, TTL), Some(10_000));
        assert!(!costs.is_stale(node(1), start, TTL));
        assert!(costs.is_stale(node(1), start + TTL / 2, TTL));

        let late = start + TTL;
        assert_eq!(costs.get(node(1), late, TTL), None);
        costs.add(node(1), Duration::from_millis(2), late, bounds);
        assert_eq!(
            costs.get(node(1), late, TTL),
            Some(2_000),
            "an old cost does not count in the average"
        );

        costs.add(node(1), Duration::MAX, late, bounds);
        assert!(costs.get(node(1), late, TTL).is_some_and(|cost| cost > 1 << 30));
    }

    #[test]
    fn a_full_cache_evicts_the_oldest_cost() {
        let mut costs = Costs::default();
        for number in 0..20 {
            costs.set(node(number), 1, Instant::from_secs(number as u64), 8);
        }
        assert_eq!(costs.len(), 8);

        let now = Instant::from_secs(20);
        assert_eq!(costs.get(node(11), now, TTL * 9), None);
        assert_eq!(costs.get(node(12), now, TTL * 9), Some(1));

        // The nodes 17 to 19 remain.
        costs.expire(now, Duration::from_secs(4));
        assert_eq!(costs.len(), 3);

        costs.remove(node(19));
        assert_eq!(costs.len(), 2);
    }
}
