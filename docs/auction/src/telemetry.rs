//! Logs on the terminal, and traces by OpenTelemetry.

use opentelemetry::Context;
use opentelemetry::trace::{
    SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TracerProvider,
};
use opentelemetry_otlp::{OTEL_EXPORTER_OTLP_ENDPOINT, SpanExporter};
use opentelemetry_sdk::trace::SdkTracerProvider;
use partisan_tokio::operations::TraceParent;
use tracing::{Level, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::Result;

/// Sends the traces to the collector that `OTEL_EXPORTER_OTLP_ENDPOINT` names, if there is one.
/// The feature `internal-logs` of the SDK logs each export that fails.
pub fn export_by_otlp() -> Result<SdkTracerProvider> {
    let mut traces = SdkTracerProvider::builder();
    if std::env::var_os(OTEL_EXPORTER_OTLP_ENDPOINT).is_some() {
        traces = traces.with_batch_exporter(SpanExporter::builder().with_http().build()?);
    }
    Ok(traces.build())
}

/// Installs the subscriber of this process. Traces hold the spans of this crate and those of calls.
pub fn install(traces: SdkTracerProvider) -> SdkTracerProvider {
    let traced =
        Targets::new().with_targets([("auction", Level::INFO), ("partisan::calls", Level::INFO)]);
    let spans = tracing_opentelemetry::layer().with_tracer(traces.tracer("auction"));
    let logs = tracing_subscriber::fmt::layer().with_filter(LevelFilter::INFO);
    tracing_subscriber::registry().with(spans.with_filter(traced)).with(logs).init();
    traces
}

/// The context that a call carries when it is made now. The current `tracing` span may belong to another
/// crate and have no context, because of the filter above. OpenTelemetry knows the nearest span that has one.
pub fn context_of(_: &Span) -> Option<TraceParent> {
    let it = Context::current().span().span_context().clone();
    TraceParent::new(it.trace_id().to_bytes(), it.span_id().to_bytes(), it.trace_flags().to_u8())
}

/// Makes a new span the child of a span in another process.
pub fn set_parent(span: &Span, parent: TraceParent) {
    let trace = TraceId::from_bytes(parent.trace_id());
    let id = SpanId::from_bytes(parent.span_id());
    let remote =
        SpanContext::new(trace, id, TraceFlags::new(parent.flags()), true, Default::default());
    _ = span.set_parent(Context::new().with_remote_span_context(remote));
}
