//! A supervisor that gives up while nothing watches it is a failure of the whole node.
//!
//! The supervisor sends an exit signal to the node's own process, as the top supervisor of an OTP
//! application does to its master. It does so after its children have stopped, so each link that is
//! left belongs to a parent or another watcher.

use alloc::string::String;
use core::fmt;

use super::{ActorContext, Processes, SESSION_TAG};
use crate::interface::{Lane, ProcessAct};
use crate::types::{ExitReason, MAX_REASON, ProcessId, Serial};

/// The start of the exit reason with which a supervisor tells its node. The child's name follows.
const GAVE_UP: &[u8] = b"partisan.gave_up:";
/// Marks the number of a monitor that the library sets from a process of the application. Only the
/// number reaches the target's node.
const LIBRARY_MONITOR: u64 = 1 << 62;

/// A supervisor that has exceeded its restart intensity, and that no process or monitor of the
/// application was watching. Its children are gone, and nothing restarts them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct FailedSupervisor {
    /// The supervisor, which has exited.
    pub process: ProcessId,
    /// The name of the child that has failed too often.
    pub child: String,
}

impl fmt::Display for FailedSupervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the supervisor {} has given up on its child `{}`, and nothing restarts it; restart the \
             program, and give the supervisor a backoff to outlast such failures",
            self.process,
            self.child.escape_debug()
        )
    }
}

impl core::error::Error for FailedSupervisor {}

impl ActorContext<'_> {
    /// Tells the node that this supervisor exits because a child has failed too often.
    pub(crate) fn give_up_on(&mut self, child: &str) {
        let mut reason = [GAVE_UP, child.as_bytes()].concat();
        reason.truncate(MAX_REASON);
        if let Some(reason) = ExitReason::shutdown_with(&reason) {
            self.exit(ProcessId { serial: Serial::NODE, ..self.me() }, reason);
        }
    }

    /// Sets a monitor that only serves to clean up, so that the target does not count as watched.
    /// A broken lane does not fire it.
    pub(crate) fn monitor_for_cleanup(&mut self, target: ProcessId) -> u64 {
        let number = self.number() | LIBRARY_MONITOR;
        let target = target.into();
        self.act(ProcessAct::Monitor {
            number,
            target,
            lane: Lane::default(),
            tag: SESSION_TAG,
            alias: None,
        });
        number
    }
}

impl Processes {
    /// Handles the exit signal of a local process to the node's own process.
    pub(super) fn on_exit_to_node(&mut self, from: ProcessId, reason: &ExitReason) {
        let ExitReason::ShutdownWith(reason) = reason else { return };
        let Some(child) = reason.as_bytes().strip_prefix(GAVE_UP) else { return };
        if self.is_watched(from) {
            return;
        }
        // Keep the oldest, because a service stops only for one that it has started before it ran.
        if self.failed_supervisor.as_ref().is_none_or(|it| from.serial < it.process.serial) {
            let child = String::from_utf8_lossy(child).into_owned();
            self.failed_supervisor = Some(FailedSupervisor { process: from, child });
        }
    }

    /// Whether the application would learn of the exit of a local process.
    fn is_watched(&self, process: ProcessId) -> bool {
        let mut watchers = self.monitors.watchers_on(process.serial);
        self.monitors.linked_to(process.serial).next().is_some()
            || watchers.any(|(node, monitor)| {
                // Number 0 is the monitor of a suspended process on its spawner.
                let is_for_cleanup = monitor.number == 0 || monitor.number & LIBRARY_MONITOR != 0;
                let is_of_library = node == process.node && self.is_of_library(monitor.owner);
                !is_for_cleanup && !is_of_library
            })
    }
}
