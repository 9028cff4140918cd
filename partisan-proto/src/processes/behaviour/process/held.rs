//! Buffers ("holds") the inputs that a behavior cannot handle yet, and drains them.
//!
//! A held input is *due* when the behavior is running and no handler is pending.
//!
//! A behavior that does not run must empty its mailbox to find system requests. So the inputs beyond
//! its own limit count toward that of the mailbox, whose senders then wait.

use bytes::Bytes;

use super::{Behaviour, Engine, MAX_HELD_BYTES, Phase, bytes_of};
use crate::interface::Signal;
use crate::processes::behaviour::Protocol;
use crate::processes::call::CallClass;
use crate::processes::envelope::{self, RequestKind};
use crate::processes::mailbox::Load;
use crate::processes::process::stopping::{is_immediate_stop, is_queued_stop};
use crate::processes::{Actor, ActorContext, Input};
use crate::types::{Duration, Failure};

/// How many of the inputs beyond `max_held` one step handles.
const MAX_BATCH: u16 = 256;
/// How often a behavior with such inputs checks whether its output is still congested.
const CONGESTION_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn is_drain_timer(input: &Input) -> bool {
    matches!(input, Input::Signal(Signal::Timer { payload, .. }) if payload == envelope::DRAIN_TIMER)
}

impl<E: Engine> Behaviour<E> {
    /// Makes the caller responsible for draining held inputs with [`Behaviour::take_due_input`].
    /// By default many are handled in one step, without a new clock reading between them.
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
        self.revoked.trim(&mut self.held, Input::as_signal);
    }

    /// Handles the first held input, which must be due.
    pub(crate) fn take_due_input(&mut self, cx: &mut ActorContext<'_>) {
        self.take_held(cx, 0);
    }

    /// Removes the held input at this position, and dispatches it.
    fn take_held(&mut self, cx: &mut ActorContext<'_>, position: usize) {
        let Some(input) = self.held.remove(position) else { return };
        self.revoked.trim(&mut self.held, Input::as_signal);
        if !matches!(input, Input::Signal(_)) {
            self.statistics.held -= 1;
            self.holds_queued_stop =
                self.holds_queued_stop && !is_queued_stop(&input, cx.me().node);
        }
        self.held_bytes -= bytes_of(&input);
        self.held_requests -= u32::from(matches!(input, Input::Request { .. }));
        self.publish_excess(cx);

        let mark = cx.mark();
        self.dispatch(cx, input);
        // Drop the held signals of the timers, monitors and calls that the handler has canceled.
        for number in cx.revoked(mark) {
            self.revoked.revoke(number, &mut self.held, Input::as_signal);
        }
    }

    pub(super) fn drain_held(&mut self, cx: &mut ActorContext<'_>) {
        while !self.is_paced && self.has_due_input() && !cx.is_finishing() {
            if cx.has_exited() || cx.split_before_input(self.holds_parent_exit) {
                return;
            }

            // Inputs beyond `max_held` stand in for the mailbox, so backpressure applies to them.
            if self.statistics.held > self.max_held as u64 {
                if cx.is_congested || cx.schedule.batch == MAX_BATCH || self.has_drain_timer {
                    return self.set_drain_timer(cx);
                }
                cx.schedule.batch += 1;
            }
            self.take_due_input(cx);
        }

        // Race: a `Resume` arrived while its `Suspend` was still held behind a pending handler.
        while self.phase == Phase::Suspended
            && let Some(position) = self.first_system_input(cx)
        {
            self.take_held(cx, position);
        }
    }

    /// A timer is an urgent signal, so it arrives although the buffer is full.
    fn set_drain_timer(&mut self, cx: &mut ActorContext<'_>) {
        if !core::mem::replace(&mut self.has_drain_timer, true) {
            let delay = if cx.is_congested { CONGESTION_POLL_INTERVAL } else { Duration::ZERO };
            cx.send_after(delay, cx.me(), Bytes::from_static(envelope::DRAIN_TIMER));
        }
    }

    /// The position of the first held input that even a suspended behavior handles.
    fn first_system_input(&self, cx: &ActorContext<'_>) -> Option<usize> {
        self.held.iter().position(|input| {
            Self::system_request(input).is_some() || self.parent_exit_reason(cx, input).is_some()
        })
    }

    /// Buffers an input. Only a limit that the application has set refuses a request.
    pub(super) fn hold(&mut self, cx: &mut ActorContext<'_>, input: Input) {
        match &input {
            _ if is_immediate_stop(&input, cx.me().node) => {
                self.holds_parent_exit = true;
                return self.held.push_front(input);
            }
            _ if is_queued_stop(&input, cx.me().node) => {
                self.statistics.held += 1;
                self.holds_queued_stop = true;
            }
            Input::Request { reply_to, .. }
                if self.is_max_held_explicit && self.is_buffer_full() =>
            {
                return cx.refuse_request(*reply_to, Failure::Overloaded);
            }
            Input::Request { .. } => self.statistics.held += 1,
            Input::Message { .. } => {
                self.statistics.held += 1;
                if self.losses.is_none() {
                    self.losses.clone_from(cx.losses);
                }
            }
            Input::Signal(_) => {
                self.holds_parent_exit |= self.parent_exit_reason(cx, &input).is_some();
            }
        }

        self.held_requests += u32::from(matches!(input, Input::Request { .. }));
        self.held_bytes += bytes_of(&input);
        self.held.push_back(input);
        self.publish_excess(cx);
    }

    #[inline]
    pub(super) const fn is_buffer_full(&self) -> bool {
        self.statistics.held >= self.max_held as u64 || self.held_bytes >= MAX_HELD_BYTES
    }

    /// Tells the driver how much is buffered beyond the limit.
    #[inline]
    pub(super) const fn publish_excess(&self, cx: &mut ActorContext<'_>) {
        cx.buffered = Load {
            messages: (self.statistics.held as usize).saturating_sub(self.max_held),
            bytes: self.held_bytes.saturating_sub(MAX_HELD_BYTES),
        };
    }
}
