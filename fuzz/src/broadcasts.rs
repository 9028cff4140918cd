//! Fuzzes broadcasts between two connected nodes, with arbitrary peer messages and arbitrary
//! commands and responses from the applications.

use std::collections::VecDeque;
use std::sync::Arc;

use arbitrary::Arbitrary;
use partisan_proto::config::{HandlerOptions, StoreConfig};
use partisan_proto::interface::{ExchangeSelector, QuestionId, Response};
use partisan_proto::internals::wire::PlumtreeMessage;
use partisan_proto::types::{ConnectionId, HandlerId, HandlerName, Instance, MessageId, Ticket};
use partisan_proto::wire::{BroadcastMessage, ControlMessage, Custom, Frame};
use partisan_proto::{Action, Broadcast, Command, Config, Duration, Event, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use crate::arena::{Arena, Outcome};
use crate::watch::{Watched, config};

const MAX_STEPS: usize = 400;
/// The maximum number of actions that one event may cause under [`small_config`].
const MAX_ACTIONS: usize = 1_000;
/// Two registered handlers and an unknown one.
const HANDLERS: [&str; 3] = ["default", "store", "unknown"];

/// A script, as the fuzzer generates it.
#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    heartbeats: bool,
    #[arbitrary(with = crate::steps::decode)]
    steps: Vec<Step>,
    /// Forged statuses of flow control, each with the index of the step that it follows.
    statuses: Vec<(u8, Status)>,
}

/// A node's progress with the messages of one origin, as a peer reports it. With a high `kind`, the peer
/// also acknowledges or cancels a request.
#[derive(Debug, Arbitrary)]
struct Status {
    receiver: bool,
    kind: u8,
    /// Selects the origin.
    origin: bool,
    numbers: [Number; 8],
    push: Option<bool>,
    is_busy: bool,
}

/// A number that is likely to be near a real sequence number, or near the limit.
#[derive(Clone, Copy, Debug, Arbitrary)]
enum Number {
    Low(u8),
    High(u8),
    Any(u64),
}

/// The wire format of a status: its kind, three byte counters, and the progress by origin.
#[derive(Serialize, Deserialize)]
struct WireStatus(WireKind, u64, u64, u64, Vec<WireProgress>);

#[derive(Clone, Serialize, Deserialize)]
enum WireKind {
    Update,
    Poll,
    Warning,
    Reply,
    Shutdown,
    Missing(u64),
    Hole(u64, u64),
    Request(Vec<(u64, u64)>),
    NotFound(Vec<(u64, u64)>),
    Summary([u32; 16]),
    Recall(u16, Option<u64>),
}

type WireProgress =
    (Instance, u64, Option<u64>, u64, Option<NodeId>, Option<bool>, bool, Option<WireTraffic>);
type WireTraffic = (u64, u64, Vec<(HandlerId, u64)>);

impl Custom for WireStatus {
    const NAME: &str = "partisan.flow";
}

/// The wire format of what a node tells the source of a backlog.
#[derive(Serialize, Deserialize)]
enum WireFetch {
    Arrived(MessageId),
    Cancel(Instance),
}

impl Custom for WireFetch {
    const NAME: &str = "partisan.fetch";
}

#[derive(Debug, Arbitrary)]
enum Step {
    /// Time passes, in units of 10 ms.
    Wait(u16),
    /// This many pending frames and dials are handled, in order.
    Run(u8),
    /// A link breaks.
    Cut(u8),
    /// A node receives a forged Plumtree message from its peer.
    Say(bool, PlumtreeMessage),
    /// A node receives a forged broadcast from its peer. The origin and sequence number come from a
    /// small set, so that they often match a message that the node has seen.
    Message(bool, u8, BroadcastMessage),
    /// A node broadcasts to a handler.
    Broadcast(bool, u8, u8),
    /// An application responds to one of its pending queries, possibly with the wrong kind of
    /// response.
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
fn small_config(heartbeats: bool) -> Config {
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

/// Runs the script. Panics if a node violates an invariant.
pub(crate) fn run(script: &Script) -> Outcome {
    let config = Arc::new(small_config(script.heartbeats));
    // Only one node handles batches, so that scripts also cover unbatching for a driver.
    let batching = Watched::start_batching("a", 1, config.clone());
    let plain = Watched::start_as("b", 2, config, Vec::new());
    let mut harness =
        Harness { arena: Arena::new([batching, plain]), questions: [const { VecDeque::new() }; 2] };
    harness.arena.join(false);
    (0..80).for_each(|_| harness.arena.proceed());
    for (index, step) in script.steps.iter().take(MAX_STEPS).enumerate() {
        let before = harness.arena.actions.len();
        harness.apply(step);
        let single = !matches!(step, Step::Wait(_) | Step::Run(_));
        let actions = harness.arena.actions.len() - before;
        assert!(!single || actions <= MAX_ACTIONS, "{actions} actions follow from {step:?}");
        let is_due = |(after, _): &&(u8, Status)| usize::from(*after) % script.steps.len() == index;
        script.statuses.iter().filter(is_due).for_each(|(_, status)| harness.report(status));
        harness.collect(before);
    }
    harness.arena.end()
}

struct Harness {
    arena: Arena,
    /// The pending queries to each application.
    questions: [VecDeque<QuestionId>; 2],
}

impl Harness {
    fn apply(&mut self, step: &Step) {
        match step {
            Step::Wait(milliseconds) => {
                // Up to about eleven minutes, so that caches and trees expire.
                self.arena.wait(Duration::from_millis(u64::from(*milliseconds) * 10));
            }
            Step::Run(times) => (0..*times).for_each(|_| self.arena.proceed()),
            Step::Cut(which) => self.arena.cut(*which),
            Step::Say(which, message) => {
                let frame = Frame::Control(ControlMessage::Plumtree(message.clone()));
                self.receive(usize::from(*which), 0, frame);
            }
            Step::Message(which, bits, message) => {
                let message = self.make_likely(*bits, message);
                self.receive(usize::from(*which), *bits, Frame::Broadcast(Arc::new(message)));
            }
            Step::Broadcast(which, handler, size) => {
                let broadcast = Broadcast {
                    handler: handler_of(*handler),
                    key: vec![*size; usize::from(*size % 16)].into(),
                    payload: vec![*size; usize::from(*size) * 4].into(),
                };
                self.command(*which, Command::Broadcast(broadcast));
            }
            Step::Answer(which, index, response) => self.answer(*which, *index, response),
            Step::Cancel(which, exchanges) => {
                self.command(*which, Command::CancelExchanges(*exchanges));
            }
            Step::Congest(which, index, full) => self.congest(usize::from(*which), *index, *full),
            Step::Leave(which) => self.command(*which, Command::Leave),
            Step::Join(which) => self.arena.join(*which),
        }
    }

    fn report(&mut self, status: &Status) {
        let Status { receiver, kind, origin, numbers, push, is_busy } = *status;
        let [new_bytes, link_bytes, received, oldest, credit, first, age, last] =
            numbers.map(|number| match number {
                Number::Low(it) => u64::from(it % 16),
                Number::High(it) => u64::MAX - u64::from(it % 4),
                Number::Any(it) => it,
            });
        let origin = self.arena.nodes[usize::from(origin)].node.instance();
        let waits_for = (credit == 0).then_some(origin.node);
        let traffic = Some((first, age, vec![(handler_of(kind), last)]));
        let progress = (origin, received, Some(oldest), credit, waits_for, push, is_busy, traffic);
        let kinds = [
            WireKind::Update,
            WireKind::Poll,
            WireKind::Warning,
            WireKind::Reply,
            WireKind::Shutdown,
            WireKind::Missing(last),
            WireKind::Hole(first, last),
            WireKind::Request(vec![(first, last), (oldest, received)]),
            WireKind::NotFound(vec![(first, last), (oldest, received)]),
            WireKind::Summary([first as u32; 16]),
            WireKind::Recall(first as u16, is_busy.then_some(age)),
        ];
        let status = WireStatus(
            kinds[usize::from(kind) % kinds.len()].clone(),
            new_bytes,
            link_bytes,
            link_bytes / 2,
            vec![progress],
        );
        let message = ControlMessage::custom(&status).expect("a short status");
        self.receive(usize::from(receiver), 0, Frame::Control(message));

        let fetch = match kind / 64 {
            0 | 1 => return,
            2 => WireFetch::Arrived(MessageId { origin, sequence: first }),
            _ => WireFetch::Cancel(origin),
        };
        let message = ControlMessage::custom(&fetch).expect("a short message");
        self.receive(usize::from(receiver), 0, Frame::Control(message));
    }

    fn command(&mut self, which: bool, command: Command) {
        let ticket = Ticket(0);
        self.arena.handle(usize::from(which), Event::Command { ticket, command });
    }

    fn answer(&mut self, which: bool, index: u8, response: &Response) {
        let questions = &mut self.questions[usize::from(which)];
        let index = usize::from(index) % questions.len().max(1);
        // Without a pending query, use an ID that is unknown or already answered.
        let id = questions.remove(index).unwrap_or(QuestionId(index as u64));
        let response = response.clone();
        self.arena.handle(usize::from(which), Event::Answered { id, response });
    }

    /// The connections of a node's session with the other node, the membership connection first.
    fn connections(&self, node: usize) -> Vec<ConnectionId> {
        let node = &self.arena.nodes[node].node;
        node.routes().peers().flat_map(|peer| peer.connections()).collect()
    }

    fn receive(&mut self, node: usize, index: u8, frame: Frame) {
        let connections = self.connections(node);
        if let Some(connection) = connections.get(usize::from(index) % connections.len().max(1)) {
            self.arena.handle(node, Event::Received { connection: *connection, frame });
        }
    }

    fn congest(&mut self, node: usize, index: u8, full: bool) {
        let connections = self.connections(node);
        if let Some(connection) = connections.get(usize::from(index) % connections.len().max(1)) {
            let connection = *connection;
            let event = match full {
                true => Event::Congested { connection },
                false => Event::Drained { connection },
            };
            self.arena.handle(node, event);
        }
    }

    /// Makes a forged broadcast likely to collide with real ones. It gets a low sequence number,
    /// and its origin is one of the two nodes or a third, in one of a few incarnations.
    fn make_likely(&self, bits: u8, message: &BroadcastMessage) -> BroadcastMessage {
        let mut origin = message.id.origin;
        if let Some(node) = self.arena.nodes.get(usize::from(bits & 3)) {
            origin = node.node.instance();
        }
        if bits & 0x80 != 0 {
            origin.incarnation = Incarnation(1 + u64::from(bits >> 4 & 3));
        }
        let id = MessageId { origin, sequence: u64::from(bits >> 2 & 7) };
        let message = BroadcastMessage { id, handler: handler_of(bits >> 3), ..message.clone() };
        if message.hops % 4 == 3 { as_batch(message) } else { message }
    }

    /// Records the queries in the actions from index `before` on.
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
