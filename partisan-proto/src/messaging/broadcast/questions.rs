//! `IsStale` and `Fetch` queries to application stores. Merge queries are in `merging.rs`.

use super::engine::Engine;
use crate::interface::{BroadcastTimer, Context, Fetched, Question, QuestionId, Response, Timer};
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, MessageId, NodeId};
use crate::wire::{BroadcastMessage, Subject, TreeId};

/// The queries in flight, oldest first, which is also the order of their deadlines.
#[derive(Debug, Default)]
pub(super) struct Questions(OrderedMap<QuestionId, (Instant, Query)>);

#[derive(Debug)]
pub(super) enum Query {
    /// Asks whether a missing message is stale.
    IsStale(MessageId),
    /// Asks for the payload of a message that a neighbor requested.
    Fetch { to: NodeId, message: BroadcastMessage },
}

impl Questions {
    /// Whether these queries have used up their half of `max_questions`. Merges get the other half.
    pub(super) fn is_full(&self, cx: &Context<'_>) -> bool {
        self.0.len() >= cx.config.broadcast.max_questions.div_ceil(2)
    }

    /// Tracks a query that was just sent, and starts its timeout.
    pub(super) fn track(&mut self, cx: &Context<'_>, id: QuestionId, asked: Query) {
        self.0.insert(id, (cx.now + cx.config.broadcast.question_timeout, asked));
    }

    /// Removes the oldest query if it has timed out.
    fn pop_due(&mut self, now: Instant) -> Option<Query> {
        let (_, (deadline, _)) = self.0.first_key_value()?;
        let (_, (_, asked)) = (*deadline <= now).then(|| self.0.pop_first())??;
        Some(asked)
    }

    /// Drops the fetches that were made for a disconnected neighbor.
    pub(super) fn remove_peer(&mut self, node: NodeId) {
        let waits = |asked: &Query| !matches!(asked, Query::Fetch { to, .. } if *to == node);
        self.0.retain(|_, (_, asked)| waits(asked));
    }
}

impl Engine {
    pub(super) fn set_questions_timer(&self, cx: &mut Context<'_>) {
        let timer = Timer::Broadcast(BroadcastTimer::Questions);
        let deadline = self.questions.0.first_key_value().map(|(_, (deadline, _))| *deadline);
        match deadline.into_iter().chain(self.merges.next_due(&cx.config.broadcast)).min() {
            Some(due) => cx.timers.set(timer, due.max(cx.now)),
            None => _ = cx.timers.cancel(timer),
        }
    }

    /// Handles a store's response. Ignores it unless a query of the same kind is in flight.
    pub(super) fn on_response(&mut self, cx: &mut Context<'_>, id: QuestionId, response: Response) {
        let response = match response {
            Response::ExchangeEnded(result) => return self.on_exchange_result(cx, id, result),
            Response::Merge(merged) => return self.on_merged(cx, id, merged),
            response => response,
        };
        let is_matching_kind = self.questions.0.get(&id).is_some_and(|(_, query)| {
            matches!(
                (query, &response),
                (Query::IsStale(_), Response::IsStale(_))
                    | (Query::Fetch { .. }, Response::Fetch(_))
            )
        });
        if !is_matching_kind {
            return;
        }
        let query = self.questions.0.remove(&id);
        self.set_questions_timer(cx);
        match (query, response) {
            (Some((_, Query::IsStale(id))), Response::IsStale(stale)) => {
                self.on_is_stale(cx, id, stale);
            }
            (Some((_, Query::Fetch { to, message })), Response::Fetch(fetched)) => {
                self.on_fetched(cx, to, message, fetched);
            }
            _ => {}
        }
    }

    /// Fails the queries that have timed out.
    pub(super) fn on_query_timer(&mut self, cx: &mut Context<'_>) {
        while let Some(query) = self.questions.pop_due(cx.now) {
            match query {
                Query::IsStale(id) => {
                    self.counters.failed_questions += 1;
                    let is_stale = false;
                    self.on_is_stale(cx, id, is_stale);
                }
                Query::Fetch { to, message } => {
                    self.counters.failed_questions += 1;
                    self.on_fetched(cx, to, message, Fetched::Missing);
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
        let has_store = self.handlers.get(*handler).is_some_and(|handler| handler.has_store());
        // The message must have arrived here before. Otherwise the handler may never have merged
        // it.
        if !has_store || !self.seen.contains(id) || self.questions.is_full(cx) {
            return false;
        }
        let handler = *handler;
        let key = bytes::Bytes::copy_from_slice(key);
        let question = cx.ask(Question::Fetch { handler, id, key: key.clone() });
        let own = matches!(tree, Some(TreeId::Own(_)));
        let payload = bytes::Bytes::new();
        // The store does not record the hop count, so use the minimum, 1.
        let message = BroadcastMessage { id, hops: 1, own, stored: true, handler, key, payload };
        self.questions.track(cx, question, Query::Fetch { to, message });
        self.set_questions_timer(cx);
        true
    }

    fn on_fetched(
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
