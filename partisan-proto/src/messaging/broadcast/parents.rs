//! The choice of a parent in a full mesh.
//!
//! Between busy nodes that are close together, chance decides which copy of a heartbeat arrives first:
//! it depends on which node happens to run. The chain of such first copies has ten hops and more among
//! 30 nodes, and the next messages have no such luck on it. So a node holds a new heartbeat for
//! [`HOP_WAIT`], unless it comes from the root itself. Of the copies that have arrived by then, the one
//! with the fewest hops counts as the first. Among equal ones that of the present parent wins, which
//! keeps the tree steady.
//!
//! To the rest of the node this looks like a delay on some links: the messages of one link about one
//! tree keep their order. The price is that a heartbeat takes longer, and that a path may be chosen
//! although it is up to [`HOP_WAIT`] slower for each hop. Under partial views there are few paths to
//! choose from, and the fastest one counts.

use alloc::vec::Vec;

use super::engine::Engine;
use crate::interface::Context;
use crate::types::ordered::OrderedMap;
use crate::types::{Duration, Instant, NodeId};
use crate::wire::{Heartbeat, TreeId};

/// How long a node waits for a copy of a heartbeat with fewer hops.
const HOP_WAIT: Duration = Duration::from_millis(10);

/// The heartbeats that are held for each tree, in the order of arrival, and the end of the wait.
#[derive(Debug, Default)]
pub(super) struct HeldHeartbeats(OrderedMap<TreeId, (Instant, Vec<(NodeId, Heartbeat)>)>);

impl HeldHeartbeats {
    /// When the next wait ends.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.values().map(|(due, _)| *due).min()
    }

    /// Drops the heartbeats of a neighbor that is gone.
    pub(super) fn forget_peer(&mut self, node: NodeId) {
        self.0.values_mut().for_each(|(_, copies)| copies.retain(|(from, _)| *from != node));
    }
}

impl Engine {
    /// Handles a heartbeat from a link, now or after the wait for other copies.
    pub(super) fn hear_or_hold(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        heartbeat: Heartbeat,
    ) {
        let id = if heartbeat.own { TreeId::Own(heartbeat.root) } else { TreeId::Shared };
        let has_choice = cx.config.manager.is_full_mesh() && heartbeat.hops > 0;
        if let Some((_, copies)) = self.held.0.get_mut(&id) {
            copies.push((from, heartbeat));
            if !has_choice || copies.len() >= self.links.len() {
                self.release(cx, id);
            }
        } else if has_choice
            && self.links.len() > 1
            && self.held.0.len() <= cx.config.broadcast.max_own_trees
            && self.is_newer(cx, heartbeat)
        {
            self.held.0.insert(id, (cx.now + HOP_WAIT, alloc::vec![(from, heartbeat)]));
            self.set_graft_timer(cx);
        } else {
            self.heard(cx, from, heartbeat);
        }
    }

    /// Ends the waits whose time has come.
    pub(super) fn release_due(&mut self, cx: &mut Context<'_>) {
        let due = self.held.0.iter().filter(|(_, (due, _))| *due <= cx.now);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.release(cx, id);
        }
    }

    /// Handles the heartbeats that are held for a tree, the best copy first. A graft or a prune ends
    /// the wait too, since it must not overtake them.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, id: TreeId) {
        let Some((_, mut copies)) = self.held.0.remove(&id) else { return };
        if let Some(best) = best_copy(&copies, self.tree(id).and_then(|tree| tree.parent)) {
            copies[..=best].rotate_right(1);
        }
        for (from, heartbeat) in copies {
            self.heard(cx, from, heartbeat);
        }
        self.set_graft_timer(cx);
    }
}

/// The place of the best copy of the first heartbeat. Only the first entry of each link can move.
fn best_copy(copies: &[(NodeId, Heartbeat)], parent: Option<NodeId>) -> Option<usize> {
    let (_, first) = copies.first()?;
    let can_move = |place: &usize| {
        let (from, copy) = copies[*place];
        (copy.root, copy.number) == (first.root, first.number)
            && copies[..*place].iter().all(|(other, _)| *other != from)
    };
    let rank = |place: &usize| (copies[*place].1.hops, Some(copies[*place].0) != parent);
    (0..copies.len()).filter(can_move).min_by_key(rank)
}
