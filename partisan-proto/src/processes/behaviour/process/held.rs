//! Drains the inputs that a behavior has buffered ("held").
//!
//! A held input is *due* when the behavior is running and no handler is pending.

use super::{Behaviour, Engine, Phase, bytes_of};
use crate::interface::Signal;
use crate::processes::behaviour::Protocol;
use crate::processes::call::CallClass;
use crate::processes::envelope::{self, RequestKind};
use crate::processes::{Actor, ActorContext, Input};

impl<E: Engine> Behaviour<E> {
    /// Makes the caller responsible for draining held inputs with [`Behaviour::take_due_input`].
    /// By default they are all handled in one step, without a new clock reading between them.
    pub(crate) const fn pace(&mut self) {
        self.is_paced = true;
    }

    /// Whether a held input can be handled now.
    #[inline]
    pub(crate) fn has_due_input(&self) -> bool {
        !self.held.is_empty() && self.phase == Phase::Running && !self.engine.is_busy()
    }

    /// The input that [`Behaviour::take_due_input`] would handle.
    #[inline]
    pub(crate) fn due_input(&self) -> Option<&Input> {
        self.held.front().filter(|_| self.has_due_input())
    }

    /// Decodes the due input to find its call class. `None` if it would reach no handler.
    pub(crate) fn class_of_due_input(&self) -> Option<CallClass> {
        let Input::Request { payload, .. } = self.due_input()? else {
            return Some(CallClass::NO_CALL);
        };
        let RequestKind::Call(call) = envelope::request_kind(payload) else { return None };
        envelope::read::<<E::Protocol as Protocol>::Call>(call).ok().as_ref().map(CallClass::of)
    }

    /// Like [`Actor::handle`], but buffers an input instead of starting a handler for it.
    pub(crate) fn handle_later(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        if self.phase == Phase::Running && !self.engine.is_busy() && !self.is_buffer_full() {
            self.hold(cx, input);
        } else {
            self.handle(cx, input);
        }
    }

    /// Drops the timers that have fired but are not handled yet.
    pub(crate) fn drop_held_timers(&mut self) {
        self.held.retain(|input| !matches!(input, Input::Signal(Signal::Timer { .. })));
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
        // Drop the held signals of the timers, monitors and calls that the handler has canceled.
        for number in cx.revoked(mark) {
            self.held.retain(|input| !input.is_about(number));
        }
    }

    pub(super) fn drain_held(&mut self, cx: &mut ActorContext<'_>) {
        while !self.is_paced && self.has_due_input() && !cx.is_finishing() {
            self.take_due_input(cx);
        }
    }
}
