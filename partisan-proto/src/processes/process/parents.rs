//! A parent that has failed cannot spawn a linked process.
//!
//! On threads, a parent can be killed while it asks for the spawn. The spawn then fails, because the link would have
//! ended the new process.

use alloc::collections::VecDeque;

use super::Processes;
use crate::types::{ExitReason, ProcessId, Serial};

/// How many abnormal exits are remembered. A spawn is at most one turn of the driver late.
const MAX_FAILED: usize = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct Parents {
    /// The last processes that have exited abnormally.
    failed: VecDeque<Serial>,
}

impl Parents {
    pub(super) fn on_exit(&mut self, process: Serial, reason: &ExitReason) {
        if reason.is_normal() {
            return;
        }
        if self.failed.len() == MAX_FAILED {
            self.failed.pop_front();
        }
        self.failed.push_back(process);
    }
}

impl Processes {
    pub(super) fn has_failed(&self, parent: Serial) -> bool {
        !self.registry.running.contains_key(&parent) && self.parents.failed.contains(&parent)
    }

    /// The process that has spawned this one, if they are still linked.
    pub(crate) fn linked_parent(&self, process: ProcessId) -> Option<Serial> {
        let parent = self.registry.running.get(&process.serial)?.parent?;
        self.monitors.is_linked(parent, process).then_some(parent)
    }
}
