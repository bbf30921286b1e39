//! [`Event`]: the versioned JSON form of a change, which event sinks append.

use std::collections::BTreeMap;

use serde_json::Value;
use weft::watch::{Applied, RecordKind};

/// The value of the `v` field. New fields and kinds do not change it.
const VERSION: u8 = 1;

/// A record or a gap, as an event sink appends it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    id: String,
    kind: &'static str,
    key: Option<Vec<u8>>,
    json: String,
}

type Fields = BTreeMap<String, Value>;

impl Event {
    /// Returns the event's identifier: up to 64 ASCII letters, digits and hyphens. A record has the
    /// same one on every peer of a mesh, so that the target or its consumers can drop duplicates.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the [label](RecordKind::label) of the record's kind, or `gap` if records were missed.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        self.kind
    }

    /// Returns the [subject](Applied::key) of the record, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Returns the event as one line of JSON. `docs/guide/sinks.md` lists the fields.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    pub(super) fn from_record(record: Applied) -> Self {
        let id = format!("{:016x}-{}-{}", record.peer, record.boot, record.seq);
        let mut fields = Fields::from([
            ("hash".into(), format!("{:016x}", record.hash).into()),
            ("origin".into(), record.origin.into()),
            ("soft".into(), record.soft.into()),
            ("time_ms".into(), (record.version >> 16).into()),
        ]);
        fields.extend(record.reason.map(|reason| ("reason".into(), reason.into())));
        fields.extend(record.region.map(|region| ("region".into(), region.into())));
        // Replicated and pushed values stay in the mesh.
        let message = record.message.filter(|_| record.kind == RecordKind::Message);
        fields.extend(message.map(|message| bytes_field("message", &message)));
        Self::new(id, &record.namespace, record.kind.label(), record.key, fields)
    }

    /// Inverts [`json`](Self::json).
    pub(super) fn parse(json: String) -> Option<Self> {
        let fields: Value = serde_json::from_str(&json).ok()?;
        let mut kinds = RecordKind::ALL.map(RecordKind::label).into_iter().chain(["gap"]);
        let kind = kinds.find(|kind| fields["kind"] == *kind)?;
        let is_valid = |id: &&str| id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let id = fields["id"].as_str().filter(is_valid)?.to_owned();
        let hex = || hex::decode(fields["key_hex"].as_str()?).ok();
        Some(Self { id, kind, key: fields["key"].as_str().map(Vec::from).or_else(hex), json })
    }

    /// Creates the event for missed records. `number` must be unique.
    pub(super) fn gap(number: u64, namespace: &str, reason: &str) -> Self {
        let fields = Fields::from([("reason".into(), reason.into())]);
        Self::new(format!("gap-{number:016x}"), namespace, "gap", None, fields)
    }

    pub(super) fn new(
        id: String,
        namespace: &str,
        kind: &'static str,
        key: Option<Vec<u8>>,
        mut fields: Fields,
    ) -> Self {
        fields.extend([
            ("v".into(), VERSION.into()),
            ("id".into(), id.as_str().into()),
            ("namespace".into(), namespace.into()),
            ("kind".into(), kind.into()),
        ]);
        fields.extend(key.as_deref().map(|key| bytes_field("key", key)));
        Self { id, kind, key, json: Value::from_iter(fields).to_string() }
    }
}

/// Returns the field `name` if `bytes` are UTF-8, and otherwise `name_hex`.
fn bytes_field(name: &str, bytes: &[u8]) -> (String, Value) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_hex"), hex::encode(bytes).into()),
    }
}
