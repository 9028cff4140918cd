//! Questions to handlers that store their messages, and the answers. Merges are in `merging.rs`.

use super::engine::Engine;
use crate::interface::{BroadcastTimer, Context, Fetched, Question, QuestionId, Response, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, MessageId, NodeId};
use crate::wire::{BroadcastMessage, Subject, TreeId};

/// The open questions in the order of asking, which is also the order of their deadlines.
#[derive(Debug, Default)]
pub(super) struct Questions(OrderedMap<QuestionId, (Instant, Asked)>);

#[derive(Debug)]
pub(super) enum Asked {
    /// Asks whether a missing message is stale.
    IsStale(MessageId),
    /// Asks for the payload of a message that a neighbor requested.
    Fetch { to: NodeId, message: BroadcastMessage },
}

impl Questions {
    /// Whether there is no room for another question. The other half of the limit is for merges.
    pub(super) fn is_full(&self, cx: &Context<'_>) -> bool {
        self.0.len() >= cx.config.broadcast.max_questions.div_ceil(2)
    }

    /// Removes a question that was not answered in time.
    fn pop_due(&mut self, now: Instant) -> Option<Asked> {
        let (_, (deadline, _)) = self.0.first_key_value()?;
        let (_, (_, asked)) = (*deadline <= now).then(|| self.0.pop_first())??;
        Some(asked)
    }

    /// Drops the requests of a neighbor that is gone.
    pub(super) fn forget_peer(&mut self, node: NodeId) {
        let waits = |asked: &Asked| !matches!(asked, Asked::Fetch { to, .. } if *to == node);
        self.0.retain(|_, (_, asked)| waits(asked));
    }
}

impl Engine {
    /// Notes a question that was just asked.
    pub(super) fn await_answer(&mut self, cx: &mut Context<'_>, id: QuestionId, asked: Asked) {
        let deadline = cx.now + cx.config.broadcast.question_timeout;
        self.questions.0.insert(id, (deadline, asked));
        self.set_questions_timer(cx);
    }

    pub(super) fn set_questions_timer(&self, cx: &mut Context<'_>) {
        let timer = Timer::Broadcast(BroadcastTimer::Questions);
        let deadline = self.questions.0.first_key_value().map(|(_, (deadline, _))| *deadline);
        match deadline.into_iter().chain(self.merges.next_due(&cx.config.broadcast)).min() {
            Some(due) => cx.timers.set(timer, due.max(cx.now)),
            None => _ = cx.timers.cancel(timer),
        }
    }

    /// Handles a handler's answer.
    pub(super) fn answered(&mut self, cx: &mut Context<'_>, id: QuestionId, response: Response) {
        let response = match response {
            Response::ExchangeEnded(result) => return self.exchange_answered(cx, id, result),
            Response::Merge(merged) => return self.on_merged(cx, id, merged),
            response => response,
        };
        let fits = self.questions.0.get(&id).is_some_and(|(_, asked)| {
            matches!(
                (asked, &response),
                (Asked::IsStale(_), Response::IsStale(_))
                    | (Asked::Fetch { .. }, Response::Fetch(_))
            )
        });
        if !fits {
            return;
        }
        let asked = self.questions.0.remove(&id);
        self.set_questions_timer(cx);
        match (asked, response) {
            (Some((_, Asked::IsStale(id))), Response::IsStale(stale)) => {
                self.judged(cx, id, stale);
            }
            (Some((_, Asked::Fetch { to, message })), Response::Fetch(fetched)) => {
                self.fetched(cx, to, message, fetched);
            }
            _ => {}
        }
    }

    /// Ends the questions that were not answered in time.
    pub(super) fn end_questions(&mut self, cx: &mut Context<'_>) {
        while let Some(asked) = self.questions.pop_due(cx.now) {
            match asked {
                Asked::IsStale(id) => {
                    self.counters.failed_questions += 1;
                    self.judged(cx, id, false);
                }
                Asked::Fetch { to, message } => {
                    self.counters.failed_questions += 1;
                    self.fetched(cx, to, message, Fetched::Missing);
                }
            }
        }
        self.on_merge_timer(cx);
        self.set_questions_timer(cx);
    }

    /// Asks the handler that stores a message for its payload, because a neighbor requested it.
    /// Returns whether the handler could be asked.
    pub(super) fn fetch(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        id: MessageId,
        subject: Option<&Subject>,
        tree: Option<TreeId>,
    ) -> bool {
        let Some(Subject { handler, key }) = subject else {
            return false;
        };
        let keeps = self.handlers.get(*handler).is_some_and(|handler| handler.keeps());
        // The message must have arrived here before. Otherwise the handler may never have merged
        // it.
        if !keeps || !self.seen.contains(id) || self.questions.is_full(cx) {
            return false;
        }
        let handler = *handler;
        let key = bytes::Bytes::copy_from_slice(key);
        let question = cx.ask(Question::Fetch { handler, id, key: key.clone() });
        let own = matches!(tree, Some(TreeId::Own(_)));
        let payload = bytes::Bytes::new();
        // The real hop count is not kept; 1 is its minimum.
        let message = BroadcastMessage { id, hops: 1, own, stored: true, handler, key, payload };
        self.await_answer(cx, question, Asked::Fetch { to, message });
        true
    }

    fn fetched(
        &mut self,
        cx: &mut Context<'_>,
        to: NodeId,
        message: BroadcastMessage,
        fetched: Fetched,
    ) {
        match fetched {
            Fetched::Found(payload) => {
                self.send_requested(cx, to, BroadcastMessage { payload, ..message });
            }
            Fetched::Stale | Fetched::Missing => {
                self.send_not_found(cx, to, alloc::vec![message.id]);
            }
        }
    }
}
