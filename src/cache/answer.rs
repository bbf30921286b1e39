//! The input and the result of one load.

use std::borrow::Cow;
use std::time::Duration;

use weft_cache::flight::{Arrival, Brought};
use weft_cache::is_lease;

use crate::publish::EntryOptions;

/// A request to load one key, passed to a [`Loader`](crate::loading::Loader).
#[derive(Clone, Debug)]
pub struct Load<V> {
    key: Box<[u8]>,
    /// The cached value that the load will replace, and its tags.
    stale: Option<(V, Box<[u32]>)>,
}

impl<V> Load<V> {
    pub(crate) fn new(key: &[u8], stale: Option<(V, Box<[u32]>)>) -> Self {
        Self { key: key.into(), stale }
    }

    /// Returns the tags of the cached value, including the mark of an unattached one.
    pub(crate) fn tags(&self) -> Box<[u32]> {
        self.stale.as_ref().map(|(_, tags)| tags.clone()).unwrap_or_default()
    }

    /// Returns the key.
    #[must_use]
    pub const fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the key as text, with invalid UTF-8 replaced by U+FFFD.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }

    /// Returns the cached value that this load will replace, if any.
    ///
    /// Use it for a conditional request, such as one with an HTTP `If-None-Match` header.
    #[must_use]
    pub const fn stale(&self) -> Option<&V> {
        match &self.stale {
            Some((value, _)) => Some(value),
            None => None,
        }
    }

    /// Returns an answer that renews the cached value, or `None` if there is no cached value.
    ///
    /// Use it when the source reports no change. The value becomes fresh and keeps its tags. It
    /// does not keep a custom time to live; set that again with [`Answer::ttl`].
    #[doc(alias("revalidate", "not_modified"))]
    #[must_use]
    pub fn unchanged(self) -> Option<Answer<V>> {
        self.stale.map(|(value, tags)| Answer { value, mode: FillMode::Renewed(tags, None) })
    }
}

/// A loaded value with instructions for caching it.
///
/// Use `Answer::from(value)` to cache a value with the cache's settings. An answer without
/// tags, dependencies or leases keeps those of the entry that it replaces.
#[derive(Clone, Debug)]
pub struct Answer<V> {
    pub(crate) value: V,
    pub(crate) mode: FillMode,
}

impl<V> Answer<V> {
    /// Creates an answer with its own time to live, tags or leases.
    pub const fn with_options(value: V, options: EntryOptions) -> Self {
        Self { value, mode: FillMode::Options(options) }
    }

    /// Sets the time to live of the value, unless the answer already has one.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { mode: self.mode.or_ttl(ttl), ..self }
    }

    /// Converts the answer to the result type of a single-flight load. An answer without tags gets
    /// those that were `kept` from the entry that it replaces.
    pub(crate) fn into_load_result(self, kept: Box<[u32]>) -> Brought<V, FillMode> {
        let Self { value, mode } = self.or_tags(kept);
        Brought { value, options: mode }
    }

    /// Sets the tags, unless the answer has its own.
    pub(crate) fn or_tags(self, kept: Box<[u32]>) -> Self {
        let mode = match self.mode {
            mode if kept.is_empty() => mode,
            FillMode::Options(it) if !it.states_tags() => FillMode::Renewed(kept, it.own_ttl()),
            FillMode::Remote { tags, ttl, age, requested_at } if tags.is_empty() => {
                FillMode::Remote { tags: kept, ttl, age, requested_at }
            }
            mode => mode,
        };
        Self { mode, ..self }
    }

    /// Creates an answer that is returned to the waiting callers but not cached.
    pub const fn not_stored(value: V) -> Self {
        Self { value, mode: FillMode::Uncached }
    }
}

impl<V> From<V> for Answer<V> {
    fn from(value: V) -> Self {
        Self { value, mode: FillMode::default() }
    }
}

/// How a loaded value is stored.
#[derive(Clone, Debug)]
pub(crate) enum FillMode {
    /// Stored with the given options.
    Options(EntryOptions),
    /// From a loader that cannot pass options. Stored with the tags of the value that it replaces.
    Plain(Box<[u32]>),
    /// Stored with the tags of the value that it renews, and an optional time to live.
    Renewed(Box<[u32]>, Option<Duration>),
    /// Received from another peer, with its tags and remaining time to live. That peer's load began
    /// `age` before the local one.
    Remote { tags: Box<[u32]>, ttl: Option<Duration>, age: Duration, requested_at: Arrival },
    /// Loaded by another peer that did not store it. It is not stored here either.
    RemoteUncached { requested_at: Arrival },
    /// Returned to the waiting callers without being stored.
    Uncached,
}

impl FillMode {
    /// Sets the time to live of a locally loaded value, unless it already has one.
    pub(crate) fn or_ttl(self, ttl: Duration) -> Self {
        match self {
            Self::Options(options) => Self::Options(options.or_ttl(ttl)),
            Self::Renewed(tags, existing) => Self::Renewed(tags, existing.or(Some(ttl))),
            Self::Plain(_) | Self::Remote { .. } | Self::RemoteUncached { .. } | Self::Uncached => {
                self
            }
        }
    }

    /// Returns `true` if the value comes from this peer's loader and has no lease.
    pub(crate) fn is_fenced(&self) -> bool {
        match self {
            Self::Options(options) => !options.has_lease(),
            Self::Plain(tags) | Self::Renewed(tags, _) => !tags.iter().copied().any(is_lease),
            Self::Remote { .. } | Self::RemoteUncached { .. } => false,
            Self::Uncached => true,
        }
    }

    /// Returns `true` if the value has, or may have, tags.
    pub(super) fn has_tags(&self) -> bool {
        match self {
            Self::Options(options) => options.has_tags(),
            Self::Plain(tags) | Self::Renewed(tags, _) | Self::Remote { tags, .. } => {
                !tags.is_empty()
            }
            // The other peer did not send the tags.
            Self::RemoteUncached { .. } => true,
            Self::Uncached => false,
        }
    }
}

impl Default for FillMode {
    fn default() -> Self {
        Self::Options(EntryOptions::new())
    }
}
