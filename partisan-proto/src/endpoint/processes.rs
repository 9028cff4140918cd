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
    /// Spawns a process that runs an actor, such as a server or a supervisor. It takes its steps inside
    /// [`Endpoint::poll_io`], so it must not block. With the feature `std` its panics are caught.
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

    /// Spawns a process that the application plays itself, with [`Endpoint::act`] and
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

    /// Lets an attached process do all that an actor can: call servers and functions, reply, send,
    /// monitor, link, set timers, and write or read [streams](crate::processes::streams). Its output for
    /// a slow receiver waits.
    ///
    /// # Errors
    /// `QueueFull` while too much output waits: try again at [`EndpointEvent::Writable`].
    /// `NoSuchProcess` if the process has ended or is not attached; a holder ends with its lease. `code`
    /// has not run then.
    pub fn act<R>(
        &mut self,
        now: Instant,
        process: ProcessId,
        code: impl FnOnce(&mut ActorContext<'_>) -> R,
    ) -> Result<R, CommandError> {
        self.set_time(now);
        if self.node.is_holder(process.serial) {
            self.read_clock();
            self.fire_timers();
        }
        let result = self.host.act(self.now, self.own(process)?, code);
        self.settle();
        result.inspect_err(|error| self.on_refused(error))
    }

    /// Takes the next message, request or signal of an attached process.
    pub fn receive(&mut self, process: ProcessId) -> Option<Input> {
        self.host.receive(self.own(process).ok()?).inspect(|_| self.on_room_made())
    }

    /// Ends a process of this node at once, whether or not it traps exits.
    pub fn end(&mut self, now: Instant, process: ProcessId, reason: ExitReason) {
        self.set_time(now);
        if let Ok(process) = self.own(process) {
            self.host.end(process, reason);
            self.on_room_made();
            self.settle();
        }
    }

    /// Offers a function that all nodes may call by name. It runs in the driver's thread, so it must be
    /// short. The [built-in functions](crate::built_in) are always there.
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

    /// Offers a program that all nodes may spawn here. `create` makes its actor from an argument.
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

    /// Removes a program. Its processes run on. Returns whether there was one with this name.
    pub fn unregister_spawnable(&mut self, name: &str) -> bool {
        self.host.unregister_spawnable(name)
    }

    /// Changes the tags that the node tells when it is asked for them.
    pub fn set_tags(&mut self, tags: Tags) {
        self.host.set_tags(tags);
    }

    /// The host of the processes, which tells what waits in each mailbox and counts what was dropped.
    #[must_use]
    pub const fn host(&self) -> &ProcessHost {
        &self.host
    }

    /// The number of a process, if it belongs to this run of this node.
    pub(super) fn own(&self, process: ProcessId) -> Result<Serial, CommandError> {
        let is_own = process == self.process_id(process.serial);
        is_own.then_some(process.serial).ok_or(CommandError::NoSuchProcess(process.serial))
    }

    pub(super) fn lives(&self, process: Serial) -> bool {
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

    /// A process has got an input, or has ended. Returns whether the endpoint plays it itself.
    fn on_news(&mut self, process: Serial) -> bool {
        let is_caller = self.requests.caller.is_some_and(|caller| caller.serial == process);
        self.requests.has_news |= is_caller;
        is_caller || self.group_sends.on_news(process)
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
        self.settle();
        self.not_spawned.take().map_or(Ok(process), Err)
    }

    pub(super) fn on_host_event(&mut self, event: HostEvent) {
        match event {
            HostEvent::Node(event) => {
                self.host.handle(&mut self.node, self.now, event, &mut self.out)
            }
            HostEvent::Ready(process) => {
                // A renewal must not wait behind the steps of the holders.
                let is_urgent = self.lease_server.as_ref().is_some_and(|(it, _)| *it == process);
                self.turns.on_ready(process, is_urgent);
            }
            HostEvent::Readable(Destination::Process(ProcessAt { serial, .. })) => {
                if !self.on_news(serial) {
                    self.events.announce(EndpointEvent::Inputs(self.process_id(serial)));
                }
            }
            HostEvent::Readable(mailbox) => self.events.announce(EndpointEvent::Messages(mailbox)),
            HostEvent::Report { process, report } => {
                self.events.offer(EndpointEvent::Report { process, report });
            }
            HostEvent::NotSpawned { error, .. } => self.not_spawned = Some(error),
            HostEvent::Ended { process, reason } => {
                if !self.on_news(process.serial) {
                    self.events.offer(EndpointEvent::Ended { process, reason });
                }
            }
            HostEvent::Stopped => {
                let stop = Event::Command { ticket: STOP_TICKET, command: Command::Stop };
                self.host.handle(&mut self.node, self.now, stop, &mut self.out);
                // The node would keep the connections of a peer that is leaving.
                let reason = CloseReason::Stopped;
                let close = |&connection| Action::Close { connection, reason, flush: true };
                self.out.actions.extend(self.connections.keys().map(close));
            }
        }
    }
}
