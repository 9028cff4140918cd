//! The processes of a node, as its event loop manages them.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use partisan_proto::driver::built_in::{Release, RemoteSpawn};
use partisan_proto::interface::{ProcessAct, SpawnOptions};
use partisan_proto::internals::host::caught;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{Serial, Target, Ticket};
use partisan_proto::{
    Answer, Command, CommandError, Event, ExitReason, Instant, ProcessId, ProcessName, Signal,
};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

use super::spawn::Task;
use super::stopping::Stopping;
use super::{Operation, ProcessState, QueuedOperation, Spawn, Start};
use crate::driver::calls::Ended;
use crate::driver::event_loop::{EventLoop, Reply};
use crate::driver::messaging::mailboxes::name_error;
use crate::io::{NodeActivity, TaskKind};
use crate::types::error::NodeError;
use crate::types::id_hasher::BuildIdHasher;
use crate::types::panics::{drop_contained, in_span};

/// A live process.
pub(crate) struct ProcessEntry {
    pub(crate) state: Arc<ProcessState>,
    /// `None` for a process without a task.
    task: Option<AbortHandle>,
    /// The task of a remotely spawned process, until the requesting node allows it to start.
    /// The lock only lets the core look at the entries.
    held: Option<Box<(Mutex<Task>, RemoteSpawn)>>,
}

/// The task of a supervised child. An abort takes effect only when its thread next yields, so the
/// supervisor must not learn of the exit before then, or it would start a second task.
struct SupervisedTask {
    child: ProcessId,
    supervisor: Serial,
    /// The supervisor's signals about the exit.
    deferred: Vec<Signal>,
}

/// The processes of a node.
#[derive(Default)]
pub(crate) struct Processes {
    pub(crate) entries: OrderedMap<Serial, ProcessEntry>,
    /// The pending commands of processes.
    pending: HashMap<Ticket, Reply, BuildIdHasher>,
    /// Remote spawn requests, deferred until the current actions have been performed.
    pub(crate) requested: Vec<Spawn>,
    tasks: JoinSet<()>,
    /// The supervised tasks that have not been dropped yet.
    supervised: OrderedMap<Serial, SupervisedTask>,
    barriers: Vec<oneshot::Sender<()>>,
    pub(crate) stopping: Option<Stopping>,
    /// When the connections must be closed, once that shutdown has said goodbye.
    pub(crate) shutdown_deadline: Option<Instant>,
}

impl Processes {
    /// When a shutdown in progress must be polled.
    pub(crate) fn stops_at(&self) -> Option<Instant> {
        Some(self.stopping.as_ref()?.stop.wake_at())
    }

    /// The state of a live process.
    pub(crate) fn state(&self, process: Serial) -> Option<Arc<ProcessState>> {
        self.entries.get(&process).map(|entry| Arc::clone(&entry.state))
    }

    /// Defers the supervisor's signals about the exit of `child` until its task is dropped.
    pub(crate) fn supervise_task(&mut self, child: ProcessId, supervisor: Serial) {
        self.supervised
            .insert(child.serial, SupervisedTask { child, supervisor, deferred: Vec::new() });
    }

    /// The aborted task whose exit this signal would report to its supervisor.
    fn aborted_task(&mut self, receiver: Serial, signal: &Signal) -> Option<&mut SupervisedTask> {
        let (Signal::Exit { from: child, .. }
        | Signal::Down { target: Target::Process(child), .. }) = signal
        else {
            return None;
        };
        let task = self.supervised.get_mut(&child.serial).filter(|task| task.child == *child)?;
        (task.supervisor == receiver && !self.entries.contains_key(&child.serial)).then_some(task)
    }

    /// Waits for a process's task to finish, and removes all that have finished.
    pub(crate) async fn reap(&mut self) {
        self.tasks.join_next().await;
        while self.tasks.try_join_next().is_some() {}
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Aborts all processes, and waits up to `grace` for their tasks to finish.
    pub(crate) async fn end_tasks(&mut self, grace: Duration) {
        end_tasks(mem::take(&mut self.tasks), grace).await;
    }

    /// Completes this turn's barriers. Call it once all earlier operations are done.
    pub(crate) fn complete_barriers(&mut self) {
        for barrier in self.barriers.drain(..) {
            // The task may have stopped waiting.
            let _ = barrier.send(());
        }
    }

    /// Fails all waits for signals, because the node has stopped.
    pub(crate) fn close(&mut self) {
        for entry in self.entries.values_mut() {
            entry.state.stop();
            drop_contained("a process", entry.held.take());
        }
    }
}

/// Aborts tasks, and waits up to `grace` for them to finish.
pub(crate) async fn end_tasks(mut tasks: JoinSet<()>, grace: Duration) {
    tasks.abort_all();
    let all = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(grace, all).await.is_err() {
        caught(|| tracing::warn!("a process or function blocks its thread and was left behind"));
    }
}

impl EventLoop {
    /// Creates the process on whose behalf handles make calls and set monitors.
    pub(crate) fn spawn_node_process(&mut self) {
        let own = Arc::clone(&self.driver.own);
        let supervisor = None;
        if let Err(error) = self.add_process(&own, SpawnOptions::default(), supervisor) {
            tracing::error!(%error, "the node has no process of its own");
        }
    }

    /// Performs an operation. Failed replies are ignored: the caller may have stopped waiting.
    pub(crate) fn on_operation(
        &mut self,
        QueuedOperation { operation, reservation }: QueuedOperation,
    ) {
        self.reservations.push(reservation);
        if matches!(operation, Operation::Spawn(_) | Operation::Register(..) | Operation::Run(_)) {
            // Perform pending exits first, because they free names that this operation may claim.
            self.perform_all();
        }

        match operation {
            Operation::Act(process, act) => self.act(process, act),
            Operation::Command(command, reply) => {
                let ticket = self.ticket();
                self.processes.pending.insert(ticket, reply);
                self.feed(Event::Command { ticket, command: *command });
            }
            Operation::Cast(cast, reply) => {
                let (sender, send) = *cast;
                _ = reply.send(self.queue_cast(sender, send));
            }
            Operation::Spawn(spawn) => self.spawn(*spawn),
            Operation::Register(process, name, reply) => {
                drop(reply.send(self.register(process, &name)));
            }
            Operation::Unregister(name, reply) => {
                let done = self.execute(Command::Unregister(name.clone()));
                self.update_name(&name);
                drop(reply.send(done.map_err(NodeError::from)));
            }
            Operation::Call(call, caller) => self.call(*call, caller),
            Operation::Run(job) => job.0(self),
            Operation::Wake => {}
            Operation::Barrier(reply) => self.processes.barriers.push(reply),
        }
    }

    /// Passes a process's operation to the core, and updates the directory if an alias changes.
    pub(crate) fn act(&mut self, process: Serial, act: Box<ProcessAct>) {
        if self.intercept(process, &act) {
            return;
        }
        if let ProcessAct::Ended(reason) = &*act {
            // Publish this before the exit, so that whoever sees the exit also sees the failure.
            if let Some(failed) =
                self.core.failed_supervisor().filter(|it| it.process.serial == process)
            {
                self.driver.death.failed_supervisor.send_replace(Some(failed.clone()));
            }
            self.on_process_ended(process, reason);
            self.on_task_dropped(process);
        }
        let event = Event::Process { process, act };
        let alias = self.driver.mailboxes.directory.read().changed_by(&event);
        self.feed(event);
        alias.inspect(|alias| self.update_name(alias));
    }

    /// Spawns a process after the current actions have been performed.
    pub(crate) fn spawn_later(&mut self, spawn: Spawn) {
        self.processes.requested.push(spawn);
    }

    pub(crate) fn spawn(&mut self, Spawn { state, begin, start }: Spawn) {
        let process = state.id.serial;
        let supervisor = None;

        match start {
            Start::Task(task, reply) => {
                // Do not register the process if the caller has stopped waiting.
                let added = match reply.is_closed() {
                    true => Err(NodeError::Stopped),
                    false => self.add_process(&state, begin, supervisor),
                };
                self.run_process(process, task);
                drop(reply.send(added));
            }
            Start::Attach(reply) if reply.is_closed() => {}
            Start::Attach(reply) => drop(reply.send(self.add_process(&state, begin, supervisor))),
            Start::For(task, spawn) => {
                match self.add_process(&state, begin, supervisor) {
                    Ok(()) => self.feedback.extend(spawn.on_spawned(state.id)),
                    Err(error) => self.feedback.push(spawn.on_refused(&error)),
                }

                // A held process starts only when a signal from its spawner releases it.
                match self.processes.entries.get_mut(&process) {
                    Some(entry) if spawn.is_held() => {
                        entry.held = Some(Box::new((Mutex::new(task), spawn)))
                    }
                    _ => self.run_process(process, task),
                }
            }
        }
    }

    /// Registers a process without starting it. On shutdown, its `supervisor` stops it.
    pub(crate) fn add_process(
        &mut self,
        state: &Arc<ProcessState>,
        options: SpawnOptions,
        supervisor: Option<Serial>,
    ) -> Result<(), NodeError> {
        if self.driver.host_status.is_stopping() || self.core.is_stopping() {
            return Err(CommandError::Stopping.into());
        }

        let process = state.id.serial;
        let name = options.name.as_ref();
        // The node's own process is not listed in the directory.
        if process != Serial::NODE {
            let mailbox = Arc::clone(&state.mailbox);
            let directory = &self.driver.mailboxes.directory;
            let is_of_library = mailbox.is_of_library();
            let added = directory.write().add(process, mailbox, name, supervisor, is_of_library);
            if let Some(name) = name {
                added.map_err(|refused| name_error(name.as_str(), refused))?;
                self.driver.machine.observe(NodeActivity::Named(name, Some(process)));
            }
        }

        let entry = ProcessEntry { state: Arc::clone(state), task: None, held: None };
        self.processes.entries.insert(process, entry);
        if let Err(error) = self.execute(Command::Spawn { process, options }) {
            self.on_process_ended(process, &ExitReason::NoProcess);
            return Err(error.into());
        }
        Ok(())
    }

    /// Spawns a process's task, or drops it if the process was rejected or has already exited.
    pub(crate) fn run_process(&mut self, serial: Serial, task: Task) {
        let Some(entry) = self.processes.entries.get_mut(&serial) else {
            caught(|| drop(task));
            return;
        };
        let task = in_span(self.driver.spans.of_process(), task);
        let task = self.driver.machine.task(TaskKind::Process(serial), task);
        entry.task = Some(self.processes.tasks.spawn(task));
    }

    pub(crate) fn register(
        &mut self,
        process: Serial,
        name: &ProcessName,
    ) -> Result<(), NodeError> {
        let claimed = self.driver.mailboxes.directory.write().claim(name, process);
        claimed.map_err(|refused| name_error(name.as_str(), refused))?;
        let done = self.execute(Command::Register { name: name.clone(), process });
        self.update_name(name);
        Ok(done?)
    }

    /// Forwards the core's reply to the process that sent the command.
    pub(crate) fn on_reply(&mut self, ticket: Ticket, result: Result<Answer, CommandError>) {
        _ = self.processes.pending.remove(&ticket).map(|reply| reply.send(result));
    }

    /// Syncs the directory with the core's current owner of a name or alias.
    fn update_name(&self, name: &ProcessName) {
        let holder = self.core.whereis(name).map(|process| process.serial);
        self.driver.mailboxes.directory.write().update(name, holder);
        self.driver.machine.observe(NodeActivity::Named(name, holder));
    }

    /// Removes a process that has exited: it receives no more messages, and its task is aborted.
    pub(crate) fn on_process_ended(&mut self, process: Serial, reason: &ExitReason) {
        let Some(entry) = self.processes.entries.remove(&process) else { return };
        if let Some(stopping) = &mut self.processes.stopping {
            stopping.stop.on_ended(process, entry.state.unhandled());
        }

        let ProcessEntry { state, task, held } = entry;
        caught(|| drop(held));
        self.driver.mailboxes.directory.write().remove(process);
        state.end();
        self.driver.machine.observe(NodeActivity::Ended(state.id, reason));
        self.ended.push(Ended::Process(process, reason.clone()));

        if let Some(task) = task {
            task.abort();
        }
    }

    fn on_task_dropped(&mut self, process: Serial) {
        let Some(task) = self.processes.supervised.remove(&process) else { return };
        task.deferred.into_iter().for_each(|signal| self.signal(task.supervisor, signal));
    }

    pub(crate) fn signal(&mut self, process: Serial, signal: Signal) {
        if let Some(task) = self.processes.aborted_task(process, &signal) {
            return task.deferred.push(signal);
        }

        // A `Down` signal may deactivate the alias that is tied to its monitor.
        let alias = self.driver.mailboxes.directory.read().ended_by(process, &signal);
        if let Some(alias) = alias {
            self.update_name(&alias);
        }

        // Race: the core has trapped an exit signal that arrived in one batch with the release.
        if let Signal::Exit { reason, .. } = &signal
            && RemoteSpawn::stops_trapping(process, &self.feedback)
        {
            if !reason.is_normal() {
                self.end_held(process, reason.clone());
            }
            return;
        }

        let Some(entry) = self.processes.entries.get_mut(&process) else { return };
        // A running process receives the signal. A held one is started or terminated by it.
        let Some((_, spawn)) = entry.held.as_deref() else {
            return entry.state.signal(signal);
        };
        match spawn.on_signal(process, &signal) {
            Some(Release::Start(events)) => {
                self.feedback.extend(events);
                if let Some(held) = entry.held.take() {
                    let (task, _) = *held;
                    self.run_process(process, task.into_inner());
                }
            }
            Some(Release::End(reason)) => self.end_held(process, reason),
            None => {}
        }
    }

    fn end_held(&mut self, process: Serial, reason: ExitReason) {
        self.on_process_ended(process, &reason);
        let act = Box::new(ProcessAct::Ended(reason));
        self.feedback.push(Event::Process { process, act });
    }
}
