//! A harness for testing one component in isolation: a node's context, and a network of such nodes.
//!
//! [`Network`] is not generic over the component, so it is compiled only once. A test suite owns
//! one component per node, and drives it in three steps:
//!
//! 1. It calls the component with [`Network::context`].
//! 2. [`Network::flush`] sends the component's frames, and returns its other actions.
//! 3. [`Network::next_frame`] or [`Network::next_due`] returns the next input for a component.
//!
//! Two other networks exist. `connections::tests::net` runs whole nodes, which open their own
//! connections. `membership::testing` runs overlays, which decide when sessions begin and end.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use crate::config::Config;
use crate::interface::{Action, Context, Environment, Me, PeerRoutes, Routes, Timer};
use crate::types::{
    Channels, ConnectionId, Duration, Epoch, Incarnation, Instance, Instant, NodeId, NodeName,
    NodeSpec,
};
use crate::wire::{BASELINE_FEATURES, Frame};

/// The time at which a test begins.
const START: Instant = Instant::from_secs(1);

impl Environment {
    /// The environment of the node with this number.
    pub(crate) fn numbered(number: usize, config: &Config) -> Self {
        let me = Me { instance: instance(number), spec: spec(number), stopping: false };
        Self::new(START, me, config.clone(), Routes::new(true))
    }

    /// Starts a session with a node, with one lane for each channel.
    pub(crate) fn connect(&mut self, other: usize) {
        self.route(instance(other), anchor(other), Some(lane(other)));
    }

    /// Sets the connections to a peer: the membership connection, and the application's lane.
    pub(crate) fn route(
        &mut self,
        instance: Instance,
        anchor: ConnectionId,
        lane: Option<ConnectionId>,
    ) {
        let channels = vec![vec![Some(anchor)], vec![lane]].into();
        let epoch = Epoch(1);
        let max_frame = 1 << 20;
        let routes = PeerRoutes { instance, epoch, max_frame, anchor, channels };
        self.routes.up(routes, BASELINE_FEATURES);
    }
}

/// Nodes, their clock, and the frames between them. Frames from one node to another keep their
/// order.
pub(crate) struct Network {
    pub(crate) now: Instant,
    pub(crate) nodes: Vec<Environment>,
    /// Sorted by time of arrival, then by order of sending.
    pub(crate) in_flight: VecDeque<InFlight>,
    /// The delay from one node to another, unless `delays` has one for them.
    pub(crate) delay: Duration,
    delays: BTreeMap<(usize, usize), Duration>,
    last_arrivals: BTreeMap<(usize, usize), Instant>,
    pub(crate) filter: Filter,
    /// Every frame that was sent, with its sender and its receiver.
    pub(crate) log: Vec<(usize, usize, Frame)>,
}

impl Network {
    /// Creates nodes without sessions, on a network without delay or loss.
    pub(crate) fn new(count: usize, config: &Config) -> Self {
        Self {
            now: START,
            nodes: (0..count).map(|number| Environment::numbered(number, config)).collect(),
            in_flight: VecDeque::new(),
            delay: Duration::ZERO,
            delays: BTreeMap::new(),
            last_arrivals: BTreeMap::new(),
            filter: Box::new(|_, _, _| true),
            log: Vec::new(),
        }
    }

    pub(crate) fn instance(&self, number: usize) -> Instance {
        self.nodes[number].me.instance
    }

    pub(crate) fn id(&self, number: usize) -> NodeId {
        self.instance(number).node
    }

    pub(crate) fn number(&self, id: NodeId) -> usize {
        self.nodes.iter().position(|node| node.me.instance.node == id).unwrap()
    }

    /// The context for one step of a node's component.
    pub(crate) fn context(&mut self, number: usize) -> Context<'_> {
        let node = &mut self.nodes[number];
        node.now = self.now;
        node.context()
    }

    /// Ends a step: sends the node's frames, drops its changes, and returns its other actions.
    pub(crate) fn flush(&mut self, number: usize) -> Vec<Action> {
        self.nodes[number].changes.clear();
        let mut others = Vec::new();
        for action in core::mem::take(&mut self.nodes[number].actions) {
            match action {
                Action::Send { connection, frame } => self.send(number, connection, frame),
                other => others.push(other),
            }
        }
        others
    }

    fn send(&mut self, from: usize, connection: ConnectionId, frame: Frame) {
        let to = (connection.as_u64() / 2) as usize;
        assert!(self.is_linked(from, to), "frame sent without a session");
        let is_control = matches!(frame, Frame::Control(_));
        assert_eq!(is_control, connection == anchor(to), "the wrong connection: {frame:?}");
        self.log.push((from, to, frame.clone()));
        if !(self.filter)(from, to, &frame) {
            return;
        }
        let earliest = self.now + self.delay_between(from, to);
        let last_arrival = self.last_arrivals.entry((from, to)).or_default();
        let at = earliest.max(*last_arrival);
        *last_arrival = at;
        let index = self.in_flight.partition_point(|other| other.at <= at);
        self.in_flight.insert(index, InFlight { at, from, to, frame });
    }

    /// Takes the frame that arrives next, and advances the clock to its arrival.
    pub(crate) fn next_frame(&mut self) -> Option<InFlight> {
        let next = self.in_flight.pop_front()?;
        self.now = self.now.max(next.at);
        Some(next)
    }

    /// Takes the next frame or timer that is due by `end`, and advances the clock to it, or else to
    /// `end`. A frame comes before a timer of the same time.
    pub(crate) fn next_due(&mut self, end: Instant) -> Option<Due> {
        let deadline = |number: usize| Some((self.nodes[number].timers.next()?.0, number));
        let timer = (0..self.nodes.len()).filter_map(deadline).min().filter(|(at, _)| *at <= end);
        let until = timer.map_or(end, |(at, _)| at);
        if self.in_flight.front().is_some_and(|next| next.at <= until) {
            return self.next_frame().map(Due::Frame);
        }
        self.now = self.now.max(until);
        let (_, node) = timer?;
        let timer = self.nodes[node].timers.pop_due(self.now).unwrap();
        Some(Due::Timer { node, timer })
    }

    /// Makes two nodes neighbors.
    pub(crate) fn link(&mut self, a: usize, b: usize) {
        self.meet(a, b);
        self.meet(b, a);
    }

    /// Ends the session of two neighbors. The frames between them are lost.
    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        self.lose_frames(a, b);
        self.forget(a, b);
        self.forget(b, a);
    }

    /// Whether both nodes have a session with each other.
    pub(crate) fn is_linked(&self, a: usize, b: usize) -> bool {
        let has_session = |one: usize, other| self.nodes[one].routes.peer(self.id(other)).is_some();
        has_session(a, b) && has_session(b, a)
    }

    /// Makes `to` a neighbor of `from`, but not the reverse.
    pub(crate) fn meet(&mut self, from: usize, to: usize) {
        self.open_lane(from, to);
        let instance = self.instance(to);
        self.context(from).neighbor_up(instance);
    }

    /// Ends the session with a neighbor at `from` only.
    pub(crate) fn forget(&mut self, from: usize, to: usize) {
        let node = self.id(to);
        self.nodes[from].routes.forget(node);
        self.context(from).neighbor_down(node);
    }

    /// Gives `from` a session with `to` in which the application's lane is open.
    pub(crate) fn open_lane(&mut self, from: usize, to: usize) {
        let instance = self.instance(to);
        self.nodes[from].route(instance, anchor(to), Some(lane(to)));
    }

    /// Gives `from` a session with `to` in which the application's lane is closed.
    pub(crate) fn close_lane(&mut self, from: usize, to: usize) {
        let instance = self.instance(to);
        self.nodes[from].route(instance, anchor(to), None);
    }

    /// Drops the frames in flight between two nodes, in both directions.
    pub(crate) fn lose_frames(&mut self, a: usize, b: usize) {
        self.in_flight.retain(|frame| ![(a, b), (b, a)].contains(&(frame.from, frame.to)));
    }

    pub(crate) fn delay_between(&self, from: usize, to: usize) -> Duration {
        self.delays.get(&(from, to)).copied().unwrap_or(self.delay)
    }

    /// Sets the delay between two nodes, in both directions.
    pub(crate) fn set_delay(&mut self, a: usize, b: usize, delay: Duration) {
        self.slow_down(a, b, delay);
        self.slow_down(b, a, delay);
    }

    /// Sets the delay in one direction. The measured round trips do not change.
    pub(crate) fn slow_down(&mut self, from: usize, to: usize, delay: Duration) {
        self.delays.insert((from, to), delay);
    }

    /// Empties the log and returns its content.
    pub(crate) fn take_log(&mut self) -> Vec<(usize, usize, Frame)> {
        core::mem::take(&mut self.log)
    }
}

/// A frame that was sent and has not arrived.
pub(crate) struct InFlight {
    /// The time of its arrival.
    pub(crate) at: Instant,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) frame: Frame,
}

/// The next input for a component.
pub(crate) enum Due {
    Frame(InFlight),
    Timer { node: usize, timer: Timer },
}

/// Whether a frame arrives, given its sender, its receiver and the frame.
pub(crate) type Filter = Box<dyn FnMut(usize, usize, &Frame) -> bool>;

pub(crate) fn spec(number: usize) -> Arc<NodeSpec> {
    let name = NodeName::new(&format!("n{number}@h")).unwrap();
    Arc::new(NodeSpec::new(name, vec![], &Channels::default(), vec![]).unwrap())
}

pub(crate) fn id(number: usize) -> NodeId {
    spec(number).id()
}

pub(crate) fn instance(number: usize) -> Instance {
    Instance { node: id(number), incarnation: Incarnation(1) }
}

/// The membership connection to a peer.
fn anchor(peer: usize) -> ConnectionId {
    ConnectionId::from_u64(2 * peer as u64)
}

/// The application's lane to a peer.
pub(crate) fn lane(peer: usize) -> ConnectionId {
    ConnectionId::from_u64(2 * peer as u64 + 1)
}

/// The edges of nodes in a row.
pub(crate) fn line(count: usize) -> Vec<(usize, usize)> {
    (1..count).map(|number| (number - 1, number)).collect()
}

/// The edges of nodes in a circle.
pub(crate) fn ring(count: usize) -> Vec<(usize, usize)> {
    (0..count).map(|number| (number, (number + 1) % count)).collect()
}

/// The edges between all pairs of nodes.
pub(crate) fn clique(count: usize) -> Vec<(usize, usize)> {
    (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b))).collect()
}
