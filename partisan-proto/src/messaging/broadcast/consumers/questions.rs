//! `IsStale` and `Fetch` queries to application stores. Merge queries are in `stores.rs`.

use bytes::Bytes;

use crate::interface::{Fetched, Question, QuestionId, Response};
use crate::messaging::broadcast::env::Env;
use crate::types::ordered::OrderedMap;
use crate::types::{Instant, MessageId, NodeId};
use crate::wire::{BroadcastMessage, Subject};

/// The queries in flight, oldest first, which is also the order of their deadlines. Each has the answer
/// that holds if the store gives none.
#[derive(Debug, Default)]
pub(crate) struct Questions(OrderedMap<QuestionId, (Instant, Answer)>);

/// The outcome of a query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Whether the store already has a missing message.
    Staleness { id: MessageId, is_stale: bool },
    /// A message that a neighbor requested. It has no payload unless it was found.
    Fetch { to: NodeId, message: BroadcastMessage, is_found: bool },
}

impl Questions {
    /// Whether there is a store to ask, and these queries have not used up their half of `max_questions`.
    /// Merges get the other half.
    pub(crate) fn can_ask(&self, cx: &Env<'_>, subject: &Subject) -> bool {
        cx.handlers.has_store(subject.handler)
            && self.0.len() < cx.config.broadcast.max_questions.div_ceil(2)
    }

    /// Asks a store whether a missing message is stale.
    pub(crate) fn ask_if_stale(&mut self, cx: &mut Env<'_>, id: MessageId, subject: &Subject) {
        let key = Bytes::copy_from_slice(&subject.key);
        let question = Question::IsStale { handler: subject.handler, id, key };
        self.ask(cx, question, Answer::Staleness { id, is_stale: false });
    }

    /// Asks a store for the payload of a message that the neighbor `to` has requested.
    pub(crate) fn fetch(
        &mut self,
        cx: &mut Env<'_>,
        to: NodeId,
        id: MessageId,
        subject: &Subject,
        own: bool,
    ) {
        let handler = subject.handler;
        let key = Bytes::copy_from_slice(&subject.key);
        let question = Question::Fetch { handler, id, key: key.clone() };
        let payload = Bytes::new();
        // The store does not record the hop count, so use the minimum, 1.
        let message = BroadcastMessage { id, hops: 1, own, stored: true, handler, key, payload };
        self.ask(cx, question, Answer::Fetch { to, message, is_found: false });
    }

    fn ask(&mut self, cx: &mut Env<'_>, question: Question, fallback: Answer) {
        self.0.insert(cx.ask(question), (cx.now + cx.config.broadcast.question_timeout, fallback));
    }

    /// Handles a store's response. Ignores it unless a query of the same kind is in flight.
    pub(crate) fn on_response(&mut self, id: QuestionId, response: Response) -> Option<Answer> {
        let (_, answer) = self.0.get_mut(&id)?;
        match (answer, response) {
            (Answer::Staleness { is_stale, .. }, Response::IsStale(stale)) => *is_stale = stale,
            (Answer::Fetch { message, is_found, .. }, Response::Fetch(Fetched::Found(payload))) => {
                message.payload = payload;
                *is_found = true;
            }
            (Answer::Fetch { .. }, Response::Fetch(_)) => {}
            _ => return None,
        }
        self.0.remove(&id).map(|(_, answer)| answer)
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.0.first_key_value().map(|(_, (deadline, _))| *deadline)
    }

    /// Fails the oldest query if it has timed out.
    pub(crate) fn pop_due(&mut self, cx: &mut Env<'_>) -> Option<Answer> {
        self.next_due().filter(|due| *due <= cx.now)?;
        cx.counters.failed_questions += 1;
        self.0.pop_first().map(|(_, (_, fallback))| fallback)
    }

    /// Drops the fetches that were made for a disconnected neighbor.
    pub(crate) fn remove_peer(&mut self, node: NodeId) {
        self.0.retain(|_, (_, answer)| !matches!(answer, Answer::Fetch { to, .. } if *to == node));
    }
}
