//! A graceful shutdown: the node waits a while for its neighbors, and then sends them the rest at once.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::{INITIAL_WINDOW, has_flow_control};
use super::links::Link;
use crate::interface::Context;
use crate::types::ranges::Ranges;
use crate::types::{Instance, NodeId};
use crate::wire::StatusKind;

impl Engine {
    /// Asks the neighbors for their acknowledgments, and tells them not to rely on this node.
    pub(super) fn begin_shutdown(&mut self, cx: &mut Context<'_>) {
        self.is_shutting_down = true;
        for link in self.links.iter().filter(|_| !self.flows.all.is_empty()) {
            self.send_status(cx, link.node, StatusKind::Shutdown, &[cx.me.instance]);
        }
        if self.poll_links(cx) {
            self.start_ticking(cx);
        }
    }

    /// Whether a graceful shutdown should wait: a neighbor that is not skipped still lacks this node's
    /// messages, or others' messages wait to be sent to it.
    pub(super) fn has_unsent(&self, me: Instance) -> bool {
        let mut links = self.links.iter().filter(|link| !link.meter.is_skipped);
        (self.is_shutting_down && self.flows.all.get(&me).is_some_and(|flow| flow.pins.weight > 0))
            || links.any(|link| link.cursors.values().any(|cursor| !cursor.unsent.is_empty()))
    }

    /// Hands the unsent messages to the driver before the sessions close, regardless of credit and
    /// congestion. This node's own messages go first, because nobody else may have them, and first
    /// to the neighbors that stay and are not skipped. The driver copies them for each lane, so the
    /// total is limited.
    pub(super) fn send_all_unsent(&mut self, cx: &mut Context<'_>) {
        let me = cx.me.instance;
        let lacking = self.lacking(cx);
        let needs_bypass = self.needs_bypass(me, &lacking);
        // A new child may not have requested the messages from before the change yet.
        let is_child = |(node, _): &(NodeId, Ranges)| {
            let link = self.links.get(*node).zip(self.sending_tree(me));
            // An eager link in this node's own tree is not enough, because a first burst takes the shared
            // tree. The neighbor must also have been served, or have asked for the messages.
            link.is_some_and(|(link, tree)| {
                link.is_child(me, tree)
                    && link.cursors.get(&me).is_some_and(|it| it.is_served || it.push.is_some())
            })
        };
        let (children, others): (Vec<_>, _) = lacking.into_iter().partition(is_child);
        let backlog = cx.config.broadcast.cache.memory() + INITIAL_WINDOW;
        let mut budget = 4 * backlog;
        self.flush(cx, children, &mut budget);
        // These copies may not be needed, so they get only what is left, but enough for one neighbor.
        budget = budget.max(backlog);
        self.flush(cx, if needs_bypass { others } else { Vec::new() }, &mut budget);
    }

    /// Queues the messages of this node that some neighbors lack, and sends all queues within a budget.
    fn flush(&mut self, cx: &mut Context<'_>, lacking: Vec<(NodeId, Ranges)>, budget: &mut u64) {
        for (node, numbers) in lacking {
            numbers.iter().for_each(|range| self.queue_unsent(cx, node, cx.me.instance, range));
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

    /// For each neighbor that stays, the messages of this node that it has not acknowledged and that are
    /// neither queued nor counted as in flight.
    fn lacking(&self, cx: &Context<'_>) -> Vec<(NodeId, Ranges)> {
        let me = cx.me.instance;
        let Some(flow) = self.flows.all.get(&me).filter(|flow| flow.pins.weight > 0) else {
            return Vec::new();
        };
        let last = self.received(me);
        let lacking = |link: &Link| {
            let mut lacking = Ranges::EMPTY;
            let acknowledged = link.acknowledged(cx.routes, me).max(flow.pins.released);
            if acknowledged < last {
                lacking.insert_range(acknowledged + 1, last);
            }
            if let Some(cursor) = link.cursors.get(&me) {
                for (first, last) in cursor.sent.iter().chain(cursor.unsent.iter()) {
                    lacking.remove_range(first, last);
                }
            }
            (link.node, lacking)
        };
        let stays = |link: &&Link| !link.is_shutting_down && has_flow_control(cx.routes, link.node);
        self.links.iter().filter(stays).map(lacking).collect()
    }

    /// Whether the tree may be broken for this node's last messages: a neighbor is about to stop or has
    /// gone, or none of those that stay gets all.
    fn needs_bypass(&self, me: Instance, lacking: &[(NodeId, Ranges)]) -> bool {
        self.flows.all.get(&me).is_some_and(|flow| flow.pins.released < self.sent_before_lost_link)
            || self.links.iter().any(|link| link.is_shutting_down)
            || lacking.iter().all(|(_, numbers)| !numbers.is_empty())
    }
}
