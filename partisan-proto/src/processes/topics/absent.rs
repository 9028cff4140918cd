//! The nodes that may publish without this node hearing of it.
//!
//! A node that is cut off goes on publishing. If the same run comes back, its server says so. If
//! that run ends first, the next one knows nothing of it. So a server remembers the nodes that are
//! out of touch, and tells of a gap when one comes back as another run. The gap then follows the
//! last loss, and a subscriber that reads the present state after it has missed nothing.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::types::{Incarnation, NodeId};

/// The most absent nodes that a server remembers. Beyond that it forgets them, and tells of a gap.
pub(super) const MAX_ABSENT: usize = 1 << 16;

/// The nodes that are out of touch.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// The members that were not in touch when this server learned of them, with their run then; and
    /// the nodes whose server was lost without a goodbye, with `None`.
    nodes: BTreeMap<NodeId, Option<Incarnation>>,
    members: BTreeSet<NodeId>,
}

impl Absent {
    /// The server of a node was lost without a goodbye.
    pub(super) fn on_lost(&mut self, node: NodeId) {
        if self.nodes.len() >= MAX_ABSENT {
            // The loss of this server is a gap itself.
            self.nodes.clear();
        }
        self.nodes.insert(node, None);
    }

    /// These are the members now. Returns whether there is a gap: a lost node is none any more, so it
    /// may never come back.
    pub(super) fn on_members(
        &mut self,
        members: &BTreeMap<NodeId, Incarnation>,
        is_in_touch: impl Fn(NodeId) -> bool,
    ) -> bool {
        let before = core::mem::replace(&mut self.members, members.keys().copied().collect());
        for node in self.members.difference(&before).filter(|node| !is_in_touch(**node)) {
            self.nodes.entry(*node).or_insert_with(|| members.get(node).copied());
        }
        let left = before.difference(&self.members);
        left.filter(|node| self.nodes.remove(node) == Some(None)).count() > 0
    }

    /// This server has met the server of a node, or has learned that it has none. Returns whether
    /// there is a gap.
    pub(super) fn on_back(&mut self, node: NodeId, run: Incarnation) -> bool {
        self.nodes.remove(&node).is_some_and(|known| known != Some(run))
    }
}
