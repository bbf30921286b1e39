//! OpenTelemetry spans, and the propagation of their context between peers.
//!
//! Spans are emitted only within a sampled span of the application. A record carries the context of
//! its publish span, and each peer that applies it emits a child span. Without the `opentelemetry`
//! feature, the same interface compiles to nothing.

#[cfg(not(feature = "opentelemetry"))]
mod disabled;
#[cfg(feature = "opentelemetry")]
mod enabled;

use std::sync::Arc;

use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

#[cfg(not(feature = "opentelemetry"))]
pub(crate) use self::disabled::{LoadTrace, Span, applied, note};
#[cfg(feature = "opentelemetry")]
pub(crate) use self::enabled::{LoadTrace, Span, applied, note};
use crate::log;

/// Logs the reason of a record that is about to be published, and starts its span.
#[inline]
pub(crate) fn publishing(note: &mut Option<Arc<Note>>, namespace: &str, kind: RecordKind) -> Span {
    let Some(note) = note else { return Span::NONE };
    if let Some(reason) = note.reason.clone() {
        let (namespace, kind) = (namespace.to_owned(), kind.label());
        log::debug!(namespace, kind, reason = &*reason, "publishing");
    }
    Span::publish(note, namespace, kind)
}
