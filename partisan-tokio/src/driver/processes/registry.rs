//! The processes of a node, as its event loop manages them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use partisan_proto::interface::{Alias, Request, Servant};
use partisan_proto::types::Failure;
use partisan_proto::{
    Answer, Command, CommandError, Event, ExitReason, Instant, ProcessAct, ProcessId, ProcessName,
    Serial, Signal, Ticket,
};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tracing::Instrument;

use super::spawn::Task;
use super::stopping::Stopping;
use super::{Operation, ProcessState, QueuedOperation, Spawn, Start, reason_of};
use crate::api::process::ProcessInfo;
use crate::driver::calls::Ended;
use crate::driver::event_loop::EventLoop;
use crate::driver::rpc::HeldProcess;
use crate::io::simulated::{TaskKind, pausable};
use crate::types::error::NodeError;
use crate::types::id_hasher::BuildIdHasher;

/// A process that has not ended.
#[derive(Debug)]
pub(crate) struct ProcessEntry {
    pub(crate) state: Arc<ProcessState>,
    /// Most processes have none.
    names: Option<Box<Names>>,
    /// `None` for a process without a task.
    task: Option<AbortHandle>,
    /// Present while the process waits for its permission to start.
    held: Option<Box<HeldProcess>>,
}

/// Under what messages reach a process, besides its number.
#[derive(Debug, Default)]
struct Names {
    registered: BTreeSet<ProcessName>,
    /// The numbers of its aliases. Some may have ended already.
    aliases: BTreeSet<u64>,
}

impl ProcessEntry {
    fn names(&mut self) -> &mut Names {
        self.names.get_or_insert_default()
    }

    pub(crate) fn registered(&self) -> impl Iterator<Item = &ProcessName> {
        self.names.iter().flat_map(|names| &names.registered)
    }

    fn has_alias(&self, number: u64) -> bool {
        self.names.as_ref().is_some_and(|names| names.aliases.contains(&number))
    }
}

/// What to do when the core has answered a command of a process.
#[derive(Debug)]
enum Asked {
    Spawn(Box<Spawn>),
    Register(Serial, ProcessName, oneshot::Sender<Result<(), NodeError>>),
    Unregister(ProcessName, oneshot::Sender<Result<(), NodeError>>),
    Command(oneshot::Sender<Result<Answer, CommandError>>),
}

/// The processes of a node.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    pub(crate) entries: BTreeMap<Serial, ProcessEntry>,
    asked: HashMap<Ticket, Asked, BuildIdHasher>,
    tasks: JoinSet<()>,
    barriers: Vec<oneshot::Sender<()>>,
    pub(crate) stopping: Option<Stopping>,
}

impl Processes {
    /// When the present phase of the stop ends, once the node is stopping.
    pub(crate) fn stops_at(&self) -> Option<Instant> {
        self.stopping.as_ref().map(|stopping| stopping.stop.wake_at())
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
        let state = Arc::clone(&self.shared.own);
        let begin = partisan_proto::interface::SpawnOptions::default();
        self.spawn(Box::new(Spawn { state, begin, start: Start::Nothing }));
    }

    fn ask_core(&mut self, command: Command, asked: Asked) {
        let ticket = self.ticket();
        self.processes.asked.insert(ticket, asked);
        self.feed(Event::Command { ticket, command });
    }

    /// Performs an operation of a process.
    pub(crate) fn on_operation(&mut self, QueuedOperation { operation, held }: QueuedOperation) {
        self.held.push(held);
        match operation {
            Operation::Act(process, act) => {
                if let ProcessAct::Ended(reason) = &*act {
                    self.on_process_ended(process, reason);
                }
                let (aliased, begins) = (act.aliased(), begins_alias(&act));
                self.feed(Event::Process { process, act });
                if let Some(number) = aliased {
                    self.note_alias(process, number, begins);
                }
            }
            Operation::Command(command, reply) => self.ask_core(command, Asked::Command(reply)),
            Operation::Spawn(spawn) => self.spawn(spawn),
            Operation::Register(process, name, reply) => self.register(process, name, reply),
            Operation::Unregister(name, reply) => {
                let command = Command::Unregister(name.clone());
                self.ask_core(command, Asked::Unregister(name, reply));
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
        if self.shared.is_stopping() {
            self.refuse(spawn.start, CommandError::Stopping.into());
            return None;
        }
        // Before the core knows the process, since mailboxes use the same set of names.
        if let Some(name) = &spawn.begin.name
            && let Err(error) = self.shared.mailboxes.name(name.as_str(), &spawn.state.mailbox)
        {
            self.refuse(spawn.start, error);
            return None;
        }
        let (process, options) = (spawn.state.id.serial, spawn.begin.clone());
        let ticket = self.ticket();
        self.processes.asked.insert(ticket, Asked::Spawn(spawn));
        Some(Event::Command { ticket, command: Command::Spawn { process, options } })
    }

    fn refuse(&mut self, start: Start, error: NodeError) {
        // The replies may fail, since the caller may have stopped waiting.
        match start {
            Start::Nothing => tracing::error!(%error, "the node has no process of its own"),
            Start::Task(_, reply) => drop(reply.send(Err(error))),
            Start::Hand(_, reply) => drop(reply.send(Err(error))),
            Start::For { reply_to, .. } => {
                let failure = Failure::Exited(reason_of(&error.to_string()));
                self.answer_later(reply_to, Err(failure));
            }
        }
    }

    fn register(
        &mut self,
        process: Serial,
        name: ProcessName,
        reply: oneshot::Sender<Result<(), NodeError>>,
    ) {
        let Some(entry) = self.processes.entries.get(&process) else {
            let gone = CommandError::NoSuchProcess(process);
            return drop(reply.send(Err(gone.into())));
        };
        if let Err(error) = self.shared.mailboxes.name(name.as_str(), &entry.state.mailbox) {
            return drop(reply.send(Err(error)));
        }
        let command = Command::Register { name: name.clone(), process };
        self.ask_core(command, Asked::Register(process, name, reply));
    }

    /// Handles the core's answer to a command of a process.
    pub(crate) fn answered(&mut self, ticket: Ticket, result: Result<Answer, CommandError>) {
        let Some(asked) = self.processes.asked.remove(&ticket) else { return };
        let done = result.clone().map(|_| ()).map_err(NodeError::from);
        // The replies may fail, since the caller may have stopped waiting.
        match asked {
            Asked::Command(reply) => drop(reply.send(result)),
            Asked::Spawn(spawn) => self.spawned(*spawn, done),
            Asked::Register(process, name, reply) => {
                let entry = self.processes.entries.get_mut(&process);
                match (&done, entry) {
                    (Ok(()), Some(entry)) => _ = entry.names().registered.insert(name),
                    (_, Some(entry)) => {
                        self.shared.mailboxes.unname(name.as_str(), &entry.state.mailbox);
                    }
                    (_, None) => {}
                }
                let _ = reply.send(done);
            }
            Asked::Unregister(name, reply) => {
                if done.is_ok() {
                    self.unname(&name);
                }
                let _ = reply.send(done);
            }
        }
    }

    /// Updates the mailboxes when an alias with this number may have begun or ended. The core knows
    /// whether the alias is valid.
    fn note_alias(&mut self, process: Serial, number: u64, begins: bool) {
        let Some(entry) = self.processes.entries.get_mut(&process) else { return };
        if !begins && !entry.has_alias(number) {
            return;
        }
        let name = Alias { process: entry.state.id, number }.name();
        if self.core.whereis(&name).is_some() {
            entry.names().aliases.insert(number);
            self.shared.mailboxes.alias(&name, &entry.state.mailbox);
        } else if entry.names().aliases.remove(&number) {
            self.shared.mailboxes.unname(name.as_str(), &entry.state.mailbox);
        }
    }

    fn unname(&mut self, name: &ProcessName) {
        let holder = self.shared.mailboxes.whereis(name.as_str());
        if let Some(entry) = holder.and_then(|serial| self.processes.entries.get_mut(&serial)) {
            entry.names().registered.remove(name);
            self.shared.mailboxes.unname(name.as_str(), &entry.state.mailbox);
        }
    }

    fn spawned(&mut self, spawn: Spawn, done: Result<(), NodeError>) {
        let Spawn { state, begin, start } = spawn;
        if let Err(error) = done {
            if let Some(name) = begin.name {
                self.shared.mailboxes.unname(name.as_str(), &state.mailbox);
            }
            return self.refuse(start, error);
        }
        let serial = state.id.serial;
        if serial != Serial::NODE {
            self.shared.mailboxes.add_process(serial, &state.mailbox);
        }
        let mut entry = ProcessEntry { state, names: None, task: None, held: None };
        if let Some(name) = begin.name {
            entry.names().registered.insert(name);
        }
        self.processes.entries.insert(serial, entry);
        match start {
            Start::Nothing => {}
            Start::Task(task, reply) => {
                self.run_process(serial, task);
                let _ = reply.send(Ok(()));
            }
            Start::Hand(process, reply) => {
                // If the caller has stopped waiting, the process is dropped, which ends it.
                let _ = reply.send(Ok(*process));
            }
            Start::For { reply_to, code, process, held } => {
                let held = self.begin_for(reply_to, code, *process, held);
                if let Some(entry) = self.processes.entries.get_mut(&serial) {
                    entry.held = held.map(Box::new);
                }
            }
        }
        // This process was still being created when the others were told that the node is stopping.
        self.add_to_stop(serial);
    }

    pub(crate) fn run_process(&mut self, serial: Serial, task: Task) {
        let (network, kind) = (self.driver.config.network.as_ref(), TaskKind::Process(serial));
        let task = pausable(network, self.driver.me, kind, task.in_current_span());
        let task = self.processes.tasks.spawn(task);
        if let Some(entry) = self.processes.entries.get_mut(&serial) {
            entry.task = Some(task);
        }
    }

    /// Removes a process that has ended: messages do not reach it any more, and its task is
    /// aborted.
    pub(crate) fn on_process_ended(&mut self, process: Serial, reason: &ExitReason) {
        let Some(entry) = self.processes.entries.remove(&process) else { return };
        if let Some(stopping) = &mut self.processes.stopping {
            stopping.stop.on_ended(process);
        }
        let ProcessEntry { state, names, task, .. } = entry;
        let Names { registered, aliases } = names.map(|names| *names).unwrap_or_default();
        let aliases = aliases.into_iter().map(|number| Alias { process: state.id, number }.name());
        for name in registered.into_iter().chain(aliases) {
            self.shared.mailboxes.unname(name.as_str(), &state.mailbox);
        }
        self.shared.mailboxes.remove_process(process);
        state.end();
        self.ended.push(Ended::Process(process, reason.clone()));
        if let Some(task) = task {
            task.abort();
        }
    }

    pub(crate) fn signal(&mut self, process: Serial, signal: Signal) {
        if let Signal::Down { number, .. } = signal {
            self.note_alias(process, number, false);
        }
        let Some(entry) = self.processes.entries.get_mut(&process) else { return };
        match entry.held.take() {
            None => entry.state.signal(signal),
            Some(held) => {
                let held = self.signal_held(*held, &signal);
                if let Some(entry) = self.processes.entries.get_mut(&process) {
                    entry.held = held.map(Box::new);
                }
            }
        }
    }

    /// Runs a built-in function. Requests for all other servers do not come this way.
    pub(crate) fn serve(&mut self, Request { reply_to, servant, payload }: Request) {
        if let Servant::Function(name) = servant
            && let Err(failure) = self.run_built_in(reply_to, name.as_str(), &payload)
        {
            self.answer_later(reply_to, Err(failure));
        }
    }

    /// Whether this process runs on this node.
    pub(crate) fn is_running(&self, process: ProcessId) -> bool {
        let entry = self.processes.entries.get(&process.serial);
        entry.is_some_and(|entry| entry.state.id == process)
    }

    /// Information about a process of this node.
    pub(crate) fn process_info(&self, process: ProcessId) -> Option<ProcessInfo> {
        let entry = self.processes.entries.get(&process.serial)?;
        let known = self.core.process(process.serial).filter(|_| entry.state.id == process)?;
        Some(ProcessInfo::new(known, entry.state.mailbox.len()))
    }
}

/// Whether this operation creates an alias.
pub(crate) const fn begins_alias(act: &ProcessAct) -> bool {
    matches!(act, ProcessAct::Alias { .. } | ProcessAct::Monitor { alias: Some(_), .. })
}
