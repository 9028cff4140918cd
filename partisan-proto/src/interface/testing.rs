//! The environment of a part that is tested alone: a context, and a network of such parts.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use crate::config::Config;
use crate::interface::{
    Action, Change, Context, Me, Neighbors, PeerRoutes, QuestionId, Routes, Timers,
};
use crate::types::{
    Channels, ConnectionId, Epoch, Incarnation, Instance, Instant, NodeId, NodeName, NodeSpec,
};
use crate::wire::{FEATURE_FLOW, Frame};

/// Everything that the context of one node needs. Nodes are identified by numbers.
#[derive(Debug)]
pub(crate) struct TestNode {
    pub(crate) now: Instant,
    pub(crate) config: Config,
    pub(crate) me: Me,
    pub(crate) timers: Timers,
    pub(crate) routes: Routes,
    pub(crate) neighbors: Neighbors,
    questions: QuestionId,
    pub(crate) actions: Vec<Action>,
    pub(crate) changes: VecDeque<Change>,
}

/// Nodes that each run one part, and the frames between them.
#[derive(Debug)]
pub(crate) struct Network<P> {
    pub(crate) nodes: Vec<(TestNode, P)>,
    /// The sender, the receiver and the frame.
    pub(crate) queue: VecDeque<(usize, usize, Frame)>,
    /// All other actions, each with its node.
    pub(crate) actions: Vec<(usize, Action)>,
}

/// The edges of nodes in a row.
pub(crate) fn line(count: usize) -> Vec<(usize, usize)> {
    (1..count).map(|number| (number - 1, number)).collect()
}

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

impl TestNode {
    pub(crate) fn new(number: usize, config: &Config) -> Self {
        let me = Me { instance: instance(number), spec: spec(number), stopping: false };
        Self::of(me, config, Instant::from_secs(1))
    }

    pub(crate) fn of(me: Me, config: &Config, now: Instant) -> Self {
        Self {
            now,
            config: config.clone(),
            me,
            timers: Timers::default(),
            routes: Routes::new(true),
            neighbors: Neighbors::default(),
            questions: QuestionId::default(),
            actions: Vec::new(),
            changes: VecDeque::new(),
        }
    }

    pub(crate) fn context(&mut self) -> Context<'_> {
        let Self { now, config, me, timers, routes, neighbors, questions, actions, changes } = self;
        Context {
            now: *now,
            config,
            me,
            timers,
            routes,
            neighbors,
            questions,
            actions,
            changes,
            receivers: None,
        }
    }

    /// Starts a session with a node, with one lane for each channel.
    pub(crate) fn connect(&mut self, other: usize) {
        self.route(instance(other), lane(other, 0), Some(lane(other, 1)));
    }

    /// Sets the connections to a peer: the membership connection, and the application's lane.
    pub(crate) fn route(
        &mut self,
        instance: Instance,
        anchor: ConnectionId,
        lane: Option<ConnectionId>,
    ) {
        let channels = vec![vec![Some(anchor)], vec![lane]].into();
        let (epoch, max_frame, reads_lz4) = (Epoch(1), 1 << 20, false);
        let routes = PeerRoutes { instance, epoch, max_frame, reads_lz4, anchor, channels };
        self.routes.up(routes, FEATURE_FLOW);
    }

    /// Starts a session with a neighbor. Returns the change of which the part must be told.
    pub(crate) fn meet(&mut self, other: usize) -> Change {
        self.connect(other);
        self.context().neighbor_up(instance(other));
        Change::NeighborUp { instance: instance(other) }
    }

    /// Closes the application's lane to a node. The session continues.
    pub(crate) fn lose_lane(&mut self, other: usize) {
        self.route(instance(other), lane(other, 0), None);
    }

    /// Ends the session with a neighbor.
    pub(crate) fn lose(&mut self, other: usize) {
        self.routes.forget(id(other));
        self.context().neighbor_down(id(other));
    }
}

impl<P: Default> Network<P> {
    pub(crate) fn new(count: usize, config: &Config) -> Self {
        let nodes = (0..count).map(|number| (TestNode::new(number, config), P::default()));
        Self { nodes: nodes.collect(), queue: VecDeque::new(), actions: Vec::new() }
    }

    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        self.nodes[a].0.lose(b);
        self.nodes[b].0.lose(a);
    }

    /// Runs one step of a part, and queues the frames that it sends.
    pub(crate) fn step<T>(
        &mut self,
        number: usize,
        step: impl FnOnce(&mut P, &mut Context<'_>) -> T,
    ) -> T {
        let (node, part) = &mut self.nodes[number];
        let result = step(part, &mut node.context());
        node.changes.clear();
        for action in node.actions.drain(..) {
            let Action::Send { connection, frame } = action else {
                self.actions.push((number, action));
                continue;
            };
            let to = (connection.as_u64() / 200) as usize;
            let is_control = matches!(frame, Frame::Control(_));
            assert_eq!(is_control, connection == lane(to, 0), "the wrong connection: {frame:?}");
            self.queue.push_back((number, to, frame));
        }
        result
    }

    /// Whether a frame can arrive.
    pub(crate) fn is_linked(&self, from: usize, to: usize) -> bool {
        self.nodes[to].0.neighbors.contains(id(from))
    }
}

fn lane(peer: usize, channel: u64) -> ConnectionId {
    ConnectionId::dialled(100 * peer as u64 + channel)
}
