//! The process host of one node, with tiny mailboxes and a driver that runs processes in any order.
//!
//! The invariants:
//!
//! - Messages between two processes arrive at most once and in order. All arrive if both are alive.
//! - Messages from other processes never push a mailbox over its limit.
//! - A call gets exactly one reply.
//! - The host and the node agree on which processes and names exist.
//! - A shutdown terminates every process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use arbitrary::{Arbitrary, Unstructured};
use partisan_proto::driver::built_in::{self, SpawnRequest};
use partisan_proto::driver::mailbox::Load;
use partisan_proto::driver::process_host::{HostEvent, HostOptions, ProcessHost};
use partisan_proto::interface::{Server, SpawnOptions};
use partisan_proto::processes::{Actor, ActorContext, Input};
use partisan_proto::types::{Serial, read_whole, write_whole};
use partisan_proto::wire::Destination;
use partisan_proto::{
    Config, Duration, Event, ExitReason, Incarnation, Instant, Node, NodeOptions, NodeSpec, Outbox,
    ProcessId, ProcessName, Signal,
};

const MAX_STEPS: usize = 200;
const MAX_POLLS: usize = 100_000;
/// The limit of each mailbox, in messages.
const MAX_MESSAGES: usize = 3;
const GRACE: Duration = Duration::from_secs(1);
const FUNCTIONS: [&str; 8] = [
    built_in::WHEREIS,
    built_in::IS_ALIVE,
    built_in::PROCESS_INFO,
    built_in::PROCESSES,
    built_in::SPAWN,
    built_in::TAGS,
    built_in::BROADCAST_TREE,
    "unknown",
];

#[derive(Debug, Arbitrary)]
enum Step {
    Spawn {
        is_actor: bool,
        name: Option<u8>,
        trap_exit: bool,
    },
    /// An attached process does something to another process.
    Act(u8, u8, Act),
    /// An attached process sends messages. It is a separate variant so that mailboxes fill often.
    Send(u8, u8, u8),
    /// An attached process takes an input.
    Receive(u8),
    /// One of the actors that are ready runs.
    Run(u8),
    /// Time passes, in milliseconds.
    Wait(u8),
}

#[derive(Debug, Arbitrary)]
enum Act {
    Send(u8),
    /// With a timeout in milliseconds.
    Call(Option<u8>),
    Function(u8, Vec<u8>),
    SpawnOn {
        name: Option<u8>,
        held: bool,
    },
    SpawnLinked,
    Monitor,
    Link,
    Exit(ExitReason),
    Alias,
    Register(u8),
    End,
}

/// What the processes have sent and received.
#[derive(Debug, Default)]
struct Ledger {
    /// For each sender and receiver, how many messages were sent and how many have arrived.
    messages: BTreeMap<(Serial, Serial), (u32, u32)>,
    /// The calls that have no reply yet.
    calls: BTreeSet<(Serial, u64)>,
    /// The processes that have crashed. Their last messages pass backpressure.
    crashed: BTreeSet<Serial>,
}

/// Replies to requests, and checks its other inputs against the ledger.
#[derive(Clone, Debug, Default)]
struct Receiver(Arc<Mutex<Ledger>>);

impl Actor for Receiver {
    fn handle(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match input {
            Input::Request { reply_to, payload } => cx.reply(reply_to, Ok(payload)),
            input => self.record(cx.me().serial, &input),
        }
    }
}

impl Receiver {
    fn ledger(&self) -> std::sync::MutexGuard<'_, Ledger> {
        self.0.lock().expect("no check has failed")
    }

    fn record(&self, me: Serial, input: &Input) {
        match input {
            Input::Message { payload, .. } => {
                let (from, number): (Serial, u32) = read_whole(payload).expect("it was written");
                let mut ledger = self.ledger();
                let (_, arrived) = ledger.messages.entry((from, me)).or_default();
                assert_eq!(number, *arrived, "a message is lost, repeated or out of order");
                *arrived += 1;
            }
            Input::Signal(Signal::Answer { number, .. }) => {
                assert!(self.ledger().calls.remove(&(me, *number)), "an answer without a call");
            }
            _ => {}
        }
    }

    fn act(&self, cx: &mut ActorContext<'_>, other: ProcessId, act: &Act) {
        let me = cx.me();
        let mut call = |server, payload: Vec<u8>, timeout| {
            let number = cx.call(server, payload.into(), timeout);
            self.ledger().calls.insert((me.serial, number));
        };
        let function = |name| Server::Function(me.node, ProcessName::new(name).expect("valid"));
        match act {
            Act::Send(count) => {
                let mut ledger = self.ledger();
                let (sent, _) = ledger.messages.entry((me.serial, other.serial)).or_default();
                for _ in 0..=count % 8 {
                    cx.send(&other.into(), write_whole(&(me.serial, *sent)).expect("plain"));
                    *sent += 1;
                }
            }
            Act::Call(ms) => {
                call(other.into(), vec![], ms.map(|ms| Duration::from_millis(ms.into())));
            }
            Act::Function(which, payload) => {
                call(function(FUNCTIONS[usize::from(which % 8)]), payload.clone(), None);
            }
            Act::SpawnOn { name, held } => {
                let request = SpawnRequest::new(name_of(0), vec![]);
                let request = SpawnRequest { name: name.map(name_of), held: *held, ..request };
                call(function(built_in::SPAWN), write_whole(&request).expect("plain").into(), None);
            }
            Act::SpawnLinked => _ = cx.spawn_link(Box::new(self.clone())),
            Act::Monitor => _ = cx.monitor(other),
            Act::Link => cx.link(other),
            Act::Exit(reason) => cx.exit(other, reason.clone()),
            Act::Alias => _ = cx.alias(),
            Act::Register(name) => cx.register(name_of(*name)),
            Act::End => cx.end(ExitReason::Normal),
        }
    }
}

struct Driver {
    now: Instant,
    node: Node,
    out: Outbox,
    host: ProcessHost,
    receiver: Receiver,
    /// All processes that the script has spawned.
    spawned: Vec<ProcessId>,
    /// The spawned processes that have no actor.
    attached: Vec<ProcessId>,
    ready: Vec<Serial>,
    is_stopped: bool,
}

/// Runs a script against a process host. Panics if the host violates an invariant.
pub fn host(data: &[u8]) {
    let mut data = Unstructured::new(data);
    let mut driver = Driver::new();
    for _ in 0..MAX_STEPS {
        let Some(step) = (!data.is_empty()).then(|| data.arbitrary().ok()).flatten() else { break };
        driver.step(step);
        driver.settle();
        driver.check();
    }
    driver.drain();
    driver.check_quiescent();
    driver.stop();
}

impl Driver {
    fn new() -> Self {
        let now = Instant::ZERO;
        let config = Config::default();
        let mut out = Outbox::default();
        let (name, address) = ("a@host".parse(), "127.0.0.1:1".parse());
        let name = name.expect("valid");
        let addresses = vec![address.expect("valid")];
        let spec = NodeSpec::new(name, addresses, &config.channels, vec![]).expect("valid");
        let incarnation = Incarnation(1);
        let start = NodeOptions { spec, incarnation, seed: [0; 32], snapshot: None, manager: None };
        let node = Node::start(now, start, Arc::new(config), &mut out).expect("valid");
        // Do not catch panics, because a failed assertion in an actor must reach the fuzzer.
        let catch = |code: &mut dyn FnMut()| {
            code();
            Ok(())
        };
        let mailbox = Load { messages: MAX_MESSAGES, ..Load::MAILBOX };
        let options = HostOptions { mailbox, catch, ..HostOptions::default() };
        let mut host = ProcessHost::new(now, &node, options);
        let receiver = Receiver::default();
        let program = receiver.clone();
        let program = Arc::new(move |_: &[u8]| Ok(Box::new(program.clone()) as Box<dyn Actor>));
        host.register_spawnable(name_of(0), program).expect("the name is free");
        let attached = vec![host.attach(SpawnOptions::default())];
        let spawned = attached.clone();
        let ready = vec![];
        Self { now, node, out, host, receiver, spawned, attached, ready, is_stopped: false }
    }

    fn step(&mut self, step: Step) {
        let pick = |all: &[ProcessId], which: u8| all[usize::from(which) % all.len()];
        match step {
            Step::Spawn { is_actor, name, trap_exit } => {
                let options =
                    SpawnOptions { name: name.map(name_of), trap_exit, ..SpawnOptions::default() };
                let process = match is_actor {
                    true => self.host.spawn(Box::new(self.receiver.clone()), options),
                    false => self.host.attach(options),
                };
                self.spawned.push(process);
                self.attached.extend((!is_actor).then_some(process));
            }
            Step::Send(from, to, count) => self.step(Step::Act(from, to, Act::Send(count))),
            Step::Act(from, to, act) => {
                let from = pick(&self.attached, from);
                let to = pick(&self.spawned, to);
                _ = self.host.act(self.now, from.serial, |cx| self.receiver.act(cx, to, &act));
            }
            Step::Receive(which) => _ = self.receive(pick(&self.attached, which).serial),
            Step::Run(_) if self.ready.is_empty() => {}
            Step::Run(which) => {
                let process = self.ready.remove(usize::from(which) % self.ready.len());
                self.host.run(self.now, process);
            }
            Step::Wait(ms) => {
                self.now += Duration::from_millis(ms.into());
                self.settle();
                self.handle(Event::Wake);
            }
        }
    }

    /// Lets an attached process handle an input. Returns `false` if it has none.
    fn receive(&mut self, process: Serial) -> bool {
        match self.host.receive(process) {
            Some(request @ Input::Request { .. }) => {
                _ = self.host.act(self.now, process, |cx| self.receiver.handle(cx, request));
            }
            Some(input) => self.receiver.record(process, &input),
            None => return false,
        }
        true
    }

    fn handle(&mut self, event: Event) {
        self.host.handle(&mut self.node, self.now, event, &mut self.out);
        for action in self.out.actions.drain(..) {
            self.host.on_action(&self.node, action);
        }
    }

    fn settle(&mut self) {
        for _ in 0..MAX_POLLS {
            match self.host.poll(self.now, &self.node) {
                Some(HostEvent::Node(event)) => self.handle(event),
                Some(HostEvent::Ready(process)) => {
                    assert!(!self.ready.contains(&process), "a process is ready twice");
                    self.ready.push(process);
                }
                Some(HostEvent::Ended { process, reason }) if !reason.is_orderly() => {
                    self.receiver.ledger().crashed.insert(process.serial);
                }
                Some(HostEvent::Stopped) => self.is_stopped = true,
                Some(_) => {}
                None => return,
            }
        }
        panic!("the host does not come to rest");
    }

    /// Runs all processes until none has anything to do.
    fn drain(&mut self) {
        self.settle();
        loop {
            if let Some(process) = self.ready.pop() {
                self.host.run(self.now, process);
            } else if self.out.wake_at.is_some_and(|(at, _)| at <= self.now) {
                self.handle(Event::Wake);
            } else if !self.attached.clone().iter().any(|process| self.receive(process.serial)) {
                return;
            }
            self.settle();
        }
    }

    fn check(&self) {
        for process in &self.spawned {
            let waiting = self.host.waiting(&Destination::of(&(*process).into()));
            assert_eq!(waiting.is_some(), self.node.process(process.serial).is_some());
            let ledger = self.receiver.ledger();
            let unbounded = ledger.messages.iter().filter(|((from, to), _)| {
                *to == process.serial && (from == to || ledger.crashed.contains(from))
            });
            let excess: u32 = unbounded.map(|(_, (sent, arrived))| sent - arrived).sum();
            let max = MAX_MESSAGES + excess as usize;
            assert!(waiting.is_none_or(|load| load.messages <= max), "a mailbox overflows");
        }
        for name in (0..4).map(name_of) {
            let found = self.host.process_at(&Destination::name(name.as_str()).expect("valid"));
            assert_eq!(found, self.node.whereis(&name).map(|process| process.serial));
        }
    }

    fn check_quiescent(&self) {
        let ledger = self.receiver.ledger();
        let is_alive = |it| self.node.process(it).is_some();
        for ((from, to), (sent, arrived)) in &ledger.messages {
            assert!(sent == arrived || !is_alive(*from) || !is_alive(*to), "messages wait forever");
        }
        assert!(ledger.calls.iter().all(|(caller, _)| !is_alive(*caller)), "a call has no answer");
    }

    fn stop(&mut self) {
        self.host.stop(self.now, GRACE);
        self.drain();
        // The processes get twice the grace period, and then the library's servers and the output one each.
        for _ in 0..16 {
            self.now += GRACE / 4;
            self.drain();
        }
        assert!(self.is_stopped && self.node.processes().next().is_none(), "the stop does not end");
    }
}

fn name_of(number: u8) -> ProcessName {
    ProcessName::new(["a", "b", "c", "d"][usize::from(number % 4)]).expect("the name is valid")
}
