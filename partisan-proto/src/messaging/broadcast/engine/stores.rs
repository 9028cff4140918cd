//! The events of consumers: messages for stores, their responses, and full subscribers.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Engine, set_deadline};
use crate::interface::{BroadcastTimer, Merged, QuestionId, Response, SubscriberState};
use crate::messaging::broadcast::consumers::Answer;
use crate::messaging::broadcast::env::Env;
use crate::messaging::broadcast::flow::send_not_found;
use crate::messaging::broadcast::log::Unforwarded;
use crate::messaging::broadcast::run::Run;
use crate::types::{HandlerId, NodeId};
use crate::wire::{Announcement, BroadcastMessage};

impl Engine {
    /// Records whether the subscribers or the store of a handler hold its senders back.
    pub(crate) fn set_consumer_state(
        &mut self,
        cx: &mut Env<'_>,
        handler: HandlerId,
        state: SubscriberState,
        backlog: Option<u64>,
    ) {
        let window = self.flow.windows().consumer_window(cx.config, self.consumers.count_origins());
        for origin in self.consumers.on_report(cx, handler, state, backlog) {
            let credit = self.consumers.credit(origin, None, window);
            self.flow.windows_mut().set_consumer_credit(cx, origin, credit);
        }
        if state != SubscriberState::Ready {
            self.flow.start_ticking(cx);
        }
    }

    /// Charges a run that a neighbor has sent to its origin's credit, if the consumer is full.
    pub(super) fn on_delivered(&mut self, cx: &mut Env<'_>, run: &Run) {
        let window = self.flow.windows().consumer_window(cx.config, self.consumers.count_origins());
        if self.consumers.on_delivered(cx, run, 0, window) {
            let origin = run[0].id.origin;
            let credit = self.consumers.credit(origin, None, window);
            self.flow.windows_mut().set_consumer_credit(cx, origin, credit);
        }
    }

    /// Sends a store its next merge queries, and updates its backpressure, which it returns.
    pub(super) fn drive_store(&mut self, cx: &mut Env<'_>, handler: HandlerId) -> SubscriberState {
        let (state, backlog) = self.stores.drive(cx, handler);
        self.set_consumer_state(cx, handler, state, Some(backlog));
        state
    }

    /// Handles a new message for a store. `via` sent it, and the `holders` have it too.
    pub(super) fn merge(
        &mut self,
        cx: &mut Env<'_>,
        message: Arc<BroadcastMessage>,
        via: NodeId,
        holders: Vec<NodeId>,
    ) {
        let config = &cx.config.broadcast;
        let max_in_flight = self.flow.windows().max_in_flight(cx.config);
        let serial = self.stores.push(cx, message.clone(), max_in_flight);
        self.on_delivered(cx, core::slice::from_ref(&message));
        let deadline = match self.drive_store(cx, message.handler) {
            SubscriberState::Stalled if !config.stall_timeout.is_zero() => cx.now,
            _ => cx.now + config.question_timeout,
        };

        self.log.unvalidated_mut().insert(serial, Unforwarded { message, via, holders, deadline });
        while let Some(serial) = self.log.unvalidated().overdue(cx.now, config) {
            self.forward_unvalidated(cx, serial);
        }
        self.set_query_timer(cx);
    }

    pub(super) fn forward_unvalidated(&mut self, cx: &mut Env<'_>, serial: u64) {
        if let Some(entry) = self.log.unvalidated_mut().remove(serial) {
            self.forward(cx, &[entry.message], Some(entry.via), &entry.holders);
        }
    }

    /// Handles a store's response.
    pub(crate) fn on_response(&mut self, cx: &mut Env<'_>, id: QuestionId, response: Response) {
        match response {
            Response::ExchangeEnded(result) => self.exchanges.on_result(cx, id, result),
            Response::Merge(merged) => {
                let Some((handler, serial)) = self.stores.on_merged(cx, id, merged) else { return };
                match merged {
                    Merged::Invalid => _ = self.log.unvalidated_mut().remove(serial),
                    _ => self.forward_unvalidated(cx, serial),
                }
                self.drive_store(cx, handler);
            }
            response => {
                let Some(answer) = self.questions.on_response(id, response) else { return };
                self.on_answer(cx, answer);
            }
        }
        self.set_query_timer(cx);
    }

    fn on_answer(&mut self, cx: &mut Env<'_>, answer: Answer) {
        match answer {
            Answer::Fetch { to, message, is_found: true } => {
                self.flow.send_stored(cx, &self.log, to, message);
            }
            Answer::Fetch { to, message, .. } => send_not_found(cx, to, alloc::vec![message.id]),
            Answer::Staleness { id, is_stale } => {
                if let Some((ihave, holders)) = self.repair.on_staleness(cx, id, is_stale) {
                    self.on_found_in_store(cx, &ihave, &holders);
                }
            }
        }
    }

    /// Handles a missing message that the store has got by other means, such as anti-entropy. Other
    /// neighbors may be missing it, and this node can serve it from the store.
    fn on_found_in_store(&mut self, cx: &mut Env<'_>, ihave: &Announcement, holders: &[NodeId]) {
        let id = ihave.id;
        let overflow = self.log.seen_mut().insert(cx, id, id.sequence, None);
        self.on_overflow(cx, id.origin, overflow);
        for node in self.links.nodes().filter(|it| *it != id.origin.node && !holders.contains(it)) {
            self.lazy.push(cx, node, ihave.clone(), 1);
        }

        // The neighbors now rely on this node for the earlier messages, as after an arrival.
        if let Some((source, subject)) = holders.first().zip(ihave.subject.as_ref())
            && !cx.handlers.is_library(subject.handler)
            && let Some(origin) = self.log.seen_mut().get_mut(id.origin)
        {
            origin.add_traffic(subject.handler, (id.sequence, id.sequence), cx.now);
            self.repair.expect_up_to(cx, self.log.seen_mut(), *source, id);
        }
    }

    pub(super) fn set_query_timer(&self, cx: &mut Env<'_>) {
        let merges = self.stores.next_due(&cx.config.broadcast);
        let deadlines = [self.questions.next_due(), self.log.unvalidated().next_due(), merges];
        set_deadline(cx, BroadcastTimer::Questions, deadlines.into_iter().flatten().min());
    }

    /// Fails the overdue queries, forwards what waits for them, reports losses, and sends due retries.
    pub(super) fn on_query_timer(&mut self, cx: &mut Env<'_>) {
        while let Some(answer) = self.questions.pop_due(cx) {
            self.on_answer(cx, answer);
        }
        while let Some(serial) = self.log.unvalidated().overdue(cx.now, &cx.config.broadcast) {
            self.forward_unvalidated(cx, serial);
        }

        for handler in cx.handlers.with_stores() {
            let missed = self.stores.on_timer(cx, handler.id);
            self.report_missed(cx, &missed, Some(handler.id));
            self.drive_store(cx, handler.id);
        }
        self.set_query_timer(cx);
    }
}
