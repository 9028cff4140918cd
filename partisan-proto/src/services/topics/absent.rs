//! Tracks the unreachable nodes, which may publish without this node noticing.
//!
//! A partitioned node keeps publishing. If the same incarnation returns, its server says that it
//! has published. But if it restarts first, the new incarnation knows nothing of that. So a server
//! remembers the unreachable nodes, and reports a gap when one returns as another incarnation. The
//! gap then comes after the last lost publication, so a subscriber that reloads its state on a gap
//! misses nothing.
//!
//! A *gap* tells subscribers that they may have missed an unknown number of publications. A
//! *goodbye* is the last message of a server that shuts down gracefully.

use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{Incarnation, NodeId, ProcessId};

/// The maximum number of absent nodes that a server remembers. Beyond that it forgets them, and
/// reports a gap.
pub(super) const MAX_ABSENT: usize = 1 << 16;

/// The nodes that are unreachable.
#[derive(Debug, Default)]
pub(super) struct Absent {
    nodes: OrderedMap<NodeId, Absence>,
    members: OrderedSet<NodeId>,
    /// The incarnations that have returned and have not started a server yet.
    returned: OrderedMap<NodeId, Incarnation>,
}

/// Why a node counts as absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// This incarnation was a member, but was already unreachable when the server learned of it.
    Unreached(Incarnation),
    /// Its server was lost without a goodbye.
    Lost,
    /// This server, in this incarnation of its node, has shut down gracefully.
    Stopped(ProcessId, Incarnation),
    /// The session with this incarnation has ended. It ran no topic server, but may start one.
    WithoutTopics(Incarnation),
}

/// What the return of a node means for the subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    None,
    Gap,
    /// A gap, unless the node's current incarnation [directly follows](super::restarts) the one in
    /// which this server has stopped.
    UnlessItFollows(ProcessId, Incarnation),
}

impl Absent {
    /// Records an absent node. Returns `true` if the table has overflowed, which requires a gap.
    pub(super) fn add(&mut self, node: NodeId, absence: Absence) -> bool {
        if matches!(absence, Absence::WithoutTopics(_) | Absence::Unreached(_))
            && (self.nodes.contains_key(&node) || !self.members.contains(&node))
        {
            return false;
        }
        let is_full = self.nodes.len() >= MAX_ABSENT;
        if is_full {
            self.nodes.clear();
        }
        self.nodes.insert(node, absence);
        is_full
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Whether this server has said goodbye, so that any further message from it is stale.
    pub(super) fn has_stopped(&self, server: ProcessId) -> bool {
        matches!(self.nodes.get(&server.node), Some(Absence::Stopped(it, _)) if *it == server)
    }

    /// Whether there is a member that this server has never been in contact with.
    pub(super) fn has_unreached(&self) -> bool {
        self.nodes.values().any(|absence| matches!(absence, Absence::Unreached(_)))
    }

    /// Updates the membership. Returns `true` if a lost node has left it. That node may never
    /// return, so its gap is due now.
    pub(super) fn on_members(
        &mut self,
        members: &OrderedMap<NodeId, Incarnation>,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> bool {
        let before = core::mem::replace(&mut self.members, members.keys().copied().collect());
        for (node, run) in members {
            if !before.contains(node) && !is_reachable(*node) {
                self.nodes.entry(*node).or_insert(Absence::Unreached(*run));
            }
        }

        let mut has_gap = false;
        for node in before.difference(&self.members) {
            // Under a partial view a stopped node leaves the membership. Keep its entry for when it
            // returns.
            if !matches!(self.nodes.get(node), Some(Absence::Stopped(..))) {
                has_gap |= self.nodes.remove(node) == Some(Absence::Lost);
            }
        }
        has_gap
    }

    /// Handles contact with the incarnation `run` of a node. `server` is its topic server, if it
    /// has one.
    pub(super) fn on_returned(
        &mut self,
        node: NodeId,
        run: Incarnation,
        server: Option<ProcessId>,
    ) -> Loss {
        let loss = match (self.nodes.get(&node).copied(), server) {
            (None, _) | (Some(Absence::WithoutTopics(_)), None) => return Loss::None,
            // The server has said goodbye, but its node is still shutting down.
            (Some(Absence::Stopped(_, last)), None) if last == run => return Loss::None,
            // Only the server has restarted, and its node does not know how often.
            (Some(Absence::Stopped(old, _)), Some(new)) if old.birth == new.birth => Loss::Gap,
            (Some(Absence::Stopped(old, last)), _) => Loss::UnlessItFollows(old, last),
            (Some(Absence::Unreached(last) | Absence::WithoutTopics(last)), _) if last == run => {
                Loss::None
            }
            (Some(_), _) => Loss::Gap,
        };

        self.nodes.remove(&node);
        if server.is_none() {
            if self.returned.len() >= MAX_ABSENT {
                self.returned.clear();
            }
            self.returned.insert(node, run);
        }
        loss
    }

    /// Handles a new server. Returns whether the earlier runs of its node are accounted for, because the node was
    /// absent and has returned before.
    pub(super) fn take_returned(&mut self, server: ProcessId) -> bool {
        self.returned.remove(&server.node).is_some_and(|run| server.birth <= run)
    }
}
