//! Which messages must not expire, because a neighbor is fetching them.
//!
//! On a slow link, a transfer can outlast the cache's age limit. So a request *holds* its origin's messages
//! from the first requested one on. The hold survives a cancel, because the next source may have lost them.
//! It ends when the neighbor has made no progress for `cache.age`, or lacks an initial window more than it did at
//! its request. A stream that is too fast for the link therefore still expires, and its losses are reported.
//!
//! Messages beyond the age limit are offered only on the links that hold them.

use super::FlowControl;
use super::link::Link;
use super::windows::INITIAL_WINDOW;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::log::{Cache, Log};
use crate::types::ordered::OrderedMap;
use crate::types::{Instance, Instant, MessageId, NodeId};

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Hold {
    /// The first message that the neighbor lacks.
    pub(super) first: u64,
    /// The weight that it lacked at its request.
    weight: u64,
    advanced_at: Instant,
}

impl FlowControl {
    /// Holds a backlog, for a request that begins with this message.
    pub(crate) fn hold(&mut self, now: Instant, cache: &mut Cache, node: NodeId, id: MessageId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        let is_continued = link.has_unsent(id.origin)
            && link.holds.get(&id.origin).is_some_and(|hold| hold.first <= id.sequence);
        if !is_continued && let weight @ 1.. = cache.weight_from(id) {
            let hold = Hold { first: id.sequence, weight, advanced_at: now };
            link.holds.insert(id.origin, hold);
            cache.hold(id);
        }
    }

    /// Ends the holds that are over. Returns the first message of each origin that is still held.
    /// `is_held_back` says whether this node's own broadcasts are being refused.
    pub(crate) fn review_holds(
        &mut self,
        cx: &Env<'_>,
        log: &Log,
        is_held_back: bool,
    ) -> OrderedMap<Instance, u64> {
        let max_age = cx.config.broadcast.cache.age;
        let mut held = OrderedMap::<Instance, u64>::new();
        for link in self.links.values_mut() {
            link.fetch_window.reset_if_idle(cx.now, &cx.config.broadcast);
            link.holds.retain(|&origin, hold| {
                let weight = log.cache().weight_from(MessageId { origin, sequence: hold.first });
                // The sender could otherwise wait for the whole transfer.
                let is_blocking =
                    is_held_back && origin == cx.me.instance && hold.weight > INITIAL_WINDOW;
                weight <= hold.weight + INITIAL_WINDOW
                    && cx.now < hold.advanced_at + max_age
                    && !is_blocking
            });
            for (origin, hold) in link.holds.iter() {
                let first = held.entry(*origin).or_insert(hold.first);
                *first = hold.first.min(*first);
            }
        }
        held
    }
}

impl Link {
    /// Moves a hold on to the first message that is unsent or unacknowledged.
    pub(super) fn advance_hold(&mut self, now: Instant, origin: Instance) {
        if let Some(hold) = self.holds.get_mut(&origin)
            && let Some(cursor) = self.cursors.get(&origin)
            && let Some(unsent) = cursor.unsent.first_from(0)
            && let first = unsent.min(cursor.received.saturating_add(1))
            && first > hold.first
        {
            hold.first = first;
            hold.advanced_at = now;
        }
    }
}
