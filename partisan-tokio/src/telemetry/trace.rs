//! Follows one request across nodes.

use partisan_proto::types::TraceParent;
use tracing::Span;

use crate::api::Node;

/// # Traces
impl Node {
    /// Lets the calls of this node carry the trace context of the current span, so that the spans of all nodes
    /// form one trace. Call it on each node, before that starts its servers. Only the first call counts.
    ///
    /// The two functions connect the node with your tracing layer, such as that of OpenTelemetry. `context_of`
    /// returns the context of a span. `set_parent` makes a new span the child of a caller's span.
    /// In the repository, `docs/auction/src/telemetry.rs` has both for `tracing-opentelemetry`.
    ///
    /// The handler of each call to a server or a function runs in a span `call` with the target
    /// `partisan::calls` and the fields `node`, `kind` and, for a keyed server, `key`. Its level is `INFO` after
    /// this method, and `DEBUG` without it. Processes that start afterwards do not run in the span `partisan` of
    /// the node, which would hold all their spans in one trace.
    ///
    /// The span also has OpenTelemetry's fields for RPC servers, and an error status if the handler fails or
    /// its method returns `Err`. The caller's side is a span `outgoing_call`, also if the call reaches no handler.
    /// A server that starts for a traced caller does so in a span `start` of that trace.
    ///
    /// The current span may belong to another crate, and your layer may filter it out. `context_of` should then
    /// return the context of the nearest recorded span, as OpenTelemetry's `Context::current` does.
    ///
    /// Messages, casts and publications carry no context, and neither do calls to nodes before 0.1.3.
    pub fn trace_calls(
        &self,
        context_of: impl Fn(&Span) -> Option<TraceParent> + Send + Sync + 'static,
        set_parent: impl Fn(&Span, TraceParent) + Send + Sync + 'static,
    ) {
        self.driver.spans.propagate(Box::new(context_of), Box::new(set_parent));
    }
}
