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
    /// that trace.
    ///
    /// The current span may belong to another crate, and your layer may filter it out. `context_of`
    /// should then return the context of the nearest recorded span, as OpenTelemetry's
    /// `Context::current` does.
    ///
    /// Messages, casts and publications carry no context, nor do calls to nodes older than 0.1.3.
    pub fn trace_calls(
        &self,
        context_of: impl Fn(&Span) -> Option<TraceParent> + Send + Sync + 'static,
        set_parent: impl Fn(&Span, TraceParent) + Send + Sync + 'static,
    ) {
        self.driver.spans.propagate(Box::new(context_of), Box::new(set_parent));
    }
}
