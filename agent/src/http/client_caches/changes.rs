//! Reduces watch events to the invalidations that a client applies.

use serde::Serialize;
use weft::WatchEvent;
use weft::watch::{Applied, RecordKind};

/// An event is closed at this many records, which bounds the time between two yields.
const RECORDS_MAX: usize = 1_024;
/// An event is closed at this size. With one more key of 64 KiB, it stays below 1 MiB as JSON.
const TEXT_BYTES_MAX: usize = 16 * 1024;

/// The contents of the next event, in the order of the records. Nested caches rely on that order.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) list: Vec<Change>,
    /// Whether anything may have changed, in any namespace.
    pub(super) is_reset: bool,
    text_bytes: usize,
    records: usize,
}

/// Consecutive records of one namespace and kind.
#[derive(Serialize)]
pub(super) struct Change {
    namespace: String,
    kind: &'static str,
    texts: Vec<String>,
}

impl Changes {
    /// Adds an event of a watch on `namespaces`.
    pub(super) fn add(&mut self, event: WatchEvent, namespaces: &[String]) {
        self.records += 1;
        match event {
            WatchEvent::Applied(record) => self.add_record(record),
            WatchEvent::Flushed(flush) if flush.namespaces.is_some() => {
                let flushed = flush.namespaces.iter().flatten();
                for flushed in flushed.filter(|it| namespaces.contains(&it.name)) {
                    self.push(flushed.name.clone(), "all", None);
                }
            }
            _ => self.is_reset = true,
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.records >= RECORDS_MAX || self.text_bytes >= TEXT_BYTES_MAX
    }

    fn add_record(&mut self, Applied { namespace, kind, key, .. }: Applied) {
        let (kind, is_key) = match (kind, key.as_deref()) {
            (RecordKind::Message, _) => return,
            // A replicated write without a key affects the whole namespace.
            (RecordKind::Key | RecordKind::Push, Some(_)) | (RecordKind::Value, Some([_, ..])) => {
                ("key", true)
            }
            (RecordKind::Tag, Some(_)) => ("tag", true),
            (RecordKind::Prefix, Some(_)) => ("prefix", false),
            (RecordKind::Pattern, Some(_)) => ("pattern", false),
            // Clients know neither the hashes of keys, nor dependencies and leases.
            _ => return self.push(namespace, "all", None),
        };
        match String::from_utf8(key.unwrap_or_default()) {
            Ok(text) => self.push(namespace, kind, Some(text)),
            // A client's keys and tags are text, but a prefix may end within a character.
            Err(_) if is_key => {}
            Err(_) => self.push(namespace, "all", None),
        }
    }

    fn push(&mut self, namespace: String, kind: &'static str, text: Option<String>) {
        self.text_bytes += text.as_ref().map_or(0, String::len);
        match self.list.last_mut() {
            Some(last) if last.kind == kind && last.namespace == namespace => {
                last.texts.extend(text)
            }
            _ => {
                self.text_bytes += namespace.len();
                self.list.push(Change { namespace, kind, texts: Vec::from_iter(text) });
            }
        }
    }
}
