//! JSON types of `POST /v1/trace` and `GET /v1/fleet/invalidated`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::fleet::Report;

/// The body of `POST /v1/trace`, which installs or renews the filter for one key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct TraceRequest {
    pub(crate) namespace: String,
    /// Up to 32,000 bytes. Either this or `key_hex` is required.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) key_hex: Option<String>,
    /// The `cursor` of the previous response. Only newer events are then returned.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) after: Option<TraceCursor>,
    /// How long the filters last unless they are renewed: at most, and by default, 60,000.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) ttl_ms: Option<u64>,
}

/// A reader's position in every lane. Clients pass it back unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct TraceCursor {
    #[cfg_attr(test, schemars(with = "BTreeMap<String, super::library::TracePosition>"))]
    pub(crate) lanes: BTreeMap<String, weft::inspect::TracePosition>,
    /// The hashes of the key's tags, once a peer that caches the key has reported them.
    pub(crate) tags: Option<Vec<u32>>,
}

/// The response of `POST /v1/trace`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TraceDocument {
    pub(crate) schema: u32,
    pub(crate) namespace: String,
    /// One for each member that has not left, sorted by name.
    pub(crate) lanes: Vec<LaneRow>,
    pub(crate) cursor: TraceCursor,
}

/// The events of one peer since the request's cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LaneRow {
    pub(crate) peer: String,
    pub(crate) report: Report,
    /// Whether the peer is at its limit of filters, and so does not trace the key.
    pub(crate) full: bool,
    /// Whether the cursor's filter expired or its peer restarted. Events are missing, and `at_us`
    /// starts again from zero.
    pub(crate) interrupted: bool,
    /// The number of events before `events` that the peer's buffer overwrote.
    pub(crate) lost: u64,
    /// Whether the peer is still searching its log, so that `earlier` follows in a later response.
    pub(crate) searching: bool,
    /// The newest 16 records in the peer's log that precede the filter, oldest first. They are
    /// returned once, when `searching` becomes false.
    pub(crate) earlier: Vec<RecordRow>,
    /// Oldest first.
    pub(crate) events: Vec<TraceEventRow>,
    /// Null if the peer has not answered.
    pub(crate) copy: Option<CopyRow>,
}

/// What one peer holds of the key, without the value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct CopyRow {
    /// `cached`, `stale` (expired or softly invalidated, but still served), `replicated`, `loading`,
    /// `absent` or `no_cache` (the peer has no shared namespace of this name).
    pub(crate) state: String,
    /// The time since the value's load or write began, if known.
    pub(crate) age_ms: Option<u64>,
    /// Null without a fresh value, or if it never expires.
    pub(crate) expires_in_ms: Option<u64>,
    /// The newest record that is known to cover the key, and that the peer has published or applied.
    pub(crate) last_invalidation: Option<RecordRow>,
    /// The times in words, such as `for 3m12s, expires in 1m48s; no known invalidation`. Not escaped.
    pub(crate) text: String,
}

/// One event on one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TraceEventRow {
    /// Microseconds since this peer installed the filter, on its own clock. Times of different
    /// lanes are not comparable.
    pub(crate) at_us: u64,
    /// Whether the peer had buffered the event before its first response to this reader, usually
    /// for another trace of the key.
    pub(crate) earlier: bool,
    /// The time since the event.
    pub(crate) age_ms: u64,
    /// `publish`, `send`, `apply`, `skip` (the record targets other peers), `flush`,
    /// `fill_refused` or `write_overtaken`.
    pub(crate) event: String,
    /// The other fields in words, such as `a/7 key, repaired from c: price changed`. Not escaped.
    pub(crate) text: String,
    /// For `publish`, `send`, `apply` and `skip`.
    pub(crate) record: Option<RecordRow>,
    /// For `send`, `apply` and `skip`: `direct`, `relayed` or `repaired`.
    pub(crate) route: Option<String>,
    /// For `apply` and `skip`, the peer that sent the packet.
    pub(crate) from: Option<String>,
    /// For `send`, up to 8 of the receivers.
    pub(crate) to: Vec<String>,
    /// For `send`, the number of unicast receivers.
    pub(crate) receivers: Option<u64>,
    /// For `send`, whether the record went to the multicast group, or a broker's broadcast channel.
    pub(crate) multicast: bool,
    /// For `flush`: `joined`, `away`, `gone`, `gone_namespaces` or `gone_shards`.
    pub(crate) cause: Option<String>,
}

/// A record that covers the traced key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct RecordRow {
    pub(crate) origin: String,
    pub(crate) boot: u64,
    pub(crate) seq: u64,
    /// `key`, `tag`, `prefix`, `pattern`, `cascade`, `lease`, `value`, `push` or `namespace`.
    pub(crate) kind: String,
    /// The tag, prefix, pattern or lease, cut to 256 bytes.
    pub(crate) subject: Option<String>,
    /// Replaces `subject` if that is not valid UTF-8.
    pub(crate) subject_hex: Option<String>,
    pub(crate) reason: Option<String>,
    /// The region in which the record was published, unless it is the local one.
    pub(crate) region: Option<String>,
    pub(crate) soft: bool,
    /// Whether the record only may cover the key, because the key's tags are unknown.
    pub(crate) possible: bool,
    /// The time since it was published, from the wall clocks of its origin and the agent.
    pub(crate) age_ms: u64,
    /// The other fields in words, such as `a/7 tag "staff": reorganised`. Not escaped.
    pub(crate) text: String,
}

/// The response of `GET /v1/fleet/invalidated`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct InvalidatedDocument {
    pub(crate) schema: u32,
    pub(crate) sampled_ms: u64,
    /// The number of records in the sample.
    pub(crate) records: u64,
    /// The number of batches that the sampler was too slow to read.
    pub(crate) batches_missed: u64,
    /// The most by which any `count` is too low. Zero if the counts are exact.
    pub(crate) error: u64,
    /// Up to 20, the most frequent first.
    pub(crate) keys: Vec<InvalidatedRow>,
}

/// A key, or the subject of a bulk invalidation, and the number of its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct InvalidatedRow {
    pub(crate) namespace: String,
    /// `key`, `tag`, `prefix`, `pattern` or `namespace`.
    pub(crate) kind: String,
    /// The hash of a key, as 16 hexadecimal digits.
    pub(crate) hash: Option<String>,
    /// The key, tag, prefix or pattern, cut to 256 bytes. Most key records carry only a hash.
    pub(crate) key: Option<String>,
    /// Replaces `key` if that is not valid UTF-8.
    pub(crate) key_hex: Option<String>,
    pub(crate) count: u64,
}

/// Formats an age as `3m12s ago`.
pub(crate) fn ago(age_ms: u64) -> String {
    format!("{} ago", brief(age_ms))
}

/// Formats a duration with its two largest units.
pub(crate) fn brief(millis: u64) -> String {
    match millis / 1_000 {
        seconds @ ..60 => format!("{seconds}.{}s", millis / 100 % 10),
        seconds @ ..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
    }
}
