//! Fuzzes two [`Monitors`] without a node, on a transport that delays messages and loses sessions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::interface::Lane;
use partisan_proto::monitors::{Host, Input, Monitors, Output};
use partisan_proto::types::{MonitorId, Serial, Target};
use partisan_proto::wire::{ProcessAt, ProcessMessage, TargetAt};
use partisan_proto::{Config, ExitReason, Incarnation, NodeId, ProcessId};

const BIRTH: Incarnation = Incarnation(1);
const PROCESSES: u8 = 3;

/// One of the processes of both nodes.
#[derive(Clone, Copy, Debug, Arbitrary)]
struct Process(u8);

/// A `bool` selects a node.
#[derive(Debug, Arbitrary)]
enum Step {
    Monitor(Process, Process),
    MonitorNode(Process, bool),
    Demonitor(Process, u8),
    MonitorFailed(Process, u8),
    Link(Process, Process),
    Unlink(Process, Process),
    LinkFailed(Process, Process),
    Exit(Process),
    /// The node receives its next message.
    Deliver(bool),
    /// The session breaks if it is open, and the node notices that.
    Disconnect(bool),
    /// A new session opens, if both nodes have noticed the end of the last one.
    Connect,
}

struct TestHost {
    config: Config,
    running: BTreeSet<Serial>,
    has_session: bool,
}

struct TestNode {
    monitors: Monitors,
    host: TestHost,
    /// The monitors that have neither fired nor been canceled, and the process that each watches.
    pending: BTreeMap<MonitorId, Option<ProcessId>>,
    /// The nodes to which it has sent a message.
    peers: BTreeSet<NodeId>,
    inbox: VecDeque<ProcessMessage>,
}

struct Pair {
    nodes: [TestNode; 2],
    last_number: u64,
}

/// Fuzzes the monitors and links of two nodes. The invariants:
///
/// - A monitor fires at most once, and not after it was canceled.
/// - Once no message is in flight, no monitor or link has a dead target, and both ends agree on
///   each link.
/// - Nothing remains when all processes have exited.
///
/// Arbitrary inputs follow the script. They must keep the first invariant, and leave nothing behind
/// once their sessions have ended too.
pub fn monitors(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let limit = 1 + usize::from(u8::arbitrary(&mut data).unwrap_or_default() % 16);
    let steps: Vec<Step> = crate::steps::decode(&mut data).unwrap_or_default();
    let forged: Vec<Input> = crate::steps::decode(&mut data).unwrap_or_default();

    let mut pair = Pair::new(limit);
    steps.iter().for_each(|step| pair.take(step));
    pair.settle();
    for process in (0..2 * PROCESSES).map(Process) {
        pair.take(&Step::Exit(process));
        pair.settle();
    }
    assert!(pair.nodes.iter().all(|node| node.monitors.is_empty()), "state has leaked");

    let mut pair = Pair::new(limit);
    steps.iter().for_each(|step| pair.take(step));
    let [node, _] = &mut pair.nodes;
    forged.into_iter().for_each(|input| _ = node.handle(input));
    for process in node.host.running.clone() {
        node.handle(Input::Exited { process, reason: ExitReason::Normal });
    }
    for peer in node.peers.clone() {
        node.handle(Input::SessionEnded { node: peer, reason: None });
    }
    assert!(node.monitors.is_empty(), "state has leaked after arbitrary inputs");
}

impl Pair {
    fn new(limit: usize) -> Self {
        Self { nodes: [false, true].map(|node| TestNode::new(node, limit)), last_number: 0 }
    }

    fn take(&mut self, step: &Step) {
        let monitor = |owner: Process, number| MonitorId { owner: owner.id().serial, number };
        let (node, input) = match *step {
            Step::Monitor(owner, target) => {
                let monitor = monitor(owner, self.next_number());
                let target = target.id().into();
                (owner.node(), Input::Monitor { monitor, target, lane: Lane::default(), tag: 0 })
            }
            Step::MonitorNode(owner, node) => {
                let monitor = monitor(owner, self.next_number());
                (owner.node(), Input::MonitorNode { monitor, node: node_id(node) })
            }
            Step::Demonitor(owner, age) => {
                let monitor = monitor(owner, self.recent_number(age));
                (owner.node(), Input::Demonitor { monitor })
            }
            Step::MonitorFailed(owner, age) => {
                let monitor = monitor(owner, self.recent_number(age));
                (owner.node(), Input::MonitorFailed { monitor })
            }
            Step::Link(from, to) => {
                (from.node(), Input::Link { process: from.id().serial, other: to.id() })
            }
            Step::Unlink(from, to) => {
                (from.node(), Input::Unlink { process: from.id().serial, other: to.id() })
            }
            Step::LinkFailed(from, to) => {
                (from.node(), Input::LinkFailed { process: from.id().serial, other: to.id() })
            }
            Step::Exit(process) => {
                let reason = ExitReason::Killed;
                (process.node(), Input::Exited { process: process.id().serial, reason })
            }
            Step::Deliver(node) => {
                let Some(message) = self.node(node).inbox.pop_front() else { return };
                (node, Input::Message { from: node_id(!node), message })
            }
            Step::Disconnect(node) => {
                self.node(node).host.has_session = false;
                self.node(node).inbox.clear();
                (node, Input::SessionEnded { node: node_id(!node), reason: None })
            }
            Step::Connect => {
                if self.nodes.iter().all(|node| !node.host.has_session) {
                    self.nodes.iter_mut().for_each(|node| node.host.has_session = true);
                }
                return;
            }
        };

        let messages = self.node(node).handle(input);
        if self.nodes.iter().all(|node| node.host.has_session) {
            self.node(!node).inbox.extend(messages);
        }
    }

    /// Lets both nodes notice a broken session, delivers all messages, and checks what remains.
    fn settle(&mut self) {
        if self.nodes.iter().any(|node| !node.host.has_session) {
            self.take(&Step::Disconnect(false));
            self.take(&Step::Disconnect(true));
        }
        while self.nodes.iter().any(|node| !node.inbox.is_empty()) {
            self.take(&Step::Deliver(false));
            self.take(&Step::Deliver(true));
        }

        let node_of = |process: ProcessId| &self.nodes[process.node.as_u64() as usize];
        for target in self.nodes.iter().flat_map(|node| node.pending.values().flatten()) {
            assert!(node_of(*target).host.running.contains(&target.serial), "a monitor is silent");
        }
        for process in (0..2 * PROCESSES).map(|number| Process(number).id()) {
            for other in node_of(process).monitors.linked_to(process.serial) {
                let mut links = node_of(other).monitors.linked_to(other.serial);
                assert!(links.any(|it| it == process), "only one end is linked");
            }
        }
    }

    fn node(&mut self, node: bool) -> &mut TestNode {
        &mut self.nodes[usize::from(node)]
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn recent_number(&self, age: u8) -> u64 {
        self.last_number.saturating_sub(u64::from(age % 4))
    }
}

impl TestNode {
    fn new(node: bool, limit: usize) -> Self {
        let mut config = Config::default();
        config.processes.max_monitors = limit;
        config.processes.max_links = limit;
        let running = (0..PROCESSES.into()).map(Serial).collect();
        Self {
            monitors: Monitors::new(node_id(node), BIRTH),
            host: TestHost { config, running, has_session: true },
            pending: BTreeMap::new(),
            peers: BTreeSet::new(),
            inbox: VecDeque::new(),
        }
    }

    /// Handles an input, checks its signals, and returns its messages.
    fn handle(&mut self, input: Input) -> Vec<ProcessMessage> {
        match input {
            Input::Monitor { monitor, ref target, .. } => {
                let target = if let Target::Process(it) = target { Some(*it) } else { None };
                self.pending.entry(monitor).or_insert(target);
            }
            Input::MonitorNode { monitor, .. } => _ = self.pending.entry(monitor).or_default(),
            Input::Demonitor { monitor } => _ = self.pending.remove(&monitor),
            Input::Exited { process, .. } => _ = self.host.running.remove(&process),
            _ => {}
        }
        self.pending.retain(|monitor, _| self.host.running.contains(&monitor.owner));

        let mut outputs = Vec::new();
        self.monitors.handle(input, &self.host, &mut outputs);
        let mut messages = Vec::new();
        for output in outputs {
            match output {
                Output::Send { to, message, .. } => {
                    self.peers.insert(to);
                    messages.push(message);
                }
                Output::Signal { process: owner, signal } => {
                    let monitor = MonitorId { owner, number: signal.number().unwrap() };
                    assert!(self.pending.remove(&monitor).is_some(), "{signal:?} is unexpected");
                }
                _ => {}
            }
        }
        messages
    }
}

impl Host for TestHost {
    fn config(&self) -> &Config {
        &self.config
    }

    fn find(&self, target: &TargetAt) -> Option<Serial> {
        let TargetAt::Process(ProcessAt { birth: BIRTH, serial }) = target else { return None };
        self.running.get(serial).copied()
    }

    fn is_reachable(&self, _: Serial, _: NodeId) -> bool {
        self.has_session
    }
}

impl Process {
    const fn node(self) -> bool {
        self.0 % 2 == 1
    }

    fn id(self) -> ProcessId {
        let serial = Serial((self.0 / 2 % PROCESSES).into());
        ProcessId { node: node_id(self.node()), birth: BIRTH, serial }
    }
}

fn node_id(node: bool) -> NodeId {
    NodeId::from_u64(node.into())
}
