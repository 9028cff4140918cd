//! A graceful shutdown: the node waits a while for its neighbors, and then sends them the rest at once.
//!
//! Many nodes may stop together. So a node hands over not only its own messages, but also those of which
//! it may hold the last copy. Those include what it holds of a busy origin when the shutdown begins, because
//! the nodes before it evict what it has acknowledged. It does not wait for later messages, which its neighbors
//! get on their other links. In a large full mesh, they add one if too few are left.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::{INITIAL_WINDOW, has_flow_control};
use super::links::Link;
use crate::interface::{Context, Routes};
use crate::types::ranges::Ranges;
use crate::types::{Duration, Instance, NodeId};
use crate::wire::StatusKind;

/// After this long, a message that no backpressure holds up has reached all nodes of a full mesh, even if
/// its tree needed repairs.
const SPREAD_TIME: Duration = Duration::from_secs(10);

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
        for (origin, flow) in self.flows.all.iter_mut().filter(|(_, it)| it.busy_at.is_some()) {
            flow.last_before_shutdown = self.cache.last_of(*origin);
        }
        self.continue_shutdown(cx);
        self.poll_links(cx);
        self.start_ticking(cx);
    }

    /// Runs after each event of a shutdown, because processes may broadcast as they exit, and links may
    /// begin to stop too.
    pub(super) fn continue_shutdown(&mut self, cx: &mut Context<'_>) {
        for index in 0..self.links.len() {
            self.announce_shutdown(cx, self.links.at(index));
        }
        if self.needs_all_neighbors(cx) {
            self.choose_links(cx, usize::MAX);
        }
        if self.next_tick_at.is_none() && self.has_unsent(cx.me.instance, cx.routes) {
            self.start_ticking(cx);
        }
    }

    /// Tells a link once if this node is shutting down, unless no application has broadcast recently.
    pub(super) fn announce_shutdown(&mut self, cx: &mut Context<'_>, node: NodeId) {
        if self.is_shutting_down
            && !self.flows.all.is_empty()
            && let Some(link) = self.links.get_mut(node)
            && !core::mem::replace(&mut link.knows_of_shutdown, true)
        {
            self.send_status(cx, node, StatusKind::Shutdown, &[cx.me.instance]);
        }
    }

    /// Whether most links shut down together with this node, while messages are still spreading. In a large
    /// full mesh, the few nodes that stay may then be among the other neighbors.
    fn needs_all_neighbors(&self, cx: &Context<'_>) -> bool {
        let is_recent = self.last_active_at.is_some_and(|at| cx.now.since(at) < SPREAD_TIME);
        self.links.len() < cx.neighbors.len()
            && 2 * self.links.staying().count() < self.links.len()
            && (is_recent || self.flows.busy > 0)
            && self.flows.all.keys().any(|origin| self.may_hold_last_copy(cx.routes, *origin))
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
        if !self.is_shutting_down {
            return false;
        }
        let last = self.last_to_hand_over(me, routes, origin).min(self.received(origin));
        // A new link may lack messages that were released before it was added.
        let is_behind =
            |link: &Link| !link.meter.is_skipped && link.acknowledged(routes, origin) < last;
        self.links.iter().any(is_behind)
            || origin == me && self.flows.all.get(&me).is_some_and(|flow| flow.pins.weight > 0)
    }

    /// The number up to which this node must hand an origin's messages over.
    fn last_to_hand_over(&self, me: Instance, routes: &Routes, origin: Instance) -> u64 {
        if origin == me || self.may_hold_last_copy(routes, origin) {
            return u64::MAX;
        }
        self.flows.all.get(&origin).map_or(0, |flow| flow.last_before_shutdown)
    }

    /// Whether the cache has a message of an origin that no staying neighbor has sent or acknowledged.
    fn may_hold_last_copy(&self, routes: &Routes, origin: Instance) -> bool {
        let acknowledging = self.links.staying().filter(|link| has_flow_control(routes, link.node));
        let acknowledged = acknowledging.map(|link| link.acknowledged(routes, origin)).max();
        let runs = self.cache.runs_newest_first(origin);
        runs.take_while(|(last, _)| Some(*last) > acknowledged)
            .any(|(_, via)| via.is_none_or(|via| !self.links.is_staying(via)))
    }

    /// Hands the unsent messages to the driver before the sessions close, regardless of credit and
    /// congestion. This node's own messages go first, because nobody else may have them, and first
    /// to the neighbors that stay and are not skipped. The driver copies them for each lane, so the
    /// total is limited.
    pub(super) fn send_all_unsent(&mut self, cx: &mut Context<'_>) {
        self.forward_last_copies(cx);
        let me = cx.me.instance;
        let lacking = self.lacking(cx, me);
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
        let (children, others): (Vec<_>, _) = lacking.into_iter().partition(is_child);
        let others = if needs_bypass { others } else { Vec::new() };
        let origins = self.flows.all.keys().filter(|origin| **origin != me);
        let forwarded = origins.flat_map(|origin| self.lacking(cx, *origin)).collect();
        let backlog = cx.config.broadcast.cache.memory() + INITIAL_WINDOW;
        let mut budget = 4 * backlog;
        for (lacking, excluded) in [(children, None), (others, None), (forwarded, Some(me))] {
            // The later passes may not be needed, so they get only what is left, but enough for one neighbor.
            budget = budget.max(backlog);
            self.flush(cx, lacking, excluded, &mut budget);
        }
    }

    /// Queues the messages that some neighbors lack, and sends all queues within a budget, except those
    /// of the `excluded` origin.
    fn flush(
        &mut self,
        cx: &mut Context<'_>,
        lacking: Vec<Lacking>,
        excluded: Option<Instance>,
        budget: &mut u64,
    ) {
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
        queues.retain(|(.., origin)| Some(*origin) != excluded);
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

    /// What each neighbor that stays lacks of the messages of an origin that this node must hand over.
    fn lacking(&self, cx: &Context<'_>, origin: Instance) -> Vec<Lacking> {
        let routes = &*cx.routes;
        let Some(flow) = self.flows.all.get(&origin) else { return Vec::new() };
        let last_cached = self.cache.last_of(origin);
        let last_due = self.last_to_hand_over(cx.me.instance, routes, origin).min(last_cached);
        let lacking = |link: &Link| {
            // A neighbor with a queue relies on this node for the later messages too.
            let last = if link.has_unsent(origin) { last_cached } else { last_due };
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
        self.links
            .staying()
            .filter(|link| has_flow_control(routes, link.node))
            .map(lacking)
            .collect()
    }

    /// Whether the tree may be broken for this node's last messages: a neighbor is about to stop, has
    /// gone or is overloaded, or none of those that stay gets all.
    fn needs_bypass(&self, me: Instance, lacking: &[Lacking]) -> bool {
        // Such a neighbor may stop before it has caught up, and then hands over its own messages first.
        let is_overloaded = |link: &Link| {
            let is_sender = |it: &Instance| it.node == link.node && self.flows.is_busy(*it);
            link.cursors.get(&me).is_some_and(|it| it.is_served && it.waits_for.is_some())
                && self.flows.all.keys().any(is_sender)
        };
        self.flows.all.get(&me).is_some_and(|flow| flow.pins.released < self.sent_before_lost_link)
            || self.links.iter().any(|link| link.is_shutting_down || is_overloaded(link))
            || lacking.iter().all(|it| !it.numbers.is_empty())
    }
}
