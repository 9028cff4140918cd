//! The processes and functions of the application. The [`ProcessHost`] runs them.

use alloc::boxed::Box;
use alloc::sync::Arc;

use bytes::Bytes;

use super::{Endpoint, EndpointEvent, STOP_TICKET};
use crate::interface::{Action, Command, Event, SpawnOptions};
use crate::node::built_in::Tags;
use crate::node::process_host::{HostEvent, ProcessHost};
use crate::processes::host::NameRefused;
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{
    CloseReason, CommandError, ExitReason, Failure, Instant, ProcessId, ProcessName, Serial,
};
use crate::wire::{Destination, ProcessAt};

/// Processes and functions.
impl Endpoint {
    /// Spawns a process that runs an actor, such as a server or a supervisor. The actor runs inside
    /// [`Endpoint::poll_io`], so it must not block. With the `std` feature its panics are caught.
    ///
    /// # Errors
    /// The name is taken, too many processes run, or the node is stopping.
    pub fn spawn(
        &mut self,
        now: Instant,
        actor: impl Actor + 'static,
        options: SpawnOptions,
    ) -> Result<ProcessId, CommandError> {
        self.spawn_boxed(now, Box::new(actor), options)
    }

    /// Spawns a process that the application drives itself, with [`Endpoint::act`] and
    /// [`Endpoint::receive`].
    ///
    /// # Errors
    /// As [`Endpoint::spawn`].
    pub fn attach(
        &mut self,
        now: Instant,
        options: SpawnOptions,
    ) -> Result<ProcessId, CommandError> {
        let process = self.host.attach(options);
        self.confirm_spawn(now, process)
    }

    /// Runs `code` on behalf of an attached process. It can do anything that an actor can: call
    /// servers and functions, reply, send, monitor, link, set timers, and use
    /// [streams](crate::processes::streams). Output for a slow receiver is buffered.
    ///
    /// # Errors
    /// - `QueueFull` if too much output is buffered. Retry at [`EndpointEvent::Writable`].
    /// - `NoSuchProcess` if the process has exited or is not attached. A lease holder is killed
    ///   when it loses its lease.
    ///
    /// In both cases `code` is not run.
    pub fn act<R>(
        &mut self,
        now: Instant,
        process: ProcessId,
        code: impl FnOnce(&mut ActorContext<'_>) -> R,
    ) -> Result<R, CommandError> {
        self.set_time(now);
        // Fire due timers first, so that a holder whose lease has expired is killed before it acts.
        if self.node.is_holder(process.serial) {
            self.read_clock();
            self.fire_timers();
        }
        let result = self.host.act(self.now, self.local_serial(process)?, code);
        self.run_to_completion();
        result.inspect_err(|error| self.on_refused(error))
    }

    /// Takes the next message, request or signal of an attached process.
    pub fn receive(&mut self, process: ProcessId) -> Option<Input> {
        self.host.receive(self.local_serial(process).ok()?).inspect(|_| self.on_capacity_freed())
    }

    /// Terminates a local process immediately, even if it traps exits.
    pub fn end(&mut self, now: Instant, process: ProcessId, reason: ExitReason) {
        self.set_time(now);
        if let Ok(process) = self.local_serial(process) {
            self.host.end(process, reason);
            self.on_capacity_freed();
            self.run_to_completion();
        }
    }

    /// Registers a function that any node may call by name. It runs on the driver's thread, so it
    /// must return quickly. The [built-in functions](crate::driver::built_in) are always available.
    ///
    /// # Errors
    /// The name is reserved, or another function has it.
    pub fn register_function(
        &mut self,
        name: ProcessName,
        function: impl FnMut(Bytes) -> Result<Bytes, Failure> + Send + 'static,
    ) -> Result<(), NameRefused> {
        self.host.register_function(name, Box::new(function))
    }

    /// Removes a function. Returns whether there was one with this name.
    pub fn unregister_function(&mut self, name: &str) -> bool {
        self.host.unregister_function(name)
    }

    /// Registers a program that any node may spawn here. `create` builds its actor from an
    /// argument.
    ///
    /// # Errors
    /// The name is reserved, or another program has it.
    pub fn register_spawnable(
        &mut self,
        name: ProcessName,
        create: impl Fn(&[u8]) -> Result<Box<dyn Actor>, Failure> + Send + Sync + 'static,
    ) -> Result<(), NameRefused> {
        self.host.register_spawnable(name, Arc::new(create))
    }

    /// Removes a program, and returns whether it existed. Its processes keep running.
    pub fn unregister_spawnable(&mut self, name: &str) -> bool {
        self.host.unregister_spawnable(name)
    }

    /// Says that the application has registered all its names. With
    /// [`hold_until_started`](crate::config::ProcessConfig::hold_until_started), the node stops holding
    /// what peers send to other names. Otherwise this does nothing.
    pub fn finish_startup(&mut self, now: Instant) {
        self.set_time(now);
        self.host.finish_startup();
        self.run_to_completion();
    }

    /// Sets the tags that the node returns when it is queried for them, and has in each roster.
    pub fn set_tags(&mut self, tags: Tags) {
        self.host.set_tags(tags);
        self.refresh_roster_tags();
    }

    /// The process host, for inspecting mailbox sizes and counters of dropped messages.
    #[must_use]
    pub const fn host(&self) -> &ProcessHost {
        &self.host
    }

    /// The serial number of a process, if it belongs to the current incarnation of this node.
    pub(super) fn local_serial(&self, process: ProcessId) -> Result<Serial, CommandError> {
        let is_local = process == self.process_id(process.serial);
        is_local.then_some(process.serial).ok_or(CommandError::NoSuchProcess(process.serial))
    }

    pub(super) fn is_alive(&self, process: Serial) -> bool {
        self.host.waiting(&Destination::of(&self.process_id(process).into())).is_some()
    }

    pub(super) fn spawn_boxed(
        &mut self,
        now: Instant,
        actor: Box<dyn Actor>,
        options: SpawnOptions,
    ) -> Result<ProcessId, CommandError> {
        let process = self.host.spawn(actor, options);
        self.confirm_spawn(now, process)
    }

    /// Handles an input or the exit of a process. Returns whether it is internal to the endpoint.
    fn on_process_activity(&mut self, process: Serial) -> bool {
        let is_caller = self.requests.caller.is_some_and(|caller| caller.serial == process);
        self.requests.has_activity |= is_caller;
        is_caller || self.group_sends.on_process_activity(process)
    }

    fn process_id(&self, serial: Serial) -> ProcessId {
        ProcessId { serial, ..self.node.own_process() }
    }

    fn confirm_spawn(
        &mut self,
        now: Instant,
        process: ProcessId,
    ) -> Result<ProcessId, CommandError> {
        self.set_time(now);
        self.run_to_completion();
        self.spawn_error.take().map_or(Ok(process), Err)
    }

    pub(super) fn on_host_event(&mut self, event: HostEvent) {
        match event {
            HostEvent::Node(event) => {
                self.host.handle(&mut self.node, self.now, event, &mut self.out)
            }
            HostEvent::Ready(process) => {
                // The lease server goes first, so that busy lease holders cannot delay a renewal.
                let is_urgent =
                    self.lease_server.as_ref().is_some_and(|(server, _)| *server == process);
                self.turns.on_ready(process, is_urgent);
            }
            HostEvent::Readable(Destination::Process(ProcessAt { serial, .. })) => {
                if !self.on_process_activity(serial) {
                    self.events.announce(EndpointEvent::Inputs(self.process_id(serial)));
                }
            }
            HostEvent::Readable(mailbox) => self.events.announce(EndpointEvent::Messages(mailbox)),
            HostEvent::Report { process, report } => {
                self.events.offer(EndpointEvent::Report { process, report });
            }
            HostEvent::NotSpawned { error, .. } => self.spawn_error = Some(error),
            HostEvent::Ended { process, reason } => {
                if !self.on_process_activity(process.serial) {
                    self.events.offer(EndpointEvent::Ended { process, reason });
                }
            }
            HostEvent::Stopped => {
                let stop = Event::Command { ticket: STOP_TICKET, command: Command::Stop };
                self.host.handle(&mut self.node, self.now, stop, &mut self.out);

                // Close everything here, because the node keeps the connections of a leaving peer.
                let reason = CloseReason::Stopped;
                let close = |&connection| Action::Close { connection, reason, flush: true };
                self.out.actions.extend(self.connections.keys().map(close));
            }
        }
    }
}
