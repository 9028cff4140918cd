//! Membership events: neighbors, lanes and incarnations that come and go.

use alloc::vec::Vec;

use super::Engine;
use super::reused_numbers::send_last_number;
use crate::interface::{Change, ExchangeSelector};
use crate::messaging::broadcast::consumers::Questions;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::links::{Links, is_draining};
use crate::messaging::broadcast::repair::send_holdings;
use crate::messaging::broadcast::trees::send_graft;
use crate::types::{CloseReason, NodeId};
use crate::wire::PlumtreeMessage;

/// The most former neighbors that stay links because of a backlog.
const MAX_DRAINING: usize = 8;

impl Engine {
    /// Called once, after creation. Sends the initial state on each link, and `Awake` to the other
    /// neighbors, so that they create their engines too. The neighbor `by` needs no `Awake`,
    /// because its message caused this call.
    pub(crate) fn activate(&mut self, cx: &mut Env<'_>, by: Option<NodeId>) {
        let max_links = Links::max_links(cx.config);
        for node in self.links.choice(cx.me.instance.node, cx.neighbors, max_links) {
            self.trees.add_link(cx, node);
            self.links.insert(node);
        }

        let neighbors: Vec<_> = cx.neighbors.iter().map(|neighbor| neighbor.node).collect();
        for node in neighbors {
            if self.links.contains(node) {
                cx.change(Change::Measure { node });
                self.open_link(cx, node);
            } else if by != Some(node) {
                cx.send_plumtree(node, PlumtreeMessage::Awake);
            }
        }
    }

    pub(crate) fn on_change(&mut self, cx: &mut Env<'_>, change: &Change) {
        match *change {
            Change::NeighborUp { instance } => self.on_neighbor_up(cx, instance.node),
            Change::NeighborDown { node } => self.on_neighbor_down(cx, node),
            Change::NeighborSwapped { gone, instance } => {
                self.on_neighbor_swapped(cx, gone, instance.node)
            }
            Change::RoundTrip { node, span } => {
                self.repair.on_round_trip(node, span);
                if let Some(link) = self.flow.link_mut(node) {
                    link.on_round_trip(span);
                }
            }
            Change::LaneOpened { node } => self.flow.send_unsent(cx, &mut self.log, node),
            Change::LaneClosed { node, .. } => self.on_lane_closed(cx, node),
            Change::PeerDown { instance, ref reason, .. } => {
                if matches!(reason, CloseReason::Stopped | CloseReason::Left) {
                    self.log.seen_mut().on_stopped(instance, cx.now);
                }
                self.remove_drained_links(cx);
                self.flow.lanes_mut().remove_closed(cx.routes);
            }
            // The node has left its cluster, and become a new incarnation.
            Change::Reborn { .. } => {
                self.exchanges.cancel(cx, ExchangeSelector::All);
                self.questions = Questions::default();
                self.log.start_incarnation(cx);
                self.trees.start_incarnation(cx.me.instance);
                self.repair.start_incarnation();
                self.flow.start_incarnation();
                self.shutdown.on_link_lost(0);
            }
            _ => {}
        }
    }

    /// Advertises the cache to `node`, because messages may have been lost when the lane closed. A
    /// neighbor without another link would otherwise learn of them only at the next exchange.
    fn on_lane_closed(&mut self, cx: &mut Env<'_>, node: NodeId) {
        self.repair.on_replies_lost(cx, node);
        self.flow.requeue_in_flight(cx, node);
        if self.links.contains(node) && !self.log.cache().is_empty() {
            send_holdings(cx, self.log.cache(), node);
        }
        if cx.neighbors.contains(node) {
            self.exchanges.schedule_control_repair(cx, &self.log);
        }
    }

    fn on_neighbor_up(&mut self, cx: &mut Env<'_>, node: NodeId) {
        self.log.seen_mut().on_neighbor_up(cx.now);

        let me = cx.me.instance.node;
        let max_links = Links::max_links(cx.config);
        if is_draining(cx, node) || self.links.wants(me, node, cx.neighbors, max_links) {
            self.add_link(cx, node);
        } else {
            // The neighbor may still choose this node as a link.
            cx.send_plumtree(node, PlumtreeMessage::Awake);
        }
        self.exchanges.schedule(cx, &self.log);
    }

    /// Adds the neighbors that should be links under this limit.
    pub(super) fn choose_links(&mut self, cx: &mut Env<'_>, max_links: usize) {
        for node in self.links.choice(cx.me.instance.node, cx.neighbors, max_links) {
            self.add_link(cx, node);
        }
    }

    /// Accepts a neighbor as a link, because it treats this node as one. Returns `false` if `from`
    /// is not a neighbor.
    pub(super) fn accept(&mut self, cx: &mut Env<'_>, from: NodeId) -> bool {
        if self.links.contains(from) {
            return true;
        }
        if !cx.neighbors.contains(from) {
            return false;
        }
        self.add_link(cx, from);
        true
    }

    fn add_link(&mut self, cx: &mut Env<'_>, node: NodeId) {
        let was_draining = is_draining(cx, node);
        if self.links.contains(node) && !was_draining {
            return;
        }

        let grafts = self.trees.add_link(cx, node);
        if was_draining {
            // The other end may have dropped the link meanwhile, and starts afresh.
            cx.neighbors.draining.retain(|draining| *draining != node);
            self.flow.requeue_in_flight(cx, node);
            self.send_initial_state(cx, node);
        } else {
            self.open_link(cx, node);
        }

        // The GRAFTs must come after the initial heartbeats, which do not mark the neighbor as the parent
        // and would make the link lazy again.
        grafts
            .into_iter()
            .for_each(|tree| send_graft(cx, node, tree, "this node has no other eager link"));
    }

    /// Adds a link that the trees already have to the other machines, and sends it their state.
    fn open_link(&mut self, cx: &mut Env<'_>, node: NodeId) {
        self.links.insert(node);
        self.flow.add_link(node);
        self.repair.add_link(cx, node);
        if !self.log.is_idle(cx) {
            cx.change(Change::Measure { node });
        }
        self.send_initial_state(cx, node);
    }

    fn send_initial_state(&mut self, cx: &mut Env<'_>, node: NodeId) {
        // Nodes that each live for less than the cleanup interval would otherwise never expire anything.
        self.ages.expire(cx.now, self.log.cache_mut(), cx.config.broadcast.cache.age);
        self.trees.send_all_heartbeats(cx, node);
        self.shutdown.announce(cx, &mut self.flow, &self.log, node);
        self.flow.send_initial_status(cx, &self.log, node);
        if !self.log.cache().is_empty() {
            send_holdings(cx, self.log.cache(), node);
        }
        self.ages.on_link(cx, &self.log, node);
        send_last_number(cx, &self.log, node);
    }

    /// Removes a neighbor from all machines but the trees.
    fn forget_neighbor(&mut self, cx: &mut Env<'_>, node: NodeId) {
        self.exchanges.on_neighbor_down(cx, node);
        self.questions.remove_peer(node);
        if self.links.contains(node) {
            self.links.remove(node);
            self.lazy.remove_link(node);
            self.flow.remove_link(node);
            self.repair.remove_link(cx, self.log.seen_mut(), node);
            self.shutdown.on_link_lost(self.log.sequence());
        }
    }

    /// Keeps the link to a former neighbor while it has a backlog, but only for flow control and repair.
    fn drain_or_forget(&mut self, cx: &mut Env<'_>, node: NodeId) {
        if self.should_drain(cx, node) && cx.neighbors.draining.len() < MAX_DRAINING {
            cx.neighbors.draining.push(node);
            self.flow.start_ticking(cx);
        } else {
            self.forget_neighbor(cx, node);
        }
    }

    /// Whether a link should outlast its neighborship.
    fn should_drain(&self, cx: &Env<'_>, node: NodeId) -> bool {
        cx.routes.peer(node).is_some()
            && !cx.neighbors.contains(node)
            && (self.flow.has_backlog(cx, &self.log, node)
                || self.repair.depends_on(cx, self.log.seen(), node))
    }

    /// Removes the links to former neighbors whose backlog or session has ended.
    pub(super) fn remove_drained_links(&mut self, cx: &mut Env<'_>) {
        for node in core::mem::take(&mut cx.neighbors.draining) {
            self.drain_or_forget(cx, node);
            self.flow.release_all_acknowledged(cx, &mut self.log);
        }
    }

    fn on_neighbor_down(&mut self, cx: &mut Env<'_>, node: NodeId) {
        self.drain_or_forget(cx, node);
        self.exchanges.schedule_control_repair(cx, &self.log);
        for tree in self.trees.remove_link(cx, node) {
            self.repair.on_parent_lost(cx, &self.trees, tree);
        }

        // With fewer neighbors, more of them can be links, perhaps all.
        self.choose_links(cx, Links::max_links(cx.config));
        self.flow.release_all_acknowledged(cx, &mut self.log);
    }

    fn on_neighbor_swapped(&mut self, cx: &mut Env<'_>, gone: NodeId, node: NodeId) {
        // The new neighbor can inherit a role only if `gone` was a link and `node` is not one yet.
        if !self.links.contains(gone) || self.links.contains(node) || self.should_drain(cx, gone) {
            self.on_neighbor_down(cx, gone);
            return self.on_neighbor_up(cx, node);
        }

        self.forget_neighbor(cx, gone);
        self.trees.replace_link(gone, node);
        self.open_link(cx, node);
        self.flow.release_all_acknowledged(cx, &mut self.log);
    }
}
