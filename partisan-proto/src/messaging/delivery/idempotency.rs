//! The idempotency keys of delivered messages.
//!
//! A key is kept in two places. The node keeps those of all senders for as long as a retry is likely. The state of
//! each sender keeps its last few without a time limit, where a busy sender cannot displace them.

use alloc::collections::VecDeque;

use super::Deliveries;
use super::reused_numbers::hash_content;
use crate::interface::{Context, Delivery};
use crate::types::ordered::OrderedSet;
use crate::types::{Instant, NodeId};

/// How many recent keys a node keeps. They take about 12 MB.
const MAX_RECENT: usize = 1 << 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key {
    from: NodeId,
    /// A hash, because a name would pin the buffer in which it arrived.
    destination: u64,
    id: u128,
}

/// A bounded set of keys, which forgets the oldest first.
#[derive(Debug, Default, Hash)]
pub(super) struct Keys {
    known: OrderedSet<Key>,
    in_order: VecDeque<(Instant, Key)>,
}

impl Keys {
    /// Returns whether the key is new.
    fn add(&mut self, now: Instant, key: Key, limit: usize) -> bool {
        if !self.known.insert(key) {
            return false;
        }
        if self.in_order.len() >= limit {
            self.forget_oldest();
        }
        self.in_order.push_back((now, key));
        true
    }

    fn forget_oldest(&mut self) {
        if let Some((_, oldest)) = self.in_order.pop_front() {
            self.known.remove(&oldest);
        }
    }
}

impl Deliveries {
    /// Records the idempotency key of a message to deliver. Returns whether no earlier message had it.
    pub(super) fn record_id(&mut self, cx: &Context<'_>, message: &Delivery, id: u128) -> bool {
        let config = &cx.config.delivery;
        let is_old = |(at, _): &(Instant, Key)| cx.now.since(*at) > 2 * config.expire_after;
        while self.recent_keys.in_order.front().is_some_and(is_old) {
            self.recent_keys.forget_oldest();
        }

        let key =
            Key { from: message.from, destination: hash_content(&message.destination, &[]), id };
        let sender = self.incoming.get_mut(&message.from);
        let is_new = sender.is_none_or(|it| it.last_keys.add(cx.now, key, config.max_ids));
        self.recent_keys.add(cx.now, key, MAX_RECENT) && is_new
    }
}
