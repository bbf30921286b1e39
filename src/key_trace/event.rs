//! The request and response of `weft.trace`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A request to trace one key on one peer. See
/// [`Inspector::trace`](crate::inspect::Inspector::trace).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TraceRequest {
    /// The key's namespace.
    pub namespace: String,
    /// The key.
    pub key: Vec<u8>,
    /// The [position](TraceLane::position) in the peer's previous response.
    pub after: Option<TracePosition>,
    /// The [tags](TraceLane::tags) that other peers have reported, for a peer that does not cache
    /// the key.
    pub tags: Option<Vec<u32>>,
    /// How long the filter lasts unless it is renewed, in milliseconds. At most, and by default,
    /// 60,000.
    pub ttl_ms: Option<u64>,
}

impl TraceRequest {
    /// Returns the first request for a key.
    #[must_use]
    pub fn new(namespace: impl Into<String>, key: impl AsRef<[u8]>) -> Self {
        Self { namespace: namespace.into(), key: key.as_ref().to_vec(), ..Self::default() }
    }
}

/// An opaque position in the events of one peer's filter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TracePosition {
    /// Identifies the filter: its time of installation, in microseconds since system boot.
    pub(super) filter: u64,
    /// The number of events that have been read or lost.
    pub(super) next: u64,
    /// Whether the earlier records have been read.
    pub(super) earlier: bool,
}

/// The events that one peer has recorded for a key since the request's position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TraceLane {
    /// The position for the next request. `None` if the peer is tracing 16 other keys, and so has
    /// not installed a filter.
    pub position: Option<TracePosition>,
    /// Whether the requested position belongs to a filter that has expired, or to a process that
    /// has ended. Events may be missing, and their times start again from zero.
    pub interrupted: bool,
    /// The number of events before [`events`](Self::events) that were overwritten. A filter keeps
    /// the newest 256.
    pub lost: u64,
    /// Whether the peer is still searching its log for [`earlier`](Self::earlier).
    pub searching: bool,
    /// Up to 16 logged records that precede the filter, oldest first. Returned once.
    pub earlier: Vec<TracedRecord>,
    /// The events, oldest first.
    pub events: Vec<TraceEvent>,
    /// The hashes of the tags that the key is known to have had, or `None` if it has not been seen
    /// in a cache.
    pub tags: Option<Vec<u32>>,
    /// The time of this response, on the scale of [`TraceEvent::at_us`]. `None` without a filter.
    pub now_us: Option<u64>,
    /// The peer's copy of the key.
    pub copy: Option<TracedCopy>,
    /// The newest record that is known to cover the key, and that the peer has published or
    /// applied. It may be missing while the peer is [`searching`](Self::searching).
    pub last_invalidation: Option<TracedRecord>,
}

/// What one peer holds of a traced key, without the value. Describing it does not count as a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TracedCopy {
    /// `cached`, `stale` (expired or softly invalidated, but still served), `replicated`, `loading`,
    /// `absent` or `no_cache` (the peer has no shared namespace of this name). Later releases may
    /// add others.
    pub state: String,
    /// The [age](crate::cache::Description::age) of a cached value. For a replicated one, the time
    /// since its last write if that is known, which depends on the wall clocks of both peers.
    pub age_ms: Option<u64>,
    /// The time until a fresh value expires. `None` without one, or if it never expires.
    pub expires_in_ms: Option<u64>,
}

impl TracedCopy {
    pub(crate) fn new(state: &str, age: Option<Duration>, expires_in: Option<Duration>) -> Self {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (age_ms, expires_in_ms) = (age.map(millis), expires_in.map(millis));
        Self { state: state.to_owned(), age_ms, expires_in_ms }
    }
}

/// One event that concerns a traced key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TraceEvent {
    /// Microseconds since the peer installed the filter, on its own clock. Times from different
    /// peers are not comparable.
    pub at_us: u64,
    /// `publish`, `send`, `apply`, `skip` (the record targets other peers), `flush`,
    /// `fill_refused` or `write_overtaken`. Later releases may add others.
    pub event: String,
    /// The record that was published, sent, applied or skipped.
    pub record: Option<TracedRecord>,
    /// How the record was sent or received: `direct`, `relayed` or `repaired`. A repair from a peer
    /// that does not support tracing appears as one of the first two.
    pub route: Option<String>,
    /// The peer from which the record was received.
    pub from: Option<String>,
    /// Up to 8 of the peers to which the record was sent by unicast.
    pub to: Vec<String>,
    /// The number of peers to which the record was sent by unicast.
    pub receivers: u64,
    /// Whether the record was sent to the multicast group, or a broker's broadcast channel.
    pub multicast: bool,
    /// The cause of a flush, as in the labels of `weft_flushes_total`.
    pub cause: Option<String>,
}

impl TraceEvent {
    pub(crate) fn new(event: &str) -> Self {
        Self { event: event.to_owned(), ..Self::default() }
    }
}

/// A record that covers a traced key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TracedRecord {
    /// The name of the peer that published it, or its ID in hexadecimal if the name is unknown.
    pub origin: String,
    /// The origin's generation.
    pub boot: u64,
    /// The record's sequence number in the origin's stream.
    pub seq: u64,
    /// The [label](crate::watch::RecordKind::label) of its kind.
    pub kind: String,
    /// The first 256 bytes of the tag, prefix, pattern or lease name.
    pub subject: Option<Vec<u8>>,
    /// The reason that the publisher gave.
    pub reason: Option<String>,
    /// The region where it was published, or `None` if it is this region.
    pub region: Option<String>,
    /// Whether it is a soft invalidation.
    pub soft: bool,
    /// Whether it only may cover the key, because that depends on tags or leases that are unknown.
    pub possible: bool,
    /// When it was published, in milliseconds since the Unix epoch on its origin's clock.
    pub published_at_ms: Option<u64>,
}
