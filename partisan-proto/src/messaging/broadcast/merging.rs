//! Delivery to application stores: each message is either merged or reported as missed.
//!
//! Each store has a [`Backlog`]. While it is long, the store withholds credit from its senders, as a
//! full subscription does.
//!
//! A message is forwarded only after the store's first response, because invalid messages must not
//! spread. To bound the delay for other nodes, it is forwarded anyway after `question_timeout`, when
//! more than `max_questions` messages or a quarter of a cache wait, and while the store is skipped.
//! A node that stops also forwards it if it may hold the last copy.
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
use core::slice;

use super::backlog::Backlog;
use super::engine::Engine;
use super::handlers::Handlers;
use crate::config::{BroadcastConfig, CacheConfig};
use crate::interface::{Context, Merged, QuestionId, SubscriberState};
use crate::types::ordered::{OrderedMap, OrderedSet};
use crate::types::{HandlerId, Instance, Instant, MessageId, NodeId};
use crate::wire::BroadcastMessage;

/// The backlogs of all stores, and the messages that are not forwarded yet.
#[derive(Debug, Default)]
pub(super) struct Merges {
    pub(super) backlogs: Vec<Backlog>,
    /// By serial number, which is also the order of their deadlines.
    unforwarded: OrderedMap<u64, Unforwarded>,
    /// The identifiers of `unforwarded`, and the length of their frames.
    unforwarded_ids: OrderedSet<MessageId>,
    unforwarded_bytes: usize,
    last_serial: u64,
}

#[derive(Debug)]
struct Unforwarded {
    message: Arc<BroadcastMessage>,
    /// The neighbor that sent it.
    via: NodeId,
    /// Other neighbors that have it.
    known: Vec<NodeId>,
    deadline: Instant,
}

impl Merges {
    /// The stores share half of `max_questions` equally, so that one cannot starve another.
    pub(super) fn new(cx: &Context<'_>, handlers: &Handlers) -> Self {
        let stores = handlers.with_stores().count().max(1);
        let window = (cx.config.broadcast.max_questions / 2 / stores).max(1);
        let backlogs =
            handlers.with_stores().map(|it| Backlog::new(it.id, window, cx.now)).collect();
        Self { backlogs, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.backlogs.iter().all(Backlog::is_empty)
    }

    /// Whether a store has a merge query in flight.
    pub(super) fn is_busy(&self, handler: HandlerId) -> bool {
        self.index(handler).is_some_and(|index| self.backlogs[index].is_busy())
    }

    pub(super) fn next_due(&self, config: &BroadcastConfig) -> Option<Instant> {
        let forward = self.unforwarded.first_key_value().map(|(_, oldest)| oldest.deadline);
        self.backlogs.iter().filter_map(|backlog| backlog.next_due(config)).chain(forward).min()
    }

    /// The first message of an origin that waits for its store's validation.
    pub(super) fn first_unforwarded(&self, origin: Instance) -> Option<u64> {
        let first = self.unforwarded_ids.range(MessageId { origin, sequence: 0 }..).next()?;
        (first.origin == origin).then_some(first.sequence)
    }

    /// The weight that all messages that wait for validation will have in the cache.
    pub(super) const fn unforwarded_weight(&self) -> u64 {
        self.unforwarded_bytes as u64
            + self.unforwarded.len() as u64 * CacheConfig::MESSAGE_OVERHEAD
    }

    fn take_unforwarded(&mut self, serial: u64) -> Option<Unforwarded> {
        let unforwarded = self.unforwarded.remove(&serial)?;
        self.unforwarded_ids.remove(&unforwarded.message.id);
        self.unforwarded_bytes -= unforwarded.message.frame_len();
        Some(unforwarded)
    }

    /// Drops the messages that await forwarding, so that they do not reach a new cluster. The local
    /// stores still get them.
    pub(super) fn start_incarnation(&mut self) {
        self.unforwarded.clear();
        self.unforwarded_ids.clear();
        self.unforwarded_bytes = 0;
    }

    fn index(&self, handler: HandlerId) -> Option<usize> {
        self.backlogs.iter().position(|backlog| backlog.handler == handler)
    }
}

impl Engine {
    /// Handles a new message for a store. `via` sent it, and the nodes in `known` have it.
    pub(super) fn merge(
        &mut self,
        cx: &mut Context<'_>,
        message: Arc<BroadcastMessage>,
        via: NodeId,
        known: Vec<NodeId>,
    ) {
        let Some(index) = self.merges.index(message.handler) else { return };
        self.merges.last_serial += 1;
        let serial = self.merges.last_serial;
        let max_in_flight = self.flows.max_in_flight(cx.config);
        self.merges.backlogs[index].push(cx, serial, message.clone(), max_in_flight);
        let deadline = match self.drive_store(cx, index) {
            SubscriberState::Stalled if !cx.config.broadcast.stall_timeout.is_zero() => cx.now,
            _ => cx.now + cx.config.broadcast.question_timeout,
        };
        self.merges.unforwarded_ids.insert(message.id);
        self.merges.unforwarded_bytes += message.frame_len();
        self.merges.unforwarded.insert(serial, Unforwarded { message, via, known, deadline });
        self.forward_overdue(cx);
        self.set_questions_timer(cx);
    }

    /// Handles a store's response to a merge query.
    pub(super) fn on_merged(&mut self, cx: &mut Context<'_>, question: QuestionId, merged: Merged) {
        let mut backlogs = self.merges.backlogs.iter_mut().enumerate();
        let found =
            backlogs.find_map(|(index, it)| Some((index, it.on_response(cx, question, merged)?)));
        let Some((index, serial)) = found else { return };
        match merged {
            Merged::New => self.counters.delivered += 1,
            Merged::Stale => {}
            Merged::Invalid => self.counters.invalid += 1,
            Merged::Failed => self.counters.failed_questions += 1,
        }
        let unforwarded = self.merges.take_unforwarded(serial);
        if let Some(unforwarded) = unforwarded.filter(|_| merged != Merged::Invalid) {
            self.forward(cx, &unforwarded);
        }
        self.drive_store(cx, index);
        self.set_questions_timer(cx);
    }

    /// Forwards overdue messages, times out merge queries, reports losses, and sends due retries.
    pub(super) fn on_merge_timer(&mut self, cx: &mut Context<'_>) {
        self.forward_overdue(cx);
        for index in 0..self.merges.backlogs.len() {
            let backlog = &mut self.merges.backlogs[index];
            self.counters.failed_questions += backlog.time_out(cx);
            if let Some(missed) = backlog.take_missed(cx.now) {
                let handler = backlog.handler;
                self.report_missed(cx, missed.into_iter().collect(), Some(handler));
            }
            self.drive_store(cx, index);
        }
    }

    /// Drops the old messages of failing stores.
    pub(super) fn expire_backlogs(&mut self, cx: &mut Context<'_>) {
        for index in 0..self.merges.backlogs.len() {
            self.merges.backlogs[index].expire(cx);
            self.drive_store(cx, index);
        }
        self.set_questions_timer(cx);
    }

    /// Sends a store its next merge queries, and updates its backpressure, which it returns.
    fn drive_store(&mut self, cx: &mut Context<'_>, index: usize) -> SubscriberState {
        let backlog = &mut self.merges.backlogs[index];
        backlog.ask(cx);
        let state = backlog.update_state(cx);
        let handler = backlog.handler;
        self.set_consumer_state(cx, handler, state);
        state
    }

    /// Before the sessions close, forwards the unvalidated messages from neighbors that stop too or have
    /// gone, because no other node may have them.
    pub(super) fn forward_last_copies(&mut self, cx: &mut Context<'_>) {
        let last_copies =
            self.merges.unforwarded.iter().filter(|(_, it)| !self.links.is_staying(it.via));
        for serial in Vec::from_iter(last_copies.map(|(serial, _)| *serial)) {
            self.merges.take_unforwarded(serial).inspect(|it| self.forward(cx, it));
        }
    }

    fn forward_overdue(&mut self, cx: &mut Context<'_>) {
        let config = &cx.config.broadcast;
        while let Some((&serial, oldest)) = self.merges.unforwarded.first_key_value() {
            let count = self.merges.unforwarded.len();
            let is_large = count > 1 && self.merges.unforwarded_bytes > config.cache.bytes / 4;
            if oldest.deadline > cx.now && count <= config.max_questions && !is_large {
                return;
            }
            self.merges.take_unforwarded(serial).inspect(|oldest| self.forward(cx, oldest));
        }
    }

    fn forward(&mut self, cx: &mut Context<'_>, unforwarded: &Unforwarded) {
        let Unforwarded { message, via, known, .. } = unforwarded;
        self.forward_run(cx, slice::from_ref(message), Some(*via), known);
    }
}
