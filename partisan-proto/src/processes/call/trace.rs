//! The trace context of calls, and the handlers in which they are served.
//!
//! The context stands beside a call, never in the payload that a server or an interposer sees. The table of
//! the server's node keeps it while the call is open. The calls that an actor makes while it handles a request
//! inherit it, so a node that records no spans breaks no trace.
//!
//! A context never makes a call fail: a request travels without it if the peer cannot read it, or if the frame
//! would become too long.

use alloc::boxed::Box;
use core::fmt::Display;
use core::panic::{RefUnwindSafe, UnwindSafe};

use super::backlog::{CallMessage, Outgoing};
use super::{CallDriver, Calls, ServerKind};
use crate::interface::Lane;
use crate::processes::ActorContext;
use crate::types::ordered::OrderedMap;
use crate::types::{CommandError, NodeId, ReplyTo, TraceParent};
use crate::wire::MAX_REQUEST_HEADER;

/// The most calls of one actor that wait in its output with a context. One more takes the context of the oldest,
/// which has usually expired there.
const PLANNED_MAX: usize = 4_096;

/// Follows the handlers of the calls that one actor serves; for drivers. See
/// [`Runner::observe`](crate::processes::host::Runner::observe).
///
/// One handler runs at a time. One that waits takes several steps, and is paused between them.
#[cfg_attr(not(api_check), doc(hidden))]
pub trait HandlerObserver: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// The actor is a keyed server of this kind.
    fn on_keyed(&mut self, kind: &str);

    /// The actor serves a typed interface. So [`on_method`](Self::on_method) follows the beginning of each
    /// handler, unless its call does not decode or is a system request.
    fn on_interface(&mut self) {}

    /// The handler of a call begins. Only behaviors have handlers.
    fn on_begin(&mut self, server: ServerKind, parent: Option<TraceParent>);

    /// A behavior begins its start on behalf of a traced caller. Returns whether the observer follows the start
    /// as it does a handler.
    fn on_start(&mut self, _parent: TraceParent) -> bool {
        false
    }

    /// The handler has failed. `class` is one of a few fixed words, such as `panic`.
    fn on_failure(&mut self, _class: &'static str, _error: &dyn Display) {}

    /// The handler that has just begun is this method of a typed interface.
    fn on_method(&mut self, method: &'static str) {
        _ = method;
    }

    /// The step ends, and the handler waits.
    fn on_pause(&mut self);

    /// Another step of the handler that waits begins.
    fn on_resume(&mut self);

    /// The handler has returned.
    fn on_end(&mut self);

    /// The context for a call that the actor makes now. With `None` the call inherits that of the request.
    fn trace(&self) -> Option<TraceParent>;
}

/// What one actor knows about the handler that runs.
#[derive(Default)]
pub(crate) struct Handlers {
    pub(crate) observer: Option<Box<dyn HandlerObserver>>,
    /// Whether the observer follows a handler.
    is_observed: bool,
    /// The servers of the library do work for many callers in one step, so their calls inherit nothing.
    is_of_library: bool,
    /// `None` until the actor meets a context.
    traces: Option<Box<Traces>>,
}

#[derive(Default)]
struct Traces {
    /// The context of the request that is being handled.
    inherited: Option<TraceParent>,
    /// The argument of [`ActorContext::set_trace`].
    chosen: Option<Option<TraceParent>>,
    /// The contexts of the calls that the driver has yet to make, by their numbers.
    planned: OrderedMap<u64, TraceParent>,
}

impl Handlers {
    pub(super) fn new(is_of_library: bool) -> Self {
        Self { is_of_library, ..Self::default() }
    }

    #[inline]
    pub(crate) fn begin(&mut self, server: ServerKind, parent: Option<TraceParent>) {
        self.end();
        if self.is_of_library {
            return;
        }
        if parent.is_some() {
            self.traces.get_or_insert_default().inherited = parent;
        }
        if let Some(observer) = self.observer.as_mut().filter(|_| server != ServerKind::Process) {
            observer.on_begin(server, parent);
            self.is_observed = true;
        }
    }

    #[inline]
    pub(crate) fn pause(&mut self) {
        self.tell(|observer| observer.on_pause());
    }

    #[inline]
    pub(crate) fn resume(&mut self) {
        self.tell(|observer| observer.on_resume());
    }

    #[inline]
    pub(crate) fn end(&mut self) {
        self.tell(|observer| observer.on_end());
        self.is_observed = false;
        if let Some(traces) = &mut self.traces {
            (traces.inherited, traces.chosen) = (None, None);
        }
    }

    /// Notes the context of the call that the actor makes now.
    #[inline]
    pub(crate) fn plan(&mut self, number: u64) {
        let (chosen, inherited) =
            self.traces.as_ref().map_or((None, None), |it| (it.chosen, it.inherited));
        let observed = || self.observer.as_ref().filter(|_| !self.is_of_library)?.trace();
        let Some(trace) = chosen.unwrap_or_else(|| observed().or(inherited)) else { return };
        let planned = &mut self.traces.get_or_insert_default().planned;
        if planned.len() == PLANNED_MAX {
            planned.pop_first();
        }
        planned.insert(number, trace);
    }

    #[inline]
    pub(crate) fn take_planned(&mut self, number: u64) -> Option<TraceParent> {
        self.traces.as_mut()?.planned.remove(&number)
    }

    #[inline]
    fn tell(&mut self, event: impl FnOnce(&mut dyn HandlerObserver)) {
        if self.is_observed
            && let Some(observer) = &mut self.observer
        {
            event(&mut **observer);
        }
    }
}

impl ActorContext<'_> {
    /// Returns the trace context of a request that this process has received and not answered.
    #[must_use]
    pub fn trace_of(&self, request: &ReplyTo) -> Option<TraceParent> {
        self.callers.as_ref()?.trace_of(request)
    }

    /// Sets the trace context of the calls that follow, until the handler or the step ends.
    ///
    /// By default a call has the context of the request that is being handled. On tokio, after
    /// `Node::trace_calls`, it has that of the current span.
    pub fn set_trace(&mut self, trace: Option<TraceParent>) {
        if let Some(handlers) = self.handlers()
            && (trace.is_some() || handlers.traces.is_some() || handlers.observer.is_some())
        {
            handlers.traces.get_or_insert_default().chosen = Some(trace);
        }
    }

    /// Lets the start of a behavior continue the trace of its starter, or the one that was
    /// [set](Self::set_trace) in this step.
    pub(crate) fn trace_start(&mut self, starter: Option<ReplyTo>) {
        let of_starter = starter.and_then(|starter| self.trace_of(&starter));
        let Some(handlers) = self.handlers().filter(|it| !it.is_of_library) else { return };
        let Some(parent) = of_starter.or_else(|| handlers.traces.as_ref()?.chosen?) else { return };
        handlers.end();
        handlers.traces.get_or_insert_default().inherited = Some(parent);
        handlers.is_observed = handlers.observer.as_mut().is_some_and(|it| it.on_start(parent));
    }

    /// Says that the handler that runs has failed.
    #[cold]
    pub(crate) fn fail_handler(&mut self, class: &'static str, error: &dyn Display) {
        if let Some(handlers) = self.handlers() {
            handlers.tell(|observer| observer.on_failure(class, error));
        }
    }

    /// Says that the handler of a behavior has returned.
    #[inline]
    pub(crate) fn end_handler(&mut self) {
        self.handlers().into_iter().for_each(Handlers::end);
    }

    /// Says which method of a typed interface the handler runs.
    #[cfg(any(test, feature = "std"))]
    pub(crate) fn set_method(&mut self, method: &'static str) {
        if let Some(handlers) = self.handlers() {
            handlers.tell(|observer| observer.on_method(method));
        }
    }

    /// Says that this actor serves a typed interface.
    #[cfg(any(test, feature = "std"))]
    pub(crate) fn set_has_methods(&mut self) {
        if let Some(observer) = self.handlers().and_then(|it| it.observer.as_mut()) {
            observer.on_interface();
        }
    }

    /// Says that this actor is a keyed server of this kind.
    pub(crate) fn set_keyed_kind(&mut self, kind: &str) {
        if let Some(observer) = self.handlers().and_then(|it| it.observer.as_mut()) {
            observer.on_keyed(kind);
        }
    }

    #[inline]
    pub(crate) fn handlers(&mut self) -> Option<&mut Handlers> {
        self.callers.as_mut().map(|callers| &mut callers.handlers)
    }
}

impl<D: CallDriver> Calls<D> {
    /// Appends its context to a new request. The peer may not be connected yet, so the frame drops it
    /// again for a peer that cannot read it.
    #[inline]
    pub(super) fn add_trace(&self, peer: NodeId, lane: Lane, outgoing: &mut Outgoing) {
        if let (Some(trace), CallMessage::Request(_, payload)) =
            (self.0.trace(), &mut outgoing.message)
        {
            let [trace_id, span_id, flags] = trace.parts();
            *payload = [&payload[..], trace_id, span_id, flags].concat().into();
            outgoing.wait.is_traced = true;
            self.fit_trace(peer, lane, outgoing);
        }
    }

    /// Removes the context of a request if its frame may be too long for the peer.
    pub(super) fn fit_trace(&self, peer: NodeId, lane: Lane, outgoing: &mut Outgoing) {
        if let CallMessage::Request(_, payload) = &mut outgoing.message
            && outgoing.wait.is_traced
            && let Err(CommandError::PayloadTooLarge { .. }) =
                self.0.lane(peer, lane, 1 + 2 + MAX_REQUEST_HEADER + payload.len())
        {
            payload.truncate(payload.len() - TraceParent::LENGTH);
            outgoing.wait.is_traced = false;
        }
    }

    /// Keeps the context of a call that this node serves.
    #[inline]
    pub(super) fn keep_trace(&mut self, request: ReplyTo, trace: Option<TraceParent>) {
        if let Some(trace) = trace {
            self.0.table().set_trace(request, trace);
        }
    }
}
