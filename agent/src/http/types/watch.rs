//! JSON event types of `GET /v1/watch`. The compatibility rules of `types` apply.

use serde::{Deserialize, Serialize};
use weft::watch::{Applied, Flushed, FlushedNamespace};
use weft::{FlushCause, WatchEvent};

/// A line of `GET /v1/watch`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum WatchLine {
    /// The first line.
    Hello { schema: u32, peer: String },
    /// This peer applied a record.
    Applied(Box<AppliedLine>),
    /// Records could not be recovered, so the entries that they might have affected were flushed.
    Flushed(FlushedLine),
    /// The stream skipped `missed` records of one origin, because the agent does not have them.
    Lagged { missed: u64, origin: String, boot: u64, from: u64, to: u64 },
    /// The stream has been idle for the keepalive interval.
    Keepalive,
    /// The agent is leaving the mesh. This is the last line.
    End,
}

/// An event of `GET /v1/watch` with its cursor, as written to the stream.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct WatchLineWithCursor {
    #[serde(flatten)]
    pub(crate) line: WatchLine,
    /// Resumes the stream after this line, at any agent of the mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cursor: Option<String>,
}

/// A full or partial cache flush.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct FlushedLine {
    /// A human-readable explanation.
    pub(crate) reason: String,
    /// `joined`, `away`, `gone` if some records are unavailable from every peer, `repaired` if
    /// anti-entropy changed replicated values that no record reports, or `other`.
    pub(crate) cause: String,
    /// The flushed namespaces. Absent if all were flushed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) namespaces: Option<Vec<FlushedNamespaceRow>>,
    /// The range of unrecoverable records.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) gone: Option<GoneRow>,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct FlushedNamespaceRow {
    pub(crate) name: String,
    /// Whether the entire namespace was flushed.
    pub(crate) whole: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct GoneRow {
    pub(crate) origin: String,
    pub(crate) boot: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl From<&Flushed> for FlushedLine {
    fn from(flushed: &Flushed) -> Self {
        let (cause, gone) = match &flushed.cause {
            FlushCause::Joined => ("joined", None),
            FlushCause::Away => ("away", None),
            FlushCause::Repaired => ("repaired", None),
            FlushCause::Gone { origin, boot, from, to, .. } => {
                let (origin, boot, from, to) = (origin.clone(), *boot, *from, *to);
                ("gone", Some(GoneRow { origin, boot, from, to }))
            }
            // `FlushCause` is non-exhaustive, and the schema has no name for other causes.
            _ => ("other", None),
        };
        let row = |namespace: &FlushedNamespace| FlushedNamespaceRow {
            name: namespace.name.clone(),
            whole: namespace.is_whole,
        };
        let namespaces =
            flushed.namespaces.as_ref().map(|namespaces| namespaces.iter().map(row).collect());
        Self { reason: flushed.reason.clone(), cause: cause.to_owned(), namespaces, gone }
    }
}

/// A record that was applied.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct AppliedLine {
    pub(crate) namespace: String,
    /// `key`, `tag`, `prefix`, `pattern`, `cascade`, `lease`, `message`, `value` (a replicated
    /// write), `push` (an invalidation with the new value), or `namespace` for a whole namespace.
    pub(crate) kind: String,
    /// Whether caches may still serve the invalidated entries as stale.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) soft: bool,
    /// The publisher's reason, if it gave one.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) reason: Option<String>,
    /// The region in which the record was published, unless it is the local one.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) region: Option<String>,
    /// The key's hash, 16 hexadecimal digits.
    pub(crate) hash: String,
    /// The tag, prefix, pattern or message key, if it is valid UTF-8. An invalidated key is present
    /// only if the namespace sends keys in its records.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) key: Option<String>,
    /// Replaces `key` if that is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) key_hex: Option<String>,
    /// The payload of a message, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) message: Option<String>,
    /// Replaces `message` if that is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) message_hex: Option<String>,
    pub(crate) origin: String,
    pub(crate) boot: u64,
    pub(crate) seq: u64,
    /// A hybrid logical clock as 16 hexadecimal digits. The first 12 are milliseconds since 1970.
    pub(crate) version: String,
    /// When the record was applied, on the agent's monotonic clock, so comparable only on one
    /// machine. 0 if the event was replayed from the log.
    pub(crate) applied_at_ns: u64,
    /// Whether this peer published the record.
    pub(crate) local: bool,
}

impl From<WatchEvent> for WatchLine {
    fn from(event: WatchEvent) -> Self {
        match event {
            WatchEvent::Applied(applied) => Self::Applied(Box::new(applied.into())),
            WatchEvent::Flushed(flushed) => Self::Flushed(flushed.as_ref().into()),
            WatchEvent::Lagged { origin, boot, from, to, .. } => {
                Self::Lagged { missed: to - from + 1, origin, boot, from, to }
            }
            // `WatchEvent` is non-exhaustive, and the schema has no type for other events.
            _ => Self::Keepalive,
        }
    }
}

/// Returns `bytes` as text if they are valid UTF-8, and otherwise in hexadecimal.
fn text_or_hex(bytes: Option<Vec<u8>>) -> (Option<String>, Option<String>) {
    match bytes.map(String::from_utf8) {
        None => (None, None),
        Some(Ok(text)) => (Some(text), None),
        Some(Err(bytes)) => (None, Some(hex::encode(bytes.as_bytes()))),
    }
}

impl From<Applied> for AppliedLine {
    fn from(applied: Applied) -> Self {
        let (key, key_hex) = text_or_hex(applied.key);
        let (message, message_hex) = text_or_hex(applied.message);
        Self {
            namespace: applied.namespace,
            kind: applied.kind.label().to_owned(),
            soft: applied.soft,
            reason: applied.reason,
            region: applied.region,
            hash: format!("{:016x}", applied.hash),
            key,
            key_hex,
            message,
            message_hex,
            origin: applied.origin,
            boot: applied.boot,
            seq: applied.seq,
            version: format!("{:016x}", applied.version),
            applied_at_ns: applied.applied_at,
            local: applied.local,
        }
    }
}
