//! OpenTelemetry trace context propagation between peers.
//!
//! A record carries the context of the span in which it was published, and each peer that applies
//! it emits a child span. Exporters are application code, so they run on the logging thread and
//! never on the event loop.

use std::sync::Arc;
#[cfg(feature = "opentelemetry")]
use std::time::SystemTime;

#[cfg(feature = "opentelemetry")]
use opentelemetry::trace::{
    SpanBuilder, SpanContext, SpanId, SpanKind, TraceContextExt as _, TraceFlags, TraceId,
    TraceState, Tracer as _,
};
#[cfg(feature = "opentelemetry")]
use opentelemetry::{Context, KeyValue, global};
use weft_proto::id::Origin;
use weft_proto::wire::note::{Note, Trace};
use weft_proto::wire::record::RecordKind;

#[cfg(feature = "opentelemetry")]
use crate::log;

/// Returns the batch annotation that carries the current span's context, if that span is sampled.
#[cfg(feature = "opentelemetry")]
pub(crate) fn note() -> Option<Arc<Note>> {
    Context::map_current(|context| {
        let span = context.span();
        let span = span.span_context();
        let is_recorded = span.is_valid() && span.is_sampled();
        let trace = is_recorded.then(|| Trace {
            id: span.trace_id().to_bytes(),
            span: span.span_id().to_bytes(),
            flags: span.trace_flags().to_u8(),
        });
        trace.map(|_| Arc::new(Note { trace, ..Note::default() }))
    })
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) const fn note() -> Option<Arc<Note>> {
    None
}

/// Emits a child span of `trace` to record that this peer applied records from `origin`.
#[cfg(feature = "opentelemetry")]
pub(crate) fn applied(trace: Trace, origin: Origin, namespace: &str, kind: RecordKind) {
    let (start_time, namespace) = (SystemTime::now(), namespace.to_owned());
    log::run_deferred(move || {
        let (id, span) = (TraceId::from_bytes(trace.id), SpanId::from_bytes(trace.span));
        let flags = TraceFlags::new(trace.flags);
        let publisher = SpanContext::new(id, span, flags, true, TraceState::default());
        let attributes = [
            KeyValue::new("weft.namespace", namespace),
            KeyValue::new("weft.kind", kind.label()),
            KeyValue::new("weft.origin", origin.to_string()),
        ];
        let span = SpanBuilder::from_name("weft apply").with_kind(SpanKind::Consumer);
        let span = span.with_start_time(start_time).with_attributes(attributes);
        // Dropping the span ends it.
        drop(
            global::tracer("weft")
                .build_with_context(span, &Context::new().with_remote_span_context(publisher)),
        );
    });
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) const fn applied(_: Trace, _: Origin, _: &str, _: RecordKind) {}
