//! Two connected nodes with one application each, and everything that a peer or an application can
//! send about broadcasts.

use std::collections::VecDeque;
use std::sync::Arc;

use arbitrary::Arbitrary;
use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_proto::wire::{BroadcastMessage, ControlMessage, Frame, PlumtreeMessage};
use partisan_proto::{
    Action, Broadcast, Command, Config, ConnectionId, Duration, Event, ExchangeSelector, HandlerId,
    HandlerName, Incarnation, MessageId, QuestionId, Response, Ticket,
};

use crate::arena::{Arena, Outcome};
use crate::watch::{Watched, config};

const MAX_MOVES: usize = 400;
/// One event may not lead to more actions than this within the limits of [`limited`].
const MAX_ACTIONS: usize = 1_000;
/// Two handlers that the nodes have, and one that they do not have.
const HANDLERS: [&str; 3] = ["default", "store", "unknown"];

/// A script, as the fuzzer generates it.
#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    heartbeats: bool,
    moves: Vec<Move>,
}

#[derive(Debug, Arbitrary)]
enum Move {
    /// Time passes, in units of 10 ms.
    Wait(u16),
    /// This many pending frames and dials are handled, in order.
    Run(u8),
    /// A link breaks.
    Cut(u8),
    /// A node gets a forged message about broadcast trees from its peer.
    Say(bool, PlumtreeMessage),
    /// A node gets a forged broadcast from its peer. Its sender and its number are chosen so that
    /// the node probably knows them.
    Message(bool, u8, BroadcastMessage),
    /// A node broadcasts to a handler.
    Broadcast(bool, u8, u8),
    /// An application answers one of its questions with this response, whether the response fits
    /// the question or not.
    Answer(bool, u8, Response),
    /// An application cancels exchanges.
    Cancel(bool, ExchangeSelector),
    /// A connection becomes congested, or has drained.
    Congest(bool, u8, bool),
    /// A node leaves the cluster.
    Leave(bool),
    /// A node joins through the other.
    Join(bool),
}

/// Small limits, so that a script reaches them.
fn limited(heartbeats: bool) -> Config {
    let mut config = Config::clone(&config(false));
    let broadcast = &mut config.broadcast;
    broadcast.heartbeats = heartbeats;
    broadcast.max_own_trees = 3;
    broadcast.max_missing = 16;
    broadcast.max_origins = 16;
    broadcast.max_gaps = 3;
    broadcast.max_questions = 4;
    broadcast.cache.messages = 8;
    broadcast.cache.bytes = 4_096;
    let options = HandlerOptions {
        store: StoreConfig::Application,
        max_payload: 256,
        ..HandlerOptions::default()
    };
    let name = HandlerName::new(HANDLERS[1]).expect("a good name");
    broadcast.handlers.insert(name, options);
    config
}

/// Runs the script. Panics when a node breaks a promise.
pub(crate) fn run(script: &Script) -> Outcome {
    let config = Arc::new(limited(script.heartbeats));
    let start = |name, port| Watched::start_as(name, port, config.clone(), Vec::new());
    let mut game = Game {
        arena: Arena::new([start("a", 1), start("b", 2)]),
        questions: [const { VecDeque::new() }; 2],
    };
    // Only one node handles batches, so that scripts also cover unbatching for a driver.
    game.arena.nodes[0].node.enable_broadcast_batches();
    game.arena.join(false);
    (0..80).for_each(|_| game.arena.proceed());
    for step in script.moves.iter().take(MAX_MOVES) {
        let before = game.arena.actions.len();
        game.play(step);
        let single = !matches!(step, Move::Wait(_) | Move::Run(_));
        let actions = game.arena.actions.len() - before;
        assert!(!single || actions <= MAX_ACTIONS, "{actions} actions follow from {step:?}");
        game.collect(before);
    }
    game.arena.end()
}

struct Game {
    arena: Arena,
    /// The questions that each application has not answered yet.
    questions: [VecDeque<QuestionId>; 2],
}

impl Game {
    fn play(&mut self, step: &Move) {
        match step {
            Move::Wait(milliseconds) => {
                // Up to ten minutes, so that caches expire and trees are forgotten.
                self.arena.wait(Duration::from_millis(u64::from(*milliseconds) * 10));
            }
            Move::Run(times) => (0..*times).for_each(|_| self.arena.proceed()),
            Move::Cut(which) => self.arena.cut(*which),
            Move::Say(which, message) => {
                let frame = Frame::Control(ControlMessage::Plumtree(message.clone()));
                self.receive(usize::from(*which), 0, frame);
            }
            Move::Message(which, dice, message) => {
                let message = self.make_likely(*dice, message);
                self.receive(usize::from(*which), *dice, Frame::Broadcast(Arc::new(message)));
            }
            Move::Broadcast(which, handler, size) => {
                let broadcast = Broadcast {
                    handler: handler_of(*handler),
                    key: vec![*size; usize::from(*size % 16)].into(),
                    payload: vec![*size; usize::from(*size) * 4].into(),
                };
                self.command(*which, Command::Broadcast(broadcast));
            }
            Move::Answer(which, place, response) => self.answer(*which, *place, response),
            Move::Cancel(which, exchanges) => {
                self.command(*which, Command::CancelExchanges(*exchanges));
            }
            Move::Congest(which, place, full) => self.congest(usize::from(*which), *place, *full),
            Move::Leave(which) => self.command(*which, Command::Leave),
            Move::Join(which) => self.arena.join(*which),
        }
    }

    fn command(&mut self, which: bool, command: Command) {
        let ticket = Ticket(0);
        self.arena.handle(usize::from(which), Event::Command { ticket, command });
    }

    fn answer(&mut self, which: bool, place: u8, response: &Response) {
        let questions = &mut self.questions[usize::from(which)];
        let place = usize::from(place) % questions.len().max(1);
        // If there is no open question, answers one that was never asked or is already answered.
        let id = questions.remove(place).unwrap_or(QuestionId(place as u64));
        let response = response.clone();
        self.arena.handle(usize::from(which), Event::Answered { id, response });
    }

    /// The connections of a node's session with the other node, the membership connection first.
    fn connections(&self, node: usize) -> Vec<ConnectionId> {
        let node = &self.arena.nodes[node].node;
        node.routes().peers().flat_map(|peer| peer.connections()).collect()
    }

    fn receive(&mut self, node: usize, place: u8, frame: Frame) {
        let connections = self.connections(node);
        if let Some(connection) = connections.get(usize::from(place) % connections.len().max(1)) {
            self.arena.handle(node, Event::Received { connection: *connection, frame });
        }
    }

    fn congest(&mut self, node: usize, place: u8, full: bool) {
        let connections = self.connections(node);
        if let Some(connection) = connections.get(usize::from(place) % connections.len().max(1)) {
            let connection = *connection;
            let event = match full {
                true => Event::Congested { connection },
                false => Event::Drained { connection },
            };
            self.arena.handle(node, event);
        }
    }

    /// Changes a forged broadcast so that the node probably knows its sender and number: a low
    /// number, from one of the two nodes or a third, in one of a few incarnations.
    fn make_likely(&self, dice: u8, message: &BroadcastMessage) -> BroadcastMessage {
        let mut origin = message.id.origin;
        if let Some(node) = self.arena.nodes.get(usize::from(dice & 3)) {
            origin = node.node.instance();
        }
        if dice & 0x80 != 0 {
            origin.incarnation = Incarnation(1 + u64::from(dice >> 4 & 3));
        }
        let id = MessageId { origin, sequence: u64::from(dice >> 2 & 7) };
        let message = BroadcastMessage { id, handler: handler_of(dice >> 3), ..message.clone() };
        if message.hops % 4 == 3 { as_batch(message) } else { message }
    }

    /// Stores the questions among the actions since `before`.
    fn collect(&mut self, before: usize) {
        for (node, action) in &self.arena.actions[before..] {
            if let Action::Ask { id, .. } = action {
                self.questions[*node].push_back(*id);
            }
        }
    }
}

/// Splits a payload into the messages of a batch. A key of odd length makes the batch malformed.
fn as_batch(message: BroadcastMessage) -> BroadcastMessage {
    const PAYLOAD_LEN: usize = 4;
    let payloads = message.payload.chunks(PAYLOAD_LEN).take(32);
    let count = (payloads.len() + message.key.len() % 2) as u16;
    let key = [&message.handler.as_u64().to_be_bytes()[..], &count.to_be_bytes()].concat();
    let records = payloads.flat_map(|payload| [&[0, 0, payload.len() as u8], payload].concat());
    BroadcastMessage {
        handler: HandlerId::from_u64(u64::from_be_bytes(*b"\0\0\0batch")),
        key: key.into(),
        payload: records.collect(),
        ..message
    }
}

fn handler_of(number: u8) -> HandlerId {
    let name = HANDLERS[usize::from(number) % HANDLERS.len()];
    HandlerId::of(&HandlerName::new(name).expect("a good name"))
}
