//! The `tracing` spans of calls and their handlers, and the trace context between them.
//!
//! The span of a handler is the child of its caller's span, or else a root. It is never below the span of its
//! node, which would make one trace of all that the node ever does.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use partisan_proto::Serial;
use partisan_proto::processes::call::{HandlerObserver, ServerKind};
use partisan_proto::types::ordered::OrderedMap;
use partisan_proto::types::{RequestId, TraceParent};
use tracing::field::Empty;
use tracing::{Instrument, Metadata, Span, debug_span, info_span};

use super::handled::{KindId, Timing};
use crate::driver::Driver;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::types::sync::Mutex;

/// The `tracing` target of the spans.
const TARGET: &str = "partisan::calls";
/// A faster handler is not among the slowest keys, so it takes no lock.
const SLOW_HANDLER: Duration = Duration::from_millis(10);
/// The most characters of an error in a span. The error of a method may hold a whole payload.
const MAX_DESCRIPTION: usize = 1_024;

/// A span with the fields of OpenTelemetry's conventions for RPC.
macro_rules! rpc_span {
    ($(parent: $parent:expr,)? $name:literal, $side:literal, $node:expr, $kind:expr, $key:expr, $($more:tt)*) => {
        info_span!(
            target: TARGET, $(parent: $parent,)? $name, node = $node, kind = $kind, key = $key,
            otel.kind = $side, otel.status_code = Empty, otel.status_description = Empty,
            rpc.system = "partisan", rpc.service = $kind, "error.type" = Empty, $($more)*
        )
    };
}

/// Finds the error of the application in a reply.
pub(crate) type ErrorOf<R> = fn(&R) -> Option<&dyn fmt::Debug>;
type ContextOf = dyn Fn(&Span) -> Option<TraceParent> + Send + Sync;
type SetParent = dyn Fn(&Span, TraceParent) + Send + Sync;

/// Connects the calls of a node with the spans of the application.
pub(crate) struct Spans {
    node: String,
    propagator: OnceLock<(Box<ContextOf>, Box<SetParent>)>,
    /// The contexts of the calls of actors that are on their way to the event loop.
    planned: OnceLock<Mutex<OrderedMap<RequestId, TraceParent>>>,
}

/// The span of a call on the caller's side. If it is dropped before its end, the call was canceled.
pub(crate) struct ClientSpan {
    span: Span,
    has_ended: bool,
}

/// Gives each handler of one actor its span, and counts it.
pub(crate) struct ActorObserver {
    driver: Arc<Driver>,
    /// Has the label of the actor.
    mailbox: AssertUnwindSafe<Arc<MailboxQueue>>,
    /// `None` before the first call, unless the actor is a keyed server.
    kind: Option<KindId>,
    /// The length of the kind in the label of a keyed server, which is `kind/key`.
    kind_length: Option<u16>,
    span: AssertUnwindSafe<Span>,
    timing: Option<Timing>,
    /// Whether the span has an error. The first one is the cause of the others.
    has_failed: bool,
    has_methods: bool,
    is_entered: bool,
}

impl Spans {
    pub(crate) const fn new(node: String) -> Self {
        Self { node, propagator: OnceLock::new(), planned: OnceLock::new() }
    }

    pub(crate) fn propagate(&self, context_of: Box<ContextOf>, set_parent: Box<SetParent>) {
        _ = self.propagator.set((context_of, set_parent));
    }

    /// Whether `Node::trace_calls` has been called.
    #[inline]
    pub(crate) fn are_on(&self) -> bool {
        self.propagator.get().is_some()
    }

    /// The span in which a process runs, if it starts now.
    pub(crate) fn of_process(&self) -> Span {
        if self.are_on() { Span::none() } else { Span::current() }
    }

    /// The context for a call that is made now.
    #[inline]
    pub(crate) fn current(&self) -> Option<TraceParent> {
        let (context_of, _) = self.propagator.get()?;
        let span = Span::current();
        if is_of_node(span.metadata()?) { None } else { context_of(&span) }
    }

    /// The span of a call that is made now, if calls are traced. `names` returns the kind and the key of its server.
    #[inline]
    pub(crate) fn of_client<'a>(
        &self,
        names: impl FnOnce() -> (&'a str, Option<&'a str>),
        method: Option<&'static str>,
    ) -> Option<ClientSpan> {
        self.propagator.get()?;
        Some(ClientSpan { span: self.new_client_span(names(), method), has_ended: false })
    }

    fn new_client_span(&self, (kind, key): (&str, Option<&str>), method: Option<&str>) -> Span {
        let name = method.map_or_else(|| kind.into(), |method| format!("{kind}/{method}"));
        let node = self.node.as_str();
        macro_rules! client_span {
            ($($parent:tt)*) => {
                rpc_span!(
                    $($parent)* "outgoing_call", "client", node, kind, key,
                    method, otel.name = name, rpc.method = method
                )
            };
        }
        match Span::current().metadata().is_some_and(is_of_node) {
            true => client_span!(parent: None,),
            false => client_span!(),
        }
    }

    /// The span of a handler. `names` returns its kind and its key.
    #[inline]
    pub(crate) fn of_handler<'a>(
        &self,
        names: impl Fn() -> (&'a str, Option<&'a str>),
        parent: Option<TraceParent>,
    ) -> Span {
        let node = self.node.as_str();
        let Some((_, set_parent)) = self.propagator.get() else {
            return debug_span!(target: TARGET, parent: None, "call", node, kind = names().0, key = names().1, method = Empty);
        };
        let (kind, key) = names();
        let span = rpc_span!(parent: None, "call", "server",
            node,
            kind,
            key,
            method = Empty,
            otel.name = kind,
            rpc.method = Empty
        );
        if let Some(parent) = parent.filter(|_| !span.is_disabled()) {
            set_parent(&span, parent);
        }
        span
    }

    /// The span of a server's start.
    fn of_start(&self, (kind, key): (&str, Option<&str>), parent: TraceParent) -> Span {
        let Some((_, set_parent)) = self.propagator.get() else { return Span::none() };
        let name = format!("{kind} start");
        let span = rpc_span!(parent: None, "start", "server",
            self.node.as_str(),
            kind,
            key,
            otel.name = name.as_str()
        );
        if !span.is_disabled() {
            set_parent(&span, parent);
        }
        span
    }

    /// Notes the context of a call that an actor hands to the event loop.
    pub(crate) fn plan(&self, call: RequestId, trace: TraceParent) {
        self.planned.get_or_init(Mutex::default).lock().insert(call, trace);
    }

    pub(super) fn take_planned(&self, call: RequestId) -> Option<TraceParent> {
        self.planned.get()?.lock().remove(&call)
    }

    /// Drops the contexts of the calls that an actor has left at its end.
    pub(super) fn forget(&self, actor: Serial) {
        if let Some(planned) = self.planned.get() {
            planned.lock().retain(|call, _| call.owner != actor);
        }
    }
}

impl fmt::Debug for Spans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spans").finish_non_exhaustive()
    }
}

impl ClientSpan {
    /// Runs a call in this span, and records its outcome. `class` returns the `error.type` of a failed call.
    ///
    /// The future is on the heap, so that calls without a span do not copy it with theirs.
    pub(crate) fn run<R, E: fmt::Display>(
        mut self,
        call: impl Future<Output = Result<R, E>>,
        class: fn(&E) -> &'static str,
        error_of: Option<ErrorOf<R>>,
    ) -> impl Future<Output = Result<R, E>> {
        Box::pin(async move {
            let outcome = call.instrument(self.span.clone()).await;
            self.has_ended = true;
            match outcome.as_ref().map(|reply| error_of?(reply)) {
                Ok(None) => {}
                Ok(Some(error)) => record_error(&self.span, "error", &format_args!("{error:?}")),
                Err(error) => record_error(&self.span, class(error), error),
            }
            outcome
        })
    }
}

impl Drop for ClientSpan {
    fn drop(&mut self) {
        if !self.has_ended {
            record_error(&self.span, "canceled", &"the caller stopped waiting");
        }
    }
}

impl ActorObserver {
    pub(crate) fn new(driver: Arc<Driver>, mailbox: Arc<MailboxQueue>) -> Self {
        let mailbox = AssertUnwindSafe(mailbox);
        let span = AssertUnwindSafe(Span::none());
        Self {
            driver,
            mailbox,
            kind: None,
            kind_length: None,
            span,
            timing: None,
            has_failed: false,
            has_methods: false,
            is_entered: false,
        }
    }

    /// The kind and the key.
    fn names(&self) -> (&str, Option<&str>) {
        let label = self.mailbox.label();
        match self.kind_length.and_then(|length| label.split_at_checked(length.into())) {
            Some((kind, rest)) => (kind, rest.get(1..)),
            None => (label, None),
        }
    }

    #[inline]
    fn end_timing(&mut self) {
        if let Some(timing) = self.timing.take() {
            let now = self.driver.clock();
            self.driver.handled.end(timing, now);
            if timing.elapsed(now) >= SLOW_HANDLER
                && let (kind, Some(key)) = self.names()
            {
                self.driver.overviews.keyed_stats(kind).on_handled(key, timing.elapsed(now));
            }
        }
    }
}

impl HandlerObserver for ActorObserver {
    fn on_keyed(&mut self, kind: &str) {
        self.kind_length = kind.len().try_into().ok();
    }

    fn on_interface(&mut self) {
        self.has_methods = true;
    }

    fn on_begin(&mut self, server: ServerKind, parent: Option<TraceParent>) {
        let driver = &*self.driver;
        let kind = self.kind.unwrap_or_else(|| driver.handled.kind(server, self.names().0));
        let stripe = self.mailbox.owner.map_or(0, |owner| owner.0);
        self.timing = driver.handled.begin(kind, stripe, || driver.clock());
        (self.kind, self.span.0) = (Some(kind), driver.spans.of_handler(|| self.names(), parent));
        // OpenTelemetry's layer ignores a name that is recorded after the span has been entered.
        if !self.has_methods {
            self.on_resume();
        }
    }

    fn on_start(&mut self, parent: TraceParent) -> bool {
        self.span.0 = self.driver.spans.of_start(self.names(), parent);
        self.on_resume();
        true
    }

    fn on_failure(&mut self, class: &'static str, error: &dyn fmt::Display) {
        if !std::mem::replace(&mut self.has_failed, true) {
            record_error(&self.span, class, error);
        }
    }

    fn on_method(&mut self, method: &'static str) {
        if !self.span.is_disabled() {
            let name = format!("{}/{method}", self.names().0);
            self.span
                .record("method", method)
                .record("rpc.method", method)
                .record("otel.name", name);
        }
        self.on_resume();
        let Some(kind) = self.kind else { return };
        let stripe = self.mailbox.owner.map_or(0, |owner| owner.0);
        self.driver.handled.begin_method(kind, stripe, method, self.timing.as_mut());
    }

    fn on_pause(&mut self) {
        if std::mem::take(&mut self.is_entered) {
            self.span.with_subscriber(|(id, subscriber)| subscriber.exit(id));
        }
    }

    fn on_resume(&mut self) {
        if !std::mem::replace(&mut self.is_entered, true) {
            self.span.with_subscriber(|(id, subscriber)| subscriber.enter(id));
        }
    }

    fn on_end(&mut self) {
        self.on_pause();
        self.span.0 = Span::none();
        self.has_failed = false;
        self.end_timing();
    }

    fn trace(&self) -> Option<TraceParent> {
        self.driver.spans.current()
    }
}

/// A server that is killed ends its handler.
impl Drop for ActorObserver {
    fn drop(&mut self) {
        self.on_failure("killed", &"the server ended during the handler");
        self.end_timing();
    }
}

/// Whether a span is that of a node. A process that has started before `Node::trace_calls` runs in it.
fn is_of_node(span: &Metadata<'_>) -> bool {
    span.name() == "partisan" && span.target().starts_with("partisan_tokio")
}

/// Gives a span the status of an error.
pub(crate) fn record_error(span: &Span, class: &'static str, error: &dyn fmt::Display) {
    if !span.is_disabled() {
        span.record("error.type", class);
        span.record("otel.status_code", "ERROR");
        let text = String::from_iter(error.to_string().chars().take(MAX_DESCRIPTION));
        span.record("otel.status_description", text);
    }
}
