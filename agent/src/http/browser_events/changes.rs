//! Reduces watch events to the keys and tags that one browser may see.

use std::collections::BTreeSet;

use weft::WatchEvent;
use weft::watch::{Applied, RecordKind};

/// Keys and tags per event. A store remembers this many to check its loads in flight.
const SUBJECTS_MAX: usize = 256;
/// An event is closed at this size. One more key of 64 KiB may exceed it.
const TEXT_BYTES_MAX: usize = 16 * 1024;
/// Records examined per event, including those that are filtered out. Bounds the time between two
/// yields to the runtime.
const RECORDS_MAX: usize = 4_096;

/// A key or tag that was invalidated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Subject<'a> {
    /// A key that was invalidated, written or deleted.
    Key(&'a str),
    /// A tag that was invalidated.
    Tag(&'a str),
}

impl<'a> Subject<'a> {
    /// Returns the key or the tag.
    #[must_use]
    pub const fn as_str(self) -> &'a str {
        match self {
            Self::Key(text) | Self::Tag(text) => text,
        }
    }
}

/// The contents of the next event.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) keys: BTreeSet<String>,
    pub(super) tags: BTreeSet<String>,
    /// Whether keys may have changed that cannot be named.
    pub(super) is_reset: bool,
    text_bytes: usize,
    records: usize,
}

impl Changes {
    /// Adds an event of `namespace`. Returns its record if that affects this browser.
    pub(super) fn add<'a>(
        &mut self,
        event: &'a WatchEvent,
        namespace: &str,
        allows: &impl Fn(Subject<'_>) -> bool,
    ) -> Option<&'a Applied> {
        self.records += 1;
        match event {
            WatchEvent::Applied(record) => {
                return self.add_record(record, allows).then_some(record);
            }
            WatchEvent::Flushed(flush) => {
                let flushed = flush.namespaces.as_deref();
                self.is_reset |=
                    flushed.is_none_or(|all| all.iter().any(|other| other.name == namespace));
            }
            _ => self.is_reset = true,
        }
        None
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys.len() + self.tags.len() >= SUBJECTS_MAX
            || self.text_bytes >= TEXT_BYTES_MAX
            || self.records >= RECORDS_MAX
    }

    fn add_record(&mut self, record: &Applied, allows: &impl Fn(Subject<'_>) -> bool) -> bool {
        let (set, subject, text): (_, fn(&str) -> Subject<'_>, _) =
            match (record.kind, record.key.as_deref()) {
                (RecordKind::Message, _) => return false,
                // A replicated write without a key affects the whole namespace.
                (RecordKind::Key | RecordKind::Push, Some(key))
                | (RecordKind::Value, Some(key @ [_, ..])) => {
                    (&mut self.keys, |key| Subject::Key(key), key)
                }
                (RecordKind::Tag, Some(tag)) => (&mut self.tags, |tag| Subject::Tag(tag), tag),
                _ => {
                    self.is_reset = true;
                    return true;
                }
            };
        // A browser's keys are text, so it cannot have cached any other.
        let Some(text) = str::from_utf8(text).ok().filter(|text| allows(subject(text))) else {
            return false;
        };
        self.text_bytes += text.len();
        set.insert(text.to_owned());
        true
    }
}
