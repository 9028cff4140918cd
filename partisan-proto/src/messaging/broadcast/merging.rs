//! Delivery to application stores: each message is either merged or reported as missed.
//!
//! Each store has a [`Backlog`]. While it is long, this node applies backpressure, as it does for a
//! full subscription: neighbors send IHAVEs instead of the handler's payloads, and this node
//! requests the payloads later.
//!
//! A message is forwarded only after the store's first response, because invalid messages must not
//! spread. To bound the delay for other nodes, it is forwarded anyway after `question_timeout`, or
//! when more than `max_questions` messages are waiting.
//!
//! # Slow and failing stores
//!
//! - Backpressure lasts until the store has worked off its backlog. Senders go on while any other
//!   neighbor takes their broadcasts.
//! - If the store fails a merge, does not answer or is not registered yet, the node retries with a
//!   backoff of 250 ms to 5 s, for about `cache.age`.
//! - If the store takes no message for `question_timeout`, the node ends the backpressure, so that
//!   the nodes behind it still get the broadcasts.
//! - If the backlog holds `cache.bytes`, and at least `max_questions` messages, the node drops and
//!   reports messages, first those whose merge has failed.
//! - A node that was cut off for longer than `cache.age` notices its loss only with a later
//!   broadcast of the same sender. Until then, only the periodic exchanges repair the store.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{mem, slice};

use super::backlog::Backlog;
use super::engine::Engine;
use super::handlers::Handlers;
use crate::config::BroadcastConfig;
use crate::interface::{Context, Merged, QuestionId};
use crate::types::ordered::OrderedMap;
use crate::types::{HandlerId, Instant, MessageId, NodeId};
use crate::wire::{BroadcastMessage, ControlMessage, FlowMessage, ReceiverId};

/// The backlogs of all stores, and the messages that are not forwarded yet.
#[derive(Debug)]
pub(super) struct Merges {
    pub(super) backlogs: Vec<Backlog>,
    /// By serial number, which is also the order of their deadlines.
    unforwarded: OrderedMap<u64, Unforwarded>,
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
        Self { backlogs, unforwarded: OrderedMap::new(), last_serial: 0 }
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

    /// Removes a peer from the paused neighbors, because flow control state ends with the session.
    pub(super) fn on_peer_down(&mut self, node: NodeId) {
        self.backlogs.iter_mut().for_each(|backlog| backlog.paused.retain(|other| *other != node));
    }

    /// Drops the messages that await forwarding, so that they do not reach a new cluster. The local
    /// stores still get them.
    pub(super) fn start_incarnation(&mut self) {
        self.unforwarded.clear();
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
        let backlog = &mut self.merges.backlogs[index];
        backlog.push(cx, serial, message.clone());
        backlog.ask(cx);
        // The store is falling behind, so apply backpressure to the neighbor that sent this.
        if backlog.should_pause(cx) && !backlog.paused.contains(&via) {
            let hold = FlowMessage::Hold(ReceiverId::of_handler(backlog.handler));
            if cx.routes.controls_flow(via) && cx.send(via, ControlMessage::Flow(hold)) {
                backlog.paused.push(via);
            }
        }
        let deadline = cx.now + cx.config.broadcast.question_timeout;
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
        let unforwarded = self.merges.unforwarded.remove(&serial);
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

    /// Whether a missing message is for a store that has paused its neighbors. They would not reply
    /// to a GRAFT.
    pub(super) fn is_paused_for(&mut self, id: MessageId) -> bool {
        let subject = self.missing.get_mut(id).and_then(|entry| entry.subject.as_ref());
        let index = subject.and_then(|subject| self.merges.index(subject.handler));
        index.is_some_and(|index| !self.merges.backlogs[index].paused.is_empty())
    }

    /// Sends a store its next merge queries. If it has caught up, resumes the paused neighbors and
    /// requests the messages that they have announced in the meantime.
    fn drive_store(&mut self, cx: &mut Context<'_>, index: usize) {
        let backlog = &mut self.merges.backlogs[index];
        backlog.ask(cx);
        if backlog.paused.is_empty() || !backlog.should_resume(cx) {
            return;
        }
        let handler = backlog.handler;
        for node in mem::take(&mut backlog.paused) {
            let resume = FlowMessage::Resume(ReceiverId::of_handler(handler));
            cx.send_in_session(node, ControlMessage::Flow(resume));
            // Start a cache exchange, because IHAVEs beyond the neighbor's quota were dropped.
            if self.links.contains(node) {
                self.exchange_holdings(cx, node);
            }
        }
        self.missing.make_due(cx.now, |_, entry| {
            entry.subject.as_ref().is_some_and(|subject| subject.handler == handler)
        });
        self.set_graft_timer(cx);
    }

    fn forward_overdue(&mut self, cx: &mut Context<'_>) {
        while let Some((_, oldest)) = self.merges.unforwarded.first_key_value()
            && (oldest.deadline <= cx.now
                || self.merges.unforwarded.len() > cx.config.broadcast.max_questions)
            && let Some((_, oldest)) = self.merges.unforwarded.pop_first()
        {
            self.forward(cx, &oldest);
        }
    }

    fn forward(&mut self, cx: &mut Context<'_>, unforwarded: &Unforwarded) {
        let Unforwarded { message, via, known, .. } = unforwarded;
        self.forward_run(cx, slice::from_ref(message), Some(*via), known);
    }
}
