//! Distributed tracing of calls.

use partisan_proto::types::TraceParent;
use tracing::Span;

use crate::api::Node;

/// # Traces
impl Node {
    /// Propagates the current span's trace context with this node's calls, so that the spans of all
    /// nodes form one trace. Call it on each node before starting its servers. Only the first call
    /// has an effect.
    ///
    /// The two functions connect the node to your tracing layer, such as OpenTelemetry's.
    /// `context_of` returns the context of a span. `set_parent` makes a new span the child of a
    /// caller's span. In the repository, `docs/auction/src/telemetry.rs` implements both for
    /// `tracing-opentelemetry`.
    ///
    /// The handler of each call to a server or a function runs in a `call` span with the target
    /// `partisan::calls` and the fields `node`, `kind` and, for a keyed server, `key`. Its level is
    /// `INFO` after this method is called, and `DEBUG` otherwise. Processes that start afterward do
    /// not run in the node's `partisan` span, because that would put all their spans in one trace.
    ///
    /// The span also has OpenTelemetry's fields for RPC servers, and an error status if the handler
    /// fails or its method returns `Err`. The caller gets an `outgoing_call` span, even if the call
    /// reaches no handler. A server that is started for a traced caller starts in a `start` span of
    /// that trace, which covers `before_start` and `started`.
    ///
    /// The current span may belong to another crate, and your layer may filter it out. `context_of`
    /// should then return the context of the nearest recorded span, as OpenTelemetry's
    /// `Context::current` does.
    ///
    /// # Attributes
    ///
    /// - Both spans of a call have `rpc.system` (`partisan`) and `rpc.service` (the kind of
    ///   server). For a server without a key, the handler's `rpc.service` is its label, and the
    ///   caller's is the name or the type that it calls.
    /// - The spans of an interface's handlers and typed clients have `rpc.method`, and are named
    ///   `service/method`.
    /// - A handler gets an error status and `error.type` if it panics, stops its server with an
    ///   error, is killed or cannot decode its request. So does a function or an interface's method
    ///   that returns `Err`; the status then has the first 1,024 characters of the error's `Debug`
    ///   text. The reply of any other server is opaque to the node.
    /// - The `error.type` of a failed `outgoing_call` is `timeout`, `overloaded`, `not_understood`
    ///   or `canceled` where one of these applies. It is `error` for a method's `Err` or a result
    ///   of another version, `unavailable` if the call has not run for another reason, and
    ///   otherwise `failed`.
    ///
    /// # Limits
    ///
    /// - `Keyed`, `ServerHandle`, `Node::call` and `Node::rpc` create an `outgoing_call` span.
    ///   Calls to several servers, calls whose answer is awaited later, and calls of a `Process` or
    ///   a context do not.
    /// - A call outside any span begins a new trace, so no trace lives as long as a server.
    /// - Messages, casts and publications carry no context. Neither does a call with a timeout
    ///   above four hours, or one within 320 bytes of the frame limit.
    ///   `tracestate` and baggage are not propagated.
    /// - An `Endpoint` records no spans, but its actors pass the context on to their calls.
    ///   `ActorContext::set_trace` and `Request::with_trace` set it.
    /// - Trace identifiers are random, so a simulated run with an OpenTelemetry layer is not
    ///   deterministic.
    pub fn trace_calls(
        &self,
        context_of: impl Fn(&Span) -> Option<TraceParent> + Send + Sync + 'static,
        set_parent: impl Fn(&Span, TraceParent) + Send + Sync + 'static,
    ) {
        self.driver.spans.propagate(Box::new(context_of), Box::new(set_parent));
    }
}
