//! Emits spans through the global OpenTelemetry tracer provider.
//!
//! Samplers and exporters are application code. Apply spans are therefore emitted on the logging
//! thread and never on the event loop. Other spans start and end on the caller's thread, with
//! panics contained, so that a faulty exporter cannot prevent an invalidation.

use std::fmt::Display;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::SystemTime;

use opentelemetry::trace::{
    SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _, TraceFlags, TraceId,
    TraceState, Tracer as _,
};
use opentelemetry::{Context, KeyValue, global};
use weft_cache::sync::contain;
use weft_proto::id::Origin;
use weft_proto::wire::note::{Note, Trace};
use weft_proto::wire::record::RecordKind;

use crate::log;

/// Returns the batch annotation that carries the current span's context, if that span is sampled.
pub(crate) fn note() -> Option<Arc<Note>> {
    let trace = Context::map_current(sampled)?;
    Some(Arc::new(Note { trace: Some(trace), ..Note::default() }))
}

/// Emits a child of the span in `note`, if it has one, to record that this peer applied records
/// from `origin`.
pub(crate) fn applied(note: &Note, origin: Origin, namespace: &str, kind: RecordKind) {
    let Some(trace) = note.trace else { return };
    let (start_time, namespace) = (SystemTime::now(), namespace.to_owned());
    let reason = note.reason.clone();
    log::run_deferred(Box::new(move || {
        let mut attributes = record_attributes(&namespace, kind, reason);
        attributes.push(KeyValue::new("weft.origin", origin.to_string()));
        let span = SpanBuilder::from_name("weft apply").with_kind(SpanKind::Consumer);
        let span = span.with_start_time(start_time).with_attributes(attributes);
        // Dropping the span ends it.
        drop(global::tracer("weft").build_with_context(span, &context_of(trace, true)));
    }));
}

/// A span that ends when its last clone is dropped, or no span if the caller is not being traced.
#[derive(Clone)]
pub(crate) struct Span(Option<Arc<Active>>);

/// The context that owns a span.
struct Active(Context);

impl Drop for Active {
    fn drop(&mut self) {
        let _ = contain(|| {
            // End it explicitly, because a task that a loader spawned may keep the context.
            mem::take(&mut self.0).span().end();
        });
    }
}

impl Span {
    pub(crate) const NONE: Self = Self(None);

    /// Emits the span of a read, as a child of the current span.
    pub(crate) fn get(namespace: &str, is_hit: impl FnOnce() -> bool) {
        if let Some(parent) = current() {
            let attributes = [namespace_attribute(namespace), KeyValue::new("weft.hit", is_hit())];
            drop(Self::start(
                SpanBuilder::from_name("weft get").with_attributes(attributes),
                &parent,
            ));
        }
    }

    /// Starts the span of a write as a child of the span in `note`, which it replaces there.
    #[inline]
    pub(crate) fn write(note: &mut Option<Arc<Note>>, namespace: &str) -> Self {
        let Some(note) = note else { return Self::NONE };
        Self::continue_from(note, |_| {
            SpanBuilder::from_name("weft write").with_attributes([namespace_attribute(namespace)])
        })
    }

    /// Starts the span of a record as a child of the span in `note`, which it replaces there.
    pub(super) fn publish(note: &mut Arc<Note>, namespace: &str, kind: RecordKind) -> Self {
        Self::continue_from(note, |note| {
            let span = SpanBuilder::from_name("weft publish").with_kind(SpanKind::Producer);
            span.with_attributes(record_attributes(namespace, kind, note.reason.clone()))
        })
    }

    pub(crate) fn set(&self, attribute: &'static str, value: &dyn Display) {
        if let Some(active) = &self.0 {
            active.0.span().set_attribute(KeyValue::new(attribute, value.to_string()));
        }
    }

    pub(crate) fn fail(&self, error: &dyn Display) {
        if let Some(active) = &self.0 {
            active.0.span().set_status(Status::error(error.to_string()));
        }
    }

    fn continue_from(note: &mut Arc<Note>, span: impl FnOnce(&Note) -> SpanBuilder) -> Self {
        let Some(parent) = note.trace else { return Self::NONE };
        let span = Self::start(span(note), &context_of(parent, false));
        if let Some(trace) = span.0.as_ref().and_then(|active| sampled(&active.0)) {
            Arc::make_mut(note).trace = Some(trace);
        }
        span
    }

    fn start(span: SpanBuilder, parent: &Context) -> Self {
        let mut active = None;
        let _ = contain(|| {
            let span = global::tracer("weft").build_with_context(span, parent);
            active = Some(Arc::new(Active(parent.with_span(span))));
        });
        Self(active)
    }
}

/// The span and namespace of a caller whose miss may start a load, if that span is sampled.
pub(crate) struct LoadTrace(Option<Box<(Context, KeyValue)>>);

impl LoadTrace {
    pub(crate) fn current(namespace: &str) -> Self {
        Self(current().map(|parent| Box::new((parent, namespace_attribute(namespace)))))
    }

    /// Runs `loader` within a load span, whichever caller or task polls it.
    pub(crate) async fn run<T, E, L>(self, loader: impl FnOnce() -> L) -> Result<T, E>
    where
        L: Future<Output = Result<T, E>>,
    {
        let span = self.0.map_or(Span::NONE, |caller| {
            let (parent, namespace) = *caller;
            Span::start(SpanBuilder::from_name("weft load").with_attributes([namespace]), &parent)
        });
        let mut load = pin!(async { loader().await });
        let result = poll_fn(|task| {
            let _current = span.0.as_ref().map(|active| active.0.clone().attach());
            load.as_mut().poll(task)
        })
        .await;
        if result.is_err() {
            span.fail(&"the load failed");
        }
        result
    }
}

/// Returns the current context, if its span is sampled.
fn current() -> Option<Context> {
    Context::map_current(|context| sampled(context).map(|_| context.clone()))
}

fn sampled(context: &Context) -> Option<Trace> {
    let span = context.span();
    let span = span.span_context();
    (span.is_valid() && span.is_sampled()).then(|| Trace {
        id: span.trace_id().to_bytes(),
        span: span.span_id().to_bytes(),
        flags: span.trace_flags().to_u8(),
    })
}

fn context_of(trace: Trace, is_remote: bool) -> Context {
    let (id, span) = (TraceId::from_bytes(trace.id), SpanId::from_bytes(trace.span));
    let flags = TraceFlags::new(trace.flags);
    let span = SpanContext::new(id, span, flags, is_remote, TraceState::default());
    Context::new().with_remote_span_context(span)
}

fn namespace_attribute(namespace: &str) -> KeyValue {
    KeyValue::new("weft.namespace", namespace.to_owned())
}

fn record_attributes(namespace: &str, kind: RecordKind, reason: Option<Arc<str>>) -> Vec<KeyValue> {
    let mut all = vec![namespace_attribute(namespace), KeyValue::new("weft.kind", kind.label())];
    all.extend(reason.map(|reason| KeyValue::new("weft.reason", reason)));
    all
}
