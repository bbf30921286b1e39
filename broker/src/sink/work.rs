//! [`Work`]: items that await delivery, and their division into batches.

use std::collections::{BTreeSet, VecDeque};

use super::event::Event;
use super::target::Batch;

/// A batch ends with the item that reaches this size.
pub(super) const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The approximate memory that an item needs besides its text.
const ITEM_OVERHEAD_BYTES: usize = 64;

/// One item of a [`Batch`].
#[derive(Debug)]
pub(super) enum Item {
    Key(Vec<u8>),
    Prefix(Vec<u8>),
    Event(Event),
}

impl Item {
    /// Splits a batch into its items.
    pub(super) fn all(batch: Batch) -> Vec<Self> {
        match batch {
            Batch::Keys(keys) => keys.into_iter().map(Self::Key).collect(),
            Batch::Prefix(prefix) => vec![Self::Prefix(prefix)],
            Batch::Events(events) => events.into_iter().map(Self::Event).collect(),
        }
    }

    /// Returns the key, the prefix or the event's identifier.
    pub(super) fn name(&self) -> &[u8] {
        match self {
            Self::Key(bytes) | Self::Prefix(bytes) => bytes,
            Self::Event(event) => event.id().as_bytes(),
        }
    }
}

/// A set of deletions, or a queue of events.
#[derive(Debug, Default)]
pub(super) struct Work {
    keys: BTreeSet<Vec<u8>>,
    prefixes: BTreeSet<Vec<u8>>,
    events: VecDeque<Event>,
    bytes: usize,
}

const fn size(text: &[u8]) -> usize {
    text.len() + ITEM_OVERHEAD_BYTES
}

impl Work {
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.prefixes.len() + self.events.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, item: Item) {
        let (bytes, is_new) = match item {
            Item::Key(key) => (size(&key), self.keys.insert(key)),
            Item::Prefix(prefix) => (size(&prefix), self.prefixes.insert(prefix)),
            Item::Event(event) => {
                let bytes = size(event.json().as_bytes());
                self.events.push_back(event);
                (bytes, true)
            }
        };
        self.bytes += if is_new { bytes } else { 0 };
    }

    /// Adds an item that precedes all the others.
    pub(super) fn push_front(&mut self, item: Item) {
        let is_event = matches!(item, Item::Event(_));
        self.push(item);
        self.events.rotate_right(usize::from(is_event));
    }

    pub(super) fn append(&mut self, other: Self) {
        let deletions = other.keys.into_iter().map(Item::Key);
        let deletions = deletions.chain(other.prefixes.into_iter().map(Item::Prefix));
        deletions.chain(other.events.into_iter().map(Item::Event)).for_each(|item| self.push(item));
    }

    /// Removes the next batch. Keys come before prefixes, which can take long.
    pub(super) fn pop_batch(&mut self, items_max: usize) -> Option<Batch> {
        let (mut keys, mut events, mut bytes) = (Vec::new(), Vec::new(), 0);
        while keys.len() + events.len() < items_max && bytes < BATCH_BYTES_MAX {
            if let Some(key) = self.keys.pop_first() {
                bytes += size(&key);
                keys.push(key);
            } else if keys.is_empty()
                && let Some(event) = self.events.pop_front()
            {
                bytes += size(event.json().as_bytes());
                events.push(event);
            } else {
                break;
            }
        }
        self.bytes -= bytes;
        if !keys.is_empty() {
            return Some(Batch::Keys(keys));
        }
        if !events.is_empty() {
            return Some(Batch::Events(events));
        }
        let prefix = self.prefixes.pop_first()?;
        self.bytes -= size(&prefix);
        Some(Batch::Prefix(prefix))
    }
}
