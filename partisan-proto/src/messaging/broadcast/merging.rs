//! The way of a message into a store of the application: the store takes it, or the application is told.
//!
//! Each store has a [`Backlog`]. While that is long, neighbors announce the handler's messages instead of
//! sending them, as they do for a full subscription, and this node requests them later.
//!
//! A message is forwarded after the store's first answer, because invalid messages must not spread. But
//! other nodes wait for that answer only for `question_timeout`, and only `max_questions` messages do.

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
        let stores = handlers.keepers().count().max(1);
        let window = (cx.config.broadcast.max_questions / 2 / stores).max(1);
        let backlogs = handlers.keepers().map(|it| Backlog::new(it.id, window, cx.now)).collect();
        Self { backlogs, unforwarded: OrderedMap::new(), last_serial: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.backlogs.iter().all(Backlog::is_empty)
    }

    /// Whether a store has a merge to answer.
    pub(super) fn is_busy(&self, handler: HandlerId) -> bool {
        self.place(handler).is_some_and(|place| self.backlogs[place].is_busy())
    }

    pub(super) fn next_due(&self, config: &BroadcastConfig) -> Option<Instant> {
        let forward = self.unforwarded.first_key_value().map(|(_, oldest)| oldest.deadline);
        self.backlogs.iter().filter_map(|backlog| backlog.next_due(config)).chain(forward).min()
    }

    /// A pause ends with its session.
    pub(super) fn on_peer_down(&mut self, node: NodeId) {
        self.backlogs.iter_mut().for_each(|backlog| backlog.paused.retain(|other| *other != node));
    }

    /// The stores still get their messages, but a new cluster does not.
    pub(super) fn start_incarnation(&mut self) {
        self.unforwarded.clear();
    }

    fn place(&self, handler: HandlerId) -> Option<usize> {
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
        let Some(place) = self.merges.place(message.handler) else { return };
        self.merges.last_serial += 1;
        let serial = self.merges.last_serial;
        let backlog = &mut self.merges.backlogs[place];
        backlog.push(cx, serial, message.clone());
        backlog.ask(cx);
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

    /// Handles a store's answer to a merge.
    pub(super) fn on_merged(&mut self, cx: &mut Context<'_>, question: QuestionId, merged: Merged) {
        let mut backlogs = self.merges.backlogs.iter_mut().enumerate();
        let found =
            backlogs.find_map(|(place, it)| Some((place, it.on_answer(cx, question, merged)?)));
        let Some((place, serial)) = found else { return };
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
        self.feed_store(cx, place);
        self.set_questions_timer(cx);
    }

    /// Does all that is due for the stores.
    pub(super) fn on_merge_timer(&mut self, cx: &mut Context<'_>) {
        self.forward_overdue(cx);
        for place in 0..self.merges.backlogs.len() {
            let backlog = &mut self.merges.backlogs[place];
            self.counters.failed_questions += backlog.time_out(cx);
            if let Some(missed) = backlog.take_missed(cx.now) {
                let handler = backlog.handler;
                self.report_missed(cx, missed.into_iter().collect(), Some(handler));
            }
            self.feed_store(cx, place);
        }
    }

    /// Drops the old messages of failing stores.
    pub(super) fn expire_backlogs(&mut self, cx: &mut Context<'_>) {
        for place in 0..self.merges.backlogs.len() {
            self.merges.backlogs[place].expire(cx);
            self.feed_store(cx, place);
        }
        self.set_questions_timer(cx);
    }

    /// Whether a missing message is for a store whose neighbors are paused. A request would be in vain.
    pub(super) fn is_paused_for(&mut self, id: MessageId) -> bool {
        let subject = self.missing.get_mut(id).and_then(|noted| noted.subject.as_ref());
        let place = subject.and_then(|subject| self.merges.place(subject.handler));
        place.is_some_and(|place| !self.merges.backlogs[place].paused.is_empty())
    }

    /// Asks a store its next questions. If it has caught up, resumes its neighbors, and requests what
    /// they have announced meanwhile.
    fn feed_store(&mut self, cx: &mut Context<'_>, place: usize) {
        let backlog = &mut self.merges.backlogs[place];
        backlog.ask(cx);
        if backlog.paused.is_empty() || !backlog.should_resume(cx) {
            return;
        }
        let handler = backlog.handler;
        for node in mem::take(&mut backlog.paused) {
            let resume = FlowMessage::Resume(ReceiverId::of_handler(handler));
            cx.send_in_session(node, ControlMessage::Flow(resume));
            // The neighbor may have announced more than this node could note.
            if self.links.contains(node) {
                self.send_holdings(cx, node, true);
            }
        }
        self.missing.make_due(cx.now, |_, noted| {
            noted.subject.as_ref().is_some_and(|subject| subject.handler == handler)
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
        self.pass_on(cx, slice::from_ref(message), Some(*via), known);
    }
}
