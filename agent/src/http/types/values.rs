//! JSON types of the `/v1/values` routes.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/values`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ValueResponse {
    pub(crate) schema: u32,
    pub(crate) found: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// In a causal namespace, the clock that covers all siblings, or `0` for a missing key. Pass it
    /// unchanged as `after` in the next write of this key, to any agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clock: Option<String>,
    /// In a causal namespace, the number of siblings. Several mean that writes were concurrent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) siblings: Option<usize>,
}

/// The response to `GET /v1/values/siblings`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SiblingsResponse {
    pub(crate) schema: u32,
    pub(crate) found: bool,
    /// The clock that covers all siblings.
    pub(crate) clock: String,
    /// Oldest first.
    pub(crate) siblings: Vec<SiblingRow>,
}

/// One of the concurrent values of a key.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct SiblingRow {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// Its vector clock: `ACTOR:COUNTER` pairs in hexadecimal, separated by commas. Pairs with the
    /// counter `0` identify the key and the write.
    pub(crate) clock: String,
    /// Unix time on the writer's wall clock.
    pub(crate) written_at_ms: u64,
    /// The writer's region, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<String>,
}

/// The body of `POST /v1/values/set`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct SetRequest {
    pub(crate) namespace: String,
    /// Up to 32,000 bytes. Either this or `key_hex` is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_hex: Option<String>,
    /// Up to 1 MiB together with the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// The time to live, from 1 to 4,294,967,295 (49 days). Without it, the value never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    /// Tags by which the value can be deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<String>,
    /// The number of other replicas that must have the value before the response is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acked: Option<usize>,
    /// The longest wait for those replicas. Defaults to 2,000, and larger values are reduced to
    /// that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
    /// The clock of an earlier read. Only the siblings that it covers are replaced. By default, all
    /// siblings that this agent has are replaced. A clock that is malformed, is from another key or
    /// has a raised counter gives 400, as does any clock if the namespace is not causal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<String>,
}

/// The body of `POST /v1/values/delete`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct DeleteRequest {
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys_hex: Vec<String>,
    /// Deletes the whole namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) all: bool,
    /// Deletes every value that was set with this tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tag: Option<String>,
    /// The clock of an earlier read. Only the siblings that it covers are deleted. They include
    /// those that have yet to reach this agent. Requires a causal namespace and exactly one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<String>,
}

/// The response to a [`SetRequest`] or [`DeleteRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct WriteResponse {
    pub(crate) schema: u32,
    /// The number of keys given, the number of values that a tag deleted, or 1 for `all`.
    pub(crate) written: usize,
    /// The number of other replicas that acknowledged in time, if fewer than requested. The write
    /// is not rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acked_only: Option<usize>,
}

/// A line of `GET /v1/values/dump`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ValueLine {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_hex: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// The reason why the value cannot be read, in place of the value. For example, the key has
    /// several siblings in a namespace with a resolver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}
