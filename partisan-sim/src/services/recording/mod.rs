//! Records the last events of a run, in the application's terms.
//!
//! A sweep does not record its runs. When a seed fails, it replays that seed with recording on.
//! Recording is passive: it consumes no random numbers, wakes no task, and decodes no value until
//! the run has finished. The replay is therefore identical to the run that failed.
//!
//! Messages between nodes are parsed from the bytes on the connections, and the driver reports
//! node-local activity. The core interprets payloads
//! ([`description`](partisan_proto::processes::description)), so this module duplicates no format.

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

use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::wire::Frame;
use partisan_proto::{NodeId, Notification};
use partisan_tokio::NodeName;
use partisan_tokio::testing::{NetworkEvent, NodeActivity, SimulatedNetwork};

use self::calls::PendingCalls;
use self::connections::Connections;
use self::faults::ActiveFaults;
pub(super) use self::faults::{LinkChange, Links};
use self::processes::Processes;
pub(super) use self::values::{Content, Types};
use crate::picture::sequence::{Category, Condition};

/// The maximum number of frames that are stored to compare two runs. Later ones are ignored.
const MAX_COMPARED_FRAMES: usize = 1 << 19;

/// The limits on stored events and on the bytes of their values. The oldest events are evicted.
const MAX_EVENTS: usize = 1 << 18;
const MAX_BYTES: usize = 256 << 20;

/// Selects what a recording stores.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// Whether it stores the library's own messages.
    pub(super) has_library: bool,
    /// Whether it stores every frame, for [`Recording::first_difference`].
    pub(super) compares: bool,
    /// It ignores the events after this time.
    pub(super) end: Option<Duration>,
}

/// A shared handle to the recording. It is empty if the run is not recorded or has finished.
#[derive(Clone, Debug, Default)]
pub(super) struct Recorder(Arc<Mutex<Option<Recording>>>);

/// The last events of a run.
#[derive(Debug)]
pub(super) struct Recording {
    scope: Scope,
    /// The nodes, in the order in which they first started.
    pub(super) nodes: Vec<NodeName>,
    pub(super) events: VecDeque<Event>,
    /// How many older events were dropped.
    pub(super) dropped: usize,
    /// The total size of the values in `events`, in bytes.
    bytes: usize,
    pub(super) types: Types,
    /// How many messages have arrived since the last event.
    arrivals: usize,
    processes: Processes,
    calls: PendingCalls,
    connections: Connections,
    active_faults: ActiveFaults,
    frames: Vec<SentFrame>,
}

#[derive(Debug)]
pub(super) struct Event {
    pub(super) at: Duration,
    pub(super) what: EventKind,
    /// The nodes that are affected by a fault after the event.
    pub(super) conditions: Arc<OrderedMap<NodeId, Condition>>,
}

#[derive(Debug)]
pub(super) enum EventKind {
    /// A message to one node, or to several at once. A node-local copy has no arrival.
    Sent { from: NodeId, content: Content, copies: Vec<(NodeId, Option<Arrival>)> },
    /// An event at a node, or in the test itself if `node` is `None`.
    Happened { node: Option<NodeId>, category: Category, text: String },
    /// Several links change in the same way.
    Links(LinkChange, Links),
}

/// When the receiving node read a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Duration,
    /// The number of the last event before the arrival.
    pub(super) after: usize,
    /// How many other messages arrived between that event and this arrival.
    pub(super) rank: usize,
}

/// A sent frame, reduced to what is needed to compare it with other frames.
#[derive(Debug)]
pub(super) struct SentFrame {
    pub(super) at: Duration,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) text: String,
    hash: u64,
}

impl EventKind {
    fn stored_bytes(&self) -> usize {
        if let Self::Sent { content, .. } = self { content.stored_bytes() } else { 0 }
    }
}

impl Recorder {
    /// Starts recording.
    pub(super) fn begin(&self, network: &SimulatedNetwork, scope: Scope) {
        *self.0.lock().unwrap_or_else(|lock| lock.into_inner()) = Some(Recording::new(scope));
        let for_network = self.clone();
        let for_nodes = self.clone();
        network.observe(move |at, event| _ = for_network.with(|it| it.on_network(at, event)));
        network.observe_nodes(move |at, node, activity| {
            for_nodes.with(|it| it.on_activity(at, node, activity));
        });
    }

    /// Calls `act` on the recording, if one is in progress.
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut Recording) -> T) -> Option<T> {
        self.0.lock().unwrap_or_else(|lock| lock.into_inner()).as_mut().map(act)
    }

    /// Stops recording, and returns the recording.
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
            calls: PendingCalls::default(),
            connections: Connections::default(),
            active_faults: ActiveFaults::default(),
            frames: Vec::new(),
        }
    }

    /// Records an event at a node, or in the test itself if `node` is `None`.
    pub(super) fn add_text(
        &mut self,
        at: Duration,
        node: Option<NodeId>,
        category: Category,
        text: String,
    ) {
        self.add(at, EventKind::Happened { node, category, text });
    }

    /// Removes the events after this time. Returns `false` if earlier ones were evicted.
    pub(super) fn truncate(&mut self, end: Duration) -> bool {
        self.events.truncate(self.events.partition_point(|event| event.at <= end));
        self.dropped == 0
    }

    /// Returns the first frame of each run at which the two diverge, or `None` for a run that has
    /// no more frames.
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

    /// Records a frame, and returns the numbers of the resulting events.
    fn on_frame(
        &mut self,
        at: Duration,
        (from, to): (NodeId, NodeId),
        frame: &Frame,
    ) -> Vec<usize> {
        let contents = self.read_frame((from, to), frame);
        if self.scope.compares && self.frames.len() < MAX_COMPARED_FRAMES {
            let text = contents.first().map(Content::undecoded).unwrap_or_default();
            let hash =
                BuildHasherDefault::<DefaultHasher>::default().hash_one(format!("{frame:?}"));
            self.frames.push(SentFrame { at, from, to, text, hash });
        }
        // Tasks of a killed node outlive it and may still write, so ignore their frames.
        if self.active_faults.is_down(from) {
            return Vec::new();
        }
        contents.into_iter().filter_map(|content| self.add_sent(at, (from, to), content)).collect()
    }

    fn on_arrival(&mut self, at: Duration, number: usize, to: NodeId) {
        let after = (self.dropped + self.events.len()).saturating_sub(1);
        // The event that sent the message may already have been evicted.
        let event = number.checked_sub(self.dropped).and_then(|place| self.events.get_mut(place));
        if let Some(Event { what: EventKind::Sent { copies, .. }, .. }) = event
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
                    self.add_text(at, Some(node), Category::Change, text);
                }
            }
            NodeActivity::Named(name, holder) => self.processes.on_named(node, name, holder),
            NodeActivity::Ended(process, reason) => {
                if let Some((category, text)) = self.processes.on_exited(process, reason) {
                    self.add_text(at, Some(node), category, text);
                }
            }
            NodeActivity::Message { from, to, payload } if !self.active_faults.is_down(node) => {
                for content in self.read_local_message(node, from, to, payload) {
                    self.add_sent(at, (node, node), content);
                }
            }
            // A request from another node is recorded from its frame instead.
            NodeActivity::Request(request) if request.reply_to.node == node => {
                self.on_local_request(at, request);
            }
            NodeActivity::Outcome(call, outcome) => self.on_outcome(at, call, outcome),
            NodeActivity::Notified(notification) => self.on_notification(at, node, notification),
            _ => self.on_fault(at, node, activity),
        }
    }

    /// Records failed dials and joins. Retries thin out as in a log, so that they do not crowd out the
    /// application's events.
    fn on_notification(&mut self, at: Duration, node: NodeId, notification: &Notification) {
        let is_relevant = match notification {
            // The report already shows that a node is down.
            Notification::DialFailed { node: Some(peer), .. }
            | Notification::Unreachable { node: peer, .. } => !self.active_faults.is_down(*peer),
            Notification::ContactDialFailed { .. } | Notification::JoinEnded { result: Err(_) } => {
                true
            }
            _ => false,
        };
        if !is_relevant || notification.is_repetition() || self.active_faults.is_down(node) {
            return;
        }

        let name_of = |id| self.nodes.iter().find(|name| name.id() == id).cloned();
        let text = notification.describe(name_of).to_string();
        self.add_text(at, Some(node), Category::Change, text);
    }

    /// Records a message. Returns its event number, or `None` if the scope excludes it.
    fn add_sent(
        &mut self,
        at: Duration,
        (from, to): (NodeId, NodeId),
        content: Content,
    ) -> Option<usize> {
        if content.category == Category::Library && !self.scope.has_library {
            return None;
        }
        let number = self.add_copy(at, (from, to), &content);
        let copies = vec![(to, None)];
        number.or_else(|| self.add(at, EventKind::Sent { from, content, copies }))
    }

    /// Merges a copy of a message, such as one of a publication, into the event of an earlier copy
    /// that was sent at the same time. Returns that event's number. A copy never moves ahead of
    /// another message to the same receiver, so the order per receiver is preserved.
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
            let EventKind::Sent { from: sender, content, copies } = &mut event.what else { break };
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

    /// Appends an event, evicts the oldest ones beyond the limits, and returns the event's number.
    /// Returns `None` if the scope has ended.
    fn add(&mut self, at: Duration, what: EventKind) -> Option<usize> {
        if self.scope.end.is_some_and(|end| at > end) {
            return None;
        }

        self.bytes += what.stored_bytes();
        self.events.push_back(Event { at, what, conditions: self.active_faults.conditions() });
        self.arrivals = 0;
        while self.events.len() > MAX_EVENTS || self.bytes > MAX_BYTES {
            self.bytes -= self.events.pop_front().map_or(0, |event| event.what.stored_bytes());
            self.dropped += 1;
        }
        Some(self.dropped + self.events.len() - 1)
    }
}
