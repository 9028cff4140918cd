//! The functions that every node provides.

use bytes::Bytes;
use partisan_proto::interface::Lane;
use partisan_proto::types::{Failure, ReplyTo, write_whole};
use partisan_proto::{
    BroadcastTree, Event, ExitReason, NodeId, ProcessAct, ProcessId, ProcessName, Serial, Signal,
    interface,
};
use serde::{Deserialize, Serialize};

use super::Code;
use crate::api::calls::RequestError;
use crate::api::process::{Process, SpawnOptions};
use crate::driver::event_loop::EventLoop;
use crate::driver::processes::{Spawn, Start, reason_of, run_to_exit};

pub(crate) const WHEREIS: &str = "partisan.whereis";
pub(crate) const IS_ALIVE: &str = "partisan.is_alive";
pub(crate) const PROCESS_INFO: &str = "partisan.process_info";
pub(crate) const PROCESSES: &str = "partisan.processes";
pub(crate) const SPAWN: &str = "partisan.spawn";
pub(crate) const TAGS: &str = "partisan.tags";
pub(crate) const BROADCAST_TREE: &str = "partisan.broadcast_tree";

/// A node's part of the tree by which the broadcasts of another one travel.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TreePart {
    /// The neighbors to which it passes them on.
    pub(crate) eager: Vec<NodeId>,
    /// The neighbors to which it only announces them.
    pub(crate) lazy: Vec<NodeId>,
}

/// A request to another node to spawn a process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SpawnRequest {
    /// The name under which the code is registered there.
    spawnable: ProcessName,
    argument: Vec<u8>,
    name: Option<ProcessName>,
    trap_exit: bool,
    mailbox: Option<(u64, u64)>,
    /// Whether the process must wait for permission to start.
    held: bool,
}

impl SpawnRequest {
    pub(crate) fn new(
        spawnable: &str,
        argument: &(impl Serialize + ?Sized),
        options: SpawnOptions,
        held: bool,
    ) -> Result<Self, RequestError> {
        let argument = write_whole(argument).map_err(RequestError::Encode)?.into();
        let wide = |(messages, bytes)| (messages as u64, bytes as u64);
        Ok(Self {
            spawnable: ProcessName::new(spawnable)?,
            argument,
            name: options.begin.name,
            trap_exit: options.begin.trap_exit,
            mailbox: options.mailbox.map(wide),
            held,
        })
    }
}

/// A process that another node has spawned and that has not started yet. So the process that
/// spawned it can link to it or monitor it before it runs.
///
/// It starts when the spawner sends the exit signal `normal`. That signal arrives after the link or
/// the monitor, because it uses the same channel. Any other exit signal ends the process, and so
/// does the end of the spawner. Until the start the process traps exits, so that the driver sees
/// these signals.
pub(crate) struct HeldProcess {
    code: Code,
    process: Process,
    trap_exit: bool,
    /// The number of the monitor on the spawner.
    monitor: u64,
    spawner: ProcessId,
}

impl std::fmt::Debug for HeldProcess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldProcess").field("spawner", &self.spawner).finish_non_exhaustive()
    }
}

impl EventLoop {
    /// Runs a function of the node itself, at once.
    pub(crate) fn run_built_in(
        &mut self,
        reply_to: ReplyTo,
        name: &str,
        payload: &[u8],
    ) -> Result<(), Failure> {
        let answer = match name {
            WHEREIS => {
                let name: ProcessName = read(payload)?;
                let serial = self.shared.mailboxes.whereis(name.as_str());
                let found = serial.map(|serial| ProcessId { serial, ..self.shared.own.id });
                postcard::to_allocvec(&found)
            }
            IS_ALIVE => postcard::to_allocvec(&self.is_running(read(payload)?)),
            PROCESS_INFO => postcard::to_allocvec(&self.process_info(read(payload)?)),
            PROCESSES => {
                read::<()>(payload)?;
                let all = self.shared.mailboxes.processes().into_iter();
                let all = all.map(|serial| ProcessId { serial, ..self.shared.own.id });
                postcard::to_allocvec(&all.collect::<Vec<_>>())
            }
            TAGS => {
                read::<()>(payload)?;
                postcard::to_allocvec(&*self.shared.tags.lock())
            }
            BROADCAST_TREE => {
                let BroadcastTree { eager, lazy, .. } = self.core.broadcast_tree(read(payload)?);
                postcard::to_allocvec(&TreePart { eager, lazy })
            }
            SPAWN => return self.spawn_for(reply_to, read(payload)?),
            _ => return Err(Failure::NoFunction),
        };
        let result = answer.map(Bytes::from).map_err(|_| Failure::AnswerTooLarge);
        self.answer_later(reply_to, result);
        Ok(())
    }

    /// Answers a request after the current actions are performed.
    pub(crate) fn answer_later(&mut self, reply_to: ReplyTo, result: Result<Bytes, Failure>) {
        self.act_later(Serial::NODE, ProcessAct::Reply { reply_to, result });
    }

    fn act_later(&mut self, process: Serial, act: ProcessAct) {
        self.feedback.push(Event::Process { process, act: Box::new(act) });
    }

    /// Spawns a process for another node.
    fn spawn_for(&mut self, reply_to: ReplyTo, request: SpawnRequest) -> Result<(), Failure> {
        let SpawnRequest { spawnable, argument, name, trap_exit, mailbox, held } = request;
        let code = self.shared.functions.code(&spawnable, &argument)?;
        let stopping = || Failure::Exited(reason_of("its node is stopping"));
        let node = self.handle().ok_or_else(stopping)?;
        let narrow = |count: u64| usize::try_from(count).unwrap_or(usize::MAX).max(1);
        let mailbox = mailbox.map(|(messages, bytes)| (narrow(messages), narrow(bytes)));
        let state = self.shared.new_process(node.id, self.shared.serial(), mailbox);
        let process = Process::new(node, state.clone());
        let begin =
            interface::SpawnOptions { name, trap_exit: trap_exit || held, ..Default::default() };
        let held = held.then(|| (trap_exit, state.number()));
        let start = Start::For { reply_to, code, process: Box::new(process), held };
        self.spawn_later(Spawn { state, begin, start });
        Ok(())
    }

    /// The core knows a process that another node has spawned: starts it, or returns it to wait for
    /// permission.
    pub(crate) fn begin_for(
        &mut self,
        reply_to: ReplyTo,
        code: Code,
        process: Process,
        held: Option<(bool, u64)>,
    ) -> Option<HeldProcess> {
        let id = process.id();
        let answer = postcard::to_allocvec(&id).map(Bytes::from);
        self.answer_later(reply_to, answer.map_err(|_| Failure::AnswerTooLarge));
        let Some((trap_exit, number)) = held else {
            self.run_process(id.serial, run_to_exit(process, code));
            return None;
        };
        let spawner = reply_to.caller();
        let (target, lane) = (spawner.into(), Lane::default());
        self.act_later(
            id.serial,
            ProcessAct::Monitor { number, target, lane, tag: 0, alias: None },
        );
        Some(HeldProcess { code, process, trap_exit, monitor: number, spawner })
    }

    /// Handles a signal to a process that has not started. Returns it if it still has to wait.
    pub(crate) fn signal_held(
        &mut self,
        held: HeldProcess,
        signal: &Signal,
    ) -> Option<HeldProcess> {
        let serial = held.process.id().serial;
        let reason = match signal {
            Signal::Exit { from, reason: ExitReason::Normal } if *from == held.spawner => {
                let HeldProcess { code, process, trap_exit, monitor, .. } = held;
                self.act_later(serial, ProcessAct::TrapExit(trap_exit));
                self.act_later(serial, ProcessAct::Demonitor { number: monitor });
                self.run_process(serial, run_to_exit(process, code));
                return None;
            }
            Signal::Exit { reason, .. } => reason,
            Signal::Down { number, reason, .. } if *number == held.monitor => reason,
            _ => return Some(held),
        };
        self.on_process_ended(serial, reason);
        self.act_later(serial, ProcessAct::Ended(reason.clone()));
        None
    }
}

fn read<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, Failure> {
    partisan_proto::types::read_whole(payload).map_err(|_| Failure::NotUnderstood)
}
