//! Runs the processes of simulated nodes: passes them their inputs and performs their effects.

mod output;

use std::panic::{AssertUnwindSafe, catch_unwind};

use partisan_proto::interface::{Request, Servant, SpawnOptions};
use partisan_proto::processes::behaviour::{Report, Severity};
use partisan_proto::processes::host::Output;
use partisan_proto::processes::{Actor, ActorContext, Effect, Input, MAX_PANICS};
use partisan_proto::types::Failure;
use partisan_proto::wire::{Destination, ReceiverId};
use partisan_proto::{
    Command, CommandError, Delivery, Duration, Event, ExitReason, Incarnation, Node, ProcessAct,
    ProcessId, ProcessName, Serial, Signal, Ticket,
};

use super::{Happening, World};
use crate::draw::{Label, between, draw};
use crate::world::process_host::{Awaited, Function, ProcessTraffic, Program, Running};

/// The longest time until a process usually takes its next input.
const SWIFT: Duration = Duration::from_millis(2);
/// The longest time until a busy process takes its next input.
const BUSY: Duration = Duration::from_millis(200);

/// The time until a process tries again to send the output that waits.
const RETRY: Duration = Duration::from_millis(20);

impl World {
    /// Sets the processes that every node starts at each of its next starts.
    pub fn set_program(&mut self, program: Program) {
        self.program = Some(program);
    }

    /// Registers a function that every node runs for requests to this name.
    pub fn register_function(&mut self, name: ProcessName, function: Function) {
        self.functions.insert(name, function);
    }

    /// Spawns a process on a node, if the node is live.
    pub fn spawn(&mut self, node: usize, actor: impl Actor + 'static) -> Option<ProcessId> {
        self.spawn_with(node, Box::new(actor), SpawnOptions::default())
    }

    /// Like [`World::spawn`], with options.
    pub fn spawn_with(
        &mut self,
        node: usize,
        actor: Box<dyn Actor>,
        options: SpawnOptions,
    ) -> Option<ProcessId> {
        let birth = self.incarnation_of(node)?;
        let id = self.hosts[node].rest.name.id();
        let serial = self.hosts[node].rest.processes.get_or_insert_default().serial();
        self.bring_to_life(node, (serial, None), actor, options);
        Some(ProcessId { node: id, birth, serial })
    }

    /// The running processes of a node, ordered by their numbers.
    #[must_use]
    pub fn processes(&self, node: usize) -> Vec<ProcessId> {
        let Some(birth) = self.incarnation_of(node) else {
            return Vec::new();
        };
        let id = self.hosts[node].rest.name.id();
        let running = self.hosts[node].rest.processes.iter().flat_map(|all| all.running.iter());
        let living = running.filter(|(_, process)| process.started);
        living.map(|(serial, _)| ProcessId { node: id, birth, serial: *serial }).collect()
    }

    /// Counts of the messages for processes of a node, since its start.
    #[must_use]
    pub fn process_traffic(&self, node: usize) -> ProcessTraffic {
        let processes = self.hosts[node].rest.processes.as_ref();
        processes.map_or_else(ProcessTraffic::default, |processes| processes.traffic)
    }

    /// The incarnation with which the current run of a node started.
    fn incarnation_of(&self, node: usize) -> Option<Incarnation> {
        let host = &self.hosts[node];
        host.node.is_some().then_some(host.rest.birth)
    }

    /// Starts the processes of a node that has just started.
    pub(super) fn start_program(&mut self, number: usize) {
        let Some(program) = self.program.clone() else {
            return;
        };
        for (actor, options) in program(number, self.hosts[number].rest.births) {
            self.spawn_with(number, actor, options);
        }
    }

    fn bring_to_life(
        &mut self,
        number: usize,
        (serial, parent): (Serial, Option<Serial>),
        actor: Box<dyn Actor>,
        options: SpawnOptions,
    ) {
        let Some(birth) = self.incarnation_of(number) else {
            return;
        };
        let me = ProcessId { node: self.hosts[number].rest.name.id(), birth, serial };
        let output = Output::new(me, options.name.as_ref());
        self.hosts[number].rest.processes.get_or_insert_default().add(serial, actor, output);
        let awaited = Awaited::Spawn(parent.map(|parent| (parent, options.clone())));
        let command = Command::Spawn { process: serial, options };
        self.command_awaited(number, serial, awaited, command);
    }

    fn command_awaited(&mut self, number: usize, of: Serial, awaited: Awaited, command: Command) {
        let ticket = self.next_ticket();
        if let Some(processes) = &mut self.hosts[number].rest.processes {
            processes.awaited.insert(ticket, (of, awaited));
        }
        self.deliver(number, Event::Command { ticket, command });
    }

    /// Handles the reply to a command on which a process depends.
    pub(super) fn answered(&mut self, number: usize, ticket: Ticket, error: Option<&CommandError>) {
        let Some(processes) = &mut self.hosts[number].rest.processes else {
            return;
        };
        let Some((serial, awaited)) = processes.awaited.remove(&ticket) else {
            return;
        };
        match (awaited, error) {
            (Awaited::Spawn(parent), Some(error)) => {
                processes.running.remove(&serial);
                return self.tell_refused(number, serial, parent, error);
            }
            (Awaited::Room, error) => {
                if let Some(process) = processes.running.get_mut(&serial) {
                    process.refusal = error.cloned();
                }
                return;
            }
            (Awaited::Register | Awaited::Spawn(_), None) => {}
            (Awaited::Register, Some(error)) => {
                if let Some(process) = processes.running.get_mut(&serial) {
                    process.pending_exit = ExitReason::other(error.to_string().as_bytes());
                }
            }
        }
        self.plan_turn(number, serial);
    }

    /// Tells the parent of a process that the node refused to spawn it.
    fn tell_refused(
        &mut self,
        number: usize,
        serial: Serial,
        parent: Option<(Serial, SpawnOptions)>,
        error: &CommandError,
    ) {
        let (Some(birth), Some((parent, options))) = (self.incarnation_of(number), parent) else {
            return;
        };
        let process = ProcessId { node: self.hosts[number].rest.name.id(), birth, serial };
        for signal in options.refused(process, error.clone()) {
            self.put(number, parent, Input::Signal(signal));
        }
    }

    /// Plans the next turn of a process, if it has something to do.
    fn plan_turn(&mut self, number: usize, serial: Serial) {
        let host = &mut self.hosts[number];
        let Some(processes) = &mut host.rest.processes else {
            return;
        };
        let turn = processes.turn();
        let Some(process) = processes.running.get_mut(&serial) else {
            return;
        };
        if host.paused || process.planned {
            return;
        }
        let is_due = process.is_due();
        if !is_due && process.output.is_idle() {
            return;
        }
        process.planned = true;
        let dice = |what| draw(self.options.seed, Label::Process, number as u64 + what, turn);
        let longest = if dice(1 << 40).is_multiple_of(16) { BUSY } else { SWIFT };
        let after =
            if is_due { between(dice(0), Duration::from_micros(1), longest) } else { RETRY };
        let (node, life) = (number as u32, host.rest.births);
        self.queue.push(self.now + after, Happening::Process { node, life, serial: serial.0 });
    }

    /// Plans the turns of all processes of a node that was resumed.
    pub(super) fn plan_turns(&mut self, number: usize) {
        let processes = self.hosts[number].rest.processes.iter();
        let serials: Vec<Serial> = processes.flat_map(|all| all.running.keys().copied()).collect();
        serials.into_iter().for_each(|serial| self.plan_turn(number, serial));
    }

    /// Lets a process take its next input.
    pub(super) fn take_turn(&mut self, number: usize, life: u32, serial: Serial) {
        let host = &mut self.hosts[number];
        if host.rest.births != life || host.node.is_none() {
            return;
        }
        let Some(process) =
            host.rest.processes.as_mut().and_then(|all| all.running.get_mut(&serial))
        else {
            return;
        };
        process.planned = false;
        if host.paused {
            return;
        }
        if let Some(reason) = process.pending_exit.take() {
            return self.end_process(number, serial, reason);
        }
        if !std::mem::replace(&mut process.started, true) {
            self.step_process(number, serial, None);
        } else if let Some(input) = process.take() {
            if process.has_room() {
                self.resume_peers(number, serial);
            }
            self.let_check_input(number, serial, &input);
            self.step_process(number, serial, Some(input));
        }
        self.send_output(number, serial);
        self.plan_turn(number, serial);
    }

    /// Runs one step of a process, with an input or at its start, and performs the effects.
    fn step_process(&mut self, number: usize, serial: Serial, input: Option<Input>) {
        let Some(birth) = self.incarnation_of(number) else {
            return;
        };
        let me = ProcessId { node: self.hosts[number].rest.name.id(), birth, serial };
        let now = self.now;
        let Some(processes) = &mut self.hosts[number].rest.processes else {
            return;
        };
        let Some(process) = processes.running.get_mut(&serial) else {
            return;
        };
        let (Some(mut actor), mut numbers) = (process.actor.take(), process.numbers) else {
            return;
        };
        process.output.on_step(input.as_ref());
        let mut effects = Vec::new();
        let mut serials = || processes.serial();
        let mut cx = ActorContext::new(now, me, &mut numbers, &mut serials, &mut effects);
        let outcome = catch_unwind(AssertUnwindSafe(|| match input {
            None => actor.start(&mut cx),
            Some(input) => actor.handle(&mut cx, input),
        }));
        after_panics(&mut *actor, &mut cx, outcome);
        if let Some(process) = processes.running.get_mut(&serial) {
            (process.actor, process.numbers) = (Some(actor), numbers);
        }
        for effect in effects {
            if !self.runs(number, serial) {
                return;
            }
            self.admit_effect(number, serial, effect);
        }
    }

    /// Whether a process is running and is not about to end.
    fn runs(&self, number: usize, serial: Serial) -> bool {
        let processes = self.hosts[number].rest.processes.as_ref();
        let process = processes.and_then(|all| all.running.get(&serial));
        process.is_some_and(|process| process.pending_exit.is_none())
    }

    fn do_effect(&mut self, number: usize, serial: Serial, effect: Effect) {
        match effect {
            Effect::Act(act) => {
                let processes = self.hosts[number].rest.processes.as_mut();
                if let Some(process) = processes.and_then(|all| all.running.get_mut(&serial)) {
                    process.flush(&act);
                }
                self.deliver(number, Event::Process { process: serial, act: act.into() });
            }
            Effect::Send(send) => {
                self.command_awaited(number, serial, Awaited::Room, Command::Send(send));
            }
            Effect::Broadcast(broadcast) => {
                self.command_awaited(number, serial, Awaited::Room, Command::Broadcast(broadcast));
            }
            Effect::Register(name) => {
                let command = Command::Register { name, process: serial };
                self.command_awaited(number, serial, Awaited::Register, command);
            }
            Effect::Spawn { serial: child, actor, options } => {
                self.bring_to_life(number, (child, Some(serial)), actor, options);
            }
            Effect::Report(report) => self.reported(number, serial, &report),
            Effect::End(reason) => self.end_process(number, serial, reason),
        }
    }

    fn end_process(&mut self, number: usize, serial: Serial, reason: ExitReason) {
        self.process_ended(number, serial);
        let act = ProcessAct::Ended(reason).into();
        self.deliver(number, Event::Process { process: serial, act });
    }

    /// Removes a process that ended.
    pub(super) fn process_ended(&mut self, number: usize, serial: Serial) {
        if let Some(report) = self.running(number, serial).and_then(|one| one.output.lost()) {
            self.reported(number, serial, &report);
        }
        self.resume_peers(number, serial);
        if let Some(processes) = &mut self.hosts[number].rest.processes {
            processes.running.remove(&serial);
        }
    }

    /// Passes a signal to a process of a node, or to the node itself.
    pub(super) fn on_signal(&mut self, number: usize, serial: Serial, signal: Signal) {
        match serial {
            Serial::NODE => self.on_node_signal(number, signal),
            _ => self.put(number, serial, Input::Signal(signal)),
        }
    }

    fn running(&mut self, number: usize, serial: Serial) -> Option<&mut Running> {
        self.hosts[number].rest.processes.as_mut()?.running.get_mut(&serial)
    }

    fn is_full(&mut self, number: usize, serial: Serial) -> bool {
        self.running(number, serial).is_some_and(|process| !process.has_room())
    }

    fn put(&mut self, number: usize, serial: Serial, input: Input) {
        if let Some(process) = self.running(number, serial) {
            process.put(input);
            self.plan_turn(number, serial);
        }
    }

    /// Tells the peers that were asked to pause for a process that they may go on.
    fn resume_peers(&mut self, number: usize, serial: Serial) {
        let peers = self.running(number, serial).map(|one| std::mem::take(&mut one.paused_peers));
        for (node, receiver) in peers.into_iter().flatten() {
            self.application_does(number, Event::ReceiverReady { node, receiver }, Duration::ZERO);
        }
    }

    /// Handles a request for a process or a function.
    pub(super) fn serve(&mut self, number: usize, request: Request) {
        let Request { reply_to, servant, payload } = request;
        let (serial, after, result) = match servant {
            Servant::Process(serial) => {
                if !self.is_full(number, serial) {
                    return self.put(number, serial, Input::Request { reply_to, payload });
                }
                self.count(number, |traffic| traffic.overflowed += 1);
                (serial, Duration::ZERO, Err(Failure::Overloaded))
            }
            Servant::Function(name) => {
                let run = self.functions.get(&name).map(|function| function(&payload));
                let (after, result) = run.unwrap_or((Duration::ZERO, Err(Failure::NoFunction)));
                (Serial::NODE, after, result)
            }
        };
        let act = ProcessAct::Reply { reply_to, result }.into();
        self.application_does(number, Event::Process { process: serial, act }, after);
    }

    /// The running process that receives the messages for a destination.
    fn process_at(&self, number: usize, destination: &Destination) -> Option<Serial> {
        let host = &self.hosts[number];
        let serial = match destination {
            Destination::Inbox => None,
            Destination::Process(at) => {
                Some(at.serial).filter(|_| self.incarnation_of(number) == Some(at.birth))
            }
            Destination::Name(_) => whereis(host.node.as_deref()?, destination.as_name()?),
        };
        serial
            .filter(|serial| host.rest.processes.iter().any(|all| all.running.contains_key(serial)))
    }

    /// Passes a message to its process. Returns `false` if the message is for the application
    /// instead.
    pub(super) fn delivered_to_process(&mut self, number: usize, delivery: &Delivery) -> bool {
        let Delivery { from, channel, destination, payload, .. } = delivery;
        let Some(serial) = self.process_at(number, destination) else {
            let is_for_process = *destination != Destination::Inbox;
            if is_for_process {
                self.count(number, |traffic| traffic.undeliverable += 1);
            }
            return is_for_process;
        };
        if let Some(process) = self.running(number, serial).filter(|one| !one.has_room()) {
            let (node, receiver) = (*from, ReceiverId::of(destination));
            process.paused_peers.insert((node, receiver));
            self.application_does(number, Event::ReceiverFull { node, receiver }, Duration::ZERO);
            self.count(number, |traffic| traffic.overflowed += 1);
        }
        self.count(number, |traffic| traffic.delivered += 1);
        let (from, channel, payload) = (*from, *channel, payload.clone());
        self.put(number, serial, Input::Message { from, channel, payload });
        true
    }

    /// Passes a broadcast to a process that has subscribed, unless its mailbox is full.
    pub(super) fn broadcast_to_process(&mut self, number: usize, delivery: &Delivery) {
        match self.process_at(number, &delivery.destination) {
            Some(serial) if self.is_full(number, serial) => {
                self.count(number, |traffic| traffic.overflowed += 1);
            }
            _ => _ = self.delivered_to_process(number, delivery),
        }
    }

    fn count(&mut self, number: usize, count: impl FnOnce(&mut ProcessTraffic)) {
        let processes = self.hosts[number].rest.processes.get_or_insert_default();
        count(&mut processes.traffic);
    }

    /// Counts a report of a process and shows it to the checkers.
    fn reported(&mut self, number: usize, serial: Serial, report: &Report) {
        match report.severity() {
            Severity::Progress => {}
            Severity::Warning => self.count(number, |traffic| traffic.warnings += 1),
            Severity::Error => self.count(number, |traffic| traffic.errors += 1),
        }
        let Some(birth) = self.incarnation_of(number) else {
            return;
        };
        let process = ProcessId { node: self.hosts[number].rest.name.id(), birth, serial };
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        for checker in &mut checkers {
            checker.on_report(self, number, (process, report), &mut found);
        }
        self.checkers = checkers;
        self.violations.append(&mut found);
    }

    fn let_check_input(&mut self, node: usize, serial: Serial, input: &Input) {
        let Some(birth) = self.incarnation_of(node) else {
            return;
        };
        let process = ProcessId { node: self.hosts[node].rest.name.id(), birth, serial };
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        for checker in &mut checkers {
            checker.on_input(self, node, (process, input), &mut found);
        }
        self.checkers = checkers;
        self.violations.append(&mut found);
    }
}

/// The process of a node that has a name.
fn whereis(node: &Node, name: &str) -> Option<Serial> {
    Some(node.whereis(&ProcessName::new(name).ok()?)?.serial)
}

/// Tells an actor about its panic, and again if it panics while handling that, up to [`MAX_PANICS`]
/// times.
fn after_panics(
    actor: &mut dyn Actor,
    cx: &mut ActorContext<'_>,
    mut outcome: std::thread::Result<()>,
) {
    for panics in 0.. {
        let Err(panic) = outcome else {
            return;
        };
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let reason = ExitReason::panicked(text.unwrap_or_default());
        if panics == MAX_PANICS {
            return cx.end(reason);
        }
        outcome = catch_unwind(AssertUnwindSafe(|| actor.panicked(cx, reason)));
    }
}
