//! The nodes that may publish without this node hearing of it.
//!
//! A node that is cut off goes on publishing. If the same run comes back, its server says so. If
//! that run ends first, the next one knows nothing of it. So a server remembers the nodes that are
//! out of touch, and tells of a gap when one comes back as another run. The gap then follows the
//! last loss, and a subscriber that reads the present state after it has missed nothing.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::types::{Incarnation, NodeId, ProcessId};

/// The most absent nodes that a server remembers. Beyond that it forgets them, and tells of a gap.
pub(super) const MAX_ABSENT: usize = 1 << 16;

/// The nodes that are out of touch.
#[derive(Debug, Default)]
pub(super) struct Absent {
    nodes: BTreeMap<NodeId, Absence>,
    members: BTreeSet<NodeId>,
}

/// How a node got out of touch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// It was a member in this run when the server learned of it, and was not in touch.
    Unreached(Incarnation),
    /// Its server was lost without a goodbye.
    Lost,
    /// This server of this run has said goodbye.
    Stopped(ProcessId, Incarnation),
    /// Its session ended in this run, which had no server until then.
    WithoutTopics(Incarnation),
}

/// What the return of a node means for the subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    None,
    Gap,
    /// A gap, unless the present run of the node [follows](super::restarts) this one.
    UnlessItFollows(Incarnation),
}

impl Absent {
    /// Notes that a node is out of touch. Returns whether there is a gap: too many are.
    pub(super) fn add(&mut self, node: NodeId, absence: Absence) -> bool {
        if matches!(absence, Absence::WithoutTopics(_))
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

    /// Whether this server has said goodbye, so that all news of it are old.
    pub(super) fn has_stopped(&self, server: ProcessId) -> bool {
        matches!(self.nodes.get(&server.node), Some(Absence::Stopped(it, _)) if *it == server)
    }

    /// These are the members now. Returns whether there is a gap: a lost node is none any more, so it
    /// may never come back.
    pub(super) fn on_members(
        &mut self,
        members: &BTreeMap<NodeId, Incarnation>,
        is_in_touch: impl Fn(NodeId) -> bool,
    ) -> bool {
        let before = core::mem::replace(&mut self.members, members.keys().copied().collect());
        for (node, run) in members {
            if !before.contains(node) && !is_in_touch(*node) {
                self.nodes.entry(*node).or_insert(Absence::Unreached(*run));
            }
        }
        let mut has_gap = false;
        for node in before.difference(&self.members) {
            // Under a partial view a node that stops is no member until it is back.
            if !matches!(self.nodes.get(node), Some(Absence::Stopped(..))) {
                has_gap |= self.nodes.remove(node) == Some(Absence::Lost);
            }
        }
        has_gap
    }

    /// This server has met the server of a node in this run, or has learned that it has none.
    pub(super) fn on_back(
        &mut self,
        node: NodeId,
        run: Incarnation,
        server: Option<ProcessId>,
    ) -> Loss {
        let loss = match (self.nodes.get(&node).copied(), server) {
            (None, _) | (Some(Absence::WithoutTopics(_)), None) => return Loss::None,
            // The node has not ended yet.
            (Some(Absence::Stopped(_, last)), None) if last == run => return Loss::None,
            // Only the server has restarted, and its node does not know how often.
            (Some(Absence::Stopped(old, _)), Some(new)) if old.birth == new.birth => Loss::Gap,
            (Some(Absence::Stopped(_, last)), _) => Loss::UnlessItFollows(last),
            (Some(Absence::Unreached(last) | Absence::WithoutTopics(last)), _) if last == run => {
                Loss::None
            }
            (Some(_), _) => Loss::Gap,
        };
        self.nodes.remove(&node);
        loss
    }
}
