//! Counts what a node keeps for each peer, because the limits apply to each peer.

use crate::types::NodeId;
use crate::types::ordered::OrderedMap;

/// A count for each node. It has no entry for a count of zero.
#[derive(Debug, Default, Hash)]
pub(crate) struct Counts(OrderedMap<NodeId, usize>);

impl Counts {
    pub(crate) fn of(&self, node: NodeId) -> usize {
        self.0.get(&node).copied().unwrap_or(0)
    }

    pub(crate) fn increment(&mut self, node: NodeId) {
        *self.0.entry(node).or_default() += 1;
    }

    pub(crate) fn decrement(&mut self, node: NodeId) {
        match self.0.get_mut(&node) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.0.remove(&node),
        }
    }
}
