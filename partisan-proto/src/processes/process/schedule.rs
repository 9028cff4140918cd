//! How an actor's work is divided into steps.

use super::ActorContext;

/// What the driver allows an actor, and what the current step has asked of the driver.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Schedule {
    /// Whether the driver calls [`Actor::continue_step`](super::Actor::continue_step).
    pub(crate) can_split: bool,
    /// Whether the actor waits for that call.
    pub(crate) is_split: bool,
    /// Whether the driver resumes every handler that yields.
    pub(crate) can_yield: bool,
    /// How many copies the step has offered to mailboxes.
    pub(crate) copies: u32,
}

impl ActorContext<'_> {
    /// Asks the driver to perform the effects so far, and then to continue the step. Returns `false`
    /// if the actor must go on now instead.
    ///
    /// No step is split at a shutdown, because a kill between its parts would prevent `terminate`.
    #[inline]
    pub(crate) fn try_split_step(&mut self) -> bool {
        let can_split = self.schedule.can_split && !self.is_node_stopping();
        self.schedule.is_split |= can_split;
        can_split
    }

    /// Counts copies that the step has added to mailboxes, so that a run of them stays short.
    #[inline]
    pub(crate) fn count_copies(&mut self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.schedule.copies = self.schedule.copies.saturating_add(count);
    }
}
