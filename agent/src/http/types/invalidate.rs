//! JSON types of `POST /v1/invalidate` and `GET /v1/acks`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft::Priority;
use weft::invalidation::{Ack, Acks, Missing};

use super::regions::{OperationResponse, WaitRequest};
use super::schema::SCHEMA;

/// The body of `POST /v1/invalidate`. Keys that are not valid UTF-8 go in `keys_hex`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct InvalidateRequest {
    /// The cache. It must not be a namespace that this agent replicates.
    pub(crate) namespace: String,
    /// Keys of up to 64 KiB each.
    #[serde(default)]
    pub(crate) keys: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys_hex: Vec<String>,
    /// Tags of 1 to 256 bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) prefixes: Vec<String>,
    /// Glob patterns of up to 256 bytes that start with a literal byte. `*` matches any bytes, `?`
    /// matches one, and a backslash escapes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) patterns: Vec<String>,
    /// Invalidates the whole namespace. Cannot be combined with keys, tags, prefixes or patterns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) all: bool,
    /// A reason of up to 128 bytes that is shown to watchers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// Allows caches to serve the values as stale until they are reloaded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) soft: bool,
    /// Also invalidates the entries that depend on the keys. Valid only with keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cascade: bool,
    /// Sends the keys along with their hashes, even if no peer has requested them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) full_keys: bool,
    /// `normal` by default.
    #[serde(default)]
    pub(crate) priority: PriorityName,
    /// Restricts the invalidation to this peer, these peers and the peers in `only_zones`. At most
    /// 32 can be named, and the invalidation cannot also target other regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) only_peers: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) only_zones: Vec<String>,
    /// Restricts the invalidation to these regions and the local one. At most 32 can be named, and
    /// an empty list keeps it in this region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) only_regions: Option<Vec<String>>,
    /// Delays the response until the invalidation reaches a stage in other regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<WaitRequest>,
    /// Delays the response until this many other peers have applied the invalidation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acked: Option<usize>,
    /// The number of zones that the acknowledgements must come from. Requires `acked`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) zones: Option<usize>,
    /// The longest wait for acknowledgements, from 1 to 3,000 (the default). Requires `acked`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
    /// Delays the response until another peer, if one is live, has the invalidation, and it has been
    /// sent to this agent's client caches. An agent that is cut off from its mesh responds with 503.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) confirm: bool,
    /// Makes the agent publish the invalidation again over 36 s, because a write has failed and may
    /// still commit. Cannot be combined with `acked`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) in_doubt: bool,
    /// The `Weft-Client` header of the caller's stream of cache events. Required by `begin` and
    /// `end`, which cannot be combined with `acked` or `wait`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) client: String,
    /// Opens the intents of up to 128 writes, and waits up to a second until another peer has them.
    /// They invalidate nothing unless the client's stream ends, this agent stops, or a write takes
    /// 30 s.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) begin: Vec<IntentRequest>,
    /// The IDs of the intents to resolve, after this request's invalidations. Unknown IDs are
    /// ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) end: Vec<u64>,
}

impl InvalidateRequest {
    /// Returns the number of keys, tags, prefixes and patterns.
    pub(crate) fn text_count(&self) -> usize {
        let Self { keys, keys_hex, tags, prefixes, patterns, .. } = self;
        [keys, keys_hex, tags, prefixes, patterns].into_iter().map(Vec::len).sum()
    }
}

/// The entries that a client's write is about to change: either `all`, or keys and tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct IntentRequest {
    /// Unique among the client's intents in all namespaces. Replaces an open one with the same ID.
    pub(crate) id: u64,
    #[serde(default)]
    pub(crate) keys: Vec<String>,
    #[serde(default)]
    pub(crate) tags: Vec<String>,
    #[serde(default)]
    pub(crate) all: bool,
}

impl IntentRequest {
    pub(crate) fn texts(&self) -> impl Iterator<Item = &String> {
        self.keys.iter().chain(&self.tags)
    }
}

/// The send priority of an invalidation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub(crate) enum PriorityName {
    /// Send in queue order
    #[default]
    Normal,
    /// Send ahead of queued records
    High,
}

impl From<PriorityName> for Priority {
    fn from(name: PriorityName) -> Self {
        match name {
            PriorityName::Normal => Self::Normal,
            PriorityName::High => Self::High,
        }
    }
}

/// The response to an invalidation, a lease or a message.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct InvalidateResponse {
    pub(crate) schema: u32,
    /// The number of records.
    pub(crate) published: usize,
    /// Present if the request asked for acknowledgements. They are those of its last record, which
    /// cover the whole request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acks: Option<AcksReport>,
    /// Present if the request waited for other regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<OperationResponse>,
    /// Reasons why the request may not have had the intended effect: the namespace contains a
    /// comma, a key contains a combining accent (keys are never normalised), or a live peer
    /// replicates the namespace. The last check misses namespaces opened in the last tens of
    /// seconds, and names beyond the first 1,024 bytes of a peer's list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl InvalidateResponse {
    pub(crate) const fn new(published: usize) -> Self {
        Self { schema: SCHEMA, published, acks: None, operation: None, warnings: Vec::new() }
    }
}

/// The response to `GET /v1/consumers`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ConsumersResponse {
    pub(crate) schema: u32,
    /// Whether every live member has confirmed that it has no open cache of that name.
    pub(crate) unused: bool,
}

/// The response to `GET /v1/acks`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AcksResponse {
    pub(crate) schema: u32,
    #[serde(flatten)]
    pub(crate) acks: AcksReport,
}

/// The acknowledgements of a published record.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AcksReport {
    /// The publisher's generation. Together with `seq`, it identifies the record in `GET /v1/acks`.
    pub(crate) boot: u64,
    pub(crate) seq: u64,
    /// Whether the requested number of peers acknowledged the record.
    pub(crate) enough: bool,
    /// The peers that acknowledged the record, in order of acknowledgement.
    pub(crate) by: Vec<AckRow>,
    /// The remaining members, if `enough` is false.
    pub(crate) missing: Vec<MissingRow>,
}

/// One peer's acknowledgement.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AckRow {
    pub(crate) peer: String,
    pub(crate) zone: String,
    /// The time from assigning the sequence number to the acknowledgement.
    pub(crate) after_us: u64,
}

/// A member that has not acknowledged the record.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct MissingRow {
    pub(crate) peer: String,
    pub(crate) live: bool,
    /// Whether the member answers other peers but not this agent. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) link_cut: bool,
}

impl AcksReport {
    pub(crate) fn new(enough: bool, acks: Acks, missing: Vec<Missing>) -> Self {
        let micros = |after: Duration| u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        let ack = |ack: Ack| AckRow { after_us: micros(ack.after), peer: ack.peer, zone: ack.zone };
        let missed = |missing: Missing| MissingRow {
            peer: missing.peer,
            live: missing.is_live,
            link_cut: missing.is_link_cut,
        };
        Self {
            boot: acks.boot,
            seq: acks.seq,
            enough,
            by: acks.by.into_iter().map(ack).collect(),
            missing: missing.into_iter().map(missed).collect(),
        }
    }
}
