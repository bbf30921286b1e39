//! JSON event types of `GET /v1/watch`. The compatibility rules of `types` apply.

use serde::{Deserialize, Serialize};
use weft::{Applied, FlushCause, Flushed, FlushedNamespace, WatchEvent};

/// A line of `GET /v1/watch`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum WatchLine {
    /// The first line.
    Hello { schema: u32, peer: String },
    /// A record was applied here.
    Applied(Box<AppliedLine>),
    /// Records can't be had, and what they could have touched was dropped.
    Flushed(FlushedLine),
    /// So many records were not told, and the agent does not have them (any more): these of an origin.
    Lagged {
        missed: u64,
        #[serde(default)]
        origin: String,
        #[serde(default)]
        boot: u64,
        #[serde(default)]
        from: u64,
        #[serde(default)]
        to: u64,
    },
    /// Nothing happened for a while.
    Keepalive,
    /// The agent leaves; nothing follows.
    End,
}

/// A line as it is written.
#[derive(Debug, Serialize)]
pub(crate) struct WatchLineAt {
    #[serde(flatten)]
    pub(crate) line: WatchLine,
    /// With it a reader goes on after this line, at any agent of the mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cursor: Option<String>,
}

/// Caches were flushed, in full or in part.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FlushedLine {
    /// For people.
    pub(crate) reason: String,
    /// `joined`, `away`, or `gone` where no peer has some records any more.
    #[serde(default)]
    pub(crate) cause: String,
    /// Which caches; absent for all of them.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) namespaces: Option<Vec<FlushedNamespaceRow>>,
    /// The records that are gone.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) gone: Option<GoneRow>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FlushedNamespaceRow {
    pub(crate) name: String,
    /// All of it, and not only a part.
    pub(crate) whole: bool,
}

#[derive(Debug, Serialize, Deserialize)]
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
            // Nothing that this interface has a word for.
            _ => ("other", None),
        };
        let row = |one: &FlushedNamespace| FlushedNamespaceRow {
            name: one.name.clone(),
            whole: one.is_whole,
        };
        let namespaces = flushed.namespaces.as_ref().map(|all| all.iter().map(row).collect());
        Self { reason: flushed.reason.clone(), cause: cause.to_owned(), namespaces, gone }
    }
}

/// A record that was applied.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppliedLine {
    pub(crate) namespace: String,
    /// `key`, `tag`, `prefix`, `pattern`, `cascade`, `lease`, `message`, or `namespace` for all of it.
    pub(crate) kind: String,
    /// Caches may still show what it drops, as stale.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) soft: bool,
    /// Why, if the publisher said so.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) reason: Option<String>,
    /// The region that it was written in, if another one.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) region: Option<String>,
    /// The key's hash, 16 hexadecimal digits.
    pub(crate) hash: String,
    /// The tag, the prefix, the pattern or the key of a message, and the key where the namespace carries
    /// keys; if it is text.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) key: Option<String>,
    /// The same, where it isn't text.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) key_hex: Option<String>,
    /// What a message says, if it is text.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) message: Option<String>,
    /// The same, where it isn't text.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) message_hex: Option<String>,
    pub(crate) origin: String,
    pub(crate) boot: u64,
    pub(crate) seq: u64,
    /// 16 hexadecimal digits; the first 12 are milliseconds since 1970.
    #[serde(default)]
    pub(crate) version: String,
    /// On the agent's monotonic clock; comparable on one machine only. 0 where it was read from the log
    /// later.
    pub(crate) applied_at_ns: u64,
    /// Published by this very peer.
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
            // Nothing that this interface has a word for.
            _ => Self::Keepalive,
        }
    }
}

/// Bytes as text, or else as hexadecimal digits.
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
