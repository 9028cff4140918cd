//! Neighbors that lag far behind while the overlay changes.
//!
//! Each hop before a bottleneck holds a window, so nodes can be several caches apart. Only a node's
//! neighbors keep its backlog. So a link with a backlog outlasts the overlay's decision to drop it, until
//! the lagging node's other neighbors offer as much. A new neighbor keeps whatever it still has.

use super::FlowControl;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::Log;
use crate::types::{MessageId, NodeId};

impl FlowControl {
    /// Whether a neighbor is so far behind that other nodes may have evicted what it lacks.
    pub(crate) fn has_backlog(&self, cx: &Env<'_>, log: &Log, node: NodeId) -> bool {
        let Some(link) = self.links.get(&node).filter(|link| !link.meter.is_skipped) else {
            return false;
        };
        let awaits_messages = link.cursors.iter().any(|(origin, cursor)| {
            let next = MessageId { origin: *origin, sequence: cursor.received.saturating_add(1) };
            cursor.first_requested().is_some() || log.cache().is_retained(next)
        });
        awaits_messages || !self.backlog(cx, log, link).is_empty()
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

        // Nothing is released until the neighbor reaches the cached messages. So that the origin does not
        // pause for that long, the spare memory is spread over the distance, at half its speed at most.
        let next = MessageId { origin, sequence: previous.saturating_add(1) };
        if is_slowest
            && previous > 0
            && let Some((first_cached, _)) = log.cache().first_from(next)
            && first_cached > next.sequence
        {
            let distance = first_cached - next.sequence;
            let spare = flow.max_limit(cx.config).saturating_sub(flow.gauge.limit(0));
            let step = (last.sequence - previous).min(distance);
            flow.gauge.raise(step * (spare / distance).min(flow.max_frame / 2));
        }
    }
}
