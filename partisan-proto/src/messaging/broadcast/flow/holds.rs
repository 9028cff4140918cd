//! Which messages must not expire, because a neighbor is fetching them.
//!
//! On a slow link, a transfer can outlast the cache's age limit. So a request *holds* its origin's messages
//! from the first requested one on. The hold lasts while they wait in the link's queue. It survives a cancel,
//! because the next source may lose them, until the neighbor has made no progress for `cache.age`.
//!
//! It also ends when the neighbor lacks an initial window more than it did at its request. A stream that is too
//! fast for the link therefore still expires, and its losses are reported.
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
    /// When the neighbor last made progress, or waited for requested messages.
    active_at: Instant,
}

impl FlowControl {
    /// Holds a backlog, for a request that begins with this message.
    pub(crate) fn hold(&mut self, now: Instant, cache: &mut Cache, node: NodeId, id: MessageId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        let is_continued = link.has_unsent(id.origin)
            && link.holds.get(&id.origin).is_some_and(|hold| hold.first <= id.sequence);
        if !is_continued && let weight @ 1.. = cache.weight_from(id) {
            let hold = Hold { first: id.sequence, weight, active_at: now };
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
                if link.cursors.get(&origin).is_some_and(|it| it.first_requested().is_some()) {
                    hold.active_at = cx.now;
                }
                let weight = log.cache().weight_from(MessageId { origin, sequence: hold.first });
                // The sender could otherwise wait for the whole transfer.
                let is_blocking =
                    is_held_back && origin == cx.me.instance && hold.weight > INITIAL_WINDOW;
                (1..=hold.weight + INITIAL_WINDOW).contains(&weight)
                    && cx.now < hold.active_at + max_age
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
    /// Moves a hold on to the first message that is unsent or unacknowledged. `previous` is the acknowledgment
    /// before the present one. It says nothing about history, which lies below it.
    pub(super) fn advance_hold(&mut self, now: Instant, origin: Instance, previous: u64) {
        let Some((hold, cursor)) = self.holds.get_mut(&origin).zip(self.cursors.get(&origin))
        else {
            return;
        };
        let is_live = (1..hold.first).contains(&previous);
        let unsent = cursor.unsent.first_from(0).unwrap_or(if is_live { u64::MAX } else { 0 });
        let first = unsent.min(cursor.received.saturating_add(1));
        if first > hold.first {
            hold.first = first;
            hold.active_at = now;
        }
    }
}
