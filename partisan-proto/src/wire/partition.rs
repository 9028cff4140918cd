//! The messages that start and end injected network partitions (fault injection).

use core::fmt;

use serde::{Deserialize, Serialize};

use super::Bounded;
use crate::types::{Incarnation, NodeId};

/// The maximum number of injected partitions that a node may be part of at the same time.
pub const MAX_PARTITIONS: usize = 64;

/// Identifies an injected partition uniquely within a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct PartitionId {
    /// The node at which the partition was injected.
    pub origin: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
    /// The number of the partition among those that this incarnation injected.
    pub number: u32,
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.origin, self.incarnation, self.number)
    }
}

/// The messages of injected partitions: see `messaging::partitions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub enum PartitionMessage {
    /// The receiver joins the partition: it stops sending to its neighbors.
    Inject {
        /// The partition.
        id: PartitionId,
        /// How many more hops the message may make.
        ttl: u8,
    },
    /// The partition has healed.
    Resolve {
        /// The partition.
        id: PartitionId,
        /// How many more hops the message may make.
        ttl: u8,
    },
    /// Sent to a new neighbor: the partitions that the sender is part of. The receiver replies with
    /// `Resolve` for those that have already healed.
    Active(Bounded<PartitionId, MAX_PARTITIONS>),
}
