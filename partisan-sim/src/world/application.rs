//! The simulated application on each node. It owns a [`Store`], responds to the node's queries
//! about it, and runs anti-entropy exchanges with the stores of other nodes.
//!
//! Responses are delayed. As injected faults, some are failures and some never come.

use partisan_proto::interface::{Delivery, ExchangeResult, Merged, Question, QuestionId, Response};
use partisan_proto::types::Ticket;
use partisan_proto::wire::Destination;
use partisan_proto::{Broadcast, ChannelId, Command, Duration, Event, NodeId, Send};

use super::{Happening, World};
use crate::draw::{Label, between, draw};
use crate::world::store::{self, Entry, Store, StoreMessage};

/// The maximum response delay of an application that is not slow.
const MAX_RESPONSE_DELAY: Duration = Duration::from_millis(5);
/// The response delay of a slow application. It exceeds the query timeout.
const SLOW_RESPONSE_DELAY: Duration = Duration::from_secs(8);

/// How the application responds to one query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseMode {
    Succeed,
    /// The application responds with a failure.
    Fail,
    /// The application never responds.
    Ignore,
}

impl World {
    /// The store of the application on a node.
    #[must_use]
    pub fn store(&self, node: usize) -> &Store {
        &self.hosts[node].env.store
    }

    /// Disables application faults: from now on every query gets a prompt, successful response.
    #[doc(alias = "disable application faults")]
    #[doc(hidden)]
    pub const fn calm_applications(&mut self) {
        self.application_faults_disabled = true;
    }

    /// Writes a key in the store of a live node and broadcasts the new entry.
    pub fn write(&mut self, node: usize, key: u8) -> Option<Ticket> {
        self.hosts[node].node.as_ref()?;
        let entry = Entry { version: self.next_message(), key };
        self.hosts[node].env.store.put(entry);
        let handler = store::handler();
        let payload = entry.payload();
        let broadcast = Broadcast { handler, key: entry.subject(), payload };
        Some(self.command(node, Command::Broadcast(broadcast)))
    }

    fn response_mode(&self, node: usize, id: QuestionId) -> (ResponseMode, Duration) {
        let random = |what| draw(self.options.seed, Label::Application, node as u64 + what, id.0);
        // The offset `1 << 40` makes the delay independent of the outcome.
        let delay = between(random(1 << 40), Duration::from_micros(1), MAX_RESPONSE_DELAY);
        // Of 32 queries, on average one fails, one is ignored and one is slow.
        match random(0) % 32 {
            _ if self.application_faults_disabled => (ResponseMode::Succeed, delay),
            0 => (ResponseMode::Fail, delay),
            1 => (ResponseMode::Ignore, delay),
            2 => (ResponseMode::Succeed, SLOW_RESPONSE_DELAY),
            _ => (ResponseMode::Succeed, delay),
        }
    }

    /// Handles a query from a node to its application.
    pub(super) fn on_question(&mut self, number: usize, id: QuestionId, question: &Question) {
        if self.query_store_server(number, id, question) {
            return;
        }
        let (response_mode, delay) = self.response_mode(number, id);
        if response_mode == ResponseMode::Ignore {
            return;
        }

        let succeeds = response_mode == ResponseMode::Succeed;
        let store = &mut self.hosts[number].env.store;
        let response = match question {
            Question::Merge(_) if !succeeds => Response::Merge(Merged::Failed),
            Question::Merge(message) => {
                Response::Merge(store.merge(&message.key, &message.payload))
            }
            Question::IsStale { key, .. } => Response::IsStale(succeeds && store.is_stale(key)),
            Question::Fetch { key, .. } => Response::Fetch(store.fetch(key)),
            Question::Exchange { .. } if !succeeds => {
                Response::ExchangeEnded(ExchangeResult::Failed)
            }
            Question::Exchange { exchange, peer, .. } => {
                let message = store.begin(*exchange);
                self.hosts[number].env.begin_exchange(*exchange, id);
                return self.send_to_store(number, peer.node, &message, delay);
            }
            // The simulated application does not know the cost of a link.
            _ => return,
        };

        self.schedule_application_event(number, Event::Answered { id, response }, delay);
    }

    /// Handles an anti-entropy message from another store. Returns `false` if the delivery is not
    /// one, and so belongs in the application's inbox.
    pub(super) fn handle_store_message(&mut self, number: usize, delivery: &Delivery) -> bool {
        let Some(message) = StoreMessage::read(&delivery.payload) else {
            return false;
        };

        let env = &mut self.hosts[number].env;
        match message {
            StoreMessage::Holdings(exchange, theirs) => {
                let newer = StoreMessage::Newer(exchange, env.store.compare(&theirs));
                self.send_to_store(number, delivery.from, &newer, MAX_RESPONSE_DELAY);
            }
            StoreMessage::Newer(exchange, newer) => {
                // Merge the peer's newer entries. The exchange ends here, so nothing is sent back.
                env.store.compare(&newer);
                if let Some(id) = env.exchanges.remove(&exchange) {
                    let response = Response::ExchangeEnded(ExchangeResult::Done);
                    let event = Event::Answered { id, response };
                    self.schedule_application_event(number, event, MAX_RESPONSE_DELAY);
                }
            }
        }
        true
    }

    fn send_to_store(&mut self, from: usize, to: NodeId, message: &StoreMessage, after: Duration) {
        let send = Send {
            to,
            channel: ChannelId::DEFAULT,
            key: None,
            destination: Destination::Inbox,
            relay: false,
            payload: message.write(),
        };
        let ticket = self.next_ticket();
        let command = Command::Send(send);
        self.schedule_application_event(from, Event::Command { ticket, command }, after);
    }

    /// Schedules an event from a node's application. A crash of the node cancels it.
    pub(super) fn schedule_application_event(
        &mut self,
        number: usize,
        event: Event,
        after: Duration,
    ) {
        let env = &mut self.hosts[number].env;
        env.last_event_id += 1;
        let node = number as u32;
        let intention = env.last_event_id;
        env.pending_events.insert(intention, event);
        self.queue.push(self.now + after, Happening::Application { node, intention });
    }

    /// Delivers an event that [`World::schedule_application_event`] scheduled.
    pub(super) fn on_application_event(&mut self, number: usize, intention: u64) {
        match self.hosts[number].env.pending_events.remove(&intention) {
            Some(Event::Command { ticket, command }) => {
                self.submit_command(number, ticket, command)
            }
            Some(event) => self.deliver(number, event),
            None => {}
        }
    }
}
