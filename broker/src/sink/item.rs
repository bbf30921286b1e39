//! [`Item`]: one key, prefix or event that awaits delivery, and the batches that items form.

use std::fmt;
use std::mem::discriminant;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};

use super::event::Event;
use super::target::{Batch, SinkInfo};

/// A batch ends with the item that reaches this size.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The approximate memory that a waiting item needs besides its text.
const ITEM_OVERHEAD_BYTES: usize = 320;
/// The length to which keys are cut in messages.
const SHOWN_BYTES_MAX: usize = 64;
/// Stored keys escape these and all bytes beyond ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Keys and prefixes are the application's, without the sink's own prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "Stored", try_from = "Stored")]
pub(super) enum Item {
    Key(Arc<[u8]>),
    /// An empty prefix clears everything under the sink's own.
    Prefix(Arc<[u8]>),
    Event(Arc<Event>),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stored {
    Key(String),
    Prefix(String),
    Event(String),
}

impl From<Item> for Stored {
    fn from(item: Item) -> Self {
        match item {
            Item::Key(key) => Self::Key(percent_encode(&key, ESCAPED).collect()),
            Item::Prefix(prefix) => Self::Prefix(percent_encode(&prefix, ESCAPED).collect()),
            Item::Event(event) => Self::Event(event.json().to_owned()),
        }
    }
}

impl TryFrom<Stored> for Item {
    type Error = &'static str;

    fn try_from(stored: Stored) -> Result<Self, Self::Error> {
        Ok(match stored {
            Stored::Key(key) => Self::Key(percent_decode_str(&key).collect()),
            Stored::Prefix(prefix) => Self::Prefix(percent_decode_str(&prefix).collect()),
            Stored::Event(json) => Self::Event(Event::parse(json).ok_or("invalid event")?.into()),
        })
    }
}

impl Item {
    /// Returns the key, the prefix or the event's identifier.
    pub(super) fn name(&self) -> &[u8] {
        match self {
            Self::Key(bytes) | Self::Prefix(bytes) => bytes,
            Self::Event(event) => event.id().as_bytes(),
        }
    }

    pub(super) const fn is_prefix(&self) -> bool {
        matches!(self, Self::Prefix(_))
    }

    pub(super) fn bytes(&self) -> usize {
        let Self::Event(event) = self else { return ITEM_OVERHEAD_BYTES + self.name().len() };
        2 * ITEM_OVERHEAD_BYTES + event.json().len() + event.key().map_or(0, <[u8]>::len)
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.name()[..self.name().len().min(SHOWN_BYTES_MAX)];
        let kind = if self.is_prefix() { "the prefix " } else { "" };
        write!(f, "{kind}\"{}\"", shown.escape_ascii())
    }
}

/// Returns the leading items that fit in one batch, and that batch.
pub(super) fn batch_of<'a>(
    items: impl Iterator<Item = &'a Item>,
    sink: &SinkInfo,
) -> Option<(Vec<Item>, Batch)> {
    let (mut items, mut bytes) = (items.peekable(), 0);
    let first = *items.peek()?;
    let is_single = first.is_prefix() && !sink.batches_prefixes;
    let fits = |item: &&Item| {
        let has_capacity = bytes < BATCH_BYTES_MAX;
        bytes += sink.prefix.len() + item.bytes();
        has_capacity && discriminant(*item) == discriminant(first)
    };
    let count_max = if is_single { 1 } else { sink.batch_items_max };
    let items = Vec::from_iter(items.take(count_max).take_while(fits).cloned());
    let full = |item: &Item| [sink.prefix.as_bytes(), item.name()].concat();
    let event =
        |item: &Item| if let Item::Event(it) = item { Some(Event::clone(it)) } else { None };
    let batch = match first {
        Item::Key(_) => Batch::Keys(items.iter().map(full).collect()),
        Item::Prefix(_) if items.len() == 1 => Batch::Prefix(full(first)),
        Item::Prefix(_) => Batch::Prefixes(items.iter().map(full).collect()),
        Item::Event(_) => Batch::Events(items.iter().filter_map(event).collect()),
    };
    Some((items, batch))
}
