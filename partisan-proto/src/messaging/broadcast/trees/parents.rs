//! Parent selection in a full mesh.
//!
//! Among busy nodes with low latency, scheduling noise decides which copy of a heartbeat arrives
//! first. Following the first copies gives paths of ten or more hops among 30 nodes, and those
//! paths are not fast for later messages. So a node holds a new heartbeat for [`HOP_WAIT`], unless
//! it comes directly from the root. It then treats the copy with the fewest hops as the first. The
//! current parent wins ties, which keeps the tree stable.
//!
//! To the rest of the node this looks like extra latency on some links, because the messages of one
//! link about one tree stay in FIFO order. The cost is that heartbeats spread more slowly, and that
//! the chosen path may be up to [`HOP_WAIT`] slower per hop. With partial views there are few paths
//! to choose from, so the fastest one wins.

use alloc::vec::Vec;

use super::Trees;
use crate::messaging::broadcast::env::Env;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};
use crate::wire::{Heartbeat, TreeId};

/// How long a node waits for a copy of a heartbeat with fewer hops.
const HOP_WAIT: Duration = Duration::from_millis(10);

/// For each tree, the deadline of the wait and the held heartbeats in order of arrival.
#[derive(Debug, Default)]
pub(super) struct HeldHeartbeats(OrderedMap<TreeId, (Instant, Vec<(NodeId, Heartbeat)>)>);

impl HeldHeartbeats {
    /// When the next wait ends.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.values().map(|(due, _)| *due).min()
    }

    /// Drops the held heartbeats of a disconnected neighbor.
    pub(super) fn remove_peer(&mut self, node: NodeId) {
        self.0.values_mut().for_each(|(_, copies)| copies.retain(|(from, _)| *from != node));
    }
}

impl Trees {
    /// Handles a heartbeat from a link, now or after the wait for other copies.
    pub(super) fn apply_or_hold_heartbeat(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        heartbeat: Heartbeat,
    ) {
        let id = if heartbeat.own { TreeId::Own(heartbeat.root) } else { TreeId::Shared };
        // In a full mesh, other copies may offer a better parent, unless the root sent this one.
        let has_choice = cx.config.manager.is_full_mesh() && heartbeat.hops > 0;
        let link_count = self.shared.links().len();

        if let Some((_, copies)) = self.held_heartbeats.0.get_mut(&id) {
            copies.push((from, heartbeat));
            // Stop waiting if this copy is from the root, or if there is one copy per link.
            if !has_choice || copies.len() >= link_count {
                self.release(cx, id);
            }
        } else if has_choice
            && link_count > 1
            && self.held_heartbeats.0.len() <= cx.config.broadcast.max_own_trees
            && self.is_newer(cx, heartbeat)
        {
            // This is the first copy of a new heartbeat, so wait for the others.
            self.held_heartbeats.0.insert(id, (cx.now + HOP_WAIT, alloc::vec![(from, heartbeat)]));
        } else {
            self.apply_heartbeat(cx, from, heartbeat);
        }
    }

    /// Releases the held heartbeats whose deadline has passed.
    pub(crate) fn release_due(&mut self, cx: &mut Env<'_>) {
        let due = self.held_heartbeats.0.iter().filter(|(_, (due, _))| *due <= cx.now);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.release(cx, id);
        }
    }

    /// Processes the held heartbeats of a tree, the best copy first. GRAFT and PRUNE also call
    /// this, because a heartbeat that arrived before them would otherwise undo their effect.
    pub(super) fn release(&mut self, cx: &mut Env<'_>, id: TreeId) {
        let Some((_, mut copies)) = self.held_heartbeats.0.remove(&id) else { return };
        if let Some(best) = best_copy(&copies, self.tree(id).and_then(|tree| tree.parent)) {
            copies[..=best].rotate_right(1);
        }
        for (from, heartbeat) in copies {
            self.apply_heartbeat(cx, from, heartbeat);
        }
    }
}

/// The index of the best copy of the first heartbeat. Only each link's first entry is eligible,
/// which preserves the FIFO order per link.
fn best_copy(copies: &[(NodeId, Heartbeat)], parent: Option<NodeId>) -> Option<usize> {
    let (_, first) = copies.first()?;
    let can_move = |index: &usize| {
        let (from, copy) = copies[*index];
        (copy.root, copy.number) == (first.root, first.number)
            && copies[..*index].iter().all(|(other, _)| *other != from)
    };
    let rank = |index: &usize| (copies[*index].1.hops, Some(copies[*index].0) != parent);
    (0..copies.len()).filter(can_move).min_by_key(rank)
}
