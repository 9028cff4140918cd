//! Fuzzes processes on two connected nodes, with arbitrary process requests and forged peer
//! messages. The nodes are compared with a model of the live processes and their pending requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arbitrary::Arbitrary;
use partisan_proto::interface::{ProcessAct, SpawnOptions};
use partisan_proto::types::{MonitorId, RequestId, Serial, Target, Ticket};
use partisan_proto::wire::{ControlMessage, Frame, ProcessMessage};
use partisan_proto::{Action, Command, Config, Duration, Event, ExitReason, ProcessId, Signal};

use crate::arena::{Arena, Outcome};
use crate::watch::{Watched, config};

const MAX_STEPS: usize = 400;
/// The number of distinct process serials. It is small, so that forged messages often name a live
/// process.
const SERIALS: u64 = 6;

/// A script, as the fuzzer generates it.
#[derive(Debug, Arbitrary)]
pub(crate) struct Script {
    #[arbitrary(with = crate::steps::decode)]
    steps: Vec<Step>,
}

#[derive(Debug, Arbitrary)]
enum Step {
    /// Time passes, in milliseconds.
    Wait(u16),
    /// This many pending frames and dials are handled, in order.
    Run(u8),
    /// A link breaks.
    Cut(u8),
    /// A node starts a process. The fields are the node, whether the process traps exits, and the
    /// process that it is linked to.
    Spawn(bool, bool, Option<u8>),
    /// A process makes a request to the core. The fields are the node, the process, the request,
    /// and optionally the node and process that the request targets.
    Act(bool, u8, ProcessAct, Option<(bool, u8)>),
    /// A node gets a forged message about processes from its peer.
    Say(bool, ProcessMessage),
    /// A node gets a forged frame from its peer, on any of its connections.
    Send(bool, u8, Frame),
    /// A node leaves the cluster.
    Leave(bool),
    /// A node joins through the other.
    Join(bool),
}

/// A node's live processes and the signals that they expect, as observed from outside.
#[derive(Default)]
struct Model {
    last: u64,
    living: BTreeSet<Serial>,
    /// The pending requests, as the requesting process and its request number.
    expected: BTreeSet<(Serial, u64)>,
    numbers: BTreeMap<Serial, u64>,
}

struct Harness {
    arena: Arena,
    models: [Model; 2],
}

/// Small limits, so that a script reaches them.
fn small_config() -> Config {
    let mut config = Config::clone(&config(false));
    config.processes.max_processes = 16;
    config.processes.max_monitors = 8;
    config.processes.max_links = 8;
    config.processes.max_timers = 4;
    config.calls.max_asked = 8;
    config.calls.max_served = 4;
    config.delivery.max_waiting = 4;
    config.delivery.max_outstanding = 8;
    config
}

/// Runs the script. Panics if a node violates an invariant.
pub(crate) fn run(script: &Script) -> Outcome {
    let config = Arc::new(small_config());
    let start = |name, port| Watched::start_as(name, port, config.clone(), Vec::new());
    let arena = Arena::new([start("a", 1), start("b", 2)]);
    let mut harness = Harness { arena, models: [Model::default(), Model::default()] };
    harness.arena.join(false);
    (0..80).for_each(|_| harness.arena.proceed());
    for step in script.steps.iter().take(MAX_STEPS) {
        let before = harness.arena.actions.len();
        harness.apply(step);
        harness.check_actions(before);
    }
    harness.end_all();
    harness.arena.end()
}

impl Harness {
    fn apply(&mut self, step: &Step) {
        match step {
            Step::Wait(milliseconds) => {
                self.arena.wait(Duration::from_millis((*milliseconds).into()));
            }
            Step::Run(times) => (0..*times).for_each(|_| self.arena.proceed()),
            Step::Cut(which) => self.arena.cut(*which),
            Step::Spawn(which, trap, link) => self.spawn(usize::from(*which), *trap, *link),
            Step::Act(which, serial, act, about) => {
                self.act(usize::from(*which), serial_of(*serial), act.clone(), *about);
            }
            Step::Say(which, message) => {
                let message = ControlMessage::Process(make_likely(message.clone()).into());
                self.receive(usize::from(*which), 0, Frame::Control(message));
            }
            Step::Send(which, index, frame) => {
                let frame = match frame.clone() {
                    Frame::Signal(message) => Frame::Signal(make_likely(*message).into()),
                    Frame::Reply { mut header, payload } => {
                        header.birth = partisan_proto::Incarnation(1);
                        let RequestId { owner, number } = header.request;
                        header.request =
                            RequestId { owner: Serial(owner.0 % SERIALS), number: number % 16 };
                        Frame::Reply { header, payload }
                    }
                    other => other,
                };
                self.receive(usize::from(*which), *index, frame);
            }
            Step::Leave(which) => {
                let ticket = Ticket(0);
                let command = Command::Leave;
                self.arena.handle(usize::from(*which), Event::Command { ticket, command });
            }
            Step::Join(which) => self.arena.join(*which),
        }
    }

    fn spawn(&mut self, node: usize, trap_exit: bool, link: Option<u8>) {
        let model = &mut self.models[node];
        if model.living.len() >= SERIALS as usize {
            return;
        }
        model.last += 1;
        let process = Serial(model.last);
        let link = link.map(serial_of);
        let options = SpawnOptions { link, trap_exit, ..SpawnOptions::default() };
        model.living.insert(process);
        let command = Command::Spawn { process, options };
        self.arena.handle(node, Event::Command { ticket: Ticket(0), command });
    }

    /// Makes a request for a process. Replaces the request number with a fresh one, because the
    /// core requires that a process never reuses a number.
    fn act(
        &mut self,
        node: usize,
        process: Serial,
        mut act: ProcessAct,
        about: Option<(bool, u8)>,
    ) {
        let other = about.map(|(which, serial)| self.process(usize::from(which), serial));
        let model = &mut self.models[node];
        let is_alive = model.living.contains(&process);

        let last_number = model.numbers.entry(process).or_default();
        match &mut act {
            ProcessAct::Monitor { number, target, .. }
            | ProcessAct::SendAfter { number, target, .. }
            | ProcessAct::SendAt { number, target, .. } => {
                *last_number += 1;
                *number = *last_number;
                if let Some(other) = other {
                    *target = Target::Process(other);
                }
            }
            ProcessAct::MonitorNode { number, .. }
            | ProcessAct::Call { number, .. }
            | ProcessAct::AwaitMembers { number, .. } => {
                *last_number += 1;
                *number = *last_number;
            }
            ProcessAct::Demonitor { number }
            | ProcessAct::Abandon { number }
            | ProcessAct::CancelTimer { number } => {
                // Stay within the numbers used so far, so that the request may find its target.
                *number %= *last_number + 1;
            }
            ProcessAct::Link(whom) | ProcessAct::Unlink(whom) => *whom = other.unwrap_or(*whom),
            ProcessAct::Exit { target, .. } => {
                if let Some(other) = other {
                    *target = Target::Process(other);
                }
            }
            _ => {}
        }

        if is_alive {
            self.record(node, process, &act);
        }
        self.arena.handle(node, Event::Process { process, act: act.into() });
    }

    fn record(&mut self, node: usize, process: Serial, act: &ProcessAct) {
        let model = &mut self.models[node];
        match act {
            ProcessAct::Monitor { number, .. }
            | ProcessAct::MonitorNode { number, .. }
            | ProcessAct::Call { number, .. }
            | ProcessAct::SendAfter { number, .. }
            | ProcessAct::SendAt { number, .. }
            | ProcessAct::AwaitMembers { number, .. } => {
                model.expected.insert((process, *number));
            }
            ProcessAct::Ended(_) => model.end(process),
            _ => {}
        }
    }

    fn process(&self, node: usize, serial: u8) -> ProcessId {
        let instance = self.arena.nodes[node].node.instance();
        let birth = partisan_proto::Incarnation(1);
        ProcessId { node: instance.node, birth, serial: serial_of(serial) }
    }

    fn receive(&mut self, node: usize, index: u8, frame: Frame) {
        let connections: Vec<_> = {
            let peers = self.arena.nodes[node].node.routes().peers();
            peers.flat_map(|peer| peer.connections()).collect()
        };
        if let Some(connection) = connections.get(usize::from(index) % connections.len().max(1)) {
            self.arena.handle(node, Event::Received { connection: *connection, frame });
        }
    }

    /// Checks that each signal from action index `before` on is the first response to a request of
    /// a live process.
    fn check_actions(&mut self, before: usize) {
        for (node, action) in &self.arena.actions[before..] {
            let model = &mut self.models[*node];
            match action {
                Action::End { process, .. } => {
                    assert!(model.living.contains(process), "{process:?} ends twice");
                    model.end(*process);
                }
                Action::Signal { process, signal } => {
                    let number = match signal {
                        Signal::Down { number, .. }
                        | Signal::NodeLost { number, .. }
                        | Signal::Answer { number, .. }
                        | Signal::Timer { number, .. }
                        | Signal::Members { number, .. } => *number,
                        _ => continue,
                    };
                    // A process that exited in this step has no requests left in the model.
                    let due = model.expected.remove(&(*process, number));
                    assert!(due || !model.living.contains(process), "{process:?}: {signal:?}");
                }
                _ => {}
            }
        }
    }

    /// Terminates all processes, and checks that they leak no state.
    fn end_all(&mut self) {
        for node in 0..2 {
            for process in self.models[node].living.clone() {
                let before = self.arena.actions.len();
                self.record(node, process, &ProcessAct::Ended(ExitReason::Normal));
                let act = ProcessAct::Ended(ExitReason::Normal).into();
                self.arena.handle(node, Event::Process { process, act });
                self.check_actions(before);
            }
            let counts = self.arena.nodes[node].node.process_counts();
            let left = (counts.processes, counts.names, counts.monitors, counts.subscriptions);
            assert_eq!((left, counts.timers), ((0, 0, 0, 0), 0), "all processes have ended");
            assert_eq!(self.arena.nodes[node].node.calls().0, 0, "no process waits for an answer");
        }
    }
}

impl Model {
    fn end(&mut self, process: Serial) {
        self.living.remove(&process);
        self.expected.retain(|(owner, _)| *owner != process);
    }
}

fn serial_of(number: u8) -> Serial {
    Serial(1 + u64::from(number) % SERIALS)
}

/// Changes a forged message so that it names a monitor that probably exists.
fn make_likely(message: ProcessMessage) -> ProcessMessage {
    let near = |MonitorId { owner, number }: MonitorId| MonitorId {
        owner: Serial(owner.0 % SERIALS),
        number: number % 16,
    };
    match message {
        ProcessMessage::Down { monitor, reason } => {
            ProcessMessage::Down { monitor: near(monitor), reason }
        }
        ProcessMessage::Demonitor { monitor } => {
            ProcessMessage::Demonitor { monitor: near(monitor) }
        }
        ProcessMessage::DownSeen { monitor } => ProcessMessage::DownSeen { monitor: near(monitor) },
        other => other,
    }
}
