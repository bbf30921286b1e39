//! The interface of `enabled` for builds without the `opentelemetry` feature. It does nothing.

use std::fmt::Display;
use std::sync::Arc;

use weft_proto::id::Origin;
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

pub(crate) const fn note() -> Option<Arc<Note>> {
    None
}

pub(crate) const fn applied(_: &Note, _: Origin, _: &str, _: RecordKind) {}

#[derive(Clone)]
pub(crate) struct Span;

impl Span {
    pub(crate) const NONE: Self = Self;

    pub(crate) fn get(_: &str, _: impl FnOnce() -> bool) {}

    pub(crate) const fn write(_: &mut Option<Arc<Note>>, _: &str) -> Self {
        Self
    }

    pub(super) const fn publish(_: &mut Arc<Note>, _: &str, _: RecordKind) -> Self {
        Self
    }

    pub(crate) const fn set(&self, _: &'static str, _: &dyn Display) {}

    pub(crate) const fn fail(&self, _: &dyn Display) {}
}

pub(crate) struct LoadTrace;

impl LoadTrace {
    pub(crate) const fn current(_: &str) -> Self {
        Self
    }

    pub(crate) fn run<L>(self, loader: impl FnOnce() -> L) -> L {
        loader()
    }
}
