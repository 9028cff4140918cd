//! Trace context propagation for calls, and hooks that observe their handlers.
//!
//! The context is kept separate from the payload that a server or an interposer sees. The call
//! table on the server's node stores it while the call is open. The calls that an actor makes while
//! it handles a request inherit the context, so a trace continues through a node that records no
//! spans.
//!
//! Tracing never makes a call fail: a request is sent without its context if the peer cannot read
//! it, or if the frame would become too long.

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

/// The maximum number of trace contexts that are stored for an actor's unsent calls. A further call
/// evicts the context of the oldest one, which has usually expired by then.
const MAX_PENDING_TRACES: usize = 4_096;

/// Observes the call handlers of one actor, for tracing; for drivers. See
/// [`Runner::observe`](crate::processes::host::Runner::observe).
///
/// One handler runs at a time. A handler that awaits something spans several steps, and is paused
/// between them.
#[doc(hidden)]
pub trait HandlerObserver: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// The actor is a keyed server of this kind.
    fn on_keyed(&mut self, kind: &str);

    /// The actor serves a typed interface. So [`on_method`](Self::on_method) follows the beginning
    /// of each handler, unless its call does not decode or is a system request.
    fn on_interface(&mut self) {}

    /// The handler of a call begins. Only behaviors have handlers.
    fn on_begin(&mut self, server: ServerKind, parent: Option<TraceParent>);

    /// A behavior starts up on behalf of a traced caller. Returns whether the observer tracks the
    /// startup like a handler.
    fn on_start(&mut self, _parent: TraceParent) -> bool {
        false
    }

    /// The handler has failed. `class` is one of a few fixed words, such as `panic`.
    fn on_failure(&mut self, _class: &'static str, _error: &dyn Display) {}

    /// The handler that has just begun is this method of a typed interface.
    fn on_method(&mut self, method: &'static str) {
        _ = method;
    }

    /// The step ends, and the handler is suspended.
    fn on_pause(&mut self);

    /// A new step resumes the suspended handler.
    fn on_resume(&mut self);

    /// The handler has returned.
    fn on_end(&mut self);

    /// The context for a call that the actor makes now. With `None` the call inherits that of the
    /// request.
    fn trace(&self) -> Option<TraceParent>;
}

/// The tracing state of an actor's current handler.
#[derive(Default)]
pub(crate) struct Handlers {
    pub(crate) observer: Option<Box<dyn HandlerObserver>>,
    /// Whether the observer is tracking a handler.
    is_observed: bool,
    /// Library servers work for many callers in one step, so their calls inherit no trace context.
    is_of_library: bool,
    /// `None` until the actor first sees a trace context.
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

    pub(crate) const fn is_of_library(&self) -> bool {
        self.is_of_library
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
        self.notify_observer(|observer| observer.on_pause());
    }

    #[inline]
    pub(crate) fn resume(&mut self) {
        self.notify_observer(|observer| observer.on_resume());
    }

    #[inline]
    pub(crate) fn end(&mut self) {
        self.notify_observer(|observer| observer.on_end());
        self.is_observed = false;
        if let Some(traces) = &mut self.traces {
            traces.inherited = None;
            traces.chosen = None;
        }
    }

    /// Stores the trace context for a call that the actor is making, until the driver sends it.
    #[inline]
    pub(crate) fn plan(&mut self, number: u64) {
        // A context that was chosen explicitly comes first, then the observer's, then the inherited
        // one.
        let (chosen, inherited) =
            self.traces.as_ref().map_or((None, None), |it| (it.chosen, it.inherited));
        let observed = || self.observer.as_ref().filter(|_| !self.is_of_library)?.trace();
        let Some(trace) = chosen.unwrap_or_else(|| observed().or(inherited)) else { return };

        let planned = &mut self.traces.get_or_insert_default().planned;
        if planned.len() == MAX_PENDING_TRACES {
            planned.pop_first();
        }
        planned.insert(number, trace);
    }

    #[inline]
    pub(crate) fn take_planned(&mut self, number: u64) -> Option<TraceParent> {
        self.traces.as_mut()?.planned.remove(&number)
    }

    #[inline]
    fn notify_observer(&mut self, event: impl FnOnce(&mut dyn HandlerObserver)) {
        if self.is_observed
            && let Some(observer) = &mut self.observer
        {
            event(&mut **observer);
        }
    }
}

impl ActorContext<'_> {
    /// Returns the trace context of a request that this process has not yet replied to.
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

    /// Notifies the observer that the current handler has failed.
    #[cold]
    pub(crate) fn fail_handler(&mut self, class: &'static str, error: &dyn Display) {
        if let Some(handlers) = self.handlers() {
            handlers.notify_observer(|observer| observer.on_failure(class, error));
        }
    }

    /// Notifies the observer that the handler of a behavior has returned.
    #[inline]
    pub(crate) fn end_handler(&mut self) {
        self.handlers().into_iter().for_each(Handlers::end);
    }

    /// Tells the observer which method of a typed interface the handler runs.
    #[cfg(any(test, feature = "std"))]
    pub(crate) fn set_method(&mut self, method: &'static str) {
        if let Some(handlers) = self.handlers() {
            handlers.notify_observer(|observer| observer.on_method(method));
        }
    }

    /// Tells the observer that this actor serves a typed interface.
    #[cfg(any(test, feature = "std"))]
    pub(crate) fn set_has_methods(&mut self) {
        if let Some(observer) = self.handlers().and_then(|it| it.observer.as_mut()) {
            observer.on_interface();
        }
    }

    /// Tells the observer that this actor is a keyed server of this kind.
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
    /// Appends the trace context to a new request. The peer's features may be unknown yet, so
    /// `Outgoing::to_frame` removes the context again if the peer cannot read it.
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

    /// Stores the trace context of a call that this node serves.
    #[inline]
    pub(super) fn store_trace(&mut self, request: ReplyTo, trace: Option<TraceParent>) {
        if let Some(trace) = trace {
            self.0.table().set_trace(request, trace);
        }
    }
}
