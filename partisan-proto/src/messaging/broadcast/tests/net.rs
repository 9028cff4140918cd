//! The broadcasts of several nodes on a network with delays. A test can choose which frames are
//! lost.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};
use std::boxed::Box;

use crate::config::Config;
use crate::interface::testing::TestNode;
use crate::interface::{
    Action, Broadcast, Change, Context, Notification, Question, QuestionId, Response, Room, Timer,
};
use crate::membership::testing::{me, spec_at};
use crate::messaging::broadcast::engine::Engine;
use crate::messaging::broadcast::{BroadcastCounters, Broadcasts};
use crate::types::{
    CommandError, ConnectionId, Duration, HandlerId, HandlerName, Incarnation, Instance, Instant,
    MessageId, NodeId,
};
use crate::wire::{BroadcastMessage, ControlMessage, Frame, PlumtreeMessage};

/// After so many steps without an end, a test fails.
const MAX_STEPS: usize = 2_000_000;

pub(super) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(super) fn handler(name: &str) -> HandlerId {
    HandlerId::of(&HandlerName::new(name).unwrap())
}

/// One node without a membership manager.
#[derive(Debug)]
pub(super) struct Peer {
    node: TestNode,
    pub(super) part: Broadcasts,
    /// The delivered messages, with their times.
    pub(super) delivered: Vec<(Instant, Arc<BroadcastMessage>)>,
    /// The identifiers of the delivered messages.
    ids: BTreeSet<MessageId>,
    pub(super) asked: Vec<(QuestionId, Question)>,
    pub(super) notifications: Vec<Notification>,
}

impl Peer {
    pub(super) fn engine(&self) -> &Engine {
        self.part.engine.as_deref().expect("it has met with a broadcast")
    }
}

impl Deref for Peer {
    type Target = TestNode;

    fn deref(&self) -> &TestNode {
        &self.node
    }
}

impl DerefMut for Peer {
    fn deref_mut(&mut self) -> &mut TestNode {
        &mut self.node
    }
}

/// Whether a frame arrives, given its sender, its receiver and the frame.
pub(super) type Filter = Box<dyn FnMut(usize, usize, &Frame) -> bool>;

/// Several nodes.
pub(super) struct Net {
    pub(super) now: Instant,
    pub(super) peers: Vec<Peer>,
    links: BTreeSet<(usize, usize)>,
    /// Links whose payload lanes are not open.
    pub(super) laneless: BTreeSet<(usize, usize)>,
    delays: BTreeMap<(usize, usize), Duration>,
    pub(super) delay: Duration,
    /// The frames on their way, by time of arrival and order of sending.
    flying: BTreeMap<(Instant, u64), (usize, usize, Frame)>,
    last: BTreeMap<(usize, usize), Instant>,
    sent: u64,
    pub(super) filter: Filter,
    /// Every frame that was sent.
    pub(super) log: Vec<(usize, usize, Frame)>,
}

impl Net {
    pub(super) fn new(nodes: usize) -> Self {
        Self::with(nodes, Config::default())
    }

    pub(super) fn with(nodes: usize, config: Config) -> Self {
        let config = Arc::new(config);
        let mut net = Self {
            now: Instant::from_secs(1_000),
            peers: Vec::new(),
            links: BTreeSet::new(),
            laneless: BTreeSet::new(),
            delays: BTreeMap::new(),
            delay: ms(10),
            flying: BTreeMap::new(),
            last: BTreeMap::new(),
            sent: 0,
            filter: Box::new(|_, _, _| true),
            log: Vec::new(),
        };
        for number in 0..nodes {
            net.add(config.clone(), number);
        }
        net
    }

    pub(super) fn add(&mut self, config: Arc<Config>, number: usize) {
        self.peers.push(Self::peer(&config, number, 1));
        let last = self.peers.len() - 1;
        self.run(last, |part, cx| part.start(cx));
    }

    /// Restarts a node, which must have no neighbors, as a new incarnation.
    pub(super) fn restart(&mut self, number: usize) {
        let Incarnation(incarnation) = self.peers[number].me.instance.incarnation;
        self.peers[number] = Self::peer(&self.peers[number].config, number, incarnation + 1);
        self.run(number, |part, cx| part.start(cx));
    }

    fn peer(config: &Config, number: usize, incarnation: u64) -> Peer {
        let spec = spec_at(&alloc::format!("n{number}"), number as u16 + 1);
        let mut seed = [0; 32];
        seed[0] = number as u8;
        Peer {
            node: TestNode::of(me(&spec, incarnation), config, Instant::ZERO),
            part: Broadcasts::new(&seed),
            delivered: Vec::new(),
            ids: BTreeSet::new(),
            asked: Vec::new(),
            notifications: Vec::new(),
        }
    }

    pub(super) fn id(&self, number: usize) -> NodeId {
        self.peers[number].me.instance.node
    }

    pub(super) fn number(&self, node: NodeId) -> usize {
        let mut peers = self.peers.iter();
        peers.position(|peer| peer.me.instance.node == node).unwrap()
    }

    /// Runs one step of a node and all that follows from it.
    pub(super) fn run<T>(
        &mut self,
        number: usize,
        step: impl FnOnce(&mut Broadcasts, &mut Context<'_>) -> T,
    ) -> T {
        let peer = &mut self.peers[number];
        peer.now = self.now;
        let mut cx = peer.node.context();
        let result = step(&mut peer.part, &mut cx);
        let mut measured = Vec::new();
        while let Some(change) = cx.changes.pop_front() {
            if let Change::Measure { node } = change {
                measured.push(node);
            }
            peer.part.change(&mut cx, &change);
        }
        let actions = core::mem::take(&mut peer.actions);
        self.perform(number, actions);
        for node in measured {
            let span = self.delay_between(number, self.number(node)) * 2;
            type Step = Box<dyn FnOnce(&mut Broadcasts, &mut Context<'_>)>;
            let told: Step =
                Box::new(move |part, cx| part.change(cx, &Change::RoundTrip { node, span }));
            self.run(number, told);
        }
        self.check(number);
        result
    }

    fn perform(&mut self, number: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { connection, frame } => {
                    let to = (connection.as_u64() / 4) as usize;
                    self.send(number, to, frame);
                }
                Action::DeliverBroadcast(message) => {
                    let Peer { delivered, ids, .. } = &mut self.peers[number];
                    assert!(ids.insert(message.id), "{} is delivered twice", message.id);
                    delivered.push((self.now, message));
                }
                Action::Ask { id, question } => self.peers[number].asked.push((id, question)),
                Action::Notify(notification) => {
                    self.peers[number].notifications.push(notification);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, frame: Frame) {
        assert!(self.is_linked(from, to), "frame sent without a session");
        self.log.push((from, to, frame.clone()));
        if (self.filter)(from, to, &frame) {
            let lane = self.last.entry((from, to)).or_default();
            let delay = self.delays.get(&(from, to)).copied().unwrap_or(self.delay);
            let at = (self.now + delay).max(*lane);
            *lane = at;
            self.sent += 1;
            self.flying.insert((at, self.sent), (from, to, frame));
        }
    }

    fn delay_between(&self, from: usize, to: usize) -> Duration {
        self.delays.get(&(from, to)).copied().unwrap_or(self.delay)
    }

    /// Sets the delay between two nodes, in both directions.
    pub(super) fn set_delay(&mut self, a: usize, b: usize, delay: Duration) {
        self.delays.insert((a, b), delay);
        self.delays.insert((b, a), delay);
    }

    /// Sets the delay in one direction. The measured round trips do not change.
    pub(super) fn slow_down(&mut self, from: usize, to: usize, delay: Duration) {
        self.delays.insert((from, to), delay);
    }

    pub(super) fn is_linked(&self, a: usize, b: usize) -> bool {
        self.links.contains(&(a.min(b), a.max(b)))
    }

    fn route(&mut self, from: usize, to: usize) {
        let instance = self.peers[to].me.instance;
        let connection = |lane| ConnectionId::from_u64(to as u64 * 4 + lane);
        let lane = (!self.laneless.contains(&(from, to))).then(|| connection(1));
        self.peers[from].route(instance, connection(0), lane);
    }

    /// Opens the lanes for payloads.
    pub(super) fn open_lanes(&mut self) {
        for (from, to) in core::mem::take(&mut self.laneless) {
            self.route(from, to);
        }
    }

    /// Fills the lane for payloads between two nodes, or drains it.
    pub(super) fn congest(&mut self, from: usize, to: usize, full: bool) {
        let lane = ConnectionId::from_u64(to as u64 * 4 + 1);
        self.peers[from].part.set_room(lane, if full { Room::NONE } else { Room::ALL });
    }

    /// Makes two nodes neighbors.
    pub(super) fn connect(&mut self, a: usize, b: usize) {
        assert!(self.links.insert((a.min(b), a.max(b))), "{a} and {b} are neighbors already");
        for (one, other) in [(a, b), (b, a)] {
            self.route(one, other);
        }
        for (one, other) in [(a, b), (b, a)] {
            let instance = self.peers[other].me.instance;
            self.run(one, |_, cx| cx.neighbor_up(instance));
        }
    }

    /// The frames on their way between two nodes are lost, and those that wait in full lanes.
    fn lose_frames(&mut self, a: usize, b: usize) {
        self.flying.retain(|_, (from, to, _)| (*from, *to) != (a, b) && (*from, *to) != (b, a));
        self.congest(a, b, false);
        self.congest(b, a, false);
    }

    /// Closes a lane between two nodes, whose session goes on. The frames on their way are lost.
    pub(super) fn lose_lane(&mut self, a: usize, b: usize) {
        self.lose_frames(a, b);
        for (one, other) in [(a, b), (b, a)] {
            let (node, connection) = (self.id(other), ConnectionId::accepted(0));
            let closed = Change::LaneClosed { node, connection };
            self.run(one, |part, cx| part.change(cx, &closed));
        }
    }

    /// Ends the session of two nodes. The frames on their way are lost.
    pub(super) fn disconnect(&mut self, a: usize, b: usize) {
        assert!(self.links.remove(&(a.min(b), a.max(b))), "{a} and {b} are not neighbors");
        self.lose_frames(a, b);
        for (one, other) in [(a, b), (b, a)] {
            let node = self.id(other);
            self.peers[one].routes.down(node);
            self.run(one, |_, cx| cx.neighbor_down(node));
        }
    }

    /// Replaces a neighbor of node `a` with another one.
    pub(super) fn swap(&mut self, a: usize, gone: usize, new: usize) {
        self.links.remove(&(a.min(gone), a.max(gone)));
        self.links.insert((a.min(new), a.max(new)));
        self.lose_frames(a, gone);
        self.route(a, new);
        self.route(new, a);
        let (me, gone_id) = (self.peers[a].me.instance, self.id(gone));
        self.peers[gone].routes.down(me.node);
        self.peers[a].routes.down(gone_id);
        self.run(gone, |_, cx| cx.neighbor_down(me.node));
        let instance = self.peers[new].me.instance;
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
        let (key, payload) = (bytes::Bytes::from_static(b"key"), payload.to_vec().into());
        self.run(node, |part, cx| part.send(cx, Broadcast { handler, key, payload }))
    }

    pub(super) fn broadcast(&mut self, node: usize) -> MessageId {
        self.try_broadcast(node, handler("default"), b"hello").unwrap()
    }

    pub(super) fn answer(&mut self, node: usize, id: QuestionId, response: Response) {
        self.run(node, |part, cx| part.answered(cx, id, response));
    }

    /// Delivers a Plumtree message that no node sent.
    pub(super) fn forge(&mut self, from: usize, to: usize, message: PlumtreeMessage) {
        let from = self.peers[from].me.instance;
        self.run(to, |part, cx| part.receive(cx, from, message));
    }

    /// Delivers a broadcast message that no node sent.
    pub(super) fn forge_message(&mut self, from: usize, to: usize, message: BroadcastMessage) {
        let from = self.peers[from].me.instance;
        self.run(to, |part, cx| part.receive_messages(cx, from, &[Arc::new(message)]));
    }

    fn arrive(&mut self, sender: usize, to: usize, frame: Frame) {
        let from = self.peers[sender].me.instance;
        match frame {
            Frame::Broadcast(message) => {
                let mut messages = alloc::vec![message];
                // As a driver does with the frames of one read.
                while let Some(next) = self.flying.first_entry()
                    && let (_, other, Frame::Broadcast(message)) = next.get()
                    && (next.key().0, next.get().0, *other) == (self.now, sender, to)
                {
                    messages.push(message.clone());
                    next.remove();
                }
                self.run(to, |part, cx| part.receive_messages(cx, from, &messages));
            }
            Frame::Control(ControlMessage::Plumtree(message)) => {
                self.run(to, |part, cx| part.receive(cx, from, message));
            }
            other => panic!("{other:?}"),
        }
    }

    /// Lets time pass.
    pub(super) fn pass(&mut self, span: Duration) {
        let end = self.now + span;
        for _ in 0..MAX_STEPS {
            let timer = |peer: &Peer| peer.timers.next().map(|(at, _)| at);
            let timers = (0..self.peers.len()).filter_map(|n| Some((timer(&self.peers[n])?, n)));
            let timer = timers.min().filter(|(at, _)| *at <= end);
            let frame = self.flying.keys().next().copied().filter(|(at, _)| *at <= end);
            match (frame, timer) {
                (Some((at, _)), timer) if timer.is_none_or(|(due, _)| at <= due) => {
                    self.now = self.now.max(at);
                    let (_, (from, to, frame)) = self.flying.pop_first().unwrap();
                    self.arrive(from, to, frame);
                }
                (_, Some((at, node))) => {
                    self.now = self.now.max(at);
                    let timer = self.peers[node].timers.pop_due(self.now).unwrap();
                    let Timer::Broadcast(timer) = timer else { panic!("{timer:?}") };
                    self.run(node, |part, cx| part.fire(cx, timer));
                    let again = self.peers[node].timers.due(Timer::Broadcast(timer));
                    assert!(again.is_none_or(|at| at > self.now), "{timer:?} is set to now again");
                }
                _ => {
                    self.now = end;
                    return;
                }
            }
        }
        panic!("too many steps");
    }

    /// Checks the invariants of a node.
    fn check(&self, number: usize) {
        let peer = &self.peers[number];
        let Some(engine) = peer.part.engine.as_deref() else { return };
        engine.missing.check();
        let links: Vec<_> = engine.links.nodes().collect();
        for id in engine.tree_ids() {
            let tree = engine.tree(id).unwrap();
            let mut both: Vec<_> = tree.nodes(true).chain(tree.nodes(false)).collect();
            both.sort_unstable();
            assert_eq!(both, links, "each link of node {number} must be eager or lazy");
            assert!(tree.parent.is_none_or(|parent| tree.is_eager(parent)), "a lazy parent");
        }
        let config = &peer.config.broadcast;
        assert!(engine.missing.len() <= config.max_missing, "too many missing messages");
        assert!(engine.own.len() <= config.max_own_trees, "too many trees");
    }

    pub(super) fn counters(&self) -> BroadcastCounters {
        let mut sum = BroadcastCounters::default();
        for counters in self.peers.iter().map(|peer| peer.part.counters()) {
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
        }
        sum
    }

    /// The nodes to which a message was delivered.
    pub(super) fn receivers(&self, id: MessageId) -> Vec<usize> {
        let has = |peer: &Peer| peer.delivered.iter().any(|(_, message)| message.id == id);
        (0..self.peers.len()).filter(|n| has(&self.peers[*n])).collect()
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.peers.len()).collect()
    }

    /// The eager links of the tree for messages of `root`, each direction separately.
    pub(super) fn eager(&self, root: usize) -> BTreeSet<(usize, usize)> {
        let root = self.id(root);
        let eager = |number: usize| {
            let tree = self.peers[number].part.tree(root);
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
        let (mut reached, mut front) = (BTreeSet::from([root]), alloc::vec![root]);
        while let Some(next) = front.pop() {
            let beyond = eager.iter().filter(|(from, _)| *from == next).map(|(_, to)| *to);
            front.extend(beyond.filter(|to| reached.insert(*to)));
        }
        assert_eq!(reached.len(), self.peers.len(), "not connected");
    }

    /// Empties the log and returns its content.
    pub(super) fn take_log(&mut self) -> Vec<(usize, usize, Frame)> {
        core::mem::take(&mut self.log)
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

/// A message for tests that forge one.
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
