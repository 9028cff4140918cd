//! Which sets of voters are a quorum.
//!
//! Normally any majority is. During a reconfiguration, a voter that still serves the old voter set counts only
//! together with a majority of that set, because the old set may have elected a holder (joint consensus).

use alloc::vec::Vec;

use super::LeaseOptions;
use crate::types::NodeId;

/// The voters that one node needs.
#[derive(Debug)]
pub(super) struct Quorum {
    /// Each current voter, paired with the oldest voter set in that voter's own options.
    voters: Vec<(NodeId, Vec<NodeId>)>,
    /// The previous voters of the node's own options.
    previous: Vec<NodeId>,
    /// All these nodes, in ascending order.
    nodes: Vec<NodeId>,
}

impl Quorum {
    /// Assumes that all voters have these options.
    pub(super) fn new(options: &LeaseOptions) -> Self {
        let oldest = |voter: &NodeId| (*voter, options.oldest().voters.clone());
        let voters = options.voters().iter().map(oldest).collect();
        let previous = options.oldest().voters.clone();
        let mut quorum = Self { voters, previous, nodes: Vec::new() };
        quorum.list_nodes();
        quorum
    }

    /// Records the options of a voter. They are kept after it disconnects, because its votes may still count.
    pub(super) fn learn(&mut self, node: NodeId, options: &LeaseOptions) {
        if let Some((_, oldest)) = self.voters.iter_mut().find(|(voter, _)| *voter == node) {
            oldest.clone_from(&options.oldest().voters);
            self.list_nodes();
        }
    }

    /// The nodes to ask.
    pub(super) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Whether the nodes that satisfy `agrees` form a quorum.
    pub(super) fn is_met(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let counted = self
            .voters
            .iter()
            .filter(|(voter, oldest_set)| agrees(*voter) && is_majority(oldest_set, &agrees));
        2 * counted.count() > self.voters.len()
    }

    /// Recomputes `nodes` after a voter set has changed.
    fn list_nodes(&mut self) {
        let all = self.voters.iter().flat_map(|(voter, oldest)| oldest.iter().chain([voter]));
        self.nodes = all.chain(&self.previous).copied().collect();
        self.nodes.sort_unstable();
        self.nodes.dedup();
    }
}

/// Whether more than half of these voters satisfy `agrees`.
pub(super) fn is_majority(voters: &[NodeId], agrees: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|voter| agrees(**voter)).count() > voters.len()
}
