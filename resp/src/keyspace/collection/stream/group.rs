//! A consumer group, whose cursor, consumers and deliveries can arrive in any order.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use serde::{Deserialize, Serialize};

use super::id::StreamId;

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// Commands see the group only while it has one.
    pub(super) cursor: Option<Cursor>,
    pub(crate) consumers: BTreeMap<Box<[u8]>, Consumer>,
    pub(crate) pending: BTreeMap<StreamId, Delivery>,
}

/// How far a group has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) last_id: StreamId,
    pub(crate) entries_read: Option<u64>,
}

/// A consumer exists while it has either field.
#[derive(Debug, Default)]
pub(crate) struct Consumer {
    /// In Unix milliseconds.
    pub(crate) seen_at: Option<i64>,
    pub(crate) pending: BTreeSet<StreamId>,
}

/// An entry that has not been acknowledged.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) consumer: Box<[u8]>,
    /// The time of the last delivery, in Unix milliseconds.
    pub(crate) at: i64,
    pub(crate) count: u64,
}

impl Delivery {
    pub(crate) fn idle_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.at).max(0)
    }
}

impl Group {
    pub(crate) fn cursor(&self) -> Cursor {
        self.cursor.unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cursor.is_none() && self.consumers.is_empty()
    }

    pub(super) fn set_seen(&mut self, consumer: &[u8], at: Option<i64>) -> Option<i64> {
        self.edit_consumer(consumer, |consumer| replace(&mut consumer.seen_at, at))
    }

    pub(super) fn set_delivery(&mut self, id: StreamId, new: Option<Delivery>) -> Option<Delivery> {
        let old = self.pending.remove(&id);
        if let Some(old) = &old {
            self.edit_consumer(&old.consumer, |consumer| consumer.pending.remove(&id));
        }
        if let Some(new) = new {
            self.edit_consumer(&new.consumer, |consumer| consumer.pending.insert(id));
            self.pending.insert(id, new);
        }
        old
    }

    fn edit_consumer<R>(&mut self, name: &[u8], edit: impl FnOnce(&mut Consumer) -> R) -> R {
        let consumer = self.consumers.entry(name.into()).or_default();
        let result = edit(consumer);
        if consumer.seen_at.is_none() && consumer.pending.is_empty() {
            self.consumers.remove(name);
        }
        result
    }
}
