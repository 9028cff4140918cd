//! Neighbors that lag far behind while the overlay changes.
//!
//! Each hop before a bottleneck holds a window, so nodes can be several caches apart. Only a node's
//! neighbors keep its backlog. So a link with a backlog outlasts the overlay's decision to drop it, and a
//! new neighbor keeps whatever it still has.

use super::FlowControl;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::types::{MessageId, NodeId};

impl FlowControl {
    /// Whether either end of a link may hold the last copy of messages that the other lacks.
    pub(crate) fn has_backlog(&self, cx: &Env<'_>, log: &Log, node: NodeId) -> bool {
        let Some(link) = self.links.get(&node).filter(|link| !link.meter.is_skipped) else {
            return false;
        };
        let is_retaining = log.cache().has_retained();
        let is_apart = link.cursors.iter().any(|(origin, cursor)| {
            let received = log.received(*origin);
            cursor.received > received || (is_retaining && cursor.received < received)
        });
        is_apart || !self.backlog(cx, log, link).is_empty()
    }

    /// Handles the acknowledgment of a neighbor that a consumer or another node holds back.
    pub(super) fn on_held_back(
        &mut self,
        cx: &Env<'_>,
        log: &mut Log,
        node: NodeId,
        last: MessageId,
    ) {
        let origin = last.origin;
        let Some(link) = self.links.get(&node).filter(|link| !link.meter.is_skipped) else {
            return;
        };
        let previous = link.acknowledged(cx.routes, origin);
        let is_slowest = self.slowest_link(cx.routes, origin).is_some_and(|it| it.node == node);
        let Some(flow) = self.windows.all.get_mut(&origin) else { return };
        if previous > last.sequence {
            return;
        }

        if last.sequence < flow.pins.released() {
            let before = flow.pins.weight();
            log.cache_mut().pin_after(last, &mut flow.pins);
            flow.gauge.add(flow.pins.weight() - before, u64::MAX);
        }

        // Nothing is released until the neighbor reaches the pinned messages. So that the origin does not
        // pause for that long, the spare memory is spread over the distance, at half its speed at most.
        let next = MessageId { origin, sequence: previous.saturating_add(1) };
        if is_slowest
            && previous > 0
            && let Some((first_pinned, _)) = log.cache().first_from(next)
            && first_pinned > next.sequence
        {
            let distance = first_pinned - next.sequence;
            let spare = flow.max_limit(cx.config).saturating_sub(flow.gauge.limit(0));
            let step = (last.sequence - previous).min(distance);
            flow.gauge.raise(step * (spare / distance).min(flow.max_frame / 2));
        }
    }
}
