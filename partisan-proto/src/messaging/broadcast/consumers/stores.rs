//! Delivery to application stores: each message is either merged or reported as missed.
//!
//! Each store has a [`Backlog`]. While it is long, the store limits the credit of its senders, as a
//! full subscription does.
//!
//! # Slow and failing stores
//!
//! - Backpressure lasts until the store has worked off its backlog.
//! - If the store fails a merge, does not answer or is not registered yet, the node retries with a
//!   backoff of 250 ms to 5 s, for about `cache.age`.
//! - If the store takes no message for `stall_timeout`, it is skipped: the backpressure ends, and the
//!   backlog keeps the newest messages that fit into a cache. The node drops and reports the others,
//!   first those whose merge has failed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::backlog::Backlog;
use crate::config::BroadcastConfig;
use crate::interface::{Merged, QuestionId, SubscriberState};
use crate::messaging::broadcast::env::Env;
use crate::types::{HandlerId, Instance, Instant};
use crate::wire::BroadcastMessage;

/// The backlogs of all stores.
#[derive(Debug, Default, Hash)]
pub(crate) struct Stores {
    backlogs: Vec<Backlog>,
    last_serial: u64,
}

impl Stores {
    /// The stores share half of `max_questions` equally, so that one cannot starve another.
    pub(crate) fn new(cx: &Env<'_>) -> Self {
        let stores = cx.handlers.with_stores().count().max(1);
        let window = (cx.config.broadcast.max_questions / 2 / stores).max(1);
        let backlogs =
            cx.handlers.with_stores().map(|it| Backlog::new(it.id, window, cx.now)).collect();
        Self { backlogs, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.backlogs.iter().all(Backlog::is_empty)
    }

    /// Whether a store has a merge query in flight.
    pub(crate) fn is_busy(&self, handler: HandlerId) -> bool {
        self.backlogs.iter().any(|backlog| backlog.handler == handler && backlog.is_busy())
    }

    pub(crate) fn next_due(&self, config: &BroadcastConfig) -> Option<Instant> {
        self.backlogs.iter().filter_map(|backlog| backlog.next_due(config)).min()
    }

    /// Queues a new message for its store, and returns its serial number.
    pub(crate) fn push(
        &mut self,
        cx: &Env<'_>,
        message: Arc<BroadcastMessage>,
        max_in_flight: u64,
    ) -> u64 {
        self.last_serial += 1;
        let serial = self.last_serial;
        if let Some(backlog) = self.backlog(message.handler) {
            backlog.push(cx, serial, message, max_in_flight);
        }
        serial
    }

    /// Sends a store its next merge queries. Returns whether it holds its senders back, and its backlog.
    pub(crate) fn drive(&mut self, cx: &mut Env<'_>, handler: HandlerId) -> (SubscriberState, u64) {
        let Some(backlog) = self.backlog(handler) else { return Default::default() };
        backlog.ask(cx);
        (backlog.update_state(cx), backlog.bytes() as u64)
    }

    /// Handles the response to a merge query. Returns the store, and the message's serial number.
    pub(crate) fn on_merged(
        &mut self,
        cx: &mut Env<'_>,
        question: QuestionId,
        merged: Merged,
    ) -> Option<(HandlerId, u64)> {
        let mut backlogs = self.backlogs.iter_mut();
        let found =
            backlogs.find_map(|it| Some((it.handler, it.on_response(cx, question, merged)?)))?;
        match merged {
            Merged::New => cx.counters.delivered += 1,
            Merged::Stale => {}
            Merged::Invalid => cx.counters.invalid += 1,
            Merged::Failed => cx.counters.failed_questions += 1,
        }
        Some(found)
    }

    /// Fails a store's overdue queries. Returns how many messages of each origin it has missed, if a report
    /// is due.
    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Env<'_>,
        handler: HandlerId,
    ) -> Vec<(Instance, u64)> {
        let Some(backlog) = self.backlog(handler) else { return Vec::new() };
        cx.counters.failed_questions += backlog.time_out(cx);
        backlog.take_missed(cx.now).into_iter().flatten().collect()
    }

    /// Drops the old messages of failing stores.
    pub(crate) fn expire(&mut self, cx: &Env<'_>) {
        self.backlogs.iter_mut().for_each(|backlog| backlog.expire(cx));
    }

    fn backlog(&mut self, handler: HandlerId) -> Option<&mut Backlog> {
        self.backlogs.iter_mut().find(|backlog| backlog.handler == handler)
    }
}
