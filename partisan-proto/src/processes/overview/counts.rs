//! The totals of groups and topics. The services export these types.

use serde::{Deserialize, Serialize};

/// How many groups and members a node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupCounts {
    /// The groups of the cluster that have a member.
    pub groups: usize,
    /// Their members. A process counts once for each of its groups.
    pub members: usize,
    /// The members on this node.
    pub local_members: usize,
    /// The followers and watchers on this node, once for each group.
    pub followers: usize,
}

/// How many topics and subscribers a node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicCounts {
    /// The topics of the cluster.
    pub topics: usize,
    /// The topics that have a subscriber on this node.
    pub local_topics: usize,
    /// The subscribers on this node. A process counts once for each of its topics.
    pub subscribers: usize,
    /// The other nodes with topics.
    pub nodes: usize,
}
