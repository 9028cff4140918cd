//! The paper's rules for eager and lazy links.
//!
//! | In the paper | Here |
//! |---|---|
//! | `EagerPush`, `LazyPush` | [`Trees::eager_push`] chooses between them |
//! | `Receive(GOSSIP)` | [`Trees::on_new_message`], [`Trees::on_duplicate`] |
//! | `Receive(PRUNE)`, `Receive(GRAFT)` | [`Trees::on_prune`], [`Trees::on_graft`] |
//! | `Receive(IHAVE)`, `Timer` | `Repair` keeps the `missing` set, and its timer leads to [`Trees::graft`] |
//! | `NeighborUp`, `NeighborDown` | [`Trees::add_link`], [`Trees::remove_link`] |
//! | `Optimization` | [`Trees::optimize`] |

use alloc::vec::Vec;

use super::Trees;
use crate::messaging::broadcast::control::{is_control, is_flooded};
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::FirstSender;
use crate::types::log::{Field, Scope, Value, debug};
use crate::types::{Bounded, Instance, NodeId};
use crate::wire::{BroadcastMessage, Graft, PlumtreeMessage, TreeId};

/// How many duplicates a grafted link may deliver before it is pruned. The same limit applies to
/// the parent if a grafted link is faster. Only a high-throughput sender exceeds it between two
/// heartbeats.
const MAX_DUPLICATES: u8 = 16;

impl Trees {
    /// Returns whether a link gets the payload of a message. The other links get an IHAVE.
    pub(crate) fn eager_push<'a>(
        &'a self,
        cx: &Env<'_>,
        message: &BroadcastMessage,
    ) -> impl Fn(NodeId) -> bool + use<'a> {
        let (id, tree) = self.resolve(message.own, message.id.origin);
        let uses_new_links = is_control(message.handler) && !is_shaped_by_messages(cx, id);
        let uses_all_links = uses_new_links && is_flooded(message);
        move |node| {
            uses_all_links || tree.is_eager(node) || (uses_new_links && tree.is_new_link(node))
        }
    }

    /// Handles the first copy of a message. `shortest` is the neighbor whose IHAVE for it showed the fewest
    /// hops, with their number.
    pub(crate) fn on_new_message(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        message: &BroadcastMessage,
        shortest: Option<(u8, NodeId)>,
    ) {
        let (id, _) = self.resolve(message.own, message.id.origin);
        let Some(tree) = self.tree_mut(id) else { return };
        // After a pause, no earlier PRUNE is in flight, so the next duplicate gets one at once. If
        // there are heartbeats, they reset the counts.
        let config = &cx.config.broadcast;
        if !config.heartbeats && cx.now.since(tree.used) >= config.graft_timeout {
            tree.forget_duplicates();
        }
        tree.used = cx.now;
        if tree.is_orphan(cx.me.instance) {
            tree.attach(from);
        }

        // If heartbeats shape the tree, a message does not make its link eager, because it
        // may have been sent before the heartbeat that made the link lazy.
        if is_shaped_by_messages(cx, id) {
            tree.promote(from);
            if let Some((hops, node)) = shortest {
                self.optimize(cx, id, (from, message.hops), (node, hops));
            }
        }
    }

    /// Plumtree's tree optimization: switches the parent to a neighbor whose IHAVE shows a path
    /// from the origin that is shorter by at least `optimize_threshold` hops.
    fn optimize(
        &mut self,
        cx: &mut Env<'_>,
        id: TreeId,
        (from, hops): (NodeId, u8),
        (better, better_hops): (NodeId, u8),
    ) {
        let threshold = cx.config.broadcast.optimize_threshold;
        let is_shorter = better != from && better_hops < hops && hops - better_hops >= threshold;
        if !is_shorter || !self.shared.has_link(better) {
            return;
        }

        let Some(tree) = self.tree_mut(id) else { return };
        tree.attach(better);
        let demoted = tree.demote(from);
        cx.counters.optimized += 1;
        send_graft(cx, better, id, "it has a shorter path");
        if demoted {
            send_prune(cx, from, id, "another link has a shorter path");
        }
    }

    /// Handles a further copy of a message.
    pub(crate) fn on_duplicate(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        message: &BroadcastMessage,
        first: FirstSender,
    ) {
        let (id, _) = self.resolve(message.own, message.id.origin);
        if is_shaped_by_messages(cx, id) {
            self.prune(cx, from, id, first);
        } else if !is_control(message.handler) {
            self.prune_graft(cx, from, id, first.neighbor());
        }
    }

    /// Prunes a link whose message had already arrived on another eager link, or is this node's own.
    fn prune(&mut self, cx: &mut Env<'_>, from: NodeId, id: TreeId, first: FirstSender) {
        let Some(tree) = self.tree_mut(id) else { return };
        let is_redundant = match first {
            FirstSender::ThisNode => true,
            FirstSender::Neighbor(via) => via != from && tree.is_eager(via),
            // The first copy may have come on this very link.
            FirstSender::Forgotten => false,
        };
        // If the link is already lazy at this end, a PRUNE is probably in flight, so back off.
        let is_due = tree.is_eager(from) || tree.count_duplicate(from).is_power_of_two();

        if is_redundant && is_due && tree.demote(from) {
            if tree.parent == Some(from) {
                tree.parent = first.neighbor();
            }
            send_prune(cx, from, id, "it sent a duplicate");
        }
    }

    /// Prunes redundant links from a tree that heartbeats shape.
    ///
    /// Duplicates show that a GRAFT was unnecessary. If two links both deliver many messages, this
    /// prunes the slower one. A few duplicates are tolerated, because the next heartbeat repairs
    /// the tree, and until then the second link lowers latency.
    ///
    /// A duplicate on a lazy link can mean that a GRAFT and a PRUNE crossed, leaving the other end
    /// eager. This repeats the PRUNE, but no sooner than `graft_timeout` after the last heartbeat,
    /// because the neighbor may not have received that heartbeat yet.
    fn prune_graft(&mut self, cx: &mut Env<'_>, from: NodeId, id: TreeId, via: Option<NodeId>) {
        let Some(tree) = self.tree_mut(id) else { return };
        // `faster` is a grafted link that delivered the message before the parent did.
        let faster = via.filter(|via| *via != from && tree.is_grafted(*via));
        let faster = faster.filter(|_| tree.parent == Some(from));

        let is_redundant = if !tree.is_eager(from) {
            let is_settled =
                cx.now.since(tree.last_heartbeat_at) >= cx.config.broadcast.graft_timeout;
            // Messages in flight still arrive after a PRUNE, so back off exponentially: repeat it
            // only at the 1st, 2nd, 4th, 8th, ... duplicate.
            is_settled && tree.count_duplicate(from).is_power_of_two()
        } else if tree.is_grafted(from) || faster.is_some() {
            tree.count_duplicate(from) > MAX_DUPLICATES
        } else {
            false
        };

        if is_redundant && tree.demote(from) {
            if let Some(faster) = faster {
                tree.attach(faster);
            }
            send_prune(cx, from, id, "it keeps sending duplicates");
        }
    }

    /// Handles PRUNE: the neighbor wants IHAVEs instead of payloads.
    pub(crate) fn on_prune(&mut self, cx: &mut Env<'_>, from: NodeId, id: TreeId) {
        if !self.shared.has_link(from) {
            return;
        }
        self.release(cx, id);
        let Some(tree) = self.tree_mut(id) else { return };
        if tree.is_eager(from) && !tree.demote(from) {
            // This is the node's only eager link, so it must remain eager at both ends.
            return send_graft(cx, from, id, "the peer pruned the only eager link");
        }
        if tree.parent == Some(from) {
            tree.parent = None;
        }
    }

    /// Handles GRAFT: the neighbor wants payloads instead of IHAVEs.
    pub(crate) fn on_graft(&mut self, cx: &mut Env<'_>, from: NodeId, id: TreeId) {
        self.release(cx, id);
        if let Some(tree) = self.tree_mut(id) {
            tree.graft(from);
        }
    }

    /// Makes the link eager on which this node sends a GRAFT. The parent stays eager too.
    pub(crate) fn graft(&mut self, cx: &Env<'_>, node: NodeId, id: TreeId) {
        let Some(tree) = self.tree_mut(id) else { return };
        tree.graft(node);
        if tree.is_orphan(cx.me.instance) {
            tree.attach(node);
        }
    }

    /// Grafts a former supplier, unless heartbeats repair the origin's tree. Duplicates may have pruned all other
    /// paths while the supplier replaced them.
    pub(crate) fn on_supplier_ended(&mut self, cx: &mut Env<'_>, origin: Instance, node: NodeId) {
        let (id, tree) = self.resolve(true, origin);
        if is_shaped_by_messages(cx, id) && tree.has_link(node) {
            self.graft(cx, node, id);
            send_graft(cx, node, id, "it was the supplier");
        }
    }

    /// Adds a link to every tree. Returns those that need a GRAFT: the link may be the only path to this
    /// node, even if the neighbor has other eager links.
    pub(crate) fn add_link(&mut self, cx: &Env<'_>, node: NodeId) -> Vec<TreeId> {
        let mut ids = self.tree_ids();
        ids.retain(|id| {
            let flood = *id == TreeId::Shared && !cx.config.broadcast.heartbeats;
            let Some(tree) = self.tree_mut(*id) else { return false };
            let eager = tree.add(node, flood);
            eager && tree.root.is_some_and(|root| root != cx.me.instance)
        });
        ids
    }

    /// Removes a link from every tree. Returns those in which it led to the parent.
    pub(crate) fn remove_link(&mut self, cx: &mut Env<'_>, node: NodeId) -> Vec<TreeId> {
        self.held_heartbeats.remove_peer(node);
        let mut ids = self.tree_ids();
        ids.retain(|id| self.tree_mut(*id).is_some_and(|tree| tree.remove(node)));
        ids.iter().for_each(|id| self.reattach(cx, *id, node));
        ids
    }

    /// Gives a new link the roles of the one that it replaces.
    pub(crate) fn replace_link(&mut self, gone: NodeId, node: NodeId) {
        self.held_heartbeats.remove_peer(gone);
        self.shared.replace(gone, node);
        self.own.values_mut().for_each(|tree| tree.replace(gone, node));
    }
}

impl Field for TreeId {
    fn value(&self, scope: &dyn Scope) -> Value {
        match self {
            Self::Shared => "shared".value(scope),
            Self::Own(origin) => origin.value(scope),
        }
    }
}

/// Whether payloads and PRUNEs shape this tree, as in the paper. They do for per-sender trees,
/// and for the shared tree when heartbeats are disabled.
fn is_shaped_by_messages(cx: &Env<'_>, tree: TreeId) -> bool {
    !cx.config.broadcast.heartbeats || tree != TreeId::Shared
}

/// Sends a GRAFT that requests no messages and only makes the link eager.
pub(crate) fn send_graft(cx: &mut Env<'_>, node: NodeId, tree: TreeId, reason: &'static str) {
    debug!(cx, "link grafted", peer = node, tree = tree, reason = reason);
    let graft = Graft { tree: Some(tree), wanted: Bounded::new() };
    cx.send_plumtree(node, PlumtreeMessage::Graft(graft.into()));
}

pub(super) fn send_prune(cx: &mut Env<'_>, node: NodeId, tree: TreeId, reason: &'static str) {
    debug!(cx, "link pruned", peer = node, tree = tree, reason = reason);
    cx.counters.prunes += 1;
    cx.send_plumtree(node, PlumtreeMessage::Prune(tree));
}
