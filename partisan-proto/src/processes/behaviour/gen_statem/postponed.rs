//! The events that a state machine has postponed.

use alloc::collections::VecDeque;
use core::{fmt, mem};

use super::{Event, GenStatem};
use crate::processes::ActorContext;
use crate::processes::call::Take;
use crate::types::{Failure, ReplyTo};

/// Calls with a timeout are rejected once this many bytes are postponed.
const MAX_CALL_BYTES: usize = 64 << 20;
/// The machine exits if more than this many bytes are postponed.
const MAX_BYTES: usize = 256 << 20;

/// The postponed events, the oldest first.
pub(super) struct Postponed<M: GenStatem> {
    events: VecDeque<Queued<M>>,
    bytes: usize,
}

/// An event, with the size of its encoded payload.
pub(super) struct Queued<M: GenStatem> {
    pub(super) event: Event<M>,
    pub(super) bytes: usize,
    pub(super) has_timeout: bool,
}

impl<M: GenStatem> Postponed<M> {
    pub(super) const fn new() -> Self {
        Self { events: VecDeque::new(), bytes: 0 }
    }

    /// Postpones an event, after evicting the oldest calls if their callers have stopped waiting.
    ///
    /// At the limits, a call with a timeout is rejected, so that a load spike cannot terminate the
    /// machine.
    pub(super) fn push(&mut self, cx: &mut ActorContext<'_>, event: Queued<M>, max: usize) {
        while let Some(first) = self.events.front()
            && first.request().is_some_and(|request| cx.is_abandoned(&request))
            && !first.claim(cx)
        {
            self.bytes -= first.bytes;
            self.events.pop_front();
        }
        if let Some(request) = event.request()
            && (self.events.len() >= max || self.bytes >= MAX_CALL_BYTES)
        {
            return cx.reply(request, Err(Failure::Overloaded));
        }
        event.request().into_iter().for_each(|request| cx.postpone_request(request));
        self.bytes += event.bytes;
        self.events.push_back(event);
    }

    pub(super) fn exceeds(&self, max: usize) -> bool {
        self.events.len() > max || self.bytes > MAX_BYTES
    }

    /// Moves all events to the front of a queue.
    pub(super) fn move_before(&mut self, queue: &mut VecDeque<Queued<M>>) {
        self.events.append(queue);
        mem::swap(&mut self.events, queue);
        self.bytes = 0;
    }
}

impl<M: GenStatem> Queued<M> {
    /// Claims a queued event for handling. Returns `false` for a call that has expired or is shed.
    pub(super) fn claim(&self, cx: &mut ActorContext<'_>) -> bool {
        cx.deadline = None;
        self.request().is_none_or(|request| cx.take_request(request, Take::First))
    }

    /// The request, if this is a call that can expire.
    const fn request(&self) -> Option<ReplyTo> {
        match &self.event {
            Event::Call(caller, _) if self.has_timeout => Some(caller.reply_to()),
            _ => None,
        }
    }
}

impl<M: GenStatem> From<Event<M>> for Queued<M> {
    fn from(event: Event<M>) -> Self {
        Self { event, bytes: 0, has_timeout: false }
    }
}

impl<M: GenStatem> fmt::Debug for Postponed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.fmt(f)
    }
}

impl<M: GenStatem> fmt::Debug for Queued<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.event.fmt(f)
    }
}
