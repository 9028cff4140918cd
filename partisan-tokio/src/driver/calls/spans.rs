//! The `tracing` spans of calls and their handlers, and the trace context between them.
//!
//! A handler's span is a child of its caller's span, or else a root. It is never a child of the
//! node's span, because everything that the node ever does would then form a single trace.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use partisan_proto::driver::call::ServerKind;
use partisan_proto::internals::call::HandlerObserver;
use partisan_proto::internals::types::ordered::OrderedMap;
use partisan_proto::types::{RequestId, Serial, TraceParent};
use tracing::field::Empty;
use tracing::{Metadata, Span, debug_span, info_span};

use super::handled::{KindId, Timing};
use crate::driver::Driver;
use crate::driver::messaging::mailbox::MailboxQueue;
use crate::types::panics::{Contained, caught, in_span};
use crate::types::sync::Mutex;

/// The `tracing` target of the spans.
const TARGET: &str = "partisan::calls";
/// Only handlers at least this slow count toward the slowest keys, so fast ones take no lock.
const SLOW_HANDLER: Duration = Duration::from_millis(10);
/// The maximum characters of an error in a span. A method's error may contain a whole payload.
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

/// Extracts the application's error from a reply, if it has one.
pub(crate) type ErrorOf<R> = fn(&R) -> Option<&dyn fmt::Debug>;
type ContextOf = dyn Fn(&Span) -> Option<TraceParent> + Send + Sync;
type SetParent = dyn Fn(&Span, TraceParent) + Send + Sync;

/// Connects the calls of a node with the spans of the application.
pub(crate) struct Spans {
    node: String,
    /// The parent of the debug spans of handlers.
    root: Span,
    propagator: OnceLock<(Box<ContextOf>, Box<SetParent>)>,
    /// The trace contexts of actors' calls that are still queued for the event loop.
    saved_traces: OnceLock<Mutex<OrderedMap<RequestId, TraceParent>>>,
}

/// The caller's span of a call. Dropping it before the call completes records a cancellation.
pub(crate) struct ClientSpan {
    span: Contained<Span>,
    has_ended: bool,
}

/// Creates a span and records metrics for each handler that one actor runs.
pub(crate) struct ActorObserver {
    driver: Arc<Driver>,
    /// Provides the actor's label.
    mailbox: AssertUnwindSafe<Arc<MailboxQueue>>,
    /// `None` before the first call, unless the actor is a keyed server.
    kind: Option<KindId>,
    /// The length of the kind in the label of a keyed server, which is `kind/key`.
    kind_length: Option<u16>,
    span: AssertUnwindSafe<Span>,
    timing: Option<Timing>,
    /// Whether the span already has an error. Only the first is recorded, as the root cause.
    has_failed: bool,
    has_methods: bool,
    is_entered: bool,
}

impl Spans {
    pub(crate) const fn new(node: String, root: Span) -> Self {
        Self { node, root, propagator: OnceLock::new(), saved_traces: OnceLock::new() }
    }

    pub(crate) fn propagate(&self, context_of: Box<ContextOf>, set_parent: Box<SetParent>) {
        _ = self.propagator.set((context_of, set_parent));
    }

    /// Whether `Node::trace_calls` has been called.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.propagator.get().is_some()
    }

    /// The span for a process that starts now.
    pub(crate) fn of_process(&self) -> Span {
        if self.is_enabled() { Span::none() } else { Span::current() }
    }

    /// The trace context to propagate with a call made from the current span.
    #[inline]
    pub(crate) fn current(&self) -> Option<TraceParent> {
        let (context_of, _) = self.propagator.get()?;
        let span = Span::current();
        if is_label(span.metadata()?) { None } else { context_of(&span) }
    }

    /// Creates the client span for a call, if calls are traced. `names` returns the server's kind
    /// and key.
    #[inline]
    pub(crate) fn of_client<'a>(
        &self,
        names: impl FnOnce() -> (&'a str, Option<&'a str>),
        method: Option<&'static str>,
    ) -> Option<ClientSpan> {
        self.propagator.get()?;
        let span = Contained::new("a span", self.new_client_span(names(), method));
        Some(ClientSpan { span, has_ended: false })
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
        // Start a new trace instead of nesting the call under the node's long-lived span.
        match Span::current().metadata().is_some_and(is_label) {
            true => client_span!(parent: None,),
            false => client_span!(),
        }
    }

    /// Creates the span for a handler. `names` returns the server's kind and key.
    #[inline]
    pub(crate) fn of_handler<'a>(
        &self,
        names: impl Fn() -> (&'a str, Option<&'a str>),
        parent: Option<TraceParent>,
    ) -> Span {
        let node = self.node.as_str();
        let Some((_, set_parent)) = self.propagator.get() else {
            // Without a propagator, `names` runs only if debug spans are enabled.
            return debug_span!(target: TARGET, parent: &self.root, "call", node, kind = names().0, key = names().1, method = Empty);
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
        if let Some(parent) = parent
            && !span.is_disabled()
        {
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

    /// Saves the trace context of a call that an actor queues for the event loop.
    pub(crate) fn plan(&self, call: RequestId, trace: TraceParent) {
        self.saved_traces.get_or_init(Mutex::default).lock().insert(call, trace);
    }

    pub(super) fn take_saved_trace(&self, call: RequestId) -> Option<TraceParent> {
        self.saved_traces.get()?.lock().remove(&call)
    }

    /// Removes the saved trace contexts of an actor that has exited.
    pub(super) fn forget(&self, actor: Serial) {
        if let Some(saved_traces) = self.saved_traces.get() {
            saved_traces.lock().retain(|call, _| call.owner != actor);
        }
    }
}

impl fmt::Debug for Spans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spans").finish_non_exhaustive()
    }
}

impl ClientSpan {
    /// Runs a call in this span, and records its outcome. `class` returns the `error.type` of a
    /// failed call.
    ///
    /// The future is boxed, so that it does not enlarge the futures of untraced calls.
    pub(crate) fn run<R, E: fmt::Display>(
        mut self,
        call: impl Future<Output = Result<R, E>>,
        class: fn(&E) -> &'static str,
        error_of: Option<ErrorOf<R>>,
    ) -> impl Future<Output = Result<R, E>> {
        Box::pin(async move {
            let outcome = in_span(self.span.clone(), pin!(call)).await;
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
            caught(|| record_error(&self.span, "canceled", &"the caller stopped waiting"));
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

    /// The server's kind, and its key if it is a keyed server.
    fn names(&self) -> (&str, Option<&str>) {
        let label = self.mailbox.label();
        match self.kind_length.and_then(|length| label.split_at_checked(length.into())) {
            Some((kind, rest)) => (kind, rest.get(1..)),
            None => (label, None),
        }
    }

    /// Records the duration of a timed handler, and reports the key of a slow keyed server.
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
        self.span.0 = driver.spans.of_handler(|| self.names(), parent);
        self.kind = Some(kind);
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

/// Records the interrupted handler of a server that is killed.
impl Drop for ActorObserver {
    fn drop(&mut self) {
        self.on_failure("killed", &"the server ended during the handler");
        self.end_timing();
    }
}

/// Whether this span only labels the log: that of a node, in which processes started before
/// `Node::trace_calls` run, or one of the service simulator.
fn is_label(span: &Metadata<'_>) -> bool {
    (span.name() == "partisan" && span.target().starts_with("partisan_tokio"))
        || span.target() == "partisan::simulation"
}

/// Marks a span as failed with this error.
pub(crate) fn record_error(span: &Span, class: &'static str, error: &dyn fmt::Display) {
    if !span.is_disabled() {
        span.record("error.type", class);
        span.record("otel.status_code", "ERROR");
        let text = String::from_iter(error.to_string().chars().take(MAX_DESCRIPTION));
        span.record("otel.status_description", text);
    }
}
