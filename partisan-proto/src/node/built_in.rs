//! The functions that every node provides. They are called like application functions, under
//! reserved names. Arguments and replies are encoded with postcard.
//!
//! | Function | Argument | Reply |
//! |---|---|---|
//! | [`WHEREIS`] | [`ProcessName`] | `Option<ProcessId>` |
//! | [`IS_ALIVE`] | [`ProcessId`] | `bool` |
//! | [`PROCESS_INFO`] | [`ProcessId`] | `Option<`[`Description`]`>` |
//! | [`PROCESSES`] | `()` | `Vec<ProcessId>` |
//! | [`SPAWN`] | [`SpawnRequest`] | [`ProcessId`] |
//! | [`TAGS`] | `()` | [`Tags`] |
//! | [`BROADCAST_TREE`] | [`NodeId`] of the root | [`TreePart`] |
//! | [`OVERVIEW`] | `()` | [`Overview`](crate::processes::overview::Overview) |
//! | [`FULL_OVERVIEW`] | `()` | the same and more, for [`Overview::read`](crate::processes::overview::Overview::read) |
//! | `partisan.previous_run`, for topic servers | `()` | the stored [`Incarnation`](crate::Incarnation) at the start |
//!
//! A driver passes each request for a reserved name to [`serve`].

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt::Display;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::interface::{Event, Lane, ProcessAct, ProcessInfo, Server, Signal, SpawnOptions};
use crate::messaging::broadcast::BroadcastTree;
use crate::processes::SESSION_TAG;
use crate::processes::behaviour::supervisor::Place;
use crate::processes::mailbox::Load;
pub use crate::processes::overview::details::FULL_OVERVIEW;
use crate::types::{
    Bounded, ExitReason, Failure, MAX_TAGS, NodeId, ProcessId, ProcessName, Reference, ReplyTo,
    Serial, SpecError, Tag, read_whole, write_whole,
};

/// Returns the incarnation in the snapshot that the node started from, or [`Incarnation::NONE`]
/// without one. Its argument is `()`.
pub(crate) const PREVIOUS_RUN: &str = "partisan.previous_run";
/// Finds the process that has a name (`whereis/1`).
pub const WHEREIS: &str = "partisan.whereis";
/// Returns whether a process is alive (`is_process_alive/1`).
pub const IS_ALIVE: &str = "partisan.is_alive";
/// Describes a process (`process_info/1`).
pub const PROCESS_INFO: &str = "partisan.process_info";
/// Lists all processes (`processes/0`).
pub const PROCESSES: &str = "partisan.processes";
/// Spawns a program that the node has registered (`spawn/4`).
pub const SPAWN: &str = crate::processes::call::oversize::SPAWN;
/// Returns the node's current tags.
pub const TAGS: &str = "partisan.tags";
/// Returns the node's eager and lazy links in a broadcast tree.
pub const BROADCAST_TREE: &str = "partisan.broadcast_tree";
/// Returns an overview of the application's activity on the node.
pub const OVERVIEW: &str = "partisan.overview";

/// The number of the monitor that a suspended process has on its spawner. It is free because
/// processes number their own monitors from 1.
const SPAWNER_MONITOR: u64 = 0;

/// The tags of one node, sorted.
pub type Tags = Bounded<Tag, MAX_TAGS>;

/// What a driver must do for a request.
#[derive(Debug)]
pub enum Served {
    /// Reply with this.
    Answer(Bytes),
    /// Spawn a process, as described in [`RemoteSpawn`].
    Spawn(SpawnRequest),
    /// Reply with the [`Overview`](crate::processes::overview::Overview) of the node, as
    /// [`Overview::write`](crate::processes::overview::Overview::write) encodes it.
    Overview,
}

/// Runs a built-in function. `tags` are the node's current tags, and `waiting` returns the number
/// of messages and requests in a process's mailbox.
///
/// # Errors
/// [`Failure::NoFunction`], [`Failure::NotUnderstood`]. The driver replies with the failure.
pub fn serve(
    node: &Node,
    name: &ProcessName,
    payload: &[u8],
    tags: &Tags,
    waiting: impl FnOnce(Serial) -> usize,
) -> Result<Served, Failure> {
    // Compare the whole identifier, because another incarnation may reuse the serial number.
    let info_of =
        |process: ProcessId| node.process(process.serial).filter(|info| info.process == process);

    let answer = match name.as_str() {
        WHEREIS => write_whole(&node.whereis(&read(payload)?)),
        IS_ALIVE => write_whole(&info_of(read(payload)?).is_some()),
        PROCESS_INFO => {
            let info = info_of(read(payload)?);
            write_whole(&info.map(|info| Description::new(info, waiting)))
        }
        PROCESSES => {
            read::<()>(payload)?;
            let all = node.processes().filter(|process| process.serial != Serial::NODE);
            write_whole(&all.collect::<Vec<_>>())
        }
        TAGS => read(payload).map(|()| write_whole(tags))?,
        PREVIOUS_RUN => read(payload).map(|()| write_whole(&node.previous_run))?,
        BROADCAST_TREE => {
            let BroadcastTree { eager, lazy, .. } = node.broadcast_tree(read(payload)?);
            write_whole(&TreePart { eager, lazy })
        }
        SPAWN => return read(payload).map(Served::Spawn),
        OVERVIEW | FULL_OVERVIEW => return read(payload).map(|()| Served::Overview),
        _ => return Err(Failure::NoFunction),
    };
    answer.map(Served::Answer).map_err(|_| Failure::AnswerTooLarge)
}

/// Sorts and deduplicates tags.
///
/// # Errors
/// [`SpecError::TooManyTags`].
pub fn tags(tags: impl IntoIterator<Item = Tag>) -> Result<Tags, SpecError> {
    let mut tags: Vec<Tag> = tags.into_iter().collect();
    tags.sort_unstable();
    tags.dedup();
    if tags.len() > MAX_TAGS {
        return Err(SpecError::TooManyTags { limit: MAX_TAGS });
    }
    Ok(Bounded::from_first(tags))
}

/// Returns the event with which the node itself replies to a request.
#[must_use]
pub fn reply(reply_to: ReplyTo, result: Result<Bytes, Failure>) -> Event {
    act(Serial::NODE, ProcessAct::Reply { reply_to, result })
}

/// The reply of [`PROCESS_INFO`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The process.
    pub process: ProcessId,
    /// The names under which it is registered, sorted.
    pub names: Vec<ProcessName>,
    /// Whether it traps exits.
    pub trap_exit: bool,
    /// The processes that it is linked to.
    pub links: Vec<ProcessId>,
    /// The processes that it monitors.
    pub monitors: Vec<Reference>,
    /// How many monitors watch it.
    pub watched_by: u64,
    /// How many of its timers are set.
    pub timers: u64,
    /// How many messages and requests wait in its mailbox.
    pub waiting: u64,
}

impl Description {
    fn new(info: ProcessInfo, waiting: impl FnOnce(Serial) -> usize) -> Self {
        let ProcessInfo { process, names, trap_exit, links, monitors, watched_by, timers } = info;
        Self {
            process,
            names,
            trap_exit,
            links,
            monitors: monitors.into_iter().map(|(_, target)| target.into()).collect(),
            watched_by: watched_by as u64,
            timers: timers.len() as u64,
            waiting: waiting(process.serial) as u64,
        }
    }
}

/// One node's links in the Plumtree broadcast tree of a given root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePart {
    /// The neighbors to which the node forwards full messages (eager push).
    pub eager: Vec<NodeId>,
    /// The neighbors to which the node sends only announcements (lazy push).
    pub lazy: Vec<NodeId>,
}

/// The argument of [`SPAWN`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpawnRequest {
    /// The name under which the node has registered the program.
    pub spawnable: ProcessName,
    /// The argument of the program.
    pub argument: Vec<u8>,
    /// The name of the new process.
    pub name: Option<ProcessName>,
    /// Whether it traps exits.
    pub trap_exit: bool,
    /// The limits of its mailbox, in messages and in bytes. `None` for the node's default.
    pub mailbox: Option<(u64, u64)>,
    /// Whether it starts suspended, until the spawner releases it: see [`RemoteSpawn`].
    pub held: bool,
}

impl SpawnRequest {
    /// Creates a request for a process with the default options.
    #[must_use]
    pub const fn new(spawnable: ProcessName, argument: Vec<u8>) -> Self {
        Self { spawnable, argument, name: None, trap_exit: false, mailbox: None, held: false }
    }

    /// A place that spawns a supervisor's child on `node` with this request. The child is linked to
    /// its supervisor before it runs, so it exits with it, and when their connection is lost.
    #[must_use]
    pub fn into_place(self, node: NodeId) -> Place {
        // A request always serializes.
        let payload = write_whole(&Self { held: true, ..self }).unwrap_or_default();
        let function = ProcessName::new(SPAWN).expect("the constant name is valid");
        Place::spawn(Server::Function(node, function), payload)
    }

    /// The options with which the driver spawns the process.
    #[must_use]
    pub fn options(&self) -> SpawnOptions {
        let name = self.name.clone();
        let trap_exit = self.trap_exit || self.held;
        SpawnOptions { name, trap_exit, ..SpawnOptions::default() }
    }

    /// The limit of the mailbox, if the spawner has set one.
    #[must_use]
    pub fn limit(&self) -> Option<Load> {
        let narrow = |count: u64| usize::try_from(count).unwrap_or(usize::MAX).max(1);
        let (messages, bytes) = self.mailbox?;
        Some(Load { messages: narrow(messages), bytes: narrow(bytes) })
    }
}

/// The state of a spawn that another node has requested.
///
/// A *held* process is suspended: it exists but does not run yet, so that its spawner can link to
/// it or monitor it first. It starts when the spawner sends it the exit signal `normal`. That
/// signal arrives after the link or monitor, because it uses the same channel. Any other exit
/// signal terminates the process, and so does the spawner's exit. The process traps exits until it
/// starts, so that the driver sees these signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteSpawn {
    reply_to: ReplyTo,
    trap_exit: bool,
    is_held: bool,
}

/// What a signal does to a held process.
#[derive(Debug, PartialEq, Eq)]
pub enum Release {
    /// Pass these events to the node, and then run the process.
    Start([Event; 2]),
    /// Terminate the process with this reason.
    End(ExitReason),
}

impl RemoteSpawn {
    /// Begins to serve a request.
    #[must_use]
    pub const fn new(reply_to: ReplyTo, request: &SpawnRequest) -> Self {
        Self { reply_to, trap_exit: request.trap_exit, is_held: request.held }
    }

    /// Whether the driver must give the signals of the process to [`RemoteSpawn::on_signal`]
    /// instead of running it.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        self.is_held
    }

    /// Returns the events to pass to the node after it has spawned the process.
    pub fn on_spawned(&self, process: ProcessId) -> impl Iterator<Item = Event> + use<> {
        let answer = write_whole(&process).map_err(|_| Failure::AnswerTooLarge);
        let number = SPAWNER_MONITOR;
        let target = self.reply_to.caller().into();
        let lane = Lane::default();
        let monitor = ProcessAct::Monitor { number, target, lane, tag: SESSION_TAG, alias: None };
        let monitor = self.is_held.then(|| act(process.serial, monitor));
        [reply(self.reply_to, answer)].into_iter().chain(monitor)
    }

    /// Returns the event that reports a failed spawn to the spawner.
    #[must_use]
    pub fn on_refused(&self, error: &dyn Display) -> Event {
        reply(self.reply_to, Err(Failure::Exited(ExitReason::from_text(&error.to_string()))))
    }

    /// Handles a signal to the held process. Returns `None` if the process stays suspended.
    #[must_use]
    pub fn on_signal(&self, process: Serial, signal: &Signal) -> Option<Release> {
        match signal {
            // The spawner's exit signal `normal` releases the process.
            Signal::Exit { from, reason: ExitReason::Normal }
                if *from == self.reply_to.caller() =>
            {
                let demonitor = ProcessAct::Demonitor { number: SPAWNER_MONITOR };
                let acts = [ProcessAct::TrapExit(self.trap_exit), demonitor];
                Some(Release::Start(acts.map(|one| act(process, one))))
            }
            Signal::Exit { reason, .. } | Signal::Down { number: SPAWNER_MONITOR, reason, .. } => {
                Some(Release::End(reason.clone()))
            }
            _ => None,
        }
    }

    /// Whether the events of a [`Release::Start`] that the node has not handled yet make this process
    /// stop trapping exits. The driver must then apply an exit signal itself, instead of delivering it.
    #[must_use]
    #[doc(hidden)]
    pub fn stops_trapping(process: Serial, pending: &[Event]) -> bool {
        pending.iter().any(|event| {
            matches!(event, Event::Process { process: owner, act }
                if *owner == process && **act == ProcessAct::TrapExit(false))
        })
    }
}

pub(super) fn act(process: Serial, act: ProcessAct) -> Event {
    Event::Process { process, act: Box::new(act) }
}

fn read<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, Failure> {
    read_whole(payload).map_err(|_| Failure::NotUnderstood)
}
