//! Records the last events of a run, in the terms of the application.
//!
//! A sweep records nothing. It repeats a seed that has failed, and records that run. A recording
//! only listens: it draws no random number, wakes no task, and decodes no value before the run is
//! over. So the recorded run is the one that failed.
//!
//! Messages between nodes are read from the bytes of the connections. The driver adds what happens
//! within a node. The core says what a payload means
//! ([`description`](partisan_proto::processes::description)), so no layout is repeated here.

mod calls;
mod connections;
mod faults;
mod frames;
mod processes;
mod values;

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use partisan_proto::NodeId;
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::wire::Frame;
use partisan_tokio::{NetworkEvent, NodeActivity, NodeName, SimulatedNetwork};

use self::calls::OpenCalls;
use self::connections::Connections;
use self::faults::Troubles;
pub(super) use self::faults::{LinkChange, Links};
use self::processes::Processes;
pub(super) use self::values::{Content, Types};
use crate::picture::sequence::{Condition, Tone};

/// The most frames that are kept to compare two runs: the first ones.
const MAX_COMPARED: usize = 1 << 19;

/// The most events that are kept, and the most bytes of their values: the last ones.
const MAX_EVENTS: usize = 1 << 18;
const MAX_BYTES: usize = 256 << 20;

/// What a recording keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// Whether it keeps the messages of the library.
    pub(super) has_library: bool,
    /// Whether it keeps every frame, for [`Recording::first_difference`].
    pub(super) compares: bool,
}

/// The recording of a run, if there is one and the run is not over.
#[derive(Clone, Debug, Default)]
pub(super) struct Recorder(Arc<Mutex<Option<Recording>>>);

/// The last events of a run.
#[derive(Debug)]
pub(super) struct Recording {
    scope: Scope,
    /// In the order of their first starts.
    pub(super) nodes: Vec<NodeName>,
    pub(super) events: VecDeque<Event>,
    /// How many older events were dropped.
    pub(super) dropped: usize,
    /// The bytes of the values in `events`.
    bytes: usize,
    pub(super) types: Types,
    /// How many messages have arrived since the last event.
    arrivals: usize,
    processes: Processes,
    calls: OpenCalls,
    connections: Connections,
    troubles: Troubles,
    frames: Vec<SentFrame>,
}

#[derive(Debug)]
pub(super) struct Event {
    pub(super) at: Duration,
    pub(super) what: What,
    /// The nodes that are not well after the event.
    pub(super) conditions: Arc<OrderedMap<NodeId, Condition>>,
}

#[derive(Debug)]
pub(super) enum What {
    /// Something is sent to one node, or at once to several. A copy within a node has no arrival.
    Sent { from: NodeId, content: Content, copies: Vec<(NodeId, Option<Arrival>)> },
    /// Something happens at a node, or in the test.
    Happened { node: Option<NodeId>, tone: Tone, text: String },
    /// Some links change in the same way.
    Links(LinkChange, Links),
}

/// When the receiving node has read a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Duration,
    /// The number of the last event before it.
    pub(super) after: usize,
    /// How many messages arrived between that event and this one.
    pub(super) rank: usize,
}

/// A frame, with enough of it to tell it from any other.
#[derive(Debug)]
pub(super) struct SentFrame {
    pub(super) at: Duration,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) text: String,
    hash: u64,
}

impl What {
    fn kept_bytes(&self) -> usize {
        if let Self::Sent { content, .. } = self { content.kept_bytes() } else { 0 }
    }
}

impl Recorder {
    /// Begins to record.
    pub(super) fn begin(&self, network: &SimulatedNetwork, scope: Scope) {
        *self.0.lock().unwrap_or_else(|lock| lock.into_inner()) = Some(Recording::new(scope));
        let one = self.clone();
        let other = self.clone();
        network.observe(move |at, event| _ = one.with(|it| it.on_network(at, event)));
        network.observe_nodes(move |at, node, activity| {
            other.with(|it| it.on_activity(at, node, activity));
        });
    }

    /// Uses the recording, if there is one.
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut Recording) -> T) -> Option<T> {
        self.0.lock().unwrap_or_else(|lock| lock.into_inner()).as_mut().map(act)
    }

    /// Ends the recording.
    pub(super) fn end(&self) -> Option<Recording> {
        self.0.lock().unwrap_or_else(|lock| lock.into_inner()).take()
    }
}

impl Recording {
    pub(super) fn new(scope: Scope) -> Self {
        Self {
            scope,
            nodes: Vec::new(),
            events: VecDeque::new(),
            dropped: 0,
            bytes: 0,
            types: Types::default(),
            arrivals: 0,
            processes: Processes::default(),
            calls: OpenCalls::default(),
            connections: Connections::default(),
            troubles: Troubles::default(),
            frames: Vec::new(),
        }
    }

    /// Records what happens at a node, or in the test.
    pub(super) fn add_text(
        &mut self,
        at: Duration,
        node: Option<NodeId>,
        tone: Tone,
        text: String,
    ) {
        self.add(at, What::Happened { node, tone, text });
    }

    /// The first frames in which this run and another one differ. A run may have none left.
    pub(super) fn first_difference<'a>(&'a self, other: &'a Self) -> [Option<&'a SentFrame>; 2] {
        let key = |frame: &SentFrame| (frame.at, frame.from, frame.to, frame.hash);
        let pairs = self.frames.iter().zip(&other.frames);
        let same = pairs.take_while(|(own, other)| key(own) == key(other)).count();
        [self.frames.get(same), other.frames.get(same)]
    }

    fn on_network(&mut self, at: Duration, event: NetworkEvent<'_>) {
        match event {
            NetworkEvent::Started(name) if !self.nodes.contains(name) => {
                self.nodes.push(name.clone());
            }
            NetworkEvent::Sent { direction, from, to, data } => {
                for (frame, end) in self.connections.on_sent(direction, data) {
                    for number in self.on_frame(at, (from, to), &frame) {
                        self.connections.expect(direction, end, (number, to));
                    }
                }
            }
            NetworkEvent::Received { direction, length } => {
                for (number, to) in self.connections.on_received(direction, length) {
                    self.on_arrival(at, number, to);
                }
            }
            _ => {}
        }
    }

    /// Returns the numbers of the events that the frame has become.
    fn on_frame(
        &mut self,
        at: Duration,
        (from, to): (NodeId, NodeId),
        frame: &Frame,
    ) -> Vec<usize> {
        let contents = self.read_frame((from, to), frame);
        if self.scope.compares && self.frames.len() < MAX_COMPARED {
            let text = contents.first().map(Content::undecoded).unwrap_or_default();
            let hash =
                BuildHasherDefault::<DefaultHasher>::default().hash_one(format!("{frame:?}"));
            self.frames.push(SentFrame { at, from, to, text, hash });
        }
        // The tasks of a node that was killed may still write.
        if self.troubles.is_down(from) {
            return Vec::new();
        }
        contents.into_iter().filter_map(|content| self.add_sent(at, (from, to), content)).collect()
    }

    fn on_arrival(&mut self, at: Duration, number: usize, to: NodeId) {
        let after = (self.dropped + self.events.len()).saturating_sub(1);
        let event = number.checked_sub(self.dropped).and_then(|place| self.events.get_mut(place));
        if let Some(Event { what: What::Sent { copies, .. }, .. }) = event
            && let Some((_, arrival)) = copies.iter_mut().find(|(node, _)| *node == to)
        {
            *arrival = Some(Arrival { at, after, rank: self.arrivals });
            self.arrivals += 1;
        }
    }

    fn on_activity(&mut self, at: Duration, node: NodeId, activity: NodeActivity<'_>) {
        match activity {
            NodeActivity::Spawned(process, actor) => {
                if let Some(text) = self.processes.on_spawned(process, actor) {
                    self.add_text(at, Some(node), Tone::Change, text);
                }
            }
            NodeActivity::Named(name, holder) => self.processes.on_named(node, name, holder),
            NodeActivity::Ended(process, reason) => {
                if let Some((tone, text)) = self.processes.on_ended(process, reason) {
                    self.add_text(at, Some(node), tone, text);
                }
            }
            NodeActivity::Message { from, to, payload } if !self.troubles.is_down(node) => {
                for content in self.read_local_message(node, from, to, payload) {
                    self.add_sent(at, (node, node), content);
                }
            }
            NodeActivity::Request(request) if request.reply_to.node == node => {
                self.on_local_request(at, request);
            }
            NodeActivity::Outcome(call, outcome) => self.on_outcome(at, call, outcome),
            _ => self.on_fault(at, node, activity),
        }
    }

    /// Returns the number of the event, unless it is left out.
    fn add_sent(
        &mut self,
        at: Duration,
        (from, to): (NodeId, NodeId),
        content: Content,
    ) -> Option<usize> {
        if content.tone == Tone::Library && !self.scope.has_library {
            return None;
        }
        let number = self.add_copy(at, (from, to), &content);
        let copies = vec![(to, None)];
        Some(number.unwrap_or_else(|| self.add(at, What::Sent { from, content, copies })))
    }

    /// Adds a receiver to the event of the same message, as the copies of a publication are. Returns
    /// its number. The copy passes no other message to its receiver, so their order stays.
    fn add_copy(
        &mut self,
        at: Duration,
        (from, to): (NodeId, NodeId),
        copy: &Content,
    ) -> Option<usize> {
        let recent =
            self.events.iter_mut().enumerate().rev().take_while(|(_, event)| event.at == at);
        let mut first = None;
        for (place, event) in recent {
            let What::Sent { from: sender, content, copies } = &mut event.what else { break };
            if *sender != from {
                continue;
            } else if copies.iter().any(|(node, _)| *node == to) {
                break;
            } else if content.is_same_message(copy) {
                first = Some((place, copies));
            }
        }
        let (place, copies) = first?;
        copies.push((to, None));
        Some(self.dropped + place)
    }

    /// Returns the number of the event.
    fn add(&mut self, at: Duration, what: What) -> usize {
        self.bytes += what.kept_bytes();
        self.events.push_back(Event { at, what, conditions: self.troubles.conditions() });
        self.arrivals = 0;
        while self.events.len() > MAX_EVENTS || self.bytes > MAX_BYTES {
            self.bytes -= self.events.pop_front().map_or(0, |event| event.what.kept_bytes());
            self.dropped += 1;
        }
        self.dropped + self.events.len() - 1
    }
}
