//! The processes of a node, as its event loop manages them.

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::built_in::Release;
use partisan_proto::{
    Answer, Command, CommandError, Event, ExitReason, Instant, ProcessAct, ProcessName, Serial,
    Signal, Ticket,
};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tracing::Instrument;

use super::spawn::Task;
use super::stopping::Stopping;
use super::{Operation, ProcessState, QueuedOperation, Spawn, Start};
use crate::driver::calls::Ended;
use crate::driver::event_loop::EventLoop;
use crate::driver::messaging::mailboxes::name_error;
use crate::io::{NodeActivity, TaskKind};
use crate::types::error::NodeError;
use crate::types::id_hasher::BuildIdHasher;

/// A process that has not ended.
#[derive(Debug)]
pub(crate) struct ProcessEntry {
    pub(crate) state: Arc<ProcessState>,
    /// `None` for a process without a task.
    task: Option<AbortHandle>,
    /// Present while the process waits for its permission to start.
    held: Option<Box<Start>>,
}

/// What to do when the core has answered a command of a process.
#[derive(Debug)]
enum PendingCommand {
    Spawn(Box<Spawn>),
    /// The command gives this name or takes it away.
    Name(ProcessName, oneshot::Sender<Result<(), NodeError>>),
    Command(oneshot::Sender<Result<Answer, CommandError>>),
}

/// The processes of a node.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    pub(crate) entries: BTreeMap<Serial, ProcessEntry>,
    pending: HashMap<Ticket, PendingCommand, BuildIdHasher>,
    tasks: JoinSet<()>,
    barriers: Vec<oneshot::Sender<()>>,
    pub(crate) stopping: Option<Stopping>,
}

impl Processes {
    /// When the present phase of the stop ends, once the processes of the node are asked to end.
    pub(crate) fn stops_at(&self) -> Option<Instant> {
        Some(self.stopping.as_ref()?.stop.as_ref()?.wake_at())
    }

    /// The state of a process that has not ended.
    pub(crate) fn state(&self, process: Serial) -> Option<Arc<ProcessState>> {
        self.entries.get(&process).map(|entry| Arc::clone(&entry.state))
    }

    /// Removes a task that has ended.
    pub(crate) async fn reap(&mut self) -> bool {
        self.tasks.join_next().await.is_some()
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Aborts all processes, and waits until they have ended, but not for longer than `grace`.
    pub(crate) async fn end_tasks(&mut self, grace: Duration) {
        end_tasks(mem::take(&mut self.tasks), grace).await;
    }

    /// Reports to waiting tasks that all operations before the end of this turn are done.
    pub(crate) fn pass_barriers(&mut self) {
        for barrier in self.barriers.drain(..) {
            // The task may have stopped waiting.
            let _ = barrier.send(());
        }
    }

    /// Ends all waits for signals, since none will come.
    pub(crate) fn close(&mut self) {
        for entry in self.entries.values() {
            entry.state.stop();
        }
    }
}

/// Aborts tasks, and waits until they have ended, but not for longer than `grace`.
pub(crate) async fn end_tasks(mut tasks: JoinSet<()>, grace: Duration) {
    tasks.abort_all();
    let all = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(grace, all).await.is_err() {
        tracing::warn!("a process or function blocks its thread and was left behind");
    }
}

impl EventLoop {
    /// Creates the process on whose behalf handles make calls and set monitors.
    pub(crate) fn spawn_own(&mut self) {
        let state = Arc::clone(&self.driver.own);
        let begin = partisan_proto::interface::SpawnOptions::default();
        self.spawn(Box::new(Spawn::new(state, begin, Start::Nothing)));
    }

    fn send_command(&mut self, command: Command, pending: PendingCommand) {
        let ticket = self.ticket();
        self.processes.pending.insert(ticket, pending);
        self.feed(Event::Command { ticket, command });
    }

    /// Performs an operation of a process.
    pub(crate) fn on_operation(
        &mut self,
        QueuedOperation { operation, reservation }: QueuedOperation,
    ) {
        self.reservations.push(reservation);
        match operation {
            Operation::Act(process, act) => {
                if let ProcessAct::Ended(reason) = &*act {
                    self.on_process_ended(process, reason);
                }
                let event = Event::Process { process, act };
                let alias = self.driver.mailboxes.directory.read().changed_by(&event);
                self.feed(event);
                alias.inspect(|alias| self.update_name(alias));
            }
            Operation::Command(command, reply) => {
                self.send_command(command, PendingCommand::Command(reply))
            }
            Operation::Spawn(spawn) => self.spawn(spawn),
            Operation::Register(process, name, reply) => self.register(process, name, reply),
            Operation::Unregister(name, reply) => {
                let command = Command::Unregister(name.clone());
                self.send_command(command, PendingCommand::Name(name, reply));
            }
            Operation::Call(call, caller) => self.call(*call, caller),
            Operation::Wake => {}
            Operation::Barrier(reply) => self.processes.barriers.push(reply),
        }
    }

    fn spawn(&mut self, spawn: Box<Spawn>) {
        if let Some(event) = self.spawning(spawn) {
            self.feed(event);
        }
    }

    /// As a spawn by a process of this node, but after the current actions are performed.
    pub(crate) fn spawn_later(&mut self, spawn: Spawn) {
        let event = self.spawning(Box::new(spawn));
        self.feedback.extend(event);
    }

    fn spawning(&mut self, spawn: Box<Spawn>) -> Option<Event> {
        if self.processes.stops_at().is_some() || self.core.is_stopping() {
            self.refuse(spawn.start, CommandError::Stopping.into());
            return None;
        }
        let (process, options) = (spawn.state.id.serial, spawn.begin.clone());
        if process != Serial::NODE {
            let (mailbox, name) = (Arc::clone(&spawn.state.mailbox), options.name.as_ref());
            let added = self.driver.mailboxes.directory.write().add(
                process,
                mailbox,
                name,
                spawn.supervisor,
            );
            if let Some((name, refused)) = name.zip(added.err()) {
                self.refuse(spawn.start, name_error(name.as_str(), refused));
                return None;
            }
            if let Some(name) = name {
                self.driver.machine.observe(NodeActivity::Named(name, Some(process)));
            }
        }
        let entry = ProcessEntry { state: Arc::clone(&spawn.state), task: None, held: None };
        self.processes.entries.insert(process, entry);
        let ticket = self.ticket();
        self.processes.pending.insert(ticket, PendingCommand::Spawn(spawn));
        Some(Event::Command { ticket, command: Command::Spawn { process, options } })
    }

    fn refuse(&mut self, start: Start, error: NodeError) {
        // The replies may fail, since the caller may have stopped waiting.
        match start {
            Start::Nothing => tracing::error!(%error, "the node has no process of its own"),
            Start::Task(_, reply) => drop(reply.send(Err(error))),
            Start::Attach(_, reply) => drop(reply.send(Err(error))),
            Start::For(_, spawn) => self.feedback.push(spawn.on_refused(&error)),
        }
    }

    fn register(
        &mut self,
        process: Serial,
        name: ProcessName,
        reply: oneshot::Sender<Result<(), NodeError>>,
    ) {
        let claimed = self.driver.mailboxes.directory.write().claim(&name, process);
        match claimed {
            Ok(()) => {
                let command = Command::Register { name: name.clone(), process };
                self.send_command(command, PendingCommand::Name(name, reply));
            }
            Err(refused) => drop(reply.send(Err(name_error(name.as_str(), refused)))),
        }
    }

    /// Handles the core's answer to a command of a process.
    pub(crate) fn on_reply(&mut self, ticket: Ticket, result: Result<Answer, CommandError>) {
        let Some(pending) = self.processes.pending.remove(&ticket) else { return };
        let done = result.clone().map(|_| ()).map_err(NodeError::from);
        // The replies may fail, since the caller may have stopped waiting.
        match pending {
            PendingCommand::Command(reply) => drop(reply.send(result)),
            PendingCommand::Spawn(spawn) => self.spawned(*spawn, done),
            PendingCommand::Name(name, reply) => {
                self.update_name(&name);
                let _ = reply.send(done);
            }
        }
    }

    /// Copies to the directory which process has a name or an alias.
    fn update_name(&self, name: &ProcessName) {
        let holder = self.core.whereis(name).map(|process| process.serial);
        self.driver.mailboxes.directory.write().update(name, holder);
        self.driver.machine.observe(NodeActivity::Named(name, holder));
    }

    fn spawned(&mut self, Spawn { state, start, .. }: Spawn, done: Result<(), NodeError>) {
        let serial = state.id.serial;
        let entry = self.processes.entries.get_mut(&serial);
        // Without an entry, the stop of the node has ended the process meanwhile.
        let entry = match done.and_then(|()| entry.ok_or_else(|| CommandError::Stopping.into())) {
            Ok(entry) => entry,
            Err(error) => {
                self.on_process_ended(serial, &ExitReason::NoProcess);
                return self.refuse(start, error);
            }
        };
        if let Start::For(_, spawn) = &start {
            self.feedback.extend(spawn.on_spawned(state.id));
            if spawn.is_held() {
                entry.held = Some(Box::new(start));
                return;
            }
        }
        self.start_process(serial, start);
    }

    fn start_process(&mut self, process: Serial, start: Start) {
        match start {
            Start::Nothing => {}
            Start::Task(task, reply) => {
                self.run_process(process, task);
                let _ = reply.send(Ok(()));
            }
            // If the caller has stopped waiting, the notifier is dropped, which ends the process.
            Start::Attach(notifier, reply) => drop(reply.send(Ok(notifier))),
            Start::For(task, _) => self.run_process(process, task),
        }
    }

    fn run_process(&mut self, serial: Serial, task: Task) {
        let task = self.driver.machine.task(TaskKind::Process(serial), task.in_current_span());
        let task = self.processes.tasks.spawn(task);
        if let Some(entry) = self.processes.entries.get_mut(&serial) {
            entry.task = Some(task);
        }
    }

    /// Removes a process that has ended: messages do not reach it any more, and its task is
    /// aborted.
    pub(crate) fn on_process_ended(&mut self, process: Serial, reason: &ExitReason) {
        let Some(entry) = self.processes.entries.remove(&process) else { return };
        if let Some(Stopping { stop: Some(stop), .. }) = &mut self.processes.stopping {
            stop.on_ended(process);
        }
        let ProcessEntry { state, task, .. } = entry;
        self.driver.mailboxes.directory.write().remove(process);
        state.end();
        self.driver.machine.observe(NodeActivity::Ended(state.id, reason));
        self.ended.push(Ended::Process(process, reason.clone()));
        if let Some(task) = task {
            task.abort();
        }
    }

    pub(crate) fn signal(&mut self, process: Serial, signal: Signal) {
        let alias = self.driver.mailboxes.directory.read().ended_by(process, &signal);
        alias.inspect(|alias| self.update_name(alias));
        let Some(entry) = self.processes.entries.get_mut(&process) else { return };
        let Some(Start::For(_, spawn)) = entry.held.as_deref() else {
            return entry.state.signal(signal);
        };
        match spawn.on_signal(process, &signal) {
            Some(Release::Start(events)) => {
                self.feedback.extend(events);
                if let Some(start) = entry.held.take() {
                    self.start_process(process, *start);
                }
            }
            Some(Release::End(reason)) => {
                self.on_process_ended(process, &reason);
                let act = Box::new(ProcessAct::Ended(reason));
                self.feedback.push(Event::Process { process, act });
            }
            None => {}
        }
    }
}
