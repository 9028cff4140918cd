//! How long a first publication waits for the interests of a distant node.
//!
//! The other timeouts follow the node's one estimate of the round trip, which many near peers keep
//! too low for a distant one. A first publication cannot be repeated for a subscriber that the server
//! learns of later, so its wait also follows the round trip of each connected node.

use crate::types::ordered::OrderedMap;
use crate::types::rtt::MAX_SCALED;
use crate::types::{Duration, Instant, NodeId};

/// How many of its own round trips a node has for each step: to identify its server, and to send the
/// next batch of its interests.
const ROUND_TRIPS_PER_STEP: u32 = 4;

/// The connected nodes with a long round trip.
#[derive(Debug, Default)]
pub(super) struct DistantNodes(OrderedMap<NodeId, Step>);

/// The step that the server awaits from a node.
#[derive(Debug)]
struct Step {
    since: Instant,
    timeout: Duration,
}

impl DistantNodes {
    pub(super) fn on_node_up(&mut self, now: Instant, node: NodeId, round_trip: Duration) {
        let timeout = round_trip.saturating_mul(ROUND_TRIPS_PER_STEP);
        self.0.insert(node, Step { since: now, timeout });
    }

    pub(super) fn on_node_down(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Restarts the timeout of a node that has completed a step.
    pub(super) fn on_progress(&mut self, now: Instant, node: NodeId) {
        self.0.entry(node).and_modify(|step| step.since = now);
    }

    /// The nodes that still have time for their step, `elapsed` after the server began to catch up.
    pub(super) fn in_time(&self, now: Instant, elapsed: Duration) -> impl Iterator<Item = NodeId> {
        let steps = self.0.iter().take_while(move |_| elapsed < MAX_SCALED);
        steps.filter(move |(_, step)| now.since(step.since) < step.timeout).map(|(node, _)| *node)
    }
}
