//! JSON types of `POST /v1/invalidate` and `GET /v1/acks`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft::{Ack, Acks, Missing, Priority};

use super::regions::{OperationAnswer, WaitRequest};
use super::schema::SCHEMA;

/// `POST /v1/invalidate`: keys, and what covers many of them. Keys that aren't UTF-8 go into `keys_hex`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InvalidateRequest {
    pub(crate) namespace: String,
    #[serde(default)]
    pub(crate) keys: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys_hex: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) prefixes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) patterns: Vec<String>,
    /// The whole namespace, instead of anything else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) all: bool,
    /// Why, for those who watch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// Values may be shown as stale until they are loaded anew.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) soft: bool,
    /// What depends on the keys goes too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cascade: bool,
    #[serde(default)]
    pub(crate) priority: PriorityName,
    /// Only these peers drop it, and those in these zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) only_peers: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) only_zones: Vec<String>,
    /// Only these other regions drop it, and this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) only_regions: Option<Vec<String>>,
    /// Answer only when it has come so far in other regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<WaitRequest>,
    /// Answer only when so many other peers have applied it,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acked: Option<usize>,
    /// in so many zones,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) zones: Option<usize>,
    /// or this time has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// Whether it goes ahead of others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

/// The answer to [`InvalidateRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InvalidateAnswer {
    pub(crate) schema: u32,
    pub(crate) published: usize,
    /// Where acknowledgements were asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acks: Option<AcksAnswer>,
    /// Where other regions were waited for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<OperationAnswer>,
    /// Reasons why the request may not have had the intended effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl InvalidateAnswer {
    pub(crate) const fn new(published: usize) -> Self {
        Self { schema: SCHEMA, published, acks: None, operation: None, warnings: Vec::new() }
    }
}

/// The answer to `GET /v1/acks`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AcksStatus {
    pub(crate) schema: u32,
    #[serde(flatten)]
    pub(crate) acks: AcksAnswer,
}

/// Who has applied what was published.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AcksAnswer {
    /// The record, by which its state can be asked for later: the publisher's process lifetime, and the number
    /// in its stream.
    #[serde(default)]
    pub(crate) boot: u64,
    #[serde(default)]
    pub(crate) seq: u64,
    /// Whether those are as many as were asked for.
    pub(crate) enough: bool,
    /// In the order in which they confirmed.
    pub(crate) by: Vec<AckLine>,
    /// Where it was not enough: other members.
    pub(crate) missing: Vec<MissingLine>,
}

/// One peer's confirmation.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AckLine {
    pub(crate) peer: String,
    pub(crate) zone: String,
    /// From when the record was numbered.
    pub(crate) after_us: u64,
}

/// A member that has not confirmed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MissingLine {
    pub(crate) peer: String,
    pub(crate) live: bool,
}

impl AcksAnswer {
    pub(crate) fn new(enough: bool, acks: Acks, missing: Vec<Missing>) -> Self {
        let micros = |after: Duration| u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        let ack =
            |ack: Ack| AckLine { after_us: micros(ack.after), peer: ack.peer, zone: ack.zone };
        let missed = |missing: Missing| MissingLine { peer: missing.peer, live: missing.is_live };
        Self {
            boot: acks.boot,
            seq: acks.seq,
            enough,
            by: acks.by.into_iter().map(ack).collect(),
            missing: missing.into_iter().map(missed).collect(),
        }
    }
}
