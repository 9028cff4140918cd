//! A minimal in-memory network for tests: real nodes, one event queue and no latency.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use crate::config::{Config, Encryption};
use crate::interface::{
    Change, Command, Contact, ContactId, Context, Delivery, Request, Signal, Timer, TlsBinding,
};
use crate::membership::Manager;
use crate::types::{
    Address, ChannelName, ChannelOptions, Channels, CloseReason, CommandError, ConnectionId,
    Duration, ExitReason, Incarnation, Instance, Instant, Member, NodeId, NodeName, NodeSpec,
    OpenError, Refusal, Serial, Ticket,
};
use crate::wire::{ControlMessage, Frame};
use crate::{Action, Answer, Event, Node, NodeOptions, Notification, Outbox};

/// A manager that keeps sessions with the given nodes, and admits every peer unless `refusal` is
/// set.
#[derive(Debug, Default)]
pub(crate) struct TestManager {
    pub(crate) keep: Vec<Arc<NodeSpec>>,
    pub(crate) refusal: Option<Refusal>,
    pub(crate) contacts: u32,
    /// Whether the manager makes its peers its neighbors.
    pub(crate) neighbors: bool,
    /// The changes that the manager requests at the next [`Command::UpdateMembers`].
    pub(crate) requested_changes: Shared<Change>,
    /// The changes about peers, probes and round trips that the manager has observed.
    pub(crate) observed: Shared<Change>,
}

/// A list that the test shares with a manager.
pub(crate) type Shared<T> = Arc<std::sync::Mutex<Vec<T>>>;

impl TestManager {
    pub(crate) fn keeping(spec: NodeSpec) -> Self {
        Self { keep: vec![spec.into()], ..Self::default() }
    }

    /// The manager of node `index` in a full mesh of `count` nodes.
    pub(crate) fn in_mesh(count: usize, index: usize, config: &Config) -> Self {
        let others = (0..count).filter(|other| *other != index);
        Self { keep: others.map(|other| spec(other, config).into()).collect(), ..Self::default() }
    }
}

impl Manager for TestManager {
    fn start(&mut self, cx: &mut Context<'_>) {
        for spec in &self.keep {
            let instance = Instance { node: spec.id(), incarnation: Incarnation(1) };
            cx.change(Change::Keep { instance, spec: spec.clone(), patient: false });
        }
    }

    fn command(&mut self, cx: &mut Context<'_>, ticket: Ticket, command: Command) {
        match command {
            Command::Join(target) => {
                self.contacts += 1;
                let contact = ContactId(self.contacts);
                let failures = 0;
                cx.change(Change::DialContact { contact, target, lanes: true, failures });
            }
            Command::Remove(node) => {
                cx.change(Change::Release { node, reason: CloseReason::Removed });
            }
            Command::Leave => {
                cx.reincarnate(Incarnation::NONE);
                cx.change(Change::Reborn { reason: CloseReason::Left });
            }
            Command::UpdateMembers(_) => {
                cx.change(Change::Verify);
                for wish in self.requested_changes.lock().unwrap().drain(..) {
                    cx.change(wish);
                }
            }
            _ => {}
        }

        cx.reply(ticket, Ok(Answer::Done));
    }

    fn change(&mut self, cx: &mut Context<'_>, change: &Change) {
        match change {
            Change::PeerUp { instance, .. } if self.neighbors => cx.neighbor_up(*instance),
            Change::PeerDown { instance, .. } if self.neighbors => cx.neighbor_down(instance.node),
            _ => {}
        }

        if let Change::Outdated { refusal: Refusal::StaleIncarnation(known) } = change {
            cx.reincarnate(*known);
        }
        if let Change::ProbeFailed { .. } | Change::RoundTrip { .. } | Change::PeerUp { .. } =
            change
        {
            self.observed.lock().unwrap().push(change.clone());
        }

        if let Change::Knock { connection, .. } = change {
            let connection = *connection;
            cx.change(match self.refusal {
                Some(refusal) => Change::TurnAway { connection, refusal },
                None => Change::Admit { connection },
            });
        }
    }

    fn receive(
        &mut self,
        _cx: &mut Context<'_>,
        _from: Instance,
        message: ControlMessage,
    ) -> Result<(), Box<ControlMessage>> {
        Err(Box::new(message))
    }

    fn fire(&mut self, _cx: &mut Context<'_>, _timer: Timer) {}

    fn members(&self) -> Vec<Member> {
        Vec::new()
    }

    fn member(&self, _node: NodeId) -> Option<Member> {
        None
    }

    fn fingerprint(&self) -> u64 {
        0
    }
}

pub(crate) type End = (usize, ConnectionId);

/// Some nodes and the connections between them.
#[derive(Default)]
pub(crate) struct Net {
    pub(crate) now: Instant,
    pub(crate) nodes: Vec<Option<Node>>,
    links: Vec<(End, End)>,
    queue: VecDeque<(usize, Event)>,
    accepted: u64,
    /// An address that leads to each of several nodes in turn.
    pub(crate) shared: Option<(Address, Vec<usize>)>,
    pub(crate) notes: Vec<(usize, Notification)>,
    pub(crate) deliveries: Vec<(usize, Delivery)>,
    /// The signals delivered to processes. The next two fields hold their requests and their exits.
    pub(crate) signals: Vec<(usize, Serial, Signal)>,
    pub(crate) served: Vec<(usize, Request)>,
    pub(crate) ended: Vec<(usize, Serial, ExitReason)>,
    pub(crate) replies: Vec<(usize, Result<Answer, CommandError>)>,
    pub(crate) closes: Vec<(usize, CloseReason)>,
    /// Frames from and to these nodes are lost, and their connections stay open.
    pub(crate) mute: Vec<usize>,
    pub(crate) frames: usize,
    /// Frames to these connection ends are delayed until [`Net::release`].
    pub(crate) late: Vec<End>,
    /// Frames that are delayed by [`Net::hold`] or `late`.
    held: Vec<(usize, Event)>,
    /// The number of dependencies of each causal message.
    dependencies: Vec<usize>,
    wakes: Vec<Option<Instant>>,
    /// The TLS settings for nodes that start from now on.
    pub(crate) encryption: Option<Encryption>,
    /// Whether a man in the middle has a separate TLS session with each end.
    pub(crate) intercepted: bool,
    /// A node that acknowledges only the messages that these receivers accept.
    pub(crate) receivers: Option<(usize, Arc<dyn crate::interface::Receivers>)>,
}

pub(crate) fn channels(named: &[(&str, u8)]) -> Channels {
    let channel = |(name, parallelism): &(&str, u8)| {
        (ChannelName::new(name).unwrap(), ChannelOptions::lanes(*parallelism))
    };
    Channels::new(named.iter().map(channel)).unwrap()
}

pub(crate) fn spec(index: usize, config: &Config) -> NodeSpec {
    let name = NodeName::new(&format!("node{index}@h")).unwrap();
    NodeSpec::new(name, vec![address(index)], &config.channels, vec![]).unwrap()
}

pub(crate) fn node_id(index: usize) -> NodeId {
    spec(index, &Config::default()).id()
}

pub(crate) fn address(index: usize) -> Address {
    Address::from(core::net::SocketAddr::from(([127, 0, 0, 1], 9000 + index as u16)))
}

/// Removes and returns one node's entries from a list that is tagged with node indexes.
pub(crate) fn take_of<T>(list: &mut Vec<(usize, T)>, index: usize) -> Vec<T> {
    list.extract_if(.., |(node, _)| *node == index).map(|(_, entry)| entry).collect()
}

impl Net {
    pub(crate) fn new() -> Self {
        Self { now: Instant::from_secs(1), ..Self::default() }
    }

    /// A network of `count` nodes with this configuration. They do not know each other.
    pub(crate) fn with(count: usize, config: &Config) -> Self {
        let mut net = Self::new();
        for _ in 0..count {
            net.add(config, 1, TestManager::default());
        }
        net
    }

    /// A network of `count` nodes that are connected with each other, and stay so.
    pub(crate) fn mesh(count: usize, config: &Config) -> Self {
        let mut net = Self::new();
        for index in 0..count {
            net.add(config, 1, TestManager::in_mesh(count, index, config));
        }
        net.run_for(Duration::from_secs(5));
        net
    }

    /// Starts the second incarnation of a node of a [`Net::mesh`].
    pub(crate) fn restart(&mut self, index: usize, config: &Config) {
        self.start(index, config, 2, TestManager::in_mesh(self.nodes.len(), index, config));
    }

    pub(crate) fn add(&mut self, config: &Config, incarnation: u64, keeper: TestManager) -> usize {
        let index = self.nodes.len();
        self.nodes.push(None);
        self.wakes.push(None);
        self.start(index, config, incarnation, keeper);
        index
    }

    pub(crate) fn start(
        &mut self,
        index: usize,
        config: &Config,
        incarnation: u64,
        keeper: TestManager,
    ) {
        self.start_as(index, spec(index, config), config, incarnation, keeper);
    }

    pub(crate) fn start_as(
        &mut self,
        index: usize,
        spec: NodeSpec,
        config: &Config,
        incarnation: u64,
        keeper: TestManager,
    ) {
        self.start_with(index, spec, config, incarnation, Some(Box::new(keeper)));
    }

    /// Like [`Net::start_as`]. If `manager` is `None`, the node uses the configured manager.
    pub(crate) fn start_with(
        &mut self,
        index: usize,
        spec: NodeSpec,
        config: &Config,
        incarnation: u64,
        manager: Option<Box<dyn Manager>>,
    ) {
        let options = NodeOptions {
            spec,
            incarnation: Incarnation(incarnation),
            seed: [index as u8 + incarnation as u8; 32],
            snapshot: None,
            manager,
        };

        let mut out = Outbox::default();
        let mut node = Node::start(self.now, options, Arc::new(config.clone()), &mut out).unwrap();
        if let Some(encryption) = &self.encryption {
            node.encrypt(encryption.clone());
        }

        self.nodes[index] = Some(node);
        self.perform(index, out);
    }

    /// Stops a node without a goodbye. Its connections are reset.
    pub(crate) fn crash(&mut self, index: usize) {
        self.nodes[index] = None;
        self.cut(|a, b| a.0 == index || b.0 == index);
    }

    /// Stops a node so that its peers do not notice. Frames to it are lost.
    pub(crate) fn vanish(&mut self, index: usize) {
        self.nodes[index] = None;
        self.wakes[index] = None;
        self.links.retain(|(a, b)| a.0 != index && b.0 != index);
    }

    /// Breaks every connection for which `which` returns `true`.
    pub(crate) fn cut(&mut self, which: impl Fn(End, End) -> bool) {
        let (cut, kept) = self.links.iter().copied().partition(|(a, b)| which(*a, *b));
        self.links = kept;
        let cut: Vec<(End, End)> = cut;
        for (index, connection) in cut.into_iter().flat_map(|(a, b)| [a, b]) {
            let reason = CloseReason::Broken;
            self.queue.push_back((index, Event::Closed { connection, reason }));
        }
    }

    /// Like [`Net::cut`], but also drops the frames in flight on these connections.
    pub(crate) fn lose(&mut self, which: impl Fn(End, End) -> bool) {
        let cut: Vec<End> =
            self.links.iter().filter(|(a, b)| which(*a, *b)).flat_map(|(a, b)| [*a, *b]).collect();
        self.queue.retain(|(index, event)| match event {
            Event::Received { connection, .. } => !cut.contains(&(*index, *connection)),
            _ => true,
        });
        self.cut(which);
    }

    pub(crate) fn command(&mut self, index: usize, command: Command) {
        self.handle(index, Event::Command { ticket: Ticket(0), command });
    }

    pub(crate) fn join(&mut self, index: usize, contact: usize) {
        self.command(index, Command::Join(Contact::at(address(contact))));
    }

    pub(crate) fn handle(&mut self, index: usize, event: Event) {
        let Some(node) = self.nodes[index].as_mut() else {
            return;
        };
        let mut out = Outbox::default();
        match self.receivers.as_ref().filter(|(of, _)| *of == index) {
            Some((_, receivers)) => node.handle_with(self.now, event, &**receivers, &mut out),
            None => node.handle(self.now, event, &mut out),
        }
        self.perform(index, out);
    }

    fn perform(&mut self, index: usize, out: Outbox) {
        self.wakes[index] = out.wake_at.map(|(at, _)| at);
        for action in out.actions {
            match action {
                Action::Open { connection, addresses, .. } => {
                    self.open(index, connection, &addresses);
                }
                Action::Send { connection, frame } => self.send((index, connection), frame),
                Action::Close { connection, reason, .. } => {
                    self.closes.push((index, reason));
                    self.close((index, connection));
                }
                Action::Deliver(delivery) => self.deliveries.push((index, delivery)),
                Action::Reply { result, .. } => self.replies.push((index, result)),
                Action::Notify(note) => self.notes.push((index, note)),
                Action::Signal { process, signal } => self.signals.push((index, process, signal)),
                Action::Serve(request) => self.served.push((index, request)),
                Action::End { process, reason } => self.ended.push((index, process, reason)),
                Action::DeliverBroadcast(message) => {
                    let node = self.nodes[index].as_ref().unwrap();
                    let deliveries = node.broadcast_deliveries(&message);
                    self.deliveries.extend(deliveries.map(|delivery| (index, delivery)));
                }
                Action::Persist(_) | Action::Ask { .. } => {}
            }
        }
    }

    fn open(&mut self, index: usize, connection: ConnectionId, addresses: &[Address]) {
        let own = (0..self.nodes.len()).find(|other| addresses.contains(&address(*other)));
        let target = match &mut self.shared {
            Some((shared, nodes)) if addresses.contains(shared) => {
                nodes.rotate_left(1);
                nodes.last().copied()
            }
            _ => own,
        };

        match target.filter(|other| self.nodes[*other].is_some()) {
            Some(other) => {
                self.accepted += 1;
                let there = ConnectionId::accepted(self.accepted);
                self.links.push(((index, connection), (other, there)));
                self.queue.push_back((other, Event::Accepted { connection: there }));
                self.queue.push_back((index, Event::Opened { connection }));
            }
            None => {
                let error = OpenError::Refused;
                self.queue.push_back((index, Event::OpenFailed { connection, error }));
            }
        }
    }

    pub(crate) fn other_end(&self, end: End) -> Option<End> {
        self.links.iter().find_map(|(a, b)| match end {
            end if end == *a => Some(*b),
            end if end == *b => Some(*a),
            _ => None,
        })
    }

    fn send(&mut self, from: End, frame: Frame) {
        self.frames += 1;
        if let Frame::Reliable { header, .. } = &frame
            && let Some(causal) = &header.causal
        {
            self.dependencies.push(causal.after.len() + causal.elsewhere.len());
        }

        let Some((other, connection)) = self.other_end(from) else {
            return;
        };

        if matches!(&frame, Frame::Hello(hello) if hello.begins_tls()) {
            let binding = TlsBinding([connection.as_u64() as u8; 32]);
            let there = if self.intercepted { TlsBinding([0xFF; 32]) } else { binding };
            self.queue.push_back((from.0, Event::Secured { connection: from.1, binding }));
            self.queue.push_back((other, Event::Secured { connection, binding: there }));
        }

        if !self.mute.contains(&other) && !self.mute.contains(&from.0) {
            let is_late = self.late.contains(&(other, connection));
            let received = (other, Event::Received { connection, frame });
            match is_late {
                true => self.held.push(received),
                false => self.queue.push_back(received),
            }
        }
    }

    fn close(&mut self, end: End) {
        if let Some((other, connection)) = self.other_end(end) {
            self.links.retain(|(a, b)| *a != end && *b != end);
            let reason = CloseReason::ClosedByPeer;
            self.queue.push_back((other, Event::Closed { connection, reason }));
        }
    }

    /// Delays the payload frames in flight to a node, by moving them from the queue to `held`.
    pub(crate) fn hold(&mut self, index: usize) {
        let message = |(to, event): &(usize, Event)| {
            let payload = matches!(event, Event::Received { frame, .. } if frame.has_payload());
            *to == index && payload
        };
        let (held, others) = self.queue.drain(..).partition(message);
        let held: Vec<(usize, Event)> = held;
        self.held.extend(held);
        self.queue = others.into();
    }

    pub(crate) fn take_held(&mut self) -> Vec<(usize, Event)> {
        core::mem::take(&mut self.held)
    }

    pub(crate) fn release(&mut self, held: Vec<(usize, Event)>) {
        self.queue.extend(held);
    }

    pub(crate) fn causal_sizes(&self) -> &[usize] {
        &self.dependencies
    }

    /// Delivers one queued event. `choice` selects the connection: events of one connection keep
    /// their order, and others may overtake them. Returns `false` if the queue is empty.
    pub(crate) fn step(&mut self, choice: usize) -> bool {
        let link_of = |(index, event): &(usize, Event)| match event {
            Event::Received { connection, .. } | Event::Closed { connection, .. } => {
                (*index, Some(*connection))
            }
            _ => (*index, None),
        };
        let mut links: Vec<_> = self.queue.iter().map(link_of).collect();
        links.sort_unstable();
        links.dedup();
        let Some(chosen) = links.get(choice % links.len().max(1)).copied() else {
            return false;
        };
        let place = self.queue.iter().position(|item| link_of(item) == chosen);
        if let Some((index, event)) = place.and_then(|place| self.queue.remove(place)) {
            self.handle(index, event);
        }
        true
    }

    /// Delivers all queued events, and those that follow from them.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            let Some((index, event)) = self.queue.pop_front() else {
                return;
            };
            self.handle(index, event);
        }
        panic!("the network does not settle");
    }

    /// Advances the time by `span` and fires each timer on the way.
    pub(crate) fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        self.settle();
        while let Some(at) = self.wakes.iter().flatten().copied().min().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            for index in 0..self.nodes.len() {
                if self.wakes[index].is_some_and(|wake| wake <= self.now) {
                    self.wakes[index] = None;
                    self.handle(index, Event::Wake);
                }
            }
            self.settle();
        }
        self.now = end;
    }

    pub(crate) fn id(&self, index: usize) -> NodeId {
        node_id(index)
    }

    pub(crate) fn node(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().unwrap()
    }

    /// Whether two nodes have a session of the same epoch with each other, with every lane open and
    /// each connection known to both.
    pub(crate) fn joined(&self, a: usize, b: usize) -> bool {
        let one = self.node(a).routes().peer(self.id(b));
        let other = self.node(b).routes().peer(self.id(a));
        let (Some(one), Some(other)) = (one, other) else {
            return false;
        };
        let mirrored = one.connections().all(|connection| {
            let there = self.other_end((a, connection));
            there.is_some_and(|(index, id)| index == b && other.connections().any(|c| c == id))
        });
        let counts = one.connections().count() == other.connections().count();
        one.epoch == other.epoch && one.is_full() && other.is_full() && mirrored && counts
    }

    /// The notifications of a node since the last call.
    pub(crate) fn take_notes(&mut self, index: usize) -> Vec<Notification> {
        take_of(&mut self.notes, index)
    }

    pub(crate) fn links(&self) -> usize {
        self.links.len()
    }
}
