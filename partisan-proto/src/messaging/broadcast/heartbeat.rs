//! Heartbeats: how the shared tree and the senders' own trees get their shape.
//!
//! A heartbeat is a message without content that the root of a tree floods over every link. Each
//! node takes the neighbor that delivered it first as its parent, and marks this in the copy that
//! it sends to that neighbor. A link is eager if one end is the other's parent. So both ends of a
//! link agree on its state once their copies have crossed. The eager links form a tree of the
//! fastest paths from the root, and each heartbeat repairs earlier errors. Payloads do not change
//! the tree, and each node receives exactly one copy. In a full mesh a path with fewer hops may be
//! a little slower: see [`parents`](super::parents).
//!
//! The shared tree has one *broadcast root*. A node that broadcasts becomes the root if there is
//! none, or if the present root has been silent for too long. Of several roots, the one with the
//! lowest identifier remains. A node that broadcasts repeatedly floods heartbeats of its own and
//! sends its messages along that tree, unless it is the broadcast root.

use alloc::vec::Vec;
use core::hash::Hash;

use super::engine::Engine;
use super::tree::Tree;
use crate::config::OwnTrees;
use crate::interface::{BroadcastTimer, Context};
use crate::types::planted::Bug;
use crate::types::{Bounded, Duration, HandlerId, Instance, Instant, NodeId};
use crate::wire::{ControlMessage, Heartbeat, MAX_HEARTBEATS, PlumtreeMessage, TreeId};

/// How long a sender's new tree may take to form before messages use it.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// This node's part in choosing the broadcast root.
#[derive(Debug, Default, Hash)]
pub(super) struct RootState {
    /// Whether this node is the broadcast root.
    is_root: bool,
    /// The number of this node's last heartbeat, in the shared tree or its own.
    pub(super) last_number: u64,
    /// Whether the heartbeat timer is set.
    waiting: bool,
}

/// This node as a sender.
#[derive(Debug, Default, Hash)]
pub(super) struct Sender {
    /// When it sent its last message.
    last: Option<Instant>,
    /// From when on messages use this node's own tree.
    ready: Instant,
    /// Whether the timer that renews this node's own tree is set.
    renewing: bool,
}

/// How a heartbeat compares with the newest one known of its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    Older,
    Present,
    Newer,
}

impl Engine {
    fn has_live_root(&self, cx: &Context<'_>) -> bool {
        let silent = cx.now.since(self.shared.heard) >= root_timeout(cx);
        self.root_state.is_root
            || (!silent && self.shared.root.is_some_and(|r| r != cx.me.instance))
    }

    /// Whether there is no broadcast root, or it has missed a heartbeat.
    fn is_overdue(&self, cx: &Context<'_>) -> bool {
        !self.has_live_root(cx)
            || (!self.root_state.is_root && has_missed_heartbeat(cx, &self.shared))
    }

    /// Called after this node has sent a message. Makes sure that the shared tree has a root, and
    /// creates a tree for this sender if it broadcasts repeatedly.
    pub(super) fn shape_after_send(&mut self, cx: &mut Context<'_>, handler: HandlerId) {
        self.ensure_root(cx);
        self.ensure_root_timer(cx);
        if self.handlers.get(handler).is_some_and(|it| it.is_rare) {
            return;
        }
        let config = &cx.config.broadcast;
        let last = self.sender.last.replace(cx.now);
        let repeats = match config.own_trees {
            OwnTrees::Never => false,
            OwnTrees::Repeating => last.is_some_and(|at| cx.now.since(at) < config.repeat_window),
            OwnTrees::Always => last.is_some(),
        };
        if repeats && !self.root_state.is_root && !self.sender.renewing {
            self.grow_own_tree(cx);
        }
    }

    /// Makes this node the broadcast root, unless there is a live one.
    pub(super) fn ensure_root(&mut self, cx: &mut Context<'_>) {
        if cx.config.broadcast.heartbeats && !self.has_live_root(cx) {
            self.become_root(cx);
        }
    }

    /// Whether this node's next message uses its own tree.
    pub(super) fn has_ready_tree(&self, cx: &Context<'_>) -> bool {
        cx.now >= self.sender.ready && self.own.contains_key(&cx.me.instance)
    }

    fn grow_own_tree(&mut self, cx: &mut Context<'_>) {
        let me = cx.me.instance;
        if !self.own.contains_key(&me) {
            if !self.make_room_for_tree(cx) {
                return;
            }
            self.own.insert(me, self.shared.alike());
            self.sender.ready = cx.now + SETTLE_TIME;
        }
        self.sender.renewing = true;
        self.tidy_later(cx);
        self.send_new_heartbeat(cx, TreeId::Own(me));
        self.set_own_timer(cx);
    }

    fn set_own_timer(&mut self, cx: &mut Context<'_>) {
        let after = self.jittered(cx.config.broadcast.heartbeat_interval);
        Self::set_timer(cx, BroadcastTimer::OwnTree, after);
    }

    /// Sends the next heartbeat of this node's own tree, or removes the tree if it is unused.
    pub(super) fn renew_own_tree(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.broadcast;
        let most = match config.own_trees {
            OwnTrees::Always => config.idle_timeout,
            OwnTrees::Never | OwnTrees::Repeating => config.repeat_window,
        };
        let me = cx.me.instance;
        let used = self.sender.last.is_some_and(|at| cx.now.since(at) < most);
        if !used || self.root_state.is_root || !self.own.contains_key(&me) {
            self.sender.renewing = false;
            self.own.remove(&me);
            return;
        }
        self.send_new_heartbeat(cx, TreeId::Own(me));
        self.set_own_timer(cx);
    }

    /// Makes this node the broadcast root.
    fn become_root(&mut self, cx: &mut Context<'_>) {
        self.root_state.is_root = true;
        // The shared tree now starts at this node, so it needs no tree of its own.
        self.sender.renewing = false;
        self.own.remove(&cx.me.instance);
        self.send_new_heartbeat(cx, TreeId::Shared);
        self.set_heartbeat_timer(cx, Duration::ZERO);
    }

    /// Sets the timer that makes sure that there is a broadcast root while messages arrive.
    pub(super) fn ensure_root_timer(&mut self, cx: &mut Context<'_>) {
        if !self.root_state.waiting && cx.config.broadcast.heartbeats {
            self.set_heartbeat_timer(cx, root_timeout(cx));
        }
    }

    /// The broadcast root sends a heartbeat each interval. Other nodes check after `root_timeout`
    /// whether there is a root. A random delay spreads their checks, so that few become root at
    /// once.
    fn set_heartbeat_timer(&mut self, cx: &mut Context<'_>, root_timeout: Duration) {
        let interval = cx.config.broadcast.heartbeat_interval;
        let after = match self.root_state.is_root {
            true => self.jittered(interval),
            false => root_timeout + self.random.up_to(interval),
        };
        self.root_state.waiting = true;
        Self::set_timer(cx, BroadcastTimer::Heartbeat, after);
    }

    fn jittered(&mut self, interval: Duration) -> Duration {
        interval - self.random.up_to(interval / 5)
    }

    /// Handles the heartbeat timer.
    pub(super) fn on_heartbeat_timer(&mut self, cx: &mut Context<'_>) {
        self.root_state.waiting = false;
        if self.is_idle(cx) {
            self.root_state.is_root = false;
        } else if self.root_state.is_root {
            self.send_new_heartbeat(cx, TreeId::Shared);
            self.set_heartbeat_timer(cx, Duration::ZERO);
        } else if self.has_live_root(cx) {
            let since = cx.now.since(self.shared.heard);
            self.set_heartbeat_timer(cx, root_timeout(cx).saturating_sub(since));
        } else {
            self.become_root(cx);
        }
    }

    /// Skips heartbeat numbers, so that this node's next heartbeat is newer than earlier ones that
    /// it has forgotten.
    pub(super) fn skip_heartbeats(&mut self, count: u64) {
        self.root_state.last_number = self.root_state.last_number.saturating_add(count);
    }

    /// Floods a new heartbeat of this node.
    fn send_new_heartbeat(&mut self, cx: &mut Context<'_>, id: TreeId) {
        self.root_state.last_number += 1;
        let me = cx.me.instance;
        let number = self.root_state.last_number;
        let now = cx.now;
        if let Some(tree) = self.tree_mut(id) {
            tree.lead(me, number);
            (tree.heard, tree.used) = (now, now);
        }
        self.flood(cx, id);
    }

    /// Sends the current heartbeat of a tree on every link.
    fn flood(&mut self, cx: &mut Context<'_>, id: TreeId) {
        for place in 0..self.links.len() {
            let node = self.links.at(place);
            if let Some(heartbeat) = self.heartbeat(id, node) {
                self.send_heartbeats(cx, node, [heartbeat]);
            }
        }
    }

    fn heartbeat(&self, id: TreeId, to: NodeId) -> Option<Heartbeat> {
        let tree = self.tree(id)?;
        Some(Heartbeat {
            root: tree.root?,
            own: id != TreeId::Shared,
            number: tree.number,
            hops: tree.hops,
            parent: tree.parent == Some(to),
        })
    }

    fn send_heartbeats(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        list: impl IntoIterator<Item = Heartbeat>,
    ) {
        let list = Bounded::from_first(list);
        self.counters.heartbeats += list.len() as u64;
        cx.send(node, ControlMessage::Plumtree(PlumtreeMessage::Heartbeats(list)));
    }

    /// Sends a new link the heartbeat of every tree whose root renews it. A tree that is not
    /// renewed is removed soon, and must not return to nodes that have already removed it. An empty
    /// list still tells the neighbor that this node uses the link.
    pub(super) fn send_all_heartbeats(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let renewed = |id: &TreeId| match id {
            TreeId::Shared => self.has_live_root(cx),
            TreeId::Own(root) => {
                self.own.get(root).is_some_and(|tree| !has_missed_heartbeat(cx, tree))
            }
        };
        let ids = self.tree_ids().into_iter().filter(renewed);
        let all: Vec<_> = ids.filter_map(|id| self.heartbeat(id, node)).collect();
        if all.is_empty() {
            return self.send_heartbeats(cx, node, []);
        }
        for part in all.chunks(MAX_HEARTBEATS) {
            self.send_heartbeats(cx, node, part.iter().copied());
        }
    }

    /// Handles heartbeats from a neighbor.
    pub(super) fn heartbeats(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        list: impl IntoIterator<Item = Heartbeat>,
    ) {
        if !self.accept(cx, from) {
            return;
        }
        for heartbeat in list {
            self.hear_or_hold(cx, from, heartbeat);
        }
        if !self.is_idle(cx) {
            self.ensure_root_timer(cx);
        }
    }

    /// Handles one heartbeat from a link.
    pub(super) fn heard(&mut self, cx: &mut Context<'_>, from: NodeId, heartbeat: Heartbeat) {
        let Heartbeat { root, own, number, hops, .. } = heartbeat;
        let me = cx.me.instance;
        let id = if own { TreeId::Own(root) } else { TreeId::Shared };
        match self.freshness(cx, heartbeat) {
            Freshness::Older => {}
            // Neighbors still pass on the heartbeats of other incarnations of this node, and those
            // from the time when it was the root.
            Freshness::Newer if root.node == me.node => {
                let is_forged = root == me && number > self.root_state.last_number;
                self.counters.forged += u64::from(is_forged);
            }
            Freshness::Newer if self.is_outdated(cx, root) => {}
            Freshness::Newer => {
                self.forget_older_incarnations(root);
                if own && !self.own.contains_key(&root) {
                    if !self.make_room_for_tree(cx) {
                        return;
                    }
                    self.own.insert(root, self.shared.alike());
                    self.tidy_later(cx);
                }
                if !own {
                    self.root_state.is_root = false;
                    self.own.remove(&root);
                }
                let now = cx.now;
                if let Some(tree) = self.tree_mut(id) {
                    tree.follow(root, number, from, hops);
                    (tree.heard, tree.used) = (now, now);
                }
                self.flood(cx, id);
            }
            Freshness::Present => self.heard_again(cx, from, id, heartbeat),
        }
    }

    /// Whether a heartbeat would give its tree a new shape.
    pub(super) fn is_newer(&self, cx: &Context<'_>, heartbeat: Heartbeat) -> bool {
        self.freshness(cx, heartbeat) == Freshness::Newer
    }

    fn freshness(&self, cx: &Context<'_>, heartbeat: Heartbeat) -> Freshness {
        let Heartbeat { root, own, number, .. } = heartbeat;
        let tree = if own { self.own.get(&root) } else { Some(&self.shared) };
        let Some((present, tree)) = tree.and_then(|tree| Some((tree.root?, tree))) else {
            return Freshness::Newer;
        };
        if present == root {
            return match number.cmp(&tree.number) {
                core::cmp::Ordering::Less => Freshness::Older,
                core::cmp::Ordering::Equal => Freshness::Present,
                core::cmp::Ordering::Greater => Freshness::Newer,
            };
        }
        // Of several roots, the one with the lowest identifier wins, in its latest incarnation. Any
        // other node replaces a root that is overdue.
        let better = match present.node == root.node {
            true => present.incarnation < root.incarnation,
            false => root.node < present.node || self.is_overdue(cx),
        };
        if better { Freshness::Newer } else { Freshness::Older }
    }

    /// Handles another neighbor's copy of the current heartbeat, or its reply to this node's copy.
    fn heard_again(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        id: TreeId,
        Heartbeat { hops, parent, .. }: Heartbeat,
    ) {
        let me = cx.me.instance;
        let Some(tree) = self.tree_mut(id) else { return };
        tree.note(from, hops);
        if tree.parent == Some(from) {
            if parent || hops >= tree.hops {
                // The parent receives its messages from this node, so this node needs another
                // parent.
                self.reattach(cx, id, from);
            }
        } else if parent {
            tree.promote(from);
        } else if tree.is_orphan(me) && hops < tree.hops {
            tree.attach(from);
            self.tell_parent(cx, id, from);
        } else if let Some(first) = tree.parent.filter(|_| Bug::PrunesParent.is_planted()) {
            tree.relax(first);
            self.send_prune(cx, first, id);
        } else {
            tree.relax(from);
        }
    }

    /// Chooses another parent among the neighbors.
    pub(super) fn reattach(&mut self, cx: &mut Context<'_>, id: TreeId, instead_of: NodeId) {
        let Some(tree) = self.tree_mut(id) else { return };
        tree.parent = tree.nearest(instead_of);
        if let Some(parent) = tree.parent {
            tree.attach(parent);
            self.tell_parent(cx, id, parent);
        }
    }

    fn tell_parent(&mut self, cx: &mut Context<'_>, id: TreeId, parent: NodeId) {
        if let Some(heartbeat) = self.heartbeat(id, parent) {
            self.send_heartbeats(cx, parent, [heartbeat]);
        }
    }

    /// Makes room for another sender's tree, if necessary by removing one that is idle. Returns
    /// whether there is room.
    fn make_room_for_tree(&mut self, cx: &Context<'_>) -> bool {
        let config = &cx.config.broadcast;
        if self.own.len() < config.max_own_trees {
            return true;
        }
        let idlest = self.own.iter().min_by_key(|(_, tree): &(&Instance, &Tree)| tree.used);
        let Some((root, tree)) = idlest else { return false };
        let root = *root;
        let idle = cx.now.since(tree.used) >= config.heartbeat_interval.saturating_mul(2);
        if idle {
            self.own.remove(&root);
        }
        idle
    }
}

/// Whether the root of a tree is late with its heartbeat: one and a half intervals have passed.
fn has_missed_heartbeat(cx: &Context<'_>, tree: &Tree) -> bool {
    cx.now.since(tree.heard) >= cx.config.broadcast.heartbeat_interval.saturating_mul(3) / 2
}

/// After this time without a heartbeat, the broadcast root counts as gone: three and a half
/// intervals.
fn root_timeout(cx: &Context<'_>) -> Duration {
    cx.config.broadcast.heartbeat_interval.saturating_mul(7) / 2
}
