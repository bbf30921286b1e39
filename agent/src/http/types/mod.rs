//! JSON request and response types of the admin interface, schema version 1.
//!
//! Fields are only ever added, and clients must ignore unknown ones. A breaking change gets a new
//! `schema` number and a new path. 64-bit hashes are hexadecimal strings, because many JSON parsers
//! round large numbers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft::{Ack, Acks, Member, MemberState, Missing, Priority, Status, Suite};

mod regions;
mod status;

pub(crate) use self::regions::{
    OperationAnswer, OperationRequest, OperationsDocument, PauseRequest, RegionRow,
    RegionsDocument, ResyncRequest, WaitRequest, WhyAnswer,
};
pub(crate) use self::status::{Link, SnapshotStatus, StatusDocument, Stream, multicast_words};

/// The version of every document here.
pub(crate) const SCHEMA: u32 = 1;

/// `GET /v1/members`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Members {
    pub(crate) schema: u32,
    pub(crate) members: Vec<MemberRow>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberRow {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) region: String,
    pub(crate) zone: String,
    pub(crate) boot: u64,
    /// `alive`, `suspect`, `down` or `left`.
    pub(crate) state: String,
    /// The peer that answers.
    #[serde(rename = "self")]
    pub(crate) is_self: bool,
    /// Smoothed; 0 before the first measurement.
    #[serde(default)]
    pub(crate) round_trip_us: u64,
    /// What the peer says of itself in the directory.
    #[serde(default)]
    pub(crate) facts: BTreeMap<String, String>,
}

impl From<Vec<Member>> for Members {
    fn from(mut members: Vec<Member>) -> Self {
        members.sort_by(|a, b| (&a.name, a.boot).cmp(&(&b.name, b.boot)));
        let members = members.into_iter().map(|member| MemberRow {
            name: member.name,
            addr: member.addr,
            region: member.region,
            zone: member.zone,
            boot: member.boot,
            state: state_word(member.state).to_owned(),
            is_self: member.is_self,
            round_trip_us: member.round_trip_us,
            facts: member.facts,
        });
        Self { schema: SCHEMA, members: members.collect() }
    }
}

const fn state_word(state: MemberState) -> &'static str {
    match state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Left => "left",
        _ => "unknown",
    }
}

/// The cipher's name, or `off`.
pub(crate) fn encryption_word(cipher: Option<Suite>) -> &'static str {
    cipher.map_or("off", Suite::label)
}

/// `GET /v1/keys`, and what changing them answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeysDocument {
    pub(crate) schema: u32,
    /// The cipher, or `off`.
    pub(crate) encryption: String,
    /// Ids; the first one closes packets.
    pub(crate) keys: Vec<String>,
}

impl KeysDocument {
    pub(super) fn new(status: &Status) -> Self {
        Self {
            schema: SCHEMA,
            encryption: encryption_word(status.encryption).to_owned(),
            keys: status.keys.iter().map(ToString::to_string).collect(),
        }
    }
}

/// `POST /v1/keys/add`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddKeyRequest {
    pub(crate) key: String,
}

/// `POST /v1/keys/use` and `/v1/keys/drop`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyIdRequest {
    pub(crate) id: String,
}

/// `GET /livez` and `GET /readyz`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HealthDocument {
    pub(crate) schema: u32,
    pub(crate) ok: bool,
    pub(crate) gates: Vec<Gate>,
    /// Problems that do not affect readiness: isolation and unsaved data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// One condition of readiness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gate {
    pub(crate) name: String,
    pub(crate) open: bool,
    /// Why it is closed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) reason: Option<String>,
}

impl From<weft::Gate> for Gate {
    fn from(gate: weft::Gate) -> Self {
        Self { name: gate.name.to_owned(), open: gate.open, reason: gate.reason }
    }
}

impl Gate {
    pub(super) fn new(name: &str, open: bool, reason: &str) -> Self {
        Self { name: name.to_owned(), open, reason: (!open).then(|| reason.to_owned()) }
    }
}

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

/// The answer to `GET /v1/values`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ValueAnswer {
    pub(crate) schema: u32,
    pub(crate) found: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
}

/// The body of `POST /v1/values/set`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SetRequest {
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_hex: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// For ever without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<String>,
    /// How many other holders are to have it before the answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acked: Option<usize>,
    /// How long that is waited for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// The body of `POST /v1/values/delete`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeleteRequest {
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys_hex: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) all: bool,
    /// Everything that was set with this tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tag: Option<String>,
}

/// The answer to both.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WrittenAnswer {
    pub(crate) schema: u32,
    pub(crate) written: usize,
    /// Where that was waited for: how many other holders had it in time, if they were fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acked_only: Option<usize>,
}

/// A line of `GET /v1/values/dump`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ValueLine {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_hex: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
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
    pub(super) fn new(enough: bool, acks: Acks, missing: Vec<Missing>) -> Self {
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

/// `POST /v1/forget`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForgetRequest {
    /// The peer's name.
    pub(crate) peer: String,
}

/// The answer to [`ForgetRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForgetAnswer {
    pub(crate) schema: u32,
    /// Streams that no longer hold the horizon back.
    pub(crate) forgotten: usize,
    /// Why there was nothing to forget.
    pub(crate) reason: Option<Unforgotten>,
}

/// Why nothing of a peer was forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unforgotten {
    /// It is a live member.
    Live,
    /// It has left, or was forgotten before: nobody waits for it.
    Over,
    /// No member of that name is known.
    Unknown,
}

/// Any refusal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ErrorBody {
    pub(crate) error: String,
    /// How many keys of an invalidation had been published before it failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) published: Option<usize>,
}
