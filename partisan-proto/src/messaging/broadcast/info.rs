//! Information about broadcasts that the application can request.

use alloc::vec::Vec;

use crate::types::NodeId;

/// Counters of broadcast events since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct BroadcastCounters {
    /// Messages that this node broadcast.
    pub sent: u64,
    /// Messages that arrived for the first time.
    pub received: u64,
    /// Messages delivered to their handlers, including this node's own.
    pub delivered: u64,
    /// Messages whose handler this node does not have. They are forwarded.
    pub unhandled: u64,
    /// Payloads sent to neighbors. The relative message redundancy of the Plumtree paper is the sum
    /// of this counter over all nodes, divided by the deliveries at nodes other than the origin,
    /// minus one.
    pub payloads: u64,
    /// Payloads that could not be sent at once, because the neighbor gave no credit, or its lane was
    /// congested or not open.
    #[doc(alias = "deferred")]
    pub held_back: u64,
    /// Payloads that had arrived before.
    pub duplicates: u64,
    /// Messages announced to neighbors by IHAVE (lazy push).
    pub announced: u64,
    /// IHAVE entries received.
    pub announcements: u64,
    /// Messages requested from neighbors by GRAFT.
    pub grafts: u64,
    /// Requested messages that also arrived without the request.
    pub spurious_grafts: u64,
    /// Messages that neighbors requested and that this node did not have.
    pub not_found: u64,
    /// Messages that were announced, but that no neighbor could supply.
    pub given_up: u64,
    /// Messages that will never arrive
    /// ([`Notification::BroadcastsMissed`](crate::Notification::BroadcastsMissed)).
    pub missed: u64,
    /// PRUNE messages sent, which remove redundant links from a tree.
    pub prunes: u64,
    /// Links added to a tree by Plumtree's optimization, because they offer a shorter path.
    pub optimized: u64,
    /// Heartbeats sent, one for each link.
    pub heartbeats: u64,
    /// Messages with a forged origin, among them those that claim to come from this node.
    /// A malformed batch also counts as one.
    pub forged: u64,
    /// Messages that a handler reported as invalid.
    pub invalid: u64,
    /// Queries to an application store that timed out or failed.
    pub failed_questions: u64,
    /// Messages evicted from the cache before their age limit, because it was full.
    #[doc(alias = "evicted")]
    pub crowded_out: u64,
    /// Senders whose deduplication state was evicted because of `max_origins`.
    pub forgotten_origins: u64,
    /// Gaps in senders' sequence numbers that are no longer tracked because of `max_gaps`.
    pub forgotten_gaps: u64,
    /// Anti-entropy exchanges started.
    pub exchanges: u64,
    /// Exchanges that succeeded.
    pub exchanges_done: u64,
    /// Exchanges that ended in any other way.
    pub exchanges_failed: u64,
    /// Attempts to broadcast that met backpressure.
    pub refused: u64,
    /// How often a slow neighbor, subscriber or store was skipped.
    pub skipped: u64,
}

/// The state of a node's flow control for broadcasts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BroadcastFlow {
    /// The node whose link, subscriber or store currently holds this node's broadcasts back.
    pub held_back_by: Option<NodeId>,
    /// The neighbors that are skipped, and this node itself if one of its subscribers or stores is.
    pub skipped: Vec<NodeId>,
    /// The memory of the messages that this node keeps until its neighbors acknowledge them, in bytes.
    pub unacknowledged_bytes: u64,
}

/// One node's view of the tree that carries a sender's messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BroadcastTree {
    /// Whether this is the sender's own tree; otherwise it is the shared one.
    pub own: bool,
    /// The root, whose heartbeats shape the tree. `None` without heartbeats.
    pub root: Option<NodeId>,
    /// The neighbor that delivers the messages; `None` at the root.
    pub parent: Option<NodeId>,
    /// The distance to the root, in hops.
    pub hops: u8,
    /// The eager push peers, which receive payloads.
    pub eager: Vec<NodeId>,
    /// The lazy push peers, which receive IHAVE announcements.
    pub lazy: Vec<NodeId>,
}
