//! Deadlines and load shedding for the requests that an actor handles.

use super::{ActorContext, Input};
use crate::processes::call::{Callers, ServerKind, Take, Turn};
use crate::types::{Duration, Failure, ReplyTo, TraceParent};

impl<'a> ActorContext<'a> {
    /// Returns the time until the caller of the current request times out. A handler can use this
    /// as the timeout of its own calls.
    ///
    /// `None` for other inputs, and for a call without a timeout.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.since(self.now()))
    }

    /// Makes this process handle every request from now on, as in Erlang, even if the caller has
    /// stopped waiting. This also disables load shedding, so its queue may stay long after an
    /// overload.
    #[doc(alias = "disable load shedding")]
    pub const fn carry_out_late_requests(&mut self) {
        if let Some(callers) = &mut self.callers {
            callers.serving.begins_all = true;
        }
    }

    /// Whether this process has called [`ActorContext::carry_out_late_requests`].
    pub(crate) fn carries_out_late_requests(&self) -> bool {
        self.callers.as_ref().is_some_and(|callers| callers.serving.begins_all)
    }

    #[inline]
    pub(crate) const fn serving(mut self, callers: &'a mut Callers) -> Self {
        self.callers = Some(callers);
        self
    }

    /// Declares that this actor calls [`ActorContext::take_request`] itself, once for each request.
    /// If this is called again, the first `kind` is kept.
    pub(crate) fn defer_requests(&mut self, kind: ServerKind) {
        if let Some(callers) = self.callers.as_mut().filter(|callers| !callers.is_deferring) {
            callers.is_deferring = true;
            callers.serving.kind = kind;
        }
    }

    /// Whether the actor must begin no further handler, because its node shuts down.
    pub(crate) fn is_finishing(&self) -> bool {
        self.callers.as_ref().is_some_and(|callers| callers.is_finishing)
    }

    /// Whether this actor is a server of the library.
    pub(crate) fn is_of_library(&self) -> bool {
        self.callers.as_ref().is_some_and(|callers| callers.handlers.is_of_library())
    }

    /// Whether to pass this input to the actor. `false` for a request that is skipped or shed.
    #[inline]
    pub(crate) fn admits(&mut self, input: &Input) -> bool {
        self.deadline = None;
        let Some(callers) = &self.callers else { return true };
        if callers.is_deferring {
            return match input {
                Input::Request { reply_to, .. } if !callers.dequeues_all => {
                    self.turn(reply_to, Take::Seen).0 != Turn::Skip
                }
                _ => true,
            };
        }
        self.end_handler();
        match input {
            Input::Request { reply_to, .. } => self.take_request(*reply_to, Take::First),
            _ => true,
        }
    }

    /// Dequeues a request, and returns whether the actor should handle it. If not, the actor need
    /// not reply.
    #[inline]
    pub(crate) fn take_request(&mut self, request: ReplyTo, take: Take) -> bool {
        let (turn, trace) = self.turn(&request, take);
        match turn {
            Turn::Begin(left) => {
                self.deadline = left.map(|left| self.now() + left);
                if let Some(callers) = self.callers.as_mut().filter(|_| take == Take::First) {
                    callers.handlers.begin(callers.serving.kind, trace);
                }
                return true;
            }
            Turn::Skip => self.skipped.push(request),
            Turn::Refuse => self.reply(request, Err(Failure::Overloaded)),
        }
        false
    }

    /// Requeues a request, so that it is skipped if its caller stops waiting before the actor takes
    /// it again.
    pub(crate) fn postpone_request(&mut self, request: ReplyTo) {
        self.turn(&request, Take::Postponed);
    }

    /// Fails a request that the actor has not yet dequeued.
    pub(crate) fn refuse_request(&mut self, request: ReplyTo, failure: Failure) {
        self.turn(&request, Take::Exempt);
        self.reply(request, Err(failure));
    }

    /// Like [`ActorContext::time_left`], for any request that this process has received. Zero if
    /// its call has ended.
    pub(crate) fn time_left_of(&self, request: &ReplyTo) -> Option<Duration> {
        self.callers.as_ref()?.time_left(self.now(), request)
    }

    /// Whether the caller of a received request is known to have stopped waiting.
    pub(crate) fn is_abandoned(&self, request: &ReplyTo) -> bool {
        self.time_left_of(request) == Some(Duration::ZERO)
    }

    /// Whether the driver reports when a caller has stopped waiting.
    pub(crate) fn knows_callers(&self) -> bool {
        self.callers.as_ref().is_some_and(|callers| callers.are_known())
    }

    #[inline]
    fn turn(&mut self, request: &ReplyTo, take: Take) -> (Turn, Option<TraceParent>) {
        let now = self.now();
        let me = self.me().serial;
        self.callers
            .as_mut()
            .map_or((Turn::Begin(None), None), |it| it.take(now, me, request, take))
    }
}
