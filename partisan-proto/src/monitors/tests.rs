//! The races of the protocol, and a comparison with a model that has no messages.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::config::Config;
use crate::interface::{Lane, Signal};
use crate::types::{ExitReason, MonitorId, Target};
use crate::wire::{ProcessAt, ProcessMessage, TargetAt};

const BIRTH: Incarnation = Incarnation(1);
const PROCESSES: u64 = 3;

/// A node whose processes trap exits.
struct TestHost {
    config: Config,
    running: BTreeSet<Serial>,
    is_connected: bool,
}

/// What a process learns.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    Down(u64, ExitReason),
    NodeLost(u64),
    Exit(ProcessId, ExitReason),
}

/// Two nodes, and the messages in flight to each.
struct Pair {
    nodes: [(Monitors, TestHost); 2],
    in_flight: [VecDeque<ProcessMessage>; 2],
    seen: Vec<(ProcessId, Seen)>,
    reports: Vec<Output>,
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
        self.is_connected
    }
}

impl Pair {
    fn new() -> Self {
        let node = |number| {
            let running = (0..PROCESSES).map(Serial).collect();
            let host = TestHost { config: Config::default(), running, is_connected: true };
            (Monitors::new(NodeId::from_u64(number), BIRTH), host)
        };
        let nodes = [0, 1].map(node);
        Self { nodes, in_flight: Default::default(), seen: Vec::new(), reports: Vec::new() }
    }

    fn handle(&mut self, node: NodeId, input: Input) {
        let (monitors, host) = &mut self.nodes[index(node)];
        let mut outputs = Vec::new();
        monitors.handle(input, host, &mut outputs);
        self.perform(node, outputs);
    }

    fn break_link(&mut self, process: ProcessId, other: ProcessId) {
        let (monitors, host) = &mut self.nodes[index(process.node)];
        let mut outputs = Vec::new();
        monitors.break_link(process.serial, other, host, &mut outputs);
        self.perform(process.node, outputs);
    }

    fn perform(&mut self, node: NodeId, outputs: Vec<Output>) {
        for output in outputs {
            let (serial, seen) = match output {
                Output::Send { to, message, .. } => {
                    self.in_flight[index(to)].push_back(message);
                    continue;
                }
                Output::Signal { process, signal: Signal::Down { number, reason, .. } } => {
                    (process, Seen::Down(number, reason))
                }
                Output::Signal { process, signal: Signal::NodeLost { number, .. } } => {
                    (process, Seen::NodeLost(number))
                }
                Output::Exit { process, from, reason } => (process, Seen::Exit(from, reason)),
                report => {
                    self.reports.push(report);
                    continue;
                }
            };
            self.seen.push((ProcessId { node, birth: BIRTH, serial }, seen));
        }
    }

    fn monitor(&mut self, watcher: ProcessId, number: u64, target: ProcessId) {
        let monitor = MonitorId { owner: watcher.serial, number };
        let target = Target::from(target);
        self.handle(
            watcher.node,
            Input::Monitor { monitor, target, lane: Lane::default(), tag: 0 },
        );
    }

    fn monitor_node(&mut self, watcher: ProcessId, number: u64, node: NodeId) {
        let monitor = MonitorId { owner: watcher.serial, number };
        self.handle(watcher.node, Input::MonitorNode { monitor, node });
    }

    fn demonitor(&mut self, watcher: ProcessId, number: u64) {
        let monitor = MonitorId { owner: watcher.serial, number };
        self.handle(watcher.node, Input::Demonitor { monitor });
    }

    fn link(&mut self, process: ProcessId, other: ProcessId) {
        self.handle(process.node, Input::Link { process: process.serial, other });
    }

    fn unlink(&mut self, process: ProcessId, other: ProcessId) {
        self.handle(process.node, Input::Unlink { process: process.serial, other });
    }

    fn exit(&mut self, ProcessId { node, serial, .. }: ProcessId) {
        self.nodes[index(node)].1.running.remove(&serial);
        self.handle(node, Input::Exited { process: serial, reason: ExitReason::Killed });
    }

    fn set_connected(&mut self, is_connected: bool) {
        self.nodes.iter_mut().for_each(|(_, host)| host.is_connected = is_connected);
        if !is_connected {
            self.in_flight = Default::default();
            for [node, peer] in [[0, 1], [1, 0]].map(|pair| pair.map(NodeId::from_u64)) {
                self.handle(node, Input::SessionEnded { node: peer, reason: None });
            }
        }
    }

    /// Delivers all messages. Returns what the processes have seen since the last call.
    fn settle(&mut self) -> Vec<(ProcessId, Seen)> {
        while let Some(to) = self.in_flight.iter().position(|queue| !queue.is_empty()) {
            self.deliver(to);
        }
        core::mem::take(&mut self.seen)
    }

    /// Delivers the next message to a node, if there is one.
    fn deliver(&mut self, to: usize) {
        if let Some(message) = self.in_flight[to].pop_front() {
            let from = NodeId::from_u64(1 - to as u64);
            self.handle(NodeId::from_u64(to as u64), Input::Message { from, message });
        }
    }

    fn is_linked(&self, process: ProcessId, other: ProcessId) -> bool {
        self.nodes[index(process.node)].0.is_linked(process.serial, other)
    }

    fn is_empty(&self) -> bool {
        self.nodes.iter().all(|(monitors, _)| monitors.is_empty())
    }
}

fn index(node: NodeId) -> usize {
    node.as_u64() as usize
}

fn pid(node: u64, serial: u64) -> ProcessId {
    ProcessId { node: NodeId::from_u64(node), birth: BIRTH, serial: Serial(serial) }
}

#[test]
fn a_canceled_monitor_ignores_a_down_in_flight() {
    let mut pair = Pair::new();
    pair.monitor(pid(0, 0), 1, pid(1, 0));
    pair.settle();
    pair.exit(pid(1, 0));
    pair.demonitor(pid(0, 0), 1);
    assert_eq!(pair.settle(), []);
    assert!(pair.is_empty());
}

#[test]
fn an_unlink_wins_over_a_link_that_crosses_it() {
    let mut pair = Pair::new();
    pair.link(pid(0, 0), pid(1, 0));
    pair.link(pid(1, 0), pid(0, 0));
    pair.unlink(pid(1, 0), pid(0, 0));
    assert_eq!(pair.settle(), []);
    assert!(pair.is_empty());
}

#[test]
fn a_new_link_ignores_the_exit_signal_of_the_one_before() {
    let mut pair = Pair::new();
    pair.link(pid(0, 0), pid(1, 0));
    pair.settle();
    pair.exit(pid(1, 0));
    pair.unlink(pid(0, 0), pid(1, 0));
    pair.link(pid(0, 0), pid(1, 0));
    assert_eq!(pair.settle(), [(pid(0, 0), Seen::Exit(pid(1, 0), ExitReason::NoProcess))]);
    assert!(pair.is_empty());
}

#[test]
fn a_lost_session_fires_process_monitors_then_node_monitors_then_links() {
    let mut pair = Pair::new();
    let [watcher, target] = [pid(0, 0), pid(1, 0)];
    pair.link(watcher, target);
    pair.monitor_node(watcher, 1, target.node);
    pair.monitor(watcher, 2, target);
    pair.set_connected(false);

    let reason = || ExitReason::NoConnection;
    let expected = [Seen::Down(2, reason()), Seen::NodeLost(1), Seen::Exit(target, reason())];
    assert_eq!(pair.settle(), expected.map(|seen| (watcher, seen)));
}

#[test]
fn a_dropped_message_fires_at_the_sender_and_cleans_up_at_the_peer() {
    let mut pair = Pair::new();
    let [watcher, target] = [pid(0, 0), pid(1, 0)];
    pair.monitor(watcher, 1, target);
    pair.link(watcher, target);
    pair.settle();
    assert!(pair.nodes[1].0.needs_session(watcher.node));

    let monitor = MonitorId { owner: watcher.serial, number: 1 };
    pair.handle(watcher.node, Input::MonitorFailed { monitor });
    pair.handle(watcher.node, Input::LinkFailed { process: watcher.serial, other: target });
    let reason = || ExitReason::NoConnection;
    let expected = [Seen::Down(1, reason()), Seen::Exit(target, reason())];
    assert_eq!(pair.settle(), expected.map(|seen| (watcher, seen)));
    assert!(pair.is_empty() && !pair.nodes[1].0.needs_session(watcher.node));
}

#[test]
fn a_link_that_one_or_both_nodes_break_gives_each_end_one_exit_signal() {
    let [one, other] = [pid(0, 0), pid(1, 0)];
    for is_broken_by_both in [false, true] {
        let mut pair = Pair::new();
        pair.link(one, other);
        pair.settle();
        pair.break_link(one, other);
        if is_broken_by_both {
            pair.break_link(other, one);
        }

        let exit = |from| Seen::Exit(from, ExitReason::NoConnection);
        assert_eq!(pair.settle(), [(one, exit(other)), (other, exit(one))]);
        assert!(pair.is_empty());
    }
}

/// Tries every sequence of six steps.
#[test]
fn both_ends_agree_on_a_link_that_breaks_and_keep_one_that_was_set_again() {
    let ends = [pid(0, 0), pid(1, 0)];
    let mut pair = Pair::new();
    for sequence in 0..6_usize.pow(6) {
        pair.link(ends[0], ends[1]);
        pair.settle();

        // Whether each end has linked again, and whether a break has followed that.
        let mut has_linked = [false; 2];
        let mut may_have_broken = false;
        for step in (0..6).map(|digit| sequence / 6_usize.pow(digit) % 6) {
            let end = step % 2;
            match step / 2 {
                0 => {
                    pair.break_link(ends[end], ends[1 - end]);
                    may_have_broken |= has_linked.contains(&true);
                }
                1 if !pair.is_linked(ends[end], ends[1 - end]) => {
                    pair.link(ends[end], ends[1 - end]);
                    has_linked[end] = true;
                }
                _ => pair.deliver(end),
            }
        }
        pair.settle();

        let is_linked = pair.is_linked(ends[0], ends[1]);
        assert_eq!(is_linked, pair.is_linked(ends[1], ends[0]), "sequence {sequence}");
        let must_be_linked = has_linked.contains(&true) && !may_have_broken;
        assert!(is_linked || (!must_be_linked && pair.is_empty()), "sequence {sequence}");
    }
}

#[test]
fn a_request_that_follows_an_idle_session_waits_for_the_next_one() {
    let mut pair = Pair::new();
    let [watcher, target] = [pid(0, 0), pid(1, 0)];
    pair.monitor(watcher, 1, target);
    pair.handle(watcher.node, Input::SessionIdle { node: target.node });
    pair.handle(target.node, Input::SessionIdle { node: watcher.node });
    assert_eq!(pair.settle(), []);

    pair.exit(target);
    assert_eq!(pair.settle(), [(watcher, Seen::Down(1, ExitReason::Killed))]);
}

#[test]
fn an_unlink_that_cannot_be_sent_awaits_no_acknowledgment() {
    let mut pair = Pair::new();
    pair.link(pid(0, 0), pid(1, 0));
    pair.settle();
    pair.nodes[0].1.is_connected = false;
    pair.unlink(pid(0, 0), pid(1, 0));
    assert!(pair.nodes[0].0.is_empty() && pair.in_flight[1].is_empty());
}

#[test]
fn a_monitor_or_a_link_beyond_the_limit_is_refused_and_reported() {
    let mut pair = Pair::new();
    let limits = &mut pair.nodes[1].1.config.processes;
    limits.max_monitors = 1;
    limits.max_links = 1;
    for serial in 0..2 {
        pair.monitor(pid(0, 0), serial, pid(1, serial));
        pair.link(pid(0, 0), pid(1, serial));
    }

    let reason = || ExitReason::SystemLimit;
    let expected = [Seen::Down(1, reason()), Seen::Exit(pid(1, 1), reason())];
    assert_eq!(pair.settle(), expected.map(|seen| (pid(0, 0), seen)));
    assert_eq!(pair.reports, [Output::TooManyMonitors, Output::TooManyLinks]);
}

#[test]
fn a_link_that_is_repeated_while_its_refusal_is_in_flight_leaves_no_end() {
    let mut pair = Pair::new();
    pair.nodes[1].1.config.processes.max_links = 1;
    pair.link(pid(1, 2), pid(0, 1));
    pair.settle();

    pair.link(pid(0, 0), pid(1, 0));
    let message = pair.in_flight[1].pop_front().unwrap();
    pair.handle(pid(1, 0).node, Input::Message { from: pid(0, 0).node, message });
    // The peer now has room for the link that it has just refused.
    pair.unlink(pid(1, 2), pid(0, 1));
    pair.link(pid(0, 0), pid(1, 0));

    assert_eq!(pair.settle(), [(pid(0, 0), Seen::Exit(pid(1, 0), ExitReason::SystemLimit))]);
    assert!(pair.is_empty());
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Monitor(ProcessId, ProcessId),
    MonitorNode(ProcessId, NodeId),
    /// Cancels the monitor that this step has set, if any.
    Demonitor(u64),
    Link(ProcessId, ProcessId),
    Unlink(ProcessId, ProcessId),
    Exit(ProcessId),
    SetConnected(bool),
}

/// Both nodes as one, without messages. A monitor's number is that of its step.
#[derive(Default)]
struct Model {
    exited: BTreeSet<ProcessId>,
    is_cut: bool,
    monitors: BTreeMap<u64, (ProcessId, ProcessId)>,
    node_monitors: BTreeMap<u64, (ProcessId, NodeId)>,
    /// Both directions of each link.
    links: BTreeSet<(ProcessId, ProcessId)>,
}

impl Model {
    /// Why a process cannot monitor another, or link to it.
    fn obstacle(&self, from: ProcessId, to: ProcessId) -> Option<ExitReason> {
        let is_cut = self.is_cut && from.node != to.node;
        let has_exited = self.exited.contains(&to).then_some(ExitReason::NoProcess);
        is_cut.then_some(ExitReason::NoConnection).or(has_exited)
    }

    /// Adds what a step asks for, and then fires whatever has an obstacle.
    fn take(&mut self, number: u64, step: Step) -> Vec<(ProcessId, Seen)> {
        match step {
            Step::Monitor(from, to) => _ = self.monitors.insert(number, (from, to)),
            Step::MonitorNode(from, to) => _ = self.node_monitors.insert(number, (from, to)),
            Step::Demonitor(number) => {
                self.monitors.remove(&number);
                self.node_monitors.remove(&number);
            }
            Step::Link(from, to) if from == to || self.exited.contains(&from) => {}
            Step::Link(from, to) if self.obstacle(from, to).is_some() => {
                _ = self.links.insert((from, to));
            }
            Step::Link(from, to) => self.links.extend([(from, to), (to, from)]),
            Step::Unlink(from, to) => {
                self.links.retain(|it| ![(from, to), (to, from)].contains(it))
            }
            Step::Exit(process) => _ = self.exited.insert(process),
            Step::SetConnected(is_connected) => self.is_cut = !is_connected,
        }
        self.monitors.retain(|_, (from, _)| !self.exited.contains(from));
        self.node_monitors.retain(|_, (from, _)| !self.exited.contains(from));
        self.links.retain(|(from, _)| !self.exited.contains(from));

        let reason = |model: &Self, from, to| match step {
            Step::Exit(process) => (to == process).then_some(ExitReason::Killed),
            _ => model.obstacle(from, to),
        };
        let mut seen = Vec::new();
        for (number, (from, to)) in self.monitors.clone() {
            if let Some(reason) = reason(self, from, to) {
                self.monitors.remove(&number);
                seen.push((from, Seen::Down(number, reason)));
            }
        }
        for (number, (from, to)) in self.node_monitors.clone() {
            if self.is_cut && from.node != to {
                self.node_monitors.remove(&number);
                seen.push((from, Seen::NodeLost(number)));
            }
        }
        for (from, to) in self.links.clone() {
            if let Some(reason) = reason(self, from, to) {
                self.links.remove(&(from, to));
                seen.push((from, Seen::Exit(to, reason)));
            }
        }
        seen
    }
}

fn step() -> impl Strategy<Value = Step> {
    let process = || (0..2u64, 0..PROCESSES).prop_map(|(node, serial)| pid(node, serial));
    prop_oneof![
        5 => (process(), process()).prop_map(|(from, to)| Step::Monitor(from, to)),
        2 => (process(), process()).prop_map(|(from, to)| Step::MonitorNode(from, to.node)),
        3 => (0..20u64).prop_map(Step::Demonitor),
        5 => (process(), process()).prop_map(|(from, to)| Step::Link(from, to)),
        4 => (process(), process()).prop_map(|(from, to)| Step::Unlink(from, to)),
        1 => process().prop_map(Step::Exit),
        2 => proptest::bool::weighted(0.7).prop_map(Step::SetConnected),
    ]
}

/// Sorts by process only, so the order that each process sees still counts.
fn by_process(mut seen: Vec<(ProcessId, Seen)>) -> Vec<(ProcessId, Seen)> {
    seen.sort_by_key(|(process, _)| *process);
    seen
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn two_machines_agree_with_a_model(steps in proptest::collection::vec(step(), 0..40)) {
        let mut pair = Pair::new();
        let mut model = Model::default();
        for (number, step) in (0..).zip(steps.iter().copied()) {
            match step {
                Step::Monitor(from, to) => pair.monitor(from, number, to),
                Step::MonitorNode(from, to) => pair.monitor_node(from, number, to),
                Step::Demonitor(number) => {
                    if let Some(Step::Monitor(from, _) | Step::MonitorNode(from, _)) =
                        steps.get(number as usize)
                    {
                        pair.demonitor(*from, number);
                    }
                }
                Step::Link(from, to) => pair.link(from, to),
                Step::Unlink(from, to) => pair.unlink(from, to),
                Step::Exit(process) => pair.exit(process),
                Step::SetConnected(is_connected) => pair.set_connected(is_connected),
            }
            prop_assert_eq!(by_process(pair.settle()), by_process(model.take(number, step)));

            let keeps_nothing =
                model.monitors.len() + model.node_monitors.len() + model.links.len() == 0;
            prop_assert_eq!(pair.is_empty(), keeps_nothing);
        }
    }
}
