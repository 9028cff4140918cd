//! Two rules for the link between a process and the parent that has spawned it.
//!
//! - On threads, a parent can be killed while it asks for the spawn. The spawn then fails, because
//!   the link would have ended the new process.
//! - A shutdown stops a linked process at once, but a supervised parent only in its turn. So that
//!   exit does not end the parent, within the limits that `Stop` describes. But the parent no longer
//!   serves other nodes, because it could confirm work that only its helper would have done.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Processes;
use crate::interface::{Change, Context, Transport};
use crate::monitors::Input;
use crate::types::ordered::OrderedSet;
use crate::types::{ExitReason, Serial};

/// How many abnormal exits are remembered. A spawn is at most one turn of the driver late.
const MAX_FAILED: usize = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct Parents {
    /// The last processes that have exited abnormally.
    failed: VecDeque<Serial>,
    /// Whether the shutdown spares parents. `None` before it begins.
    can_spare: Option<bool>,
    /// The parents that have outlived a linked process because of the shutdown.
    spared: OrderedSet<Serial>,
    /// Those of them that the driver has not taken yet.
    new: Vec<Serial>,
}

impl Parents {
    pub(crate) const fn is_stopping(&self) -> bool {
        self.can_spare.is_some()
    }

    pub(crate) const fn on_stopping(&mut self, can_spare: bool) {
        self.can_spare = Some(can_spare);
    }

    pub(crate) fn spared(&self) -> impl Iterator<Item = Serial> {
        self.spared.iter().copied()
    }

    pub(crate) fn take_new(&mut self) -> Vec<Serial> {
        core::mem::take(&mut self.new)
    }

    pub(super) fn on_exit(&mut self, process: Serial, reason: &ExitReason) {
        self.spared.remove(&process);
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

    /// During a shutdown, unlinks a process from a supervised parent that its exit would end. The
    /// node recognizes a supervisor by the fact that it traps the exits of its children.
    pub(super) fn spare_parent(
        &mut self,
        cx: &mut Context<'_>,
        transport: &mut impl Transport,
        process: Serial,
    ) {
        let parent_of = |process| self.registry.running.get(&process)?.parent;
        let traps_exits =
            |process| self.registry.running.get(&process).is_some_and(|it| it.trap_exit);
        if self.parents.can_spare == Some(true)
            && let Some(parent) = parent_of(process)
            && !traps_exits(parent)
            && parent_of(parent).is_some_and(traps_exits)
        {
            let other = self.id(cx, parent);
            if self.monitors.is_linked(process, other) {
                self.feed(cx, transport, Input::Unlink { process, other });
                if self.parents.spared.insert(parent) {
                    self.parents.new.push(parent);
                    cx.change(Change::ParentSpared { process: parent });
                }
            }
        }
    }
}
