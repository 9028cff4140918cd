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
    /// Each of the node's own voters, with the voters of the oldest voter set that it serves.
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

    /// Notes the options of a node. They stay when its session ends, for the votes that it has given.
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

    /// Whether the nodes for which `has` holds are a quorum.
    pub(super) fn is_met(&self, has: impl Fn(NodeId) -> bool) -> bool {
        let counts = |(voter, oldest): &&(_, Vec<_>)| has(*voter) && is_majority(oldest, &has);
        2 * self.voters.iter().filter(counts).count() > self.voters.len()
    }

    fn list_nodes(&mut self) {
        let all = self.voters.iter().flat_map(|(voter, oldest)| oldest.iter().chain([voter]));
        self.nodes = all.chain(&self.previous).copied().collect();
        self.nodes.sort_unstable();
        self.nodes.dedup();
    }
}

/// Whether `has` holds for more than half of these voters.
pub(super) fn is_majority(voters: &[NodeId], has: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|voter| has(**voter)).count() > voters.len()
}
