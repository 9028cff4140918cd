//! The consumers of broadcasts on this node: the subscribers or the store of each handler.
//!
//! - **State:** which consumers are full or stalled ([`Consumers`]), what each store has yet to merge
//!   ([`Stores`]), and the other queries to stores ([`Questions`]).
//! - **Inputs:** new messages, the driver's reports about subscribers, and the responses of stores.
//! - **Outputs:** queries to stores, and the credit of each origin that sends to a full consumer.
//! - **Invariant:** each message for a store is either merged or reported as missed.
//!
//! A full consumer still accepts a window from each origin, so one that sends little never waits. Whatever
//! the consumer takes is credited to these origins in equal shares, whichever of them sent it. So all of
//! them go on steadily, even if the queue begins with a long burst of one.

mod backlog;
mod questions;
mod stores;
#[cfg(test)]
mod tests;

pub(super) use questions::{Answer, Questions};
pub(super) use stores::Stores;

use alloc::vec::Vec;

use super::env::Env;
use super::gauge::Gauge;
use super::log::SHARED_OVERHEAD;
use super::run::Run;
use crate::types::ordered::OrderedMap;

use crate::interface::{Notification, SubscriberState};
use crate::types::{HandlerId, Instance};
use crate::wire::BatchCursor;

/// The handlers whose subscribers or store are not ready.
#[derive(Debug, Default, Hash)]
pub(crate) struct Consumers(Vec<Consumer>);

/// The subscribers or the store of a handler, while they are full or stalled.
#[derive(Debug, Hash)]
struct Consumer {
    handler: HandlerId,
    state: SubscriberState,
    /// The size of the queue at the last report, plus what was delivered since.
    backlog: Option<u64>,
    /// What each origin has sent since the queue became full, less its share of what was taken.
    origins: OrderedMap<Instance, Gauge>,
}

/// The size of messages in a subscriber's queue. It is at most their weight in any cache, so a neighbor
/// that counts weights stays within the credit.
pub(super) const fn queue_size(messages: usize, bytes: usize) -> u64 {
    (messages as u64).saturating_mul(SHARED_OVERHEAD).saturating_add(bytes as u64)
}

/// The size of a run in the queue of its consumer.
fn size_of_run(cx: &Env<'_>, run: &Run) -> u64 {
    match run {
        [batch] if batch.is_batch() => batch
            .records(BatchCursor::default())
            .map(|(_, payload)| queue_size(1, payload.len()))
            .sum(),
        _ if cx.handlers.has_store(run[0].handler) => {
            run.iter().map(|it| backlog::size(it) as u64).sum()
        }
        _ => run.iter().map(|message| queue_size(1, message.payload.len())).sum(),
    }
}

impl Consumer {
    /// Handles a report of the queue's size. What the consumer has taken from the queue since the last
    /// report is credited to the origins in equal shares. Returns the origins whose credit may have grown.
    fn on_backlog(&mut self, backlog: Option<u64>) -> Vec<Instance> {
        let before = core::mem::replace(&mut self.backlog, backlog);
        let mut taken = before.zip(backlog).map_or(0, |(before, now)| before.saturating_sub(now));
        if taken == 0 {
            return Vec::new();
        }

        // This is max-min fairness. An origin gets no more than it has queued, and the smallest come
        // first, so that the others share what those do not need.
        let mut gauges = Vec::from_iter(self.origins.values_mut());
        gauges.sort_unstable_by_key(|gauge| gauge.level());
        let count = gauges.len();
        for (index, gauge) in gauges.into_iter().enumerate() {
            let origins_left = (count - index) as u64;
            let share = gauge.level().min(taken / origins_left);
            gauge.remove(share);
            taken -= share;
        }

        let origins = self.origins.keys().copied().collect();
        self.origins.retain(|_, gauge| gauge.level() > 0);
        origins
    }

    fn is_full(&self, handler: HandlerId) -> bool {
        self.handler == handler && self.state == SubscriberState::Full
    }
}

impl Consumers {
    pub(crate) const fn are_ready(&self) -> bool {
        self.0.is_empty()
    }

    /// The most origins that have messages in one full consumer.
    pub(crate) fn count_origins(&self) -> usize {
        self.0.iter().map(|consumer| consumer.origins.len()).max().unwrap_or_default()
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.0.iter().any(|consumer| consumer.state == SubscriberState::Stalled)
    }

    /// The lowest credit of an origin at the full consumers that have its messages, or at that of one handler.
    pub(crate) fn credit(
        &self,
        origin: Instance,
        only: Option<HandlerId>,
        window: u64,
    ) -> Option<u64> {
        let consumers = self.0.iter().filter(|it| only.is_none_or(|only| only == it.handler));
        consumers.filter_map(|it| it.origins.get(&origin)).map(|gauge| gauge.credit(window)).min()
    }

    /// Records the state of a handler's consumer, and the size of its queue if that is known. Returns the
    /// origins whose credit may have grown.
    pub(crate) fn on_report(
        &mut self,
        cx: &mut Env<'_>,
        handler: HandlerId,
        state: SubscriberState,
        backlog: Option<u64>,
    ) -> Vec<Instance> {
        let mut origins = Vec::new();
        if let Some(index) = self.0.iter().position(|it| it.handler == handler) {
            if self.0[index].state == state {
                return self.0[index].on_backlog(backlog);
            }
            origins.extend(self.0.remove(index).origins.keys());
        }

        if state != SubscriberState::Ready {
            self.0.push(Consumer { handler, state, backlog, origins: OrderedMap::new() });
        }

        // A timeout of zero means that no subscriber is ever waited for, so that is no news.
        if state == SubscriberState::Stalled && !cx.config.broadcast.stall_timeout.is_zero() {
            cx.counters.skipped += 1;
            let node = cx.me.instance.node;
            cx.notify(Notification::BroadcastReceiverSkipped { node });
        }
        origins
    }

    /// Counts a run that was delivered, with at least `min_weight` against its origin's `window`. Returns whether
    /// the consumer is full.
    pub(crate) fn on_delivered(
        &mut self,
        cx: &Env<'_>,
        run: &Run,
        min_weight: u64,
        window: u64,
    ) -> bool {
        let handler = run[0].target_handler();
        let Some(consumer) = self.0.iter_mut().find(|it| it.is_full(handler)) else { return false };
        let size = size_of_run(cx, run);
        consumer.backlog = consumer.backlog.map(|backlog| backlog.saturating_add(size));
        consumer.origins.entry(run[0].id.origin).or_default().add(size.max(min_weight), window);
        true
    }
}
