//! The application on each node. It has a [`Store`], answers the node's questions about it, and
//! compares it with the stores of other nodes.
//!
//! It answers with a delay. Sometimes it fails, and sometimes it does not answer at all.

use partisan_proto::wire::Destination;
use partisan_proto::{
    Broadcast, ChannelId, Command, Delivery, Duration, Event, ExchangeResult, Merged, NodeId,
    Question, QuestionId, Response, Send, Ticket,
};

use super::{Happening, World};
use crate::draw::{Label, between, draw};
use crate::world::store::{self, Entry, Store, StoreMessage};

/// The longest time that an application usually takes to answer.
const SWIFT: Duration = Duration::from_millis(5);
/// How long a slow application takes. This is longer than the time-out of a question.
const SLOW: Duration = Duration::from_secs(8);

/// How an application treats a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mood {
    Able,
    /// The application reports a failure.
    Unable,
    /// The application never answers.
    Silent,
}

impl World {
    /// The store of the application on a node.
    #[must_use]
    pub fn store(&self, node: usize) -> &Store {
        &self.hosts[node].rest.store
    }

    /// From now on every application answers without delay or failure.
    pub const fn calm_applications(&mut self) {
        self.calm = true;
    }

    /// The application on a live node writes to a key of its store and broadcasts the entry.
    pub fn write(&mut self, node: usize, key: u8) -> Option<Ticket> {
        self.hosts[node].node.as_ref()?;
        let entry = Entry { version: self.next_message(), key };
        self.hosts[node].rest.store.put(entry);
        let handler = store::handler();
        let payload = entry.payload();
        let broadcast = Broadcast { handler, key: entry.subject(), payload };
        Some(self.command(node, Command::Broadcast(broadcast)))
    }

    fn mood(&self, node: usize, id: QuestionId) -> (Mood, Duration) {
        let dice = |what| draw(self.options.seed, Label::Application, node as u64 + what, id.0);
        let swift = between(dice(1 << 40), Duration::from_micros(1), SWIFT);
        match dice(0) % 32 {
            _ if self.calm => (Mood::Able, swift),
            0 => (Mood::Unable, swift),
            1 => (Mood::Silent, swift),
            2 => (Mood::Able, SLOW),
            _ => (Mood::Able, swift),
        }
    }

    /// Handles a question of a node to its application.
    pub(super) fn asked(&mut self, number: usize, id: QuestionId, question: &Question) {
        if self.ask_server(number, id, question) {
            return;
        }
        let (mood, after) = self.mood(number, id);
        if mood == Mood::Silent {
            return;
        }
        let able = mood == Mood::Able;
        let store = &mut self.hosts[number].rest.store;
        let response = match question {
            Question::Merge(_) if !able => Response::Merge(Merged::Failed),
            Question::Merge(message) => {
                Response::Merge(store.merge(&message.key, &message.payload))
            }
            Question::IsStale { key, .. } => Response::IsStale(able && store.is_stale(key)),
            Question::Fetch { key, .. } => Response::Fetch(store.fetch(key)),
            Question::Exchange { .. } if !able => Response::ExchangeEnded(ExchangeResult::Failed),
            Question::Exchange { exchange, peer, .. } => {
                let message = store.begin(*exchange);
                self.hosts[number].rest.begin_exchange(*exchange, id);
                return self.tell_store(number, peer.node, &message, after);
            }
            // The simulated application does not know the cost of a link.
            _ => return,
        };
        self.application_does(number, Event::Answered { id, response }, after);
    }

    /// Handles a message of another store. Returns `false` if the message is for the application's
    /// inbox.
    pub(super) fn is_for_store(&mut self, number: usize, delivery: &Delivery) -> bool {
        let Some(message) = StoreMessage::read(&delivery.payload) else {
            return false;
        };
        let rest = &mut self.hosts[number].rest;
        match message {
            StoreMessage::Holdings(exchange, theirs) => {
                let newer = StoreMessage::Newer(exchange, rest.store.compare(&theirs));
                self.tell_store(number, delivery.from, &newer, SWIFT);
            }
            StoreMessage::Newer(exchange, newer) => {
                rest.store.compare(&newer);
                if let Some(id) = rest.exchanges.remove(&exchange) {
                    let response = Response::ExchangeEnded(ExchangeResult::Done);
                    self.application_does(number, Event::Answered { id, response }, SWIFT);
                }
            }
        }
        true
    }

    fn tell_store(&mut self, from: usize, to: NodeId, message: &StoreMessage, after: Duration) {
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
        self.application_does(from, Event::Command { ticket, command }, after);
    }

    /// The application on a node gives the node an event after a delay, unless the node dies first.
    pub(super) fn application_does(&mut self, number: usize, event: Event, after: Duration) {
        let rest = &mut self.hosts[number].rest;
        rest.intentions += 1;
        let node = number as u32;
        let intention = rest.intentions;
        rest.intended.insert(intention, event);
        self.queue.push(self.now + after, Happening::Application { node, intention });
    }

    /// Performs what the application on a node planned.
    pub(super) fn application(&mut self, number: usize, intention: u64) {
        match self.hosts[number].rest.intended.remove(&intention) {
            Some(Event::Command { ticket, command }) => self.give_command(number, ticket, command),
            Some(event) => self.deliver(number, event),
            None => {}
        }
    }
}
