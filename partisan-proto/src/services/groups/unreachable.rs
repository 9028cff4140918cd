//! The nodes with which a session on demand has failed.
//!
//! Only the [order of a choice](super::choosing) depends on them. They are not among the nodes that
//! are [probed](super::probes), because a message to the whole group would then skip them.

use super::RecordState;
use super::records::Records;
use crate::types::NodeId;
use crate::types::ordered::OrderedMap;

/// Each such node, with the state of its record at the failure.
#[derive(Debug, Default)]
pub(super) struct Unreachable(OrderedMap<NodeId, RecordState>);

impl Unreachable {
    pub(super) fn on_failure(&mut self, records: &Records, node: NodeId) {
        self.0.retain(|_, state| records.is_still_at(state));
        self.0.extend(records.state(node).map(|state| (node, state)));
    }

    /// Handles a node that has proved alive without a new heartbeat.
    pub(super) fn on_heard(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Whether a node has not proved alive since a failure. The detector challenges it within seconds.
    pub(super) fn contains(&self, records: &Records, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|state| records.is_still_at(state))
    }
}
