//! When a behaviour takes the inputs that it has put aside.

use super::{Behaviour, Engine, Phase, bytes_of};
use crate::processes::{ActorContext, Input};

impl<E: Engine> Behaviour<E> {
    /// Leaves it to the caller to give the behaviour its held inputs, by [`Behaviour::take_due_input`].
    /// Otherwise it takes all of them in one step, on one time.
    pub(crate) const fn pace(&mut self) {
        self.is_paced = true;
    }

    /// Whether a held input can be handled now.
    #[inline]
    pub(crate) fn has_due_input(&self) -> bool {
        !self.held.is_empty() && self.phase == Phase::Running && !self.engine.is_busy()
    }

    /// Handles the first held input, which must be due.
    pub(crate) fn take_due_input(&mut self, cx: &mut ActorContext<'_>) {
        let Some(input) = self.held.pop_front() else { return };
        if !matches!(input, Input::Signal(_)) {
            self.statistics.held -= 1;
        }
        self.held_bytes -= bytes_of(&input);
        self.held_requests -= u32::from(matches!(input, Input::Request { .. }));
        let mark = cx.mark();
        self.dispatch(cx, input);
        for number in cx.revoked(mark) {
            self.held.retain(|input| !input.is_about(number));
        }
    }

    pub(super) fn take_held(&mut self, cx: &mut ActorContext<'_>) {
        while !self.is_paced && self.has_due_input() && !cx.is_finishing() {
            self.take_due_input(cx);
        }
    }
}
