//! Drives the process hosts of simulated nodes, and schedules the steps of their processes.

use partisan_proto::driver::built_in;
use partisan_proto::driver::mailbox::Load;
use partisan_proto::driver::process_host::{HostEvent, ProcessHost, Spawnable};
use partisan_proto::interface::{Request, Servant, SpawnOptions};
use partisan_proto::processes::Actor;
use partisan_proto::types::{Failure, Serial};
use partisan_proto::{Action, Command, Duration, Instant, Node, ProcessId, ProcessName};

use super::process_host::{Function, ProcessTraffic, Processes, Program};
use super::{Checker, Happening, Violation, World};
use crate::draw::{Label, between, draw};

/// The usual maximum delay before a process handles its next input.
const MAX_STEP_DELAY: Duration = Duration::from_millis(2);
/// The maximum delay after [`World::hasten_processes`].
const MAX_FAST_STEP_DELAY: Duration = Duration::from_micros(10);
/// The maximum delay in the one step in 16 that simulates a busy process.
const MAX_BUSY_STEP_DELAY: Duration = Duration::from_millis(200);

impl World {
    /// Sets the processes that every node spawns whenever it starts, from now on.
    pub fn set_program(&mut self, program: Program) {
        self.program = Some(program);
    }

    /// Sets the capacity of process mailboxes, on nodes that have had no process since they
    /// started. The default is the same as in every driver. A small limit lets a test fill a
    /// mailbox with few messages.
    pub const fn set_mailbox(&mut self, limit: Load) {
        self.mailbox = limit;
    }

    /// From now on each process takes its next input within microseconds, as on an idle machine.
    pub(crate) const fn hasten_processes(&mut self) {
        self.has_fast_processes = true;
    }

    /// Registers a function that every node runs for requests to this name. Each node also serves
    /// the [`built_in`] functions.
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
        for processes in self.hosts.iter_mut().filter_map(|host| host.env.processes.as_mut()) {
            // The result is ignored, because the name was checked above.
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

    /// Says that a live node's application has registered all its names: see
    /// [`hold_until_started`](partisan_proto::config::ProcessConfig::hold_until_started). Until then, the
    /// node also holds the calls to the functions of [`World::register_function`].
    pub fn finish_startup(&mut self, node: usize) {
        self.with_host(node, ProcessHost::finish_startup);
    }

    /// Shuts a live node down gracefully: its processes have `grace` to exit, and then the node
    /// gets [`Command::Stop`].
    pub fn shut_down(&mut self, node: usize, grace: Duration) {
        let now = self.now;
        self.hosts[node].on_shutdown();
        self.with_host(node, |host| host.stop(now, grace));
    }

    /// Like [`World::shut_down`], but permanent: the node leaves its cluster once its processes
    /// have exited.
    pub fn retire(&mut self, node: usize, grace: Duration) {
        let now = self.now;
        self.hosts[node].on_shutdown();
        self.with_host(node, |host| host.retire(now, grace));
    }

    /// The running processes of a node, ordered by serial number.
    #[must_use]
    pub fn processes(&self, node: usize) -> Vec<ProcessId> {
        self.host(node).into_iter().flat_map(ProcessHost::actors).map(|(id, _)| id).collect()
    }

    /// Counts of the messages for processes of a node, since its start.
    #[must_use]
    pub fn process_traffic(&self, node: usize) -> ProcessTraffic {
        self.hosts[node].env.processes.as_deref().map(Processes::traffic).unwrap_or_default()
    }

    /// Starts the processes of a node that has just started.
    pub(super) fn start_program(&mut self, number: usize) {
        let Some(program) = self.program.clone() else {
            return;
        };
        for (actor, options) in program(number, self.hosts[number].env.starts) {
            self.spawn_with(number, actor, options);
        }
    }

    /// The process host of a node, if it has needed one since its start.
    pub(super) fn host(&self, number: usize) -> Option<&ProcessHost> {
        self.hosts[number].env.processes.as_ref().map(|processes| &processes.host)
    }

    /// A live node and its processes. Creates the host if there is none.
    pub(super) fn processes_of(&mut self, number: usize) -> Option<(&Node, &mut Processes)> {
        let host = &mut self.hosts[number];
        let node = host.node.as_deref()?;
        host.has_processes = true;
        let processes = host.env.processes.get_or_insert_with(|| {
            let mut processes = Box::new(Processes::new(self.now, node, self.mailbox));
            for (name, spawnable) in &self.spawnables {
                // The result is ignored, because `World::register_spawnable` checked the name.
                _ = processes.host.register_spawnable(name.clone(), spawnable.clone());
            }
            processes
        });
        Some((node, processes))
    }

    /// Applies `change` to the process host of a live node, then polls the host.
    pub(super) fn with_host<R>(
        &mut self,
        number: usize,
        change: impl FnOnce(&mut ProcessHost) -> R,
    ) -> Option<R> {
        let result = change(&mut self.processes_of(number)?.1.host);
        self.poll_host(number);
        Some(result)
    }

    /// Passes an action to a node's process host. The simulated application handles the actions
    /// that no process claims.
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
                self.schedule_application_event(number, built_in::reply(reply_to, result), after);
            }
            _ => {}
        }
    }

    /// Drains the events of a node's process host, unless the node is paused.
    pub(super) fn poll_host(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(processes) = host.env.processes.as_mut().filter(|_| !host.paused) else { return };
        // Handling an event polls the host again. The outer call's loop drains it instead.
        if std::mem::replace(&mut processes.is_polled, true) {
            return;
        }

        let now = self.now;
        // Look the node up again in each iteration, because any step may crash it.
        while let Some((node, processes)) = self.processes_of(number) {
            match processes.host.poll(now, node) {
                Some(HostEvent::Node(event)) => self.handle_event(number, event),
                Some(HostEvent::Ready(process)) => self.schedule_step(number, process),
                Some(HostEvent::Report { process, report }) => {
                    self.run_checkers(|checker, world, found| {
                        checker.on_report(world, number, (process, &report), found);
                    });
                }
                Some(HostEvent::Stopped) => _ = self.command(number, Command::Stop),
                Some(_) => {}
                None => {
                    // The host is drained. Schedule its timer, unless an earlier poll is pending.
                    processes.is_polled = false;
                    if let Some(at) = processes.host.wake_at().filter(|at| *at < processes.wake) {
                        processes.wake = at;
                        self.schedule_at(at, number, Serial::NODE);
                    }
                    return;
                }
            }
        }
    }

    fn schedule_step(&mut self, number: usize, process: Serial) {
        let Some(processes) = &mut self.hosts[number].env.processes else { return };
        processes.steps += 1;
        let turn = processes.steps;
        let random = |what| draw(self.options.seed, Label::Process, number as u64 + what, turn);
        // The offset `1 << 40` makes the choice of a busy step independent of the delay.
        let max_delay = match self.has_fast_processes {
            true => MAX_FAST_STEP_DELAY,
            false if random(1 << 40).is_multiple_of(16) => MAX_BUSY_STEP_DELAY,
            false => MAX_STEP_DELAY,
        };
        let after = between(random(0), Duration::from_micros(1), max_delay);
        self.schedule_at(self.now + after, number, process);
    }

    fn schedule_at(&mut self, at: Instant, number: usize, process: Serial) {
        let node = number as u32;
        let start_count = self.hosts[number].env.starts;
        self.queue.push(at, Happening::Process { node, life: start_count, serial: process.0 });
    }

    /// Reschedules the steps that came due while the node or its processes were paused.
    pub(super) fn schedule_overdue(&mut self, number: usize) {
        let Some(processes) = &mut self.hosts[number].env.processes else { return };
        for process in std::mem::take(&mut processes.overdue) {
            self.schedule_step(number, process);
        }
        self.poll_host(number);
    }

    /// Runs one step of a process. [`Serial::NODE`] stands for a timer of the process host.
    pub(super) fn on_process_due(&mut self, number: usize, start_count: u32, serial: Serial) {
        let host = &mut self.hosts[number];
        // Ignore a step that was scheduled before the node crashed or restarted.
        if host.env.starts != start_count {
            return;
        }
        let (Some(node), Some(processes)) = (&host.node, &mut host.env.processes) else { return };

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
            self.run_checkers(|checker, world, found| {
                checker.on_input(world, number, (process, &input), found);
            });
        }
        self.with_host(number, |host| host.run(now, serial));
    }

    fn run_checkers(&mut self, ask: impl Fn(&mut dyn Checker, &Self, &mut Vec<Violation>)) {
        let mut checkers = std::mem::take(&mut self.checkers);
        let mut found = Vec::new();
        checkers.iter_mut().for_each(|checker| ask(&mut **checker, self, &mut found));
        self.checkers = checkers;
        self.violations.append(&mut found);
    }
}
