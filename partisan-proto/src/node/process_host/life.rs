//! The lifecycle of a host's processes: spawn and exit.

use alloc::borrow::Cow;
use alloc::boxed::Box;

use super::effects::Awaited;
use super::mailbox_map::Key;
use super::{HostEvent, Process, ProcessHost, State, next_serial};
use crate::interface::{Command, ProcessAct, Signal, SpawnOptions};
use crate::node::built_in::{Release, RemoteSpawn, act};
use crate::processes::behaviour::{Report, Severity};
use crate::processes::host::{Runner, caught};
use crate::processes::mailbox::Load;
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{CommandError, ExitReason, ProcessId, Serial};

/// Who requested a spawn, and is notified of its result.
#[derive(Debug)]
pub(super) enum Spawner {
    Application,
    /// The application, for a process without an actor: see [`ProcessHost::attach`].
    Attaching,
    Parent(Serial, SpawnOptions),
    Peer(RemoteSpawn, Option<Load>),
}

/// The placeholder actor of an attached process.
#[derive(Debug)]
struct NoActor;

impl Actor for NoActor {
    fn handle(&mut self, _: &mut ActorContext<'_>, _: Input) {}

    fn label(&self) -> Cow<'static, str> {
        "attached".into()
    }
}

impl ProcessHost {
    /// Spawns a process that runs an actor. If the node refuses it, [`HostEvent::NotSpawned`] comes
    /// before [`ProcessHost::poll`] returns `None`.
    pub fn spawn(&mut self, actor: Box<dyn Actor>, options: SpawnOptions) -> ProcessId {
        self.spawn_for(Spawner::Application, actor, options)
    }

    /// Like [`ProcessHost::spawn`], for a process without an actor. The application reads its
    /// inputs with [`ProcessHost::receive`], and acts on its behalf with [`ProcessHost::act`].
    pub fn attach(&mut self, options: SpawnOptions) -> ProcessId {
        self.spawn_for(Spawner::Attaching, Box::new(NoActor), options)
    }

    /// Terminates a process immediately, even if it traps exits. Its queued output is dropped, and
    /// the loss is reported.
    pub fn end(&mut self, process: Serial, reason: ExitReason) {
        if self.processes.contains_key(&process) {
            self.queue_event(act(process, ProcessAct::Ended(reason.clone())));
            self.remove(process, reason);
        }
    }

    pub(super) fn spawn_for(
        &mut self,
        spawner: Spawner,
        actor: Box<dyn Actor>,
        options: SpawnOptions,
    ) -> ProcessId {
        let serial = next_serial(&mut self.last_serial);
        self.add(serial, spawner, actor, options);
        self.id(serial)
    }

    /// Adds a process, and asks the node to accept it.
    pub(super) fn add(
        &mut self,
        process: Serial,
        spawner: Spawner,
        actor: Box<dyn Actor>,
        options: SpawnOptions,
    ) {
        if self.status.is_stopping() {
            // The actor's destructor is application code, and may panic.
            caught(|| drop(actor));
            return self.refuse(process, spawner, CommandError::Stopping);
        }

        let mut state = State::Spawning;
        let mut supervisor = None;
        let mut limit = None;
        match &spawner {
            Spawner::Application => {}
            Spawner::Attaching => state = State::Attached,
            Spawner::Parent(parent, _) => {
                supervisor = self.processes.get(parent).and_then(|entry| entry.runner.supervisor());
            }
            Spawner::Peer(_, requested_limit) => limit = *requested_limit,
        }

        let id = self.id(process);
        let name = options.name.as_ref();
        let limit = limit.unwrap_or(self.options.mailbox);
        let is_of_library = caught(|| actor.is_of_library()).unwrap_or(false);
        if let Err(refused) = self.mailboxes.add_process(id, limit, name, supervisor, is_of_library)
            && let Some(name) = name
        {
            caught(|| drop(actor));
            return self.refuse(process, spawner, refused.error(name.clone()));
        }

        let mut runner = Runner::new(actor, id, name);
        runner.set_time_of_day(self.time_of_day.clone());
        runner.set_rtt_estimator(self.rtt.clone());
        runner.set_names(self.node_names.clone());
        runner.share_losses(&self.mailboxes.losses);
        runner.share_status(&self.status);
        runner.promise_wakeups();

        let label = runner.label();
        let entry = Process { runner, label, state, is_ready: false, deadline: None };
        self.processes.insert(process, entry);
        self.command(Command::Spawn { process, options }, Awaited::Spawn(process, spawner));
    }

    /// Handles the node's reply to the spawn of a process.
    pub(super) fn on_spawned(
        &mut self,
        process: Serial,
        spawner: Spawner,
        result: Result<(), CommandError>,
    ) {
        if let Err(error) = result {
            self.forget(process);
            return self.refuse(process, spawner, error);
        }
        let state = match spawner {
            Spawner::Attaching => State::Attached,
            Spawner::Application | Spawner::Parent(..) => State::Starting,
            Spawner::Peer(spawn, _) => {
                self.events.extend(spawn.on_spawned(self.id(process)).map(HostEvent::Node));
                if spawn.is_held() { State::Held(Box::new(spawn)) } else { State::Starting }
            }
        };
        self.set_state(process, state);
    }

    /// Tells the spawner that its process was not spawned.
    fn refuse(&mut self, process: Serial, spawner: Spawner, error: CommandError) {
        let process = self.id(process);
        match spawner {
            Spawner::Application | Spawner::Attaching => {
                self.events.push_back(HostEvent::NotSpawned { process, error });
            }
            Spawner::Parent(parent, options) => {
                options.refused(process, error).for_each(|signal| self.signal(parent, signal));
            }
            Spawner::Peer(spawn, _) => self.queue_event(spawn.on_refused(&error)),
        }
    }

    fn set_state(&mut self, process: Serial, state: State) {
        self.processes.entry(process).and_modify(|entry| entry.state = state);
        self.schedule(process);
    }

    pub(super) fn signal(&mut self, process: Serial, signal: Signal) {
        // A suspended process does not receive its signals. They only start or terminate it.
        let Some(Process { state: State::Held(spawn), .. }) = self.processes.get(&process) else {
            return self.put(Key::Process(process), signal.into());
        };
        match spawn.on_signal(process, &signal) {
            Some(Release::Start(events)) => {
                self.events.extend(events.map(HostEvent::Node));
                self.set_state(process, State::Starting);
            }
            Some(Release::End(reason)) => self.end(process, reason),
            None => {}
        }
    }

    /// Removes a process that has exited, and notifies the driver.
    pub(super) fn remove(&mut self, process: Serial, reason: ExitReason) {
        let Some(entry) = self.forget(process) else { return };
        if let Some(report) = entry.runner.output().on_exit(&self.mailboxes.losses) {
            self.report(process, Box::new(report));
        }
        self.events.push_back(HostEvent::Ended { process: self.id(process), reason });
    }

    /// Removes a process with its mailbox and its deadline, and drops its actor.
    fn forget(&mut self, process: Serial) -> Option<Process> {
        if self.stop.is_some() {
            let unhandled = self.activity(process).map_or(0, |it| it.workload.casts as usize);
            self.stop.iter_mut().for_each(|stop| stop.on_ended(process, unhandled));
        }
        let mut entry = self.processes.remove(&process)?;
        // Ignore a panic in the actor's destructor, because the exit reason is already decided.
        _ = entry.runner.drop_actor(self.options.catch);
        self.mailboxes.remove_process(process);
        self.resumable.remove(&process);
        if let Some(at) = entry.deadline {
            self.deadlines.remove(&(at, process));
        }
        Some(entry)
    }

    pub(super) fn report(&mut self, process: Serial, report: Box<Report>) {
        match report.severity() {
            Severity::Progress => {}
            Severity::Warning => self.counters.warnings += 1,
            Severity::Error => self.counters.errors += 1,
        }
        if self.report_limit.admit(self.now, &report) {
            self.events.push_back(HostEvent::Report { process: self.id(process), report });
        }
    }
}
