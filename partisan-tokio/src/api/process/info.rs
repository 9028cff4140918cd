//! Information about a process.

use partisan_proto::types::Reference;
use partisan_proto::{ProcessId, ProcessName};
use serde::{Deserialize, Serialize};

/// Information about a process (`process_info/1`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessInfo {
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
