//! A graceful shutdown: the node waits a while for its neighbors, and then sends them the rest at once.

use alloc::vec::Vec;

use super::engine::Engine;
use super::flow::{INITIAL_WINDOW, has_flow_control};
use super::links::Link;
use crate::interface::Context;
use crate::types::Instance;
use crate::types::ranges::Ranges;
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
    /// congestion. This node's own messages go first, because nobody else may have them. The driver
    /// copies them for each lane, so the total is limited.
    pub(super) fn send_all_unsent(&mut self, cx: &mut Context<'_>) {
        self.bypass_stopping_neighbors(cx);
        let mut queues = Vec::new();
        for link in self.links.iter_mut() {
            for (origin, cursor) in link.cursors.iter_mut().filter(|(_, it)| !it.unsent.is_empty())
            {
                cursor.received = u64::MAX;
                queues.push((*origin != cx.me.instance, link.meter.is_skipped, link.node, *origin));
            }
        }
        queues.sort_unstable();
        let congested = core::mem::take(&mut self.congested);
        let mut budget = 4 * (cx.config.broadcast.cache.memory() + INITIAL_WINDOW);
        for (.., node, origin) in queues {
            while budget > 0
                && let Some(bytes) = self.send_next_unsent(cx, node, origin)
            {
                budget = budget.saturating_sub(bytes);
            }
        }
        self.congested = congested;
    }

    /// Queues this node's messages for the neighbors that stay, if their path in the tree may lead
    /// through a node that has stopped or is about to.
    fn bypass_stopping_neighbors(&mut self, cx: &Context<'_>) {
        let me = cx.me.instance;
        let Some(flow) = self.flows.all.get(&me).filter(|flow| flow.pins.weight > 0) else {
            return;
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
        let staying: Vec<_> = self.links.iter().filter(stays).map(lacking).collect();
        let has_no_child = staying.iter().all(|(_, lacking)| !lacking.is_empty());
        if has_no_child || self.links.iter().any(|link| link.is_shutting_down) {
            for (node, lacking) in staying {
                lacking.iter().for_each(|range| self.queue_unsent(cx, node, me, range));
            }
        }
    }
}
