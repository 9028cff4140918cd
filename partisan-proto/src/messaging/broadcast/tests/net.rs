//! A test harness that runs the broadcast components of several nodes on a simulated network, with
//! configurable latency and frame loss.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

use crate::config::Config;
use crate::interface::Environment;
use crate::interface::testing::{Due, InFlight, Network, lane};
use crate::interface::{
    Action, Broadcast, Change, Context, Notification, Question, QuestionId, Response, Room, Timer,
};
use crate::membership::testing::{me, spec_at};
use crate::messaging::broadcast::engine::Engine;

use crate::messaging::broadcast::{BroadcastCounters, Broadcasts};
use crate::types::{
    CommandError, Duration, HandlerId, HandlerName, Incarnation, Instance, Instant, MessageId,
    NodeId,
};
use crate::wire::{BroadcastMessage, ControlMessage, FlowMessage, Frame, PlumtreeMessage};

/// A test fails if advancing the clock takes this many steps, which indicates a livelock.
const MAX_STEPS: usize = 2_000_000;

pub(super) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(super) fn handler(name: &str) -> HandlerId {
    HandlerId::of(&HandlerName::new(name).unwrap())
}

/// One node's broadcast component, without a membership manager, and its output to the application.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) broadcasts: Broadcasts,
    /// The delivered messages, with their times.
    pub(super) delivered: Vec<(Instant, Arc<BroadcastMessage>)>,
    /// The identifiers of the delivered messages.
    pub(super) ids: BTreeSet<MessageId>,
    pub(super) asked: Vec<(QuestionId, Question)>,
    pub(super) notifications: Vec<Notification>,
}

impl Peer {
    pub(super) fn has(&self, id: MessageId) -> bool {
        self.ids.contains(&id)
    }

    /// What the node remembers of the messages of origins 7 and 8, which tests make up.
    pub(super) fn memory(&self) -> impl PartialEq + core::fmt::Debug + use<> {
        let engine = self.engine();
        let of_origin = |origin| {
            let origin = message(origin, 1).id.origin;
            let pinned = engine.flow.pinned(origin);
            (engine.log.seen().numbers(origin).clone(), engine.log.received(origin), pinned)
        };
        ([7, 8].map(of_origin), Vec::from_iter(engine.log.cache().ranges()))
    }

    pub(super) fn engine_mut(&mut self) -> &mut Engine {
        &mut self.broadcasts.active.as_mut().expect("the node has seen a broadcast").engine
    }

    fn new(number: usize) -> Self {
        let mut seed = [0; 32];
        seed[0] = number as u8;
        Self {
            broadcasts: Broadcasts::new(&seed),
            delivered: Vec::new(),
            ids: BTreeSet::new(),
            asked: Vec::new(),
            notifications: Vec::new(),
        }
    }

    pub(super) fn engine(&self) -> &Engine {
        self.broadcasts.engine().expect("the node has sent or received a broadcast")
    }
}

/// A simulated cluster. Nodes are identified by their index.
pub(super) struct Net {
    network: Network,
    pub(super) peers: Vec<Peer>,
    /// Links whose payload lanes are not open.
    pub(super) laneless: BTreeSet<(usize, usize)>,
}

impl Deref for Net {
    type Target = Network;

    fn deref(&self) -> &Network {
        &self.network
    }
}

impl DerefMut for Net {
    fn deref_mut(&mut self) -> &mut Network {
        &mut self.network
    }
}

impl Net {
    pub(super) fn new(nodes: usize) -> Self {
        Self::with(nodes, Config::default())
    }

    pub(super) fn with(nodes: usize, config: Config) -> Self {
        let mut network = Network::new(0, &config);
        network.now = Instant::from_secs(1_000);
        network.delay = ms(10);
        let mut net = Self { network, peers: Vec::new(), laneless: BTreeSet::new() };
        let config = Arc::new(config);
        for number in 0..nodes {
            net.add(config.clone(), number);
        }
        net
    }

    pub(super) fn add(&mut self, config: Arc<Config>, number: usize) {
        self.nodes.push(Self::node(&config, number, 1));
        self.peers.push(Peer::new(number));
        let last = self.peers.len() - 1;
        self.run(last, |broadcasts, cx| broadcasts.start(cx));
    }

    /// Restarts a node, which must have no neighbors, as a new incarnation.
    pub(super) fn restart(&mut self, number: usize) {
        let Incarnation(incarnation) = self.instance(number).incarnation;
        self.nodes[number] = Self::node(&self.nodes[number].config, number, incarnation + 1);
        self.peers[number] = Peer::new(number);
        self.run(number, |broadcasts, cx| broadcasts.start(cx));
    }

    fn node(config: &Config, number: usize, incarnation: u64) -> Environment {
        let spec = spec_at(&alloc::format!("n{number}"), number as u16 + 1);
        Environment::new(
            Instant::ZERO,
            me(&spec, incarnation),
            config.clone(),
            crate::interface::Routes::new(true),
        )
    }

    /// Runs `step` on node `number`, and then processes the resulting changes and actions.
    pub(super) fn run<T>(
        &mut self,
        number: usize,
        step: impl FnOnce(&mut Broadcasts, &mut Context<'_>) -> T,
    ) -> T {
        let result = step(&mut self.peers[number].broadcasts, &mut self.network.context(number));
        self.finish_step(number);
        result
    }

    /// Feeds a node's state changes back to it, performs its actions, and reports the round-trip
    /// times that it has requested.
    fn finish_step(&mut self, number: usize) {
        let mut cx = self.network.context(number);
        let mut measured = Vec::new();
        while let Some(change) = cx.changes.pop_front() {
            if let Change::Measure { node } = change {
                measured.push(node);
            }
            self.peers[number].broadcasts.on_change(&mut cx, &change);
        }
        self.perform(number);
        for node in measured {
            let span = self.delay_between(number, self.number(node)) * 2;
            self.run(number, |broadcasts, cx| {
                broadcasts.on_change(cx, &Change::RoundTrip { node, span })
            });
        }
        self.check(number);
    }

    fn perform(&mut self, number: usize) {
        let peer = &mut self.peers[number];
        for action in self.network.flush(number) {
            match action {
                Action::DeliverBroadcast(message) => {
                    let has_batches = self.network.nodes[number].routes.has_broadcast_batches;
                    assert!(has_batches || !message.is_batch(), "the driver expects no batch");
                    for message in message.unbatch() {
                        assert!(peer.ids.insert(message.id), "{} is delivered twice", message.id);
                        peer.delivered.push((self.network.now, Arc::new(message)));
                    }
                }
                Action::Ask { id, question } => peer.asked.push((id, question)),
                Action::Notify(notification) => peer.notifications.push(notification),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Starts a session at both ends.
    fn route(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            match self.laneless.contains(&(from, to)) {
                true => self.close_lane(from, to),
                false => self.open_lane(from, to),
            }
        }
    }

    /// Opens the lanes for payloads.
    pub(super) fn open_lanes(&mut self) {
        for (from, to) in core::mem::take(&mut self.laneless) {
            self.open_lane(from, to);
            let opened = Change::LaneOpened { node: self.id(to) };
            self.run(from, |broadcasts, cx| broadcasts.on_change(cx, &opened));
        }
    }

    /// Marks the payload lane from one node to another as congested, or as drained.
    pub(super) fn congest(&mut self, from: usize, to: usize, full: bool) {
        self.peers[from].broadcasts.set_room(lane(to), if full { Room::NONE } else { Room::ALL });
        let node = self.id(to);
        self.run(from, |broadcasts, cx| broadcasts.on_drained(cx, node));
    }

    /// Makes two nodes neighbors.
    pub(super) fn connect(&mut self, a: usize, b: usize) {
        assert!(!self.is_linked(a, b), "{a} and {b} are neighbors already");
        self.route(a, b);
        for (one, other) in [(a, b), (b, a)] {
            let instance = self.instance(other);
            self.run(one, |_, cx| cx.neighbor_up(instance));
        }
    }

    /// Drops the frames in flight between two nodes, and clears the congestion of their lanes.
    fn empty_lanes(&mut self, a: usize, b: usize) {
        self.lose_frames(a, b);
        self.peers[a].broadcasts.set_room(lane(b), Room::ALL);
        self.peers[b].broadcasts.set_room(lane(a), Room::ALL);
    }

    /// Closes a lane between two nodes without ending their session. Frames in flight are lost.
    pub(super) fn lose_lane(&mut self, a: usize, b: usize) {
        self.empty_lanes(a, b);
        for (one, other) in [(a, b), (b, a)] {
            let closed = Change::LaneClosed { node: self.id(other), connection: lane(other) };
            self.run(one, |broadcasts, cx| broadcasts.on_change(cx, &closed));
        }
    }

    /// Ends the session of two nodes. Frames in flight are lost.
    pub(super) fn disconnect(&mut self, a: usize, b: usize) {
        assert!(self.is_linked(a, b), "{a} and {b} are not neighbors");
        self.empty_lanes(a, b);
        for (one, other) in [(a, b), (b, a)] {
            let node = self.id(other);
            self.nodes[one].routes.down(node);
            self.run(one, |_, cx| cx.neighbor_down(node));
        }
    }

    /// Replaces a neighbor of node `a` with another one.
    pub(super) fn swap(&mut self, a: usize, gone: usize, new: usize) {
        self.empty_lanes(a, gone);
        self.route(a, new);
        let me = self.instance(a);
        let gone_id = self.id(gone);
        self.nodes[gone].routes.down(me.node);
        self.nodes[a].routes.down(gone_id);
        self.run(gone, |_, cx| cx.neighbor_down(me.node));
        let instance = self.instance(new);
        self.run(a, |_, cx| cx.neighbor_swapped(gone_id, instance));
        self.run(new, |_, cx| cx.neighbor_up(me));
    }

    pub(super) fn connect_all(&mut self, edges: &[(usize, usize)]) {
        edges.iter().for_each(|(a, b)| self.connect(*a, *b));
    }

    pub(super) fn try_broadcast(
        &mut self,
        node: usize,
        handler: HandlerId,
        payload: &[u8],
    ) -> Result<MessageId, CommandError> {
        let key = bytes::Bytes::from_static(b"key");
        let payload = payload.to_vec().into();
        self.run(node, |broadcasts, cx| broadcasts.send(cx, Broadcast { handler, key, payload }))
    }

    pub(super) fn broadcast(&mut self, node: usize) -> MessageId {
        self.try_broadcast(node, handler("default"), b"hello").unwrap()
    }

    pub(super) fn answer(&mut self, node: usize, id: QuestionId, response: Response) {
        self.run(node, |broadcasts, cx| broadcasts.on_response(cx, id, response));
    }

    /// Injects a Plumtree message at node `to`, as if `from` had sent it.
    pub(super) fn forge(&mut self, from: usize, to: usize, message: PlumtreeMessage) {
        let from = self.instance(from);
        self.run(to, |broadcasts, cx| broadcasts.receive(cx, from, message));
    }

    /// Injects a broadcast message at node `to`, as if `from` had sent it.
    pub(super) fn forge_message(&mut self, from: usize, to: usize, message: BroadcastMessage) {
        let from = self.instance(from);
        self.run(to, |broadcasts, cx| broadcasts.receive_messages(cx, from, &[Arc::new(message)]));
    }

    fn arrive(&mut self, InFlight { from: sender, to, frame, .. }: InFlight) {
        let from = self.instance(sender);
        match frame {
            Frame::Broadcast(message) => {
                let mut messages = alloc::vec![message];
                // Batch the frames that arrive together, as a driver does for one socket read.
                while let Some(next) = self.in_flight.front()
                    && let Frame::Broadcast(message) = &next.frame
                    && (next.at, next.from, next.to) == (self.now, sender, to)
                {
                    messages.push(message.clone());
                    self.in_flight.pop_front();
                }
                self.run(to, |broadcasts, cx| broadcasts.receive_messages(cx, from, &messages));
            }
            Frame::Control(ControlMessage::Plumtree(message)) => {
                self.run(to, |broadcasts, cx| broadcasts.receive(cx, from, message));
            }
            Frame::Control(ControlMessage::Flow(FlowMessage::Hold(receiver))) => {
                self.nodes[to].routes.hold(from.node, receiver);
            }
            Frame::Control(ControlMessage::Flow(FlowMessage::Resume(receiver))) => {
                self.nodes[to].routes.resume(from.node, receiver);
                self.run(to, |broadcasts, cx| broadcasts.on_drained(cx, from.node));
            }
            Frame::Control(status) if Broadcasts::is_status(&status) => {
                self.run(to, |broadcasts, cx| broadcasts.receive_status(cx, from.node, status));
            }
            other => panic!("{other:?}"),
        }
    }

    /// Advances the clock by `span`, delivering frames and firing timers.
    pub(super) fn advance(&mut self, span: Duration) {
        let end = self.now + span;
        for _ in 0..MAX_STEPS {
            match self.next_due(end) {
                Some(Due::Frame(frame)) => self.arrive(frame),
                Some(Due::Timer { node, timer }) => {
                    let Timer::Broadcast(own) = timer else { panic!("{timer:?}") };
                    self.run(node, |broadcasts, cx| broadcasts.on_timer(cx, own));
                    let again = self.nodes[node].timers.due(timer);
                    assert!(again.is_none_or(|at| at > self.now), "{timer:?} is set to now again");
                }
                None => return,
            }
        }
        panic!("too many steps");
    }

    /// Checks the invariants of a node.
    fn check(&self, number: usize) {
        let Some(engine) = self.peers[number].broadcasts.engine() else { return };
        let links: Vec<_> = engine.links.nodes().collect();
        engine.trees.check(&links);
        engine.flow.check(&links);
        engine.repair.check(&links);
        let config = &self.nodes[number].config.broadcast;
        assert!(engine.repair.count_gaps() <= config.max_missing, "too many missing messages");
        assert!(engine.trees.count_own() <= config.max_own_trees, "too many trees");
    }

    /// How many broadcasts a node has missed.
    pub(super) fn missed(&self, node: usize) -> u64 {
        self.nodes[node].losses.count(crate::types::LossCause::BroadcastMissed)
    }

    /// The sums over all nodes of the counters listed here. All others are zero.
    pub(super) fn counters(&self) -> BroadcastCounters {
        let mut sum = BroadcastCounters::default();
        for counters in self.peers.iter().map(|peer| peer.broadcasts.counters()) {
            sum.payloads += counters.payloads;
            sum.duplicates += counters.duplicates;
            sum.grafts += counters.grafts;
            sum.spurious_grafts += counters.spurious_grafts;
            sum.prunes += counters.prunes;
            sum.heartbeats += counters.heartbeats;
            sum.announced += counters.announced;
            sum.not_found += counters.not_found;
            sum.given_up += counters.given_up;
            sum.delivered += counters.delivered;
            sum.skipped += counters.skipped;
            sum.forged += counters.forged;
        }
        sum
    }

    /// The nodes to which a message was delivered.
    pub(super) fn receivers(&self, id: MessageId) -> Vec<usize> {
        (0..self.peers.len()).filter(|n| self.peers[*n].has(id)).collect()
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.peers.len()).collect()
    }

    /// The eager links of the tree for messages of `root`, each direction separately.
    pub(super) fn eager(&self, root: usize) -> BTreeSet<(usize, usize)> {
        let root = self.id(root);
        let eager = |number: usize| {
            let tree = self.peers[number].broadcasts.tree(root);
            tree.eager.into_iter().map(move |node| (number, self.number(node)))
        };
        self.all().into_iter().flat_map(eager).collect()
    }

    /// Checks that both ends agree on the eager links, and that these form a tree over all nodes.
    pub(super) fn assert_spanning(&self, root: usize) {
        let eager = self.eager(root);
        assert!(
            eager.iter().all(|(a, b)| eager.contains(&(*b, *a))),
            "the ends disagree: {eager:?}"
        );
        assert_eq!(eager.len(), 2 * (self.peers.len() - 1), "not a tree: {eager:?}");
        let mut reached = BTreeSet::from([root]);
        let mut front = alloc::vec![root];
        while let Some(next) = front.pop() {
            let beyond = eager.iter().filter(|(from, _)| *from == next).map(|(_, to)| *to);
            front.extend(beyond.filter(|to| reached.insert(*to)));
        }
        assert_eq!(reached.len(), self.peers.len(), "not connected");
    }
}

/// The Plumtree messages in a log, with sender and receiver.
pub(super) fn plumtree(log: &[(usize, usize, Frame)]) -> Vec<(usize, usize, &PlumtreeMessage)> {
    let mut found = Vec::new();
    for entry in log {
        if let Frame::Control(ControlMessage::Plumtree(message)) = &entry.2 {
            found.push((entry.0, entry.1, message));
        }
    }
    found
}

/// The number of payloads in a log.
pub(super) fn payloads(log: &[(usize, usize, Frame)]) -> usize {
    log.iter().filter(|(_, _, frame)| matches!(frame, Frame::Broadcast(_))).count()
}

/// Builds a broadcast message for tests to inject.
pub(crate) fn message(origin: u64, sequence: u64) -> BroadcastMessage {
    let origin = Instance { node: NodeId::from_u64(origin), incarnation: Incarnation(1) };
    BroadcastMessage {
        id: MessageId { origin, sequence },
        hops: 1,
        own: false,
        stored: false,
        handler: handler("default"),
        key: bytes::Bytes::new(),
        payload: bytes::Bytes::from_static(b"forged"),
    }
}
