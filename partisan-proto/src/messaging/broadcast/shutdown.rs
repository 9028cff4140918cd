//! A graceful shutdown: the node waits a while for its neighbors, and then sends them the rest at once.
//!
//! Many nodes may stop together. So a node hands over not only its own messages, but also those of which
//! it may hold the last copy.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::{INITIAL_WINDOW, has_flow_control};
use super::links::Link;
use crate::interface::{Context, Routes};
use crate::types::ranges::Ranges;
use crate::types::{Instance, MessageId, NodeId};
use crate::wire::StatusKind;

/// The messages of an origin that a neighbor has not acknowledged, and that are neither queued nor
/// counted as in flight.
struct Lacking {
    node: NodeId,
    origin: Instance,
    numbers: Ranges,
}

impl Engine {
    /// Asks the neighbors for their acknowledgments, and tells them not to rely on this node.
    pub(super) fn begin_shutdown(&mut self, cx: &mut Context<'_>) {
        self.is_shutting_down = true;
        self.links.nodes().for_each(|node| self.announce_shutdown(cx, node));
        self.seek_staying_neighbors(cx);
        self.poll_links(cx);
        self.start_ticking(cx);
    }

    /// Tells a link if this node is shutting down, unless no application has broadcast recently.
    pub(super) fn announce_shutdown(&self, cx: &mut Context<'_>, node: NodeId) {
        if self.is_shutting_down && !self.flows.all.is_empty() {
            self.send_status(cx, node, StatusKind::Shutdown, &[cx.me.instance]);
        }
    }

    /// Makes all neighbors links if most links shut down together with this node. In a large full mesh,
    /// the few nodes that stay might otherwise be out of reach.
    pub(super) fn seek_staying_neighbors(&mut self, cx: &mut Context<'_>) {
        let stopping = self.links.iter().filter(|link| link.is_shutting_down).count();
        if self.is_shutting_down && 2 * stopping > self.links.len() {
            for node in self.links.choice(cx.me.instance.node, cx.neighbors, usize::MAX) {
                self.add_link(cx, node);
            }
        }
    }

    /// Whether a graceful shutdown should wait: a neighbor that is not skipped still lacks messages that
    /// this node must hand over, or any messages wait to be sent to it.
    pub(super) fn has_unsent(&self, me: Instance, routes: &Routes) -> bool {
        let mut links = self.links.iter().filter(|link| !link.meter.is_skipped);
        links.any(|link| link.cursors.values().any(|cursor| !cursor.unsent.is_empty()))
            || self.flows.all.keys().any(|origin| self.is_handing_over(me, routes, *origin))
    }

    /// Whether this node is shutting down, and waits for acknowledgments of an origin's messages.
    pub(super) fn is_handing_over(&self, me: Instance, routes: &Routes, origin: Instance) -> bool {
        // A new link may lack messages that were released before it was added.
        let is_behind = |link: &Link| {
            !link.meter.is_skipped && link.acknowledged(routes, origin) < self.received(origin)
        };
        let is_pinned = || self.flows.all.get(&origin).is_some_and(|flow| flow.pins.weight > 0);
        self.is_shutting_down
            && match origin == me {
                true => is_pinned() || self.links.iter().any(is_behind),
                false => {
                    self.may_hold_last_copy(routes, origin) && self.links.iter().any(is_behind)
                }
            }
    }

    /// Whether no neighbor that stays has sent or acknowledged the last message of another origin.
    fn may_hold_last_copy(&self, routes: &Routes, origin: Instance) -> bool {
        let sequence = self.received(origin);
        let Some(via) = self.cache.via(MessageId { origin, sequence }) else { return false };
        let has_it = |link: &Link| {
            via == Some(link.node)
                || has_flow_control(routes, link.node)
                    && link.acknowledged(routes, origin) >= sequence
        };
        !self.links.iter().filter(|link| !link.is_shutting_down).any(has_it)
    }

    /// Hands the unsent messages to the driver before the sessions close, regardless of credit and
    /// congestion. This node's own messages go first, because nobody else may have them, and first
    /// to the neighbors that stay and are not skipped. The driver copies them for each lane, so the
    /// total is limited.
    pub(super) fn send_all_unsent(&mut self, cx: &mut Context<'_>) {
        let me = cx.me.instance;
        let lacking = self.lacking(cx.routes, me);
        let needs_bypass = self.needs_bypass(me, &lacking);
        // A new child may not have requested the messages from before the change yet.
        let is_child = |Lacking { node, .. }: &Lacking| {
            let link = self.links.get(*node).zip(self.sending_tree(me));
            // An eager link in this node's own tree is not enough, because a first burst takes the shared
            // tree. The neighbor must also have been served, or have asked for the messages.
            link.is_some_and(|(link, tree)| {
                link.is_child(me, tree)
                    && link.cursors.get(&me).is_some_and(|it| it.is_served || it.push.is_some())
            })
        };
        let (children, mut others): (Vec<_>, _) = lacking.into_iter().partition(is_child);
        if !needs_bypass {
            others.clear();
        }
        for &origin in self.flows.all.keys() {
            if origin != me && self.may_hold_last_copy(cx.routes, origin) {
                others.extend(self.lacking(cx.routes, origin));
            }
        }
        let backlog = cx.config.broadcast.cache.memory() + INITIAL_WINDOW;
        let mut budget = 4 * backlog;
        self.flush(cx, children, &mut budget);
        // These copies may not be needed, so they get only what is left, but enough for one neighbor.
        budget = budget.max(backlog);
        self.flush(cx, others, &mut budget);
    }

    /// Queues the messages that some neighbors lack, and sends all queues within a budget.
    fn flush(&mut self, cx: &mut Context<'_>, lacking: Vec<Lacking>, budget: &mut u64) {
        for Lacking { node, origin, numbers } in lacking {
            numbers.iter().for_each(|range| self.queue_unsent(cx, node, origin, range));
        }
        let mut queues = Vec::new();
        for link in self.links.iter_mut() {
            for (origin, cursor) in link.cursors.iter_mut().filter(|(_, it)| !it.unsent.is_empty())
            {
                cursor.received = u64::MAX;
                let rank =
                    (*origin != cx.me.instance, link.meter.is_skipped, link.is_shutting_down);
                queues.push((rank, link.node, *origin));
            }
        }
        queues.sort_unstable();
        let congested = core::mem::take(&mut self.congested);
        for (_, node, origin) in queues {
            while *budget > 0
                && let Some(bytes) = self.send_next_unsent(cx, node, origin)
            {
                *budget = budget.saturating_sub(bytes);
            }
        }
        self.congested = congested;
    }

    /// What each neighbor that stays lacks of an origin.
    fn lacking(&self, routes: &Routes, origin: Instance) -> Vec<Lacking> {
        let Some(flow) = self.flows.all.get(&origin) else { return Vec::new() };
        let last = self.received(origin);
        let lacking = |link: &Link| {
            let cursor = link.cursors.get(&origin);
            let mut acknowledged = link.acknowledged(routes, origin);
            // Released messages go only to a link that is known to lack them, and is fast enough.
            if cursor.is_none() || link.meter.is_skipped {
                acknowledged = acknowledged.max(flow.pins.released);
            }
            let mut numbers = Ranges::EMPTY;
            if acknowledged < last {
                numbers.insert_range(acknowledged + 1, last);
            }
            for (first, last) in cursor.iter().flat_map(|it| it.sent.iter().chain(it.unsent.iter()))
            {
                numbers.remove_range(first, last);
            }
            Lacking { node: link.node, origin, numbers }
        };
        let stays = |link: &&Link| !link.is_shutting_down && has_flow_control(routes, link.node);
        self.links.iter().filter(stays).map(lacking).collect()
    }

    /// Whether the tree may be broken for this node's last messages: a neighbor is about to stop or has
    /// gone, or none of those that stay gets all.
    fn needs_bypass(&self, me: Instance, lacking: &[Lacking]) -> bool {
        self.flows.all.get(&me).is_some_and(|flow| flow.pins.released < self.sent_before_lost_link)
            || self.links.iter().any(|link| link.is_shutting_down)
            || lacking.iter().all(|it| !it.numbers.is_empty())
    }
}
