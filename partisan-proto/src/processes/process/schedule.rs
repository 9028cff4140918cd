//! How an actor's work is divided into steps.

use core::{fmt, mem};

use super::{ActorContext, Effect};
use crate::interface::ProcessAct;

/// What the driver allows an actor, and what the current step has asked of the driver.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Schedule {
    /// Whether the driver continues a step that is split, and resumes a handler that yields.
    pub(crate) is_cooperative: bool,
    /// Whether the driver wants each buffered input in a part of its own.
    pub(crate) pacing: Pacing,
    /// Whether the actor waits for [`Actor::continue_step`](super::Actor::continue_step).
    pub(crate) is_split: bool,
    /// Whether this part continues a step, and has not handled a buffered input yet.
    pub(crate) is_fresh: bool,
    /// Whether the driver wakes an actor that waits for a full mailbox.
    pub(crate) wakes_offerers: bool,
    /// How many effects are known to hold no reply of this part of the step.
    pub(crate) scanned: u32,
    /// How many buffered inputs beyond its limit a behavior has handled, in all parts of the step.
    pub(crate) batch: u16,
    /// How many copies the step has offered to mailboxes.
    pub(crate) copies: u32,
}

/// When a behavior splits its step before each buffered input, so that a single-threaded driver can read
/// its clock and fire its timers in between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Pacing {
    #[default]
    Never,
    /// Unless it is asked to stop, because a kill between the parts would prevent `terminate`.
    UnlessStopping,
    /// The behavior holds a lease, so it must be killed in time.
    Always,
}

/// Tells an actor that another thread has ended its process, as a kill does. For drivers.
#[doc(hidden)]
pub trait ExitFlag: fmt::Debug + Send + Sync {
    /// Whether the process has exited.
    fn has_exited(&self) -> bool;
}

impl Schedule {
    /// Begins a step, or the next part of a split one, with this many effects not yet performed.
    #[inline]
    pub(crate) const fn begin(self, effects: usize) -> Self {
        Self {
            is_cooperative: self.is_cooperative,
            pacing: self.pacing,
            is_split: false,
            is_fresh: self.is_split,
            wakes_offerers: self.wakes_offerers,
            scanned: effects as u32,
            batch: if self.is_split { self.batch } else { 0 },
            copies: 0,
        }
    }
}

impl ActorContext<'_> {
    /// Whether the process was ended during this step. A loop over handlers must then stop, because a
    /// successor may already have its name or its lease.
    #[inline]
    pub(crate) fn has_exited(&self) -> bool {
        self.exit_flag.as_ref().is_some_and(|flag| flag.has_exited())
    }

    /// Splits the step before a buffered input, if the driver's [`Pacing`] or an earlier reply asks for that.
    /// Returns whether the actor must return now.
    #[inline]
    pub(crate) fn split_before_input(&mut self, holds_parent_exit: bool) -> bool {
        let is_paced = match self.schedule.pacing {
            // A kill between the parts of a step would keep a held exit signal from running `terminate`.
            Pacing::Never => return !holds_parent_exit && self.split_after_reply(),
            Pacing::UnlessStopping => !holds_parent_exit && !self.is_node_stopping(),
            Pacing::Always => true,
        };
        let is_split = is_paced && !mem::take(&mut self.schedule.is_fresh);
        self.schedule.is_split |= is_split;
        is_split
    }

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
