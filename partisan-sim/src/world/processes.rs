//! Drives the process hosts of simulated nodes, and plans when each process takes its next step.

use partisan_proto::built_in;
use partisan_proto::interface::{Request, Servant, SpawnOptions};
use partisan_proto::process_host::{HostEvent, ProcessHost, Spawnable};
use partisan_proto::processes::Actor;
use partisan_proto::processes::mailbox::Load;
use partisan_proto::types::Failure;
use partisan_proto::{Action, Command, Duration, Instant, Node, ProcessId, ProcessName, Serial};

use super::process_host::{Function, ProcessTraffic, Processes, Program};
use super::{Checker, Happening, Violation, World};
use crate::draw::{Label, between, draw};

/// The longest time until a process usually takes its next input.
const SWIFT: Duration = Duration::from_millis(2);
/// The same after [`World::hasten_processes`].
const HASTY: Duration = Duration::from_micros(10);
/// The longest time until a busy process takes its next input.
const BUSY: Duration = Duration::from_millis(200);

impl World {
    /// Sets the processes that every node starts at each of its next starts.
    pub fn set_program(&mut self, program: Program) {
        self.program = Some(program);
    }

    /// Sets the limit of the mailboxes of processes, for nodes that have had no process since their start.
    /// The default is that of every driver. A small limit lets a test fill a mailbox with few messages.
    pub const fn set_mailbox(&mut self, limit: Load) {
        self.mailbox = limit;
    }

    /// From now on each process takes its next input within microseconds, as on an idle machine.
    pub(crate) const fn hasten_processes(&mut self) {
        self.has_hasty_processes = true;
    }

    /// Registers a function that every node runs for requests to this name. Each node also answers the
    /// [`built_in`] functions.
    pub fn register_function(&mut self, name: ProcessName, function: Function) {
        self.functions.insert(name, function);
    }

    /// Registers a program that every node spawns when it is asked to by [`built_in::SPAWN`].
    ///
    /// # Panics
    /// If the name is reserved, or another program has it.
    pub fn register_spawnable(&mut self, name: ProcessName, spawnable: Spawnable) {
        let is_free = !name.is_reserved() && !self.spawnables.contains_key(&name);
        assert!(is_free, "the name {name} is reserved or in use");
        for processes in self.hosts.iter_mut().filter_map(|host| host.rest.processes.as_mut()) {
            _ = processes.host.register_spawnable(name.clone(), spawnable.clone());
        }
        self.spawnables.insert(name, spawnable);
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
        self.with_host(node, |host| host.spawn(actor, options))
    }

    /// Stops a node in order, if it is live: its processes have `grace` to end, and then it gets
    /// [`Command::Stop`].
    pub fn shut_down(&mut self, node: usize, grace: Duration) {
        let now = self.now;
        self.with_host(node, |host| host.stop(now, grace));
    }

    /// Like [`World::shut_down`], for good: the node leaves its cluster when its processes have ended.
    pub fn retire(&mut self, node: usize, grace: Duration) {
        let now = self.now;
        self.with_host(node, |host| host.retire(now, grace));
    }

    /// The running processes of a node, ordered by their numbers.
    #[must_use]
    pub fn processes(&self, node: usize) -> Vec<ProcessId> {
        self.host(node).into_iter().flat_map(ProcessHost::actors).map(|(id, _)| id).collect()
    }

    /// Counts of the messages for processes of a node, since its start.
    #[must_use]
    pub fn process_traffic(&self, node: usize) -> ProcessTraffic {
        self.hosts[node].rest.processes.as_deref().map(Processes::traffic).unwrap_or_default()
    }

    /// Starts the processes of a node that has just started.
    pub(super) fn start_program(&mut self, number: usize) {
        let Some(program) = self.program.clone() else {
            return;
        };
        for (actor, options) in program(number, self.hosts[number].rest.starts) {
            self.spawn_with(number, actor, options);
        }
    }

    /// The process host of a node, if it has needed one since its start.
    pub(super) fn host(&self, number: usize) -> Option<&ProcessHost> {
        self.hosts[number].rest.processes.as_ref().map(|processes| &processes.host)
    }

    /// A live node and its processes. Creates the host if there is none.
    pub(super) fn processes_of(&mut self, number: usize) -> Option<(&Node, &mut Processes)> {
        let host = &mut self.hosts[number];
        let node = host.node.as_deref()?;
        host.has_processes = true;
        let processes = host.rest.processes.get_or_insert_with(|| {
            let mut processes = Box::new(Processes::new(self.now, node, self.mailbox));
            for (name, spawnable) in &self.spawnables {
                _ = processes.host.register_spawnable(name.clone(), spawnable.clone());
            }
            processes
        });
        Some((node, processes))
    }

    /// Changes the host of a live node, and does what follows from that.
    pub(super) fn with_host<R>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut ProcessHost) -> R,
    ) -> Option<R> {
        let result = change(&mut self.processes_of(number)?.1.host);
        self.poll_host(number);
        Some(result)
    }

    /// Gives an action to the host of a node. What the host returns is for the simulated application.
    pub(super) fn give_to_host(&mut self, number: usize, action: Action) {
        let Some((node, processes)) = self.processes_of(number) else { return };
        match processes.host.on_action(node, action) {
            Some(Action::Signal { process: Serial::NODE, signal }) => {
                self.on_node_signal(number, signal);
            }
            Some(Action::Serve(Request {
                reply_to,
                servant: Servant::Function(name),
                payload,
            })) => {
                let run = self.functions.get(&name).map(|function| function(&payload));
                let (after, result) = run.unwrap_or((Duration::ZERO, Err(Failure::NoFunction)));
                self.application_does(number, built_in::reply(reply_to, result), after);
            }
            _ => {}
        }
    }

    /// Handles all events of the host of a node, unless the node pauses.
    pub(super) fn poll_host(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(processes) = host.rest.processes.as_mut().filter(|_| !host.paused) else { return };
        if std::mem::replace(&mut processes.is_polled, true) {
            return;
        }
        let now = self.now;
        // The node may die in any of these steps.
        while let Some((node, processes)) = self.processes_of(number) {
            match processes.host.poll(now, node) {
                Some(HostEvent::Node(event)) => self.hand_over(number, event),
                Some(HostEvent::Ready(process)) => self.plan_turn(number, process),
                Some(HostEvent::Report { process, report }) => {
                    self.ask_checkers(|checker, world, found| {
                        checker.on_report(world, number, (process, &report), found);
                    });
                }
                Some(HostEvent::Stopped) => _ = self.command(number, Command::Stop),
                Some(_) => {}
                None => {
                    processes.is_polled = false;
                    if let Some(at) = processes.host.wake_at().filter(|at| *at < processes.wake) {
                        processes.wake = at;
                        self.plan_at(at, number, Serial::NODE);
                    }
                    return;
                }
            }
        }
    }

    fn plan_turn(&mut self, number: usize, process: Serial) {
        let Some(processes) = &mut self.hosts[number].rest.processes else { return };
        processes.turns += 1;
        let turn = processes.turns;
        let dice = |what| draw(self.options.seed, Label::Process, number as u64 + what, turn);
        let longest = match self.has_hasty_processes {
            true => HASTY,
            false if dice(1 << 40).is_multiple_of(16) => BUSY,
            false => SWIFT,
        };
        let after = between(dice(0), Duration::from_micros(1), longest);
        self.plan_at(self.now + after, number, process);
    }

    fn plan_at(&mut self, at: Instant, number: usize, process: Serial) {
        let node = number as u32;
        let life = self.hosts[number].rest.starts;
        self.queue.push(at, Happening::Process { node, life, serial: process.0 });
    }

    /// Plans the steps that were due while a node or its processes paused.
    pub(super) fn plan_overdue(&mut self, number: usize) {
        let Some(processes) = &mut self.hosts[number].rest.processes else { return };
        for process in std::mem::take(&mut processes.overdue) {
            self.plan_turn(number, process);
        }
        self.poll_host(number);
    }

    /// Lets a process take its next step. The number of the node itself stands for a timer of the host.
    pub(super) fn take_turn(&mut self, number: usize, life: u32, serial: Serial) {
        let host = &mut self.hosts[number];
        let (true, Some(node), Some(processes)) =
            (host.rest.starts == life, &host.node, &mut host.rest.processes)
        else {
            return;
        };
        if serial == Serial::NODE {
            if processes.wake <= self.now {
                processes.wake = Instant::FAR_FUTURE;
            }
            return self.poll_host(number);
        }
        if host.paused || processes.paused.contains(&serial) {
            return processes.overdue.push(serial);
        }
        let now = self.now;
        let process = ProcessId { serial, ..node.own_process() };
        if !self.checkers.is_empty()
            && let Some(input) = processes.host.peek(serial)
        {
            self.ask_checkers(|checker, world, found| {
                checker.on_input(world, number, (process, &input), found);
            });
        }
        self.with_host(number, |host| host.run(now, serial));
    }

    fn ask_checkers(&mut self, ask: impl Fn(&mut dyn Checker, &Self, &mut Vec<Violation>)) {
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        checkers.iter_mut().for_each(|checker| ask(&mut **checker, self, &mut found));
        self.checkers = checkers;
        self.violations.append(&mut found);
    }
}
