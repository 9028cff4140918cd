//! How an actor's work is divided into steps.

use core::mem;

use super::{ActorContext, Effect};
use crate::interface::ProcessAct;

/// What the driver allows an actor, and what the current step has asked of the driver.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Schedule {
    /// Whether the driver continues a step that is split, and resumes a handler that yields.
    pub(crate) is_cooperative: bool,
    /// Whether the actor waits for [`Actor::continue_step`](super::Actor::continue_step).
    pub(crate) is_split: bool,
    /// Whether the driver wakes an actor that waits for a full mailbox.
    pub(crate) wakes_offerers: bool,
    /// How many effects are known to hold no reply of this part of the step.
    pub(crate) scanned: u32,
    /// How many held inputs beyond its limit a behavior has handled, in all parts of the step.
    pub(crate) batch: u16,
    /// How many copies the step has offered to mailboxes.
    pub(crate) copies: u32,
}

impl Schedule {
    /// Begins a step, or the next part of a split one, with this many effects not yet performed.
    #[inline]
    pub(crate) const fn begin(self, effects: usize) -> Self {
        Self {
            is_cooperative: self.is_cooperative,
            is_split: false,
            wakes_offerers: self.wakes_offerers,
            scanned: effects as u32,
            batch: if self.is_split { self.batch } else { 0 },
            copies: 0,
        }
    }
}

impl ActorContext<'_> {
    /// Splits the step if it has replied, and if the driver allows that. The driver then
    /// may perform the effects so far, and continues the step. Returns whether the actor must return now.
    ///
    /// No step is split at a shutdown, because a kill between its parts would prevent `terminate`.
    #[inline]
    pub(crate) fn split_after_reply(&mut self) -> bool {
        let end = self.mark();
        let start = end.min(mem::replace(&mut self.schedule.scanned, end as u32) as usize);
        let is_reply = |effect: &Effect| matches!(effect, Effect::Act(ProcessAct::Reply { .. }));
        let is_split = self.schedule.is_cooperative
            && self.effects_since(start).iter().any(is_reply)
            && !self.is_node_stopping();
        self.schedule.is_split |= is_split;
        is_split
    }

    /// Counts copies that the step has added to mailboxes, so that a run of them stays short.
    #[inline]
    pub(crate) fn count_copies(&mut self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.schedule.copies = self.schedule.copies.saturating_add(count);
    }
}
