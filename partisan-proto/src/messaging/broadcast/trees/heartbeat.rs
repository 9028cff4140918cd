//! Tree construction by heartbeats, for the shared tree and for per-sender trees ("own trees").
//!
//! The root of a tree periodically floods a heartbeat, a message without payload, over every link.
//! Each node chooses the neighbor that delivered it first as its parent, and sets the `parent` flag
//! in the copy that it sends back to that neighbor. A link is eager if one end is the other's
//! parent, so both ends agree on its state once they have exchanged their copies. The eager links
//! form a tree of the fastest paths from the root, and each heartbeat repairs earlier damage.
//! Payloads need not change the tree, and each node receives exactly one copy. In a full mesh, a
//! slightly slower path with fewer hops is preferred: see [`parents`](super::parents).
//!
//! The shared tree has one *broadcast root*. A node that broadcasts becomes the root if there is
//! none, or if the current root has timed out. If several nodes do, the lowest identifier wins. Any
//! other node that broadcasts repeatedly floods its own heartbeats, and sends its messages along
//! the resulting per-sender tree.

use alloc::vec::Vec;

use super::Trees;
use super::plumtree::send_prune;
use super::tree::Tree;
use crate::config::OwnTrees;
use crate::interface::BroadcastTimer;
use crate::messaging::broadcast::env::Env;
use crate::types::planted::Bug;
use crate::types::{Bounded, Duration, HandlerId, Instance, Instant, NodeId};
use crate::wire::{Heartbeat, MAX_HEARTBEATS, PlumtreeMessage, TreeId};

/// How long a sender's new tree may take to form before messages use it.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// How long a burst waits for a new tree beyond a round trip, before it goes on in the shared one.
const MAX_BURST_DELAY: Duration = Duration::from_millis(250);

/// This node's state in the election of the broadcast root.
#[derive(Debug, Default, Hash)]
pub(super) struct RootState {
    /// Whether this node is the broadcast root.
    is_root: bool,
    /// The sequence number of this node's last heartbeat, in the shared tree or its own.
    pub(super) last_number: u64,
    /// Whether the heartbeat timer is set.
    is_timer_set: bool,
}

/// The state that decides whether this node has a per-sender tree.
#[derive(Debug, Default, Hash)]
pub(super) struct Sender {
    /// When it sent its last message.
    last: Option<Instant>,
    /// When this node's per-sender tree has settled and messages start to use it.
    ready_at: Instant,
    /// Whether the timer that renews this node's own tree is set.
    is_renewing: bool,
}

/// How a heartbeat compares with the newest one known of its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    Older,
    Current,
    Newer,
}

impl Trees {
    fn has_live_root(&self, cx: &Env<'_>) -> bool {
        let silent = cx.now.since(self.shared.last_heartbeat_at) >= root_timeout(cx);
        self.root_state.is_root
            || (!silent && self.shared.root.is_some_and(|r| r != cx.me.instance))
    }

    /// Whether there is no broadcast root, or it has missed a heartbeat.
    fn is_overdue(&self, cx: &Env<'_>) -> bool {
        !self.has_live_root(cx)
            || (!self.root_state.is_root && has_missed_heartbeat(cx, &self.shared))
    }

    /// Called after this node has sent a message. Makes sure that the shared tree has a root, and
    /// creates a tree for this sender if it broadcasts repeatedly.
    pub(crate) fn on_sent(&mut self, cx: &mut Env<'_>, handler: HandlerId) {
        self.ensure_root(cx);
        self.ensure_root_timer(cx);
        if cx.handlers.is_library(handler) {
            return;
        }

        let config = &cx.config.broadcast;
        let last = self.sender.last.replace(cx.now);
        let repeats = match config.own_trees {
            OwnTrees::Never => false,
            OwnTrees::Repeating => last.is_some_and(|at| cx.now.since(at) < config.repeat_window),
            OwnTrees::Always => last.is_some(),
        };
        // The root needs no per-sender tree, because the shared tree is already rooted at it.
        if repeats && !self.root_state.is_root && !self.sender.is_renewing {
            self.build_own_tree(cx);
        }
    }

    /// Makes this node the broadcast root, unless there is a live one.
    pub(crate) fn ensure_root(&mut self, cx: &mut Env<'_>) {
        if cx.config.broadcast.heartbeats && !self.has_live_root(cx) {
            self.become_root(cx);
        }
    }

    /// Whether this node's next message uses its own tree.
    pub(crate) fn has_ready_tree(&self, now: Instant, me: Instance) -> bool {
        now >= self.sender.ready_at && self.own.contains_key(&me)
    }

    /// A neighbor that is about to join this node's new tree, so that a burst should wait for it.
    pub(crate) fn awaited_neighbor(
        &self,
        now: Instant,
        me: Instance,
        round_trip: impl Fn(NodeId) -> Duration,
    ) -> Option<NodeId> {
        if now >= self.sender.ready_at {
            return None;
        }
        let waited = SETTLE_TIME.saturating_sub(self.sender.ready_at.since(now));
        self.own.get(&me)?.unanswered().filter(|node| waited < MAX_BURST_DELAY + round_trip(*node))
    }

    /// Starts to use this node's new tree as soon as all its neighbors have joined it, for a sender in a
    /// burst. In the shared tree, the root would have to forward the bursts of all nodes.
    pub(crate) fn hasten_own_tree(&mut self, cx: &Env<'_>) {
        if cx.now < self.sender.ready_at
            && self.own.get(&cx.me.instance).is_some_and(|tree| tree.unanswered().is_none())
        {
            self.sender.ready_at = cx.now;
        }
    }

    fn build_own_tree(&mut self, cx: &mut Env<'_>) {
        let me = cx.me.instance;
        if !self.own.contains_key(&me) {
            if !self.reserve_tree_slot(cx) {
                return;
            }
            self.own.insert(me, self.shared.copy_links());
            self.sender.ready_at = cx.now + SETTLE_TIME;
        }
        self.sender.is_renewing = true;
        self.send_new_heartbeat(cx, TreeId::Own(me));
        set_own_timer(cx);
    }

    /// Sends the next heartbeat of this node's own tree, or removes the tree if it is unused.
    pub(crate) fn renew_own_tree(&mut self, cx: &mut Env<'_>) {
        let config = &cx.config.broadcast;
        let idle_timeout = match config.own_trees {
            OwnTrees::Always => config.idle_timeout,
            OwnTrees::Never | OwnTrees::Repeating => config.repeat_window,
        };
        let me = cx.me.instance;
        let is_in_use = self.sender.last.is_some_and(|at| cx.now.since(at) < idle_timeout);
        if !is_in_use || self.root_state.is_root || !self.own.contains_key(&me) {
            self.sender.is_renewing = false;
            self.own.remove(&me);
            return;
        }
        self.send_new_heartbeat(cx, TreeId::Own(me));
        set_own_timer(cx);
    }

    /// Makes this node the broadcast root.
    fn become_root(&mut self, cx: &mut Env<'_>) {
        self.root_state.is_root = true;
        // The shared tree now starts at this node, so it needs no tree of its own.
        self.sender.is_renewing = false;
        self.own.remove(&cx.me.instance);
        self.send_new_heartbeat(cx, TreeId::Shared);
        self.set_heartbeat_timer(cx, Duration::ZERO);
    }

    /// Sets the timer that makes sure that there is a broadcast root while messages arrive.
    pub(crate) fn ensure_root_timer(&mut self, cx: &mut Env<'_>) {
        if !self.root_state.is_timer_set && cx.config.broadcast.heartbeats {
            self.set_heartbeat_timer(cx, root_timeout(cx));
        }
    }

    /// Schedules the next heartbeat if this node is the broadcast root. Otherwise schedules a check
    /// of the root after `root_timeout`, with jitter so that few nodes become root at once.
    fn set_heartbeat_timer(&mut self, cx: &mut Env<'_>, root_timeout: Duration) {
        let interval = cx.config.broadcast.heartbeat_interval;
        let after = match self.root_state.is_root {
            true => jittered(cx, interval),
            false => root_timeout + cx.random.up_to(interval),
        };
        self.root_state.is_timer_set = true;
        cx.schedule(BroadcastTimer::Heartbeat, after);
    }

    /// Handles the heartbeat timer. An idle node does not maintain its trees.
    pub(crate) fn on_heartbeat_timer(&mut self, cx: &mut Env<'_>, is_idle: bool) {
        self.root_state.is_timer_set = false;
        if is_idle {
            self.root_state.is_root = false;
        } else if self.root_state.is_root {
            self.send_new_heartbeat(cx, TreeId::Shared);
            self.set_heartbeat_timer(cx, Duration::ZERO);
        } else if self.has_live_root(cx) {
            let since = cx.now.since(self.shared.last_heartbeat_at);
            self.set_heartbeat_timer(cx, root_timeout(cx).saturating_sub(since));
        } else {
            self.become_root(cx);
        }
    }

    /// Advances the heartbeat sequence number, so that the next heartbeat supersedes any that this
    /// node sent before it lost its state.
    pub(crate) fn skip_heartbeats(&mut self, count: u64) {
        self.root_state.last_number = self.root_state.last_number.saturating_add(count);
    }

    /// Floods a new heartbeat of this node.
    fn send_new_heartbeat(&mut self, cx: &mut Env<'_>, id: TreeId) {
        self.root_state.last_number += 1;
        let me = cx.me.instance;
        let number = self.root_state.last_number;
        let now = cx.now;
        if let Some(tree) = self.tree_mut(id) {
            tree.lead(me, number);
            tree.last_heartbeat_at = now;
            tree.used = now;
        }
        self.flood(cx, id);
    }

    /// Sends the current heartbeat of a tree on every link.
    fn flood(&self, cx: &mut Env<'_>, id: TreeId) {
        for node in self.shared.links() {
            if let Some(heartbeat) = self.heartbeat(id, node) {
                send_heartbeats(cx, node, [heartbeat]);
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

    /// Sends a new link the current heartbeat of every live tree. A tree whose root has stopped
    /// sending heartbeats is skipped, because it must not spread back to nodes that have already
    /// expired it. Even an empty list is sent, to tell the neighbor that this node uses the link.
    pub(crate) fn send_all_heartbeats(&self, cx: &mut Env<'_>, node: NodeId) {
        let is_live = |id: &TreeId| match id {
            TreeId::Shared => self.has_live_root(cx),
            TreeId::Own(root) => {
                self.own.get(root).is_some_and(|tree| !has_missed_heartbeat(cx, tree))
            }
        };
        let ids = self.tree_ids().into_iter().filter(is_live);
        let all: Vec<_> = ids.filter_map(|id| self.heartbeat(id, node)).collect();
        if all.is_empty() {
            return send_heartbeats(cx, node, []);
        }
        for chunk in all.chunks(MAX_HEARTBEATS) {
            send_heartbeats(cx, node, chunk.iter().copied());
        }
    }

    /// Handles heartbeats from a neighbor.
    pub(crate) fn on_heartbeats(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        list: impl IntoIterator<Item = Heartbeat>,
        is_idle: bool,
    ) {
        for heartbeat in list {
            self.apply_or_hold_heartbeat(cx, from, heartbeat);
        }
        if !is_idle {
            self.ensure_root_timer(cx);
        }
    }

    /// Handles one heartbeat from a link.
    pub(super) fn apply_heartbeat(&mut self, cx: &mut Env<'_>, from: NodeId, heartbeat: Heartbeat) {
        let Heartbeat { root, own, number, hops, .. } = heartbeat;
        let me = cx.me.instance;
        let id = if own { TreeId::Own(root) } else { TreeId::Shared };

        match self.freshness(cx, heartbeat) {
            Freshness::Older => {}
            // Never follow a heartbeat that names this node as the root. Neighbors may still
            // forward one from another incarnation, or from when this node was the root.
            Freshness::Newer if root.node == me.node => {
                let is_forged = root == me && number > self.root_state.last_number;
                cx.counters.forged += u64::from(is_forged);
            }
            Freshness::Newer if self.is_outdated(cx, root) => {}
            Freshness::Newer => {
                self.remove_older_trees(root);
                if own && !self.own.contains_key(&root) {
                    if !self.reserve_tree_slot(cx) {
                        return;
                    }
                    self.own.insert(root, self.shared.copy_links());
                }
                if !own {
                    // Another node is now the shared root, so it needs no tree of its own.
                    self.root_state.is_root = false;
                    self.own.remove(&root);
                }

                let now = cx.now;
                if let Some(tree) = self.tree_mut(id) {
                    tree.follow(root, number, from, hops);
                    tree.last_heartbeat_at = now;
                    tree.used = now;
                }
                self.flood(cx, id);
            }
            Freshness::Current => self.on_duplicate_heartbeat(cx, from, id, heartbeat),
        }
    }

    /// Whether a heartbeat supersedes the current one of its tree.
    pub(super) fn is_newer(&self, cx: &Env<'_>, heartbeat: Heartbeat) -> bool {
        self.freshness(cx, heartbeat) == Freshness::Newer
    }

    fn freshness(&self, cx: &Env<'_>, heartbeat: Heartbeat) -> Freshness {
        let Heartbeat { root, own, number, .. } = heartbeat;
        let tree = if own { self.own.get(&root) } else { Some(&self.shared) };
        let Some((current, tree)) = tree.and_then(|tree| Some((tree.root?, tree))) else {
            return Freshness::Newer;
        };
        if current == root {
            return match number.cmp(&tree.number) {
                core::cmp::Ordering::Less => Freshness::Older,
                core::cmp::Ordering::Equal => Freshness::Current,
                core::cmp::Ordering::Greater => Freshness::Newer,
            };
        }

        // Among competing roots the lowest identifier wins, in its latest incarnation. If the
        // current root has missed a heartbeat, any other node may replace it.
        let better = match current.node == root.node {
            true => current.incarnation < root.incarnation,
            false => root.node < current.node || self.is_overdue(cx),
        };
        if better { Freshness::Newer } else { Freshness::Older }
    }

    /// Handles another neighbor's copy of the current heartbeat, or its reply to this node's copy.
    fn on_duplicate_heartbeat(
        &mut self,
        cx: &mut Env<'_>,
        from: NodeId,
        id: TreeId,
        Heartbeat { hops, parent, .. }: Heartbeat,
    ) {
        let me = cx.me.instance;
        let Some(tree) = self.tree_mut(id) else { return };
        tree.set_neighbor_hops(from, hops);

        if tree.parent == Some(from) {
            if parent || hops >= tree.hops {
                // The parent has chosen this node as its own parent, or is no closer to the root.
                // That may be a cycle, so choose another parent.
                self.reattach(cx, id, from);
            }
        } else if parent {
            // The neighbor has chosen this node as its parent.
            tree.promote(from);
        } else if tree.is_orphan(me) && hops < tree.hops {
            // This node has no parent, and the neighbor is closer to the root.
            tree.attach(from);
            self.notify_parent(cx, id, from);
        } else if let Some(first) = tree.parent.filter(|_| Bug::PrunesParent.is_planted()) {
            tree.relax(first);
            send_prune(cx, first, id, "a planted bug");
        } else {
            tree.relax(from);
        }
    }

    /// Chooses another parent among the neighbors.
    pub(super) fn reattach(&mut self, cx: &mut Env<'_>, id: TreeId, instead_of: NodeId) {
        let Some(tree) = self.tree_mut(id) else { return };
        tree.parent = tree.nearest(instead_of);
        if let Some(parent) = tree.parent {
            tree.attach(parent);
            self.notify_parent(cx, id, parent);
        }
    }

    fn notify_parent(&self, cx: &mut Env<'_>, id: TreeId, parent: NodeId) {
        if let Some(heartbeat) = self.heartbeat(id, parent) {
            send_heartbeats(cx, parent, [heartbeat]);
        }
    }

    /// Returns whether another per-sender tree can be added. At `max_own_trees`, this evicts the
    /// least recently used tree if it has been idle for two heartbeat intervals.
    fn reserve_tree_slot(&mut self, cx: &Env<'_>) -> bool {
        let config = &cx.config.broadcast;
        if self.own.len() < config.max_own_trees {
            return true;
        }
        let least_recently_used =
            self.own.iter().min_by_key(|(_, tree): &(&Instance, &Tree)| tree.used);
        let Some((root, tree)) = least_recently_used else { return false };
        let root = *root;
        let idle = cx.now.since(tree.used) >= config.heartbeat_interval.saturating_mul(2);
        if idle {
            self.own.remove(&root);
        }
        idle
    }
}

/// Whether 1.5 heartbeat intervals have passed since the tree's last heartbeat.
fn has_missed_heartbeat(cx: &Env<'_>, tree: &Tree) -> bool {
    cx.now.since(tree.last_heartbeat_at)
        >= cx.config.broadcast.heartbeat_interval.saturating_mul(3) / 2
}

/// How long the broadcast root may be silent before it is presumed dead: 3.5 heartbeat intervals.
fn root_timeout(cx: &Env<'_>) -> Duration {
    cx.config.broadcast.heartbeat_interval.saturating_mul(7) / 2
}

fn send_heartbeats(cx: &mut Env<'_>, node: NodeId, list: impl IntoIterator<Item = Heartbeat>) {
    let list = Bounded::from_first(list);
    cx.counters.heartbeats += list.len() as u64;
    cx.send_plumtree(node, PlumtreeMessage::Heartbeats(list));
}

fn set_own_timer(cx: &mut Env<'_>) {
    let after = jittered(cx, cx.config.broadcast.heartbeat_interval);
    cx.schedule(BroadcastTimer::OwnTree, after);
}

fn jittered(cx: &mut Env<'_>, interval: Duration) -> Duration {
    interval - cx.random.up_to(interval / 5)
}
